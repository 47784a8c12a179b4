//! Carries a delivery from the owner of a shard to the node of a subscriber, which may be the
//! same node.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use callboard_base::shares::PermitShares;
use callboard_dapr::pubsub::envelope::OutgoingEvent;
use callboard_network::node_client::NodeClient;
use callboard_network::peer::{FieldLimitedBodies, PeerFailure, PeerHandlers};
use callboard_proto::calls as wire;
use callboard_proto::calls::event_outcome::Kind;
use callboard_pubsub_core::shard::outcome::{DeliveredEvent, DeliveryOutcome, DeliveryRequest};
use callboard_types::{NodeId, Timestamp, TopicKey};
use futures_util::future::BoxFuture;

/// A timeout that is practically infinite. The broker does not limit the time of a handler, but a
/// call between nodes needs a limit.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(24 * 24 * 3_600);
/// The maximum number of deliveries in flight from one node. A link takes twice as many calls, so
/// capacity remains for actors.
const MAX_IN_FLIGHT: usize = 8_192;
/// The additional deliveries that are reserved for each subscription. Otherwise one that hangs in
/// all its shards could hold all permits, and block the others.
const RESERVED_IN_FLIGHT: usize = 64;
/// The longest reason that is taken from another node, in bytes.
const MAX_REASON_BYTES: usize = 1_024;

/// The subscriber's side of a delivery.
pub trait EventReceiver: Send + Sync {
    /// Gives the events to the app or a stream, and returns one outcome for each, in their order.
    /// Requests of one owner begin in the order in which it has sent them. The call and the first
    /// poll must not block. The future is dropped if the owner leaves.
    fn receive(
        self: Arc<Self>,
        request: DeliveryRequest,
    ) -> BoxFuture<'static, Vec<DeliveryOutcome>>;
}

/// A weak reference to the subscriber. The subscriber holds the broker, so a strong reference would
/// make a cycle, which keeps the store open after a stop.
type ReceiverSlot = Arc<OnceLock<Weak<dyn EventReceiver>>>;

/// Both ends of this node's deliveries.
pub(super) struct DeliveryLinks {
    links: Arc<dyn NodeClient>,
    permits: PermitShares,
    receiver: ReceiverSlot,
}

callboard_network::declare_calls! {
    for DeliveryLinks;
    Deliver from Members: wire::DeliverEvents => wire::EventOutcomes, PeerFailure, CancelWithCaller,
        FieldLimitedBodies;
}

impl DeliveryLinks {
    pub fn new(links: Arc<dyn NodeClient>) -> Self {
        Self {
            links,
            permits: PermitShares::with_reserved(MAX_IN_FLIGHT, RESERVED_IN_FLIGHT),
            receiver: Arc::default(),
        }
    }

    pub fn set_receiver(&self, receiver: Weak<dyn EventReceiver>) {
        self.receiver.get_or_init(|| receiver);
    }

    pub fn serve(&self, handlers: PeerHandlers) -> PeerHandlers {
        handlers.serve(&self.receiver, handle_delivery)
    }

    /// Waits for a permit, and sends the request if `may_send` still holds. Returns no outcomes if
    /// there is no response.
    pub async fn send(
        &self,
        to: NodeId,
        request: DeliveryRequest,
        may_send: impl Fn() -> bool,
    ) -> Vec<DeliveryOutcome> {
        let _permit = self.permits.permit(&permit_user(&request)).await;
        if !may_send() {
            return Vec::new();
        }

        let call = self
            .links
            .request(to, &encode_request(request), RESPONSE_TIMEOUT);
        match call.await {
            Ok(response) => response.outcomes.into_iter().map(decode_outcome).collect(),
            Err(error) => {
                tracing::debug!(
                    node = %to,
                    %error,
                    "a delivery has no answer; its events are delivered again"
                );
                Vec::new()
            }
        }
    }
}

/// Returns the name of the subscription whose reserved permits a delivery may use. Equal names in
/// two namespaces must not share them.
fn permit_user(request: &DeliveryRequest) -> String {
    let topic = &request.shard.topic;
    format!("{}\0{topic}/{}", topic.namespace, request.group)
}

async fn handle_delivery(
    receiver: ReceiverSlot,
    request: wire::DeliverEvents,
) -> Result<wire::EventOutcomes, PeerFailure> {
    let receiver = receiver
        .get()
        .and_then(Weak::upgrade)
        .ok_or_else(|| PeerFailure::busy("this node has no subscriber"))?;
    let outcomes = receiver.receive(decode_request(request)).await;
    Ok(wire::EventOutcomes {
        outcomes: outcomes.into_iter().map(encode_outcome).collect(),
    })
}

fn encode_request(
    DeliveryRequest {
        shard,
        group,
        marks,
        actor_id,
        is_isolated,
        events,
    }: DeliveryRequest,
) -> wire::DeliverEvents {
    wire::DeliverEvents {
        namespace: shard.topic.namespace.to_string(),
        pubsub: shard.topic.pubsub.to_string(),
        topic: shard.topic.name.to_string(),
        shard: shard.number,
        group,
        marks,
        actor_id,
        is_isolated,
        events: events.into_iter().map(encode_event).collect(),
    }
}

fn encode_event(delivered: DeliveredEvent) -> wire::EventAttempt {
    let DeliveredEvent {
        position,
        revision,
        attempt,
        event,
    } = delivered;
    wire::EventAttempt {
        position,
        revision,
        attempt,
        payload: event.payload,
        key: event.key,
        expires_at: event.expires_at.map(Timestamp::as_micros),
        metadata: event
            .metadata
            .into_iter()
            .map(|(name, value)| wire::MetadataEntry { name, value })
            .collect(),
    }
}

fn decode_request(request: wire::DeliverEvents) -> DeliveryRequest {
    let shard =
        TopicKey::new(request.namespace, request.pubsub, request.topic).shard(request.shard);
    let events = request.events.into_iter().map(decode_event).collect();
    DeliveryRequest {
        shard,
        group: request.group,
        marks: request.marks,
        actor_id: request.actor_id,
        is_isolated: request.is_isolated,
        events,
    }
}

fn decode_event(message: wire::EventAttempt) -> DeliveredEvent {
    let wire::EventAttempt {
        position,
        revision,
        attempt,
        payload,
        key,
        expires_at,
        metadata,
    } = message;

    let metadata = metadata
        .into_iter()
        .map(|entry| (entry.name, entry.value))
        .collect();
    let event = OutgoingEvent {
        payload,
        metadata,
        key,
        expires_at: expires_at.map(Timestamp::from_micros),
        due_at: None,
    };
    DeliveredEvent {
        position,
        revision,
        attempt,
        event,
    }
}

fn encode_outcome(outcome: DeliveryOutcome) -> wire::EventOutcome {
    let (kind, after, reason, dead_letter) = match outcome {
        DeliveryOutcome::GivenBack => (Kind::GivenBack, Duration::ZERO, String::new(), None),
        DeliveryOutcome::Interrupted => (Kind::Interrupted, Duration::ZERO, String::new(), None),
        DeliveryOutcome::Done => (Kind::Done, Duration::ZERO, String::new(), None),
        DeliveryOutcome::Retry { after, reason } => (Kind::Retry, after, reason, None),
        DeliveryOutcome::Failed {
            reason,
            dead_letter,
        } => (Kind::Failed, Duration::ZERO, reason, dead_letter),
        DeliveryOutcome::Dropped {
            reason,
            dead_letter,
        } => (Kind::Dropped, Duration::ZERO, reason, dead_letter),
    };

    let after_micros = u64::try_from(after.as_micros()).unwrap_or(u64::MAX);
    wire::EventOutcome {
        kind: kind.into(),
        after_micros,
        reason,
        dead_letter,
    }
}

/// Decodes an outcome. An unknown kind counts as given back.
fn decode_outcome(outcome: wire::EventOutcome) -> DeliveryOutcome {
    let kind = outcome.kind();
    let wire::EventOutcome {
        after_micros,
        mut reason,
        dead_letter,
        ..
    } = outcome;
    reason.truncate(reason.floor_char_boundary(MAX_REASON_BYTES));

    match kind {
        Kind::GivenBack => DeliveryOutcome::GivenBack,
        Kind::Interrupted => DeliveryOutcome::Interrupted,
        Kind::Done => DeliveryOutcome::Done,
        Kind::Retry => DeliveryOutcome::Retry {
            after: Duration::from_micros(after_micros),
            reason,
        },
        Kind::Failed => DeliveryOutcome::Failed {
            reason,
            dead_letter,
        },
        Kind::Dropped => DeliveryOutcome::Dropped {
            reason,
            dead_letter,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_decoded_as_it_was_encoded() {
        let metadata = [("a".to_owned(), "b".to_owned())].into();
        let (key, expires_at) = (Some(String::new()), Some(Timestamp(5)));
        let event = OutgoingEvent {
            payload: "data".into(),
            metadata,
            key,
            expires_at,
            due_at: None,
        };
        let shard = TopicKey::new("prod", "p", "t").shard(3);
        let events = vec![DeliveredEvent {
            position: 7,
            revision: 9,
            attempt: 2,
            event: event.clone(),
        }];
        let request = DeliveryRequest {
            shard: shard.clone(),
            group: "g".into(),
            marks: Some("m".into()),
            actor_id: Some("id".into()),
            is_isolated: true,
            events,
        };
        let found = decode_request(encode_request(request));
        assert_eq!(
            (found.shard, found.group.as_str(), found.actor_id.as_deref()),
            (shard, "g", Some("id"))
        );
        assert_eq!(
            (
                found.events[0].position,
                found.events[0].attempt,
                &found.events[0].event
            ),
            (7, 2, &event)
        );
        assert_eq!(found.events[0].revision, 9);
        assert!(found.is_isolated);
        assert_eq!(found.marks.as_deref(), Some("m"));
    }

    #[test]
    fn an_outcome_is_decoded_as_it_was_encoded_and_an_unknown_one_acknowledges_nothing() {
        for outcome in [
            DeliveryOutcome::GivenBack,
            DeliveryOutcome::Interrupted,
            DeliveryOutcome::Done,
            DeliveryOutcome::Retry {
                after: Duration::from_millis(1_500),
                reason: "503".into(),
            },
            DeliveryOutcome::Failed {
                reason: "500".into(),
                dead_letter: None,
            },
            DeliveryOutcome::Dropped {
                reason: "404".into(),
                dead_letter: Some("dead".into()),
            },
        ] {
            assert_eq!(decode_outcome(encode_outcome(outcome.clone())), outcome);
        }
        let unknown = wire::EventOutcome {
            kind: 99,
            ..wire::EventOutcome::default()
        };
        assert_eq!(decode_outcome(unknown), DeliveryOutcome::GivenBack);
    }

    #[test]
    fn subscriptions_of_two_namespaces_have_their_own_permits() {
        let user = |namespace: &str| {
            permit_user(&decode_request(wire::DeliverEvents {
                namespace: namespace.to_owned(),
                ..wire::DeliverEvents::default()
            }))
        };
        assert_ne!(user("dev"), user("prod"));
    }
}
