//! Tests of the client, with a transport that answers at once.

use std::sync::OnceLock;

use futures_util::FutureExt;

use super::*;
use crate::requests::{DrainNode, RotateKeys, SetSetting};

struct OneResponseNode {
    status: u16,
    body: &'static str,
    received: OnceLock<EncodedRequest>,
}

impl AdminClient for OneResponseNode {
    type Error = AdminCallError;

    async fn exchange(&self, request: EncodedRequest) -> Result<Response<Bytes>, AdminCallError> {
        self.received.set(request).expect("a request is sent once");
        Ok(Response::builder()
            .status(self.status)
            .body(Bytes::from(self.body))
            .unwrap())
    }
}

fn answering(status: u16, body: &'static str) -> OneResponseNode {
    OneResponseNode {
        status,
        body,
        received: OnceLock::new(),
    }
}

#[test]
fn the_transport_gets_the_route_the_parameters_and_the_body() {
    let node = answering(204, "");
    let request = SetSetting {
        key: "a&b".to_owned(),
        ..SetSetting::default()
    };
    node.send(request, "blue".to_owned())
        .now_or_never()
        .unwrap()
        .unwrap();
    let received = node.received.get().unwrap();
    assert_eq!(received.method, "PUT");
    assert_eq!(received.target, "/cluster/v1/configuration/items?key=a%26b");
    assert_eq!(received.body, "blue");
}

#[test]
fn work_that_goes_on_is_a_success() {
    let node = answering(
        202,
        r#"{"done":false,"held":3,"led":0,"placed":0,"left":false}"#,
    );
    assert_eq!(
        node.request(DrainNode::default())
            .now_or_never()
            .unwrap()
            .unwrap()
            .held,
        3
    );
}

#[test]
fn a_renamed_field_is_an_error() {
    let response = answering(200, r#"{"edition":2}"#)
        .request(RotateKeys {})
        .now_or_never()
        .unwrap();
    assert!(
        matches!(response, Err(AdminCallError::Unreadable(_))),
        "{response:?}"
    );
}

#[test]
fn a_refusal_has_the_message_of_any_body() {
    for (body, expected) in [
        (
            r#"{"errorCode":"ERR_BUSY","message":"wait"}"#,
            "wait (ERR_BUSY)",
        ),
        (
            r#"{"code":"ingress","message":"wait","contexts":[]}"#,
            "wait",
        ),
        ("wait\n", "wait"),
        (r#"{"version":2}"#, r#"{"version":2}"#),
    ] {
        let error = answering(409, body)
            .request(RotateKeys {})
            .now_or_never()
            .unwrap()
            .unwrap_err();
        assert!(matches!(error, AdminCallError::Refused(_)), "{error:?}");
        assert_eq!(
            error.to_string(),
            format!("the node answered 409 Conflict: {expected}")
        );
    }
}
