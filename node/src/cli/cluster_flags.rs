//! Flags about other nodes: which ones there are, and how they reach this one.
//!
//! Every machine that can reach the peer and gossip ports can connect to them. So these ports are
//! on the loopback address until the user names another machine: by `--join`, by the address that
//! other nodes use, or by the address to listen on. From then on, mTLS is the default.

use std::net::IpAddr;
use std::path::Path;

use callboard_config::secrets::KubernetesAccess;
use callboard_config::{CertificateFiles, MtlsConfig};
use callboard_network::mtls::token;
use callboard_os::env::ProcessEnv;

use super::enrolment_flags;
use super::flag_reader::{FlagReader, addresses};
use super::flags::NodeFlags;
use super::flags::values::without_brackets;
use super::names::is_host;
/// Where the kubelet puts the token of the pod's service account.
pub const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Returns `--kubernetes-credentials`, or its default.
pub fn kubernetes_credentials(flags: &NodeFlags) -> &Path {
    let given = flags.cluster.kubernetes_credentials.as_deref();
    given.unwrap_or(Path::new(SERVICE_ACCOUNT))
}

/// Returns how to reach the API server, or `None` outside a pod.
pub fn kubernetes_access(flags: &NodeFlags, env: &ProcessEnv) -> Option<KubernetesAccess> {
    kubernetes_access_with(kubernetes_credentials(flags), env)
}

/// Returns how to reach the API server with the credentials in this directory, or `None` outside a
/// pod.
pub fn kubernetes_access_with(credentials: &Path, env: &ProcessEnv) -> Option<KubernetesAccess> {
    Some(KubernetesAccess {
        host: env.get("KUBERNETES_SERVICE_HOST")?.to_owned(),
        port: env.get("KUBERNETES_SERVICE_PORT")?.parse().ok()?,
        credentials: credentials.to_owned(),
    })
}

/// Reads `--advertise`, or else `DAPR_HOST_IP`: an address or a name, without a port.
pub fn advertise(reader: &mut FlagReader<'_>) -> Option<String> {
    let (source, host) = match (
        reader.flags.cluster.advertise.as_deref(),
        reader.env.get("DAPR_HOST_IP"),
    ) {
        (Some(value), _) => ("--advertise", value),
        (None, Some(value)) => ("DAPR_HOST_IP", value),
        (None, None) => return None,
    };

    let bare = without_brackets(host);
    let is_wildcard = bare.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    if is_wildcard || !is_host(bare) {
        let problem =
            "not an address that others can use: write this machine's name or IP, without a port";
        reader.errors.add(format!("{source} {host}"), problem);
        return None;
    }
    Some(bare.to_owned())
}

/// Reads the flags for encrypted links. Error messages never contain the token.
pub fn mtls(reader: &mut FlagReader<'_>) -> MtlsConfig {
    let flags = &reader.flags.cluster;
    let token = flags.join_token.as_deref().map(token::decode);
    if let Some(Err(error)) = &token {
        reader.errors.add("--join-token", error.to_string());
    }

    let [certificate, key, authority] =
        [&flags.tls_cert, &flags.tls_key, &flags.tls_ca].map(Option::clone);
    let has_tls_flag = certificate.is_some() || key.is_some() || authority.is_some();
    let files = match (certificate, key, authority) {
        (Some(certificate), Some(key), Some(authority)) => Some(CertificateFiles {
            certificate,
            key,
            authority,
        }),
        _ => None,
    };

    if has_tls_flag && files.is_none() {
        reader.errors.add(
            "--tls-cert, --tls-key, --tls-ca",
            "give all three of them, or none",
        );
    }
    if has_tls_flag && token.is_some() {
        reader.errors.add(
            "--join-token",
            "excludes certificates from files: leave out one of the two",
        );
    }

    let is_decided = has_tls_flag
        || enrolment_flags::enrols(reader.flags)
        || token.is_some()
        || flags.enable_mtls.is_some();
    if !is_decided {
        // The links would silently stay unencrypted.
        reader.reject_blank(&["enable-mtls", "join-token", "tls-cert", "tls-key", "tls-ca"]);
    }

    let permissive = flags.mtls_permissive;
    if permissive && !has_tls_flag && token.is_none() {
        reader.errors.add(
            "--mtls-permissive",
            "needs CALLBOARD_JOIN_TOKEN, the same on all nodes, or --tls-cert",
        );
    }

    MtlsConfig {
        enabled: flags.enable_mtls == Some(true),
        is_implied: false,
        token: token.and_then(Result::ok),
        files,
        permissive,
        enrolment: enrolment_flags::applicant(reader),
        issuer: enrolment_flags::issuer(reader),
    }
}

/// Returns the addresses on which other nodes can connect.
pub fn peer_listen(flags: &NodeFlags, apis: &[IpAddr], advertise: Option<&str>) -> Vec<IpAddr> {
    if let Some(addresses) = addresses(&flags.api.dapr_internal_grpc_listen_address) {
        return addresses;
    }

    if names_other_machine(&flags.cluster.join) || !advertise.is_none_or(is_loopback_host) {
        callboard_config::all_interfaces()
    } else if apis.iter().any(IpAddr::is_loopback) {
        apis.iter().copied().filter(IpAddr::is_loopback).collect()
    } else {
        callboard_config::loopback()
    }
}

/// Whether any of the addresses of `--join` is not a loopback address.
pub fn names_other_machine(join: &[String]) -> bool {
    let mut hosts = join.iter().filter_map(|address| address.rsplit_once(':'));
    hosts.any(|(host, _port)| !is_loopback_host(host))
}

/// Whether this is a loopback address or `localhost`.
pub fn is_loopback_host(host: &str) -> bool {
    let bare = without_brackets(host);
    bare.eq_ignore_ascii_case("localhost")
        || bare.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
