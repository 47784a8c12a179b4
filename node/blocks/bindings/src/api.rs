//! The Dapr API of output bindings, over HTTP and gRPC.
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

pub use self::context::BindingApi;
pub use self::route::{BindingRoute, BindingRpc};

impl DaprApi for BindingApi {
    type Route = BindingRoute;
    type Method = BindingRpc;

    fn serve_http(&self, route: BindingRoute, request: Request<Body>) -> HandlerFuture<'_> {
        Box::pin(http::handle(self, route.name, request))
    }

    fn serve_grpc<'a>(&'a self, method: BindingRpc, call: UnaryCall<'a>) -> HandlerFuture<'a> {
        match method {
            BindingRpc::InvokeBinding => {
                Box::pin(grpc::invoke(self, call.head.headers, call.message))
            }
        }
    }
}
