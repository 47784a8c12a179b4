//! `callboard injector`: the webhook that the API server calls before it creates a pod.
//!
//! It is stateless, makes no calls, and a response reveals nothing about other pods. So it need not
//! authenticate its callers.
//!
//! Source: "Dynamic Admission Control" in the documentation of Kubernetes, `admission.k8s.io/v1`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use callboard_base::held;
use callboard_base::tasks::{ShutdownSignal, Tasks};
use callboard_config::ServerCertificate;
use callboard_http::body::Body;
use callboard_http::error;
use callboard_http::server::{
    HttpServer, RequestHandler, ResponseFuture, ServedResponse, ServerLimits, ServerProtocols, tls,
};
use callboard_util::work::parse_json;
use clap::Args;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use serde::Deserialize;
use serde_json::{Value, json};

use super::provisioner::random_token;
use super::sidecar::{self, PodChange, SidecarSettings};

/// The largest request in bytes. The API server takes no larger object.
const MAX_REVIEW_BYTES: u64 = 3 << 20;
/// The memory limit for the bodies of all in-flight requests, in bytes.
const BODY_MEMORY: u64 = 32 << 20;
const MAX_CONNECTIONS: usize = 256;
/// How long in-flight requests may take at shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub struct InjectorArgs {
    /// JSON with the image and the other settings of the sidecars, as the Helm chart writes it
    #[arg(long, value_name = "FILE")]
    sidecar: PathBuf,
    /// Certificate of the webhook, with the intermediate ones
    #[arg(long, value_name = "FILE")]
    tls_cert: PathBuf,
    /// Its private key; both are read again when they change
    #[arg(long, value_name = "FILE")]
    tls_key: PathBuf,
    /// Port of the webhook
    #[arg(long, value_name = "PORT", default_value_t = 8443)]
    port: u16,
    /// Address of that port [default: all]
    #[arg(long, value_name = "IP")]
    listen_address: Option<IpAddr>,
}

/// Serves until `shutdown`, and returns the exit code.
///
/// # Errors
///
/// A file cannot be used, or the port is taken.
pub async fn run(args: InjectorArgs, shutdown: &ShutdownSignal) -> anyhow::Result<u8> {
    let file = || format!("--sidecar {}", args.sidecar.display());
    let text = std::fs::read(&args.sidecar).with_context(file)?;
    let settings: SidecarSettings = serde_json::from_slice(&text).with_context(file)?;

    let tasks = Tasks::new();
    let certificate = ServerCertificate {
        chain: args.tls_cert,
        key: args.tls_key,
    };
    let acceptor = tls::acceptor(certificate, &tasks).context("--tls-cert, --tls-key")?;

    let bind = |address: IpAddr| TcpListener::bind((address, args.port));
    let listener = match args.listen_address {
        Some(address) => bind(address),
        // On Linux the IPv6 wildcard accepts IPv4, too. The fallback is for a machine without IPv6.
        None => bind(Ipv6Addr::UNSPECIFIED.into()).or_else(|_| bind(Ipv4Addr::UNSPECIFIED.into())),
    };
    let listener = listener.with_context(|| format!("--port {}", args.port))?;
    listener.set_nonblocking(true)?;

    held::set_limit(BODY_MEMORY);
    let limits = ServerLimits {
        connections: MAX_CONNECTIONS,
        head: 16 << 10,
        ..ServerLimits::default()
    };
    let server = HttpServer::new(tasks.clone(), ServerProtocols::Http1, limits);
    server.serve_tls(
        "injector",
        listener,
        acceptor,
        InjectorWebhook(Arc::new(settings)),
    )?;
    tracing::info!(port = args.port, "the injector serves");

    tokio::select! {
        biased;
        () = shutdown.graceful.cancelled() => {}
        () = tasks.failed() => bail!("a task of the injector has failed"),
    }
    server.close(SHUTDOWN_GRACE).await;
    tasks.stop();
    Ok(0)
}

/// Serves `POST /inject` and the health check.
#[derive(Clone)]
struct InjectorWebhook(Arc<SidecarSettings>);

impl RequestHandler for InjectorWebhook {
    fn handle(&self, request: Request<Incoming>) -> ResponseFuture<'_> {
        Box::pin(self.serve_request(request))
    }
}

impl InjectorWebhook {
    async fn serve_request(&self, request: Request<Incoming>) -> Response<ServedResponse> {
        let Self(settings) = self;
        let (head, body) = request.into_parts();
        let response = match (head.method.as_str(), head.uri.path()) {
            ("GET", "/healthz") => error::no_content(),
            ("POST", "/inject") => {
                let (body, _until_response) =
                    Body::received(body, head.version, MAX_REVIEW_BYTES, held::BodyOrigin::Own);
                let bytes = body.collect(MAX_REVIEW_BYTES).await;
                match bytes.map(|bytes| parse_json::<AdmissionReview>(&bytes)) {
                    Ok(Ok(review)) => error::json(review_pod(review.request, settings).to_string()),
                    Ok(Err(reason)) => error::text(
                        StatusCode::BAD_REQUEST,
                        format!("not an AdmissionReview: {reason}"),
                    ),
                    Err(reason) => error::text(reason.status(), reason.to_string()),
                }
            }
            _ => error::text(
                StatusCode::NOT_FOUND,
                "the injector has POST /inject and GET /healthz",
            ),
        };
        response.map(ServedResponse::from)
    }
}

#[derive(Deserialize)]
struct AdmissionReview {
    request: PodCreation,
}

#[derive(Deserialize)]
struct PodCreation {
    uid: String,
    object: Value,
}

/// Builds the AdmissionReview with the response to the request.
fn review_pod(request: PodCreation, settings: &SidecarSettings) -> Value {
    let pod =
        serde_json::from_value(request.object).map_err(|reason| format!("not a pod: {reason}"));
    let nonce = random_token();
    let change = pod.and_then(|pod| {
        sidecar::inject(pod, settings, &nonce).map_err(|reason| reason.to_string())
    });

    let mut response = match change {
        Ok(PodChange { patch, warnings }) if patch.is_empty() => {
            json!({ "allowed": true, "warnings": warnings })
        }
        Ok(PodChange { patch, warnings }) => {
            let patch = BASE64_STANDARD.encode(Value::Array(patch).to_string());
            json!({
                "allowed": true,
                "warnings": warnings,
                "patchType": "JSONPatch",
                "patch": patch
            })
        }
        Err(reason) => json!({ "allowed": false, "status": { "code": 400, "message": reason } }),
    };

    response["uid"] = Value::String(request.uid);
    json!({ "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response })
}
