//! The workflow API of Dapr, and the task hub: the gRPC service of Durable Task that the clients
//! and workers of its SDKs call.
//!
//! ```text
//!   route       the HTTP routes, the gRPC methods, and their admission rules
//!   http, grpc  decode a request, and encode its response
//!   taskhub     the service for the clients and workers of the SDKs
//!   operations  checks, calls and errors, for all of these
//!   context     WorkflowApi: the handles that the handlers use
//!   metrics     counts the operations
//! ```

mod context;
mod grpc;
mod http;
mod large_states;
mod metrics;
pub(crate) mod operations;
mod route;
mod taskhub;

use std::net::SocketAddr;

use ::http::request::Parts;
use ::http::{Extensions, Request};
use callboard_handler::{DaprApi, DaprMethod, HandlerFuture, RequestPool, UnaryCall};
use callboard_http::body::Body;
use callboard_http::grpc::frame;
use callboard_telemetry::metrics::Metrics;
use futures_util::future::BoxFuture;

pub use self::context::WorkflowApi;
pub use self::route::{
    TaskHubMethod, WorkflowControl, WorkflowEndpoint, WorkflowRoute, WorkflowRpc,
};

impl DaprApi for WorkflowApi {
    type Route = WorkflowRoute;
    type Method = WorkflowRpc;

    fn serve_http(&self, route: WorkflowRoute, request: Request<Body>) -> HandlerFuture<'_> {
        Box::pin(http::handle(self, route, request))
    }

    fn serve_grpc<'a>(&'a self, method: WorkflowRpc, call: UnaryCall<'a>) -> HandlerFuture<'a> {
        grpc::dispatch(self, method, call)
    }

    fn register_metrics(&self, metrics: &Metrics) {
        self.operation_counts.register(metrics);
        self.workflows.register_metrics(metrics);
    }

    fn on_arrival(
        &self,
        method: WorkflowRpc,
        client: Option<SocketAddr>,
        extensions: &mut Extensions,
    ) {
        if method == WorkflowRpc::TaskHub(TaskHubMethod::CompleteActivity) {
            extensions.insert(taskhub::ResultUpload::begin(self, client));
        }

        // The address links the responses of a worker to its streams.
        if let Some(client) = client
            && method.class().pool == RequestPool::Workers
        {
            extensions.insert(client);
        }
    }

    fn on_unauthenticated(&self, _method: WorkflowRpc, extensions: &Extensions) {
        // Behind a proxy, an unauthenticated client may share the connection of a worker. Its
        // refused request must not count as a lost result of that worker.
        taskhub::settle_upload(extensions);
    }

    fn on_unreadable<'a>(
        &'a self,
        method: WorkflowRpc,
        head: &'a Parts,
        error: &'a frame::Error,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let WorkflowRpc::TaskHub(method) = method {
                taskhub::refuse_response(self, method, head, error).await;
            }
        })
    }
}
