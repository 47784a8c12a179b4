//! Reads the flags for the node's ports, and reports ports that are given twice.
//!
//! The defaults depend on the name of the binary: `callboard`, `dapr` or `daprd`. A fixed port must
//! be free, while a preferred one falls back to any free port.

use callboard_config::{
    AppConfig, Config, HttpConfig, IngressConfig, NodeRole, PortChoice, PortConfig, PortPurpose,
    RegistryConfig,
};
use callboard_os::program_name::ProgramName;

use super::flag_reader::FlagReader;
use super::flags::FLAGS;

/// `daprd` derives the default peer port, to which other nodes connect, from the app id, within
/// this range. [`prefer_join_port`] has the exception.
pub const DAPRD_PEER_PORTS: std::ops::Range<u16> = 47300..49348;

pub fn read(reader: &FlagReader<'_>, app_id: &str, http_config: &HttpConfig) -> PortConfig {
    let api = &reader.flags.api;
    let default = PortConfig::default();
    let for_program = |port: PortChoice| match reader.program {
        ProgramName::Callboard => port,
        // Dapr's launcher takes any free port if none is given, because scripts start several apps
        // in a row.
        ProgramName::Dapr => PortChoice::preferred(0),
        ProgramName::Daprd => PortChoice::fixed(port.number),
    };

    let default_peer = match reader.program {
        ProgramName::Callboard | ProgramName::Dapr => for_program(default.peer),
        ProgramName::Daprd => PortChoice::preferred(daprd_peer_port(app_id)),
    };
    let metrics = api.metrics_port.or(default.metrics.map(for_program));
    let console = match reader.program {
        // The user has chosen Unix sockets, which file permissions protect. A default console port
        // would open the cluster API to all users of the machine.
        _ if http_config.unix_dir.is_some() => None,
        ProgramName::Callboard => default.console,
        // Dapr has no console port, so an app that was written for Dapr may itself use the default
        // number. Take any free port.
        ProgramName::Dapr | ProgramName::Daprd => Some(PortChoice::preferred(0)),
    };
    PortConfig {
        http: api.dapr_http_port.unwrap_or(for_program(default.http)),
        grpc: api.dapr_grpc_port.unwrap_or(for_program(default.grpc)),
        peer: api.dapr_internal_grpc_port.unwrap_or(default_peer),
        metrics: metrics.filter(|_| api.enable_metrics != Some(false)),
        console: api
            .console_port
            .or(console)
            .filter(|_| api.enable_console != Some(false)),
    }
}

/// Gives a `daprd` that other machines may join the peer port that their `--join HOST` assumes.
///
/// On loopback and on a gateway the port still follows from the app id: command lines for Dapr
/// often give 50002 to an app or to another sidecar, which may start later.
pub fn prefer_join_port(reader: &mut FlagReader<'_>, config: &mut Config) {
    if reader.program != ProgramName::Daprd
        || reader.flags.api.dapr_internal_grpc_port.is_some()
        || config.role == Some(NodeRole::Gateway)
        || !config.is_reachable(PortPurpose::Peer)
    {
        return;
    }

    let join_port = PortConfig::default().peer;
    let number = join_port.number.to_string();
    let conflict = FLAGS.iter().find(|flag| {
        flag.name.ends_with("-port") && reader.given.list(flag.name).contains(&number)
    });
    match conflict {
        Some(flag) => reader.notices.push(format!(
            "--{} has port {number}, so other nodes reach this one with --join HOST:{}",
            flag.name, config.ports.peer.number
        )),
        None => config.ports.peer = join_port,
    }
}

/// Finds explicit ports that two APIs, or the node and the app, would share.
pub fn check_conflicts(
    reader: &mut FlagReader<'_>,
    ports: &PortConfig,
    http: &HttpConfig,
    registry: &RegistryConfig,
    ingress: &IngressConfig,
    app: Option<&AppConfig>,
) {
    let mut taken: Vec<(&str, u16)> = Vec::new();
    let public = http
        .public
        .first()
        .map(|addr| PortChoice::fixed(addr.port()));
    let configured = [
        ("dapr-http-port", Some(ports.http)),
        ("dapr-grpc-port", Some(ports.grpc)),
        ("dapr-internal-grpc-port", Some(ports.peer)),
        ("metrics-port", ports.metrics),
        ("console-port", ports.console),
        ("dapr-public-port", public),
        ("registry-port", registry.ports.first().copied()),
        ("registry-port", registry.ports.get(1).copied()),
        ("nacos-port", registry.nacos_ports.map(|[http, _]| http)),
        ("nacos-port", registry.nacos_ports.map(|[_, grpc]| grpc)),
        ("registry-app-port", registry.app_port),
        ("ingress-port", ingress.port),
        ("ingress-port", ingress.tls_port),
    ];

    for (flag, port) in configured {
        let Some(PortChoice {
            number,
            explicit: true,
        }) = port
        else {
            continue;
        };

        if app.is_some_and(|app| app.port == number) {
            reader.errors.add(
                format!("--app-port {number}"),
                format!("the same as --{flag}; the app and the node need different ports"),
            );
        }
        if let Some((other, _)) = taken.iter().find(|(_, taken)| *taken == number) {
            reader.errors.add(
                format!("--{flag} {number}"),
                format!("the same as --{other}; give another port"),
            );
        }
        taken.push((flag, number));
    }
}

/// Returns a port that only depends on the app id and not on other processes. The hash is FNV-1a
/// with 32 bits.
fn daprd_peer_port(app_id: &str) -> u16 {
    let hash = app_id.bytes().fold(0x811c_9dc5_u32, |hash, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    });
    let span = u32::from(DAPRD_PEER_PORTS.end - DAPRD_PEER_PORTS.start);
    DAPRD_PEER_PORTS.start + u16::try_from(hash % span).unwrap_or(0)
}
