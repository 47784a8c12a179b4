//! The echo app: a small actor host and echo service that runs behind the measured sidecar, in its
//! own process.
//!
//! Its actor type has three methods: `noop` responds at once, `rw` reads a state key and writes it
//! back through the sidecar, and `fill` writes a value whose size is in the request. Its reminders
//! record how late they fire. `/stats` returns what the app has counted, so that a measurement can
//! check that the work was done.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Display;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use bytes::Bytes;
use clap::Parser;
use http::{Method, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use rand::distr::{Alphanumeric, SampleString};
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::http::BenchConnection;
use crate::stats::{LatencyRecorder, LatencySummary};
use crate::{grpc, http as raw};

/// The first argument that makes the program run this app.
pub const SUBCOMMAND: &str = "echo";
/// The default actor type.
pub const ACTOR_TYPE: &str = "bench";
/// The state key that `rw` reads and writes.
const STATE_KEY: &str = "n";
/// The state key that `fill` writes.
const FILL_KEY: &str = "filled";
/// The largest body that the app accepts.
const MAX_BODY_BYTES: usize = 16 << 20;
/// The number of idle connections to the sidecar that are kept.
const MAX_IDLE_CONNECTIONS: usize = 1_024;
/// The number of connections that the app serves at a time.
const MAX_CONNECTIONS: usize = 16_384;
/// The number of concurrent calls on one HTTP/2 connection.
const MAX_STREAMS: u32 = 4_096;

/// The protocol between the app and its sidecar.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum EchoProtocol {
    #[default]
    Http,
    Grpc,
}

/// Flags of the app. Their environment variables are those that `dapr run` and `callboard run` set.
#[derive(Debug, Clone, Parser)]
#[command(name = "echo", about = "The app that `callboard-bench` measures with")]
pub struct EchoOptions {
    /// Port to listen on; 0 = any free port, which is printed
    #[arg(long, env = "APP_PORT", default_value_t = 0)]
    pub port: u16,
    /// Protocol of the app; with grpc, it echoes every message and hosts no actors
    #[arg(long, env = "APP_PROTOCOL", default_value = "http")]
    pub protocol: EchoProtocol,
    /// Actor type to host
    #[arg(long, env = "ACTOR_TYPE", default_value = ACTOR_TYPE)]
    pub actor_type: String,
    /// HTTP port of the sidecar
    #[arg(long, env = "DAPR_HTTP_PORT", default_value_t = 3500)]
    pub dapr_http_port: u16,
    /// API token of the sidecar
    #[arg(long, env = "DAPR_API_TOKEN", hide_env_values = true)]
    pub dapr_api_token: Option<String>,
}

/// What the app has counted since its start or the last reset.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct EchoStats {
    pub echo: u64,
    pub noop: u64,
    pub rw: u64,
    /// `rw` calls that failed because a state call failed.
    pub rw_failed: u64,
    pub deactivated: u64,
    pub reminders: ReminderStats,
}

/// Firings of reminders, or events at `/event`. The data of each is the time at which it is due.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ReminderStats {
    pub fired: u64,
    /// Reminders that have fired at least once.
    pub distinct: u64,
    /// Firings before the due time, by this machine's wall clock.
    pub early: u64,
    /// How late the firings were, in microseconds. Early ones count as 0.
    pub lateness: LatencySummary,
}

/// Runs the app until the process ends.
///
/// # Errors
///
/// The app cannot listen on its port.
pub fn run(options: EchoOptions) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_name("echo")
        .build()?;

    runtime.block_on(async {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, options.port));
        let listener = TcpListener::bind(address)
            .await
            .with_context(|| format!("cannot listen on {address}"))?;
        println!("listening on {}", listener.local_addr()?);
        serve(listener, Arc::new(EchoApp::new(options))).await
    })
}

async fn serve(listener: TcpListener, app: Arc<EchoApp>) -> anyhow::Result<()> {
    let mut connections = JoinSet::new();
    loop {
        while connections.len() >= MAX_CONNECTIONS {
            connections.join_next().await;
        }
        let (stream, _) = listener.accept().await?;
        // Removes the finished tasks, so that `len` counts only open connections.
        while connections.try_join_next().is_some() {}
        connections.spawn(serve_connection(stream, Arc::clone(&app)));
    }
}

async fn serve_connection(stream: TcpStream, app: Arc<EchoApp>) {
    if stream.set_nodelay(true).is_err() {
        return;
    }

    let stream = TokioIo::new(stream);
    // Errors of connections are ignored: the client reports them.
    match app.options.protocol {
        EchoProtocol::Http => {
            let service = service_fn(|request| {
                let app = Arc::clone(&app);
                async move { Ok::<_, Infallible>(app.handle(request).await) }
            });
            let _ = hyper::server::conn::http1::Builder::new()
                .serve_connection(stream, service)
                .await;
        }
        EchoProtocol::Grpc => {
            let mut server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            server.max_concurrent_streams(MAX_STREAMS);
            let _ = server
                .serve_connection(stream, service_fn(grpc::echo))
                .await;
        }
    }
}

struct EchoApp {
    options: EchoOptions,
    sidecar: SocketAddr,
    idle_connections: Mutex<Vec<BenchConnection>>,
    counts: EchoCounts,
    lateness: Mutex<LatenessRecorder>,
}

#[derive(Default)]
struct EchoCounts {
    echo: AtomicU64,
    noop: AtomicU64,
    rw: AtomicU64,
    rw_failed: AtomicU64,
    deactivated: AtomicU64,
}

#[derive(Default)]
struct LatenessRecorder {
    late: LatencyRecorder,
    early: u64,
    fired: u64,
    /// Firings by actor id and reminder name.
    firings: BTreeMap<String, u64>,
}

type EchoResponse = Response<Full<Bytes>>;

impl EchoApp {
    fn new(options: EchoOptions) -> Self {
        let sidecar = SocketAddr::from((Ipv4Addr::LOCALHOST, options.dapr_http_port));
        Self {
            options,
            sidecar,
            idle_connections: Mutex::default(),
            counts: EchoCounts::default(),
            lateness: Mutex::default(),
        }
    }

    async fn handle(&self, request: http::Request<Incoming>) -> EchoResponse {
        let (parts, body) = request.into_parts();
        let Ok(body) = Limited::new(body, MAX_BODY_BYTES).collect().await else {
            return text_response(StatusCode::PAYLOAD_TOO_LARGE, "the body is too large");
        };
        let body = body.to_bytes();

        let path = parts.uri.path();
        let mut segments = path.trim_start_matches('/').split('/');
        match (
            segments.next(),
            segments.next(),
            segments.next(),
            segments.next(),
            segments.next(),
        ) {
            (Some("echo"), None, ..) => {
                increment_counter(&self.counts.echo);
                Response::new(Full::new(body))
            }
            (Some("actors"), Some(_), Some(id), Some("method"), Some("rw")) => self.rw(id).await,
            (Some("actors"), Some(_), Some(id), Some("method"), Some("fill")) => {
                match self.fill(id, &body).await {
                    Ok(()) => Response::new(Full::default()),
                    Err(error) => {
                        text_response(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string())
                    }
                }
            }
            (Some("actors"), Some(_), Some(_), Some("method"), Some("noop")) => {
                increment_counter(&self.counts.noop);
                Response::new(Full::new(Bytes::from_static(b"ok")))
            }
            (Some("actors"), Some(_), Some(id), Some("method"), Some("remind")) => {
                self.record_reminder(id, segments.next().unwrap_or_default(), &body);
                Response::new(Full::default())
            }
            (Some("actors"), Some(_), Some(_), None, None) if parts.method == Method::DELETE => {
                increment_counter(&self.counts.deactivated);
                Response::new(Full::default())
            }
            (Some("dapr"), Some("config"), None, ..) => {
                json_response(&serde_json::json!({ "entities": [self.options.actor_type] }))
            }
            (Some("event"), None, ..) => {
                // The data of a CloudEvent is in the same field as that of a reminder, so an event
                // is recorded as a reminder without actor id and name.
                self.record_reminder("", "", &body);
                Response::new(Full::default())
            }
            (Some("healthz"), None, ..) => Response::new(Full::default()),
            (Some("stats"), None, ..) if parts.method == Method::DELETE => {
                self.reset();
                Response::new(Full::default())
            }
            (Some("stats"), None, ..) => json_response(&self.stats()),
            (Some("dapr"), Some("subscribe"), None, ..) => json_response(&serde_json::json!([])),
            _ => text_response(StatusCode::NOT_FOUND, "unknown path"),
        }
    }

    /// Reads the actor's number from its state and writes the next one.
    async fn rw(&self, id: &str) -> EchoResponse {
        match self.increment(id).await {
            Ok(number) => {
                increment_counter(&self.counts.rw);
                Response::new(Full::from(number.to_string()))
            }
            Err(error) => {
                increment_counter(&self.counts.rw_failed);
                text_response(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string())
            }
        }
    }

    async fn increment(&self, id: &str) -> anyhow::Result<u64> {
        let path = self.state_path(id);
        let (status, body) = self
            .call_sidecar("GET", &format!("{path}/{STATE_KEY}"), b"")
            .await?;
        let number: u64 = match status {
            200 => serde_json::from_slice(&body).context("the state is not a number")?,
            204 => 0,
            other => anyhow::bail!("state get: {other}"),
        };

        let next = number + 1;
        self.upsert(&path, STATE_KEY, next).await?;
        Ok(next)
    }

    /// Writes a random text. The app makes it, so that it passes between nodes only as a part of
    /// the log.
    async fn fill(&self, id: &str, length: &[u8]) -> anyhow::Result<()> {
        let length = serde_json::from_slice(length)
            .ok()
            .filter(|length| *length <= MAX_BODY_BYTES);
        let value = random_text(length.context("the body is not a size that the app accepts")?);
        self.upsert(&self.state_path(id), FILL_KEY, format!("\"{value}\""))
            .await
    }

    fn state_path(&self, id: &str) -> String {
        format!("/v1.0/actors/{}/{id}/state", self.options.actor_type)
    }

    /// Writes one state key through the sidecar. `value` must format as JSON.
    async fn upsert(&self, path: &str, key: &str, value: impl Display) -> anyhow::Result<()> {
        let write =
            format!(r#"[{{"operation":"upsert","request":{{"key":"{key}","value":{value}}}}}]"#);
        match self.call_sidecar("POST", path, write.as_bytes()).await? {
            (200..300, _) => Ok(()),
            (other, body) => anyhow::bail!(
                "state transaction: {other} {}",
                String::from_utf8_lossy(&body)
            ),
        }
    }

    /// Sends a request over a pooled connection, or over a new one if that fails. The request may
    /// be sent twice, which is safe, because a write contains the new value itself.
    async fn call_sidecar(
        &self,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> io::Result<(u16, Vec<u8>)> {
        let authority = self.sidecar.to_string();
        let token = self
            .options
            .dapr_api_token
            .as_deref()
            .map(|token| ("dapr-api-token", token));
        let headers: Vec<_> = token
            .into_iter()
            .chain([("content-type", "application/json")])
            .collect();
        let request = raw::request(method, path, &authority, &headers, body);

        let pooled = self.idle_connections.lock().pop();
        if let Some(mut connection) = pooled
            && let Ok(response) = connection.fetch(&request).await
        {
            self.return_to_pool(connection);
            return Ok(response);
        }

        let mut connection = BenchConnection::open(self.sidecar).await?;
        let response = connection.fetch(&request).await?;
        self.return_to_pool(connection);
        Ok(response)
    }

    fn return_to_pool(&self, connection: BenchConnection) {
        let mut idle = self.idle_connections.lock();
        if connection.is_usable() && idle.len() < MAX_IDLE_CONNECTIONS {
            idle.push(connection);
        }
    }

    fn record_reminder(&self, id: &str, name: &str, body: &[u8]) {
        let now = unix_now();
        let due = parse_due_time(body);

        let mut lateness = self.lateness.lock();
        lateness.fired += 1;
        *lateness.firings.entry(format!("{id}/{name}")).or_default() += 1;
        if let Some(due) = due {
            if now < due {
                lateness.early += 1;
            }
            lateness.late.record(now.saturating_sub(due));
        }
    }

    fn reset(&self) {
        let EchoCounts {
            echo,
            noop,
            rw,
            rw_failed,
            deactivated,
        } = &self.counts;
        for count in [echo, noop, rw, rw_failed, deactivated] {
            count.store(0, Ordering::Relaxed);
        }

        *self.lateness.lock() = LatenessRecorder::default();
    }

    fn stats(&self) -> EchoStats {
        let get = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let lateness = self.lateness.lock();
        EchoStats {
            echo: get(&self.counts.echo),
            noop: get(&self.counts.noop),
            rw: get(&self.counts.rw),
            rw_failed: get(&self.counts.rw_failed),
            deactivated: get(&self.counts.deactivated),
            reminders: ReminderStats {
                fired: lateness.fired,
                distinct: lateness.firings.len() as u64,
                early: lateness.early,
                lateness: lateness.late.summary(),
            },
        }
    }
}

/// Parses the due time in the reminder's data, in microseconds since 1970.
fn parse_due_time(body: &[u8]) -> Option<Duration> {
    #[derive(Deserialize)]
    struct ActorCallback {
        data: DuePayload,
    }
    #[derive(Deserialize)]
    struct DuePayload {
        due: u64,
    }

    serde_json::from_slice::<ActorCallback>(body)
        .ok()
        .map(|callback| Duration::from_micros(callback.data.due))
}

/// The time since 1970, by the wall clock.
pub fn unix_now() -> Duration {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or(Duration::ZERO)
}

/// Generates random letters and digits.
pub fn random_text(length: usize) -> String {
    Alphanumeric.sample_string(&mut rand::rng(), length)
}

fn increment_counter(count: &AtomicU64) {
    count.fetch_add(1, Ordering::Relaxed);
}

fn text_response(status: StatusCode, text: &str) -> EchoResponse {
    let mut response = Response::new(Full::from(text.to_owned()));
    *response.status_mut() = status;
    response
}

fn json_response(value: &impl Serialize) -> EchoResponse {
    let mut response = Response::new(Full::from(serde_json::to_vec(value).unwrap_or_default()));
    let json = http::HeaderValue::from_static("application/json");
    response
        .headers_mut()
        .insert(http::header::CONTENT_TYPE, json);
    response
}

#[cfg(test)]
mod tests;
