//! The connections to daprd, and the probe that watches it.
//!
//! daprd delivers events without the node, so an app that only subscribes would not notice that it
//! is gone. The probe lists that as a problem, and clears the problem when daprd is back.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use callboard_app::response::{self, AppResponse};
use callboard_app::{API_TOKEN, CallShares};
use callboard_base::clock;
use callboard_base::descriptors::TO_SERVICES;
use callboard_base::problems::Problem;
use callboard_base::tasks::TaskKind;
use callboard_config::{ForwardingConfig, qualified_app_id};
use callboard_handler::HandlerContext;
use callboard_http::body::Body;
use callboard_http::client::http1::{ALWAYS_OPEN, Http1Pool, PoolLimits, SendError};
use callboard_http::client::http2::Http2Pool;
use callboard_http::client::net::ServerAddress;
use callboard_http::error::{ApiCode, ApiError, TRANSIENT_RETRY_AFTER};
use callboard_resources::api::ApiProtocol;
use http::header::HOST;
use http::{HeaderName, HeaderValue, Request, Response, StatusCode, Uri};
use tokio::sync::watch;

use crate::metadata::{ExpectedDaprd, subscription_routes};
use crate::problems::{FORWARDING_FAILED, FORWARDING_MISMATCH};
use crate::rules::ComponentAccess;

/// How many times nodes have forwarded the call. A mere flag would not do: daprd passes the header
/// to an invoked app, which may copy it into its own calls.
const HOPS: HeaderName = HeaderName::from_static("callboard-forwarded");
/// The number of hops after which a call counts as a loop.
const MAX_HOPS: u32 = 8;

const LIMITS: PoolLimits = PoolLimits {
    max_connections: 1_024,
    max_idle: 64,
    idle_timeout: Duration::from_secs(4),
    max_head_bytes: 64 << 10,
};
const GRPC_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a call waits for the head of its response. A language model may take minutes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// How long calls wait for a daprd that starts together with the node, and subscriptions for one
/// that restarts.
const START_TIMEOUT: Duration = Duration::from_secs(15);
const START_PROBE_INTERVAL: Duration = Duration::from_millis(100);
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_METADATA_BYTES: u64 = 4 << 20;

/// Forwards calls to the daprd of `--forward-to`.
pub struct DaprForwarder {
    pub(crate) node: HandlerContext,
    config: ForwardingConfig,
    host: HeaderValue,
    api_token: Option<HeaderValue>,
    http: Arc<Http1Pool>,
    grpc: Arc<Http2Pool>,
    calls: Arc<CallShares>,
    /// Whether daprd has responded once, or [`START_TIMEOUT`] has passed.
    has_started: watch::Sender<bool>,
}

impl DaprForwarder {
    /// Starts the forwarder and its probe. Each forwarded name gets a share of `calls`.
    ///
    /// # Errors
    ///
    /// The address or the token is not valid in a request.
    pub fn start(
        node: HandlerContext,
        config: ForwardingConfig,
        calls: Arc<CallShares>,
    ) -> Result<Arc<Self>, http::Error> {
        let tasks = node.tasks.clone();
        let forwarder = Arc::new(Self {
            host: config.http.to_string().parse()?,
            api_token: config.api_token.as_deref().map(str::parse).transpose()?,
            http: Http1Pool::new(server_address(config.http), LIMITS)
                .with_shared_limit(&TO_SERVICES),
            grpc: Http2Pool::new(
                server_address(config.grpc),
                node.config.http.max_metadata_bytes(),
                GRPC_IDLE_TIMEOUT,
                tasks.clone(),
            )?,
            has_started: watch::Sender::new(false),
            node,
            config,
            calls,
        });

        let watcher = forwarder.clone();
        tasks.spawn(TaskKind::Service, "daprd-probe", async move {
            tokio::select! {
                biased;
                () = watcher.node.tasks.stopping() => {}
                () = watcher.watch_daprd() => {}
            }
        });
        Ok(forwarder)
    }

    /// Whether the calls for this Component go to daprd.
    pub fn has_component(&self, name: &str) -> bool {
        self.config.components.iter().any(|listed| listed == name)
    }

    /// Whether the invocations of `target`, an app id with or without its namespace, go to daprd.
    pub fn has_app(&self, target: &str) -> bool {
        let app = qualified_app_id(target, &self.node.config.namespace);
        self.config.apps.contains(&app)
    }

    /// Sends a call for the Component or app `name`. Every response of daprd is `Ok`.
    pub(crate) async fn send(
        &self,
        protocol: ApiProtocol,
        name: &str,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let hops = count_hops(&request);
        if hops >= MAX_HOPS {
            return Err(self.on_loop(name));
        }
        request.headers_mut().insert(HOPS, (hops + 1).into());

        let permit = self.calls.acquire_for_target(request.version(), name)?;
        // The wait cannot fail, because `self` has the sender.
        let _ = self
            .has_started
            .subscribe()
            .wait_for(|has_started| *has_started)
            .await;

        match self.exchange(protocol, request, RESPONSE_TIMEOUT).await {
            Ok(response) => Ok(response.map(|body| body.holding(permit))),
            Err(error) => Err(self.on_send_error(name, &error)),
        }
    }

    async fn exchange(
        &self,
        protocol: ApiProtocol,
        mut request: Request<Body>,
        timeout: Duration,
    ) -> Result<Response<Body>, SendError> {
        request.headers_mut().insert(HOST, self.host.clone());
        if let Some(token) = &self.api_token {
            request.headers_mut().insert(API_TOKEN, token.clone());
        }

        let response = async {
            match protocol {
                ApiProtocol::Http => {
                    let (head, body) = self.http.send(request, ALWAYS_OPEN).await?.into_parts();
                    let body = response::stream_body(AppResponse::Http1(body)).await;
                    Ok(Response::from_parts(head, body))
                }
                ApiProtocol::Grpc => {
                    let response = self.grpc.send(request, ALWAYS_OPEN).await?;
                    Ok(response.map(|body| body.into_body(())))
                }
            }
        };
        tokio::time::timeout(timeout, response)
            .await
            .unwrap_or_else(|_| Err(SendError::Lost(format!("no response within {timeout:?}"))))
    }

    /// Waits for a daprd that restarts, at most for [`START_TIMEOUT`].
    pub(crate) async fn wait_for_grpc_port(&self) {
        let deadline = clock::runtime() + START_TIMEOUT;
        while self.grpc.ensure_connected().await.is_err() && clock::runtime() < deadline {
            tokio::time::sleep(START_PROBE_INTERVAL).await;
        }
    }

    /// Lists a server error with which daprd has responded to a call for the Component `name`.
    pub(crate) fn on_server_error(&self, name: &str, access: &ComponentAccess) {
        // daprd uses the same status for a missing secret, and for a conflict in a transaction.
        if matches!(
            access,
            ComponentAccess::Secret(_) | ComponentAccess::Transaction
        ) {
            return;
        }

        let problem = Problem::new(
            FORWARDING_FAILED,
            format!("calls for the forwarded Component {name} have failed in daprd"),
            "check the server that the Component names; the app has received daprd's error",
        );
        self.node
            .tasks
            .problems()
            .record(problem.with_subject(name), 1);
    }

    fn on_loop(&self, name: &str) -> ApiError {
        let message = format!("a call for {name} has been forwarded {MAX_HOPS} times");
        let advice = "let --forward-to and --forward-grpc-port name a daprd that serves it";
        let problem = Problem::new(FORWARDING_FAILED, &message, advice).with_subject(name);
        self.node.tasks.problems().record(problem, 1);
        ApiError::new(ApiCode::Conflict, message).with_status(StatusCode::LOOP_DETECTED)
    }

    fn on_send_error(&self, name: &str, error: &SendError) -> ApiError {
        let message = format!("cannot forward the call for {name} to daprd: {error}");
        match error {
            SendError::Body(reason) => ApiError::body_read(reason),
            SendError::Busy(_) | SendError::Forbidden => {
                ApiError::new(ApiCode::Overloaded, message).retry_after(TRANSIENT_RETRY_AFTER)
            }
            SendError::Dial(_) | SendError::NotSent(_) => {
                self.raise_problem(error);
                ApiError::new(ApiCode::Unavailable, message).retry_after(TRANSIENT_RETRY_AFTER)
            }
            SendError::Lost(_) | SendError::Malformed(_) => {
                self.raise_problem(error);
                ApiError::new(ApiCode::OutcomeUnknown, message)
            }
        }
    }

    fn raise_problem(&self, reason: impl Display) {
        self.node.tasks.problems().raise(Problem::new(
            FORWARDING_FAILED,
            format!("the daprd at {} fails: {reason}", self.config.http),
            "check that it runs, with the ports and the token that the node was given",
        ));
    }

    async fn watch_daprd(&self) {
        let deadline = clock::runtime() + START_TIMEOUT;
        while self.probe().await.is_err() && clock::runtime() < deadline {
            tokio::time::sleep(START_PROBE_INTERVAL).await;
        }
        self.has_started.send_replace(true);

        loop {
            match self.probe().await {
                Ok(StatusCode::UNAUTHORIZED) => self.raise_problem("it refuses the API token"),
                Ok(_) => self.node.tasks.problems().clear(FORWARDING_FAILED, ""),
                Err(error) => self.raise_problem(error),
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
            self.http.sweep();
        }
    }

    /// Connects to both ports, and gets the metadata: unlike a health check, it needs the token.
    async fn probe(&self) -> Result<StatusCode, SendError> {
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = Uri::from_static("/v1.0/metadata");
        let response = self
            .exchange(ApiProtocol::Http, request, PROBE_TIMEOUT)
            .await?;
        let status = response.status();

        let body = response.into_body().collect(MAX_METADATA_BYTES);
        if status == StatusCode::OK
            && let Ok(Ok(json)) = tokio::time::timeout(PROBE_TIMEOUT, body).await
            && let Ok(metadata) = serde_json::from_slice(&json)
        {
            self.on_metadata(&metadata);
        } else if status != StatusCode::UNAUTHORIZED {
            let problem = Problem::new(
                FORWARDING_MISMATCH,
                "the daprd of --forward-to returns no metadata, so its Components and routes are \
                 not checked",
                "allow the API `metadata` in its Configuration",
            );
            self.node
                .tasks
                .problems()
                .set(FORWARDING_MISMATCH, [problem]);
        }

        self.grpc.ensure_connected().await?;
        Ok(status)
    }

    fn on_metadata(&self, metadata: &serde_json::Value) {
        let routes = subscription_routes(metadata);
        self.node.app.callback_routes().set_forwarded(routes);

        let resources = self.node.resources.current();
        let problems = ExpectedDaprd::new(&self.node.config, &resources).compare(metadata);
        self.node
            .tasks
            .problems()
            .set(FORWARDING_MISMATCH, problems);
    }
}

fn count_hops(request: &Request<Body>) -> u32 {
    let hops = request.headers().get(HOPS);
    hops.and_then(|hops| hops.to_str().ok()?.parse().ok())
        .unwrap_or(0)
}

fn server_address(address: SocketAddr) -> ServerAddress {
    ServerAddress {
        host: address.ip().to_string(),
        port: address.port(),
        tls: None,
        timeout: DIAL_TIMEOUT,
        is_external: false,
    }
}
