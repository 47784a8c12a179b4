//! The settings of a Configuration for traces (`spec.tracing`) and for the log of API calls
//! (`spec.logging`).

use serde::Deserialize;

/// `spec.logging.apiLogging`: the log of API calls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ApiLoggingSpec {
    /// Whether API calls are logged. Off by default.
    pub enabled: Option<bool>,
    /// Whether the log shows operations instead of paths, which can contain personal data.
    #[serde(rename = "obfuscateURLs")]
    pub obfuscate_urls: bool,
    /// Whether health probes are left out of the log.
    pub omit_health_checks: bool,
}

/// The unvalidated `spec.tracing` section. [`settings::resolve`](super::settings::resolve)
/// validates it.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TracingSpec {
    #[serde(default)]
    sampling_rate: serde_yaml_ng::Value,
    #[serde(default)]
    pub(crate) otel: Option<OtelSpec>,
    #[serde(default)]
    pub(crate) zipkin: Option<ZipkinSpec>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OtelSpec {
    #[serde(default)]
    pub protocol: Option<String>,
    #[serde(default)]
    pub endpoint_address: Option<String>,
    #[serde(default)]
    pub is_secure: Option<bool>,
    #[serde(default)]
    headers: OtelHeaders,
    #[serde(default)]
    timeout: Option<OtelTimeout>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(untagged)]
enum OtelHeaders {
    /// `name=value,name=value`
    Text(String),
    List(Vec<OtelHeader>),
}

impl Default for OtelHeaders {
    fn default() -> Self {
        Self::List(Vec::new())
    }
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(untagged)]
enum OtelTimeout {
    Milliseconds(u64),
    /// A Go duration.
    Text(String),
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(untagged)]
enum OtelHeader {
    /// `name=value`
    Text(String),
    Pair {
        name: String,
        #[serde(default)]
        value: String,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ZipkinSpec {
    #[serde(default)]
    pub endpoint_address: Option<String>,
}

impl TracingSpec {
    /// Whether the two differ only in the sampling rate.
    pub fn has_same_collectors(&self, other: &Self) -> bool {
        (&self.otel, &self.zipkin) == (&other.otel, &other.zipkin)
    }

    /// Returns the rate as text. The file may write it with or without quotes.
    pub(crate) fn sampling_rate(&self) -> Option<String> {
        match &self.sampling_rate {
            serde_yaml_ng::Value::String(text) => {
                Some(text.clone()).filter(|text| !text.is_empty())
            }
            serde_yaml_ng::Value::Number(number) => Some(number.to_string()),
            serde_yaml_ng::Value::Null
            | serde_yaml_ng::Value::Bool(_)
            | serde_yaml_ng::Value::Sequence(_)
            | serde_yaml_ng::Value::Mapping(_)
            | serde_yaml_ng::Value::Tagged(_) => None,
        }
    }
}

impl OtelSpec {
    /// Returns the headers as name-value pairs, in whichever form the file has them.
    pub fn headers(&self) -> Vec<(String, String)> {
        let pair = |text: &str| {
            let (name, value) = text.split_once('=').unwrap_or((text, ""));
            (name.trim().to_owned(), value.trim().to_owned())
        };

        match &self.headers {
            OtelHeaders::Text(text) => text
                .split(',')
                .filter(|part| !part.trim().is_empty())
                .map(pair)
                .collect(),
            OtelHeaders::List(list) => list
                .iter()
                .map(|header| match header {
                    OtelHeader::Text(text) => pair(text),
                    OtelHeader::Pair { name, value } => (name.clone(), value.clone()),
                })
                .collect(),
        }
    }

    /// Returns the timeout as a Go duration.
    pub fn timeout(&self) -> Option<String> {
        self.timeout.as_ref().map(|timeout| match timeout {
            OtelTimeout::Milliseconds(millis) => format!("{millis}ms"),
            OtelTimeout::Text(text) => text.clone(),
        })
    }
}
