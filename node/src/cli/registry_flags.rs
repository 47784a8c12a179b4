//! Reads the flags of the service registry, which serves clients of ServiceComb and Nacos.

use callboard_config::{AccountsConfig, RegistryConfig};
use callboard_registry_core::accounts::ROOT;
use callboard_registry_core::accounts::password::check_new;
use callboard_types::{GatewayRole, RegistryQuotas};

use super::flag_reader::{FlagReader, addresses};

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
    let flags = &reader.flags.registry;
    if flags.registry_port.len() > 2 {
        reader.reject(
            "registry-port",
            "give one port, or two: the second one is for configuration",
        );
    }
    if flags.nacos_port.len() > 1 {
        reader.reject(
            "nacos-port",
            "give one number: clients also use the port that is 1000 higher",
        );
    }

    let tls = reader.certificate(
        "registry-tls",
        [&flags.registry_tls_cert, &flags.registry_tls_key],
    );
    if !flags.registry_port.is_empty() || !flags.nacos_port.is_empty() {
        reader.reject_blank(&["registry-tls-cert"]);
    } else if tls.is_some() {
        reader.errors.add(
            "--registry-tls-cert",
            "needs --registry-port, too: the port of the HTTP API has --api-tls-cert",
        );
    }

    RegistryConfig {
        ports: flags.registry_port.clone(),
        nacos_ports: flags.nacos_port.first().copied(),
        engine_ports: flags.registry_engine_ports.clone(),
        listen: addresses(&flags.registry_listen_addresses).unwrap_or_default(),
        tls,
        contract: flags.app_contract.clone(),
        app_metadata: flags.app_metadata.iter().cloned().collect(),
        app_port: flags.registry_app_port,
        proxies: flags.registry_proxies.unwrap_or(0),
        accounts: accounts(reader),
        quotas: quotas(reader),
        scope: flags.registry_scope.clone().unwrap_or_default(),
        schemas_editable: flags.registry_editable_schemas.unwrap_or(true),
        calls_instances: flags.registry_call_instances.unwrap_or(true),
        is_configuration_open: flags.registry_open_configuration,
        methods_double_encoded: flags.registry_double_encoding,
        shared_services: flags.registry_shared_services.iter().cloned().collect(),
        instance_properties: flags.registry_instance_properties.iter().cloned().collect(),
    }
}

/// Rejects the flags that would have no effect on an enrolled gateway with this role.
pub fn check_enrolled(reader: &mut FlagReader<'_>, role: GatewayRole) {
    reader.reject_given(
        &FLAGS_OF_STORAGE,
        "an enrolled gateway changes no setting of the registry: give this to the storage nodes",
    );
    match role {
        GatewayRole::Sidecar => {}
        GatewayRole::Ingress => reader.reject_given(
            &FLAGS_FOR_CLIENTS,
            "an enrolled ingress does not serve the registry: give this to a storage node",
        ),
    }
}

fn quotas(reader: &mut FlagReader<'_>) -> RegistryQuotas {
    let mut quotas = RegistryQuotas::default();
    for entry in &reader.flags.registry.registry_quota {
        let (resource, limit) = entry.split_once('=').unwrap_or((entry, ""));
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

/// Reads whether the registry requires a login. Without the flag, the cluster keeps its setting.
fn accounts(reader: &mut FlagReader<'_>) -> AccountsConfig {
    // A blank value asks for accounts: the safe reading of a variable that a script has not filled.
    let flags = &reader.flags.registry;
    if !reader.given.has("registry-accounts") {
        if flags.registry_root_password.is_some() {
            let warning =
                "CALLBOARD_REGISTRY_ROOT_PASSWORD has no effect without --registry-accounts";
            reader.notices.push(format!(
                "{warning}: the registry is open, unless the cluster has accounts already"
            ));
        }
        return AccountsConfig::Unchanged;
    }
    if flags.registry_accounts == Some(false) {
        return AccountsConfig::Off;
    }

    match &flags.registry_root_password {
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

#[cfg(test)]
mod tests {
    use callboard_os::env::ProcessEnv;
    use callboard_os::program_name::ProgramName;

    use super::*;
    use crate::cli::flags::{FLAGS, FlagValues};

    fn is_accepted(flag: &'static str, role: GatewayRole) -> bool {
        let mut flags = FlagValues::default();
        flags.set(flag, "1");
        let env = ProcessEnv::from([("HOME", "/home/u")]);

        let check = |reader: &mut FlagReader<'_>| check_enrolled(reader, role);
        FlagReader::apply(&flags, &env, ProgramName::Callboard, check)
            .1
            .is_empty()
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
