//! Dapr's distributed locks, with two additions: fencing tokens, and prolonging a lock.
//!
//! `route` matches requests, `http` and `grpc` decode them, and `operations` does the work with the
//! parts in `context`.

mod context;
mod grpc;
mod http;
mod operations;
mod route;

use ::http::Request;
use callboard_handler::{DaprApi, HandlerFuture, UnaryCall};
use callboard_http::body::Body;

pub use self::context::LockApi;
pub use self::route::{LockRoute, LockRpc};

impl DaprApi for LockApi {
    type Route = LockRoute;
    type Method = LockRpc;

    fn serve_http(&self, route: LockRoute, request: Request<Body>) -> HandlerFuture<'_> {
        Box::pin(http::handle(self, route, request.into_body()))
    }

    fn serve_grpc<'a>(&'a self, method: LockRpc, call: UnaryCall<'a>) -> HandlerFuture<'a> {
        Box::pin(grpc::dispatch(self, method, call))
    }
}
