//! Converts registry requests and responses to and from the messages between nodes.

use callboard_proto::calls as wire;
use callboard_registry_core::{
    HandlerResponse, RegistryRequest, SidecarCaller, Verb, is_for_catalogue,
};
use http::header::{HeaderMap, HeaderName, HeaderValue};
use http::{Method, StatusCode};
use serde::{Deserialize, Serialize};

/// The id of a request: random, and the same when it is sent again.
pub type RequestId = u128;

/// Asks a replica for its verdict on the token of a sidecar's client.
#[derive(Serialize, Deserialize)]
pub struct VerifyToken {
    pub token: String,
    /// When the client sent the token, in seconds since the Unix epoch. The sidecar may choose it,
    /// because a verdict gives it no rights at any other node.
    pub now: i64,
    /// The log index that the replica's rows must have reached.
    pub index: u64,
}

/// Derives the random seed of a request, so that a handler generates the same ids when it runs
/// again.
pub const fn seed_for(id: RequestId) -> u64 {
    id as u64
}

/// Encodes a request for the leader, with only the headers that handlers read. A request to the
/// catalogue keeps all of them, because its signature may cover any.
///
/// `sent_before` marks a retry, which may already have been committed.
pub fn encode_request(
    id: RequestId,
    request: &RegistryRequest,
    sent_before: bool,
) -> wire::RegistryCall {
    let forwarded_headers = callboard_registry_core::request::HEADERS;
    let may_be_signed = is_for_catalogue(request);
    let encode_pair = |(name, value): &(String, String)| wire::QueryPair {
        name: name.clone(),
        value: value.clone(),
    };

    wire::RegistryCall {
        id: id.to_be_bytes().to_vec().into(),
        method: request.verb.map_or("", Verb::name).to_owned(),
        path: request.path.clone(),
        query: request.query.iter().map(encode_pair).collect(),
        headers: encode_headers(
            request
                .headers
                .iter()
                .filter(|(name, _)| may_be_signed || forwarded_headers.contains(name)),
        ),
        body: request.body.clone(),
        client: request.client.clone(),
        now: request.now,
        internal: request.is_internal,
        app: request
            .app
            .clone()
            .map(|SidecarCaller { namespace, app_id }| wire::CallingApp { namespace, app_id }),
        sent_before,
    }
}

/// Decodes a request. Returns `None` if its id is not 16 bytes long.
pub fn decode_request(call: wire::RegistryCall) -> Option<(RequestId, RegistryRequest)> {
    let id = RequestId::from_be_bytes(<[u8; 16]>::try_from(&*call.id).ok()?);
    let request = RegistryRequest {
        verb: Method::from_bytes(call.method.as_bytes())
            .ok()
            .as_ref()
            .and_then(Verb::from_method),
        path: call.path,
        query: call
            .query
            .into_iter()
            .map(|pair| (pair.name, pair.value))
            .collect(),
        headers: decode_headers(call.headers),
        body: call.body,
        client: call.client,
        locks: Vec::new(),
        is_internal: call.internal,
        is_from_enrolled_gateway: false,
        token_verdict: None,
        app: call
            .app
            .map(|wire::CallingApp { namespace, app_id }| SidecarCaller { namespace, app_id }),
        now: call.now,
        seed: seed_for(id),
    };
    Some((id, request))
}

pub fn encode_response(response: &HandlerResponse) -> wire::RegistryAnswer {
    let HandlerResponse {
        status,
        headers,
        body,
    } = response;
    wire::RegistryAnswer {
        status: status.as_u16().into(),
        headers: encode_headers(headers.iter()),
        body: body.clone(),
    }
}

/// Decodes a response. An invalid status becomes 500, and invalid headers are left out.
pub fn decode_response(response: wire::RegistryAnswer) -> HandlerResponse {
    let status = u16::try_from(response.status)
        .ok()
        .and_then(|status| StatusCode::from_u16(status).ok());
    HandlerResponse {
        status: status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
        headers: decode_headers(response.headers),
        body: response.body,
    }
}

fn encode_headers<'a>(
    headers: impl Iterator<Item = (&'a HeaderName, &'a HeaderValue)>,
) -> Vec<wire::Header> {
    let encode_header = |(name, value): (&HeaderName, &HeaderValue)| wire::Header {
        name: name.as_str().to_owned(),
        value: value.as_bytes().to_vec().into(),
    };
    headers.map(encode_header).collect()
}

/// Decodes headers, skipping invalid ones.
fn decode_headers(headers: Vec<wire::Header>) -> HeaderMap {
    let decode_header = |header: wire::Header| {
        let name = HeaderName::from_bytes(header.name.as_bytes()).ok()?;
        Some((name, HeaderValue::from_bytes(&header.value).ok()?))
    };

    let mut decoded = HeaderMap::new();
    for (name, value) in headers.into_iter().filter_map(decode_header) {
        decoded.append(name, value);
    }
    decoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_arrives_at_the_leader_as_it_came() {
        let uri = "/v4/a%2Fb/registry/instances?appId=x&version=1%2B&version="
            .parse()
            .unwrap();
        let mut headers = HeaderMap::new();
        headers.append("x-domain-name", HeaderValue::from_static("d"));
        headers.append("cookie", HeaderValue::from_static("left out"));
        let request = RegistryRequest::new(&Method::PUT, &uri, headers, "{}".into(), 7, 9);
        let app = Some(SidecarCaller {
            namespace: "prod".to_owned(),
            app_id: "shop".to_owned(),
        });
        let request = RegistryRequest {
            client: "10.0.0.1".to_owned(),
            is_internal: true,
            app,
            ..request
        };
        let (id, sent) = decode_request(encode_request(9, &request, false)).unwrap();
        assert_eq!(id, 9);
        assert_eq!(sent.headers.len(), 1);
        let shown = |mut request: RegistryRequest| {
            request.headers.remove("cookie");
            format!("{request:?}")
        };
        assert_eq!(shown(sent), shown(request));
    }

    #[test]
    fn an_answer_comes_back_whole() {
        let response =
            HandlerResponse::text(StatusCode::NOT_FOUND, "?").header(http::header::ALLOW, "GET");
        assert_eq!(decode_response(encode_response(&response)), response);
    }
}
