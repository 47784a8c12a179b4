//! Flags about other nodes: which ones there are, and how they reach this one.
//!
//! Every machine that can reach the peer and gossip ports can connect to them. So these ports are
//! on the loopback address until the user names another machine: by `--join`, by the address that
//! other nodes use, or by the address to listen on. From then on, mTLS is the default.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use callboard_config::secrets::KubernetesAccess;
use callboard_config::{CertificateFiles, MtlsConfig, NodeRole, PortConfig};
use callboard_network::mtls::token;
use callboard_os::env::ProcessEnv;

use super::enrolment_flags;
use super::flag_reader::FlagReader;
use super::flags::FlagValues;

/// The maximum number of nodes that bootstrap a cluster together.
const MAX_BOOTSTRAP_EXPECT: u32 = 63;
/// The longest host name that a resolver accepts.
const MAX_HOST_LEN: usize = 253;
/// Where the kubelet puts the token of the pod's service account.
pub const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Returns `--kubernetes-credentials`, or its default.
pub fn kubernetes_credentials(flags: &FlagValues) -> &Path {
    Path::new(
        flags
            .text("kubernetes-credentials")
            .unwrap_or(SERVICE_ACCOUNT),
    )
}

/// Returns how to reach the API server, or `None` outside a pod.
pub fn kubernetes_access(flags: &FlagValues, env: &ProcessEnv) -> Option<KubernetesAccess> {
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

/// Reads `--join`, and adds the default port to addresses without one.
pub fn join(reader: &mut FlagReader<'_>) -> Vec<String> {
    let port = PortConfig::default().peer.number;
    let mut join = Vec::new();
    for value in reader.flags.list("join") {
        let (host, with_port) = match (value.parse::<SocketAddr>(), value.parse::<IpAddr>()) {
            (Ok(address), _) => (address.ip().to_string(), value.clone()),
            (_, Ok(ip)) => (ip.to_string(), SocketAddr::new(ip, port).to_string()),
            (Err(_), Err(_)) => match value.rsplit_once(':') {
                Some((host, number)) if number.parse::<u16>().is_ok_and(|number| number > 0) => {
                    (host.to_owned(), value.clone())
                }
                // The port is invalid. An empty host is refused below.
                Some(_) => (String::new(), String::new()),
                None => (value.clone(), format!("{value}:{port}")),
            },
        };

        if is_host(&host) {
            join.push(with_port);
        } else {
            reader.errors.add(
                format!("--join {value}"),
                "not an address: write host:port, several with commas",
            );
        }
    }
    join
}

/// Reads `--advertise`, or else `DAPR_HOST_IP`: an address or a name, without a port.
pub fn advertise(reader: &mut FlagReader<'_>) -> Option<String> {
    let (source, host) = match (
        reader.flags.text("advertise"),
        reader.env.get("DAPR_HOST_IP"),
    ) {
        (Some(value), _) => ("--advertise", value),
        (None, Some(value)) => ("DAPR_HOST_IP", value),
        (None, None) => return None,
    };

    let bare = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
        .unwrap_or(host);
    let is_wildcard = bare.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    if is_wildcard || !is_host(bare) {
        let problem =
            "not an address that others can use: write this machine's name or IP, without a port";
        reader.errors.add(format!("{source} {host}"), problem);
        return None;
    }
    Some(bare.to_owned())
}

/// Reads `--bootstrap-expect`.
pub fn bootstrap_expect(reader: &mut FlagReader<'_>, role: Option<NodeRole>) -> u32 {
    let expect = reader.number("bootstrap-expect", 1);
    if !(1..=MAX_BOOTSTRAP_EXPECT).contains(&expect) {
        reader.reject(
            "bootstrap-expect",
            &format!("give the number of nodes that start together, 1 to {MAX_BOOTSTRAP_EXPECT}"),
        );
    }
    if expect > 1 && role == Some(NodeRole::Gateway) {
        reader.reject(
            "bootstrap-expect",
            "the cluster is formed by nodes that hold data; --role gateway only joins one",
        );
    }
    expect
}

/// Reads the flags for encrypted links. Error messages never contain the token.
pub fn mtls(reader: &mut FlagReader<'_>) -> MtlsConfig {
    let token = reader.flags.text("join-token").map(token::decode);
    if let Some(Err(error)) = &token {
        reader.errors.add("--join-token", error.to_string());
    }

    let [certificate, key, authority] =
        ["tls-cert", "tls-key", "tls-ca"].map(|flag| reader.flags.text(flag).map(PathBuf::from));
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
        || enrolment_flags::enrols(reader)
        || token.is_some()
        || reader.flags.text("enable-mtls").is_some();
    for flag in ["enable-mtls", "join-token", "tls-cert", "tls-key", "tls-ca"] {
        // A blank value is refused, because the links would silently stay unencrypted.
        if !is_decided && reader.flags.is_blank(flag) {
            reader.reject_blank(flag);
        }
    }

    let permissive = reader.switch("mtls-permissive", false);
    if permissive && !has_tls_flag && token.is_none() {
        reader.errors.add(
            "--mtls-permissive",
            "needs CALLBOARD_JOIN_TOKEN, the same on all nodes, or --tls-cert",
        );
    }

    MtlsConfig {
        enabled: reader.switch("enable-mtls", false),
        is_implied: false,
        token: token.and_then(Result::ok),
        files,
        permissive,
        enrolment: enrolment_flags::applicant(reader),
        issuer: enrolment_flags::issuer(reader),
    }
}

/// Returns the addresses on which other nodes can connect.
pub fn peer_listen(
    reader: &mut FlagReader<'_>,
    apis: &[IpAddr],
    join: &[String],
    advertise: Option<&str>,
) -> Vec<IpAddr> {
    if let Some(addresses) = reader.addresses("dapr-internal-grpc-listen-address") {
        return addresses;
    }

    if names_other_machine(join) || !advertise.is_none_or(is_loopback_host) {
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

/// Whether this is an IP address or could be a host name.
fn is_host(text: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    text.parse::<IpAddr>().is_ok()
        || (!text.is_empty() && text.len() <= MAX_HOST_LEN && text.chars().all(plain))
}

/// Whether this is a loopback address or `localhost`.
pub fn is_loopback_host(host: &str) -> bool {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    bare.eq_ignore_ascii_case("localhost")
        || bare.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
