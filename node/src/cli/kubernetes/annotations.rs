//! Translates the annotations of a pod into flags, variables and mounts of its node.
//!
//! Reading an annotation removes it from the set. Those that remain at the end have no effect, and
//! the user gets a warning for each.
//!
//! Source: "Dapr arguments and annotations for daprd, CLI, and Kubernetes" in the documentation of
//! Dapr.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::cli::usage_errors::UsageErrors;

/// The names of annotations, without the prefix `dapr.io/`, and the flags that get their values.
pub const FLAG_ANNOTATIONS: [(&str, &str); 29] = [
    ("app-id", "app-id"),
    ("app-port", "app-port"),
    ("app-protocol", "app-protocol"),
    ("app-ssl", "app-ssl"),
    ("app-channel-address", "app-channel-address"),
    ("app-max-concurrency", "app-max-concurrency"),
    ("enable-app-health-check", "enable-app-health-check"),
    ("app-health-check-path", "app-health-check-path"),
    ("app-health-probe-interval", "app-health-probe-interval"),
    ("app-health-probe-timeout", "app-health-probe-timeout"),
    ("app-health-threshold", "app-health-threshold"),
    ("port", "dapr-http-port"),
    ("grpc-port", "dapr-grpc-port"),
    ("internal-grpc-port", "dapr-internal-grpc-port"),
    ("public-port", "dapr-public-port"),
    ("sidecar-listen-addresses", "dapr-listen-addresses"),
    ("unix-domain-socket-path", "unix-domain-socket"),
    ("enable-metrics", "enable-metrics"),
    ("metrics-port", "metrics-port"),
    ("log-level", "log-level"),
    ("log-as-json", "log-as-json"),
    ("enable-api-logging", "enable-api-logging"),
    (
        "disable-builtin-k8s-secret-store",
        "disable-builtin-k8s-secret-store",
    ),
    ("max-body-size", "max-body-size"),
    ("read-buffer-size", "read-buffer-size"),
    ("http-max-request-size", "dapr-http-max-request-size"),
    ("http-read-buffer-size", "dapr-http-read-buffer-size"),
    (
        "graceful-shutdown-seconds",
        "dapr-graceful-shutdown-seconds",
    ),
    ("block-shutdown-duration", "dapr-block-shutdown-duration"),
];

/// The annotations that are not read yet, and the errors in the others.
pub struct PodAnnotations {
    unread: BTreeMap<String, String>,
    pub errors: UsageErrors,
}

impl PodAnnotations {
    pub fn new(annotations: &BTreeMap<String, String>) -> Self {
        let is_ours = |name: &str| name.starts_with("dapr.io/") || name.starts_with("callboard/");
        let ours = annotations.iter().filter(|(name, _)| is_ours(name));
        let unread = ours
            .map(|(name, value)| (name.clone(), value.trim().to_owned()))
            .collect();
        Self {
            unread,
            errors: UsageErrors::default(),
        }
    }

    /// Takes the value of an annotation. An empty value counts as absent.
    pub fn text(&mut self, name: &str) -> Option<String> {
        self.unread.remove(name).filter(|value| !value.is_empty())
    }

    /// Takes an annotation as a boolean. An invalid value is recorded as an error.
    pub fn switch(&mut self, name: &str) -> Option<bool> {
        match self.text(name)?.to_ascii_lowercase().as_str() {
            "true" | "t" | "yes" | "y" | "on" | "1" => Some(true),
            "false" | "f" | "no" | "n" | "off" | "0" => Some(false),
            _ => {
                self.errors.add(name, "write true or false");
                None
            }
        }
    }

    /// Takes an annotation as a number. An invalid value is recorded as an error.
    pub fn number(&mut self, name: &str) -> Option<u32> {
        let number = self.text(name)?.parse().ok();
        if number.is_none() {
            self.errors.add(name, "write a whole number");
        }
        number
    }

    /// Takes `dapr.io/env` and `dapr.io/env-from-secret`, as entries of a container's `env`.
    pub fn variables(&mut self) -> Vec<Value> {
        let plain = self.assignments("dapr.io/env").into_iter();
        let plain = plain.map(|(name, value)| json!({ "name": name, "value": value }));

        let secret =
            self.assignments("dapr.io/env-from-secret")
                .into_iter()
                .map(|(name, source)| {
                    let (secret, key) = source
                        .split_once(':')
                        .unwrap_or((source.as_str(), source.as_str()));
                    secret_variable(&name, secret, key)
                });

        plain.chain(secret).collect()
    }

    /// Takes `dapr.io/volume-mounts` and `dapr.io/volume-mounts-rw`, as entries of a container's
    /// `volumeMounts`.
    pub fn mounts(&mut self) -> Vec<Value> {
        let mut mounts = Vec::new();
        for (name, is_read_only) in [
            ("dapr.io/volume-mounts", true),
            ("dapr.io/volume-mounts-rw", false),
        ] {
            let text = self.text(name).unwrap_or_default();
            for pair in text
                .split(',')
                .map(str::trim)
                .filter(|pair| !pair.is_empty())
            {
                match pair.split_once(':') {
                    Some((volume, path)) => {
                        mounts.push(
                            json!({ "name": volume, "mountPath": path, "readOnly": is_read_only }),
                        );
                    }
                    None => self
                        .errors
                        .add(name, "write VOLUME:PATH, several with commas"),
                }
            }
        }
        mounts
    }

    /// Returns a warning for each annotation that was not read.
    ///
    /// # Errors
    ///
    /// All errors in the annotations that were read.
    pub fn finish(self) -> Result<Vec<String>, UsageErrors> {
        let warnings = self
            .unread
            .keys()
            .map(|name| format!("the annotation {name} has no effect in Callboard"));
        if self.errors.is_empty() {
            Ok(warnings.collect())
        } else {
            Err(self.errors)
        }
    }

    /// Reads `A=1,B=2`. A comma belongs to the value, unless `NAME=` follows it. Error messages
    /// never contain a value.
    fn assignments(&mut self, annotation: &str) -> Vec<(String, String)> {
        let Some(text) = self.text(annotation) else {
            return Vec::new();
        };
        let is_name = |name: &str| {
            !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        };

        let mut pairs: Vec<(String, String)> = Vec::new();
        for part in text.trim_end_matches(',').split(',') {
            if let Some((name, value)) = part
                .split_once('=')
                .filter(|(name, _)| is_name(name.trim()))
            {
                pairs.push((name.trim().to_owned(), value.trim().to_owned()));
            } else if let Some((_, value)) = pairs.last_mut() {
                value.extend([",", part]);
            } else {
                self.errors
                    .add(annotation, "write NAME=VALUE, several with commas");
                break;
            }
        }
        pairs
    }
}

/// Builds an entry of a container's `env` whose value is in a Secret of the pod's namespace.
pub fn secret_variable(name: &str, secret: &str, key: &str) -> Value {
    json!({ "name": name, "valueFrom": { "secretKeyRef": { "name": secret, "key": key } } })
}
