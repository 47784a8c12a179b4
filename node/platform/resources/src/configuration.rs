//! Reads and merges Dapr's Configuration files. A *part* is one key of their `spec`, such as
//! `accessControl`.
//!
//! If several files have the same key, the last one replaces the others completely.
//!
//! If the rules for callers, for the API or for secrets cannot be read, everything that they guard
//! is denied. A file cannot be used at all if its pipelines, its denied components or its settings
//! of workflows cannot be read, or if a rule is outside its part. Any other part that cannot be
//! read is ignored.
//!
//! Source: Dapr's reference page "Configuration spec".

use std::collections::BTreeMap;

use callboard_config::metrics::MetricsSpec;
use callboard_policy::access::{AccessList, AccessSpec, DEFAULT_TRUST_DOMAIN};
use callboard_policy::workflow::WorkflowSettings;
use callboard_telemetry::traces::spec::TracingSpec;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_yaml_ng::Value;

use super::api::ApiRules;
use super::document::ResourceDocument;
use super::error::IgnoreReason;
use super::misspelling::{find_misplaced_rule, find_misplaced_workflow_setting, mentions};
use super::secrets::SecretRules;
use super::startup_config::{is_enabled, parse_trust_domain};
use super::telemetry_parts::{LoggingSpec, TelemetryParts};
use super::workflow::settings::WorkflowSpec;

/// The feature that reads resources again when their files change.
const HOT_RELOAD: &str = "HotReload";
/// A feature that users rely on for safety, and that the node does not have.
const HISTORY_SIGNING: &str = "WorkflowHistorySigning";

/// The merged settings of all `--config` files.
#[derive(Debug, PartialEq)]
pub struct Configuration {
    /// The features that the files switch on.
    pub features: Vec<String>,
    /// Whether resources are read again when their files change.
    pub hot_reload: bool,
    /// Which callers may call which operations of the app.
    pub access: Option<AccessList>,
    /// The trust domain of this node's app when it calls others.
    pub trust_domain: String,
    /// Which parts of the API are offered.
    pub api: Option<ApiRules>,
    /// Which secrets the app may read.
    pub secrets: SecretRules,
    /// The settings for logs, traces and metrics.
    pub telemetry: TelemetryParts,
    /// The limits and the retention of workflows.
    pub workflow: WorkflowSettings,
    pub(super) api_pipeline: PipelineSpec,
    pub(super) app_pipeline: PipelineSpec,
    /// `spec.components.deny`: types, each with or without `/` and a version.
    denied_components: Vec<String>,
}

impl Default for Configuration {
    fn default() -> Self {
        let trust_domain = DEFAULT_TRUST_DOMAIN.to_owned();
        Self {
            features: Vec::new(),
            hot_reload: true,
            access: None,
            trust_domain,
            api: None,
            secrets: SecretRules::default(),
            telemetry: TelemetryParts::default(),
            workflow: WorkflowSettings::default(),
            api_pipeline: PipelineSpec::default(),
            app_pipeline: PipelineSpec::default(),
            denied_components: Vec::new(),
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ConfigurationSpec {
    #[serde(default)]
    features: Option<Value>,
    #[serde(default)]
    access_control: Option<Value>,
    #[serde(default)]
    api: Option<Value>,
    #[serde(default)]
    secrets: Option<Value>,
    #[serde(default)]
    http_pipeline: Option<Value>,
    #[serde(default)]
    app_http_pipeline: Option<Value>,
    #[serde(default)]
    components: Option<Value>,
    /// mTLS is the default wherever other machines can reach the node, so this has no effect.
    #[serde(default, rename = "mtls")]
    _mtls: Option<Value>,
    #[serde(default)]
    workflow: Option<Value>,
    #[serde(flatten)]
    other: BTreeMap<String, Value>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct DeniedComponents {
    #[serde(default, alias = "Deny")]
    deny: Option<Vec<String>>,
}

#[derive(Debug, Deserialize)]
struct FeatureFlag {
    #[serde(default)]
    name: String,
    #[serde(default)]
    enabled: bool,
}

impl Configuration {
    pub(crate) fn has_own_trust_domain(&self) -> bool {
        self.trust_domain != DEFAULT_TRUST_DOMAIN
    }

    /// Whether `spec.components.deny` names the type of this Component.
    pub(super) fn denies(&self, document: &ResourceDocument) -> bool {
        document
            .spec_type()
            .is_some_and(|kind| self.denies_type(kind, document.spec_version()))
    }

    /// Whether `spec.components.deny` names this type, alone or with this version.
    pub(super) fn denies_type(&self, kind: &str, version: &str) -> bool {
        let with_version = format!("{kind}/{version}");
        let mut denied = self.denied_components.iter().map(|denied| denied.trim());
        denied.any(|denied| {
            denied.eq_ignore_ascii_case(kind) || denied.eq_ignore_ascii_case(&with_version)
        })
    }

    /// Merges a document into this configuration. Returns the parts of it that have no effect.
    pub(super) fn merge(
        &mut self,
        document: ResourceDocument,
    ) -> Result<Vec<IgnoreReason>, String> {
        let misplaced = find_misplaced_rule(&document.whole)
            .or_else(|| find_misplaced_workflow_setting(&document.whole));
        if let Some(reason) = misplaced {
            return Err(reason);
        }
        let spec: ConfigurationSpec = document.spec()?;

        // An error in one of these parts makes the whole file unusable.
        if let Some(part) = spec.http_pipeline {
            self.api_pipeline =
                deserialize(part).map_err(|reason| format!("spec.httpPipeline: {reason}"))?;
        }
        if let Some(part) = spec.app_http_pipeline {
            self.app_pipeline =
                deserialize(part).map_err(|reason| format!("spec.appHttpPipeline: {reason}"))?;
        }
        if let Some(part) = spec.components {
            let part: DeniedComponents =
                deserialize(part).map_err(|reason| format!("spec.components: {reason}"))?;
            self.denied_components = part.deny.unwrap_or_default();
        }
        if let Some(part) = spec.workflow {
            let settings = deserialize(part).and_then(WorkflowSpec::into_settings);
            self.workflow = settings.map_err(|reason| format!("spec.workflow: {reason}"))?;
        }
        if spec.features.as_ref().is_some_and(wants_signing) {
            return Err(format!("spec.features: {HISTORY_SIGNING} is not supported"));
        }

        let mut reasons: Vec<_> = spec
            .other
            .iter()
            .flat_map(|(key, value)| ignored_parts(key, value))
            .collect();
        self.telemetry.merge(&spec.other);
        if let Some(part) = spec.features {
            self.merge_features(part, &mut reasons);
        }

        // An error in one of these parts denies everything that the part guards.
        if let Some(part) = spec.access_control {
            self.merge_access_control(part, &mut reasons);
        }
        if let Some(part) = spec.api {
            let rules = or_deny_all(
                "api",
                deserialize_checked(part, ApiRules::find_ineffective_rule),
                ApiRules::deny_all(),
                &mut reasons,
            );
            self.api = Some(rules).filter(|rules| !rules.is_empty());
        }
        if let Some(part) = spec.secrets {
            let rules = deserialize_checked(part, SecretRules::find_ineffective_rule);
            self.secrets = or_deny_all("secrets", rules, SecretRules::deny_all(), &mut reasons);
        }

        Ok(reasons)
    }

    /// Applies `spec.features`. If it is malformed, adds the error to `reasons` instead.
    fn merge_features(&mut self, part: Value, reasons: &mut Vec<IgnoreReason>) {
        let features: Vec<FeatureFlag> = match serde_yaml_ng::from_value(part) {
            Ok(features) => features,
            Err(error) => {
                reasons.push(IgnoreReason::BrokenPart(format!(
                    "configuration spec.features: {error}"
                )));
                return;
            }
        };

        self.hot_reload = features
            .iter()
            .all(|feature| feature.name != HOT_RELOAD || feature.enabled);
        self.features = features
            .into_iter()
            .filter(|feature| feature.enabled && feature.name != HOT_RELOAD)
            .map(|feature| feature.name)
            .collect();
    }

    /// Applies `spec.accessControl`. If it is malformed, denies all calls and adds the error to
    /// `reasons`.
    fn merge_access_control(&mut self, part: Value, reasons: &mut Vec<IgnoreReason>) {
        self.trust_domain =
            parse_trust_domain(&part).unwrap_or_else(|| DEFAULT_TRUST_DOMAIN.to_owned());

        let list = deserialize_checked(part, AccessSpec::find_ineffective_rule).and_then(|spec| {
            AccessList::from_spec(&spec).map_err(|incomplete| incomplete.to_string())
        });
        self.access = or_deny_all("accessControl", list, Some(AccessList::deny_all()), reasons);
    }
}

/// Whether `spec.features` switches the signing on, even if the list has an error.
fn wants_signing(features: &Value) -> bool {
    let mut features = features.as_sequence().into_iter().flatten();
    features.any(|feature| mentions(feature, HISTORY_SIGNING) && is_enabled(feature))
}

fn deserialize<T: DeserializeOwned>(value: Value) -> Result<T, String> {
    serde_yaml_ng::from_value(value).map_err(|error| error.to_string())
}

/// Deserializes rules, and fails if `find_fault` finds an error in them.
fn deserialize_checked<T: DeserializeOwned>(
    value: Value,
    find_fault: fn(&T) -> Option<String>,
) -> Result<T, String> {
    let rules = deserialize(value)?;
    match find_fault(&rules) {
        Some(fault) => Err(fault),
        None => Ok(rules),
    }
}

/// Unwraps the rules of a part. If they cannot be read, records the error and returns `deny_all`.
fn or_deny_all<T>(
    part: &str,
    rules: Result<T, String>,
    deny_all: T,
    ignored: &mut Vec<IgnoreReason>,
) -> T {
    rules.unwrap_or_else(|reason| {
        ignored.push(IgnoreReason::DeniesAll(format!(
            "configuration spec.{part}: {reason}"
        )));
        deny_all
    })
}

/// Returns why a part without a field in `ConfigurationSpec` has no effect: it is unsupported or
/// malformed. The result is empty for a valid telemetry part.
fn ignored_parts(key: &str, value: &Value) -> Vec<IgnoreReason> {
    match key {
        "tracing"
            if value
                .get("stdout")
                .is_some_and(|on| *on == Value::Bool(true)) =>
        {
            vec![IgnoreReason::UnsupportedPart(
                "configuration spec.tracing.stdout".to_owned(),
            )]
        }
        "tracing" => validate_part::<TracingSpec>(key, value),
        "logging" => validate_part::<LoggingSpec>(key, value),
        "metric" | "metrics" => validate_part::<MetricsSpec>(key, value),
        _ => vec![IgnoreReason::UnsupportedPart(format!(
            "configuration spec.{key}"
        ))],
    }
}

/// Validates a part that another module reads, and returns its error, if any.
fn validate_part<T: DeserializeOwned>(key: &str, value: &Value) -> Vec<IgnoreReason> {
    match serde_yaml_ng::from_value::<Option<T>>(value.clone()) {
        Ok(_) => Vec::new(),
        Err(error) => vec![IgnoreReason::BrokenPart(format!(
            "configuration spec.{key}: {error}"
        ))],
    }
}

/// `spec.httpPipeline` or `spec.appHttpPipeline`.
#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct PipelineSpec {
    pub(crate) handlers: Vec<PipelineHandler>,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct PipelineHandler {
    pub(crate) name: String,
    #[serde(rename = "type")]
    pub(crate) kind: String,
    /// Ignored, because each type has only one version.
    version: serde_yaml_ng::Value,
    /// Ignored, as in Dapr.
    selector: serde_yaml_ng::Value,
}
