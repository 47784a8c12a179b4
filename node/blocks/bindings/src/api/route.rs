//! The HTTP route and the gRPC method of output bindings.

use callboard_handler::large_requests::ParsedPart;
use callboard_handler::path::{ApiVersion, RouteError, RouteVerb, unescape};
use callboard_handler::span_tags::tag_store;
use callboard_handler::{DaprMethod, DaprRoute, RequestClass, RequestPool};
use callboard_http::body::Body;
use callboard_telemetry::traces::span::Span;
use http::{Method, Request};

/// The class of calls of bindings, which wait for an external service.
const CLASS: RequestClass = RequestClass::new("bindings", "v1").in_pool(RequestPool::Calls);

/// The route `POST|PUT /v1.0/bindings/{name}`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BindingRoute {
    /// The name of the binding's component.
    pub name: String,
}

impl DaprRoute for BindingRoute {
    fn find(method: &Method, version: ApiVersion, path: &str) -> Result<Option<Self>, RouteError> {
        if version == ApiVersion::Stable
            && let Some(name) = path.strip_prefix("bindings/")
            && RouteVerb::from_method(method) == RouteVerb::Write
            && !name.is_empty()
            && !name.contains('/')
        {
            let name = unescape("name", name)?.into_owned();
            return Ok(Some(Self { name }));
        }
        Ok(None)
    }

    fn class(&self) -> &'static RequestClass {
        &CLASS
    }

    fn parsed_part(&self) -> Option<ParsedPart> {
        Some(ParsedPart::Outline)
    }

    fn operation(&self) -> String {
        format!("/v1.0/bindings/{}", self.name)
    }

    fn tag_span(&self, span: &mut Span, request: &Request<Body>) {
        let statement = format!("{} {}", request.method(), request.uri().path());
        tag_store(span, "bindings", &self.name, statement);
    }
}

/// A gRPC method of output bindings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BindingRpc {
    /// Calls an output binding.
    InvokeBinding,
}

impl DaprMethod for BindingRpc {
    fn find(name: &str) -> Option<Self> {
        (name == "InvokeBinding").then_some(Self::InvokeBinding)
    }

    fn class(&self) -> &'static RequestClass {
        &CLASS
    }
}
