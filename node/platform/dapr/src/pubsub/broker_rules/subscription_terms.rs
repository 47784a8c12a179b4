//! Derives a subscription's event filter, consumer group and concurrency from its topic and
//! metadata.

use std::collections::BTreeSet;

use callboard_types::WildcardSyntax;
use serde::{Deserialize, Serialize};

use super::component_rules::{ExchangeKind, PubsubRules};
use super::table::{SUBSCRIBE, SubscribeEffect};
use super::values::{RuleError, configured_rules};
use crate::pubsub::broker_kind::BrokerKind;

/// The maximum total size of all binding keys of a subscription. Each event is compared with them.
pub const MAX_BINDINGS_BYTES: usize = 1_024;
const MQTT_FILTER: &str =
    "a filter such as a/+/b/# or $share/group/a: a wildcard is a whole level, and # is the last";
const NATS_FILTER: &str = "a subject such as a.*.b.>, where > is the last level";

/// A subscription as its broker understands it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubscriptionTerms {
    /// The topics, for [`callboard_types::covers`].
    pub pattern: String,
    /// The consumer group, or `None` for the Component's group.
    pub group: Option<String>,
    /// The binding keys. If empty, the routing key of an event does not matter.
    pub bindings: BTreeSet<BindingKey>,
    /// The maximum number of concurrent calls. At least 1.
    pub max_calls: u32,
    /// Whether events without a key are delivered in order, too.
    pub is_ordered: bool,
    /// Whether one instance of the group gets all events.
    pub is_single_active: bool,
}

/// The routing keys that a group wants.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BindingKey {
    /// A key of a direct exchange, which matches only itself.
    Exact(String),
    /// A filter of a topic exchange, which may contain `*` and `#`.
    Filter(String),
}

impl BindingKey {
    /// Returns whether an event with this routing key passes the binding.
    pub fn matches(&self, routing_key: &str) -> bool {
        match self {
            Self::Exact(key) => key == routing_key,
            Self::Filter(filter) => WildcardSyntax::AMQP.matches(filter, routing_key),
        }
    }
}

impl PubsubRules {
    /// Reads the terms of a subscription. `find` returns a value of the subscription's metadata.
    pub(crate) fn subscription_terms<'a>(
        &self,
        topic: &str,
        find: impl Fn(&'static str) -> Option<&'a str>,
    ) -> Result<SubscriptionTerms, RuleError> {
        let (pattern, group) = self.read_topic(topic)?;
        let mut terms = SubscriptionTerms {
            pattern,
            group,
            // Without `routingKey`, the queue is bound with the empty key.
            bindings: self.bindings(""),
            max_calls: self.max_calls,
            is_ordered: false,
            is_single_active: false,
        };

        for (effect, value) in configured_rules(SUBSCRIBE, self.kind, find) {
            match effect {
                // A queue has only one group, so a requested one is ignored.
                SubscribeEffect::Group if self.kind == BrokerKind::ServiceBusQueues => {}
                SubscribeEffect::Group => {
                    terms.group.get_or_insert_with(|| value.text.to_owned());
                }
                SubscribeEffect::Bindings => {
                    value.require(
                        value.text.len() <= MAX_BINDINGS_BYTES,
                        "at most 1,024 bytes",
                    )?;
                    terms.bindings = self.bindings(value.text);
                }
                SubscribeEffect::SingleActive => terms.is_single_active = value.is_true()?,
                SubscribeEffect::Priorities => {
                    let expected = "left out: the built-in broker has no priorities, so give \
                         urgent events a topic";
                    value.require(value.count::<u64>()?.is_none(), expected)?;
                }
                SubscribeEffect::Sessions => terms.is_ordered = value.is_true()?,
                SubscribeEffect::MaxSessions => {
                    let max_sessions = value.limit()?;
                    if terms.is_ordered {
                        terms.max_calls = terms.max_calls.min(max_sessions.unwrap_or(u32::MAX));
                    }
                }
            }
        }

        Ok(terms)
    }

    /// Parses a subscription's topic into its pattern and the group that it names with `$share`.
    pub(crate) fn read_topic(&self, topic: &str) -> Result<(String, Option<String>), RuleError> {
        if self.kind == BrokerKind::JetStream {
            let invalid = RuleError {
                name: "topic",
                expected: NATS_FILTER,
            };
            return Ok((WildcardSyntax::NATS.pattern(topic).ok_or(invalid)?, None));
        }
        if self.kind != BrokerKind::Mqtt {
            return Ok((topic.to_owned(), None));
        }

        let invalid = RuleError {
            name: "topic",
            expected: MQTT_FILTER,
        };
        let Some(shared) = topic.strip_prefix("$share/") else {
            return Ok((WildcardSyntax::MQTT.pattern(topic).ok_or(invalid)?, None));
        };

        let parts = shared
            .split_once('/')
            .filter(|(group, filter)| !group.is_empty() && !filter.is_empty());
        let (group, filter) = parts.ok_or(invalid)?;
        Ok((
            WildcardSyntax::MQTT.pattern(filter).ok_or(invalid)?,
            Some(group.to_owned()),
        ))
    }

    /// Parses comma-separated binding keys, as the Component's kind of exchange interprets them.
    fn bindings(&self, list: &str) -> BTreeSet<BindingKey> {
        let keys = list.split(',').map(str::to_owned);
        match self.exchange {
            ExchangeKind::Fanout => BTreeSet::new(),
            ExchangeKind::Direct => keys.map(BindingKey::Exact).collect(),
            ExchangeKind::Topic => keys.map(BindingKey::Filter).collect(),
        }
    }
}
