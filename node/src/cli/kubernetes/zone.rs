//! `--zone-of-kubernetes-node`: takes the node's zone from a label of its machine.
//!
//! A pod cannot see the labels of its machine, so the node queries the API server once, at its
//! start. If it gets no zone, it does not start: the cluster could otherwise put several replicas
//! into one zone. The kubelet then starts it again.
//!
//! Source: "Well-Known Labels" in the documentation of Kubernetes.

use std::time::Duration;

use anyhow::{Context, ensure};
use callboard_os::env::ProcessEnv;
use callboard_resources::kubernetes_api;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::cli::cluster_flags::kubernetes_access;
use crate::cli::flags::FlagValues;

/// The flag that names the machine.
pub const FLAG: &str = "zone-of-kubernetes-node";
const LABEL: &str = "topology.kubernetes.io/zone";
const TIMEOUT: Duration = Duration::from_secs(20);

/// Fetches the zone of the machine that [`FLAG`] names.
///
/// # Errors
///
/// The API server does not respond or refuses, the machine has no zone, or `--zone` is given, too.
pub async fn find(flags: &FlagValues, env: &ProcessEnv) -> anyhow::Result<String> {
    let lookup = async {
        ensure!(!flags.has("zone"), "leave out --zone");
        let machine = flags.text(FLAG).context("the name is empty")?;
        let access = kubernetes_access(&flags.parse().0, env).context(
            "KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is not set: this is no pod",
        )?;

        let path = format!(
            "/api/v1/nodes/{}",
            utf8_percent_encode(machine, NON_ALPHANUMERIC)
        );
        let object = kubernetes_api::get::<Value>(&access, &path, TIMEOUT).await;
        let object = object.with_context(|| format!("the machine {machine}"))?;

        let zone = object["metadata"]["labels"][LABEL]
            .as_str()
            .filter(|zone| !zone.is_empty());
        zone.map(str::to_owned)
            .with_context(|| format!("the machine {machine} has no label {LABEL}"))
    };
    lookup.await.with_context(|| format!("--{FLAG}"))
}
