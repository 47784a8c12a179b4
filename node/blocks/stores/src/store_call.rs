//! What the calls of stores have in common: the check that a store may be used, and for unary gRPC
//! calls, Dapr's span tags for the store that the request names.

use std::future::Future;

use bytes::Bytes;
use callboard_handler::span_tags::tag_store;
use callboard_handler::{HandlerContext, unary};
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError};
use callboard_proto::dapr::runtime::{
    DeleteBulkStateRequest, DeleteStateRequest, ExecuteStateTransactionRequest,
    GetBulkSecretRequest, GetBulkStateRequest, GetSecretRequest, GetStateRequest,
    QueryStateRequest, SaveStateRequest,
};
use callboard_telemetry::traces::span::Span;
use http::Response;
use prost::{Message, Name};

/// Fails with `code` if the store names a remote server, and waits for the user's choice.
pub fn check_chosen(node: &HandlerContext, store: &str, code: ApiCode) -> Result<(), ApiError> {
    let checked = node.resources.check_chosen(|remote| remote.name == store);
    checked.map_err(|remote| ApiError::new(code, remote.to_string()))
}

/// A request to a store.
pub trait StoreRequest: Name + Default {
    /// Dapr's name for this kind of store.
    const SYSTEM: &'static str;

    /// The name of the store.
    fn store(&self) -> &str;
}

macro_rules! requests {
    ($system:literal: $($request:ty),+) => {
        $(impl StoreRequest for $request {
            const SYSTEM: &'static str = $system;

            fn store(&self) -> &str {
                &self.store_name
            }
        })+
    };
}

requests!("state": GetStateRequest, GetBulkStateRequest, SaveStateRequest);
requests!("state": DeleteStateRequest, DeleteBulkStateRequest);
requests!("state": ExecuteStateTransactionRequest, QueryStateRequest);
requests!("secrets": GetSecretRequest, GetBulkSecretRequest);

/// Handles a unary call, and tags its `span` with the store. `method` is the path of the call.
pub async fn handle<Q, A, F>(
    (span, method): (&mut Span, &str),
    limit: u64,
    body: Bytes,
    run: impl FnOnce(Q) -> F,
) -> Response<Body>
where
    Q: StoreRequest,
    A: Message,
    F: Future<Output = Result<A, ApiError>>,
{
    let tag_and_run = |request: Q| {
        span.set_attribute("rpc.service", "Dapr");
        tag_store(span, Q::SYSTEM, request.store(), method);
        run(request)
    };
    unary::handle(limit, body, tag_and_run).await
}
