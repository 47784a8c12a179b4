//! Flags about enrolment: the proof with which a gateway gets its certificate, and the proofs that
//! a storage node accepts. Error messages never contain a token.

use std::path::PathBuf;

use callboard_app::caller::INGRESS_APP;
use callboard_config::{Config, EnrolmentConfig, IssuerConfig, NodeRole, ProofSource};
use callboard_network::mtls::token;
use callboard_types::GatewayRole;

use super::flag_reader::FlagReader;
use super::flags::NodeFlags;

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
pub fn enrols(flags: &NodeFlags) -> bool {
    flags.cluster.enrolment_token.is_some() || flags.cluster.service_account_token.is_some()
}

/// Reads how this node enrols. Returns `None` for a full member.
pub fn applicant(reader: &mut FlagReader<'_>) -> Option<EnrolmentConfig> {
    let flags = &reader.flags.cluster;
    let pod_token = flags.service_account_token.clone();
    if !enrols(reader.flags) {
        // The node would silently run without mTLS.
        reader.reject_blank(&["enrolment-token", "service-account-token"]);
    }
    for flag in ["cluster-authority", "enrol-as"] {
        if pod_token.is_none() && reader.given.text(flag).is_some() {
            reader.reject(flag, "has an effect only with --service-account-token");
        }
    }

    match (&flags.enrolment_token, pod_token) {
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
        (None, Some(file)) => pod_applicant(reader, file),
        (Some(_), Some(_)) => {
            let problem = "excludes --service-account-token: leave out one of the two";
            reader.errors.add("--enrolment-token", problem);
            None
        }
    }
}

fn pod_applicant(reader: &mut FlagReader<'_>, file: PathBuf) -> Option<EnrolmentConfig> {
    let flags = &reader.flags.cluster;
    let authority = flags
        .cluster_authority
        .as_deref()
        .and_then(token::decode_authority);
    if authority.is_none() {
        let problem = "--service-account-token needs the key of the cluster, which begins with \
                       callboard-authority-";
        reader.errors.add("--cluster-authority", problem);
    }

    Some(EnrolmentConfig {
        role: flags.enrol_as.unwrap_or(GatewayRole::Sidecar),
        authority: authority?.0,
        proof: ProofSource::ServiceAccountFile(file),
    })
}

/// Reads how this node enrols gateways.
pub fn issuer(reader: &mut FlagReader<'_>) -> IssuerConfig {
    let flags = &reader.flags.cluster;
    let enrols_pods = flags.enrol_pods;
    let ingress_account = flags.enrol_ingress_account.as_deref();
    match ingress_account.map(|account| account.split_once('/')) {
        Some(None | Some(("", _) | (_, ""))) => {
            reader.reject("enrol-ingress-account", "write NAMESPACE/NAME");
        }
        Some(_) if !enrols_pods => reader.reject("enrol-ingress-account", "needs --enrol-pods"),
        Some(_) | None => {}
    }

    // Neither has a default: clusters with one audience could replay each other's tokens.
    let pod_audience = flags.enrol_audience.as_deref().unwrap_or_default();
    let pod_namespaces = flags.enrol_namespaces.clone();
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
        lifetime: flags
            .gateway_certificate_lifetime
            .unwrap_or(IssuerConfig::default().lifetime),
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
        if reader.given.text(flag).is_some() {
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
