//! The settings of the span exporter, from a Configuration's `spec.tracing` or from the environment
//! variables of OpenTelemetry.
//!
//! As in Dapr, the variables apply only if the Configuration names no collector. Without a
//! collector no spans are recorded.
//!
//! Sources: OpenTelemetry's "Environment Variable Specification" and "OpenTelemetry Protocol
//! Exporter", and Dapr's page "Configuration spec".

use std::time::Duration;

use callboard_util::parse::duration::parse_go_duration;
use http::header::{HeaderName, HeaderValue};
use http::{HeaderMap, Uri};
use percent_encoding::percent_decode_str;

use super::encoding::TelemetryResource;
use super::spec::TracingSpec;

/// The default share of new traces that is recorded, as in Dapr.
const DEFAULT_RATE: f64 = 0.0001;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// The protocol of the collector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CollectorFormat {
    /// OTLP over gRPC.
    Grpc,
    /// OTLP over HTTP.
    Http,
    /// Zipkin's JSON, version 2, over HTTP.
    Zipkin,
}

/// Where and how spans are sent to one collector.
#[derive(Debug, Clone, PartialEq)]
pub struct ExportSettings {
    /// The protocol and the encoding.
    pub format: CollectorFormat,
    /// A host name or an IP address. An IPv6 address is in brackets.
    pub host: String,
    /// The port. Defaults to that of the URL's scheme or, for a bare host, of the format.
    pub port: u16,
    /// The path and the query of each request. Over gRPC, it is the method.
    pub path: String,
    /// Whether the connection uses TLS.
    pub is_secure: bool,
    /// Headers sent with each request, for example to authenticate it.
    pub headers: HeaderMap,
    /// The time limit for one attempt to send a batch. Default 10 s.
    pub timeout: Duration,
    /// The share of new traces that is recorded.
    pub rate: f64,
    /// The service and the node that the spans come from.
    pub resource: TelemetryResource,
}

/// An invalid setting of the trace export.
#[derive(Debug, thiserror::Error)]
pub enum InvalidTraceSetting {
    /// A sampling rate: the name of the setting, and its value.
    #[error("{0} is {1:?}, not a number from 0 to 1")]
    Rate(&'static str, String),
    /// The sampler is unknown.
    #[error("OTEL_TRACES_SAMPLER is {0:?}: write always_on, always_off or traceidratio")]
    Sampler(String),
    /// The protocol is unknown.
    #[error("the protocol of a collector is grpc or http, not {0:?}")]
    Protocol(String),
    /// The address of a collector.
    #[error("{0:?} is not the address of a collector: write host:port")]
    Address(String),
    /// The name of a header.
    #[error("{0:?} is not a valid header name for the collector")]
    HeaderName(String),
    /// The value of this header. It may be a secret, so it is not shown.
    #[error("the value of the header {0} for the collector has characters that are not allowed")]
    HeaderValue(HeaderName),
    /// The timeout in the file.
    #[error("otel.timeout is not a duration: write for example 10s")]
    Timeout,
    /// The timeout in the environment.
    #[error("OTEL_EXPORTER_OTLP_TIMEOUT is a number of milliseconds")]
    TimeoutVariable,
}

/// Returns the settings for each collector, all with the same rate. If the list is empty, no spans
/// are recorded.
///
/// # Errors
///
/// A setting is invalid.
pub fn resolve(
    spec: &TracingSpec,
    env: impl Fn(&str) -> Option<String>,
    app_id: &str,
    node: &str,
) -> Result<Vec<ExportSettings>, InvalidTraceSetting> {
    let env = |name: &str| env(name).filter(|value| !value.trim().is_empty());
    let rate = spec
        .sampling_rate()
        .map(|text| parse_rate(&text, "samplingRate"))
        .transpose()?;
    let resource = resource_from_env(&env, app_id, node);

    let collectors = collectors_from_spec(spec, rate.unwrap_or(DEFAULT_RATE), &resource)?;
    if !collectors.is_empty() {
        return Ok(collectors);
    }
    collectors_from_env(&env, rate, resource)
}

/// Describes this node to the collectors. The service name defaults to the app id.
fn resource_from_env(
    env: &impl Fn(&str) -> Option<String>,
    app_id: &str,
    node: &str,
) -> TelemetryResource {
    let mut attributes = vec![("service.instance.id".to_owned(), node.to_owned())];
    attributes.extend(parse_pairs(
        &env("OTEL_RESOURCE_ATTRIBUTES").unwrap_or_default(),
    ));

    let mut service_attribute = None;
    if let Some(index) = attributes.iter().position(|(key, _)| key == "service.name") {
        let (_key, value) = attributes.remove(index);
        service_attribute = Some(value);
    }
    let service = env("OTEL_SERVICE_NAME")
        .or(service_attribute)
        .unwrap_or_else(|| app_id.to_owned());

    TelemetryResource {
        service,
        attributes,
    }
}

/// Returns the OpenTelemetry and Zipkin collectors that the Configuration names.
fn collectors_from_spec(
    spec: &TracingSpec,
    rate: f64,
    resource: &TelemetryResource,
) -> Result<Vec<ExportSettings>, InvalidTraceSetting> {
    let non_blank = |endpoint: &Option<String>| {
        endpoint
            .clone()
            .filter(|endpoint| !endpoint.trim().is_empty())
    };
    let otel = spec.otel.clone().unwrap_or_default();
    let zipkin = spec
        .zipkin
        .as_ref()
        .and_then(|zipkin| non_blank(&zipkin.endpoint_address));

    let mut collectors = Vec::new();
    if let Some(endpoint) = non_blank(&otel.endpoint_address) {
        let format = detect_format(otel.protocol.as_deref(), &endpoint)?;
        let mut headers = HeaderMap::new();
        for (name, value) in otel.headers() {
            insert_header(&mut headers, &name, &value)?;
        }
        let timeout = otel.timeout().as_deref().map(parse_go_duration).transpose();
        let timeout = timeout.map_err(|_| InvalidTraceSetting::Timeout)?;
        let address = CollectorAddress::parse(&endpoint, format, otel.is_secure.unwrap_or(true))?;
        let timeout = timeout.unwrap_or(DEFAULT_TIMEOUT);
        collectors.push(address.into_settings(format, headers, timeout, rate, resource.clone()));
    }

    if let Some(endpoint) = zipkin {
        let format = CollectorFormat::Zipkin;
        let headers = HeaderMap::new();
        let is_secure = false;
        let address = CollectorAddress::parse(&endpoint, format, is_secure)?;
        collectors.push(address.into_settings(
            format,
            headers,
            DEFAULT_TIMEOUT,
            rate,
            resource.clone(),
        ));
    }

    Ok(collectors)
}

/// Returns the collector that the environment names, if any. `rate` overrides its sampler.
fn collectors_from_env(
    env: &impl Fn(&str) -> Option<String>,
    rate: Option<f64>,
    resource: TelemetryResource,
) -> Result<Vec<ExportSettings>, InvalidTraceSetting> {
    // A variable for traces takes precedence over the general one.
    let otlp = |name: &str| {
        env(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
            .or_else(|| env(&format!("OTEL_EXPORTER_OTLP_{name}")))
    };
    let is_disabled = env("OTEL_SDK_DISABLED")
        .is_some_and(|value| value.eq_ignore_ascii_case("true"))
        || env("OTEL_TRACES_EXPORTER").is_some_and(|value| value == "none");
    if is_disabled {
        return Ok(Vec::new());
    }
    let Some(endpoint) = otlp("ENDPOINT") else {
        return Ok(Vec::new());
    };

    let format = detect_format(otlp("PROTOCOL").as_deref(), &endpoint)?;
    let is_insecure = otlp("INSECURE").is_some_and(|value| value.eq_ignore_ascii_case("true"));
    let mut address = CollectorAddress::parse(&endpoint, format, !is_insecure)?;
    if format == CollectorFormat::Http && env("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT").is_none() {
        // The general endpoint is a base URL. Traces have their own path below it.
        let end = address.path.find('?').unwrap_or(address.path.len());
        let (path, query) = address.path.split_at(end);
        let base = path.trim_end_matches('/').trim_end_matches("/v1/traces");
        address.path = format!("{base}/v1/traces{query}");
    }

    let mut headers = HeaderMap::new();
    for (name, value) in parse_pairs(&otlp("HEADERS").unwrap_or_default()) {
        insert_header(&mut headers, &name, &value)?;
    }
    let timeout = match otlp("TIMEOUT").map(|text| text.trim().parse()) {
        None => DEFAULT_TIMEOUT,
        Some(Ok(milliseconds)) => Duration::from_millis(milliseconds),
        Some(Err(_)) => return Err(InvalidTraceSetting::TimeoutVariable),
    };
    let rate = match rate {
        Some(rate) => rate,
        None => sampler_rate(
            env("OTEL_TRACES_SAMPLER").as_deref(),
            env("OTEL_TRACES_SAMPLER_ARG").as_deref(),
        )?,
    };

    Ok(vec![
        address.into_settings(format, headers, timeout, rate, resource),
    ])
}

fn parse_rate(text: &str, setting: &'static str) -> Result<f64, InvalidTraceSetting> {
    let rate = text
        .trim()
        .parse::<f64>()
        .ok()
        .filter(|rate| (0.0..=1.0).contains(rate));
    rate.ok_or_else(|| InvalidTraceSetting::Rate(setting, text.to_owned()))
}

/// Returns the sampling rate for `OTEL_TRACES_SAMPLER` and its argument.
fn sampler_rate(name: Option<&str>, argument: Option<&str>) -> Result<f64, InvalidTraceSetting> {
    match name.map(|name| name.trim().trim_start_matches("parentbased_")) {
        None | Some("always_on") => Ok(1.0),
        Some("always_off") => Ok(0.0),
        Some("traceidratio") => argument.map_or(Ok(1.0), |argument| {
            parse_rate(argument, "OTEL_TRACES_SAMPLER_ARG")
        }),
        Some(other) => Err(InvalidTraceSetting::Sampler(other.to_owned())),
    }
}

/// Chooses the format by the protocol's name, or else by the endpoint's port and path.
fn detect_format(
    protocol: Option<&str>,
    endpoint: &str,
) -> Result<CollectorFormat, InvalidTraceSetting> {
    match protocol
        .map(str::trim)
        .filter(|protocol| !protocol.is_empty())
    {
        Some("grpc") => Ok(CollectorFormat::Grpc),
        Some("http" | "http/protobuf" | "http/json") => Ok(CollectorFormat::Http),
        None => {
            let address = endpoint
                .split_once("://")
                .map_or(endpoint, |(_, address)| address);
            let host = address.split('/').next().unwrap_or_default();
            // 4318 is the standard port of OTLP over HTTP.
            let is_http = host.ends_with(":4318") || endpoint.contains("/v1/traces");
            Ok(if is_http {
                CollectorFormat::Http
            } else {
                CollectorFormat::Grpc
            })
        }
        Some(other) => Err(InvalidTraceSetting::Protocol(other.to_owned())),
    }
}

/// Where a collector listens.
struct CollectorAddress {
    host: String,
    port: u16,
    path: String,
    is_secure: bool,
}

impl CollectorAddress {
    /// Parses `host`, `host:port` or a URL. The scheme of a URL overrides `is_secure`.
    fn parse(
        endpoint: &str,
        format: CollectorFormat,
        is_secure: bool,
    ) -> Result<Self, InvalidTraceSetting> {
        // The query may have a key.
        let without_query = endpoint.split('?').next().unwrap_or_default();
        let invalid = || InvalidTraceSetting::Address(without_query.to_owned());
        let endpoint = endpoint.trim();
        let (is_url, is_secure) = match endpoint.split_once("://") {
            Some(("https", _)) => (true, true),
            Some(("http", _)) => (true, false),
            Some(_) => return Err(invalid()),
            None => (false, is_secure),
        };

        let url = if is_url {
            endpoint.to_owned()
        } else {
            format!("http://{endpoint}")
        };
        let url: Uri = url.parse().map_err(|_| invalid())?;

        let host = url
            .host()
            .filter(|host| !host.is_empty())
            .ok_or_else(invalid)?
            .to_owned();
        let port = url.port_u16().unwrap_or(match (format, is_url, is_secure) {
            (_, true, true) => 443,
            (CollectorFormat::Http | CollectorFormat::Zipkin, true, false) => 80,
            // gRPC in clear text is a collector nearby, which has the standard port.
            (CollectorFormat::Grpc, _, _) => 4_317,
            (CollectorFormat::Http, false, _) => 4_318,
            (CollectorFormat::Zipkin, false, _) => 9_411,
        });
        let path = match (format, url.path()) {
            (CollectorFormat::Grpc, _) => {
                "/opentelemetry.proto.collector.trace.v1.TraceService/Export"
            }
            (CollectorFormat::Http, "/" | "") => "/v1/traces",
            (CollectorFormat::Zipkin, "/" | "") => "/api/v2/spans",
            (CollectorFormat::Http | CollectorFormat::Zipkin, path) => path,
        };

        let path = match url.query() {
            Some(query) if format != CollectorFormat::Grpc => format!("{path}?{query}"),
            _ => path.to_owned(),
        };

        Ok(Self {
            host,
            port,
            path,
            is_secure,
        })
    }

    fn into_settings(
        self,
        format: CollectorFormat,
        headers: HeaderMap,
        timeout: Duration,
        rate: f64,
        resource: TelemetryResource,
    ) -> ExportSettings {
        let Self {
            host,
            port,
            path,
            is_secure,
        } = self;
        ExportSettings {
            format,
            host,
            port,
            path,
            is_secure,
            headers,
            timeout,
            rate,
            resource,
        }
    }
}

fn insert_header(
    headers: &mut HeaderMap,
    name: &str,
    value: &str,
) -> Result<(), InvalidTraceSetting> {
    let name =
        HeaderName::try_from(name).map_err(|_| InvalidTraceSetting::HeaderName(name.to_owned()))?;
    let value = HeaderValue::from_bytes(value.as_bytes())
        .map_err(|_| InvalidTraceSetting::HeaderValue(name.clone()))?;
    headers.insert(name, value);
    Ok(())
}

/// Parses `key=value,key=value`. Values are percent-encoded.
fn parse_pairs(text: &str) -> Vec<(String, String)> {
    let pair = |pair: &str| {
        let (key, value) = pair.split_once('=')?;
        Some((
            key.trim().to_owned(),
            percent_decode_str(value.trim())
                .decode_utf8_lossy()
                .into_owned(),
        ))
    };
    text.split(',').filter_map(pair).collect()
}

#[cfg(test)]
mod tests;
