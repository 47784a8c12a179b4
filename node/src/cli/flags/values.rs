//! The rules for single values of flags. An error says what to write instead.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use callboard_config::secrets::SecretsStandIn;
use callboard_config::{AppProtocol, NodeRole, PortChoice, PortConfig, ReadMode, RegistryScope};
use callboard_ingress_core::routing::plain_route;
use callboard_registry_core::v4::validate;
use callboard_util::parse::duration::parse_go_duration;
use callboard_util::parse::quantity;
use ipnet::IpNet;

use crate::cli::log_plan::LogDestination;
use crate::cli::logging::{LogFormat, LogLevel};
use crate::cli::names::{MAX_NAME_BYTES, is_host, path_safe};

type Parsed<T> = Result<T, String>;

/// The IP addresses that one word stands for: `localhost` has two.
pub type ListenAddress = Vec<IpAddr>;
/// The port for HTTP, and that for gRPC.
pub type NacosPorts = [PortChoice; 2];
/// The two sides of a `=`.
pub type Pair = (String, String);
/// A size in bytes. `None` stands for `-1`, by which Dapr's command lines ask for the default.
pub type SizeOrDefault = Option<u64>;

/// Returns the value if there is one, or else the advice.
fn or_advice<T>(value: Option<T>, advice: &str) -> Parsed<T> {
    value.ok_or_else(|| advice.to_owned())
}

/// Parses a boolean like Go's `strconv.ParseBool`.
pub fn switch(text: &str) -> Parsed<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("write true or false".into()),
    }
}

pub fn number<T: FromStr>(text: &str) -> Parsed<T> {
    or_advice(text.parse().ok(), "not a number this flag can take")
}

pub fn number_in<T>(range: RangeInclusive<T>) -> impl Fn(&str) -> Parsed<T> + Clone
where
    T: FromStr + PartialOrd + Display + Clone,
{
    move |text| {
        let advice = format!("give a number from {} to {}", range.start(), range.end());
        or_advice(
            Some(number(text)?).filter(|number| range.contains(number)),
            &advice,
        )
    }
}

pub fn size(text: &str) -> Parsed<u64> {
    let bytes = quantity::parse(text).ok().filter(|bytes| *bytes > 0);
    or_advice(bytes, "not a size: write for example 4Mi or 500k")
}

/// A smaller size is likely a wrong unit. Partitions would split irreversibly, a receiver would give
/// up a transfer, or RocksDB would flush after every few writes.
pub fn size_from(mebibytes: u64) -> impl Fn(&str) -> Parsed<u64> + Clone {
    move |text| {
        let bytes = Some(size(text)?).filter(|bytes| *bytes >= mebibytes << 20);
        or_advice(bytes, &format!("must be {mebibytes}Mi or more"))
    }
}

pub fn size_or_default(text: &str) -> Parsed<SizeOrDefault> {
    (text != "-1").then(|| size(text)).transpose()
}

pub fn duration(text: &str) -> Parsed<Duration> {
    or_advice(
        parse_go_duration(text).ok(),
        "not a duration: write for example 10s or 1m30s",
    )
}

fn duration_in(text: &str, range: RangeInclusive<Duration>, advice: &str) -> Parsed<Duration> {
    or_advice(
        Some(duration(text)?).filter(|duration| range.contains(duration)),
        advice,
    )
}

pub fn positive_duration(text: &str) -> Parsed<Duration> {
    duration_in(
        text,
        Duration::from_nanos(1)..=Duration::MAX,
        "must be longer than 0s",
    )
}

pub fn backup_period(text: &str) -> Parsed<Duration> {
    duration_in(
        text,
        Duration::from_secs(1)..=Duration::MAX,
        "too short: give at least 1s",
    )
}

pub fn certificate_lifetime(text: &str) -> Parsed<Duration> {
    duration_in(
        text,
        Duration::from_secs(10)..=Duration::from_hours(720),
        "write 10s to 720h",
    )
}

/// A name that becomes part of a path.
pub fn name(text: &str) -> Parsed<String> {
    let advice = format!(
        "not a name: letters, digits, '-', '_' and '.', not starting with '.', at most \
         {MAX_NAME_BYTES} bytes"
    );
    or_advice(Some(path_safe(text)).filter(|safe| safe == text), &advice)
}

/// The name of a Component or an app.
pub fn resource_name(text: &str) -> Parsed<String> {
    let is_plain = text
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    let advice = "write names of letters, digits, `-`, `_` and `.`, with commas between";
    or_advice(is_plain.then(|| text.to_owned()), advice)
}

pub fn pair(text: &str) -> Parsed<Pair> {
    let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
    or_advice(
        pair.map(|(name, value)| (name.into(), value.into())),
        "write NAME=VALUE",
    )
}

pub fn existing_path(text: &str) -> Parsed<PathBuf> {
    or_advice(
        Some(PathBuf::from(text)).filter(|path| path.exists()),
        "there is no such file or folder",
    )
}

pub fn existing_file(text: &str) -> Parsed<PathBuf> {
    or_advice(
        Some(PathBuf::from(text)).filter(|path| path.is_file()),
        "there is no such file",
    )
}

/// `-1` and `0` mean any free port.
pub fn port(text: &str) -> Parsed<PortChoice> {
    match text.parse() {
        Ok(number @ 1..) => Ok(PortChoice::fixed(number)),
        Err(_) if text != "-1" => {
            Err("not a port: give a number from 1 to 65535, or 0 for any free one".into())
        }
        Ok(0) | Err(_) => Ok(PortChoice::preferred(0)),
    }
}

/// 0 means that the app has no port. As in Dapr, so does a negative number.
pub fn app_port(text: &str) -> Parsed<u16> {
    let port = text
        .parse::<i64>()
        .ok()
        .and_then(|port| port.max(0).try_into().ok());
    or_advice(port, "not a port: give a number from 1 to 65535")
}

pub fn nacos_ports(text: &str) -> Parsed<NacosPorts> {
    /// Clients of Nacos add this to the port in their settings, and speak gRPC there.
    const GRPC_OFFSET: u16 = 1_000;
    let http = text.parse::<u16>().ok().filter(|port| *port > 0);
    let ports = http.and_then(|http| Some([http, http.checked_add(GRPC_OFFSET)?]));
    let advice = "give one number from 1 to 64535: clients also use the port that is 1000 higher";
    or_advice(ports.map(|ports| ports.map(PortChoice::fixed)), advice)
}

pub fn port_range(text: &str) -> Parsed<RangeInclusive<u16>> {
    let ports = text
        .split_once('-')
        .and_then(|(first, last)| Some(first.parse::<u16>().ok()?..=last.parse().ok()?))
        .filter(|ports| !ports.is_empty() && !ports.contains(&0));
    or_advice(
        ports,
        "write the first and the last port, such as 30200-30399",
    )
}

/// Removes the brackets around an IPv6 address.
pub fn without_brackets(host: &str) -> &str {
    let inner = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    inner.unwrap_or(host)
}

pub fn listen_address(text: &str) -> Parsed<ListenAddress> {
    if text.eq_ignore_ascii_case("localhost") {
        return Ok(callboard_config::loopback());
    }
    let ip = without_brackets(text).parse().ok();
    or_advice(
        ip.map(|ip| vec![ip]),
        "not an IP address: write for example 127.0.0.1",
    )
}

/// The address of another node. Without a port, it gets the default one.
pub fn peer_address(text: &str) -> Parsed<String> {
    let port = PortConfig::default().peer.number;
    let address = if text.parse::<SocketAddr>().is_ok() {
        Some(text.to_owned())
    } else if let Ok(ip) = text.parse() {
        Some(SocketAddr::new(ip, port).to_string())
    } else if let Some((host, number)) = text.rsplit_once(':') {
        (is_host(host) && matches!(number.parse::<u16>(), Ok(1..))).then(|| text.to_owned())
    } else {
        is_host(text).then(|| format!("{text}:{port}"))
    };
    or_advice(
        address,
        "not an address: write host:port, several with commas",
    )
}

/// A single address counts as a network of one.
pub fn network(text: &str) -> Parsed<IpNet> {
    let network = text
        .parse()
        .or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    or_advice(network.ok(), "write 10.0.0.7 or 10.0.0.0/8")
}

/// A path of the ingress, and its target.
pub fn route(text: &str) -> Parsed<Pair> {
    let (path, target) = text.split_once('=').unwrap_or((text, ""));
    if !path.contains(['/', '.']) {
        return Err(format!("write /{path}, or a whole host name"));
    }
    plain_route(path, target).map_err(|error| error.to_string())?;
    Ok((path.to_owned(), target.to_owned()))
}

pub fn app_protocol(text: &str) -> Parsed<AppProtocol> {
    match &*text.to_ascii_lowercase() {
        "http" => Ok(AppProtocol::Http),
        "https" => Ok(AppProtocol::Https),
        "h2c" => Ok(AppProtocol::H2c),
        "grpc" => Ok(AppProtocol::Grpc),
        "grpcs" => Ok(AppProtocol::Grpcs),
        _ => Err("write http, https, h2c, grpc or grpcs".into()),
    }
}

pub fn init_endpoint(text: &str) -> Parsed<String> {
    or_advice(
        matches!(text, "config" | "subscribe").then(|| text.to_owned()),
        "write config or subscribe",
    )
}

pub fn role(text: &str) -> Parsed<NodeRole> {
    match text {
        "storage" => Ok(NodeRole::Storage),
        "gateway" => Ok(NodeRole::Gateway),
        _ => Err("write storage or gateway".into()),
    }
}

pub fn bootstrap_expect(text: &str) -> Parsed<u32> {
    let count = Some(number(text)?).filter(|count| (1..=63).contains(count));
    or_advice(
        count,
        "give the number of nodes that start together, 1 to 63",
    )
}

pub fn replicas(text: &str) -> Parsed<u32> {
    let count = Some(number(text)?).filter(|count| matches!(count, 1 | 3 | 5 | 7));
    or_advice(
        count,
        "give an odd number from 1 to 7, so that a majority is clear",
    )
}

pub fn read_mode(text: &str) -> Parsed<ReadMode> {
    match text {
        "lease" => Ok(ReadMode::Lease),
        "index" => Ok(ReadMode::Index),
        _ => Err("write lease or index".into()),
    }
}

/// `env`, `env:PREFIX`, or the path of a file.
pub fn stand_in(text: &str) -> Parsed<SecretsStandIn> {
    Ok(match text.split_once(':').unwrap_or((text, "")) {
        ("env", prefix) => SecretsStandIn::Env {
            prefix: prefix.to_owned(),
        },
        _ => SecretsStandIn::File(text.into()),
    })
}

pub fn registry_scope(text: &str) -> Parsed<RegistryScope> {
    match text.split('/').collect::<Vec<_>>()[..] {
        [domain, project, application, environment]
            if ![domain, project, application].contains(&"")
                && validate::environment(environment).is_ok() =>
        {
            Ok(RegistryScope {
                domain: domain.to_owned(),
                project: project.to_owned(),
                application: application.to_owned(),
                environment: environment.to_owned(),
            })
        }
        _ => Err(
            "write domain/project/application/environment; the last is empty, development, \
                  testing, acceptance or production"
                .into(),
        ),
    }
}

pub fn log_level(text: &str) -> Parsed<LogLevel> {
    match &*text.to_ascii_lowercase() {
        "trace" | "debug" => Ok(LogLevel::Debug),
        "info" => Ok(LogLevel::Info),
        "warn" | "warning" => Ok(LogLevel::Warn),
        "error" | "fatal" | "panic" => Ok(LogLevel::Error),
        _ => Err("write debug, info, warn or error".into()),
    }
}

pub fn log_format(text: &str) -> Parsed<LogFormat> {
    match text {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err("write text or json".into()),
    }
}

pub fn log_destination(text: &str) -> Parsed<LogDestination> {
    or_advice(
        LogDestination::parse(text),
        "write console, file or fileAndConsole",
    )
}
