//! Reads the flags about the app: its address, protocol, health checks and readiness.

use std::time::Duration;

use callboard_config::readiness::{AppReadiness, ReadinessProbe};
use callboard_config::{AppConfig, AppProtocol, HealthCheck};

use crate::cli::flag_reader::FlagReader;

/// Returns the app's settings, or `None` without an app port. The other flags are read in either
/// case, so that their errors are reported.
pub(super) fn app(reader: &mut FlagReader<'_>) -> Option<AppConfig> {
    let port = match reader.flags.text("app-port").map(str::parse::<i64>) {
        None => None,
        Some(Ok(port)) if port <= 0 => None,
        Some(Ok(port)) if u16::try_from(port).is_ok() => u16::try_from(port).ok(),
        Some(_) => {
            reader.reject("app-port", "not a port: give a number from 1 to 65535");
            None
        }
    };

    let protocol = app_protocol(reader);
    let health = health(reader);
    let readiness = readiness(reader);
    let (read_config, read_subscriptions) = init_endpoints(reader);
    let max_concurrency = usize::try_from(reader.number::<i64>("app-max-concurrency", -1))
        .ok()
        .filter(|max| *max > 0);
    let address = reader
        .flags
        .text("app-channel-address")
        .unwrap_or("127.0.0.1")
        .to_owned();

    port.map(|port| AppConfig {
        port,
        address,
        protocol,
        max_concurrency,
        health,
        readiness,
        read_config,
        read_subscriptions,
    })
}

/// Reads the source of the app's readiness. The status of a pod includes all its probes, so it
/// takes precedence.
fn readiness(reader: &mut FlagReader<'_>) -> Option<AppReadiness> {
    if let Some(pod) = reader.flags.text("app-readiness-of-pod") {
        return Some(AppReadiness::Pod(pod.to_owned()));
    }

    match serde_json::from_str::<Vec<ReadinessProbe>>(reader.flags.text("app-readiness-probes")?) {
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
    let tls = reader.switch("app-ssl", false);
    let protocol = match reader
        .flags
        .text("app-protocol")
        .map(str::to_ascii_lowercase)
        .as_deref()
    {
        None | Some("http") => AppProtocol::Http,
        Some("https") => AppProtocol::Https,
        Some("h2c") => AppProtocol::H2c,
        Some("grpc") => AppProtocol::Grpc,
        Some("grpcs") => AppProtocol::Grpcs,
        Some(_) => {
            reader.reject("app-protocol", "write http, https, h2c, grpc or grpcs");
            AppProtocol::Http
        }
    };

    match (tls, protocol) {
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
    let default = HealthCheck::default();
    let interval_seconds: i64 = reader.number("app-health-probe-interval", 0);
    let timeout_millis: i64 = reader.number("app-health-probe-timeout", 0);
    let threshold: i64 = reader.number("app-health-threshold", 0);
    let path = reader
        .flags
        .text("app-health-check-path")
        .unwrap_or(&default.path);
    let path = if path.starts_with('/') {
        path.to_owned()
    } else {
        format!("/{path}")
    };

    let positive = |n: i64| u64::try_from(n).ok().filter(|n| *n > 0);
    let health = HealthCheck {
        path,
        interval: positive(interval_seconds).map_or(default.interval, Duration::from_secs),
        timeout: positive(timeout_millis).map_or(default.timeout, Duration::from_millis),
        threshold: positive(threshold)
            .map_or(default.threshold, |n| u32::try_from(n).unwrap_or(u32::MAX)),
    };

    if !reader.switch("enable-app-health-check", false) {
        return None;
    }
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

/// Whether the node queries the app for its configuration, and for its subscriptions.
fn init_endpoints(reader: &mut FlagReader<'_>) -> (bool, bool) {
    let mut read_config = true;
    let mut read_subscriptions = true;
    for endpoint in reader.flags.list("disable-init-endpoints") {
        match endpoint.as_str() {
            "config" => read_config = false,
            "subscribe" => read_subscriptions = false,
            other => {
                reader.errors.add(
                    format!("--disable-init-endpoints {other}"),
                    "write config or subscribe",
                );
            }
        }
    }
    (read_config, read_subscriptions)
}
