//! Converts requests of turns into messages of an app's event stream, and the app's messages into
//! responses.
//!
//! The rest of the node calls every app with HTTP requests. Because this module translates them,
//! owners and hosts need not know which kind of app they have.
//!
//! The app is the gRPC client of the stream. So Dapr's message types call what the node sends a
//! "response", and what the app sends a "request".

use std::collections::HashMap;

use bytes::Bytes;
use callboard_http::escaping::{PlusMeaning, percent_decode};
use callboard_http::grpc::{Code, pack_json};
use callboard_http::trace_context::RESERVED_HEADERS;
use callboard_proto::dapr::runtime::subscribe_actor_events_request_alpha1::RequestType;
use callboard_proto::dapr::runtime::subscribe_actor_events_response_alpha1::ResponseType;
use callboard_proto::dapr::runtime::{
    SubscribeActorEventsRequestAlpha1 as FromApp, SubscribeActorEventsResponseAlpha1 as ToApp,
    SubscribeActorEventsResponseDeactivateRequestAlpha1 as Deactivate,
    SubscribeActorEventsResponseInvokeRequestAlpha1 as Invoke,
    SubscribeActorEventsResponseReminderRequestAlpha1 as Remind,
    SubscribeActorEventsResponseTimerRequestAlpha1 as Tick,
};
use callboard_util::parse::json::JsonFields;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};

use crate::call::PERMANENT;

/// The metadata keys that apps expect in Dapr's spelling.
const DAPR_KEYS: [&str; 2] = ["Dapr-Reentrancy-Id", "Dapr-Actor-Activation-Id"];
/// Marks an error of the actor itself. Its caller gets it as a normal response.
const ACTOR_ERROR: HeaderName = HeaderName::from_static("x-daprerrorresponseheader");
const REMINDER_CANCEL: HeaderName = HeaderName::from_static("x-daprremindercancel");

/// A request to the app about one actor.
#[derive(Debug)]
pub struct StreamRequest {
    /// The actor type, decoded from the path. It selects the stream.
    pub actor_type: String,
    /// The actor id, decoded from the path.
    pub actor_id: String,
    metadata: HashMap<String, String>,
    subject: RequestSubject,
}

#[derive(Debug)]
enum RequestSubject {
    Call {
        method: String,
        data: Bytes,
    },
    /// A reminder. As for a timer, `body` is the JSON object that an HTTP app would receive.
    Reminder {
        name: String,
        body: StreamCallback,
    },
    Timer {
        name: String,
        body: StreamCallback,
    },
    Deactivate,
}

/// The fields of a reminder or timer callback.
#[derive(Debug)]
struct StreamCallback {
    due_time: String,
    period: String,
    callback: String,
    /// JSON text.
    data: Option<Bytes>,
}

impl StreamRequest {
    /// Parses an HTTP request to an app. Returns `None` if it is not about an actor.
    pub fn parse(request: &Request<Bytes>) -> Option<Self> {
        let mut parts = request
            .uri()
            .path()
            .strip_prefix("/actors/")?
            .splitn(3, '/');
        let actor_type = decode_segment(parts.next()?)?;
        let actor_id = decode_segment(parts.next()?)?;
        let subject = match parts.next() {
            None if *request.method() == Method::DELETE => RequestSubject::Deactivate,
            None => return None,
            Some(rest) => RequestSubject::parse(rest.strip_prefix("method/")?, request)?,
        };

        Some(Self {
            actor_type,
            actor_id,
            metadata: headers_to_metadata(request.headers()),
            subject,
        })
    }

    /// Whether the request ends the actor's instance.
    pub fn is_deactivation(&self) -> bool {
        matches!(self.subject, RequestSubject::Deactivate)
    }

    /// Converts the request into a message for the app. Its response will have the same `id`.
    pub fn into_message(self, id: String) -> ToApp {
        let Self {
            actor_type,
            actor_id,
            metadata,
            subject,
        } = self;

        let response_type = Some(match subject {
            RequestSubject::Call { method, data } => ResponseType::InvokeRequest(Invoke {
                id,
                actor_type,
                actor_id,
                method,
                data,
                metadata,
            }),
            RequestSubject::Reminder { name, body } => {
                let StreamCallback {
                    due_time,
                    period,
                    callback: _,
                    data,
                } = body;
                let data = data.map(|json| pack_json(&json));
                ResponseType::ReminderRequest(Remind {
                    id,
                    actor_type,
                    actor_id,
                    name,
                    due_time,
                    period,
                    data,
                    metadata,
                })
            }
            RequestSubject::Timer { name, body } => {
                let StreamCallback {
                    due_time,
                    period,
                    callback,
                    data,
                } = body;
                let data = data.map(|json| pack_json(&json));
                ResponseType::TimerRequest(Tick {
                    id,
                    actor_type,
                    actor_id,
                    name,
                    due_time,
                    period,
                    callback,
                    data,
                    metadata,
                })
            }
            RequestSubject::Deactivate => ResponseType::DeactivateRequest(Deactivate {
                id,
                actor_type,
                actor_id,
            }),
        });

        ToApp { response_type }
    }
}

impl RequestSubject {
    /// Classifies a request by `method`, the part of the path after `method/`.
    fn parse(method: &str, request: &Request<Bytes>) -> Option<Self> {
        let name_after = |prefix: &str| {
            method
                .strip_prefix(prefix)
                .filter(|name| !name.contains('/'))
                .and_then(decode_segment)
        };

        // A method may have the same name as a reminder's or a timer's path. The body tells them
        // apart.
        let parse_body = || StreamCallback::parse(request.body());
        if let (Some(name), Some(body)) = (name_after("remind/"), parse_body()) {
            return Some(RequestSubject::Reminder { name, body });
        }
        if let (Some(name), Some(body)) = (name_after("timer/"), parse_body()) {
            return Some(RequestSubject::Timer { name, body });
        }

        Some(RequestSubject::Call {
            method: decode_segment(method)?,
            data: request.body().clone(),
        })
    }
}

impl StreamCallback {
    fn parse(body: &Bytes) -> Option<Self> {
        let fields = JsonFields::parse(body)
            .ok()
            .filter(|fields| fields.raw("dueTime").is_some())?;
        let text = |name| fields.string(name).ok().map(Option::unwrap_or_default);

        Some(Self {
            due_time: text("dueTime")?,
            period: text("period")?,
            callback: text("callback")?,
            data: fields
                .raw("data")
                .map(|json| Bytes::copy_from_slice(json.as_bytes())),
        })
    }
}

fn decode_segment(segment: &str) -> Option<String> {
    String::from_utf8(percent_decode(segment.as_bytes(), PlusMeaning::Literal).ok()?).ok()
}

fn headers_to_metadata(headers: &HeaderMap) -> HashMap<String, String> {
    let mut metadata = HashMap::with_capacity(headers.len());
    for name in headers.keys() {
        let values: Vec<_> = headers
            .get_all(name)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .collect();
        let spelled = DAPR_KEYS.into_iter().find(|key| name == key);
        let name = spelled.unwrap_or(name.as_str());
        metadata.insert(name.to_owned(), values.join(", "));
    }

    metadata
}

/// Converts a message from the app into a request id and its HTTP response. Returns `None` if the
/// message is not a response.
pub fn parse_response(message: FromApp) -> Option<(String, Response<Bytes>)> {
    let firing_response = |cancel: bool| {
        let mut response = Response::new(Bytes::new());
        if cancel {
            response
                .headers_mut()
                .insert(REMINDER_CANCEL, HeaderValue::from_static("true"));
        }
        response
    };

    Some(match message.request_type? {
        RequestType::InitialRequest(_) => return None,
        RequestType::InvokeResponse(reply) => {
            let mut response = Response::new(reply.data);
            match HeaderMap::try_with_capacity(reply.metadata.len() + RESERVED_HEADERS) {
                Ok(headers) => *response.headers_mut() = headers,
                Err(_) => {
                    *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
                    *response.body_mut() =
                        Bytes::from_static(b"the app's answer has too much metadata");
                    return Some((reply.id, response));
                }
            }

            for (name, value) in reply.metadata {
                // Leave out what is not valid in a header.
                if let (Ok(name), Ok(value)) = (
                    HeaderName::try_from(name),
                    HeaderValue::try_from(value.into_bytes()),
                ) {
                    response.headers_mut().append(name, value);
                }
            }

            if reply.error {
                response
                    .headers_mut()
                    .insert(ACTOR_ERROR, HeaderValue::from_static("true"));
            }
            (reply.id, response)
        }

        RequestType::ReminderResponse(reply) | RequestType::TimerResponse(reply) => {
            (reply.id, firing_response(reply.cancel))
        }
        RequestType::DeactivateResponse(reply) => (reply.id, Response::new(Bytes::new())),

        RequestType::RequestFailed(failed) => {
            let mut response = Response::new(Bytes::from(failed.message));
            // `NotFound` means that the app has no such type or method, so a retry would not help.
            let permanent =
                i32::try_from(failed.code).is_ok_and(|code| Code::from_i32(code) == Code::NotFound);
            *response.status_mut() = if permanent {
                response
                    .headers_mut()
                    .insert(PERMANENT, HeaderValue::from_static("true"));
                StatusCode::NOT_FOUND
            } else {
                StatusCode::INTERNAL_SERVER_ERROR
            };
            (failed.id, response)
        }
    })
}

#[cfg(test)]
mod tests {
    use callboard_dapr::reminder::callback_body;
    use callboard_proto::dapr::runtime::{
        SubscribeActorEventsRequestFailedAlpha1 as Failed,
        SubscribeActorEventsRequestInvokeResponseAlpha1 as Invoked,
    };
    use callboard_types::ActorKey;

    use super::*;
    use crate::call::AppCall;
    use crate::path;

    fn message(request: &Request<Bytes>) -> ResponseType {
        StreamRequest::parse(request)
            .expect("about an actor")
            .into_message("7".to_owned())
            .response_type
            .expect("a message")
    }

    fn cat() -> ActorKey {
        ActorKey::new("default", "a cat", "x/ü%")
    }

    #[test]
    fn a_call_keeps_its_method_its_bytes_and_its_chain() {
        let mut call = AppCall {
            uri: path::method(&cat(), "a/b c", Some("q")).unwrap(),
            headers: HeaderMap::new(),
            body: Bytes::from_static(b"\xff"),
        };
        call.headers
            .insert("content-type", HeaderValue::from_static("a/b"));
        call.headers.insert(
            crate::call::REENTRANCY_ID,
            HeaderValue::from_static("chain"),
        );
        let ResponseType::InvokeRequest(sent) = message(&call.into_request()) else {
            panic!("a call")
        };
        assert_eq!(
            (
                sent.actor_type.as_str(),
                sent.actor_id.as_str(),
                sent.method.as_str()
            ),
            ("a cat", "x/ü%", "a/b c")
        );
        assert_eq!((sent.id.as_str(), &sent.data[..]), ("7", &b"\xff"[..]));
        assert_eq!(
            (
                sent.metadata["content-type"].as_str(),
                sent.metadata["Dapr-Reentrancy-Id"].as_str()
            ),
            ("a/b", "chain")
        );
    }

    #[test]
    fn a_reminder_has_its_json_and_the_empty_strings_of_its_body() {
        let call = |data: Option<&[u8]>| {
            AppCall::callback(path::reminder(&cat(), "r/1"), callback_body(data)).into_request()
        };
        let ResponseType::ReminderRequest(with) = message(&call(Some(b"{\"a\":1}"))) else {
            panic!("a reminder")
        };
        assert_eq!(
            (
                with.name.as_str(),
                with.due_time.as_str(),
                with.period.as_str()
            ),
            ("r/1", "", "")
        );
        assert_eq!(with.data, Some(pack_json(b"{\"a\":1}")));
        let ResponseType::ReminderRequest(without) = message(&call(None)) else {
            panic!("a reminder")
        };
        assert_eq!(without.data, None);
    }

    #[test]
    fn a_method_with_the_name_of_a_reminders_path_stays_a_method() {
        let call =
            AppCall::callback(path::reminder(&cat(), "r"), b"not json".to_vec()).into_request();
        let ResponseType::InvokeRequest(sent) = message(&call) else {
            panic!("a call")
        };
        assert_eq!(sent.method, "remind/r");
    }

    #[test]
    fn a_delete_becomes_a_deactivation() {
        let mut request = Request::new(Bytes::new());
        *request.method_mut() = Method::DELETE;
        *request.uri_mut() = path::actor(&cat());
        assert!(
            matches!(message(&request), ResponseType::DeactivateRequest(end) if end.actor_id == "x/ü%")
        );
        *request.uri_mut() = "/dapr/config".parse().unwrap();
        assert!(StreamRequest::parse(&request).is_none());
    }

    #[test]
    fn answers_become_the_responses_of_an_http_app() {
        let answered = |kind| {
            parse_response(FromApp {
                request_type: Some(kind),
            })
            .expect("an answer")
        };
        let metadata = HashMap::from([("content-type".to_owned(), "a/b".to_owned())]);
        let invoked = Invoked {
            id: "1".to_owned(),
            data: Bytes::from_static(b"x"),
            metadata,
            error: true,
        };
        let (id, response) = answered(RequestType::InvokeResponse(invoked));
        assert_eq!(
            (
                id.as_str(),
                response.status().as_u16(),
                &response.body()[..]
            ),
            ("1", 200, &b"x"[..])
        );
        assert!(
            response.headers().contains_key(ACTOR_ERROR)
                && response.headers()["content-type"] == "a/b"
        );
        for (code, status, is_permanent) in [(5, 404, true), (2, 500, false), (99, 500, false)] {
            let failed = Failed {
                id: "2".to_owned(),
                code,
                message: "why".to_owned(),
            };
            let (_, response) = answered(RequestType::RequestFailed(failed));
            assert_eq!(
                (response.status().as_u16(), &response.body()[..]),
                (status, &b"why"[..])
            );
            assert_eq!(response.headers().contains_key(PERMANENT), is_permanent);
        }
    }
}
