//! The exact bytes that the .NET packages send (sdk-clients 1.5). These tests do not run the
//! packages themselves.
//!
//! They send state as `text/plain`, which `actors::state` of the conformance tests checks.

use std::collections::HashMap;

use bytes::Bytes;
use callboard_tests::app::Reply;
use callboard_tests::grpc::runtime::InvokeActorRequest;
use callboard_tests::grpc::{call, client};

use crate::stage::{CAT, HOSTS, PLAIN, actor_path_prefix, method_path, stage, unique};

const ARGUMENTS: &str =
    "<WrappedMessageBody xmlns=\"urn:actors\"><parameter0>7</parameter0></WrappedMessageBody>";
const HEADER: &str = "<ActorRequestMessageHeader xmlns=\"urn:actors\"><MethodId>12</MethodId></ActorRequestMessageHeader>";
const KIND: &str = "application/octet-stream; charset=utf-8";
/// An exception as the .NET host sends it: bytes that are no text in any character set.
const FAULT: &[u8] = b"\x00\xff<fault/>\xfe";

#[tokio::test]
async fn a_remoting_call_and_the_exception_that_answers_it_pass_between_nodes_as_they_are() {
    let (cluster, id) = (stage().await, unique("remoting"));
    for host in HOSTS {
        cluster
            .app(host)
            .on(&actor_path_prefix(CAT, &id), |call| async move {
                let is_whole =
                    call.header("x-daprrequestheader") == Some(HEADER) && call.text() == ARGUMENTS;
                if !is_whole || call.header("content-type") != Some(KIND) {
                    return Reply::status(500).body(format!("{:?} {}", call.headers, call.text()));
                }
                Reply::ok()
                    .header("X-DaprErrorResponseHeader", "<header/>")
                    .header("content-type", KIND)
                    .body(FAULT)
            });
    }
    // From a node whose app hosts nothing.
    let node = cluster.node(PLAIN);
    let request = node
        .put(&method_path(CAT, &id))
        .header("X-DaprRequestHeader", HEADER)
        .header("content-type", KIND);
    let response = request.body(ARGUMENTS).send().await.expect(200);
    assert_eq!(
        (
            response.header("x-daprerrorresponseheader"),
            &response.body[..]
        ),
        (Some("<header/>"), FAULT)
    );

    let told = [("X-DaprRequestHeader", HEADER), ("Content-Type", KIND)];
    let metadata: HashMap<_, _> = told
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
    let asked = InvokeActorRequest {
        data: Bytes::from_static(ARGUMENTS.as_bytes()),
        metadata,
        ..call(CAT, &id, "foo")
    };
    let response = client(node)
        .await
        .invoke_actor(asked)
        .await
        .expect("an exception is an answer")
        .into_inner();
    assert_eq!(&response.data[..], FAULT);
}
