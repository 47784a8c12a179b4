//! Dapr's actors API, over HTTP and gRPC.
//!
//! A call of an actor passes the first three of these steps, and continues in the
//! [router](crate::ActorRouter):
//!
//! ```text
//!   route         finds the route or the gRPC method
//!   http, grpc    decode the request, and encode the response
//!   operations/   checks and errors for both protocols; `call` makes the ActorTurn
//!   host_stream   the gRPC stream over which an app hosts actors
//!   metrics       the gauges of activations, turns and timers
//! ```

mod context;
mod grpc;
mod host_stream;
mod http;
mod metrics;
pub(crate) mod operations;
mod route;

use ::http::Request;
use callboard_base::tasks::pin_in_place;
use callboard_handler::{DaprApi, HandlerFuture, UnaryCall};
use callboard_http::body::Body;
use callboard_http::error::ApiError;
use callboard_telemetry::metrics::Metrics;

pub use context::ActorApi;
pub(crate) use grpc::decode_failure_policy;
pub use operations::state::expiry;
pub use operations::{errors, transaction};
pub use route::{ActorPath, ActorRoute, ActorRpc};

impl DaprApi for ActorApi {
    type Route = ActorRoute;
    type Method = ActorRpc;

    fn serve_http(&self, route: ActorRoute, request: Request<Body>) -> HandlerFuture<'_> {
        pin_in_place(|| async move {
            let result = http::handle(self, route, request).await;
            result.unwrap_or_else(ApiError::into_response)
        })
    }

    fn serve_grpc<'a>(&'a self, method: ActorRpc, call: UnaryCall<'a>) -> HandlerFuture<'a> {
        pin_in_place(|| grpc::handle(self, method, call))
    }

    fn serve_stream(&self, _method: ActorRpc, messages: Body) -> HandlerFuture<'_> {
        Box::pin(host_stream::subscribe(self, messages))
    }

    fn register_metrics(&self, metrics: &Metrics) {
        self.actors.register_metrics(metrics);
    }
}
