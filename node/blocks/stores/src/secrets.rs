//! Dapr's secrets API: an app reads the secrets that its Configuration allows.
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

pub use self::context::SecretApi;
pub use self::route::{SecretRoute, SecretRpc};

impl DaprApi for SecretApi {
    type Route = SecretRoute;
    type Method = SecretRpc;

    fn serve_http(&self, route: SecretRoute, request: Request<Body>) -> HandlerFuture<'_> {
        Box::pin(http::handle(self, route, request))
    }

    fn serve_grpc<'a>(&'a self, method: SecretRpc, call: UnaryCall<'a>) -> HandlerFuture<'a> {
        Box::pin(grpc::dispatch(self, method, call))
    }
}
