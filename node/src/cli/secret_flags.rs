//! Reads the flags about secret stores: the store of Kubernetes, and the stand-in (environment
//! variables or a file) for each store that the node cannot reach.

use callboard_config::secrets::{SecretsConfig, SecretsStandIn};

use super::cluster_flags::kubernetes_access;
use super::flag_reader::FlagReader;

pub fn read(reader: &mut FlagReader<'_>) -> SecretsConfig {
    SecretsConfig {
        kubernetes: kubernetes_access(reader.flags, reader.env),
        is_kubernetes_mode: reader.flags.text("mode") == Some("kubernetes"),
        hides_builtin_store: reader.switch("disable-builtin-k8s-secret-store", false),
        stand_in: reader.flags.text("secrets-from").map(parse_stand_in),
    }
}

/// Reads `env`, `env:PREFIX`, or the path of a file.
fn parse_stand_in(text: &str) -> SecretsStandIn {
    match text.split_once(':').unwrap_or((text, "")) {
        ("env", prefix) => SecretsStandIn::Env {
            prefix: prefix.to_owned(),
        },
        _ => SecretsStandIn::File(text.into()),
    }
}
