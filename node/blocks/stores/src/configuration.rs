//! Dapr's configuration API: items that operators change, and that apps read and watch.
//!
//! Apps use [`ConfigurationApi`]. Operators use the handlers in [`admin`], which find the stores of
//! other nodes through [`inventory`].

pub mod admin;
mod context;
mod grpc;
mod http;
pub mod inventory;
mod operations;
mod route;
mod subscriptions;

use ::http::Request;
use callboard_handler::{DaprApi, HandlerFuture, UnaryCall};
use callboard_http::body::Body;

pub use self::context::ConfigurationApi;
pub use self::route::{ConfigurationCall, ConfigurationRoute, ConfigurationRpc};

impl DaprApi for ConfigurationApi {
    type Route = ConfigurationRoute;
    type Method = ConfigurationRpc;

    fn serve_http(&self, route: ConfigurationRoute, request: Request<Body>) -> HandlerFuture<'_> {
        Box::pin(http::handle(self, route, request))
    }

    fn serve_grpc<'a>(
        &'a self,
        method: ConfigurationRpc,
        call: UnaryCall<'a>,
    ) -> HandlerFuture<'a> {
        Box::pin(grpc::dispatch(self, method, call))
    }
}
