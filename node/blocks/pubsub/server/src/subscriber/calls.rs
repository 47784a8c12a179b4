//! Makes the call that delivers events to an app over HTTP or gRPC, to a stream, or to an actor.
//! Every response or error becomes an `AppVerdict` for each event, so that `handler` can decide
//! about retries without knowing the transport.
//!
//! Sources: Dapr's "Pub/sub API reference", and its file `appcallback.proto`.

use std::time::Duration;

use bytes::Bytes;
use callboard_actors::{Actors, EventMark};
use callboard_app::AppChannel;
use callboard_app::topics::{TOPICS_SHARE, json_to_struct};
use callboard_base::compute::ComputePool;
use callboard_dapr::pubsub::component::PubsubComponent;
use callboard_dapr::pubsub::envelope::{CLOUD_EVENT, NO_TRACE, OutgoingEvent, metadata_value};
use callboard_dapr::pubsub::received::ReceivedEvent;
use callboard_dapr::pubsub::subscription::{ActorTarget, TopicSubscription};
use callboard_http::grpc::{Code, GrpcStatus, frame, headers};
use callboard_http::trace_context::{BAGGAGE, SpanContext, TRACEPARENT, TRACESTATE, check_baggage};
use callboard_policy::resiliency::breaker::BreakerRefusal;
use callboard_policy::resiliency::retry::FailureKind;
use callboard_proto::dapr::runtime::topic_event_bulk_request_entry::Event;
use callboard_proto::dapr::runtime::topic_event_response::TopicEventResponseStatus;
use callboard_proto::dapr::runtime::{
    TopicEventBulkRequest, TopicEventBulkRequestEntry, TopicEventBulkResponse, TopicEventCeRequest,
    TopicEventRequest, TopicEventResponse,
};
use callboard_pubsub_core::delivery;
use callboard_pubsub_core::delivery::{AppVerdict, BULK_TYPE, BatchEntry, DropReason};
use callboard_resources::executor::{AttemptOutcome, CallTimeout, PolicyExecutor, RepeatableCall};
use callboard_telemetry::stats::{DeliveryKind, DeliveryWatch};
use callboard_telemetry::traces::repeated::RepeatedLine;
use callboard_telemetry::traces::span::Span;
use callboard_types::ShardKey;
use callboard_util::human;
use callboard_util::work::INLINE_STEPS;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use prost::Name;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::streams::TopicStream;
use crate::actor_turns;
use crate::actor_turns::ActorTurnOutcome;
use crate::broker::EventAddress;

const ON_EVENT: &str = "/dapr.proto.runtime.v1.AppCallback/OnTopicEvent";
const ON_BULK: &str = "/dapr.proto.runtime.v1.AppCallback/OnBulkTopicEvent";
/// Older SDKs have only this method.
const ON_BULK_ALPHA: &str = "/dapr.proto.runtime.v1.AppCallbackAlpha/OnBulkTopicEventAlpha1";
/// The maximum number of characters of an app's error message in the reason of a failure.
const MAX_APP_MESSAGE: usize = 200;

/// An event that waits for its next attempt.
#[derive(Clone)]
pub struct PendingEvent {
    pub shard: ShardKey,
    /// The position in the shard, or a random number for `pubsub.in-memory`.
    pub position: u64,
    pub revision: u64,
    /// The name of the consumer group in an actor's `EventMark`, by which the actor recognises an
    /// event that it has handled. `None`: the group's own name.
    pub marks_name: Option<String>,
    /// The number of the next attempt, from 1.
    pub attempt: u32,
    /// Whether it was in flight when an app crashed, and is tried alone.
    pub is_isolated: bool,
    pub event: OutgoingEvent,
}

/// An event whose route or actor has been determined.
pub struct RoutedEvent<'a> {
    /// Its index among the events of the attempt.
    pub index: usize,
    pub pending: &'a PendingEvent,
    /// The topic, as the app names it.
    pub topic: &'a str,
    pub envelope: ReceivedEvent,
    /// The path, or the id of the actor.
    pub target: String,
}

/// One call that delivers events of a subscription, under its resiliency policies.
pub struct EventCall<'a> {
    pub app: &'a AppChannel,
    pub pool: &'a ComputePool,
    pub actors: &'a Actors,
    pub stream: Option<&'a TopicStream>,
    pub subscription: &'a TopicSubscription,
    pub component: &'a PubsubComponent,
    pub group: &'a str,
    pub draining: &'a CancellationToken,
    /// Rate-limits the log line that says why events wait for an actor, or are interrupted.
    pub waiting_log: &'a RepeatedLine,
    pub executor: Option<&'a PolicyExecutor>,
    /// The events, which all have the same topic and target. Only bulk delivery has more than one.
    pub events: &'a [RoutedEvent<'a>],
}

impl RepeatableCall for EventCall<'_> {
    /// One verdict for each event.
    type Response = Vec<AppVerdict>;

    /// Never repeats here: the broker retries, so that the attempts outlive this process.
    fn can_repeat(&self) -> bool {
        false
    }

    async fn attempt(&mut self) -> Vec<AppVerdict> {
        let events = self.events;
        let Some(first) = events.first() else {
            return Vec::new();
        };

        let (mut traces, mut spans): (Vec<HeaderMap>, Vec<Span>) =
            events.iter().map(begin_span).unzip();
        let watches = self.begin_watches(&traces);
        let trace = traces.swap_remove(0);

        let policy_timeout = self.executor.and_then(|executor| executor.rule.timeout);
        let timeout = policy_timeout.or(self.component.settings.processing_timeout);
        let response = match (&self.subscription.actor, timeout) {
            (Some(target), _) => Ok(vec![self.call_actor(target, first, trace, timeout).await]),
            (None, None) => self.send(first, trace).await,
            (None, Some(timeout)) => tokio::time::timeout(timeout, self.send(first, trace))
                .await
                .unwrap_or_else(|_| {
                    if policy_timeout.is_some()
                        && let Some(executor) = self.executor
                    {
                        executor.record_timeout();
                    }
                    Err(AppVerdict::failure(CallTimeout(timeout).to_string()))
                }),
        };
        let verdicts = response.unwrap_or_else(|verdict| vec![verdict; events.len()]);

        for ((watch, verdict), event) in watches.into_iter().zip(&verdicts).zip(events) {
            if *verdict == AppVerdict::Unavailable {
                watch.discard()
            } else {
                watch.end(describe_failure(event, verdict))
            }
        }
        for (span, verdict) in spans.iter_mut().zip(&verdicts) {
            if let Some(reason) = verdict.error() {
                span.set_error(&reason);
            }
        }
        verdicts
    }

    fn outcome(response: &Vec<AppVerdict>) -> AttemptOutcome {
        let failed = response.iter().find_map(|verdict| match verdict {
            AppVerdict::Failure(kind, _) => Some(AttemptOutcome::Failed(*kind)),
            AppVerdict::Interrupted => Some(AttemptOutcome::Failed(FailureKind::NoResponse)),
            AppVerdict::Unavailable => Some(AttemptOutcome::Refused),
            AppVerdict::Success | AppVerdict::Unusable(_) | AppVerdict::Drop(_) => None,
        });
        failed.unwrap_or(AttemptOutcome::Succeeded)
    }

    /// An open circuit breaker holds the events back. It does not use up their attempts.
    fn refused(&self, _refusal: BreakerRefusal) -> Vec<AppVerdict> {
        vec![AppVerdict::Unavailable; self.events.len()]
    }
}

/// Returns the error of an attempt, with the name by which operators find the event.
fn describe_failure(event: &RoutedEvent<'_>, verdict: &AppVerdict) -> Option<String> {
    let error = verdict.error()?;
    let address = EventAddress {
        shard: event.pending.shard.number,
        position: event.pending.position,
    };
    Some(format!("event {}: {error}", address.format()))
}

impl EventCall<'_> {
    /// Starts a statistics watch for each event. An event for an actor has none: it counts as a
    /// call of that actor.
    fn begin_watches(&self, traces: &[HeaderMap]) -> Vec<DeliveryWatch> {
        if self.subscription.actor.is_some() {
            return Vec::new();
        }

        let stats = self.app.stats();
        // Label by the subscription's topic. With a wildcard, publishers choose the topics of the
        // events, so their number has no limit.
        let topic = &self.subscription.topic;
        let watches = self.events.iter().zip(traces).map(|(event, trace)| {
            stats.delivery(
                DeliveryKind::Event,
                topic,
                stats.publisher(topic, &self.source(event)),
                trace,
            )
        });
        watches.collect()
    }

    /// Returns the event's `source`, or an empty string if it is unknown. The envelope of a raw
    /// subscription is made by the node, so it is ignored.
    fn source(&self, event: &RoutedEvent<'_>) -> String {
        if self.subscription.is_raw {
            return String::new();
        }
        event.envelope.text("source").unwrap_or_default()
    }

    /// Sends the events to the stream or the app. An error is the verdict for all of them.
    async fn send(
        &self,
        first: &RoutedEvent<'_>,
        trace: HeaderMap,
    ) -> Result<Vec<AppVerdict>, AppVerdict> {
        if let Some(stream) = self.stream {
            return Ok(vec![
                stream
                    .deliver(self.grpc_request(first)?, first.pending.is_isolated)
                    .await,
            ]);
        }

        match (self.app.speaks_grpc(), self.subscription.bulk.is_some()) {
            (false, false) => self
                .post_event(first, trace)
                .await
                .map(|verdict| vec![verdict]),
            (false, true) => self.post_batch(first).await,
            (true, false) => self
                .send_grpc_event(first, trace)
                .await
                .map(|verdict| vec![verdict]),
            (true, true) => self.send_grpc_batch(first).await,
        }
    }

    async fn call_actor(
        &self,
        target: &ActorTarget,
        event: &RoutedEvent<'_>,
        mut trace: HeaderMap,
        timeout: Option<Duration>,
    ) -> AppVerdict {
        let shard = event.pending.shard.clone();
        let position = event.pending.position;
        let group = target.marks_name(event.pending.marks_name.as_deref().unwrap_or(self.group));
        let mark = (!self.component.is_local).then_some(EventMark {
            shard,
            group,
            position,
            revision: event.pending.revision,
        });
        let body = event.envelope.json().clone();

        let actor = self.actors.key(
            target.actor_type.as_str().into(),
            event.target.as_str().into(),
        );
        let source = self.source(event);
        let publisher = self
            .app
            .stats()
            .publisher(&self.subscription.topic, &source);
        let watch = self
            .app
            .stats()
            .actor_event(publisher, &actor, &target.method, &mut trace);

        // Boxed, because the future of a turn is large.
        let turn = Box::pin(actor_turns::deliver(
            self.actors,
            target,
            &event.target,
            mark,
            trace,
            body,
            timeout,
        ));
        let verdict = match turn.await {
            ActorTurnOutcome::Done => AppVerdict::Success,
            ActorTurnOutcome::NotSent(reason) => {
                if !self.draining.is_cancelled() && self.waiting_log.record().is_some() {
                    tracing::warn!(topic = event.topic, "events wait for their actor: {reason}");
                }
                AppVerdict::Unavailable
            }
            ActorTurnOutcome::Lost(reason) => self.verdict_for_lost_connection(reason),
            ActorTurnOutcome::Failed(reason) => AppVerdict::failure(reason),
        };

        if verdict == AppVerdict::Unavailable {
            watch.discard();
        } else {
            watch.end(match describe_failure(event, &verdict) {
                Some(reason) => Err(reason),
                None => Ok(StatusCode::OK),
            });
        }
        verdict
    }

    async fn post_event(
        &self,
        event: &RoutedEvent<'_>,
        trace: HeaderMap,
    ) -> Result<AppVerdict, AppVerdict> {
        let mut headers = self.headers(event, trace);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(CLOUD_EVENT));
        let response = self
            .app
            .post_event(&event.target, headers, event.envelope.json().clone())
            .await;
        let response = response.map_err(|error| self.verdict_for_error(&error))?;
        self.read_response(response, AppVerdict::from_http).await
    }

    async fn post_batch(&self, first: &RoutedEvent<'_>) -> Result<Vec<AppVerdict>, AppVerdict> {
        let ids = self.entry_ids();
        let mut headers =
            HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        if let Ok(pubsub) = HeaderValue::from_bytes(self.subscription.pubsub.as_bytes()) {
            headers.insert("pubsubname", pubsub);
        }

        let response = self
            .app
            .post_event(&first.target, headers, self.batch_body(first, &ids))
            .await;
        let response = response.map_err(|error| self.verdict_for_error(&error))?;

        let read = move |status, body: &[u8]| {
            AppVerdict::from_http_batch(
                status,
                body,
                &ids.iter().map(String::as_str).collect::<Vec<_>>(),
            )
        };
        self.read_response(response, read).await
    }

    /// Gives `read` the status and the body: in the compute pool, if the body is large.
    async fn read_response<T: Send + 'static>(
        &self,
        response: Response<Bytes>,
        read: impl FnOnce(u16, &[u8]) -> T + Send + 'static,
    ) -> Result<T, AppVerdict> {
        let status = response.status().as_u16();
        let body = response.into_body();

        if body.len() as u64 <= INLINE_STEPS {
            return Ok(read(status, &body));
        }
        let verdict = Box::pin(self.pool.run("answers", 0, move |_| read(status, &body))).await;
        verdict.map_err(|busy| AppVerdict::failure(format!("cannot read the app's answer: {busy}")))
    }

    fn batch_body(&self, first: &RoutedEvent<'_>, ids: &[String]) -> Bytes {
        let pubsub = &self.subscription.pubsub;
        let head = json!({
            "id": batch_id(),
            "type": BULK_TYPE,
            "topic": first.topic,
            "pubsubname": pubsub,
            "metadata": {"pubsubName": pubsub},
        });

        let entries = self.events.iter().zip(ids).map(|(routed, id)| {
            let event = &routed.pending.event;
            let payload = if self.subscription.is_raw {
                &event.payload
            } else {
                routed.envelope.json()
            };
            BatchEntry {
                id,
                payload,
                metadata: &event.metadata,
            }
        });
        delivery::batch_body(
            &head,
            &entries.collect::<Vec<_>>(),
            delivery::entry_content_type(self.subscription),
        )
    }

    async fn send_grpc_event(
        &self,
        event: &RoutedEvent<'_>,
        trace: HeaderMap,
    ) -> Result<AppVerdict, AppVerdict> {
        let message = self.grpc_request(event)?;
        let mut metadata = self.headers(event, trace);
        headers::add_binary_trace(&mut metadata);

        let response = self
            .app
            .callback(TOPICS_SHARE, ON_EVENT, &message, metadata)
            .await;
        Ok(verdict_for_status(
            self.decode_grpc_response::<TopicEventResponse>(response)?
                .status,
        ))
    }

    async fn send_grpc_batch(
        &self,
        first: &RoutedEvent<'_>,
    ) -> Result<Vec<AppVerdict>, AppVerdict> {
        let ids = self.entry_ids();
        let mut entries = Vec::new();
        let mut unusable = Vec::new();
        for (event, id) in self.events.iter().zip(&ids) {
            match self.grpc_bulk_entry(event, id) {
                Ok(entry) => entries.push(entry),
                Err(verdict) => unusable.push((id.as_str(), verdict)),
            }
        }

        let pubsub = &self.subscription.pubsub;
        let message = TopicEventBulkRequest {
            id: batch_id(),
            entries,
            metadata: [("pubsubName".to_owned(), pubsub.clone())].into(),
            topic: self.subscription.topic.clone(),
            pubsub_name: pubsub.clone(),
            r#type: BULK_TYPE.to_owned(),
            path: first.target.clone(),
        };

        let mut response = self
            .app
            .callback(TOPICS_SHARE, ON_BULK, &message, HeaderMap::new())
            .await;
        if matches!(&response, Ok(Err(status)) if status.code == Code::Unimplemented) {
            response = self
                .app
                .callback(TOPICS_SHARE, ON_BULK_ALPHA, &message, HeaderMap::new())
                .await;
        }

        let statuses = self
            .decode_grpc_response::<TopicEventBulkResponse>(response)?
            .statuses;
        let verdicts = statuses
            .iter()
            .map(|entry| (entry.entry_id.as_str(), verdict_for_status(entry.status)));
        let names: Vec<&str> = ids.iter().map(String::as_str).collect();
        Ok(AppVerdict::from_entries(verdicts.chain(unusable), &names))
    }

    fn entry_ids(&self) -> Vec<String> {
        self.events
            .iter()
            .map(|event| event.pending.position.to_string())
            .collect()
    }

    fn grpc_bulk_entry(
        &self,
        routed: &RoutedEvent<'_>,
        id: &str,
    ) -> Result<TopicEventBulkRequestEntry, AppVerdict> {
        let event = if self.subscription.is_raw {
            Event::Bytes(routed.pending.event.payload.clone())
        } else {
            let TopicEventRequest {
                id,
                source,
                r#type,
                spec_version,
                data_content_type,
                data,
                extensions,
                ..
            } = self.grpc_request(routed)?;
            let fields = TopicEventCeRequest {
                id,
                source,
                r#type,
                spec_version,
                data_content_type,
                data,
                extensions,
            };
            Event::CloudEvent(fields)
        };

        Ok(TopicEventBulkRequestEntry {
            entry_id: id.to_owned(),
            event: Some(event),
            content_type: delivery::entry_content_type(self.subscription).to_owned(),
            metadata: routed.pending.event.metadata.clone().into_iter().collect(),
        })
    }

    fn grpc_request(&self, event: &RoutedEvent<'_>) -> Result<TopicEventRequest, AppVerdict> {
        let text = |name: &str| event.envelope.text(name).unwrap_or_default();
        let data = event
            .envelope
            .data()
            .map_err(AppVerdict::unusable)?
            .unwrap_or_else(|| {
                tracing::warn!(
                    topic = event.topic,
                    "a gRPC app gets an event without data: its content type is not known"
                );
                Bytes::new()
            });

        Ok(TopicEventRequest {
            id: text("id"),
            source: text("source"),
            r#type: text("type"),
            spec_version: text("specversion"),
            data_content_type: text("datacontenttype"),
            // SDKs find the handler by this name, even if it ends with `*`. The extensions have the
            // event's topic.
            topic: self.subscription.topic.clone(),
            data,
            pubsub_name: self.subscription.pubsub.clone(),
            path: event.target.clone(),
            extensions: Some(json_to_struct(
                event.envelope.extensions().map_err(AppVerdict::unusable)?,
            )),
        })
    }

    /// Builds the headers from the metadata of the event, the name of its component, and its trace.
    fn headers(&self, event: &RoutedEvent<'_>, trace: HeaderMap) -> HeaderMap {
        let mut headers = HeaderMap::new();
        let node_headers = [
            ("pubsubname".to_owned(), self.subscription.pubsub.as_str()),
            ("traceparent".to_owned(), NO_TRACE),
        ];
        for (name, value) in
            delivery::forwarded_metadata(&event.pending.event.metadata).chain(node_headers)
        {
            // A gRPC server refuses the whole call if a header has unusual characters, so such
            // headers are left out.
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
            let is_allowed =
                !self.app.speaks_grpc() || (value.is_ascii() && name.bytes().all(is_plain));
            if is_allowed
                && let (Ok(name), Ok(value)) = (
                    HeaderName::from_bytes(name.as_bytes()),
                    HeaderValue::from_bytes(value.as_bytes()),
                )
            {
                headers.insert(name, value);
            }
        }

        // `trace` has it, unless it is malformed.
        headers.remove(BAGGAGE);
        headers.extend(trace);
        headers
    }

    fn decode_grpc_response<M: Name + Default>(
        &self,
        response: Result<Result<Bytes, GrpcStatus>, callboard_app::Error>,
    ) -> Result<M, AppVerdict> {
        match response.map_err(|error| self.verdict_for_error(&error))? {
            Ok(message) => frame::decode(message)
                .map(|(response, _memory)| response)
                .map_err(|error| AppVerdict::failure(error.to_string())),
            Err(status) if status.code == Code::Unimplemented => {
                Err(AppVerdict::Drop(DropReason::NoHandler))
            }
            Err(status) => {
                let message = human::ellipsize(&status.message, MAX_APP_MESSAGE);
                let reason = format!(
                    "the app has answered with the gRPC status {:?}: {message:?}",
                    status.code
                );
                Err(AppVerdict::Failure(
                    FailureKind::Grpc(status.code as i32),
                    reason,
                ))
            }
        }
    }

    /// Returns the verdict for a lost connection. A crash counts as an attempt only for an event
    /// that was tried alone.
    fn verdict_for_lost_connection(&self, reason: String) -> AppVerdict {
        if self.events.iter().all(|event| event.pending.is_isolated) {
            return AppVerdict::failure(format!(
                "the app has ended the connection at this event: {reason}"
            ));
        }

        if !self.draining.is_cancelled() && self.waiting_log.record().is_some() {
            tracing::warn!(
                topic = self.subscription.topic,
                "events are interrupted, and are tried one at a time: {reason}"
            );
        }
        AppVerdict::Interrupted
    }

    fn verdict_for_error(&self, error: &callboard_app::Error) -> AppVerdict {
        match error {
            callboard_app::Error::NotInitialized
            | callboard_app::Error::Unhealthy
            | callboard_app::Error::NotSent(_)
            | callboard_app::Error::Overloaded
            | callboard_app::Error::Forbidden => AppVerdict::Unavailable,
            callboard_app::Error::Lost(_) => self.verdict_for_lost_connection(error.to_string()),
            callboard_app::Error::Unresponsive(_)
            | callboard_app::Error::TimedOut(_)
            | callboard_app::Error::TooLarge { .. } => AppVerdict::failure(error.to_string()),
            callboard_app::Error::Invalid(_) => AppVerdict::unusable(error),
        }
    }
}

/// Returns the verdict for the number of a `TopicEventResponseStatus`.
pub fn verdict_for_status(status: i32) -> AppVerdict {
    AppVerdict::from_status(
        TopicEventResponseStatus::try_from(status).map_or("", |status| status.as_str_name()),
    )
}

fn batch_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// Continues the trace of the event's publisher. The publisher may have written any text into the
/// event, so only valid headers are returned.
fn begin_span(event: &RoutedEvent<'_>) -> (HeaderMap, Span) {
    // The trace of a CloudEvent that was published with `rawPayload` may be in its metadata only.
    let from_metadata =
        |name: &str| metadata_value(&event.pending.event.metadata, name).map(str::to_owned);
    let field = |name: &str| event.envelope.text(name).or_else(|| from_metadata(name));
    let parent = event
        .envelope
        .traceparent()
        .or_else(|| from_metadata("traceparent"))
        .or_else(|| from_metadata("traceid"))
        .filter(|text| SpanContext::parse(text.as_bytes()).is_some());
    let state = parent.as_ref().and_then(|_| field("tracestate"));
    let baggage = field("baggage").filter(|text| check_baggage(text.as_bytes()).is_ok());

    let mut headers = HeaderMap::new();
    for (name, text) in [
        (TRACEPARENT, parent),
        (TRACESTATE, state),
        (BAGGAGE, baggage),
    ] {
        if let Some(Ok(value)) = text
            .filter(|text| !text.is_empty() && text.is_ascii())
            .map(HeaderValue::try_from)
        {
            headers.insert(name, value);
        }
    }

    if !headers.contains_key(TRACEPARENT) {
        return (headers, Span::none());
    }
    let mut span = Span::delivery(&mut headers, || format!("pubsub/{}", event.topic));
    span.set_attribute("messaging.system", "pubsub");
    span.set_attribute("messaging.destination", event.topic);
    (headers, span)
}
