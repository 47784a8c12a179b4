//! A Component of the type `pubsub.*`: a name for the built-in broker, with its settings and scopes.
//!
//! Files were written for other brokers, so a setting has the names that those give it. A setting that has no effect is
//! not an error. A known setting with a value that cannot be read is one.
//!
//! Sources: Dapr's pages "Scope Pub/sub topic access" and "Component spec" (for the placeholders), and its reference
//! pages of Redis Streams, Kafka, RabbitMQ and Azure Service Bus.

use std::collections::BTreeSet;
use std::time::Duration;

use callboard_engine::parse::duration::parse_go_duration;
use callboard_engine::parse::quantity;
use callboard_types::covers;

use crate::group_start::{GroupStart, UUID_PLACEHOLDER};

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
const POSITION: &[&str] =
    &["initialPosition", "initialOffset", "deliverPolicy", "subscribeInitialPosition", "fromWhere", "consumeFromWhere"];
const START_TIME: &[&str] = &["startTime"];
const START_SEQUENCE: &[&str] = &["startSequence"];
const RETENTION: &[&str] = &["retention"];
const MAX_EVENTS: &[&str] = &["maxEvents", LENGTH_OF_REDIS];
const MAX_BYTES: &[&str] = &["maxBytes"];
const MAX_AGE: &[&str] = &["maxAge", "streamTTL"];
const WHEN_FULL: &[&str] = &["whenFull"];
const ORDER: &[&str] = &["order"];
/// Redis removes the oldest events at this length.
const LENGTH_OF_REDIS: &str = "maxLenApprox";
const KNOWN: [&[&str]; 15] = [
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
    /// `spec.version`, such as `v1`. It is only shown.
    pub version: String,
    /// The type is `pubsub.in-memory`: events stay on this node, and there is no history.
    pub is_local: bool,
    /// The consumer group of the app: `consumerID`, or else the app id.
    pub group: String,
    /// The setting of `group` has `{uuid}`, so the group ends with this node.
    pub is_group_ephemeral: bool,
    /// How the broker keeps and delivers the events.
    pub settings: BrokerSettings,
    /// The names of the settings that have no effect.
    pub ignored: Vec<String>,
    /// The namespace, if a setting has `{namespace}`. Otherwise empty.
    topic_prefix: String,
    scopes: TopicScopes,
}

/// What a Component says about its topics and groups. `None`: the default of the broker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BrokerSettings {
    /// `concurrency`: how many events are at work at once. At least 1.
    pub concurrency: Option<u32>,
    /// `maxDeliveryCount`: the number of attempts without a Resiliency policy. At least 1.
    pub max_attempts: Option<u32>,
    /// `redeliverInterval`: the pause after the first failed attempt, without a Resiliency policy.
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
    /// `whenFull: dropOldest`: a full backlog loses its oldest events, and does not refuse publishers.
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

/// Why a Component cannot be used. The text has no value of a setting, because that may come from a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A setting has a value of the wrong form.
    #[error("{name} must be {expected}")]
    Setting {
        /// The name of the setting.
        name: &'static str,
        /// The right form, in words.
        expected: &'static str,
    },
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

/// Whether a setting with this name has an effect. Capital letters do not matter.
pub fn is_known_setting(name: &str) -> bool {
    KNOWN.into_iter().flatten().any(|known| known.eq_ignore_ascii_case(name.trim()))
}

impl PubsubComponent {
    /// The component of an app if no file defines one.
    pub fn of_app(app_id: &str) -> Self {
        Self {
            name: DEFAULT_PUBSUB.to_owned(),
            kind: "pubsub.callboard".to_owned(),
            version: "v1".to_owned(),
            is_local: false,
            group: app_id.to_owned(),
            is_group_ephemeral: false,
            settings: BrokerSettings::default(),
            ignored: Vec::new(),
            topic_prefix: String::new(),
            scopes: TopicScopes::default(),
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
        let given = GivenSettings::new(settings, user)?;
        let group = given.find(GROUP).map_or(user.app_id, |(_, group)| group);
        for (what, text) in [("component", name), ("consumer group", group)] {
            if !is_valid_name(text) {
                return Err(Error::Name(what));
            }
        }
        let has_namespace = settings.iter().any(|(_, value)| value.contains("{namespace}"));
        Ok(Self {
            name: name.to_owned(),
            kind: kind.to_owned(),
            version: version.to_owned(),
            is_local: kind == IN_MEMORY,
            group: group.to_owned(),
            is_group_ephemeral: !user.uuid.is_empty() && group.contains(user.uuid),
            settings: given.of_broker()?,
            ignored: settings.iter().map(|(name, _)| name.clone()).filter(|name| !is_known_setting(name)).collect(),
            topic_prefix: if has_namespace { user.namespace.to_owned() } else { String::new() },
            scopes: TopicScopes {
                allowed: given.topics(ALLOWED),
                protected: given.topics(PROTECTED),
                publishing: given.topics_of_app(PUBLISHING, user.app_id)?,
                subscribing: given.topics_of_app(SUBSCRIBING, user.app_id)?,
            },
        })
    }

    /// Whether the scopes let the app publish to this topic.
    pub fn may_publish(&self, topic: &str) -> bool {
        self.scopes.allow(self.scopes.publishing.as_ref(), topic)
    }

    /// Whether the scopes let the app subscribe to this topic. A name that ends with `*` must be allowed as it is
    /// written, and so must each protected topic that it covers. Otherwise the app would become a consumer group of that
    /// topic, and use up its events.
    pub fn may_subscribe(&self, topic: &str) -> bool {
        let allows = |topic: &str| self.scopes.allow(self.scopes.subscribing.as_ref(), topic);
        allows(topic) && self.scopes.protected.iter().filter(|one| covers(topic, one)).all(|one| allows(one))
    }

    /// The name under which the broker keeps a topic. Apps, scopes and envelopes have the name without the namespace.
    pub fn stored_topic(&self, topic: &str) -> String {
        [self.topic_prefix.as_str(), topic].concat()
    }
}

/// The topics that one app may use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct TopicScopes {
    /// Empty: all topics.
    allowed: BTreeSet<String>,
    /// Only an app with such a topic in its own list may use it.
    protected: BTreeSet<String>,
    /// `None`: the setting does not name the app.
    publishing: Option<BTreeSet<String>>,
    subscribing: Option<BTreeSet<String>>,
}

impl TopicScopes {
    fn allow(&self, own: Option<&BTreeSet<String>>, topic: &str) -> bool {
        let is_allowed = self.allowed.is_empty() || self.allowed.contains(topic);
        is_allowed && own.map_or(!self.protected.contains(topic), |own| own.contains(topic))
    }
}

/// The known settings that have a value, without placeholders.
struct GivenSettings(Vec<(String, String)>);

impl GivenSettings {
    fn new(settings: &[(String, String)], user: ComponentUser<'_>) -> Result<Self, Error> {
        let mut given = Vec::new();
        let known = settings.iter().filter(|(name, _)| is_known_setting(name));
        for (name, value) in known.filter(|(_, value)| !value.trim().is_empty()) {
            if value.contains("{podName}") && user.pod_name.is_empty() {
                return Err(Error::NoPodName);
            }
            // As in Dapr, `{namespace}` also has the app id. Otherwise all apps of a namespace would be one group.
            let value = value
                .trim()
                .replace("{appID}", user.app_id)
                .replace("{namespace}", &format!("{}.{}", user.namespace, user.app_id))
                .replace("{podName}", user.pod_name)
                .replace(UUID_PLACEHOLDER, user.uuid);
            given.push((name.trim().to_owned(), value));
        }
        Ok(Self(given))
    }

    fn of_broker(&self) -> Result<BrokerSettings, Error> {
        const NUMBER: &str = "a whole number";
        // For the other brokers, zero means "no limit" or "the default".
        let count = |names| self.parsed(names, NUMBER, |text| text.parse::<u32>().ok()).map(positive);
        let span = |names| self.parsed(names, "a duration such as 30s", duration).map(positive);
        let is_length_of_redis = self.find(MAX_EVENTS).is_some_and(|(name, _)| name == LENGTH_OF_REDIS);
        let max_events = positive(self.parsed(MAX_EVENTS, NUMBER, |text| text.parse::<u64>().ok())?);
        let when_full = self.choice(WHEN_FULL, "refuse or dropOldest", ["refuse", "dropOldest"])?;
        let concurrency = self.parsed(CONCURRENCY, NUMBER, |text| match text {
            // The words of RabbitMQ's component.
            "single" => Some(1),
            "parallel" => Some(0),
            _ => text.parse::<u32>().ok(),
        })?;
        Ok(BrokerSettings {
            concurrency: positive(concurrency),
            max_attempts: count(MAX_ATTEMPTS)?,
            first_retry: span(FIRST_RETRY)?,
            processing_timeout: span(PROCESSING_TIMEOUT)?,
            start: self.start()?,
            retention: self.parsed(RETENTION, "a duration such as 24h", |text| parse_go_duration(text).ok())?,
            max_events,
            max_bytes: positive(self.parsed(MAX_BYTES, "a size such as 512Mi", |text| quantity::parse(text).ok())?),
            max_age: span(MAX_AGE)?,
            drops_oldest: when_full.unwrap_or(is_length_of_redis && max_events.is_some()),
            is_spread: self.choice(ORDER, "topic or none", ["topic", "none"])?.unwrap_or(false),
        })
    }

    /// A topic has many shards, so it has neither one last event nor one sequence of numbers.
    fn start(&self) -> Result<Option<GroupStart>, Error> {
        const WORDS: &str = "oldest or now, a broker's word for one of them, or time with a startTime";
        let time = self.parsed(START_TIME, "a Unix time in seconds", |text| text.parse().ok().map(GroupStart::At))?;
        let sequence = self.parsed(START_SEQUENCE, "1: events have other numbers here, so use startTime", |text| {
            matches!(text, "0" | "1").then_some(GroupStart::Oldest)
        })?;
        let named = self.parsed(POSITION, WORDS, |word| match word {
            "time" => time,
            "sequence" => sequence,
            _ => GroupStart::named(word),
        })?;
        Ok(named.or(time).or(sequence))
    }

    /// The first of these names that is given, with its value. Of equal names the last one counts, as in Dapr.
    fn find(&self, names: &[&'static str]) -> Option<(&'static str, &str)> {
        names.iter().find_map(|name| {
            let (_, value) = self.0.iter().rfind(|(given, _)| given.eq_ignore_ascii_case(name))?;
            Some((*name, value.as_str()))
        })
    }

    fn parsed<T>(
        &self,
        names: &[&'static str],
        expected: &'static str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        self.find(names).map(|(name, text)| parse(text).ok_or(Error::Setting { name, expected })).transpose()
    }

    /// Whether the setting has the second of two words.
    fn choice(&self, names: &[&'static str], expected: &'static str, words: [&str; 2]) -> Result<Option<bool>, Error> {
        self.parsed(names, expected, |text| Some(words.iter().position(|word| word.eq_ignore_ascii_case(text))? == 1))
    }

    fn topics(&self, name: &'static str) -> BTreeSet<String> {
        self.find(&[name]).map(|(_, list)| topics(list)).unwrap_or_default()
    }

    /// The list of one app in `app1=a,b;app2=c`.
    fn topics_of_app(&self, name: &'static str, app_id: &str) -> Result<Option<BTreeSet<String>>, Error> {
        let text = self.find(&[name]).map_or("", |(_, text)| text);
        let mut own: Option<BTreeSet<String>> = None;
        for entry in text.split(';').filter(|entry| !entry.trim().is_empty()) {
            // With a comma in place of a semicolon, the next app would have no limit.
            let (app, list) = entry
                .split_once('=')
                .filter(|(app, list)| !app.contains(',') && !list.contains('='))
                .ok_or(Error::Setting { name, expected: "a list such as app1=topic1,topic2;app2=topic3" })?;
            if app.trim() == app_id {
                own.get_or_insert_default().extend(topics(list));
            }
        }
        Ok(own)
    }
}

fn topics(list: &str) -> BTreeSet<String> {
    list.split(',').map(str::trim).filter(|topic| !topic.is_empty()).map(str::to_owned).collect()
}

fn positive<T: Default + PartialEq>(value: Option<T>) -> Option<T> {
    value.filter(|value| *value != T::default())
}

/// A duration of Go, or a number of milliseconds, as the component for Redis reads it.
fn duration(text: &str) -> Option<Duration> {
    text.parse().map(Duration::from_millis).ok().or_else(|| parse_go_duration(text).ok())
}

#[cfg(test)]
#[path = "component_test.rs"]
mod tests;
