//! `--zone-of-kubernetes-node`: takes the node's zone from a label of its machine.
//!
//! A pod cannot see the labels of its machine, so the node asks the API server once, at its start. If it gets no zone,
//! it does not start: the cluster would put several copies into one zone. The kubelet then starts it again.
//!
//! Source: "Accessing the Kubernetes API from a Pod" and "Well-Known Labels" in the documentation of Kubernetes.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use callboard_http::body::Body;
use callboard_http::client::http1::{Http1Pool, OPEN, PoolLimits};
use callboard_http::client::net::{ServerAddress, TlsTarget};
use callboard_http::client::tls;
use callboard_http::client::tls::ClientTls;
use callboard_os::env::ProcessEnv;
use http::Request;
use http::header::{AUTHORIZATION, HOST};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::cli::cluster_flags::kubernetes_credentials;
use crate::cli::flags::GivenFlags;

/// The flag that names the machine.
pub const FLAG: &str = "zone-of-kubernetes-node";
const LABEL: &str = "topology.kubernetes.io/zone";
const TIMEOUT: Duration = Duration::from_secs(20);
/// The largest Node object in bytes.
const MAX_ANSWER: u64 = 4 << 20;
const CONNECTION: PoolLimits = PoolLimits { connections: 1, idle: 0, idle_for: Duration::ZERO, head: 16 << 10 };

/// The zone of the machine that [`FLAG`] names.
///
/// # Errors
///
/// The API server does not answer or refuses, the machine has no zone, or `--zone` is given, too.
pub async fn find(given: &GivenFlags, env: &ProcessEnv) -> anyhow::Result<String> {
    let found = async {
        ensure!(!given.has("zone"), "leave out --zone");
        let machine = given.text(FLAG).context("the name is empty")?;
        let credentials = kubernetes_credentials(given);
        let object = tokio::time::timeout(TIMEOUT, ask(machine, credentials, env)).await;
        let object = object.context("the API server does not answer")??;
        let zone = object["metadata"]["labels"][LABEL].as_str().filter(|zone| !zone.is_empty());
        zone.map(str::to_owned).with_context(|| format!("the machine {machine} has no label {LABEL}"))
    };
    found.await.with_context(|| format!("--{FLAG}"))
}

/// The Node object of a machine.
async fn ask(machine: &str, credentials: &Path, env: &ProcessEnv) -> anyhow::Result<Value> {
    let variable = |name: &str| env.get(name).with_context(|| format!("{name} is not set: this is no pod"));
    let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?.to_owned(), variable("KUBERNETES_SERVICE_PORT")?);
    let read = |name: &str| {
        let path = credentials.join(name);
        std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))
    };
    let config = tls::endpoint(&ClientTls { root_ca: Some(read("ca.crt")?), ..ClientTls::default() })?;
    let tls = Some(TlsTarget { config, name: host.clone().try_into()? });
    let address = ServerAddress { host, port: port.parse()?, tls, timeout: TIMEOUT, is_external: false };
    let request = Request::get(format!("/api/v1/nodes/{}", utf8_percent_encode(machine, NON_ALPHANUMERIC)))
        .header(HOST, address.authority())
        .header(AUTHORIZATION, format!("Bearer {}", read("token")?.trim()))
        .body(Body::empty())?;
    let pool = Http1Pool::new(address, CONNECTION);
    let (head, body) = pool.send(request, OPEN).await?.into_parts();
    ensure!(head.status.is_success(), "the API server answers {} for the machine {machine}", head.status);
    let body = body.collect(MAX_ANSWER).await?.context("the answer of the API server is too large")?;
    Ok(serde_json::from_slice(&body)?)
}
