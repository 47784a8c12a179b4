//! Parses subscriptions (from a file, from the app's list, or from a gRPC stream), resolves their
//! precedence, and finds the path or the actor to which an event goes.
//!
//! An invalid subscription is refused on its own, whereas Dapr refuses the app's whole list.
//!
//! Sources: Dapr's pages "Subscription spec", "Declarative, streaming, and programmatic
//! subscription types" and "How-To: Route messages to different event handlers".

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use callboard_policy::path_readings;
use callboard_util::parse::json::{self, JsonFields};
use callboard_util::parse::names;
use callboard_util::work::WorkBudget;
use serde_json::Value;
use serde_json::value::RawValue;
use xxhash_rust::xxh3::xxh3_64;

use crate::pubsub::broker_rules::{RuleError, SubscriptionTerms};
use crate::pubsub::component::{MAX_NAME, PubsubComponent, is_valid_name};
use crate::pubsub::envelope::{self, EventMetadata, metadata_value};
use crate::pubsub::expression::{self, EventExpression, EventScope};
use crate::pubsub::received::ReceivedEvent;

/// The maximum number of routing rules of one subscription.
const MAX_RULES: usize = 256;

/// Where a subscription comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubscriptionKind {
    /// A resource file.
    Declarative,
    /// The app's response to `GET /dapr/subscribe` or `ListTopicSubscriptions`.
    Programmatic,
    /// A gRPC stream of the app.
    Streaming,
}

impl SubscriptionKind {
    /// The name in the metadata API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Declarative => "DECLARATIVE",
            Self::Programmatic => "PROGRAMMATIC",
            Self::Streaming => "STREAMING",
        }
    }
}

/// A subscription as its author has written it.
#[derive(Debug, Clone, Default)]
pub struct SubscriptionSpec {
    /// The name of the Component.
    pub pubsub: String,
    /// The topic as the app names it.
    pub topic: String,
    /// The condition and the path of each routing rule. A blank condition is always true.
    pub rules: Vec<(String, String)>,
    /// The path if no rule matches. A gRPC app may have an empty one, and a stream has `/`.
    pub default_path: Option<String>,
    /// The subscription's metadata. Known names: `rawPayload`, `consumerID`, `actorType`,
    /// `actorMethod`, `actorId`, `transactional`.
    pub metadata: EventMetadata,
    /// The dead letter topic, or empty for none.
    pub dead_letter_topic: String,
    /// The batching window, or `None` if the app gets single events.
    pub bulk: Option<BulkWindow>,
}

/// When a batch of events goes to the app.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BulkWindow {
    /// `maxMessagesCount`. At least 1.
    pub max_events: usize,
    /// `maxAwaitDurationMs`, counted from the first event that waits.
    pub max_wait: Duration,
}

impl BulkWindow {
    /// Creates a window. A number below 1 means Dapr's default: 100 events, or a second.
    pub fn new(max_events: i64, max_wait_ms: i64) -> Self {
        let max_events = usize::try_from(max_events)
            .ok()
            .filter(|count| *count > 0)
            .unwrap_or(100);
        let max_wait = u32::try_from(max_wait_ms)
            .ok()
            .filter(|millis| *millis > 0)
            .unwrap_or(1_000);
        Self {
            max_events,
            max_wait: Duration::from_millis(max_wait.into()),
        }
    }
}

/// A subscription that has been checked. Two are equal if their authors have written the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicSubscription {
    /// The name of the Component. It may not exist yet.
    pub pubsub: String,
    /// The topic as the app names it.
    pub topic: String,
    /// Where the subscription comes from.
    pub kind: SubscriptionKind,
    /// The routing rules. The first one that matches decides. The default path is the last rule.
    /// Empty only with an `actor`.
    pub rules: Vec<RoutingRule>,
    /// The metadata as written.
    pub metadata: EventMetadata,
    /// The dead letter topic, in the same Component.
    pub dead_letter_topic: Option<String>,
    /// The batching window, or `None` if the app gets single events.
    pub bulk: Option<BulkWindow>,
    /// `rawPayload`: the app gets the stored bytes in a new envelope.
    pub is_raw: bool,
    /// `consumerID`. `None`: the group of the Component.
    pub group: Option<String>,
    /// The target, if the events go to actors instead of a path.
    pub actor: Option<ActorTarget>,
}

/// One path of the app, and the events that go there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoutingRule {
    /// The condition, or `None` to match all events.
    pub condition: Option<EventExpression>,
    /// The path as written, with or without a `/` at the start.
    pub path: String,
}

/// The actors that get the events of a subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActorTarget {
    /// `actorType`.
    pub actor_type: String,
    /// `actorMethod`.
    pub method: String,
    /// Whether the writes of the turn commit together with the acknowledgement. True unless
    /// `transactional` is `false`.
    pub is_transactional: bool,
    /// `actorId`.
    pub id: EventExpression,
}

/// Why a subscription is refused, or why an event has no path and no actor.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The JSON does not have the expected form.
    #[error(transparent)]
    Json(#[from] json::Error),
    /// This field does not pass [`is_valid_name`].
    #[error("{0} must have 1 to {MAX_NAME} bytes, and no control character")]
    Name(&'static str),
    /// The subscription has no path and no actor.
    #[error("it has no route")]
    NoRoute,
    /// The subscription has too many rules.
    #[error("it has more than {MAX_RULES} routing rules")]
    TooManyRules,
    /// `rawPayload` is not a boolean.
    #[error(transparent)]
    Metadata(#[from] envelope::Error),
    /// An expression does not compile, or fails for this event.
    #[error("the expression {text:?} {why}")]
    Expression {
        /// The start of the expression.
        text: Box<str>,
        /// What is wrong.
        why: expression::Error,
    },
    /// The metadata for actors is not complete, or contradicts the rest.
    #[error("a subscription for actors {0}")]
    Actor(&'static str),
    /// The type or the id of an actor is not valid.
    #[error(transparent)]
    ActorName(#[from] names::Error),
}

/// An entry of an app's list that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the subscription to topic {topic:?} of {pubsub:?} is refused: {why}")]
pub struct RefusedSubscription {
    /// The Component's name, or empty if it cannot be read.
    pub pubsub: String,
    /// The topic, or empty if it cannot be read.
    pub topic: String,
    /// The entry's routes, as far as they can be read. They get no events, but still count as the
    /// app's event handlers.
    pub paths: Vec<String>,
    /// The reason for the refusal.
    pub why: Error,
}

/// Reads the response to `GET /dapr/subscribe`. An empty body and `null` have no entries. Compiling
/// the expressions is charged to `budget`. The caller must account for the memory of the parsed
/// body.
///
/// # Errors
///
/// The body is not a JSON array.
pub fn read_list(
    body: &[u8],
    budget: &WorkBudget,
) -> Result<Vec<Result<TopicSubscription, RefusedSubscription>>, Error> {
    if body.trim_ascii().is_empty() {
        return Ok(Vec::new());
    }

    let entries: Option<Vec<Value>> =
        serde_json::from_slice(body).map_err(|error| json::Error::Syntax(error.to_string()))?;
    let read = |entry: Value| {
        let spec = SubscriptionSpec::from_json(entry.to_string().as_bytes());
        spec.and_then(|spec| spec.compile(SubscriptionKind::Programmatic, budget))
            .map_err(|why| {
                let text = |name: &str| entry[name].as_str().unwrap_or_default().to_owned();
                RefusedSubscription {
                    pubsub: text("pubsubname"),
                    topic: text("topic"),
                    paths: entry_paths(&entry),
                    why,
                }
            })
    };

    Ok(entries.into_iter().flatten().map(read).collect())
}

/// Returns the routes in an entry of an app's list or in the `spec` of a Subscription, whatever
/// errors it has.
pub fn entry_paths(entry: &Value) -> Vec<String> {
    let rules = entry["routes"]["rules"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|rule| &rule["path"]);
    let paths = rules.chain([&entry["routes"]["default"], &entry["route"]]);

    let metadata = &entry["metadata"];
    let actor_route = match (
        metadata["actorType"].as_str(),
        metadata["actorMethod"].as_str(),
    ) {
        (Some(actor_type), Some(method)) => Some(actor_method_route(actor_type, method)),
        (None, _) | (_, None) => None,
    };

    paths
        .filter_map(Value::as_str)
        .filter(|path| !path.is_empty())
        .map(str::to_owned)
        .chain(actor_route)
        .collect()
}

/// Returns the route of a method for all actors of a type: the path of a call without the id.
pub fn actor_method_route(actor_type: &str, method: &str) -> String {
    format!("/actors/{actor_type}/method/{method}")
}

/// Selects one subscription for each component, topic and group: the last programmatic one, or else
/// the first declarative one. Declarative ones come first in the result. Streaming subscriptions
/// take no part in this.
pub fn effective_subscriptions(
    programmatic: &[Arc<TopicSubscription>],
    declarative: &[Arc<TopicSubscription>],
) -> Vec<Arc<TopicSubscription>> {
    let mut seen = BTreeSet::new();
    // Only the first subscription that claims a key gets `true`.
    let mut claim_key = |subscription: &&Arc<TopicSubscription>| {
        seen.insert((
            subscription.pubsub.clone(),
            subscription.topic.clone(),
            subscription.group.clone(),
        ))
    };
    let from_app: Vec<_> = programmatic.iter().rev().filter(&mut claim_key).collect();
    declarative
        .iter()
        .filter(claim_key)
        .chain(from_app.into_iter().rev())
        .cloned()
        .collect()
}

impl SubscriptionSpec {
    /// Reads an entry of an app's list, or the `spec` of a Subscription file. Ignores the case of
    /// names.
    ///
    /// # Errors
    ///
    /// It is not a JSON object, or a field has the wrong type.
    pub fn from_json(text: &[u8]) -> Result<Self, Error> {
        let fields = JsonFields::parse(text)?;
        let routes = fields.object("routes")?.unwrap_or_default();
        let mut rules = Vec::new();
        for rule in routes.objects("rules")? {
            rules.push((
                rule.string("match")?.unwrap_or_default(),
                rule.string("path")?.unwrap_or_default(),
            ));
        }
        let paths = [routes.string("default")?, fields.string("route")?];

        let bulk = fields.object("bulkSubscribe")?.unwrap_or_default();
        let window = BulkWindow::new(
            bulk.integer("maxMessagesCount")?.unwrap_or_default(),
            bulk.integer("maxAwaitDurationMs")?.unwrap_or_default(),
        );

        Ok(Self {
            pubsub: fields.string("pubsubname")?.unwrap_or_default(),
            topic: fields.string("topic")?.unwrap_or_default(),
            rules,
            default_path: paths.into_iter().flatten().find(|path| !path.is_empty()),
            metadata: read_metadata(&fields)?,
            dead_letter_topic: fields.string("deadLetterTopic")?.unwrap_or_default(),
            bulk: bulk.bool("enabled")?.unwrap_or(false).then_some(window),
        })
    }

    /// Checks the subscription, and compiles its expressions.
    ///
    /// # Errors
    ///
    /// A name, an expression or the metadata is not valid, or the events have no destination.
    pub fn compile(
        self,
        kind: SubscriptionKind,
        budget: &WorkBudget,
    ) -> Result<TopicSubscription, Error> {
        let Self {
            pubsub,
            topic,
            rules,
            default_path,
            metadata,
            dead_letter_topic,
            bulk,
        } = self;

        let dead_letter_topic = Some(dead_letter_topic).filter(|topic| !topic.is_empty());
        let group = metadata_value(&metadata, "consumerID").map(str::to_owned);
        for (field, name) in [
            ("pubsubname", Some(&pubsub)),
            ("topic", Some(&topic)),
            ("deadLetterTopic", dead_letter_topic.as_ref()),
            ("consumerID", group.as_ref()),
        ] {
            if name.is_some_and(|name| !is_valid_name(name)) {
                return Err(Error::Name(field));
            }
        }

        if rules.len() > MAX_RULES {
            return Err(Error::TooManyRules);
        }
        let rules_with_default = rules
            .into_iter()
            .chain(default_path.map(|path| (String::new(), path)));
        let rules = rules_with_default
            .map(|(text, path)| RoutingRule::new(&text, path, budget))
            .collect::<Result<Vec<_>, _>>()?;

        let actor = ActorTarget::from_metadata(&metadata, budget)?;
        if actor.is_none() && rules.is_empty() {
            return Err(Error::NoRoute);
        }
        if actor.is_some() && (bulk.is_some() || rules.iter().any(|rule| rule.condition.is_some()))
        {
            return Err(Error::Actor(
                "can have neither routing rules nor bulkSubscribe",
            ));
        }

        let is_raw = envelope::is_raw(&metadata)?;
        Ok(TopicSubscription {
            pubsub,
            topic,
            kind,
            rules,
            metadata,
            dead_letter_topic,
            bulk,
            is_raw,
            group,
            actor,
        })
    }
}

impl TopicSubscription {
    /// Interprets the topic and the metadata by the rules of the broker that the Component names.
    ///
    /// # Errors
    ///
    /// The built-in broker cannot obey them.
    pub fn terms(&self, component: &PubsubComponent) -> Result<SubscriptionTerms, RuleError> {
        let terms = component
            .rules
            .subscription_terms(&self.topic, |name| metadata_value(&self.metadata, name))?;
        if terms
            .group
            .as_deref()
            .is_some_and(|group| !is_valid_name(group))
        {
            return Err(RuleError {
                name: "queueName",
                expected: "at most 255 bytes, without a control character",
            });
        }
        Ok(terms)
    }

    /// Returns the subscription with the dead letter topic of its Component, unless it has its own.
    pub fn with_component_defaults(self: Arc<Self>, component: &PubsubComponent) -> Arc<Self> {
        match &component.rules.dead_letter_topic {
            Some(topic) if self.dead_letter_topic.is_none() && *topic != self.topic => {
                Arc::new(Self {
                    dead_letter_topic: Some(topic.clone()),
                    ..Self::clone(&self)
                })
            }
            Some(_) | None => self,
        }
    }

    /// Returns the path of the first rule that matches, or `None` if none does and there is no
    /// default.
    ///
    /// # Errors
    ///
    /// A condition fails for this event. Later rules are not tried: the event may be meant for the
    /// rule that failed.
    pub fn route(&self, event: &ReceivedEvent, budget: &WorkBudget) -> Result<Option<&str>, Error> {
        let mut scope = EventScope::new(event, budget);
        for rule in &self.rules {
            let matches = match &rule.condition {
                Some(condition) => condition
                    .is_true(&mut scope)
                    .map_err(|error| expression_error(condition.as_str(), error))?,
                None => true,
            };
            if matches {
                return Ok(Some(&rule.path));
            }
        }
        Ok(None)
    }
}

impl RoutingRule {
    fn new(condition: &str, path: String, budget: &WorkBudget) -> Result<Self, Error> {
        let condition = Some(condition.trim())
            .filter(|text| !text.is_empty())
            .map(|text| compile_expression(text, budget))
            .transpose()?;
        Ok(Self { condition, path })
    }
}

impl ActorTarget {
    /// Computes the id of the actor that gets this event.
    ///
    /// # Errors
    ///
    /// The expression fails for this event, or its result is not a valid id.
    pub fn id(&self, event: &ReceivedEvent, budget: &WorkBudget) -> Result<String, Error> {
        let id = self
            .id
            .evaluate_to_string(&mut EventScope::new(event, budget))
            .map_err(|error| expression_error(self.id.as_str(), error))?;
        path_readings::check_external_id(&id)?;
        Ok(id)
    }

    /// Identifies the subscription, whatever its group is called. It is part of the disk format.
    pub fn fingerprint(&self) -> u64 {
        xxh3_64(format!("{}\0{}\0{}", self.actor_type, self.method, self.id.as_str()).as_bytes())
    }

    /// Returns the name under which actors keep the *marks* of this group: the records of the last
    /// events that they have processed, by which they detect duplicates. It is part of the disk
    /// format.
    ///
    /// Each `actorId` expression has its own marks. A changed expression may send a waiting event
    /// to an actor that has had later events under the old one, and that actor must not treat it as
    /// a duplicate.
    pub fn marks_name(&self, group: &str) -> String {
        format!("{group}\0{:016x}", xxh3_64(self.id.as_str().as_bytes()))
    }

    /// Reads the target from a subscription's metadata. Returns `None` if it names no actors.
    fn from_metadata(metadata: &EventMetadata, budget: &WorkBudget) -> Result<Option<Self>, Error> {
        let values =
            ["actorType", "actorMethod", "actorId"].map(|name| metadata_value(metadata, name));
        let (actor_type, method, id) = match values {
            [None, None, None] => return Ok(None),
            [Some(actor_type), Some(method), Some(id)] => (actor_type, method, id),
            [_, _, _] => {
                return Err(Error::Actor(
                    "needs actorType, actorMethod and actorId in its metadata",
                ));
            }
        };

        names::check_hosted_type(actor_type)?;
        // The method becomes a part of a path. It must not lead to another actor, or to a reminder.
        if !is_valid_name(method)
            || method.contains(['/', '\\', '?', '#', '%'])
            || method.starts_with('.')
        {
            return Err(Error::Actor("needs a plain name as its actorMethod"));
        }

        let transactional = metadata_value(metadata, "transactional").map(str::to_ascii_lowercase);
        let is_transactional = match transactional.as_deref() {
            None | Some("true") => true,
            Some("false") => false,
            Some(_) => {
                return Err(Error::Actor(
                    "needs true or false as the value of transactional",
                ));
            }
        };

        Ok(Some(Self {
            actor_type: actor_type.to_owned(),
            method: method.to_owned(),
            is_transactional,
            id: compile_expression(id, budget)?,
        }))
    }
}

/// Reads the member `metadata`. Users write `rawPayload: true` without quotes, so every value
/// becomes text.
pub(crate) fn read_metadata(fields: &JsonFields<'_>) -> Result<EventMetadata, json::Error> {
    let Some(text) = fields.non_null("metadata") else {
        return Ok(EventMetadata::new());
    };
    let entries: BTreeMap<String, &RawValue> =
        serde_json::from_str(text).map_err(|_| json::Error::Field {
            field: "metadata",
            expected: "an object",
        })?;

    let as_text = |value: &RawValue| {
        serde_json::from_str(value.get())
            .unwrap_or_else(|_| json::compact(value.get()).into_owned())
    };
    Ok(entries
        .into_iter()
        .filter(|(_, value)| value.get() != "null")
        .map(|(name, value)| (name, as_text(value)))
        .collect())
}

fn compile_expression(text: &str, budget: &WorkBudget) -> Result<EventExpression, Error> {
    EventExpression::compile(text, budget).map_err(|error| expression_error(text, error))
}

fn expression_error(text: &str, why: expression::Error) -> Error {
    Error::Expression {
        text: text.chars().take(100).collect(),
        why,
    }
}

#[cfg(test)]
mod tests;
