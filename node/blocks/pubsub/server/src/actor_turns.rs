//! Delivers events to actors. An event becomes an ordinary call of an actor's method, with the
//! envelope as its body.
//!
//! The call carries the event's *mark*, which identifies its position in the topic. The actor's
//! owner commits the mark together with the writes of the turn, and acknowledges a later delivery
//! of the same event without a turn. So the event changes the actor exactly once, although its
//! acknowledgement is a commit of its own, maybe in another partition.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_actors::owner::{Error as OwnerError, is_success};
use callboard_actors::{ActorTurn, Actors, BoxedResponse, Error, EventMark};
use callboard_app::call::AppCall;
use callboard_app::path;
use callboard_dapr::pubsub::subscription::ActorTarget;
use callboard_http::trace_context::{SpanContext, mark_turn};
use callboard_telemetry::traces::span;
use callboard_types::ErrorClass;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue};

/// How many bytes of the app's response are quoted in the reason of a failure.
const MAX_QUOTED_BYTES: usize = 256;

/// The outcome of one attempt to deliver an event to an actor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ActorTurnOutcome {
    /// The actor has handled the event, in this turn or in an earlier one.
    Done,
    /// The actor cannot take the event at the moment, or only its mark can tell whether it has.
    /// This does not count as an attempt. The text says why.
    NotSent(String),
    /// The app of the actor has ended the connection during the turn. The text says how.
    Lost(String),
    /// The attempt has failed, or its outcome is not known. The text says why.
    Failed(String),
}

/// Runs the turn of one event. `mark` is `None` if the event is in no log. `timeout` counts from
/// the start of the turn.
pub async fn deliver(
    actors: &Actors,
    target: &ActorTarget,
    actor_id: &str,
    mark: Option<EventMark>,
    mut headers: HeaderMap,
    body: Bytes,
    timeout: Option<Duration>,
) -> ActorTurnOutcome {
    let actor = actors.key(target.actor_type.as_str().into(), actor_id.into());
    let uri = match path::method(&actor, &target.method, None) {
        Ok(uri) => uri,
        Err(error) => {
            return ActorTurnOutcome::Failed(format!(
                "the app cannot be asked for that method: {error}"
            ));
        }
    };

    // The SDKs read the argument of a method as JSON, and not all of them know the media type of
    // CloudEvents.
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    detach_from_publisher(&mut headers);
    let mut turn = ActorTurn::call(actor, AppCall { uri, headers, body }, None);
    turn.event = if target.is_transactional {
        mark.map(Box::new)
    } else {
        None
    };
    turn.response_timeout = timeout;
    let turn = Arc::new(turn);

    // Boxed, because the compiler cannot handle a future that is nested so deeply.
    let response = Box::pin(actors.router().turn(&turn)).await;
    if let Err(Error::NoHost(actor, _)) = &response {
        actors.report_unhosted_event(actor);
    }
    classify_response(response, turn.event.is_some())
}

/// Replaces the id of the publisher's turn in the trace context, because that turn does not wait
/// for this call. A delivery with a recorded span already has an id of its own.
fn detach_from_publisher(headers: &mut HeaderMap) {
    if let Some(context) = SpanContext::from_headers(headers)
        && !span::is_recorded(headers)
    {
        mark_turn(headers, Some(context), rand::random);
    }
}

fn classify_response(response: Result<BoxedResponse, Error>, has_mark: bool) -> ActorTurnOutcome {
    match response {
        Ok(response) if is_success(&response) => ActorTurnOutcome::Done,
        Ok(response) => {
            let (status, body) = (response.status().as_u16(), response.body());
            let text = String::from_utf8_lossy(&body[..body.len().min(MAX_QUOTED_BYTES)]);
            ActorTurnOutcome::Failed(format!("the actor has failed with status {status}: {text}"))
        }
        // The turn was cut off, for example by a rolling restart. That must not use up an attempt.
        Err(error @ Error::Owner(OwnerError::Cut)) => ActorTurnOutcome::NotSent(error.to_string()),
        // The turn may have committed. If this were the last attempt, a handled event would be
        // parked, and would have its effect again when an operator delivers it.
        Err(error @ Error::Owner(OwnerError::Unknown(_))) if has_mark => {
            ActorTurnOutcome::NotSent(error.to_string())
        }
        Err(error @ Error::Owner(OwnerError::App(callboard_app::Error::Lost(_)))) => {
            ActorTurnOutcome::Lost(error.to_string())
        }
        Err(error) => match error.class() {
            ErrorClass::Redirected | ErrorClass::Busy | ErrorClass::Fenced => {
                ActorTurnOutcome::NotSent(error.to_string())
            }
            ErrorClass::Rejected | ErrorClass::Unknown | ErrorClass::Fatal => {
                ActorTurnOutcome::Failed(error.to_string())
            }
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_success_of_the_actor_acknowledges_and_only_a_turn_that_may_have_run_is_an_attempt() {
        let answer = |status: u16, header: &str| {
            let head = http::Response::builder().status(status).header(header, "1");
            let response = head
                .body(Bytes::from_static(b"no fish"))
                .expect("a response");
            classify_response(Ok(Box::new(response)), true)
        };
        let failed = |status: u16| {
            ActorTurnOutcome::Failed(format!(
                "the actor has failed with status {status}: no fish"
            ))
        };
        assert_eq!(
            [answer(200, "a"), answer(204, "a")],
            [ActorTurnOutcome::Done, ActorTurnOutcome::Done]
        );
        assert_eq!(
            [answer(404, "a"), answer(500, "a")],
            [failed(404), failed(500)]
        );
        assert_eq!(
            answer(200, "x-daprerrorresponseheader"),
            failed(200),
            "an exception of .NET"
        );
        for error in [Error::Closed, Error::Owner(OwnerError::NoHost)] {
            assert!(matches!(
                classify_response(Err(error), false),
                ActorTurnOutcome::NotSent(_)
            ));
        }
    }

    #[test]
    fn an_event_that_may_have_committed_with_its_mark_is_never_given_up() {
        let unknown =
            |has_mark| classify_response(Err(OwnerError::Unknown("lost".into()).into()), has_mark);
        assert!(matches!(unknown(true), ActorTurnOutcome::NotSent(_)));
        assert!(matches!(unknown(false), ActorTurnOutcome::Failed(_)));
        let crashed = OwnerError::App(callboard_app::Error::Lost("reset".into()));
        assert!(matches!(
            classify_response(Err(crashed.into()), true),
            ActorTurnOutcome::Lost(_)
        ));
    }

    #[test]
    fn the_call_of_an_event_continues_the_trace_of_its_publisher_under_another_mark() {
        let mut headers = HeaderMap::new();
        let given =
            HeaderValue::from_static("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01");
        headers.insert("traceparent", given);
        let publisher = SpanContext::from_headers(&headers).expect("a span");
        detach_from_publisher(&mut headers);
        let call = SpanContext::from_headers(&headers).expect("a span");
        assert!(call.trace == publisher.trace && call.mark() != publisher.mark());
    }
}
