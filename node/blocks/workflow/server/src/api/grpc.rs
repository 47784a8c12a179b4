//! Dispatches the gRPC methods for workflows to their handlers.

use callboard_handler::{HandlerFuture, UnaryCall, unary};

use super::context::WorkflowApi;
use super::operations::runtime;
use super::route::WorkflowRpc;
use super::taskhub;

/// Returns the handler of `method`.
///
/// Each handler is boxed separately, so that a call that waits for days does not hold the memory of
/// the largest one.
pub fn dispatch<'a>(
    api: &'a WorkflowApi,
    method: WorkflowRpc,
    call: UnaryCall<'a>,
) -> HandlerFuture<'a> {
    let UnaryCall { head, message, .. } = call;
    let max_body = api.node.config.http.max_body;

    match method {
        WorkflowRpc::StartWorkflow => Box::pin(async move {
            unary::handle(max_body, message, |request| {
                runtime::start(api, &head.headers, request)
            })
            .await
        }),
        WorkflowRpc::GetWorkflow => Box::pin(unary::handle(max_body, message, move |request| {
            runtime::get(api, request)
        })),
        WorkflowRpc::RaiseEventWorkflow => {
            Box::pin(unary::handle(max_body, message, move |request| {
                runtime::raise(api, request)
            }))
        }
        WorkflowRpc::ControlWorkflow(control) => {
            Box::pin(unary::handle(max_body, message, move |request| {
                runtime::control(api, control, request)
            }))
        }
        WorkflowRpc::TaskHub(method) => {
            Box::pin(async move { taskhub::handle(api, method, &head, message).await })
        }
    }
}
