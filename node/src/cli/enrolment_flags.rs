//! Flags about enrolment: the proof with which a gateway gets its certificate, and the proofs that
//! a storage node accepts. Error messages never contain a token.

use std::path::PathBuf;
use std::time::Duration;

use callboard_app::caller::INGRESS_APP;
use callboard_config::{Config, EnrolmentConfig, IssuerConfig, NodeRole, ProofSource};
use callboard_network::mtls::token;
use callboard_types::GatewayRole;

use super::flag_reader::FlagReader;

/// The range of `--gateway-certificate-lifetime`.
const MIN_LIFETIME: Duration = Duration::from_secs(10);
const MAX_LIFETIME: Duration = Duration::from_hours(30 * 24);

/// The flags that only a full member can use.
const MEMBER_FLAGS: [&str; 7] = [
    "join-token",
    "tls-cert",
    "mtls-permissive",
    "bootstrap-expect",
    "enrol-pods",
    "enrol-ingress-account",
    "gateway-certificate-lifetime",
];

/// Whether the flags make this node an enrolled gateway.
pub fn enrols(reader: &FlagReader<'_>) -> bool {
    ["enrolment-token", "service-account-token"]
        .iter()
        .any(|flag| reader.flags.text(flag).is_some())
}

/// Reads how this node enrols. Returns `None` for a full member.
pub fn applicant(reader: &mut FlagReader<'_>) -> Option<EnrolmentConfig> {
    let flags = reader.flags;
    let pod_token = flags.text("service-account-token");
    for flag in ["enrolment-token", "service-account-token"] {
        // A blank value is refused, because the node would silently run without mTLS.
        if !enrols(reader) && flags.is_blank(flag) {
            reader.reject_blank(flag);
        }
    }
    for flag in ["cluster-authority", "enrol-as"] {
        if pod_token.is_none() && flags.text(flag).is_some() {
            reader.reject(flag, "has an effect only with --service-account-token");
        }
    }

    match (flags.text("enrolment-token"), pod_token) {
        (None, None) => None,
        (Some(text), None) => {
            let enrolment = token::decode_enrolment(text);
            if enrolment.is_none() {
                let problem = "not an enrolment token, or only a part of one: `callboard token \
                               --app APP` makes one";
                reader.errors.add("--enrolment-token", problem);
            }
            enrolment
        }
        (None, Some(file)) => pod_applicant(reader, PathBuf::from(file)),
        (Some(_), Some(_)) => {
            let problem = "excludes --service-account-token: leave out one of the two";
            reader.errors.add("--enrolment-token", problem);
            None
        }
    }
}

fn pod_applicant(reader: &mut FlagReader<'_>, file: PathBuf) -> Option<EnrolmentConfig> {
    let role = reader
        .flags
        .text("enrol-as")
        .map_or(Ok(GatewayRole::Sidecar), str::parse);
    if let Err(error) = role {
        reader.reject("enrol-as", &error.to_string());
    }

    let authority = reader
        .flags
        .text("cluster-authority")
        .and_then(token::decode_authority);
    if authority.is_none() {
        let problem = "--service-account-token needs the key of the cluster, which begins with \
                       callboard-authority-";
        reader.errors.add("--cluster-authority", problem);
    }

    Some(EnrolmentConfig {
        role: role.ok()?,
        authority: authority?.0,
        proof: ProofSource::ServiceAccountFile(file),
    })
}

/// Reads how this node enrols gateways.
pub fn issuer(reader: &mut FlagReader<'_>) -> IssuerConfig {
    let defaults = IssuerConfig::default();
    let lifetime = reader.duration("gateway-certificate-lifetime", defaults.lifetime);
    if !(MIN_LIFETIME..=MAX_LIFETIME).contains(&lifetime) {
        reader.reject("gateway-certificate-lifetime", "write 10s to 720h");
    }

    let enrols_pods = reader.switch("enrol-pods", false);
    let ingress_account = reader.flags.text("enrol-ingress-account");
    match ingress_account.map(|account| account.split_once('/')) {
        Some(None | Some(("", _) | (_, ""))) => {
            reader.reject("enrol-ingress-account", "write NAMESPACE/NAME");
        }
        Some(_) if !enrols_pods => reader.reject("enrol-ingress-account", "needs --enrol-pods"),
        Some(_) | None => {}
    }

    // Neither has a default: clusters with one audience could replay each other's tokens.
    let pod_audience = reader.flags.text("enrol-audience").unwrap_or_default();
    let pod_namespaces = reader.flags.list("enrol-namespaces");
    for (flag, is_given) in [
        ("--enrol-audience", !pod_audience.is_empty()),
        ("--enrol-namespaces", !pod_namespaces.is_empty()),
    ] {
        if is_given != enrols_pods {
            let problem = "give it together with --enrol-pods, or neither of the two";
            reader.errors.add(flag, problem);
        }
    }

    IssuerConfig {
        enrols_pods,
        pod_audience: pod_audience.to_owned(),
        pod_namespaces,
        ingress_account: ingress_account.map(str::to_owned),
        lifetime,
    }
}

/// Refuses settings that contradict enrolment.
pub fn check(reader: &mut FlagReader<'_>, config: &Config) {
    if config.mtls.files.is_some() && config.mtls.issuer != IssuerConfig::default() {
        let problem = "a cluster with certificates from files enrols no gateways";
        reader
            .errors
            .add("--enrol-pods, --gateway-certificate-lifetime", problem);
    }
    if config.mtls.issuer.enrols_pods && !config.wants_name_owners {
        let problem =
            "needs --name-owners, which gives each namespace its own part of the registry";
        reader.errors.add("--enrol-pods", problem);
    }
    if config.mtls.enrolment.is_none() {
        return;
    }

    for flag in MEMBER_FLAGS {
        if reader.flags.text(flag).is_some() {
            let problem = "an enrolled gateway has none of the cluster's keys: leave it out";
            reader.errors.add(format!("--{flag}"), problem);
        }
    }
    if config.wants_name_owners {
        let problem = "an enrolled gateway changes no setting of the cluster: give it to the \
                       storage nodes";
        reader.errors.add("--name-owners", problem);
    }
    if config.role != Some(NodeRole::Gateway) {
        reader.reject("role", "an enrolled gateway stores no data");
    }
    if config.join.is_empty() {
        reader.errors.add(
            "--join",
            "a gateway enrols at a storage node: give its address",
        );
    }
    check_role(reader, config);
}

/// Reports the flags for work that other nodes refuse to an enrolled gateway of this role.
fn check_role(reader: &mut FlagReader<'_>, config: &Config) {
    let is_ingress = config.enrolled_role() == Some(GatewayRole::Ingress);

    if is_ingress && config.app.is_some() {
        let problem = "an enrolled ingress serves no app: give the app a sidecar of its own";
        reader.errors.add("--app-port", problem);
    }
    if !is_ingress && config.app_id == INGRESS_APP {
        let problem = "apps would take this sidecar for the ingress: choose another id";
        reader.errors.add("--app-id", problem);
    }
}
