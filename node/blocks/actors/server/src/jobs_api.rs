//! Dapr's jobs API, over HTTP and gRPC. A job is stored as a reminder of a reserved actor type.
//!
//! ```text
//!   route         finds the route or the gRPC method
//!   http, grpc    decode the request, and encode the response
//!   operations    checks and errors for both protocols
//! ```

mod context;
mod grpc;
mod http;
mod operations;
mod route;

use ::http::Request;
use callboard_handler::{DaprApi, HandlerFuture, UnaryCall};
use callboard_http::body::Body;

pub use context::JobApi;
pub use route::{JobCall, JobRoute, JobRpc};

impl DaprApi for JobApi {
    type Route = JobRoute;
    type Method = JobRpc;

    fn serve_http(&self, route: JobRoute, request: Request<Body>) -> HandlerFuture<'_> {
        Box::pin(http::handle(self, route, request.into_body()))
    }

    fn serve_grpc<'a>(&'a self, method: JobRpc, call: UnaryCall<'a>) -> HandlerFuture<'a> {
        Box::pin(grpc::handle(self, method, call.message))
    }
}
