//! Reads the flags about the app: its address, protocol, health checks and readiness.

use std::time::Duration;

use callboard_config::readiness::{AppReadiness, ReadinessProbe};
use callboard_config::{AppConfig, AppProtocol, HealthCheck};

use crate::cli::flag_reader::{FlagReader, positive};

/// Returns the app's settings, or `None` without an app port. The other flags are read in either
/// case, so that their errors are reported.
pub(super) fn app(reader: &mut FlagReader<'_>) -> Option<AppConfig> {
    let flags = &reader.flags.app;
    let protocol = app_protocol(reader);
    let health = health(reader);
    let readiness = readiness(reader);
    let queries = |endpoint: &str| {
        !flags
            .disable_init_endpoints
            .iter()
            .any(|name| name == endpoint)
    };

    Some(AppConfig {
        port: flags.app_port.filter(|port| *port > 0)?,
        address: flags
            .app_channel_address
            .as_deref()
            .unwrap_or("127.0.0.1")
            .to_owned(),
        protocol,
        max_concurrency: positive(flags.app_max_concurrency),
        health,
        readiness,
        read_config: queries("config"),
        read_subscriptions: queries("subscribe"),
    })
}

/// Reads the source of the app's readiness. The status of a pod includes all its probes, so it
/// takes precedence.
fn readiness(reader: &mut FlagReader<'_>) -> Option<AppReadiness> {
    let flags = &reader.flags.app;
    if let Some(pod) = &flags.app_readiness_of_pod {
        return Some(AppReadiness::Pod(pod.to_owned()));
    }

    match serde_json::from_str::<Vec<ReadinessProbe>>(flags.app_readiness_probes.as_deref()?) {
        Ok(probes) => (!probes.is_empty()).then_some(AppReadiness::Probes(probes)),
        Err(error) => {
            let problem =
                format!("write a JSON list of probes with httpGet, tcpSocket or grpc ({error})");
            reader.errors.add("--app-readiness-probes", problem);
            None
        }
    }
}

fn app_protocol(reader: &mut FlagReader<'_>) -> AppProtocol {
    let protocol = reader.flags.app.app_protocol.unwrap_or(AppProtocol::Http);
    match (reader.flags.hidden.app_ssl, protocol) {
        (true, AppProtocol::Http | AppProtocol::Https) => AppProtocol::Https,
        (true, AppProtocol::Grpc | AppProtocol::Grpcs) => AppProtocol::Grpcs,
        (true, AppProtocol::H2c) => {
            reader.errors.add(
                "--app-ssl",
                "h2c is HTTP/2 without TLS; write --app-protocol https instead",
            );
            protocol
        }
        (false, _) => protocol,
    }
}

/// Returns the health check, if it is enabled. A number that is not positive means the default.
fn health(reader: &mut FlagReader<'_>) -> Option<HealthCheck> {
    let flags = &reader.flags.app;
    if !flags.enable_app_health_check {
        return None;
    }

    let default = HealthCheck::default();
    let path = flags
        .app_health_check_path
        .as_deref()
        .unwrap_or(&default.path);
    let health = HealthCheck {
        path: format!("/{}", path.strip_prefix('/').unwrap_or(path)),
        interval: positive(flags.app_health_probe_interval)
            .map_or(default.interval, Duration::from_secs),
        timeout: positive(flags.app_health_probe_timeout)
            .map_or(default.timeout, Duration::from_millis),
        threshold: positive(flags.app_health_threshold).map_or(default.threshold, |count: u64| {
            count.try_into().unwrap_or(u32::MAX)
        }),
    };
    if health.timeout > health.interval {
        let problem = format!(
            "longer than the time between probes, which is {} s",
            health.interval.as_secs()
        );
        reader.errors.add(
            format!("--app-health-probe-timeout {}", health.timeout.as_millis()),
            problem,
        );
    }
    Some(health)
}
