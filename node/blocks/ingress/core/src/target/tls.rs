//! `SSLInfo`: the TLS settings of a connection.
//!
//! A connection whose settings require TLS never sends plain text. A server that is known when the
//! proxy is deployed is checked then, and any other one before each call.

use crate::bundle::XmlElement;
use crate::bundle::xml::parse_bool;
use crate::cipher_suites::{ExcludedSuites, SUPPORTED};
use crate::compile::BundleCompiler;
use crate::outside::TlsChoice;
use crate::template::{MessageTemplate, UnresolvedVariable};
use crate::variable::FlowState;

/// The compiled `<SSLInfo>` of a connection.
#[derive(Debug, Clone, Default)]
pub struct TlsSettings {
    /// Whether the servers of a load balancer are called with TLS. For a URL, the scheme decides.
    pub is_enabled: bool,
    /// Whether calls without TLS are refused.
    is_required: bool,
    key_store: Option<MessageTemplate>,
    key_alias: Option<MessageTemplate>,
    trust_store: Option<MessageTemplate>,
    expected_name: Option<String>,
    /// A `CommonName` with a wildcard, in lower case. The certificate must be valid for the host,
    /// so the host must match.
    host_pattern: Option<String>,
    ignores_errors: bool,
    excluded: ExcludedSuites,
}

impl TlsSettings {
    /// The settings of a route, which can only name a trust store.
    pub fn with_trust_store(store: &str) -> Self {
        Self {
            trust_store: Some(MessageTemplate::plain(store)),
            ..Self::default()
        }
    }

    pub fn parse(info: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        // The third argument is the safe value, which applies if the element contains a variable.
        let enabled = parse_switch(info, "Enabled", true, compiler);
        let is_enforced = parse_switch(info, "Enforce", true, compiler) == Some(true);
        let uses_client_auth =
            parse_switch(info, "ClientAuthEnabled", true, compiler) == Some(true);
        let is_unverified =
            parse_switch(info, "IgnoreValidationErrors", false, compiler) == Some(true);

        let mut template = |name: &str| info.child_text(name).map(|text| compiler.template(text));
        let name = info.child_text("CommonName");
        let has_checks =
            uses_client_auth || name.is_some() || info.child_text("TrustStore").is_some();
        let key_store = template("KeyStore");
        let key_alias = template("KeyAlias");
        let settings = Self {
            is_enabled: is_enforced || enabled == Some(true),
            is_required: is_enforced || enabled.unwrap_or(has_checks),
            key_store: if uses_client_auth { key_store } else { None },
            key_alias: if uses_client_auth { key_alias } else { None },
            trust_store: template("TrustStore"),
            expected_name: name.filter(|name| !name.contains('*')).map(str::to_owned),
            host_pattern: name
                .filter(|name| name.contains('*'))
                .map(str::to_ascii_lowercase),
            ignores_errors: is_unverified
                && !is_enforced
                && compiler.environment.allows_unverified_tls,
            excluded: excluded_suites(info, compiler),
        };

        for (configured, store_names) in [
            (
                &settings.key_store,
                compiler.environment.key_stores.keys().collect::<Vec<_>>(),
            ),
            (
                &settings.trust_store,
                compiler.environment.trust_stores.keys().collect(),
            ),
        ] {
            if let Some(name) = configured.as_ref().and_then(MessageTemplate::as_plain) {
                let store = compiler.environment.store_name(name);
                if !store_names.iter().any(|existing| *existing == store) {
                    compiler.problems.warn(format!(
                        "the environment has no store {store:?}, so calls will fail"
                    ));
                }
            }
        }

        if is_unverified && !settings.ignores_errors {
            let reason = if is_enforced {
                "<Enforce> is true"
            } else {
                "the environment does not allow it"
            };
            compiler
                .problems
                .warn(format!("IgnoreValidationErrors has no effect: {reason}"));
        }
        if let Some(store) = info.child("CRLStore").filter(|store| store.has_text()) {
            let reason = "the node does not check lists of revoked certificates";
            compiler.problems.error(format!(
                "line {}: <CRLStore> has no effect: {reason}",
                store.line
            ));
        }

        settings
    }

    /// The settings that have no variables. Probes have only these, because they belong to no flow.
    pub fn literal(&self) -> TlsChoice {
        let literal =
            |template: &Option<MessageTemplate>| Some(template.as_ref()?.as_plain()?.to_owned());
        TlsChoice {
            key_store: literal(&self.key_store),
            key_alias: literal(&self.key_alias),
            trust_store: literal(&self.trust_store),
            expected_name: self.expected_name.clone(),
            ignores_errors: self.ignores_errors,
            excluded: self.excluded,
        }
    }

    /// Renders the settings with the flow's variables.
    ///
    /// # Errors
    ///
    /// A variable has no value.
    pub fn render(&self, state: &FlowState) -> Result<TlsChoice, UnresolvedVariable> {
        let ignores_unresolved = false;
        let render = |template: &Option<MessageTemplate>| {
            template
                .as_ref()
                .map(|template| template.render(state, ignores_unresolved))
                .transpose()
        };
        Ok(TlsChoice {
            key_store: render(&self.key_store)?,
            key_alias: render(&self.key_alias)?,
            trust_store: render(&self.trust_store)?,
            expected_name: self.expected_name.clone(),
            ignores_errors: self.ignores_errors,
            excluded: self.excluded,
        })
    }

    /// Returns the reason if these settings forbid calling a server. `host` is `None` if it is not
    /// known yet.
    pub fn refusal(&self, is_tls: bool, host: Option<&str>) -> Option<&'static str> {
        if !is_tls {
            return self
                .is_required
                .then_some("<SSLInfo> asks for TLS, but the call would be plain text");
        }

        let (prefix, suffix) = self.host_pattern.as_deref()?.split_once('*')?;
        let is_matched = host?
            .to_ascii_lowercase()
            .strip_prefix(prefix)
            .is_some_and(|rest| rest.ends_with(suffix));
        (!is_matched).then_some("the host does not match the <CommonName> of <SSLInfo>")
    }
}

/// Parses a boolean child, or returns `None` if it is absent. A value with a variable counts as
/// `safe`.
fn parse_switch(
    info: &XmlElement,
    name: &str,
    safe: bool,
    compiler: &mut BundleCompiler<'_>,
) -> Option<bool> {
    let child = info.child(name).filter(|child| !child.is_blank())?;
    let line = child.line;
    let text = child.trimmed_text();

    let value = parse_bool(text);
    if value.is_none() && text.contains('{') {
        compiler.problems.warn(format!(
            "line {line}: <{name}> has a variable, so it always counts as {safe}"
        ));
    } else if value.is_none() {
        compiler.problems.error(format!(
            "line {line}: <{name}> must be true or false, not {text:?}"
        ));
    }
    Some(value.unwrap_or(safe))
}

/// Reads `Protocols` and `Ciphers`. Each has its names in children, or in a text with commas.
fn excluded_suites(info: &XmlElement, compiler: &mut BundleCompiler<'_>) -> ExcludedSuites {
    let mut excluded = ExcludedSuites::default();
    for list in info
        .children_named("Protocols")
        .chain(info.children_named("Ciphers"))
    {
        let texts = list
            .children
            .iter()
            .chain([list])
            .flat_map(|element| element.text.split(','));
        let names: Vec<&str> = texts
            .map(str::trim)
            .filter(|name| !name.is_empty())
            .collect();

        for name in names
            .iter()
            .filter(|name| ExcludedSuites::from_allowed(&[name]).excludes_all())
        {
            compiler.problems.warn(format!(
                "line {}: {name} is never used: {SUPPORTED}",
                list.line
            ));
        }
        excluded = excluded.union(ExcludedSuites::from_allowed(&names));
    }

    if excluded.excludes_all() {
        compiler.problems.error(format!(
            "line {}: <Protocols> and <Ciphers> allow no call: {SUPPORTED}",
            info.line
        ));
    }
    excluded
}
