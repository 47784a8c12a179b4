//! Publishes events: checks component, topic and scopes, makes the envelopes, and gives them to the
//! broker.
//!
//! The events of a request are all made before the first one is stored. So a mistake in one entry
//! of a bulk publish publishes nothing, and only a failure of the broker can leave a part.
//!
//! Source: Dapr's reference "Pub/sub API", which also has the texts and the details of the errors.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use callboard_actors::WriteSource;
use callboard_base::clock;
use callboard_dapr::pubsub::bulk::{self, PublishEntry};
use callboard_dapr::pubsub::component::{MAX_NAME, PubsubComponent, is_valid_name};
use callboard_dapr::pubsub::envelope::{self, EventMetadata, EventOrigin, OutgoingEvent};
use callboard_http::error::{ApiCode, ApiError};
use callboard_http::grpc::detail::ErrorDetail;
use callboard_http::trace_context::{SpanContext, TRACESTATE, TraceContext};
use callboard_machine::partition::ActorOp;
use callboard_machine::partition::idempotency::IdempotencyKey;
use callboard_policy::fingerprint::fingerprint;
use callboard_policy::resiliency::breaker::BreakerRefusal;
use callboard_policy::resiliency::retry::FailureKind;
use callboard_pubsub_core::shard::publish::publish_op;
use callboard_resources::Resources;
use callboard_resources::executor::{AttemptOutcome, PolicyExecutor, RepeatableCall};
use callboard_telemetry::traces::export;
use callboard_types::{ActorKey, TopicKey};
use http::StatusCode;
use http::request::Parts;
use uuid::Uuid;

use super::actors::errors::common;
use super::idempotency::{GivenKey, names_key};
use crate::context::NodeContext;
use crate::large_requests::hold_copies;

/// The events of a bulk publish may be this many times as large as the largest body, or have
/// [`MIN_EVENT_BYTES`]. Each one has a copy of the request's metadata, so the limit of the body
/// does not limit them.
const GROWTH: u64 = 8;
const MIN_EVENT_BYTES: u64 = 32 << 20;
/// The memory of an entry of metadata, beside its texts.
const ENTRY_BYTES: usize = 64;

/// One request to a topic that the app may publish to.
pub struct PublishCall<'a> {
    node: &'a NodeContext,
    /// For a request to publish, its extensions have the [`TraceContext`].
    head: &'a Parts,
    resources: Arc<Resources>,
    component: Arc<PubsubComponent>,
    topic: &'a str,
}

/// An entry of a bulk publish that is not stored, or may not be.
pub struct FailedEntry {
    pub id: String,
    pub error: String,
}

/// Events that have failed for one reason.
struct UnstoredEvents {
    /// Their places in the request.
    indexes: Vec<usize>,
    error: ApiError,
}

impl<'a> PublishCall<'a> {
    /// # Errors
    ///
    /// There is no such component, the topic has no valid name, or the scopes forbid it. Or this is
    /// the first use of the component, and the cluster does not answer.
    pub async fn new(
        node: &'a NodeContext,
        head: &'a Parts,
        pubsub: &str,
        topic: &'a str,
    ) -> Result<Self, ApiError> {
        if pubsub.is_empty() {
            return Err(refused(
                ApiCode::PubsubEmpty,
                "DAPR_PUBSUB_NAME_EMPTY",
                pubsub,
                "pubsub name is empty",
            ));
        }
        let resources = node.resources.now();
        let file = resources.pubsub(pubsub).ok_or_else(|| not_found(pubsub))?;
        if topic.is_empty() {
            let why = format!("topic is empty in pubsub {pubsub}");
            return Err(refused(
                ApiCode::TopicNameEmpty,
                "DAPR_PUBSUB_TOPIC_NAME_EMPTY",
                pubsub,
                why,
            ));
        }
        if !is_valid_name(topic) {
            let why = format!(
                "the name of a topic has at most {MAX_NAME} bytes, and no control character"
            );
            return Err(ApiError::bad_request(why));
        }
        let component = node.subscriber.aliases().resolve(file).await;
        let component = component.map_err(|error| {
            common(&error).unwrap_or_else(|| not_published(pubsub, topic, &error))
        })?;
        if !component.may_publish(topic) {
            let why = format!(
                "topic {topic} is not allowed for app id {}",
                node.config.app_id
            );
            return Err(refused(
                ApiCode::PubsubForbidden,
                "DAPR_PUBSUB_FORBIDDEN",
                pubsub,
                why,
            ));
        }
        Ok(Self {
            node,
            head,
            resources,
            component,
            topic,
        })
    }

    /// Publishes one event. It is on the disks of a majority when this returns.
    ///
    /// # Errors
    ///
    /// The request gives no event, or the broker has failed.
    pub async fn publish(
        &self,
        data: &[u8],
        content_type: &str,
        mut metadata: EventMetadata,
    ) -> Result<(), ApiError> {
        let begun = clock::monotonic();
        let trace = self.trace();
        let given = self.given_key(&mut metadata)?;
        let event = self
            .origin(&trace)
            .events()
            .event(new_id(), data, content_type, metadata);
        let event = event.map_err(|error| self.no_event(&error))?;
        let events = vec![event];
        let key = given.map(|given| self.key_of(&given, &fingerprint([data]), &events));
        let result = self
            .store(events, key.as_ref())
            .await
            .pop()
            .map_or(Ok(()), |failed| Err(failed.error));
        self.node.publishes.event(
            self.labels(),
            &result,
            clock::monotonic().saturating_since(begun),
        );
        result
    }

    /// Publishes the entries, and returns those that have failed. `shared` is the metadata of the
    /// request.
    ///
    /// # Errors
    ///
    /// An entry gives no event, or another request has used the idempotency key. Nothing is
    /// published.
    pub async fn publish_bulk(
        &self,
        entries: Vec<PublishEntry<'_>>,
        mut shared: EventMetadata,
    ) -> Result<Vec<FailedEntry>, ApiError> {
        let begun = clock::monotonic();
        if entries
            .iter()
            .any(|entry| entry.metadata.keys().any(|name| names_key(name)))
        {
            return Err(ApiError::bad_request(
                "an idempotency key is for the whole request, and not for one entry",
            ));
        }
        let given = self.given_key(&mut shared)?;
        let given =
            given.map(|given| (given, fingerprint(entries.iter().map(|entry| &*entry.data))));
        let _copies = hold_copies(shared.iter(), entries.len())?;
        let (ids, events) = self.events_of(entries, &shared)?;
        let key = given.map(|(given, data)| self.key_of(&given, &data, &events));
        let mut unstored = if events.is_empty() {
            Vec::new()
        } else {
            self.store(events, key.as_ref()).await
        };
        if let Some(all) = unstored.pop_if(|some| some.error.code == ApiCode::IdempotencyKeyReused)
        {
            return Err(all.error);
        }
        let mut failed: Vec<_> = unstored
            .iter()
            .flat_map(|some| some.indexes.iter().map(|index| (*index, &some.error)))
            .collect();
        failed.sort_unstable_by_key(|(index, _)| *index);
        let took = clock::monotonic().saturating_since(begun);
        self.node.publishes.batch(
            self.labels(),
            ids.len().saturating_sub(failed.len()),
            failed.len(),
            took,
        );
        let entry = |(index, error): (usize, &ApiError)| {
            Some(FailedEntry {
                id: ids.get(index)?.to_string(),
                error: error.message.to_string(),
            })
        };
        Ok(failed.into_iter().filter_map(entry).collect())
    }

    /// The error for the entries of a bulk publish.
    pub fn unfit(&self, error: &bulk::Error) -> ApiError {
        let (pubsub, topic) = self.labels();
        let place = format!("for topic {topic} pubsub {pubsub}");
        let (reason, why) = match error {
            bulk::Error::Json(_) => (
                "DAPR_PUBSUB_UNMARSHAL_EVENTS",
                format!("error when unmarshaling the request {place}: {error}"),
            ),
            bulk::Error::EntryId | bulk::Error::TooMany => (
                "DAPR_PUBSUB_MARSHAL_EVENTS",
                format!("error marshaling events to bytes {place}. error: {error}"),
            ),
            bulk::Error::Mismatch => {
                let why = format!("error when marshalling cloud event envelope {place}: {error}");
                ("DAPR_PUBSUB_MARSHAL_ENVELOPE", why)
            }
        };
        refused(ApiCode::PubsubEvents, reason, pubsub, why)
    }

    /// The id and the event of each entry.
    fn events_of<'e>(
        &self,
        entries: Vec<PublishEntry<'e>>,
        shared: &EventMetadata,
    ) -> Result<(Vec<Cow<'e, str>>, Vec<OutgoingEvent>), ApiError> {
        bulk::check_entries(&entries).map_err(|error| self.unfit(&error))?;
        let trace = self.trace();
        let mut maker = self.origin(&trace).events();
        let limit = self
            .node
            .config
            .http
            .max_body
            .saturating_mul(GROWTH)
            .max(MIN_EVENT_BYTES);
        let (mut ids, mut events, mut bytes) = (
            Vec::with_capacity(entries.len()),
            Vec::with_capacity(entries.len()),
            0_u64,
        );
        for PublishEntry {
            id,
            data,
            content_type,
            metadata: own,
        } in entries
        {
            let mut metadata = shared.clone();
            metadata.extend(own);
            let event = maker.event(new_id(), &data, &content_type, metadata);
            let event = event.map_err(|error| self.no_event(&error))?;
            let of_metadata = event
                .metadata
                .iter()
                .map(|(name, value)| name.len() + value.len() + ENTRY_BYTES);
            bytes += (event.payload.len() + of_metadata.sum::<usize>()) as u64;
            if bytes > limit {
                let why = format!(
                    "the events and their metadata have more than {limit} bytes: send fewer at once"
                );
                return Err(ApiError::bad_request(why));
            }
            ids.push(id);
            events.push(event);
        }
        Ok((ids, events))
    }

    /// Takes the idempotency key out of the request, if it has one.
    fn given_key(&self, metadata: &mut EventMetadata) -> Result<Option<GivenKey<'a>>, ApiError> {
        let given = GivenKey::of_publish(&self.head.headers, metadata)?;
        if given.is_some() && self.is_local() {
            return Err(ApiError::bad_request(
                "pubsub.in-memory stores nothing, so it takes no idempotency key",
            ));
        }
        Ok(given)
    }

    /// `data` is the digest of the data of all events. Of the rest, only the partition keys count,
    /// because they choose the shards. SDKs make other ids and traces for each attempt.
    fn key_of(&self, given: &GivenKey<'_>, data: &str, events: &[OutgoingEvent]) -> IdempotencyKey {
        let config = &self.node.config;
        let parts = events
            .iter()
            .map(|event| event.key.as_deref().unwrap_or_default())
            .chain([data]);
        given.for_request(
            &config.app_id,
            parts.map(str::as_bytes),
            config.limits.idempotency_window,
        )
    }

    /// Stores the events under the component's outbound policies.
    async fn store(
        &self,
        events: Vec<OutgoingEvent>,
        key: Option<&IdempotencyKey>,
    ) -> Vec<UnstoredEvents> {
        let executors = self.resources.executors.as_ref();
        let Some(executor) = executors.and_then(|all| all.outbound.of_pubsub(&self.component.name))
        else {
            return self.send(events, key).await;
        };
        let mut attempts = PublishAttempts {
            call: self,
            executor,
            key,
            open: events.into_iter().enumerate().collect(),
        };
        Box::pin(executor.run(&self.component.name, &mut attempts)).await
    }

    /// One attempt.
    async fn send(
        &self,
        events: Vec<OutgoingEvent>,
        key: Option<&IdempotencyKey>,
    ) -> Vec<UnstoredEvents> {
        let (node, component, count) = (self.node, &*self.component, events.len());
        let all = |error: ApiError| {
            vec![UnstoredEvents {
                indexes: (0..count).collect(),
                error,
            }]
        };
        let gated_turn =
            match SpanContext::of(&self.head.headers).map(|span| node.actors.gated_turn_of(span)) {
                Some(Ok(actor)) => actor,
                Some(Err(cut_off)) => return all(self.not_stored(&cut_off)),
                None => None,
            };
        if component.is_local {
            return self
                .send_local(events)
                .await
                .map_or_else(all, |()| Vec::new());
        }
        // A key is in the partition of its topic, so it cannot join the commit of a turn.
        if let Some(actor) = gated_turn.filter(|_| key.is_none()) {
            return Box::pin(self.send_in_turn(&actor, events))
                .await
                .map_or_else(all, |()| Vec::new());
        }
        let topic = self.topic_key();
        let failures = match key {
            Some(key) => {
                Box::pin(
                    node.broker
                        .publish_once(&topic, &component.settings, events, key),
                )
                .await
            }
            None => {
                node.broker
                    .publish(&topic, &component.settings, events)
                    .await
            }
        };
        let unstored = failures.into_iter().map(|failure| UnstoredEvents {
            error: self.not_stored(&failure.error),
            indexes: failure.indexes,
        });
        unstored.collect()
    }

    /// Adds the events to the writes of the actor's running turn. They are stored if the turn
    /// succeeds, and arrive in the order in which the actor has published them.
    async fn send_in_turn(
        &self,
        actor: &ActorKey,
        mut events: Vec<OutgoingEvent>,
    ) -> Result<(), ApiError> {
        for event in &mut events {
            event
                .key
                .get_or_insert_with(|| format!("{}/{}", actor.actor_type, actor.actor_id));
        }
        let ops = vec![self.op_beside(actor, events)];
        let source =
            WriteSource::of_request(SpanContext::of(&self.head.headers), &self.head.headers);
        self.node
            .actors
            .transact(actor, source, ops, clock::wall())
            .await
            .map_err(|error| self.not_stored(&error))
    }

    /// Whether the component is `pubsub.in-memory`.
    pub(super) fn is_local(&self) -> bool {
        self.component.is_local
    }

    /// Gives the events to the subscriptions of this node.
    pub(super) async fn send_local(&self, events: Vec<OutgoingEvent>) -> Result<(), ApiError> {
        self.node
            .subscriber
            .publish(&self.component, self.topic, events)
            .await
            .map_err(|error| self.failed(error))
    }

    /// The events of a transaction, from the state key, the data and the metadata of each. Without
    /// a partition key, the events of one state key arrive in order.
    pub(super) fn outbox_events(
        &self,
        contents: Vec<(&str, Bytes, EventMetadata)>,
    ) -> Result<Vec<OutgoingEvent>, ApiError> {
        let trace = self.trace();
        let origin = self.origin(&trace);
        let event = |(key, data, metadata): (&str, Bytes, EventMetadata)| -> Result<OutgoingEvent, ApiError> {
            let mut event = origin.outbox_event(new_id(), &data, &metadata).map_err(|error| self.no_event(&error))?;
            event.key.get_or_insert_with(|| key.to_owned());
            Ok(event)
        };
        contents.into_iter().map(event).collect()
    }

    /// The operation that publishes the events in a command of this actor or bucket. Its shard is
    /// in their partition, also after a split. So later events of the same key cannot overtake
    /// them.
    pub(super) fn op_beside(&self, key: &ActorKey, events: Vec<OutgoingEvent>) -> ActorOp {
        let shard = self
            .topic_key()
            .shard(self.node.actors.partitions().map().shard_beside(key));
        publish_op(shard, &self.component.settings, events, clock::wall())
    }

    fn topic_key(&self) -> TopicKey {
        TopicKey::new(
            self.node.actors.namespace(),
            self.component.stored_name(),
            self.component.stored_topic(self.topic),
        )
    }

    fn not_stored(&self, error: &callboard_actors::Error) -> ApiError {
        common(error).unwrap_or_else(|| self.failed(error))
    }

    fn trace(&self) -> (String, String) {
        event_trace(self.head, |trace| self.node.app().stats().is_running(trace))
    }

    fn origin<'b>(&'b self, (traceparent, tracestate): &'b (String, String)) -> EventOrigin<'b> {
        let (pubsub, topic) = self.labels();
        EventOrigin {
            app_id: &self.node.config.app_id,
            pubsub,
            rules: &self.component.rules,
            topic,
            traceparent,
            tracestate,
            now: clock::wall(),
        }
    }

    fn labels(&self) -> (&str, &str) {
        (&self.component.name, self.topic)
    }

    fn no_event(&self, error: &envelope::Error) -> ApiError {
        let (code, reason, why) = match error {
            envelope::Error::RawPayload(_) => {
                let why = format!("failed deserializing metadata. Error: {error}");
                (
                    ApiCode::PubsubRequestMetadata,
                    "DAPR_PUBSUB_METADATA_DESERIALIZATION",
                    why,
                )
            }
            envelope::Error::Rule(_) => {
                let why = format!("the metadata {error}");
                (
                    ApiCode::PubsubRequestMetadata,
                    "DAPR_PUBSUB_METADATA_DESERIALIZATION",
                    why,
                )
            }
            envelope::Error::OverBudget(over) => return (*over).into(),
            envelope::Error::NoCloudEvent(_) => (
                ApiCode::PubsubCloudEvent,
                "DAPR_PUBSUB_CLOUD_EVENT_CREATION",
                "cannot create cloudevent".to_owned(),
            ),
        };
        let facts = vec![
            ("appID", self.node.config.app_id.clone()),
            ("error", error.to_string()),
        ];
        let resource = ErrorDetail::Resource("pubsub", self.component.name.clone());
        ApiError::new(code, why).with_details(vec![ErrorDetail::Reason(reason, facts), resource])
    }

    fn failed(&self, why: impl Display) -> ApiError {
        let (pubsub, topic) = self.labels();
        not_published(pubsub, topic, why)
    }
}

/// A publish under a policy. An attempt sends only the events that the one before has not stored.
struct PublishAttempts<'a> {
    call: &'a PublishCall<'a>,
    executor: &'a PolicyExecutor,
    key: Option<&'a IdempotencyKey>,
    /// With their places in the request.
    open: Vec<(usize, OutgoingEvent)>,
}

impl PublishAttempts<'_> {
    fn all_open(&self, why: impl Display) -> Vec<UnstoredEvents> {
        let indexes = self.open.iter().map(|(index, _)| *index).collect();
        vec![UnstoredEvents {
            indexes,
            error: self.call.failed(why),
        }]
    }
}

impl RepeatableCall for PublishAttempts<'_> {
    type Answer = Vec<UnstoredEvents>;

    fn can_repeat(&self) -> bool {
        true
    }

    async fn attempt(&mut self) -> Self::Answer {
        let events: Vec<_> = self.open.iter().map(|(_, event)| event.clone()).collect();
        let mut unstored = match self.executor.within(self.call.send(events, self.key)).await {
            Ok(unstored) => unstored,
            Err(late) => return self.all_open(late),
        };
        keep_failed(&mut self.open, &mut unstored);
        unstored
    }

    fn outcome(answer: &Self::Answer) -> AttemptOutcome {
        if answer.is_empty() {
            AttemptOutcome::Succeeded
        } else if answer.iter().any(|some| {
            matches!(
                some.error.status,
                StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY
            )
        }) {
            AttemptOutcome::Refused
        } else {
            AttemptOutcome::Failed(FailureKind::NoAnswer)
        }
    }

    fn refused(&self, why: BreakerRefusal) -> Self::Answer {
        self.all_open(why)
    }
}

/// Turns the places in an attempt into those in the request, and removes the stored events from
/// `open`.
fn keep_failed<T>(open: &mut Vec<(usize, T)>, unstored: &mut [UnstoredEvents]) {
    let mut failed = BTreeSet::new();
    for some in unstored {
        some.indexes = some
            .indexes
            .iter()
            .filter_map(|place| Some(open.get(*place)?.0))
            .collect();
        failed.extend(some.indexes.iter().copied());
    }
    open.retain(|(index, _)| failed.contains(index));
}

/// The error for a component that does not exist.
pub fn not_found(pubsub: &str) -> ApiError {
    let details = vec![ErrorDetail::Reason("DAPR_PUBSUB_NOT_FOUND", Vec::new())];
    ApiError::new(
        ApiCode::PubsubNotFound,
        format!("pubsub {pubsub} is not found"),
    )
    .with_details(details)
}

fn not_published(pubsub: &str, topic: &str, why: impl Display) -> ApiError {
    let why = format!("error when publishing to topic {topic} in pubsub {pubsub}: {why}");
    refused(
        ApiCode::PubsubPublish,
        "DAPR_PUBSUB_PUBLISH_MESSAGE",
        pubsub,
        why,
    )
}

fn refused(code: ApiCode, reason: &'static str, pubsub: &str, why: impl Display) -> ApiError {
    let details = vec![
        ErrorDetail::Reason(reason, Vec::new()),
        ErrorDetail::Resource("pubsub", pubsub.to_owned()),
    ];
    ApiError::new(code, why.to_string()).with_details(details)
}

/// The `traceparent` and the `tracestate` of a request's events. If the node exports no spans, its
/// own span would be a gap in the trace. The events then name the caller's span, or none.
///
/// The publisher may be a turn, which does not wait for its events. With its mark, a subscriber's
/// call to that actor would look like a deadlock. So the events get another mark if their trace
/// runs on this node, unless it is sampled: then a span that does not exist would be a gap.
fn event_trace(head: &Parts, is_running: impl Fn(u128) -> bool) -> (String, String) {
    let (named, tracestate) = match head.extensions.get::<TraceContext>() {
        Some(trace) if export::is_on() => (Some(trace.context), trace.tracestate.as_ref()),
        Some(trace) => (
            trace.parent.map(|span| SpanContext {
                span,
                ..trace.context
            }),
            trace.tracestate.as_ref(),
        ),
        // A transaction has only its headers, which name the node's own span.
        None => (SpanContext::of(&head.headers), head.headers.get(TRACESTATE)),
    };
    let traceparent = named.map(|named| {
        let SpanContext {
            trace,
            span,
            is_sampled,
        } = named;
        let span = if !is_sampled && is_running(trace) {
            named.turn(rand::random()).span
        } else {
            span
        };
        format!("00-{trace:032x}-{span:016x}-{:02x}", u8::from(is_sampled))
    });
    let tracestate = tracestate.and_then(|state| state.to_str().ok());
    (
        traceparent.unwrap_or_default(),
        tracestate.unwrap_or_default().to_owned(),
    )
}

/// A random UUID. `Uuid::new_v4` would ask the operating system for each event.
fn new_id() -> Uuid {
    uuid::Builder::from_random_bytes(rand::random::<u128>().to_ne_bytes()).into_uuid()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_does_not_keep_the_mark_of_a_turn_that_may_still_run() {
        for (flags, is_running, is_kept) in
            [("00", true, false), ("00", false, true), ("01", true, true)]
        {
            let trace = "00-0af7651916cd43dd8448eb211c80319c-";
            let request = http::Request::builder()
                .header("traceparent", format!("{trace}b7ad6b7169203331-{flags}"));
            let (head, ()) = request.body(()).expect("a request").into_parts();
            let (traceparent, _) = event_trace(&head, |_trace| is_running);
            let span = traceparent.strip_prefix(trace).expect("the same trace");
            assert_eq!(span.starts_with("b7ad6b71"), is_kept, "{traceparent}");
        }
    }

    #[test]
    fn an_attempt_repeats_only_the_failed_events_and_names_them_by_their_place_in_the_request() {
        let failed = |indexes: &[usize]| UnstoredEvents {
            indexes: indexes.to_vec(),
            error: not_found("p"),
        };
        let mut open: Vec<_> = "abcde".chars().enumerate().collect();
        keep_failed(&mut open, &mut [failed(&[4]), failed(&[1, 3])]);
        assert_eq!(open, [(1, 'b'), (3, 'd'), (4, 'e')]);
        let mut second = [failed(&[1])];
        keep_failed(&mut open, &mut second);
        assert_eq!((open, &second[0].indexes[..]), (vec![(3, 'd')], &[3][..]));
    }
}
