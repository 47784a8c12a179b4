//! Reads the flags of the service registry, which serves clients of ServiceComb and Nacos.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use callboard_config::{AccountsConfig, NodeRole, PortChoice, RegistryConfig, RegistryScope};
use callboard_registry_core::accounts::ROOT;
use callboard_registry_core::accounts::password::check_new;
use callboard_registry_core::v4::validate;
use callboard_types::{GatewayRole, RegistryQuotas};

use super::flag_reader::FlagReader;

/// `--registry-port` takes one port for services, and optionally one for configuration.
const MAX_PORTS: usize = 2;
/// Clients of Nacos add this to the port in their settings, and speak gRPC there.
const NACOS_GRPC_OFFSET: u16 = 1_000;

/// The flags that apply only at nodes that lead the registry or run its catalogue.
const FLAGS_OF_STORAGE: [&str; 8] = [
    "registry-accounts",
    "registry-root-password",
    "registry-quota",
    "registry-engine-ports",
    "registry-editable-schemas",
    "registry-instance-properties",
    "registry-double-encoding",
    "registry-call-instances",
];
/// The flags that apply only at nodes that serve clients of the registry.
const FLAGS_FOR_CLIENTS: [&str; 4] = [
    "registry-port",
    "nacos-port",
    "registry-open-configuration",
    "registry-shared-services",
];

pub fn read(reader: &mut FlagReader<'_>) -> RegistryConfig {
    let mut ports = Vec::new();
    for port in reader.flags.list("registry-port") {
        match port.parse::<u16>() {
            Ok(0) => ports.push(PortChoice::preferred(0)),
            Ok(number) => ports.push(PortChoice::fixed(number)),
            Err(_) => reader.reject(
                "registry-port",
                "not a port: give a number from 1 to 65535, or 0 for any free one",
            ),
        }
    }
    if ports.len() > MAX_PORTS {
        reader.reject(
            "registry-port",
            "give one port, or two: the second one is for configuration",
        );
    }

    let nacos_ports = nacos_ports(reader);
    let has_ports = !ports.is_empty() || nacos_ports.is_some();
    let app_port = reader.port("registry-app-port");
    let tls = reader.certificate("registry-tls-cert", "registry-tls-key");
    let contract = reader.flags.text("app-contract").map(PathBuf::from);

    if tls.is_some() && !has_ports {
        reader.errors.add(
            "--registry-tls-cert",
            "needs --registry-port, too: the port of the HTTP API has --api-tls-cert",
        );
    } else if reader.flags.is_blank("registry-tls-cert") && has_ports {
        reader.reject_blank("registry-tls-cert");
    }
    if let Some(missing) = contract.as_ref().filter(|file| !file.is_file()) {
        reader.errors.add(
            format!("--app-contract {}", missing.display()),
            "there is no such file",
        );
    }

    RegistryConfig {
        ports,
        nacos_ports,
        engine_ports: engine_ports(reader),
        listen: reader
            .addresses("registry-listen-addresses")
            .unwrap_or_default(),
        tls,
        contract,
        app_metadata: properties(reader, "app-metadata"),
        app_port,
        proxies: reader.number("registry-proxies", 0),
        accounts: accounts(reader),
        quotas: quotas(reader),
        scope: scope(reader),
        schemas_editable: reader.switch("registry-editable-schemas", true),
        calls_instances: reader.switch("registry-call-instances", true),
        is_configuration_open: reader.switch("registry-open-configuration", false),
        methods_double_encoded: reader.switch("registry-double-encoding", false),
        shared_services: reader
            .flags
            .list("registry-shared-services")
            .into_iter()
            .collect(),
        instance_properties: properties(reader, "registry-instance-properties"),
    }
}

/// Rejects the flags that would have no effect on an enrolled gateway with this role.
pub fn check_enrolled(reader: &mut FlagReader<'_>, role: GatewayRole) {
    let mut reject_all = |flags: &[&str], problem: &str| {
        for flag in flags.iter().filter(|flag| reader.flags.has(flag)) {
            // The value is left out, because it may be a password.
            reader.errors.add(format!("--{flag}"), problem);
        }
    };

    reject_all(
        &FLAGS_OF_STORAGE,
        "an enrolled gateway changes no setting of the registry: give this to the storage nodes",
    );
    match role {
        GatewayRole::Sidecar => {}
        GatewayRole::Ingress => reject_all(
            &FLAGS_FOR_CLIENTS,
            "an enrolled ingress does not serve the registry: give this to a storage node",
        ),
    }
}

/// Reads `--registry-engine-ports`, which has the form `FIRST-LAST`.
fn engine_ports(reader: &mut FlagReader<'_>) -> Option<RangeInclusive<u16>> {
    let bounds = reader.flags.text("registry-engine-ports")?.split_once('-');
    let ports =
        bounds.and_then(|(first, last)| Some(first.parse::<u16>().ok()?..=last.parse().ok()?));
    let ports = ports.filter(|ports| !ports.is_empty() && !ports.contains(&0));
    if ports.is_none() {
        reader.reject(
            "registry-engine-ports",
            "write the first and the last port, such as 30200-30399",
        );
    }
    ports
}

/// Reads `--nacos-port`, and returns the HTTP port and the gRPC port that follows from it.
fn nacos_ports(reader: &mut FlagReader<'_>) -> Option<[PortChoice; 2]> {
    let values = reader.flags.list("nacos-port");
    let http = values
        .first()?
        .parse::<u16>()
        .ok()
        .filter(|port| *port > 0 && values.len() == 1);
    let ports = http
        .and_then(|http| Some([http, http.checked_add(NACOS_GRPC_OFFSET)?].map(PortChoice::fixed)));

    if ports.is_none() {
        reader.reject(
            "nacos-port",
            "give one number from 1 to 64535: clients also use the port that is 1000 higher",
        );
    }
    ports
}

fn quotas(reader: &mut FlagReader<'_>) -> RegistryQuotas {
    let mut quotas = RegistryQuotas::default();
    for entry in reader.flags.list("registry-quota") {
        let (resource, limit) = entry.split_once('=').unwrap_or((&entry, ""));
        let quota = match resource {
            "services" => &mut quotas.services,
            "instances" => &mut quotas.instances,
            "schemas" => &mut quotas.schemas,
            "tags" => &mut quotas.tags,
            "rules" => &mut quotas.rules,
            "accounts" => &mut quotas.accounts,
            "roles" => &mut quotas.roles,
            "engines" => &mut quotas.engines,
            "configuration-values" => &mut quotas.key_values,
            "idle-versions" => &mut quotas.idle_versions,
            _ => {
                reader.errors.add(
                    format!("--registry-quota {entry}"),
                    "write for example services=1000",
                );
                continue;
            }
        };

        match limit.parse() {
            Ok(limit) => *quota = limit,
            Err(_) => reader.errors.add(
                format!("--registry-quota {entry}"),
                "write a number behind the =",
            ),
        }
    }
    quotas
}

/// Reads a flag whose values have the form `NAME=VALUE`.
fn properties(reader: &mut FlagReader<'_>, flag: &'static str) -> BTreeMap<String, String> {
    let mut properties = BTreeMap::new();
    for entry in reader.flags.list(flag) {
        match entry.split_once('=') {
            Some((name, value)) if !name.is_empty() => {
                properties.insert(name.to_owned(), value.to_owned());
            }
            Some(_) | None => {
                reader
                    .errors
                    .add(format!("--{flag} {entry}"), "write NAME=VALUE");
            }
        }
    }
    properties
}

fn scope(reader: &mut FlagReader<'_>) -> RegistryScope {
    let Some(text) = reader.flags.text("registry-scope") else {
        return RegistryScope::default();
    };

    let parts: Vec<String> = text.split('/').map(str::to_owned).collect();
    match <[String; 4]>::try_from(parts) {
        Ok([domain, project, application, environment])
            if !domain.is_empty()
                && !project.is_empty()
                && !application.is_empty()
                && validate::environment(&environment).is_ok() =>
        {
            RegistryScope {
                domain,
                project,
                application,
                environment,
            }
        }
        Ok(_) | Err(_) => {
            let form = "write domain/project/application/environment; the last is empty, \
                        development, testing, acceptance or production";
            reader.reject("registry-scope", form);
            RegistryScope::default()
        }
    }
}

/// Reads whether the registry requires a login. Without the flag, the cluster keeps its setting.
fn accounts(reader: &mut FlagReader<'_>) -> AccountsConfig {
    if !reader.flags.has("registry-accounts") {
        if reader.flags.has("registry-root-password") {
            let warning =
                "CALLBOARD_REGISTRY_ROOT_PASSWORD has no effect without --registry-accounts";
            reader.notices.push(format!(
                "{warning}: the registry is open, unless the cluster has accounts already"
            ));
        }
        return AccountsConfig::Unchanged;
    }
    if !reader.switch("registry-accounts", true) {
        return AccountsConfig::Off;
    }

    match reader.flags.text("registry-root-password") {
        Some(password) => {
            if check_new(ROOT, password).is_err() {
                let problem = "too weak: 8 to 32 characters, among them a capital, a small \
                     letter, a digit and another sign";
                reader
                    .errors
                    .add("CALLBOARD_REGISTRY_ROOT_PASSWORD", problem);
            }
            AccountsConfig::On {
                root_password: password.to_owned(),
            }
        }
        None => {
            let problem =
                "give the password of the account root in CALLBOARD_REGISTRY_ROOT_PASSWORD";
            reader.errors.add("--registry-accounts", problem);
            AccountsConfig::Unchanged
        }
    }
}

/// Returns the default role: a node that serves the registry's ports holds data, unless it is
/// ephemeral.
pub fn default_role(reader: &mut FlagReader<'_>, registry: &RegistryConfig) -> Option<NodeRole> {
    let holds_data = registry.has_own_ports() && !reader.switch("ephemeral", false);
    holds_data.then_some(NodeRole::Storage)
}

#[cfg(test)]
mod tests {
    use callboard_os::env::ProcessEnv;
    use callboard_os::program_name::ProgramName;

    use super::*;
    use crate::cli::flags::{FLAGS, FlagValues};

    fn is_accepted(flag: &'static str, role: GatewayRole) -> bool {
        let mut flags = FlagValues::default();
        flags.set(flag, "false");
        let env = ProcessEnv::from([("HOME", "/home/u")]);

        let mut reader = FlagReader::new(&flags, &env, ProgramName::Callboard);
        check_enrolled(&mut reader, role);
        reader.errors.is_empty()
    }

    #[test]
    fn an_enrolled_gateway_refuses_flags_that_would_have_no_effect() {
        assert!(!is_accepted("registry-accounts", GatewayRole::Sidecar));
        assert!(!is_accepted("registry-quota", GatewayRole::Ingress));
        assert!(!is_accepted("nacos-port", GatewayRole::Ingress));
        assert!(is_accepted("nacos-port", GatewayRole::Sidecar));

        for name in FLAGS_OF_STORAGE.into_iter().chain(FLAGS_FOR_CLIENTS) {
            assert!(FLAGS.iter().any(|flag| flag.name == name), "{name}");
        }
    }
}
