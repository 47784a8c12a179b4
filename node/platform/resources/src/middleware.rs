//! Dapr's HTTP middleware: the steps that a Configuration puts before the HTTP API and before the
//! app.
//!
//! ```text
//!   bearer        requires a JSON Web Token of one issuer
//!   issuer_keys   fetches the public keys of that issuer
//!   rate_limit    limits the requests of each client to each path
//!   route_alias   replaces paths
//! ```
//!
//! A request passes a pipeline in two steps. [`HttpPipeline::begin`] replaces its path at once, so
//! that the caller decides route and rights by the final path. [`run_pipeline`] then runs the
//! checks in their order. Each check sees the path that the request had at its position in the
//! pipeline.
//!
//! Source: Dapr's page "Configure middleware components".

mod bearer;
mod component;
mod issuer_keys;
mod rate_limit;
mod route_alias;

use std::net::IpAddr;
use std::sync::Arc;

use bearer::BearerCheck;
use bytes::Bytes;
use callboard_base::clock;
use callboard_http::error::text;
pub(crate) use component::MiddlewareSettings;
use http::{HeaderMap, Request, Response, StatusCode, Uri};
use rate_limit::ClientRates;
use route_alias::RouteAliases;

const BEARER: &str = "middleware.http.bearer";
const RATE_LIMIT: &str = "middleware.http.ratelimit";
const ROUTE_ALIAS: &str = "middleware.http.routeralias";
/// The types of middleware that a node runs.
pub const TYPES: [&str; 3] = [BEARER, RATE_LIMIT, ROUTE_ALIAS];

/// A Component of one of the [`TYPES`], with its state, such as rate counters or cached keys.
#[derive(Debug)]
pub struct HttpMiddleware {
    /// `spec.type`.
    pub kind: String,
    pub(crate) settings: MiddlewareSettings,
    step: MiddlewareStep,
}

#[derive(Debug)]
enum MiddlewareStep {
    Bearer(Box<BearerCheck>),
    RateLimit(ClientRates),
    RouteAlias(RouteAliases),
}

impl HttpMiddleware {
    pub(crate) fn new(kind: String, settings: MiddlewareSettings) -> Result<Self, String> {
        let step = match kind.as_str() {
            BEARER => MiddlewareStep::Bearer(Box::new(BearerCheck::new(&settings)?)),
            RATE_LIMIT => MiddlewareStep::RateLimit(ClientRates::new(&settings)?),
            ROUTE_ALIAS => MiddlewareStep::RouteAlias(RouteAliases::new(&settings)?),
            other => return Err(format!("middleware of type {other} is not supported")),
        };
        Ok(Self {
            kind,
            settings,
            step,
        })
    }
}

/// The handlers of `spec.httpPipeline` or `spec.appHttpPipeline`, in their order.
#[derive(Debug, Default)]
pub struct HttpPipeline(pub(crate) Vec<Arc<HttpMiddleware>>);

/// The checks that one request must still pass, each with the path that it sees.
#[derive(Debug)]
pub struct PipelineRun {
    checks: Vec<(Arc<HttpMiddleware>, Uri)>,
    client: Option<IpAddr>,
}

impl HttpPipeline {
    /// Whether requests pass without any step.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a request needs a bearer token.
    pub fn requires_token(&self) -> bool {
        self.0.iter().any(|middleware| middleware.kind == BEARER)
    }

    /// Applies all aliases to `uri`, and returns the checks that [`run_pipeline`] must then run.
    /// `client` is the peer of the connection, if the request has one.
    pub fn begin(&self, uri: &mut Uri, client: Option<IpAddr>) -> PipelineRun {
        let mut checks = Vec::new();
        for middleware in &self.0 {
            match &middleware.step {
                MiddlewareStep::RouteAlias(aliases) => aliases.apply(uri),
                MiddlewareStep::Bearer(_) | MiddlewareStep::RateLimit(_) => {
                    checks.push((middleware.clone(), uri.clone()));
                }
            }
        }
        PipelineRun { checks, client }
    }
}

impl PipelineRun {
    /// Runs the checks, and returns the status and the text of the first one that refuses. Adds the
    /// headers for the response to `response_headers`.
    async fn run_checks(
        self,
        headers: &HeaderMap,
        response_headers: &mut HeaderMap,
    ) -> Option<(StatusCode, &'static str)> {
        for (middleware, uri) in self.checks {
            match &middleware.step {
                MiddlewareStep::Bearer(bearer) => {
                    if let Err(status) = bearer.check(headers).await {
                        return Some((status, status.canonical_reason().unwrap_or_default()));
                    }
                }
                MiddlewareStep::RateLimit(rates) => {
                    let remaining = rates.take(
                        &rate_limit::client_key(headers, self.client),
                        uri.path(),
                        clock::monotonic(),
                    );
                    rates.add_headers(remaining, response_headers);
                    if remaining.is_none() {
                        return Some((
                            StatusCode::TOO_MANY_REQUESTS,
                            "You have reached maximum request limit.",
                        ));
                    }
                }
                MiddlewareStep::RouteAlias(_) => {}
            }
        }
        None
    }
}

/// Calls `next`, unless a check refuses the request. A refusal is a response, and `make_body`
/// builds its body.
///
/// # Errors
///
/// The error of `next`.
pub async fn run_pipeline<B, A, E, F>(
    run: Option<PipelineRun>,
    request: Request<B>,
    make_body: fn(Bytes) -> A,
    next: impl FnOnce(Request<B>) -> F,
) -> Result<Response<A>, E>
where
    F: Future<Output = Result<Response<A>, E>>,
{
    let Some(run) = run else {
        return next(request).await;
    };
    // Boxed, so that requests without a pipeline have a small future.
    Box::pin(check_and_call(run, request, make_body, next)).await
}

async fn check_and_call<B, A, E, F>(
    run: PipelineRun,
    request: Request<B>,
    make_body: fn(Bytes) -> A,
    next: impl FnOnce(Request<B>) -> F,
) -> Result<Response<A>, E>
where
    F: Future<Output = Result<Response<A>, E>>,
{
    let (head, content) = request.into_parts();
    let mut response_headers = HeaderMap::new();
    let refusal = run.run_checks(&head.headers, &mut response_headers).await;

    let mut response = match refusal {
        Some((status, message)) => {
            text(status, message).map(|_| make_body(Bytes::from_static(message.as_bytes())))
        }
        None => next(Request::from_parts(head, content)).await?,
    };
    response.headers_mut().extend(response_headers);
    Ok(response)
}

#[cfg(test)]
fn settings(pairs: &[(&str, &str)]) -> MiddlewareSettings {
    MiddlewareSettings(
        pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect(),
    )
}
