//! Dapr's state API: keys and values that belong to no actor, with etags, TTLs and transactions.
//!
//! `route` matches requests, `http` and `grpc` decode them, and `operations` does the work with the
//! parts in `context`. `layouts` remembers whether the `partitionBy` setting of a store fits the
//! values that it already has.

mod context;
mod grpc;
mod http;
mod layouts;
pub(crate) mod operations;
mod route;

use ::http::Request;
use callboard_handler::{DaprApi, HandlerFuture, UnaryCall};
use callboard_http::body::Body;
use callboard_telemetry::metrics::Metrics;

pub use self::context::StateApi;
// For the fuzz tests.
#[doc(hidden)]
pub use self::http::items::{parse_bulk_get, parse_items, parse_transaction};
pub use self::http::to_embedded_json;
pub use self::route::{StateCall, StateRoute, StateRpc};

impl DaprApi for StateApi {
    type Route = StateRoute;
    type Method = StateRpc;

    fn serve_http(&self, route: StateRoute, request: Request<Body>) -> HandlerFuture<'_> {
        Box::pin(http::handle(self, route, request))
    }

    fn serve_grpc<'a>(&'a self, method: StateRpc, call: UnaryCall<'a>) -> HandlerFuture<'a> {
        Box::pin(grpc::dispatch(self, method, call))
    }

    fn register_metrics(&self, metrics: &Metrics) {
        self.component_metrics.register(metrics);
    }
}
