//! The settings in Configuration files that the node needs before it reads its resources. Later
//! files replace earlier ones.

use std::path::PathBuf;

use callboard_config::metrics::MetricsSpec;
use callboard_telemetry::traces::spec::TracingSpec;
use serde::Deserialize;
use serde_yaml_ng::Value;

use super::Error;
use super::document::{self, EnvVars, ResourceDocument};
use super::files::read_text;
use super::misspelling::resembles;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StartupSpec {
    #[serde(default)]
    access_control: Option<Value>,
    #[serde(default)]
    tracing: Option<Value>,
    /// The older name of `metrics`.
    #[serde(default)]
    metric: Option<Value>,
    #[serde(default)]
    metrics: Option<Value>,
}

/// Whether a feature says yes, in any spelling.
pub(super) fn is_enabled(part: &Value) -> bool {
    let is_yes = |value: &Value| {
        value.as_bool() == Some(true)
            || value.as_u64() == Some(1)
            || value.as_str().is_some_and(document::is_truthy)
    };

    let mut fields = part.as_mapping().into_iter().flatten();
    is_yes(part)
        || fields
            .any(|(name, value)| resembles(name.as_str().unwrap_or(""), "enabled") && is_yes(value))
}

/// Reads `spec.accessControl.trustDomain`, the trust domain in the app's certificate.
///
/// # Errors
///
/// A file cannot be read, or is not a Configuration.
pub fn trust_domain(configurations: &[PathBuf], env: EnvVars) -> Result<Option<String>, Error> {
    let mut domain = None;
    for spec in read_specs::<StartupSpec>(configurations, env)? {
        if let Some(control) = spec.access_control {
            domain = parse_trust_domain(&control);
        }
    }
    Ok(domain)
}

/// Whether a file has `spec.accessControl`. A file that cannot be read has none.
pub fn has_access_list(configurations: &[PathBuf], env: EnvVars) -> bool {
    read_specs::<StartupSpec>(configurations, env)
        .is_ok_and(|specs| specs.iter().any(|spec| spec.access_control.is_some()))
}

/// Returns the trust domain in `spec.accessControl`, even if another part of it is broken.
pub(super) fn parse_trust_domain(access_control: &Value) -> Option<String> {
    let domain = access_control.get("trustDomain")?.as_str()?;
    (!domain.trim().is_empty()).then(|| domain.to_owned())
}

/// Why `spec.tracing` cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum TracingSpecError {
    /// A file cannot be read, or is not a Configuration.
    #[error(transparent)]
    File(#[from] Error),
    /// The settings have the wrong form.
    #[error("spec.tracing: {0}")]
    Form(serde_yaml_ng::Error),
}

/// Reads `spec.tracing` from the last file that has it.
///
/// # Errors
///
/// A file cannot be read, or is not a Configuration, or the settings have the wrong form.
pub fn tracing(configurations: &[PathBuf], env: EnvVars) -> Result<TracingSpec, TracingSpecError> {
    let specs = read_specs::<StartupSpec>(configurations, env)?;
    let last = specs
        .into_iter()
        .filter_map(|spec| spec.tracing)
        .next_back();
    match last {
        Some(spec) => serde_yaml_ng::from_value(spec).map_err(TracingSpecError::Form),
        None => Ok(TracingSpec::default()),
    }
}

/// Reads `spec.metrics`, taking each setting from the last file that has it. Those that cannot be
/// read are ignored; see `Configuration::merge`.
///
/// # Errors
///
/// A file cannot be read, or is not a Configuration.
pub fn metrics(configurations: &[PathBuf], env: EnvVars) -> Result<MetricsSpec, Error> {
    let specs = read_specs::<StartupSpec>(configurations, env)?;
    let specs = specs
        .into_iter()
        .filter_map(|spec| spec.metrics.or(spec.metric));
    let specs =
        specs.map(|spec| serde_yaml_ng::from_value::<MetricsSpec>(spec).unwrap_or_default());
    Ok(specs.fold(MetricsSpec::default(), |earlier, spec| spec.or(earlier)))
}

/// Reads the specs of all files, in order.
fn read_specs<T: serde::de::DeserializeOwned>(
    configurations: &[PathBuf],
    env: EnvVars,
) -> Result<Vec<T>, Error> {
    let mut specs = Vec::new();
    for path in configurations {
        let text = read_text(path).map_err(|why| Error::Configuration {
            path: path.clone(),
            why: why.to_string(),
        })?;
        let text = document::expand_variables(&text, env);

        for document in document::split(&text) {
            let broken = |why| Error::Configuration {
                path: path.clone(),
                why,
            };
            if let Some(document) =
                ResourceDocument::parse_configuration(document).map_err(broken)?
            {
                specs.push(document.spec().map_err(broken)?);
            }
        }
    }
    Ok(specs)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes a Configuration with this spec.
    fn configuration(dir: &tempfile::TempDir, name: &str, spec: &str) -> PathBuf {
        let path = dir.path().join(name);
        std::fs::write(
            &path,
            format!("kind: Configuration\nmetadata:\n  name: c\nspec:\n{spec}"),
        )
        .unwrap();
        path
    }

    #[test]
    fn the_last_file_with_metrics_settings_decides_whether_there_are_metrics() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, spec: &str| configuration(&dir, name, spec);
        let off = file("off", "  metrics:\n    enabled: false\n");
        let old = file("old", "  metric:\n    enabled: false\n    rules: []\n");
        let silent = file("silent", "  metrics:\n    recordErrorCodes: true\n");
        let on = file("on", "  metrics:\n    enabled: true\n");
        for (files, expected) in [
            (vec![], true),
            (vec![&off], false),
            (vec![&old, &silent], false),
            (vec![&off, &on], true),
        ] {
            let files: Vec<_> = files.into_iter().cloned().collect();
            let spec = metrics(&files, |_| None).unwrap();
            assert_eq!(spec.enabled.unwrap_or(true), expected, "{files:?}");
        }
        let broken = file("broken", "  metrics:\n    enabled: [1]\n");
        assert_eq!(
            metrics(&[broken], |_| None).unwrap(),
            MetricsSpec::default()
        );
    }

    #[test]
    fn the_last_file_with_access_rules_decides_the_trust_domain() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, spec: &str| configuration(&dir, name, spec);
        let named = file("a", "  accessControl:\n    trustDomain: $DOMAIN\n");
        let silent = file("b", "  features: []\n");
        let other = file("c", "  accessControl:\n    defaultAction: allow\n");
        let domain = |files: &[&PathBuf]| {
            let files: Vec<_> = files.iter().copied().cloned().collect();
            trust_domain(&files, |name| Some(name.to_lowercase())).unwrap()
        };
        assert_eq!(domain(&[]), None);
        assert_eq!(domain(&[&named, &silent]).as_deref(), Some("domain"));
        assert_eq!(domain(&[&named, &other]), None);
        let broken = [
            file("d", "  accessControl: 7\n"),
            file("e", "  accessControl: {trustDomain: x, policies: 7}\n"),
        ];
        assert_eq!(
            broken.each_ref().map(|file| domain(&[file])),
            [None, Some("x".to_owned())]
        );
        assert!(trust_domain(&[dir.path().join("none")], |_| None).is_err());
    }
}
