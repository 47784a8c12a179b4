//! The reflection service, through which tools such as `grpcurl` discover the methods of the API.
//!
//! Source: "GRPC Server Reflection Protocol", in the documentation of gRPC.

use std::convert::Infallible;

use callboard_handler::unary;
use callboard_http::body;
use callboard_http::body::Body;
use callboard_http::grpc::{Code, GrpcStatus};
use callboard_proto::dapr::DESCRIPTORS;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use http_body_util::BodyExt;
use tonic::codegen::Service;
use tonic_reflection::server::Builder;

use super::method::ReflectionVersion;

type ServeReflection =
    Box<dyn Fn(Request<Body>) -> BoxFuture<'static, Response<tonic::body::Body>> + Send + Sync>;

/// Both versions of the reflection service. A version is `None` if the descriptors in the binary
/// are invalid, which a test rules out.
pub struct ReflectionService {
    v1: Option<ServeReflection>,
    v1alpha: Option<ServeReflection>,
}

impl ReflectionService {
    pub fn new() -> Self {
        let builder = || Builder::configure().register_encoded_file_descriptor_set(DESCRIPTORS);
        Self {
            v1: builder().build_v1().ok().map(box_service),
            v1alpha: builder().build_v1alpha().ok().map(box_service),
        }
    }

    pub async fn handle(
        &self,
        version: ReflectionVersion,
        request: Request<Body>,
    ) -> Response<Body> {
        let serve = match version {
            ReflectionVersion::V1 => &self.v1,
            ReflectionVersion::V1Alpha => &self.v1alpha,
        };
        let Some(serve) = serve else {
            return unary::status_response(GrpcStatus::new(
                Code::Unimplemented,
                "reflection is not available",
            ));
        };

        let aborted = |status: tonic::Status| body::Error::Aborted(status.to_string());
        serve(request)
            .await
            .map(|body| Body::stream(body.map_err(aborted)))
    }
}

fn box_service<S>(service: S) -> ServeReflection
where
    S: Service<Request<Body>, Response = Response<tonic::body::Body>, Error = Infallible>
        + Clone
        + Send
        + Sync
        + 'static,
    S::Future: Send,
{
    Box::new(move |request| {
        let mut service = service.clone();
        Box::pin(async move {
            match service.call(request).await {
                Ok(response) => response,
                Err(never) => match never {},
            }
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_descriptors_in_the_binary_are_valid() {
        let reflection = ReflectionService::new();
        assert!(reflection.v1.is_some() && reflection.v1alpha.is_some());
    }
}
