//! Loads the ingress's environment file, with the keys and certificates that it names.
//!
//! The file holds what API proxies need besides their bundles, such as target servers, routes and
//! TLS stores. A *named secret* is a value given as `{file: PATH}` or `{env: NAME}`, which
//! `secrets` reads later. The *organization* is what the management API adds.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use callboard_http::client::tls::ClientTls;
use callboard_ingress_core::environment::{IngressEnvironment, KeyPair};
use callboard_ingress_core::organization::Organization;
use callboard_ingress_core::outside::TlsChoice;
use callboard_ingress_core::route_settings::ShortOrFull;
use callboard_ingress_core::routing::compile_route;
use callboard_ingress_core::secret::{EnvironmentValue, SecretSource};
use callboard_os::own_files::{PROC_DIR, REFUSAL_REASON};
use callboard_resources::{may_read_variable, read_text};

use super::error::SourceProblem;

/// The environment of deployments if the node's environment file names no other one.
pub const DEFAULT_ENVIRONMENT: &str = "default";

/// Why a blank file replaces no environment: most often it is an accident.
pub const BLANK_FILE: &str = "the file is empty; to remove all its content, write {}";

/// An environment in which all certificates and keys are PEM texts or named secrets, not paths.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LoadedEnvironment {
    pub settings: IngressEnvironment,
    /// Where the environment comes from, or empty if there is none.
    pub source: String,
    /// The named secrets that this node failed to read, each with the reason.
    pub missing_secrets: Vec<SourceProblem>,
    /// Whether the file has no content, not even a comment.
    pub is_blank: bool,
    /// How many of the target servers come from the organization. They follow those of the file.
    managed_servers: usize,
}

impl LoadedEnvironment {
    /// Parses an environment, and reads the PEM files that it names. Named secrets are not read.
    ///
    /// `directory` is the base of relative paths. It is `None` for the cluster's environment, which
    /// must not contain paths.
    ///
    /// # Errors
    ///
    /// The text is not a valid environment, or a file that it names cannot be read.
    pub(crate) fn parse(
        text: &str,
        source: &str,
        directory: Option<&Path>,
    ) -> Result<Self, String> {
        let mut settings = IngressEnvironment::parse(text).map_err(|error| error.to_string())?;
        for (secret, _) in settings.named_secrets() {
            check_source(secret)
                .map_err(|reason| format!("{secret} cannot be a secret: {reason}"))?;
        }

        let pairs = settings
            .key_stores
            .values_mut()
            .flat_map(BTreeMap::iter_mut)
            .chain(&mut settings.certificates);
        for (name, KeyPair { certificate, key }) in pairs {
            read_pem(certificate, directory)
                .map_err(|reason| format!("the certificate of {name}: {reason}"))?;
            read_pem(key, directory).map_err(|reason| format!("the key of {name}: {reason}"))?;
        }
        for (name, store) in &mut settings.trust_stores {
            read_pem(store, directory)
                .map_err(|reason| format!("the trust store {name}: {reason}"))?;
        }

        // If a route with checks were left out, one with a shorter path could get its requests. So
        // an error in such a route invalidates the whole file.
        for (path, route) in settings
            .routes
            .iter()
            .filter(|(_, route)| matches!(route, ShortOrFull::Full(_)))
        {
            compile_route(path, route, &settings)
                .map_err(|reason| format!("the route {reason}"))?;
        }

        // Hosts in URLs are compared in lower case.
        for server in &mut settings.target_servers {
            server.host.make_ascii_lowercase();
        }
        let hosts = std::mem::take(&mut settings.hosts).into_iter();
        settings.hosts = hosts
            .map(|(host, url)| (host.to_ascii_lowercase(), url))
            .collect();

        Ok(Self {
            settings,
            source: source.to_owned(),
            missing_secrets: Vec::new(),
            is_blank: text.trim().is_empty(),
            managed_servers: 0,
        })
    }

    /// Whether the file has lost the content that it had in `earlier`. Editors and `cp` empty a file
    /// before they write it.
    pub(crate) fn is_emptied_since(&self, earlier: &Self) -> bool {
        self.is_blank && !earlier.is_blank && !earlier.source.is_empty()
    }

    /// Replaces the target servers and flow hooks that come from the management API.
    pub fn set_managed(&mut self, organization: &Organization) {
        let managed = organization.servers_in(&self.settings.name);
        let servers = &mut self.settings.target_servers;
        servers.truncate(servers.len().saturating_sub(self.managed_servers));
        self.managed_servers = managed.len();
        servers.extend(managed);

        self.settings
            .attached_hooks
            .clone_from(&organization.flow_hooks);
    }

    /// Returns a copy with [`set_managed`](Self::set_managed) applied.
    pub fn with_managed(&self, organization: &Organization) -> Arc<Self> {
        let mut copy = self.clone();
        copy.set_managed(organization);
        Arc::new(copy)
    }

    /// The keys and certificates of a connection.
    ///
    /// # Errors
    ///
    /// The environment has no such store or key, or this node is missing its named secret.
    pub(crate) fn tls(&self, choice: &TlsChoice) -> Result<ClientTls, String> {
        let settings = &self.settings;
        let mut tls = ClientTls::default();
        if let Some(name) = &choice.trust_store {
            let store = settings.store_name(name);
            let pem = settings
                .trust_stores
                .get(store)
                .ok_or_else(|| format!("there is no trust store {store}"))?;
            let pem = pem
                .text()
                .ok_or_else(|| format!("this node lacks the secret of the trust store {store}"))?;
            tls.root_ca = Some(pem.to_owned());
        }

        if let Some(name) = &choice.key_store {
            let store = settings.store_name(name);
            let keys = settings
                .key_stores
                .get(store)
                .ok_or_else(|| format!("there is no key store {store}"))?;
            let found = match &choice.key_alias {
                Some(alias) => keys.get(alias),
                None => keys.values().next(),
            };
            let pair = found.ok_or_else(|| format!("the key store {store} has no such key"))?;
            let (certificate, key) = pair
                .texts()
                .ok_or_else(|| format!("this node lacks a secret of the key store {store}"))?;

            tls.certificate = Some(certificate.to_owned());
            tls.private_key = Some(key.to_owned());
        }

        Ok(tls)
    }

    /// The URL to which the environment redirects calls of this host.
    pub fn replacement(&self, host: &str, port: u16) -> Option<&str> {
        let hosts = &self.settings.hosts;
        if hosts.is_empty() {
            return None;
        }

        let host_entry = hosts
            .get(&format!("{host}:{port}"))
            .or_else(|| hosts.get(host));
        host_entry.or_else(|| hosts.get("*")).map(String::as_str)
    }
}

/// Replaces a path by the text of its file. The error does not show the path: it may be a key in
/// a different form.
fn read_pem(value: &mut EnvironmentValue, directory: Option<&Path>) -> Result<(), String> {
    if let EnvironmentValue::Text(text) = value
        && !text.contains("-----BEGIN")
    {
        let directory = directory.ok_or(
            "the environment of the cluster needs a PEM text, {file: PATH} or {env: NAME}",
        )?;
        let read = read_text(&directory.join(text.as_str()));
        *text = read
            .map_err(|error| format!("it is no PEM text, and no file that can be read: {error}"))?;
    }
    Ok(())
}

/// Refuses a secret source that no node would read. It accesses neither the file nor the variable.
pub(crate) fn check_source(source: &SecretSource) -> Result<(), &'static str> {
    match source {
        SecretSource::Env(name) if !may_read_variable(name) => Err(REFUSAL_REASON),
        SecretSource::File(path) if Path::new(path).starts_with(PROC_DIR) => Err(REFUSAL_REASON),
        SecretSource::File(path) if !Path::new(path).is_absolute() => {
            Err("its path must begin with /")
        }
        SecretSource::Env(_) | SecretSource::File(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = include_str!("../../../../../deploy/docs/reference/ingress.md");
    const PROXIES_PAGE: &str = include_str!("../../../../../deploy/docs/reference/proxies.md");

    #[test]
    fn the_environment_of_the_documentation_is_valid() {
        let example = |heading: &str| {
            let section = PAGE.split_once(heading).unwrap().1;
            section
                .split("```yaml\n")
                .nth(1)
                .and_then(|rest| rest.split("```").next())
                .unwrap()
        };
        let loaded = LoadedEnvironment::parse(example("## Route settings"), "", None).unwrap();
        assert!(!loaded.settings.routes.is_empty());

        let settings = IngressEnvironment::parse(example("## Environment file")).unwrap();
        assert_eq!(
            (settings.store_name("ref://theirs"), settings.callouts.len()),
            ("partners", 2)
        );
    }

    #[test]
    fn a_key_that_is_no_pem_is_not_shown() {
        let text = "certificates: {shop: {certificate: '-----BEGIN', key: s3cret}}";
        let error = LoadedEnvironment::parse(text, "", Some(Path::new("/"))).unwrap_err();
        assert!(
            error.contains("the key of shop") && !error.contains("s3cret"),
            "{error}"
        );
    }

    #[test]
    fn a_call_fails_if_the_node_lacks_its_trust_store() {
        let environment =
            LoadedEnvironment::parse("trustStores: {partners: {env: PEM}}", "", None).unwrap();
        let choice = TlsChoice {
            trust_store: Some("partners".to_owned()),
            ..TlsChoice::default()
        };
        assert!(environment.tls(&choice).is_err());
    }

    #[test]
    fn calls_are_redirected_however_their_host_is_written() {
        let environment =
            LoadedEnvironment::parse("hosts: {API.example: 'http://stub'}", "", None).unwrap();
        assert_eq!(
            environment.replacement("api.example", 443),
            Some("http://stub")
        );
    }

    #[test]
    fn the_documentation_has_every_choice_with_its_default() {
        let usual = serde_json::to_value(IngressEnvironment::default().choices).unwrap();
        for (name, value) in usual.as_object().unwrap() {
            let value = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            let row = PROXIES_PAGE
                .lines()
                .find(|line| line.starts_with(&format!("| `{name}` ")))
                .unwrap_or_default();
            assert!(row.contains(&format!("| `{value}` ")), "{name}: {row:?}");
        }
    }
}
