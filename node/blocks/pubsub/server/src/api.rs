//! The pub/sub API of Dapr: publishing, and streaming subscriptions.
//!
//! ```text
//!   route           the HTTP route, the gRPC methods, and their admission rules
//!   http, grpc      decode a publish, and encode its response
//!   publish         checks a publish, builds its events, and passes them to the broker
//!   topic_streams   the stream over which an app gets the events of a topic
//!   context         PubsubApi: the handles that the handlers use
//!   publish_counts  metrics of publishes
//!   topic_metrics   metrics of topics and consumer groups
//! ```

mod context;
mod grpc;
mod http;
pub mod publish;
mod publish_counts;
mod route;
mod topic_metrics;
mod topic_streams;

use ::http::Request;
use callboard_handler::{DaprApi, HandlerFuture, UnaryCall, wrong_call_type};
use callboard_http::body::Body;
use callboard_telemetry::metrics::Metrics;

pub use self::context::PubsubApi;
pub use self::route::{PublishRoute, PubsubRpc};

impl DaprApi for PubsubApi {
    type Route = PublishRoute;
    type Method = PubsubRpc;

    fn serve_http(&self, route: PublishRoute, request: Request<Body>) -> HandlerFuture<'_> {
        Box::pin(http::handle(self, route, request))
    }

    fn serve_grpc<'a>(&'a self, method: PubsubRpc, call: UnaryCall<'a>) -> HandlerFuture<'a> {
        Box::pin(grpc::dispatch(self, method, call))
    }

    fn serve_stream(&self, method: PubsubRpc, messages: Body) -> HandlerFuture<'_> {
        match method {
            PubsubRpc::SubscribeTopicEvents => Box::pin(topic_streams::subscribe(self, messages)),
            PubsubRpc::PublishEvent | PubsubRpc::BulkPublishEvent => wrong_call_type(),
        }
    }

    fn register_metrics(&self, metrics: &Metrics) {
        self.publishes.register(metrics);
        self.subscriber.counts().register(metrics);
    }
}
