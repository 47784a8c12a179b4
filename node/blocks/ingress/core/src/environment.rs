//! The environment file of the ingress, in YAML. It holds what differs between environments, such
//! as servers, keys and certificates, so that the bundles of Apigee proxies need no change.
//!
//! A *named secret* is a value that the file does not contain, but names by a file or variable of
//! the node (`secret.rs`). A *callout* is a call that a `ServiceCallout` policy makes.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use crate::cipher_suites::ExcludedSuites;
use crate::condition::ConditionPrecedence;
use crate::entity::{ApiProduct, AppDeveloper, DeveloperApp};
use crate::flow_hook::{AttachedHook, FlowHook, HookPoint};
use crate::outside::TlsChoice;
use crate::route_settings::{RouteSettings, ShortOrFull};
use crate::secret::{EnvironmentValue, SecretSource};

/// All settings of an environment. Every part may be left out.
#[derive(Debug, Clone, Serialize, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct IngressEnvironment {
    /// The variable `organization.name`, and the name that the management API shows.
    pub organization: String,
    /// The environment whose deployed bundles the node serves. Empty means every environment.
    pub name: String,
    /// Servers that the load balancers of bundles refer to by name.
    pub target_servers: Vec<TargetServer>,
    /// Shared flows that run for all proxies, but not for `routes`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub flow_hooks: BTreeMap<HookPoint, FlowHook>,
    /// The hooks of the management API. The node adds them after it has read the file.
    #[serde(skip)]
    pub attached_hooks: Vec<AttachedHook>,
    /// Values by map and key. A value applies until a flow writes its key.
    pub key_value_maps: BTreeMap<String, BTreeMap<String, EnvironmentValue>>,
    /// Values by set and key. Bundles read them as `propertyset.<set>.<key>`.
    pub property_sets: BTreeMap<String, BTreeMap<String, EnvironmentValue>>,
    /// The keys that `VerifyAPIKey` accepts.
    pub api_keys: Vec<ApiKey>,
    /// The products that define what the keys of `apps` may call.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub api_products: Vec<ApiProduct>,
    /// The owners of `apps`. One that is not listed has only an email.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub developers: Vec<AppDeveloper>,
    /// Clients whose keys are good for their API products.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub apps: Vec<DeveloperApp>,
    /// The bearer tokens of connections with `<Authentication>`, by the host that is called:
    /// `api.example.com`, `*.example.com`, or `*` for every host that a bundle names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tokens: BTreeMap<String, EnvironmentValue>,
    /// Keys for client certificates, by store and alias.
    pub key_stores: BTreeMap<String, BTreeMap<String, KeyPair>>,
    /// Trusted certificates by store: PEM texts, paths of PEM files, or named secrets.
    pub trust_stores: BTreeMap<String, EnvironmentValue>,
    /// The stores that bundles refer to as `ref://name`.
    pub references: BTreeMap<String, String>,
    /// Certificates of the ingress port, by host name.
    pub certificates: BTreeMap<String, KeyPair>,
    /// Redirects calls: from `host` or `host:port` to a URL. `*` is for all other hosts.
    pub hosts: BTreeMap<String, String>,
    /// The routes that the ingress publishes without a bundle: `/shop: app:shop`, or a target with
    /// settings.
    pub routes: BTreeMap<String, ShortOrFull<String, RouteSettings>>,
    /// The idle timeout of a route's target, before and during its response. It also applies to
    /// routes of the command line.
    pub route_seconds: Option<NonZeroU32>,
    /// Private addresses that calls may reach if their host came from a request: `10.1.0.0/16`,
    /// `*.internal:8080`, `callboard://app/shop`.
    pub allowed_private_hosts: Vec<String>,
    /// Unsupported types of policies that do nothing. Without this, such a policy is an error.
    pub skipped_policies: Vec<String>,
    /// Options of callouts, by `proxy/policy`.
    pub callouts: BTreeMap<String, CalloutOptions>,
    /// Whether bundles may turn off the check of certificates, by `IgnoreValidationErrors`.
    pub allows_unverified_tls: bool,
    /// How conditions that mix `and` and `or` are read.
    pub condition_precedence: PrecedenceName,
    /// How the node behaves where Apigee's manual is not clear.
    pub choices: FormatChoices,
    /// The default lifetime of cache entries, by cache, in seconds.
    pub caches: BTreeMap<String, u64>,
    /// How many MiB a proxy may keep with `PopulateCache`, by proxy.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub cache_megabytes: BTreeMap<String, u32>,
}

/// Choices where Apigee's format is ambiguous. With the defaults, Apigee's examples run.
#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct FormatChoices {
    /// The response of a route without a target begins with the headers of the request, except for
    /// its credentials.
    pub null_route_echoes: bool,
    /// A callout with a payload and without a verb is a POST.
    pub payload_means_post: bool,
    /// A path that a policy has set is appended to the URL even if `target.copy.pathsuffix` is
    /// false.
    pub set_path_always_counts: bool,
    /// A callout without a `Response` fails if its server cannot be reached.
    pub unreachable_is_fault: bool,
    /// The response to a callout stays readable if its status is a failure.
    pub keeps_failed_answer: bool,
    /// The last part of the fault's code if a callout needs a variable that has no value.
    pub unresolved_code: String,
    /// An empty element in `Copy`, such as `<Verb/>`, copies its part.
    pub empty_copy_counts: bool,
    /// `Timeout` is for the whole callout, and not only for each wait.
    pub timeout_is_total: bool,
    /// A host that comes from a variable may have a private address.
    pub allows_private_hosts: bool,
}

impl Default for FormatChoices {
    fn default() -> Self {
        Self {
            payload_means_post: true,
            set_path_always_counts: true,
            unreachable_is_fault: true,
            keeps_failed_answer: true,
            unresolved_code: "UnresolvedVariable".to_owned(),
            empty_copy_counts: true,
            timeout_is_total: true,
            allows_private_hosts: false,
            null_route_echoes: true,
        }
    }
}

impl Default for IngressEnvironment {
    fn default() -> Self {
        Self {
            organization: "default".to_owned(),
            name: String::new(),
            target_servers: Vec::new(),
            flow_hooks: BTreeMap::new(),
            attached_hooks: Vec::new(),
            key_value_maps: BTreeMap::new(),
            property_sets: BTreeMap::new(),
            api_keys: Vec::new(),
            api_products: Vec::new(),
            developers: Vec::new(),
            apps: Vec::new(),
            tokens: BTreeMap::new(),
            key_stores: BTreeMap::new(),
            trust_stores: BTreeMap::new(),
            references: BTreeMap::new(),
            certificates: BTreeMap::new(),
            hosts: BTreeMap::new(),
            routes: BTreeMap::new(),
            route_seconds: None,
            allowed_private_hosts: Vec::new(),
            skipped_policies: Vec::new(),
            callouts: BTreeMap::new(),
            allows_unverified_tls: false,
            condition_precedence: PrecedenceName::OrFirst,
            choices: FormatChoices::default(),
            caches: BTreeMap::new(),
            cache_megabytes: BTreeMap::new(),
        }
    }
}

/// [`ConditionPrecedence`] as the environment file writes it.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum PrecedenceName {
    /// `a and b or c` is `a and (b or c)`.
    #[default]
    OrFirst,
    /// `a and b or c` is `(a and b) or c`.
    Java,
}

impl From<PrecedenceName> for ConditionPrecedence {
    fn from(name: PrecedenceName) -> Self {
        match name {
            PrecedenceName::OrFirst => Self::OrFirst,
            PrecedenceName::Java => Self::Java,
        }
    }
}

/// A server that load balancers can use.
#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TargetServer {
    /// Bundles refer to it as `<Server name="..."/>`.
    pub name: String,
    /// A name or an address, without a scheme.
    pub host: String,
    /// The port. It has no default, even with TLS.
    pub port: u16,
    /// Whether load balancers use the server. The default is `true`.
    #[serde(default = "enabled")]
    pub is_enabled: bool,
    /// Whether the server uses TLS: `true`, or the stores with the certificates for it.
    #[serde(default)]
    pub tls: ServerTls,
}

/// The field `tls` of a target server. The default is no TLS.
#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
#[serde(
    untagged,
    expecting = "expected true, false, or the names of stores, such as {trustStore: NAME}"
)]
pub enum ServerTls {
    /// TLS without stores of its own, or no TLS.
    Switch(bool),
    /// TLS with these stores, unless the bundle names others.
    Stores(ServerStores),
}

/// Names of stores in this file, and what a handshake may use.
#[derive(Debug, Clone, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ServerStores {
    /// The authorities that may sign the server's certificate.
    pub trust_store: Option<String>,
    /// The store with the client certificate. Without it, the node presents none.
    pub key_store: Option<String>,
    /// Which key of `key_store` is used.
    pub key_alias: Option<String>,
    /// The allowed protocols, such as `TLSv1.3`. Empty allows all that the node supports.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub protocols: Vec<String>,
    /// The allowed ciphers, such as `TLS_AES_256_GCM_SHA384`. Empty allows all that the node
    /// supports.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ciphers: Vec<String>,
}

impl Default for ServerTls {
    fn default() -> Self {
        Self::Switch(false)
    }
}

impl ServerTls {
    pub(crate) fn is_enabled(&self) -> bool {
        *self != Self::Switch(false)
    }

    /// Returns the TLS settings of the server, if it names stores.
    pub(crate) fn choice(&self) -> Option<TlsChoice> {
        let Self::Stores(ServerStores {
            trust_store,
            key_store,
            key_alias,
            protocols,
            ciphers,
        }) = self.clone()
        else {
            return None;
        };

        let excluded =
            ExcludedSuites::from_allowed(&protocols).union(ExcludedSuites::from_allowed(&ciphers));
        Some(TlsChoice {
            trust_store,
            key_store,
            key_alias,
            excluded,
            ..TlsChoice::default()
        })
    }
}

const fn enabled() -> bool {
    true
}

/// A certificate with its private key: PEM texts, paths of PEM files, or named secrets.
#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct KeyPair {
    /// The chain, with the leaf certificate first.
    pub certificate: EnvironmentValue,
    /// The private key of the first certificate.
    pub key: EnvironmentValue,
}

impl KeyPair {
    /// The certificate and the key. `None`: one of them is a named secret that this node does not
    /// have.
    pub fn texts(&self) -> Option<(&str, &str)> {
        Some((self.certificate.text()?, self.key.text()?))
    }
}

/// A key that `VerifyAPIKey` accepts, and what flows learn about its owner.
#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ApiKey {
    /// The secret that the client sends.
    pub key: EnvironmentValue,
    /// The variable `verifyapikey.<policy>.app.name`.
    #[serde(default)]
    pub app: String,
    /// The names of the proxies that accept the key. `None`: all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxies: Option<Vec<String>>,
    /// Further variables: `verifyapikey.<policy>.<name>`.
    #[serde(default)]
    pub attributes: BTreeMap<String, String>,
}

/// Options of a callout that the bundle format does not have.
#[derive(Debug, Clone, Default, Serialize, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct CalloutOptions {
    /// The maximum number of retries of a failed call. If it may have reached the server, only an
    /// idempotent call is retried. A policy retries only a tenth of its calls, plus one each
    /// second.
    pub retries: u32,
    /// How long the response to a GET is kept.
    pub cache_seconds: u64,
    /// Standard headers that are part of the cache's key, such as `Accept`. Credentials and unknown
    /// headers always are.
    pub cache_headers: Vec<String>,
    /// Whether the flow continues after a failure.
    pub fail_open: bool,
    /// The name of a group. Consecutive callouts of the same group are sent together.
    pub group: Option<String>,
    /// The number of consecutive failures after which the callout fails fast for `breakerSeconds`.
    pub breaker_failures: u32,
    /// How long the circuit breaker stays open before one call may try. 0 counts as 1.
    pub breaker_seconds: u64,
    /// How many of its calls may run at the same time on one node. Further ones fail at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_concurrent: Option<NonZeroU32>,
}

/// Why a text is not an environment. The message contains no secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidEnvironment {
    /// The text is not YAML, or a field is unknown or has the wrong form.
    #[error("{0}")]
    Syntax(String),
    /// An API product is invalid.
    #[error("{0}")]
    Product(String),
}

impl IngressEnvironment {
    /// Parses an environment file.
    ///
    /// # Errors
    ///
    /// The text is not YAML, has an unknown field, or has an invalid API product.
    pub fn parse(text: &str) -> Result<Self, InvalidEnvironment> {
        if text.trim().is_empty() {
            return Ok(Self::default());
        }

        // The log must not show lines of the file, because they may have keys.
        let options = serde_saphyr::options! { with_snippet: false };
        let environment: Self = serde_saphyr::from_str_with_options(text, options)
            .map_err(|error| InvalidEnvironment::Syntax(describe(&error)))?;
        for product in &environment.api_products {
            product.check().map_err(InvalidEnvironment::Product)?;
        }
        Ok(environment)
    }

    /// The secrets that the file names, each with the slot for its text.
    pub fn named_secrets(&mut self) -> impl Iterator<Item = (&SecretSource, &mut Option<String>)> {
        let pairs = self
            .key_stores
            .values_mut()
            .flat_map(BTreeMap::values_mut)
            .chain(self.certificates.values_mut());
        let maps = self
            .key_value_maps
            .values_mut()
            .chain(self.property_sets.values_mut());

        let values = pairs
            .flat_map(|pair| [&mut pair.certificate, &mut pair.key])
            .chain(self.trust_stores.values_mut())
            .chain(self.tokens.values_mut())
            .chain(maps.flat_map(BTreeMap::values_mut))
            .chain(
                self.routes
                    .values_mut()
                    .filter_map(|route| route.full_mut()?.jwt.as_mut()?.key_mut()),
            )
            .chain(self.apps.iter_mut().flat_map(DeveloperApp::secrets_mut))
            .chain(self.api_keys.iter_mut().map(|api_key| &mut api_key.key));

        values.filter_map(|value| match value {
            EnvironmentValue::Text(_) => None,
            EnvironmentValue::Named { source, text } => Some((&*source, text)),
        })
    }

    /// The texts of the named secrets that can get into the variables of a flow, and so must be
    /// masked.
    pub(crate) fn flow_secrets(&self) -> impl Iterator<Item = &str> {
        let values = self
            .key_value_maps
            .values()
            .chain(self.property_sets.values())
            .flat_map(BTreeMap::values);
        let values = values.chain(self.apps.iter().flat_map(DeveloperApp::secrets));
        // A server may repeat a token in its response.
        let values = values.chain(self.tokens.values());
        values
            .chain(self.api_keys.iter().map(|api_key| &api_key.key))
            .filter_map(EnvironmentValue::secret)
    }

    /// The hooks of the proxies that are deployed in `environment`. If the file and the API have
    /// one at a point, both run.
    pub fn hooks_in<'a>(
        &'a self,
        environment: &'a str,
    ) -> impl Iterator<Item = (HookPoint, &'a FlowHook)> {
        let attached = self
            .attached_hooks
            .iter()
            .filter(move |entry| entry.environment == environment);
        let file_applies = self.name.is_empty() || self.name == environment;
        let from_file = self.flow_hooks.iter().filter(move |_| file_applies);

        from_file
            .map(|(point, hook)| (*point, hook))
            .chain(attached.map(|entry| (entry.point, &entry.hook)))
    }

    pub(crate) fn target_server(&self, name: &str) -> Option<&TargetServer> {
        self.target_servers
            .iter()
            .find(|server| server.name == name)
    }

    /// Resolves the name of a store, which a bundle may give as `ref://name`.
    pub fn store_name<'a>(&'a self, name: &'a str) -> &'a str {
        match name.strip_prefix("ref://") {
            Some(reference) => self
                .references
                .get(reference)
                .map_or(reference, String::as_str),
            None => name,
        }
    }
}

/// Formats an error without secrets and without the names of Rust's types.
fn describe(error: &serde_saphyr::Error) -> String {
    const PLAIN_WORDS: [(&str, &str); 8] = [
        ("expected sequence start", "expected a list"),
        ("expected mapping start", "expected names with values"),
        (
            "externally tagged enum expected scalar or mapping",
            "expected a text, or a name with a value",
        ),
        ("invalid u16", "expected a whole number from 0 to 65535"),
        (
            "invalid u32",
            "expected a whole number from 0 to 4294967295",
        ),
        ("invalid u64", "expected a whole number of 0 or more"),
        ("a nonzero u32", "a whole number above 0"),
        ("null is not allowed here", "the value is missing"),
    ];

    // In `{key:s3cret}` a space is missing, so the name of the unknown field would reveal the secret.
    if let serde_saphyr::Error::SerdeUnknownField {
        expected, location, ..
    } = error.original_error()
        && ["key", "consumerKey", "secret"]
            .iter()
            .any(|name| expected.contains(name))
    {
        let (line, column) = (location.line(), location.column());
        return format!(
            "unknown field at line {line}, column {column}, expected one of {}",
            expected.join(", ")
        );
    }
    let text = error.render_with_formatter(&serde_saphyr::UserMessageFormatter);
    PLAIN_WORDS
        .iter()
        .fold(text, |text, (rust, plain)| text.replace(rust, plain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_says_in_plain_words_what_is_expected() {
        for (file, expected) in [
            ("routeSeconds: 30s", "a whole number from 0"),
            ("routeSeconds: 0", "a whole number above 0"),
            ("targetServers: a", "expected a list"),
            ("routes: a", "expected names with values"),
            ("routes: {/a: {to: }}", "the value is missing"),
            (
                "targetServers: [{name: a, host: b, port: 70000}]",
                "0 to 65535",
            ),
            (
                "targetServers: [{name: a, host: b, port: 1, tls: [1]}]",
                "true, false",
            ),
        ] {
            let error = IngressEnvironment::parse(file).unwrap_err().to_string();
            assert!(
                error.contains(expected) && error.contains("line 1"),
                "{error}"
            );
        }
    }

    #[test]
    fn an_upload_keeps_a_choice() {
        let chosen = IngressEnvironment::parse("choices: {nullRouteEchoes: false}").unwrap();
        let uploaded = serde_json::to_string_pretty(&chosen).unwrap();
        assert!(
            !IngressEnvironment::parse(&uploaded)
                .unwrap()
                .choices
                .null_route_echoes
        );
    }

    #[test]
    fn an_environment_has_defaults_for_what_it_leaves_out() {
        assert_eq!(
            IngressEnvironment::parse("").unwrap(),
            IngressEnvironment::default()
        );
        let text = "name: prod\ntargetServers:\n- {name: east, host: 10.0.0.1, port: 80}\nreferences: {a: b}\n\
            conditionPrecedence: java\ncallouts: {shop/SC: {retries: 1}}";
        let environment = IngressEnvironment::parse(text).unwrap();
        assert!(environment.target_server("east").unwrap().is_enabled);
        assert_eq!(
            (
                environment.store_name("ref://a"),
                environment.store_name("a")
            ),
            ("b", "a")
        );
        assert_eq!(environment.callouts["shop/SC"].retries, 1);
        for wrong in ["targets: []", "name: [", "targetServers: [{name: a}]"] {
            assert!(IngressEnvironment::parse(wrong).is_err(), "{wrong}");
        }
        let error = IngressEnvironment::parse("name: prod\napiKeys:\n- {key: s3cret, ap: web}\n")
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("line 3") && !error.contains("s3cret"),
            "{error}"
        );
        for wrong in [
            "apiKeys: [{key:s3cret}]",
            "apiKeys: [{s3cret: web}]",
            "apiKeys: [s3cret]",
        ] {
            let error = IngressEnvironment::parse(wrong).unwrap_err().to_string();
            assert!(!error.contains("s3cret"), "{error}");
        }
    }
}
