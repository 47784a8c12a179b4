//! Publishes events: checks component, topic and scopes, builds the envelopes, and passes them to
//! the broker.
//!
//! All events of a request are built before the first one is stored. So an error in one entry of a
//! bulk publish publishes nothing, and only a broker failure can cause a partial publish.
//!
//! A publish may come from a *gated turn*: an actor turn whose effects are held back until it
//! succeeds. Its events then commit together with the turn's writes.
//!
//! Source: Dapr's reference "Pub/sub API", which also has the texts and the details of the errors.

mod attempts;
mod trace;

use std::borrow::Cow;
use std::fmt::Display;
use std::sync::Arc;

use attempts::PublishAttempts;
use bytes::Bytes;
use callboard_actors::WriteSource;
use callboard_actors::api::errors::common_error;
use callboard_base::clock;
use callboard_dapr::pubsub::bulk::{self, PublishEntry};
use callboard_dapr::pubsub::component::{MAX_NAME, PubsubComponent, is_valid_name};
use callboard_dapr::pubsub::envelope::{self, EventMetadata, EventOrigin, OutgoingEvent};
use callboard_handler::idempotency::{CallerKey, is_idempotency_entry};
use callboard_handler::large_requests::reserve_metadata_copies;
use callboard_http::error::{ApiCode, ApiError};
use callboard_http::grpc::detail::ErrorDetail;
use callboard_http::hints;
use callboard_http::trace_context::SpanContext;
use callboard_machine::partition::ActorOp;
use callboard_machine::partition::idempotency::IdempotencyKey;
use callboard_policy::fingerprint::fingerprint;
use callboard_pubsub_core::shard::publish::publish_op;
use callboard_resources::Resources;
use callboard_types::{ActorKey, TopicKey};
use http::request::Parts;
use trace::{EventTrace, event_trace};
use uuid::Uuid;

use super::context::PubsubApi;

/// The size limit for the events of a bulk publish, as a multiple of the body limit. It is at least
/// [`MIN_EVENT_BYTES`].
///
/// Each event has a copy of the request's metadata, so the body limit alone does not bound their
/// size.
const MAX_GROWTH_FACTOR: u64 = 8;
const MIN_EVENT_BYTES: u64 = 32 << 20;
/// The memory that a metadata entry uses in addition to its name and value.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// One request to a topic that the app may publish to.
pub struct PublishCall<'a> {
    api: &'a PubsubApi,
    /// The request's head. For a publish request, its extensions hold the `TraceContext`.
    head: &'a Parts,
    resources: Arc<Resources>,
    component: Arc<PubsubComponent>,
    topic: &'a str,
}

/// An entry of a bulk publish that was not stored, or whose outcome is unknown.
pub(super) struct FailedEntry {
    pub id: String,
    pub error: String,
}

/// Events that have failed for one reason.
struct UnstoredEvents {
    /// The positions of the events in the request.
    indexes: Vec<usize>,
    error: ApiError,
}

impl<'a> PublishCall<'a> {
    /// Resolves the component, and checks that the app may publish to the topic.
    ///
    /// # Errors
    ///
    /// There is no such component, the topic has no valid name, or the scopes forbid it. Or this is
    /// the first use of the component, and the cluster does not respond.
    pub async fn new(
        api: &'a PubsubApi,
        head: &'a Parts,
        pubsub: &str,
        topic: &'a str,
    ) -> Result<Self, ApiError> {
        if pubsub.is_empty() {
            return Err(pubsub_error(
                ApiCode::PubsubEmpty,
                "DAPR_PUBSUB_NAME_EMPTY",
                pubsub,
                "pubsub name is empty",
            ));
        }
        let resources = api.node.resources.current();
        let definition = resources
            .pubsub(pubsub)
            .ok_or_else(|| not_found(pubsub, &resources))?;
        check_chosen(api, pubsub)?;

        if topic.is_empty() {
            let message = format!("topic is empty in pubsub {pubsub}");
            return Err(pubsub_error(
                ApiCode::TopicNameEmpty,
                "DAPR_PUBSUB_TOPIC_NAME_EMPTY",
                pubsub,
                message,
            ));
        }
        if !is_valid_name(topic) {
            let message = format!(
                "the name of a topic has at most {MAX_NAME} bytes, and no control character"
            );
            return Err(ApiError::bad_request(message));
        }

        let component = api.subscriber.aliases().resolve(definition).await;
        let component = component.map_err(|error| {
            common_error(&error).unwrap_or_else(|| publish_error(pubsub, topic, &error))
        })?;
        if !component.may_publish(topic) {
            let message = format!(
                "topic {topic} is not allowed for app id {}",
                api.node.config.app_id
            );
            return Err(pubsub_error(
                ApiCode::PubsubForbidden,
                "DAPR_PUBSUB_FORBIDDEN",
                pubsub,
                message,
            ));
        }

        Ok(Self {
            api,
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
    /// No valid event can be built from the request, or the broker has failed.
    pub(super) async fn publish(
        &self,
        data: &[u8],
        content_type: &str,
        mut metadata: EventMetadata,
    ) -> Result<(), ApiError> {
        let started_at = clock::monotonic();
        let trace = self.trace();
        let caller_key = self.take_caller_key(&mut metadata)?;
        let event =
            self.origin(&trace)
                .event_builder()
                .build(new_id(), data, content_type, metadata);
        let event = event.map_err(|error| self.envelope_error(&error))?;
        let events = vec![event];
        let key = caller_key
            .map(|caller_key| self.idempotency_key(&caller_key, &fingerprint([data]), &events));

        let failure = self.store(events, key.as_ref()).await.pop();
        let result = match failure {
            Some(failure) => Err(failure.error),
            None => Ok(()),
        };

        self.api.publishes.record_event(
            self.component_and_topic(),
            &result,
            clock::monotonic().saturating_since(started_at),
        );
        result
    }

    /// Publishes the entries, and returns those that have failed. `shared` is the metadata of the
    /// request.
    ///
    /// # Errors
    ///
    /// No valid event can be built from an entry, or another request has used the idempotency key.
    /// Nothing is published.
    pub(super) async fn publish_bulk(
        &self,
        entries: Vec<PublishEntry<'_>>,
        mut shared: EventMetadata,
    ) -> Result<Vec<FailedEntry>, ApiError> {
        let started_at = clock::monotonic();
        if entries
            .iter()
            .any(|entry| entry.metadata.keys().any(|name| is_idempotency_entry(name)))
        {
            return Err(ApiError::bad_request(
                "an idempotency key is for the whole request, and not for one entry",
            ));
        }

        let caller_key = self.take_caller_key(&mut shared)?;
        let caller_key = caller_key.map(|caller_key| {
            (
                caller_key,
                fingerprint(entries.iter().map(|entry| &*entry.data)),
            )
        });
        // Reserve memory for the copy of the shared metadata that each event gets.
        let _reserved_memory = reserve_metadata_copies(shared.iter(), entries.len())?;
        let (ids, events) = self.build_events(entries, &shared)?;
        let key = caller_key.map(|(caller_key, data_digest)| {
            self.idempotency_key(&caller_key, &data_digest, &events)
        });

        let mut unstored = if events.is_empty() {
            Vec::new()
        } else {
            self.store(events, key.as_ref()).await
        };
        if let Some(key_reused) =
            unstored.pop_if(|failure| failure.error.code == ApiCode::IdempotencyKeyReused)
        {
            return Err(key_reused.error);
        }

        let mut failed: Vec<_> = unstored
            .iter()
            .flat_map(|failure| failure.indexes.iter().map(|index| (*index, &failure.error)))
            .collect();
        failed.sort_unstable_by_key(|(index, _)| *index);
        let elapsed = clock::monotonic().saturating_since(started_at);
        self.api.publishes.record_batch(
            self.component_and_topic(),
            ids.len().saturating_sub(failed.len()),
            failed.len(),
            elapsed,
        );

        let to_failed_entry = |(index, error): (usize, &ApiError)| {
            Some(FailedEntry {
                id: ids.get(index)?.to_string(),
                error: error.message.to_string(),
            })
        };
        Ok(failed.into_iter().filter_map(to_failed_entry).collect())
    }

    /// Builds the error for invalid entries of a bulk publish.
    pub(super) fn bulk_error(&self, error: &bulk::Error) -> ApiError {
        let (pubsub, topic) = self.component_and_topic();
        let target = format!("for topic {topic} pubsub {pubsub}");
        let (reason, message) = match error {
            bulk::Error::Json(_) => (
                "DAPR_PUBSUB_UNMARSHAL_EVENTS",
                format!("error when unmarshaling the request {target}: {error}"),
            ),
            bulk::Error::EntryId | bulk::Error::TooMany => (
                "DAPR_PUBSUB_MARSHAL_EVENTS",
                format!("error marshaling events to bytes {target}. error: {error}"),
            ),
            bulk::Error::Mismatch => {
                let message =
                    format!("error when marshalling cloud event envelope {target}: {error}");
                ("DAPR_PUBSUB_MARSHAL_ENVELOPE", message)
            }
        };
        pubsub_error(ApiCode::PubsubEvents, reason, pubsub, message)
    }

    /// Builds the event of each entry. Returns the entry ids and the events, in the same order.
    fn build_events<'e>(
        &self,
        entries: Vec<PublishEntry<'e>>,
        shared: &EventMetadata,
    ) -> Result<(Vec<Cow<'e, str>>, Vec<OutgoingEvent>), ApiError> {
        bulk::check_entries(&entries).map_err(|error| self.bulk_error(&error))?;
        let trace = self.trace();
        let mut builder = self.origin(&trace).event_builder();
        let limit = self
            .api
            .node
            .config
            .http
            .max_body
            .saturating_mul(MAX_GROWTH_FACTOR)
            .max(MIN_EVENT_BYTES);

        let mut ids = Vec::with_capacity(entries.len());
        let mut events = Vec::with_capacity(entries.len());
        let mut bytes = 0_u64;
        for PublishEntry {
            id,
            data,
            content_type,
            metadata: entry_metadata,
        } in entries
        {
            let mut metadata = shared.clone();
            metadata.extend(entry_metadata);
            let event = builder.build(new_id(), &data, &content_type, metadata);
            let event = event.map_err(|error| self.envelope_error(&error))?;

            let metadata_sizes = event
                .metadata
                .iter()
                .map(|(name, value)| name.len() + value.len() + ENTRY_OVERHEAD_BYTES);
            bytes += (event.payload.len() + metadata_sizes.sum::<usize>()) as u64;
            if bytes > limit {
                let message = format!(
                    "the events and their metadata have more than {limit} bytes: send fewer at once"
                );
                return Err(ApiError::bad_request(message));
            }

            ids.push(id);
            events.push(event);
        }

        Ok((ids, events))
    }

    /// Takes the idempotency key out of the request, if it has one.
    fn take_caller_key(
        &self,
        metadata: &mut EventMetadata,
    ) -> Result<Option<CallerKey<'a>>, ApiError> {
        let caller_key = CallerKey::from_publish(&self.head.headers, metadata)?;
        if caller_key.is_some() && self.is_local() {
            return Err(ApiError::bad_request(
                "pubsub.in-memory stores nothing, so it takes no idempotency key",
            ));
        }
        Ok(caller_key)
    }

    /// Derives the stored idempotency key of a publish.
    ///
    /// `data_digest` is the digest of the data of all events. Apart from it, only the partition
    /// keys enter the fingerprint, because they choose the shards. Event ids and traces do not,
    /// because SDKs generate new ones for each attempt.
    fn idempotency_key(
        &self,
        caller_key: &CallerKey<'_>,
        data_digest: &str,
        events: &[OutgoingEvent],
    ) -> IdempotencyKey {
        let config = &self.api.node.config;
        let parts = events
            .iter()
            .map(|event| event.key.as_deref().unwrap_or_default())
            .chain([data_digest]);
        caller_key.for_request(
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
        let Some(executor) =
            executors.and_then(|all| all.outbound.for_pubsub(&self.component.name))
        else {
            return self.send(events, key).await;
        };

        let mut attempts = PublishAttempts {
            call: self,
            executor,
            key,
            pending: events.into_iter().enumerate().collect(),
        };
        Box::pin(executor.run(&self.component.name, &mut attempts)).await
    }

    /// Makes one attempt to store the events, and returns those that failed.
    async fn send(
        &self,
        events: Vec<OutgoingEvent>,
        key: Option<&IdempotencyKey>,
    ) -> Vec<UnstoredEvents> {
        let api = self.api;
        let component = &*self.component;
        let count = events.len();
        let fail_all = |error: ApiError| {
            vec![UnstoredEvents {
                indexes: (0..count).collect(),
                error,
            }]
        };

        let gated_turn = match SpanContext::from_headers(&self.head.headers)
            .map(|span| api.actors.find_gated_turn(span))
        {
            Some(Ok(actor)) => actor,
            Some(Err(cut_off)) => return fail_all(self.store_error(&cut_off)),
            None => None,
        };

        if component.is_local {
            return self
                .send_local(events)
                .await
                .map_or_else(fail_all, |()| Vec::new());
        }
        // An idempotency key is stored in the partition of its topic, so a publish with one cannot
        // join the commit of a turn.
        if key.is_none()
            && let Some(actor) = gated_turn
        {
            return Box::pin(self.send_in_turn(&actor, events))
                .await
                .map_or_else(fail_all, |()| Vec::new());
        }

        let topic = self.topic_key();
        let failures = match key {
            Some(key) => {
                Box::pin(
                    api.broker
                        .publish_once(&topic, &component.settings, events, key),
                )
                .await
            }
            None => {
                api.broker
                    .publish(&topic, &component.settings, events)
                    .await
            }
        };

        let unstored = failures.into_iter().map(|failure| UnstoredEvents {
            error: self.store_error(&failure.error),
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

        let ops = vec![self.colocated_publish_op(actor, events)];
        let source = WriteSource::from_request(
            SpanContext::from_headers(&self.head.headers),
            &self.head.headers,
        );
        self.api
            .actors
            .transact(actor, source, ops, clock::wall())
            .await
            .map_err(|error| self.store_error(&error))
    }

    /// Whether the component is `pubsub.in-memory`.
    pub fn is_local(&self) -> bool {
        self.component.is_local
    }

    /// Delivers the events to the subscriptions of this node.
    ///
    /// # Errors
    ///
    /// The subscriber does not accept the events.
    pub async fn send_local(&self, events: Vec<OutgoingEvent>) -> Result<(), ApiError> {
        self.api
            .subscriber
            .publish(&self.component, self.topic, events)
            .await
            .map_err(|error| self.error(error))
    }

    /// Builds the events of a transaction from the state key, the data and the metadata of each.
    /// Without a partition key, the events of one state key arrive in order.
    ///
    /// # Errors
    ///
    /// No valid event can be built from an item.
    pub fn outbox_events(
        &self,
        contents: Vec<(&str, Bytes, EventMetadata)>,
    ) -> Result<Vec<OutgoingEvent>, ApiError> {
        let trace = self.trace();
        let origin = self.origin(&trace);

        let to_event = |(key, data, metadata): (&str, Bytes, EventMetadata)| {
            let mut event = origin
                .outbox_event(new_id(), &data, &metadata)
                .map_err(|error| self.envelope_error(&error))?;
            event.key.get_or_insert_with(|| key.to_owned());
            Ok::<_, ApiError>(event)
        };
        contents.into_iter().map(to_event).collect()
    }

    /// Builds the operation that publishes the events in a command of this actor or bucket.
    ///
    /// Its shard is in the same partition as `storage_key`, even after a split. So later events of
    /// the same key cannot overtake these.
    pub fn colocated_publish_op(
        &self,
        storage_key: &ActorKey,
        events: Vec<OutgoingEvent>,
    ) -> ActorOp {
        let shard = self.topic_key().shard(
            self.api
                .actors
                .partitions()
                .map()
                .colocated_shard(storage_key),
        );
        publish_op(shard, &self.component.settings, events, clock::wall())
    }

    fn topic_key(&self) -> TopicKey {
        TopicKey::new(
            self.api.actors.namespace(),
            self.component.stored_name(),
            self.component.stored_topic(self.topic),
        )
    }

    fn store_error(&self, error: &callboard_actors::Error) -> ApiError {
        common_error(error).unwrap_or_else(|| self.error(error))
    }

    fn trace(&self) -> EventTrace<'a> {
        event_trace(self.head, |trace| {
            self.api.node.app.stats().is_running(trace)
        })
    }

    fn origin<'b>(&'b self, trace: &'b EventTrace<'_>) -> EventOrigin<'b> {
        let (pubsub, topic) = self.component_and_topic();
        EventOrigin {
            app_id: &self.api.node.config.app_id,
            pubsub,
            rules: &self.component.rules,
            topic,
            traceparent: &trace.traceparent,
            tracestate: trace.tracestate,
            baggage: trace.baggage,
            now: clock::wall(),
        }
    }

    /// The names of the component and the topic.
    fn component_and_topic(&self) -> (&str, &str) {
        (&self.component.name, self.topic)
    }

    fn envelope_error(&self, error: &envelope::Error) -> ApiError {
        let (code, reason, message) = match error {
            envelope::Error::RawPayload(_) => {
                let message = format!("failed deserializing metadata. Error: {error}");
                (
                    ApiCode::PubsubRequestMetadata,
                    "DAPR_PUBSUB_METADATA_DESERIALIZATION",
                    message,
                )
            }
            envelope::Error::Rule(_) => {
                let message = format!("the metadata {error}");
                (
                    ApiCode::PubsubRequestMetadata,
                    "DAPR_PUBSUB_METADATA_DESERIALIZATION",
                    message,
                )
            }
            envelope::Error::OverBudget(over) => return (*over).into(),
            envelope::Error::InvalidCloudEvent(_) => (
                ApiCode::PubsubCloudEvent,
                "DAPR_PUBSUB_CLOUD_EVENT_CREATION",
                "cannot create cloudevent".to_owned(),
            ),
        };

        let metadata = vec![
            ("appID", self.api.node.config.app_id.clone()),
            ("error", error.to_string()),
        ];
        let resource = ErrorDetail::Resource("pubsub", self.component.name.clone());
        ApiError::new(code, message)
            .with_details(vec![ErrorDetail::Reason(reason, metadata), resource])
    }

    fn error(&self, message: impl Display) -> ApiError {
        let (pubsub, topic) = self.component_and_topic();
        publish_error(pubsub, topic, message)
    }
}

/// Fails if the Component names a remote broker, and waits for the user's choice.
pub(super) fn check_chosen(api: &PubsubApi, pubsub: &str) -> Result<(), ApiError> {
    let checked = api
        .node
        .resources
        .check_chosen(|remote| remote.name == pubsub);
    checked.map_err(|remote| {
        ApiError::new(ApiCode::PubsubPublish, remote.to_string())
            .with_grpc(callboard_http::grpc::Code::FailedPrecondition)
    })
}

/// Builds the error for a component that does not exist.
pub(super) fn not_found(pubsub: &str, resources: &Resources) -> ApiError {
    let names = resources.pubsubs.iter().map(|known| known.name.as_str());
    let details = vec![ErrorDetail::Reason("DAPR_PUBSUB_NOT_FOUND", Vec::new())];
    ApiError::new(
        ApiCode::PubsubNotFound,
        format!("pubsub {pubsub} is not found"),
    )
    .with_details(details)
    .log_hint(hints::choices("pub/sub brokers", names))
}

fn publish_error(pubsub: &str, topic: &str, message: impl Display) -> ApiError {
    let message = format!("error when publishing to topic {topic} in pubsub {pubsub}: {message}");
    pubsub_error(
        ApiCode::PubsubPublish,
        "DAPR_PUBSUB_PUBLISH_MESSAGE",
        pubsub,
        message,
    )
}

fn pubsub_error(
    code: ApiCode,
    reason: &'static str,
    pubsub: &str,
    message: impl Display,
) -> ApiError {
    let details = vec![
        ErrorDetail::Reason(reason, Vec::new()),
        ErrorDetail::Resource("pubsub", pubsub.to_owned()),
    ];
    ApiError::new(code, message.to_string()).with_details(details)
}

/// Generates a random UUID. `Uuid::new_v4` would ask the operating system for each event.
fn new_id() -> Uuid {
    uuid::Builder::from_random_bytes(rand::random::<u128>().to_ne_bytes()).into_uuid()
}
