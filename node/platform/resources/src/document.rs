//! One YAML document of a Dapr resource file, such as a Component: the fields that all kinds have,
//! and their values.
//!
//! The parser is `serde_yaml_ng`, a port of libyaml like Dapr's. The ingress and the registry use
//! `serde-saphyr` for its limits. That parser is not used here, because it would change what users'
//! files mean, with any of its options: it reads `12e45678` as infinity, adds a line break to a
//! block at the end of a file, and refuses `'x'#comment`. The tests below hold these cases.

use callboard_config::secrets::SecretsConfig;
use callboard_os::env::is_node_secret;
use callboard_os::own_files::OwnFiles;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::{misspelling, unquoted};

/// Looks up an environment variable.
pub type EnvVars = fn(&str) -> Option<String>;

/// A parsed resource document whose `spec` has not been interpreted yet.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ResourceDocument {
    /// Any text is accepted.
    #[serde(default, rename = "apiVersion")]
    _api_version: String,
    #[serde(default)]
    pub kind: String,
    #[serde(default)]
    pub metadata: ResourceMetadata,
    #[serde(default)]
    spec: serde_yaml_ng::Value,
    #[serde(default)]
    pub scopes: Option<Vec<String>>,
    /// Whether the file has `scopes` below `spec`, where Dapr ignores them.
    #[serde(skip)]
    pub has_nested_scopes: bool,
    #[serde(default)]
    auth: Option<ResourceAuth>,
    /// The whole document, including unknown fields, for finding misspellings.
    #[serde(skip)]
    pub whole: serde_yaml_ng::Value,
}

/// The kind of the resource that guards the workflows of an app.
pub(crate) const WORKFLOW_POLICY: &str = "WorkflowAccessPolicy";

/// The kinds of resources that the node knows. They are case-insensitive.
const KINDS: [&str; 6] = [
    "Component",
    "Configuration",
    "HTTPEndpoint",
    "Resiliency",
    "Subscription",
    WORKFLOW_POLICY,
];

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ResourceAuth {
    #[serde(default)]
    secret_store: String,
}

/// `metadata` of a resource.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct ResourceMetadata {
    /// The name, which is unique among the resources of its kind that a node uses.
    #[serde(default)]
    pub name: String,
    /// The namespace. If it is empty, the resource applies to every namespace.
    #[serde(default)]
    pub namespace: String,
}

/// A value, or a reference to one. Inside a [`NameValue`], serde passes only the known fields to
/// it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct ResourceValue {
    #[serde(default)]
    value: Option<serde_yaml_ng::Value>,
    #[serde(default)]
    secret_key_ref: Option<SecretKeyRef>,
    #[serde(default)]
    env_ref: Option<String>,
}

/// A reference to a secret. Without `key`, it is the value with the secret's own name.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct SecretKeyRef {
    #[serde(default)]
    pub name: String,
    #[serde(default)]
    key: String,
}

impl SecretKeyRef {
    pub fn key(&self) -> &str {
        if self.key.is_empty() {
            &self.name
        } else {
            &self.key
        }
    }
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct NameValue {
    #[serde(default)]
    pub name: String,
    #[serde(flatten)]
    pub value: ResourceValue,
}

#[derive(Debug, Deserialize)]
pub(super) struct ComponentSpec {
    #[serde(rename = "type", default)]
    pub kind: String,
    #[serde(default)]
    pub version: String,
    #[serde(default)]
    metadata: Option<Vec<NameValue>>,
}

/// Fields in Dapr's spelling. Like Dapr, the node accepts them in any letter case, as in `baseURL`.
/// Keep this list complete: an unlisted field is silently lost if a file spells it differently, and
/// it may be an access rule.
const FIELDS: &[&str] = &[
    "apiVersion",
    "kind",
    "metadata",
    "name",
    "namespace",
    "spec",
    "scopes",
    "auth",
    "secretStore",
    // Fields of components and endpoints.
    "type",
    "version",
    "value",
    "secretKeyRef",
    "key",
    "envRef",
    "baseUrl",
    "headers",
    "clientTLS",
    "rootCA",
    "certificate",
    "privateKey",
    "renegotiation",
    // Fields of a Configuration.
    "features",
    "enabled",
    "accessControl",
    "defaultAction",
    "trustDomain",
    "policies",
    "appId",
    "operations",
    "httpVerb",
    "action",
    "api",
    "allowed",
    "denied",
    "protocol",
    "secrets",
    "storeName",
    "defaultAccess",
    "allowedSecrets",
    "deniedSecrets",
    "logging",
    "apiLogging",
    "obfuscateURLs",
    "omitHealthChecks",
    "metric",
    "metrics",
    "latencyDistributionBuckets",
    "http",
    "increasedCardinality",
    "pathMatching",
    "excludeVerbs",
    "rules",
    "labels",
    "regex",
    "tracing",
    "samplingRate",
    "stdout",
    "otel",
    "zipkin",
    "endpointAddress",
    "isSecure",
    "timeout",
    "mtls",
    "httpPipeline",
    "appHttpPipeline",
    "handlers",
    "selector",
    // Fields of a Resiliency.
    "timeouts",
    "retries",
    "policy",
    "duration",
    "maxInterval",
    "maxRetries",
    "matching",
    "httpStatusCodes",
    "gRPCStatusCodes",
    "circuitBreakers",
    "maxRequests",
    "interval",
    "trip",
    "targets",
    "apps",
    "actors",
    "components",
    "inbound",
    "outbound",
    "retry",
    "circuitBreaker",
    "circuitBreakerScope",
    "circuitBreakerCacheSize",
];

/// Applies the merge keys (`<<`) of YAML.
///
/// # Errors
///
/// Such a key has neither a map nor a list of maps.
pub fn merge_keys(value: &mut serde_yaml_ng::Value) -> Result<(), serde_yaml_ng::Error> {
    if let Some(items) = value.as_sequence_mut() {
        return items.iter_mut().try_for_each(merge_keys);
    }
    let Some(fields) = value.as_mapping_mut() else {
        return Ok(());
    };

    // Inner maps come first: the library does not apply a merge key of a map that is itself merged.
    fields.values_mut().try_for_each(merge_keys)?;
    if fields.contains_key("<<") {
        value.apply_merge()
    } else {
        Ok(())
    }
}

/// Renames fields that differ from [`FIELDS`] only in letter case, and removes fields without a
/// value: for Dapr these are the same as missing ones.
fn normalize_fields(value: &mut serde_yaml_ng::Value) {
    if let Some(items) = value.as_sequence_mut() {
        items.iter_mut().for_each(normalize_fields);
    }
    let Some(fields) = value.as_mapping_mut() else {
        return;
    };

    fields.retain(|_, field| !field.is_null());
    let renames: Vec<_> = fields
        .keys()
        .filter_map(|key| Some((key.clone(), canonical_spelling(key.as_str()?)?)))
        .collect();
    for (key, field) in renames {
        if !fields.contains_key(field)
            && let Some(value) = fields.remove(&key)
        {
            fields.insert(field.into(), value);
        }
    }

    for (key, field) in fields {
        match key.as_str() {
            Some("value" | "regex") => {}
            // Users choose the keys of these maps, which name policies and targets, so only the
            // values are normalized.
            Some("timeouts" | "retries" | "circuitBreakers" | "apps" | "actors" | "components") => {
                if let Some(entries) = field.as_mapping_mut() {
                    entries.values_mut().for_each(normalize_fields);
                }
            }
            Some(_) | None => normalize_fields(field),
        }
    }
}

fn canonical_spelling(key: &str) -> Option<&'static str> {
    FIELDS
        .iter()
        .copied()
        .find(|field| *field != key && field.eq_ignore_ascii_case(key))
}

/// Splits a file into its documents, at the lines `---`.
pub(super) fn split(text: &str) -> Vec<&str> {
    let mut documents = Vec::new();
    let mut start = 0;
    let mut offset = 0;
    for line in text.split_inclusive('\n') {
        let trimmed = line.trim_end();
        if trimmed == "---" || trimmed.starts_with("--- ") {
            documents.push(&text[start..offset]);
            // A document in braces may begin on the same line.
            let rest = line[3..].trim_start();
            start = offset + line.len();
            if rest.starts_with('{') {
                start -= rest.len();
            }
        }
        offset += line.len();
    }

    documents.push(&text[start..]);
    documents
}

impl ResourceDocument {
    /// Reads a document of a resource directory. Returns `None` if it has only comments, or is a
    /// file of Docker Compose.
    pub(crate) fn parse(text: &str) -> Result<Option<Self>, String> {
        let Some(mut document) = Self::parse_configuration(text)? else {
            return Ok(None);
        };

        if document.kind.is_empty() {
            let is_compose_file = document.whole.get("services").is_some();
            return if is_compose_file {
                Ok(None)
            } else {
                Err("a resource without a kind".to_owned())
            };
        }
        if document.metadata.name.is_empty() {
            return Err(format!("a {} without metadata.name", document.kind));
        }

        document.adopt_nested_scopes();
        if ["Component", "HTTPEndpoint", "Subscription", WORKFLOW_POLICY]
            .contains(&document.kind.as_str())
            && let Some(reason) = misspelling::find_misplaced_restriction(&document.whole)
        {
            return Err(format!(
                "{} {:?}: {reason}",
                document.kind, document.metadata.name
            ));
        }
        Ok(Some(document))
    }

    /// Takes `spec.scopes` as the scopes, if it is a list of names that no other list contradicts.
    /// Otherwise it remains a misplaced restriction.
    ///
    /// This does not apply to policies, because scopes would remove them from other apps.
    fn adopt_nested_scopes(&mut self) {
        if !["Component", "HTTPEndpoint", "Subscription"].contains(&self.kind.as_str()) {
            return;
        }
        let Some(Ok(nested)) = self.spec.get("scopes").map(Vec::<String>::deserialize) else {
            return;
        };
        if self.scopes.as_ref().is_some_and(|scopes| *scopes != nested) {
            return;
        }

        self.scopes = Some(nested);
        self.has_nested_scopes = true;
        for spec in [&mut self.spec, &mut self.whole["spec"]] {
            if let Some(fields) = spec.as_mapping_mut() {
                fields.remove("scopes");
            }
        }
    }

    /// Reads a document of a Configuration file. As in Dapr, it needs neither a kind nor a name.
    pub(super) fn parse_configuration(text: &str) -> Result<Option<Self>, String> {
        let mut value = unquoted::parse(text).map_err(|error| error.to_string())?;
        if value.is_null() {
            return Ok(None);
        }

        merge_keys(&mut value).map_err(|error| error.to_string())?;
        normalize_fields(&mut value);
        unquoted::quote_names(&mut value);

        let whole = misspelling::without_anchors(&value, text);
        let mut document: Self =
            serde_yaml_ng::from_value(value).map_err(|error| error.to_string())?;
        document.whole = whole;

        if let Some(kind) = KINDS
            .into_iter()
            .find(|kind| kind.eq_ignore_ascii_case(document.kind.trim()))
        {
            kind.clone_into(&mut document.kind);
        }
        if let Some(serde_yaml_ng::Value::String(kind)) = document.spec.get_mut("type") {
            *kind = kind.trim().to_ascii_lowercase();
        }
        Ok(Some(document))
    }

    pub(super) fn key(&self) -> (String, String) {
        (self.kind.clone(), self.metadata.name.clone())
    }

    /// Whether the document's namespace and scopes include the node of `reader`.
    pub(super) fn is_for(&self, reader: ResourceReader<'_>) -> bool {
        let namespace = &self.metadata.namespace;
        let is_other_namespace = reader
            .namespace
            .is_some_and(|node_namespace| !namespace.is_empty() && node_namespace != namespace);
        let scopes = self.scopes.as_deref().unwrap_or_default();
        !is_other_namespace && (scopes.is_empty() || scopes.iter().any(|app| app == reader.app_id))
    }

    /// `spec.type` of a component.
    pub(super) fn spec_type(&self) -> Option<&str> {
        self.spec.get("type")?.as_str()
    }

    /// A setting of a component, if the file itself has a text for it.
    pub(super) fn plain_setting(&self, name: &str) -> Option<&str> {
        let mut settings = self.spec.get("metadata")?.as_sequence()?.iter();
        let found = settings.find(|item| {
            item["name"]
                .as_str()
                .is_some_and(|key| key.eq_ignore_ascii_case(name))
        })?;
        found["value"]
            .as_str()
            .filter(|text| !text.trim().is_empty())
    }

    /// `spec.version` of a component.
    pub(super) fn spec_version(&self) -> &str {
        self.spec
            .get("version")
            .and_then(|version| version.as_str())
            .unwrap_or("v1")
    }

    /// Whether this is a Configuration with security rules. `spec.mtls` does not count: it is meant
    /// for Dapr's control plane.
    pub(super) fn has_rules(&self) -> bool {
        let is_present = |part: &str| part != "mtls" && self.spec.get(part).is_some();
        self.kind == "Configuration" && misspelling::RULE_PARTS.into_iter().any(is_present)
    }

    /// The secret store that the document names.
    pub(super) fn secret_store(&self) -> Option<&str> {
        self.auth
            .as_ref()
            .map(|auth| auth.secret_store.as_str())
            .filter(|name| !name.is_empty())
    }

    pub(super) fn spec<T: DeserializeOwned>(self) -> Result<T, String> {
        let spec = if self.spec.is_null() {
            serde_yaml_ng::Mapping::new().into()
        } else {
            self.spec
        };
        serde_yaml_ng::from_value(spec).map_err(|error| error.to_string())
    }
}

impl ResourceValue {
    /// The reference to a secret, if the value is one.
    pub fn secret(&self) -> Option<&SecretKeyRef> {
        // Ignore an empty reference, which exported files have beside a plain value.
        self.secret_key_ref
            .as_ref()
            .filter(|secret| !secret.name.is_empty())
    }

    /// The environment variable that has the value, if there is one.
    pub fn variable(&self) -> Option<&str> {
        self.env_ref.as_deref().filter(|name| !name.is_empty())
    }

    /// The value as text, from the file or from an environment variable. A number or a boolean
    /// becomes text in its canonical form: `1.10` is `1.1`. A list or a map becomes JSON.
    pub(crate) fn text(&self, env: EnvVars) -> Result<Option<String>, String> {
        if self.secret().is_some() {
            return Err("a secretKeyRef is not supported here".to_owned());
        }

        if let Some(name) = self.variable() {
            if !may_read_variable(name) {
                return Err(format!("envRef may not name {name}"));
            }
            return Ok(Some(env(name).unwrap_or_default()));
        }

        let Some(value) = &self.value else {
            return Ok(None);
        };
        if let Some(text) = value.as_str() {
            return Ok(Some(text.to_owned()));
        }
        if value.is_bool() || value.is_number() {
            return serde_yaml_ng::to_string(value)
                .map(|text| Some(text.trim_end().to_owned()))
                .map_err(|error| error.to_string());
        }
        if value.is_null() {
            Ok(None)
        } else {
            serde_json::to_string(value)
                .map(Some)
                .map_err(|error| error.to_string())
        }
    }
}

/// Whether a resource may read this environment variable. It must not read the node's tokens and
/// passwords.
pub fn may_read_variable(variable: &str) -> bool {
    variable != "APP_API_TOKEN"
        && !is_node_secret(variable)
        && !["DAPR_", "CALLBOARD_"]
            .iter()
            .any(|prefix| variable.starts_with(prefix))
}

impl ComponentSpec {
    /// All settings of the component.
    pub(super) fn settings(&self) -> impl Iterator<Item = &NameValue> {
        self.metadata.iter().flatten()
    }

    /// The value of one setting.
    pub(super) fn setting(&self, name: &str, env: EnvVars) -> Result<Option<String>, String> {
        let item = self
            .settings()
            .find(|item| item.name.eq_ignore_ascii_case(name));
        match item {
            Some(item) => item.value.text(env),
            None => Ok(None),
        }
    }
}

/// Whether a metadata value means yes.
pub fn is_truthy(text: &str) -> bool {
    matches!(
        text.trim().to_ascii_lowercase().as_str(),
        "y" | "yes" | "true" | "t" | "on" | "1"
    )
}

/// Replaces `$NAME` and `${NAME}` by environment variables. A variable that is not set becomes an
/// empty string. The secrets of the node count as not set, because its app can read parts of a
/// Configuration in the metadata.
pub(super) fn expand_variables(text: &str, env: EnvVars) -> String {
    let mut expanded = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(dollar) = rest.find('$') {
        expanded.push_str(&rest[..dollar]);
        let after = &rest[dollar + 1..];
        let braced = after
            .strip_prefix('{')
            .and_then(|inner| inner.split_once('}'));
        let (name, tail) = match braced {
            Some((name, tail)) => (name, tail),
            None => {
                let end = after
                    .find(|c: char| !c.is_ascii_alphanumeric() && c != '_')
                    .unwrap_or(after.len());
                after.split_at(end)
            }
        };

        if name.is_empty() {
            expanded.push('$');
        } else if !is_node_secret(name) {
            expanded.push_str(&env(name).unwrap_or_default());
        }
        rest = tail;
    }

    expanded.push_str(rest);
    expanded
}

/// What is known about the node that reads the resources. It decides which of them apply, and what
/// they may access.
#[derive(Debug, Clone, Copy)]
pub struct ResourceReader<'a> {
    /// A resource with `scopes` must name this app.
    pub app_id: &'a str,
    /// `NAMESPACE`, if the environment sets it.
    pub namespace: Option<&'a str>,
    /// The environment variables, for `envRef` and for Configuration files.
    pub env: EnvVars,
    /// Where the secrets of stores that are not local come from.
    pub secrets: &'a SecretsConfig,
    /// The node's own files, which no resource may access.
    pub own_files: &'a OwnFiles,
    /// `--ignore-middleware`.
    pub ignored_middleware: &'a [String],
    /// `--forward-components`.
    pub forwarded: &'a [String],
    /// Whether the app speaks gRPC, in which case it cannot have an `appHttpPipeline`.
    pub app_speaks_grpc: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The setting `a` of a component whose file ends with `rest`.
    fn setting(rest: &str) -> Result<Option<String>, String> {
        let text = format!(
            "kind: Component\nmetadata: {{name: &own shop}}\nspec:\n  metadata:\n  - name: a\n    {rest}"
        );
        ResourceDocument::parse(&text)?
            .unwrap()
            .spec::<ComponentSpec>()?
            .setting("a", |_| None)
    }

    #[test]
    fn a_value_keeps_its_text_unless_yaml_reads_it_as_a_number_or_a_boolean() {
        for (written, text) in [
            ("yes", "yes"),
            ("True", "true"),
            ("010", "010"),
            ("0x1F", "31"),
            ("1_000", "1_000"),
            ("1.10", "1.1"),
            ("'1.10'", "1.10"),
            ("1e3", "1000.0"),
            // A client id of Google Cloud, which does not fit into 64 bits.
            ("106757699476307496867", "106757699476307496867"),
            (
                "[é, 106757699476307496867]",
                r#"["é","106757699476307496867"]"#,
            ),
            // A short hash of a commit.
            ("12e45678", "12e45678"),
            ("2026-01-01", "2026-01-01"),
            ("'x'#comment", "x"),
            ("|\n      x", "x"),
            ("|\n      x\n", "x\n"),
            ("*own", "shop"),
            ("{1: [a]}", r#"{"1":["a"]}"#),
        ] {
            assert_eq!(
                setting(&format!("value: {written}")),
                Ok(Some(text.to_owned())),
                "{written}"
            );
        }
        assert_eq!(setting("value: ~"), Ok(None));
    }

    #[test]
    fn a_template_in_an_unused_setting_does_not_break_the_others() {
        let rest = "value: x\n  - name: redisHost\n    value: {{ .Values.host }}";
        assert_eq!(setting(rest), Ok(Some("x".to_owned())));
    }

    #[test]
    fn a_file_of_compose_is_no_broken_resource() {
        assert!(matches!(
            ResourceDocument::parse("version: '2'\nservices: {kafka: {}}"),
            Ok(None)
        ));
        assert!(ResourceDocument::parse("scopes: [shop]").is_err());
    }

    #[test]
    fn the_error_of_a_broken_document_says_what_is_wrong() {
        for (rest, said) in [
            (
                "value: x\n    value: y",
                r#"duplicate entry with key "value""#,
            ),
            ("value: *other", "unknown anchor at line 6"),
            (
                "value: x: y",
                "mapping values are not allowed in this context at line 6",
            ),
            ("envRef: [x]", "expected a string"),
        ] {
            let error = setting(rest).unwrap_err();
            assert!(error.contains(said), "{rest}: {error}");
        }
    }
}
