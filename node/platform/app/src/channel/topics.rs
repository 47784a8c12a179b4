//! Queries the app for its subscriptions to topics, and posts events to an app that speaks HTTP.
//!
//! Source: Dapr's "Pub/sub API reference", the part "Provide a route for Dapr to discover topic
//! subscriptions".

use bytes::Bytes;
use callboard_http::body::Body;
use callboard_http::client::http1::ALWAYS_OPEN;
use callboard_http::grpc::{Code, frame};
use callboard_proto::Struct;
use callboard_proto::dapr::runtime::ListTopicSubscriptionsResponse;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};

use super::transport::AppTransport;
use super::{AppChannel, grpc, jobs};
use crate::{Error, path};

/// The share of the app's concurrency that event deliveries use.
pub const TOPICS_SHARE: &str = "topics";

const LIST_SUBSCRIPTIONS_PATH: &str = "/dapr.proto.runtime.v1.AppCallback/ListTopicSubscriptions";
/// The largest list of subscriptions, in bytes.
const MAX_LIST_BYTES: u64 = 4 << 20;

/// The app's response to a request for its subscriptions.
#[derive(Debug)]
pub enum ListedSubscriptions {
    /// The app does not have the endpoint.
    Absent,
    /// The body of the response to `GET /dapr/subscribe`.
    Json(Bytes),
    /// The response of `ListTopicSubscriptions`.
    Grpc(ListTopicSubscriptionsResponse),
    /// The app responded with a redirect, or with a permanent gRPC error.
    Refused(String),
    /// The app responded with an error that may be transient: a status of 400 or above, or
    /// `Unavailable`.
    Failed(String),
}

impl AppChannel {
    /// Queries the app for its subscriptions. The request waits for no slot of
    /// `--app-max-concurrency`.
    ///
    /// # Errors
    ///
    /// The app has no port, is not healthy, or gave no complete response.
    pub async fn list_subscriptions(&self) -> Result<ListedSubscriptions, Error> {
        let inner = &self.inner;
        let transport = inner.transport_if_healthy()?;

        if let AppTransport::Grpc(_) = transport {
            let (_, result) = grpc::call(
                inner,
                transport,
                LIST_SUBSCRIPTIONS_PATH,
                &(),
                HeaderMap::new(),
            )
            .await?;
            return Ok(match result {
                Ok(list) => match frame::decode(list) {
                    Ok((list, _memory)) => ListedSubscriptions::Grpc(list),
                    Err(error) if error.code() == Code::Unavailable => {
                        ListedSubscriptions::Failed(error.to_string())
                    }
                    Err(error) => ListedSubscriptions::Refused(error.to_string()),
                },
                Err(status) if status.code == Code::Unimplemented => ListedSubscriptions::Absent,
                Err(status) if status.code == Code::Unavailable => {
                    ListedSubscriptions::Failed(format!("Unavailable: {}", status.message))
                }
                Err(status) => {
                    ListedSubscriptions::Refused(format!("{:?}: {}", status.code, status.message))
                }
            });
        }

        let mut request = Request::new(Body::empty());
        *request.uri_mut() = Uri::from_static("/dapr/subscribe");
        request
            .headers_mut()
            .insert("dapr-app-id", inner.app_id.clone());
        request
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));

        let (head, body) = inner
            .send(transport, request, ALWAYS_OPEN)
            .await?
            .into_parts();
        Ok(match head.status {
            StatusCode::NOT_FOUND
            | StatusCode::METHOD_NOT_ALLOWED
            | StatusCode::NOT_IMPLEMENTED => ListedSubscriptions::Absent,
            status if status.is_success() => {
                ListedSubscriptions::Json(inner.read_whole(body, MAX_LIST_BYTES).await?)
            }
            status if status.is_redirection() => {
                ListedSubscriptions::Refused(format!("status {status}"))
            }
            status => ListedSubscriptions::Failed(format!("status {status}")),
        })
    }

    /// Posts an event to a route of the app. The route may lack its first `/`, and may have a
    /// query. Like all requests of the node itself, it does not pass `spec.appHttpPipeline`.
    ///
    /// # Errors
    ///
    /// The errors of [`AppChannel::call_gated`], and [`Error::Invalid`] if the route is not a valid
    /// URI.
    pub async fn post_event(
        &self,
        route: &str,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<Response<Bytes>, Error> {
        let transport = self.inner.transport_if_healthy()?;

        let mut request = Request::new(body);
        *request.method_mut() = Method::POST;
        *request.uri_mut() = route_uri(route)?;
        *request.headers_mut() = headers;
        self.call_over_http(transport, request, ALWAYS_OPEN).await
    }
}

/// Converts a JSON object into the protobuf `Struct` that a gRPC app receives.
pub fn json_to_struct(fields: serde_json::Map<String, serde_json::Value>) -> Struct {
    Struct {
        fields: fields
            .into_iter()
            .map(|(name, value)| (name, jobs::json_to_value(value)))
            .collect(),
    }
}

fn route_uri(route: &str) -> Result<Uri, Error> {
    let (method, query) = route.split_at(route.find('?').unwrap_or(route.len()));
    let mut uri = "/".to_owned();
    path::push_keeping_escapes(&mut uri, method.trim_start_matches('/').as_bytes());
    uri.push_str(query);
    Uri::try_from(uri).map_err(|error| {
        Error::Invalid(format!("the route of the subscription is no URI: {error}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_is_always_a_path_of_the_app() {
        for (route, uri) in [
            ("orders", "/orders"),
            ("/a/b?c=1", "/a/b?c=1"),
            ("//host/a", "/host/a"),
            ("a b", "/a%20b"),
            ("", "/"),
        ] {
            assert_eq!(route_uri(route).expect("a URI"), uri);
        }
        assert!(route_uri("a?b c").is_err());
    }
}
