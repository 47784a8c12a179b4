//! Reads a Dapr Component of the type `pubsub.*`. Whichever broker the file names (the *named
//! broker*, such as Kafka), the built-in broker serves it. The Component supplies a name, settings,
//! and the *scopes* that say which app may use which topic.
//!
//! Existing files were written for other brokers, so a setting is accepted under the names that
//! those brokers use. A setting without effect is not an error, but an invalid value of a known
//! setting is.
//!
//! Sources: Dapr's pages "Scope Pub/sub topic access" and "Component spec" (for the placeholders),
//! and its reference pages of Redis Streams, Kafka, RabbitMQ and Azure Service Bus.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use callboard_types::covers;
use callboard_util::parse::duration::parse_go_duration;
use callboard_util::parse::quantity;

use crate::pubsub::broker_kind::BrokerKind;
use crate::pubsub::broker_rules;
use crate::pubsub::broker_rules::{PubsubRules, RuleError};
use crate::pubsub::group_start::{GroupStart, UUID_PLACEHOLDER};
use crate::pubsub::server_identity::ServerIdentity;
use crate::pubsub::sharing::{ProtectedTopics, TopicGrants, TopicSharing};

/// The name of the component that exists without any file.
pub const DEFAULT_PUBSUB: &str = "pubsub";
/// The settings that limit who uses which topic.
pub const SCOPE_SETTINGS: [&str; 4] = [PUBLISHING, SUBSCRIBING, ALLOWED, PROTECTED];
/// The longest name of a component, a topic or a group, in bytes.
pub const MAX_NAME: usize = 255;

const IN_MEMORY: &str = "pubsub.in-memory";
const PUBLISHING: &str = "publishingScopes";
const SUBSCRIBING: &str = "subscriptionScopes";
const ALLOWED: &str = "allowedTopics";
const PROTECTED: &str = "protectedTopics";
// If a file has several names of one setting, the first of the list counts.
const GROUP: &[&str] = &["consumerGroup", "consumerID"];
const CONCURRENCY: &[&str] = &["concurrency", "prefetchCount", "maxActiveMessages"];
const MAX_ATTEMPTS: &[&str] = &["maxDeliveryCount"];
const FIRST_RETRY: &[&str] = &["redeliverInterval"];
const PROCESSING_TIMEOUT: &[&str] = &["processingTimeout"];
const POSITION: &[&str] = &[
    "initialPosition",
    "initialOffset",
    "deliverPolicy",
    "subscribeInitialPosition",
    "fromWhere",
    "consumeFromWhere",
];
const START_TIME: &[&str] = &["startTime"];
const START_SEQUENCE: &[&str] = &["startSequence"];
const RETENTION: &[&str] = &["retention"];
const MAX_EVENTS: &[&str] = &["maxEvents", REDIS_MAX_LENGTH];
const MAX_BYTES: &[&str] = &["maxBytes"];
const MAX_AGE: &[&str] = &["maxAge", "streamTTL"];
const WHEN_FULL: &[&str] = &["whenFull"];
const ORDER: &[&str] = &["order"];
/// Redis removes the oldest events at this length.
const REDIS_MAX_LENGTH: &str = "maxLenApprox";
const KNOWN_SETTINGS: [&[&str]; 15] = [
    &SCOPE_SETTINGS,
    GROUP,
    CONCURRENCY,
    MAX_ATTEMPTS,
    FIRST_RETRY,
    PROCESSING_TIMEOUT,
    POSITION,
    START_TIME,
    START_SEQUENCE,
    RETENTION,
    MAX_EVENTS,
    MAX_BYTES,
    MAX_AGE,
    WHEN_FULL,
    ORDER,
];

/// A Component as one app sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PubsubComponent {
    /// `metadata.name`, which requests have in their path.
    pub name: String,
    /// `spec.type`, such as `pubsub.redis`.
    pub kind: String,
    /// `spec.version`, such as `v1`. It is only displayed.
    pub version: String,
    /// Whether the type is `pubsub.in-memory`: events stay on this node, and there is no history.
    pub is_local: bool,
    /// The consumer group of the app: `consumerID`, or else the app id.
    pub group: String,
    /// Whether the group's name has `{uuid}`, so that the group lasts only as long as this process.
    pub is_group_ephemeral: bool,
    /// How the broker keeps and delivers the events.
    pub settings: BrokerSettings,
    /// The rules from the settings that are specific to the named broker.
    pub rules: PubsubRules,
    /// The names of the settings that have no effect.
    pub ignored: Vec<String>,
    /// The namespace, if a setting has `{namespace}`. Otherwise empty.
    topic_prefix: String,
    scopes: TopicScopes,
    /// The protected topics with the rights of all apps. Other Components on the same broker
    /// inherit them, so that an app cannot bypass the protection.
    pub(crate) protected: ProtectedTopics,
    /// The broker that the file names. The code that loads the file sets this, because the address
    /// may be in a secret.
    pub server: Option<ServerIdentity>,
    /// The topics shared with other Components on the same broker. Set by `AliasTable::resolve`.
    pub sharing: TopicSharing,
}

/// A Component's settings for its topics and groups. `None` means the broker's default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BrokerSettings {
    /// `concurrency`: how many events may be in flight. At least 1.
    pub concurrency: Option<u32>,
    /// `maxDeliveryCount`: the number of attempts without a Resiliency policy. At least 1.
    pub max_attempts: Option<u32>,
    /// `redeliverInterval`: the delay after the first failed attempt, without a Resiliency policy.
    pub first_retry: Option<Duration>,
    /// `processingTimeout`: how long one attempt may take, without a Resiliency policy.
    pub processing_timeout: Option<Duration>,
    /// `initialPosition`: where a new group begins.
    pub start: Option<GroupStart>,
    /// `retention`: how long after its publish a delivered event stays.
    pub retention: Option<Duration>,
    /// `maxEvents`: the limit of a backlog, in events.
    pub max_events: Option<u64>,
    /// `maxBytes`: the limit of a backlog, in bytes.
    pub max_bytes: Option<u64>,
    /// `maxAge`: how long an event is kept.
    pub max_age: Option<Duration>,
    /// `whenFull: dropOldest`: a full backlog loses its oldest events, and does not refuse
    /// publishers.
    pub drops_oldest: bool,
    /// `order: none`: events without a key go to all shards of their topic.
    pub is_spread: bool,
}

/// The app that reads a Component. Its fields replace the placeholders in the settings.
#[derive(Debug, Clone, Copy, Default)]
pub struct ComponentUser<'a> {
    /// `{appID}`.
    pub app_id: &'a str,
    /// `{namespace}`: the variable `NAMESPACE`, or empty.
    pub namespace: &'a str,
    /// `{podName}`: the variable `POD_NAME`, or empty.
    pub pod_name: &'a str,
    /// `{uuid}`: the same for as long as the process runs.
    pub uuid: &'a str,
}

/// Why a Component cannot be used. The message omits the setting's value, because that may come
/// from a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A setting has a value of the wrong form.
    #[error("{name} must be {expected}")]
    Setting {
        /// The name of the setting.
        name: &'static str,
        /// A description of the accepted values.
        expected: &'static str,
    },
    /// A setting of the named broker cannot be obeyed.
    #[error(transparent)]
    Rule(#[from] RuleError),
    /// The name of the component or of its group does not pass [`is_valid_name`].
    #[error("the name of the {0} must have 1 to {MAX_NAME} bytes, and no control character")]
    Name(&'static str),
    /// A setting has `{podName}`, and the node does not know that name.
    #[error("a setting has {{podName}}, but POD_NAME is not set")]
    NoPodName,
}

/// Whether this may be the name of a component, a topic or a group.
pub fn is_valid_name(name: &str) -> bool {
    (1..=MAX_NAME).contains(&name.len()) && !name.chars().any(char::is_control)
}

/// Whether a setting with this name has an effect for at least one type of Component. Ignores case.
pub fn is_known_setting(name: &str) -> bool {
    KNOWN_SETTINGS
        .into_iter()
        .flatten()
        .any(|known| known.eq_ignore_ascii_case(name.trim()))
        || broker_rules::is_setting(name)
}

/// Whether the setting has no effect in a Component of this type.
fn is_ignored(kind: &str, name: &str) -> bool {
    !is_known_setting(name)
        || broker_rules::is_setting(name)
            && !broker_rules::is_setting_for(BrokerKind::from_component_type(kind), name)
}

impl PubsubComponent {
    /// Returns the component of an app if no file defines one.
    pub fn default_for_app(app_id: &str) -> Self {
        Self {
            name: DEFAULT_PUBSUB.to_owned(),
            kind: "pubsub.callboard".to_owned(),
            version: "v1".to_owned(),
            is_local: false,
            group: app_id.to_owned(),
            is_group_ephemeral: false,
            settings: BrokerSettings::default(),
            rules: PubsubRules::BUILT_IN,
            ignored: Vec::new(),
            topic_prefix: String::new(),
            scopes: TopicScopes::default(),
            protected: ProtectedTopics::new(),
            server: None,
            sharing: TopicSharing::default(),
        }
    }

    /// Reads a Component. `settings` are the names and values of its `spec.metadata`.
    ///
    /// # Errors
    ///
    /// A name is not valid, or the value of a known setting cannot be read.
    pub fn read(
        name: &str,
        kind: &str,
        version: &str,
        settings: &[(String, String)],
        user: ComponentUser<'_>,
    ) -> Result<Self, Error> {
        let values = ExpandedSettings::new(settings, user)?;
        let group = values.find(GROUP).map_or(user.app_id, |(_, group)| group);
        let broker = BrokerKind::from_component_type(kind);
        let rules = PubsubRules::read(broker, user.app_id, |name| {
            values.find(&[name]).map(|(_, value)| value)
        })?;
        let group = rules.group.as_deref().unwrap_or(group);

        if rules
            .dead_letter_topic
            .as_deref()
            .is_some_and(|topic| !is_valid_name(topic))
        {
            return Err(Error::Name("dead letter topic"));
        }
        for (subject, text) in [("component", name), ("consumer group", group)] {
            if !is_valid_name(text) {
                return Err(Error::Name(subject));
            }
        }

        let mut broker_settings = values.with_rules(values.broker_settings()?, &rules);
        if broker == BrokerKind::Redis && values.disables_redelivery() {
            broker_settings.max_attempts.get_or_insert(1);
            broker_settings.processing_timeout = None;
        }

        let has_namespace = settings
            .iter()
            .any(|(_, value)| value.contains("{namespace}"));
        let topic_prefix = if has_namespace { user.namespace } else { "" };
        Ok(Self {
            name: name.to_owned(),
            kind: kind.to_owned(),
            version: version.to_owned(),
            is_local: kind == IN_MEMORY,
            group: group.to_owned(),
            is_group_ephemeral: !user.uuid.is_empty() && group.contains(user.uuid),
            settings: broker_settings,
            rules,
            ignored: settings
                .iter()
                .map(|(name, _)| name.clone())
                .filter(|name| is_ignored(kind, name))
                .collect(),
            topic_prefix: topic_prefix.to_owned(),
            scopes: TopicScopes {
                allowed: values.topics(ALLOWED),
                protected: values.topics(PROTECTED),
                publishing: values.topics_by_app(PUBLISHING)?.remove(user.app_id),
                subscribing: values.topics_by_app(SUBSCRIBING)?.remove(user.app_id),
            },
            protected: values.protected_topics(topic_prefix)?,
            server: None,
            sharing: TopicSharing::default(),
        })
    }

    /// Returns the delay after a failed attempt, counted from 1, if the settings of the named
    /// broker give one. `redeliverInterval` overrides them, and the result is then `None`.
    pub fn configured_retry_delay(&self, attempt: u32) -> Option<Duration> {
        if self.settings.first_retry.is_some() {
            return None;
        }

        let delays = &self.rules.retry_delays;
        delays
            .get(attempt.saturating_sub(1) as usize)
            .or(delays.last())
            .copied()
    }

    /// Whether the scopes let the app publish to this topic.
    pub fn may_publish(&self, topic: &str) -> bool {
        self.scopes.allows(self.scopes.publishing.as_ref(), topic)
            && !self
                .sharing
                .no_publishing
                .iter()
                .any(|forbidden| self.app_topic(forbidden) == Some(topic))
    }

    /// Whether the scopes let the app subscribe to this topic. A name with a wildcard must be
    /// allowed as it is written, and so must each protected topic that it covers. Otherwise the app
    /// would become a consumer group of that topic, and use up its events.
    pub fn may_subscribe(&self, topic: &str) -> bool {
        let pattern = self
            .rules
            .read_topic(topic)
            .map_or_else(|_| topic.to_owned(), |(pattern, _)| pattern);
        let forbidden: Vec<&str> = self
            .sharing
            .no_subscribing
            .iter()
            .filter_map(|name| self.app_topic(name))
            .collect();
        let protected = self
            .scopes
            .protected
            .iter()
            .map(String::as_str)
            .chain(forbidden.iter().copied());

        let allows = |topic: &str| {
            self.scopes.allows(self.scopes.subscribing.as_ref(), topic)
                && !forbidden.contains(&topic)
        };
        allows(topic) && protected.filter(|name| covers(&pattern, name)).all(allows)
    }

    /// Returns the name under which the broker keeps a topic. Apps, scopes and envelopes have the
    /// name without the namespace.
    pub fn stored_topic(&self, topic: &str) -> String {
        [self.topic_prefix.as_str(), topic].concat()
    }

    /// Reverses [`Self::stored_topic`]. Returns `None` if the app cannot name this topic.
    fn app_topic<'a>(&self, stored: &'a str) -> Option<&'a str> {
        stored.strip_prefix(self.topic_prefix.as_str())
    }

    /// The name of the component under which the broker keeps its topics.
    pub fn stored_name(&self) -> &str {
        self.sharing.stored_name.as_deref().unwrap_or(&self.name)
    }
}

/// The topics that one app may use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct TopicScopes {
    /// The allowed topics. Empty means all.
    allowed: BTreeSet<String>,
    /// The topics that an app may use only if they are in its own list.
    protected: BTreeSet<String>,
    /// The app's list for publishing, or `None` if the setting does not name the app.
    publishing: Option<BTreeSet<String>>,
    subscribing: Option<BTreeSet<String>>,
}

impl TopicScopes {
    fn allows(&self, app_topics: Option<&BTreeSet<String>>, topic: &str) -> bool {
        let is_allowed = self.allowed.is_empty() || self.allowed.contains(topic);
        is_allowed
            && app_topics.map_or(!self.protected.contains(topic), |app_topics| {
                app_topics.contains(topic)
            })
    }
}

/// The known settings that have a value, with their placeholders expanded.
struct ExpandedSettings(Vec<(String, String)>);

impl ExpandedSettings {
    fn new(settings: &[(String, String)], user: ComponentUser<'_>) -> Result<Self, Error> {
        let mut values = Vec::new();
        let known = settings.iter().filter(|(name, _)| is_known_setting(name));
        for (name, value) in known.filter(|(_, value)| !value.trim().is_empty()) {
            if value.contains("{podName}") && user.pod_name.is_empty() {
                return Err(Error::NoPodName);
            }

            // As in Dapr, `{namespace}` also has the app id. Otherwise all apps of a namespace
            // would be one group.
            let value = value
                .trim()
                .replace("{appID}", user.app_id)
                .replace(
                    "{namespace}",
                    &format!("{}.{}", user.namespace, user.app_id),
                )
                .replace("{podName}", user.pod_name)
                .replace(UUID_PLACEHOLDER, user.uuid);
            values.push((name.trim().to_owned(), value));
        }
        Ok(Self(values))
    }

    /// Parses the settings that apply to every type of Component.
    fn broker_settings(&self) -> Result<BrokerSettings, Error> {
        const NUMBER: &str = "a whole number";
        // For the other brokers, zero means "no limit" or "the default".
        let count = |names| {
            self.parse(names, NUMBER, |text| text.parse::<u32>().ok())
                .map(positive)
        };
        let duration = |names| {
            self.parse(names, "a duration such as 30s", parse_duration)
                .map(positive)
        };

        let is_redis_max_length = self
            .find(MAX_EVENTS)
            .is_some_and(|(name, _)| name == REDIS_MAX_LENGTH);
        let max_events = positive(self.parse(MAX_EVENTS, NUMBER, |text| text.parse::<u64>().ok())?);
        let drops_oldest =
            self.is_second_word(WHEN_FULL, "refuse or dropOldest", ["refuse", "dropOldest"])?;
        let concurrency = self.parse(CONCURRENCY, NUMBER, |text| match text {
            // The keywords of RabbitMQ's component.
            "single" => Some(1),
            "parallel" => Some(0),
            _ => text.parse::<u32>().ok(),
        })?;

        Ok(BrokerSettings {
            concurrency: positive(concurrency),
            max_attempts: count(MAX_ATTEMPTS)?,
            first_retry: duration(FIRST_RETRY)?,
            processing_timeout: duration(PROCESSING_TIMEOUT)?,
            start: self.start()?,
            retention: self.parse(RETENTION, "a duration such as 24h", |text| {
                parse_go_duration(text).ok()
            })?,
            max_events,
            max_bytes: positive(self.parse(MAX_BYTES, "a size such as 512Mi", |text| {
                quantity::parse(text).ok()
            })?),
            max_age: duration(MAX_AGE)?,
            drops_oldest: drops_oldest.unwrap_or(is_redis_max_length && max_events.is_some()),
            is_spread: self
                .is_second_word(ORDER, "topic or none", ["topic", "none"])?
                .unwrap_or(false),
        })
    }

    /// Whether `redeliverInterval` or `processingTimeout` is zero. Dapr's component for Redis then
    /// delivers an event once, and sets no deadline for its handler.
    fn disables_redelivery(&self) -> bool {
        [FIRST_RETRY, PROCESSING_TIMEOUT]
            .into_iter()
            .filter_map(|names| self.find(names))
            .any(|(_, text)| parse_duration(text) == Some(Duration::ZERO))
    }

    /// Fills in the settings that the file gives only under broker-specific names.
    fn with_rules(&self, settings: BrokerSettings, rules: &PubsubRules) -> BrokerSettings {
        let has_max_length = rules.max_events.or(rules.max_bytes).is_some();
        BrokerSettings {
            concurrency: settings.concurrency.or(rules.concurrency),
            max_attempts: settings.max_attempts.or(rules.max_attempts),
            processing_timeout: settings.processing_timeout.or(rules.timeout),
            max_events: settings.max_events.or(rules.max_events),
            max_bytes: settings.max_bytes.or(rules.max_bytes),
            max_age: settings.max_age.or(rules.max_age),
            drops_oldest: settings.drops_oldest || has_max_length && self.find(WHEN_FULL).is_none(),
            ..settings
        }
    }

    /// Parses where a new group begins. A topic has many shards, so it has neither one last event
    /// nor one sequence of numbers.
    fn start(&self) -> Result<Option<GroupStart>, Error> {
        const EXPECTED: &str =
            "oldest or now, a broker's word for one of them, or time with a startTime";
        let time = self.parse(START_TIME, "a Unix time in seconds", |text| {
            text.parse().ok().map(GroupStart::At)
        })?;
        let sequence = self.parse(
            START_SEQUENCE,
            "1: events have other numbers here, so use startTime",
            |text| matches!(text, "0" | "1").then_some(GroupStart::Oldest),
        )?;

        let position = self.parse(POSITION, EXPECTED, |word| match word {
            "time" => time,
            "sequence" => sequence,
            _ => GroupStart::from_name(word),
        })?;
        Ok(position.or(time).or(sequence))
    }

    /// Returns the first of these names that is set, with its value. If a name is repeated, the
    /// last value wins, as in Dapr.
    fn find(&self, names: &[&'static str]) -> Option<(&'static str, &str)> {
        names.iter().find_map(|name| {
            let (_, value) = self
                .0
                .iter()
                .rfind(|(key, _)| key.eq_ignore_ascii_case(name))?;
            Some((*name, value.as_str()))
        })
    }

    fn parse<T>(
        &self,
        names: &[&'static str],
        expected: &'static str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        self.find(names)
            .map(|(name, text)| parse(text).ok_or(Error::Setting { name, expected }))
            .transpose()
    }

    /// Parses a setting that must be one of two `words`, and returns whether it is the second.
    fn is_second_word(
        &self,
        names: &[&'static str],
        expected: &'static str,
        words: [&str; 2],
    ) -> Result<Option<bool>, Error> {
        self.parse(names, expected, |text| {
            let index = words
                .iter()
                .position(|word| word.eq_ignore_ascii_case(text))?;
            Some(index == 1)
        })
    }

    fn topics(&self, name: &'static str) -> BTreeSet<String> {
        self.find(&[name])
            .map(|(_, list)| parse_topics(list))
            .unwrap_or_default()
    }

    /// Maps the stored name of each protected topic to the apps that may publish and subscribe.
    fn protected_topics(&self, prefix: &str) -> Result<ProtectedTopics, Error> {
        let publishing = self.topics_by_app(PUBLISHING)?;
        let subscribing = self.topics_by_app(SUBSCRIBING)?;

        let protected = self.topics(PROTECTED).into_iter().map(|topic| {
            let [publishers, subscribers] = [&publishing, &subscribing].map(|lists| {
                let granted = lists.iter().filter(|(_, list)| list.contains(&topic));
                granted
                    .map(|(app, _)| app.clone())
                    .collect::<BTreeSet<String>>()
            });
            (
                format!("{prefix}{topic}"),
                TopicGrants {
                    publishers,
                    subscribers,
                },
            )
        });
        Ok(protected.collect())
    }

    /// Parses per-app topic lists of the form `app1=a,b;app2=c`.
    fn topics_by_app(
        &self,
        name: &'static str,
    ) -> Result<BTreeMap<String, BTreeSet<String>>, Error> {
        let text = self.find(&[name]).map_or("", |(_, text)| text);
        let mut lists = BTreeMap::<String, BTreeSet<String>>::new();
        for entry in text.split(';').filter(|entry| !entry.trim().is_empty()) {
            // Refuse a comma in place of a semicolon, which would leave the next app unrestricted.
            let (app, list) = entry
                .split_once('=')
                .filter(|(app, list)| !app.contains(',') && !list.contains('='))
                .ok_or(Error::Setting {
                    name,
                    expected: "a list such as app1=topic1,topic2;app2=topic3",
                })?;
            lists
                .entry(app.trim().to_owned())
                .or_default()
                .extend(parse_topics(list));
        }
        Ok(lists)
    }
}

fn parse_topics(list: &str) -> BTreeSet<String> {
    list.split(',')
        .map(str::trim)
        .filter(|topic| !topic.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Treats zero as not set.
fn positive<T: Default + PartialEq>(value: Option<T>) -> Option<T> {
    value.filter(|value| *value != T::default())
}

/// Parses a Go duration or a number of milliseconds, as Dapr's Redis component does.
fn parse_duration(text: &str) -> Option<Duration> {
    text.parse()
        .map(Duration::from_millis)
        .ok()
        .or_else(|| parse_go_duration(text).ok())
}

#[cfg(test)]
mod tests;
