//! Interprets the broker-specific settings of a pub/sub Component, so that the built-in broker
//! behaves like the one that the Component names. `table` lists the settings.

use std::time::Duration;

use super::table::{BrokerRule, SETTINGS, SettingEffect};
use super::values::{RuleError, RuleValue, configured_rules};
use crate::pubsub::broker_kind::BrokerKind;

/// The only consumer group of a Service Bus queue, which all apps share. No app has this id, so no
/// app owns the group alone.
const QUEUE_GROUP: &str = "@queue";

/// How an exchange of `RabbitMQ` compares the routing key of an event with a binding key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExchangeKind {
    Fanout,
    Direct,
    Topic,
}

/// The exchange kinds by name. Dapr binds a queue without arguments, so an exchange of the kind
/// `headers` gives it all events.
const EXCHANGES: &[(&str, ExchangeKind)] = &[
    ("fanout", ExchangeKind::Fanout),
    ("headers", ExchangeKind::Fanout),
    ("direct", ExchangeKind::Direct),
    ("topic", ExchangeKind::Topic),
];

/// The rules of one Component. A field is `None` if the Component does not have that setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PubsubRules {
    /// Whether `builtInBroker: true` is set.
    pub is_confirmed: bool,
    /// Whether each instance gets one call at a time, unless a setting gives a number. That is
    /// Dapr's default for `JetStream`.
    pub is_serial: bool,
    pub(crate) group: Option<String>,
    pub(crate) dead_letter_topic: Option<String>,
    pub(crate) concurrency: Option<u32>,
    pub(crate) max_attempts: Option<u32>,
    /// The delays after the first attempt, the second one, and so on.
    pub(crate) retry_delays: Vec<Duration>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) default_ttl: Option<Duration>,
    pub(crate) max_age: Option<Duration>,
    pub(crate) max_events: Option<u64>,
    pub(crate) max_bytes: Option<u64>,
    pub(super) kind: BrokerKind,
    pub(super) exchange: ExchangeKind,
    /// An upper limit for the concurrency. It never raises it.
    pub(super) max_calls: u32,
    /// Whether `common_key` applies.
    pub(super) is_ordered: bool,
    /// The ordering key that the Component gives to its events.
    pub(super) common_key: Option<String>,
}

/// Whether the rules of any broker read this setting.
pub(crate) fn is_setting(name: &str) -> bool {
    SETTINGS.iter().any(|rule| reads_setting(rule, name))
}

/// Whether the rules of this broker read the setting.
pub(crate) fn is_setting_for(kind: BrokerKind, name: &str) -> bool {
    SETTINGS
        .iter()
        .any(|rule| rule.is_for(kind) && reads_setting(rule, name))
}

fn reads_setting(rule: &BrokerRule<SettingEffect>, name: &str) -> bool {
    rule.effect.is_some()
        && rule
            .names
            .iter()
            .any(|rule_name| rule_name.eq_ignore_ascii_case(name.trim()))
}

impl PubsubRules {
    /// The rules of the built-in broker without any setting.
    pub const BUILT_IN: Self = Self {
        is_confirmed: false,
        is_serial: false,
        group: None,
        dead_letter_topic: None,
        concurrency: None,
        max_attempts: None,
        retry_delays: Vec::new(),
        timeout: None,
        default_ttl: None,
        max_age: None,
        max_events: None,
        max_bytes: None,
        kind: BrokerKind::BuiltIn,
        exchange: ExchangeKind::Fanout,
        max_calls: u32::MAX,
        is_ordered: false,
        common_key: None,
    };

    /// Reads the rules from a Component's settings. `find` returns the value of a setting.
    pub(crate) fn read<'a>(
        kind: BrokerKind,
        app_id: &str,
        find: impl Fn(&'static str) -> Option<&'a str>,
    ) -> Result<Self, RuleError> {
        let group = (kind == BrokerKind::ServiceBusQueues).then(|| QUEUE_GROUP.to_owned());
        let common_key = (kind == BrokerKind::SnsSqs).then(|| app_id.to_owned());
        let is_serial = kind == BrokerKind::JetStream;
        let mut rules = Self {
            kind,
            is_serial,
            group,
            common_key,
            ..Self::BUILT_IN
        };

        for (effect, value) in configured_rules(SETTINGS, kind, find) {
            rules.apply_setting(effect, value)?;
        }
        Ok(rules)
    }

    fn apply_setting(
        &mut self,
        effect: SettingEffect,
        value: RuleValue<'_>,
    ) -> Result<(), RuleError> {
        match effect {
            SettingEffect::ConfirmBuiltIn => self.is_confirmed = value.is_true()?,
            SettingEffect::Group => self.group = Some(value.text.to_owned()),
            SettingEffect::DeadLetterTopic => self.dead_letter_topic = Some(value.text.to_owned()),
            SettingEffect::Exchange => {
                self.exchange = value.choice(EXCHANGES, "fanout, direct, topic or headers")?
            }
            SettingEffect::Ordering => self.is_ordered = value.is_true()?,
            SettingEffect::CommonKey => self.common_key = Some(value.text.to_owned()),
            SettingEffect::Concurrency => {
                self.concurrency = value.count()?;
                self.limit_calls(self.concurrency);
            }
            SettingEffect::ConcurrencyMode => {
                self.is_serial = false;
                self.limit_calls(value.choice(
                    &[("single", Some(1)), ("parallel", None)],
                    "single or parallel",
                )?);
            }
            SettingEffect::MaxCalls => self.limit_calls(value.limit()?),
            SettingEffect::RateLimit => {
                let expected =
                    "left out: the built-in broker limits no rate, so limit the calls at once";
                value.require(value.count::<u64>()?.is_none(), expected)?;
            }
            SettingEffect::Attempts => self.max_attempts = value.limit()?,
            SettingEffect::Retries => self.attempt_once_if(!value.is_true()?),
            SettingEffect::AutoAck => self.attempt_once_if(value.is_true()?),
            SettingEffect::AckPolicy => {
                let choices = [("explicit", false), ("all", false), ("none", true)];
                self.attempt_once_if(value.choice(&choices, "explicit, all or none")?);
            }
            SettingEffect::RetryDelays => self.retry_delays = value.durations()?,
            SettingEffect::Timeout => self.timeout = value.duration()?,
            SettingEffect::DefaultTtl => self.default_ttl = value.duration()?,
            SettingEffect::MaxAge => self.max_age = value.duration()?,
            SettingEffect::MaxEvents => self.max_events = value.count()?,
            SettingEffect::MaxBytes => self.max_bytes = value.count()?,
            SettingEffect::Retain => value.refuse_retain()?,
        }
        Ok(())
    }

    fn limit_calls(&mut self, limit: Option<u32>) {
        self.max_calls = self.max_calls.min(limit.unwrap_or(u32::MAX));
    }

    fn attempt_once_if(&mut self, is_once: bool) {
        if is_once {
            self.max_attempts = Some(1);
        }
    }
}
