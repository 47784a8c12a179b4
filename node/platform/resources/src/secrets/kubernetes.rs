//! `secretstores.kubernetes`: the Secrets that the pod's service account may read.
//!
//! Each request of an app goes to the API server. A Secret that resources refer to is fetched once
//! each time they are parsed. While the API server is unavailable, such a Secret keeps its former
//! values.
//!
//! Source: `secretstores/kubernetes` in dapr/components-contrib, for the choice of the namespace.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use callboard_config::secrets::KubernetesAccess;
use parking_lot::Mutex;
use serde::Deserialize;

use super::lookup::{SecretLookupError, SecretTexts};
use crate::kubernetes_api::{self, KubernetesError};

const TIMEOUT: Duration = Duration::from_secs(5);
/// How often the Secrets that resources refer to are fetched again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The refresh interval if one of the Secrets could not be read.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The type of Helm's records. They are large, and have a copy of each Secret of their chart.
const HELM_RELEASE: &str = "helm.sh/release.v1";

type FetchedSecrets = BTreeMap<String, Result<SecretTexts, SecretLookupError>>;

pub(super) struct KubernetesSecrets {
    access: KubernetesAccess,
    /// The namespace for requests that specify none.
    namespace: Option<String>,
    /// The Secrets that resources refer to, by name.
    referenced: Mutex<FetchedSecrets>,
    /// The Secrets that the previous version of the resources referred to.
    former: FetchedSecrets,
    /// The error of the first fetch that found the server unavailable, so that later ones do not
    /// wait for it.
    outage: Mutex<Option<SecretLookupError>>,
}

impl PartialEq for KubernetesSecrets {
    fn eq(&self, other: &Self) -> bool {
        // Clone, so that the two locks are never held together.
        let referenced = self.referenced.lock().clone();
        self.namespace == other.namespace && referenced == *other.referenced.lock()
    }
}

impl KubernetesSecrets {
    pub fn new(
        access: KubernetesAccess,
        namespace: Option<String>,
        previous: Option<&Self>,
    ) -> Self {
        let previous = previous.filter(|previous| previous.namespace == namespace);
        let former = previous
            .map(|previous| previous.referenced.lock().clone())
            .unwrap_or_default();
        Self {
            access,
            namespace,
            referenced: Mutex::default(),
            former,
            outage: Mutex::default(),
        }
    }

    pub async fn get(
        &self,
        name: &str,
        namespace: Option<&str>,
    ) -> Result<SecretTexts, SecretLookupError> {
        let path = format!(
            "{}/{}",
            self.collection_path(namespace)?,
            validate_segment(name)?
        );
        let secret: SecretObject = kubernetes_api::get(&self.access, &path, TIMEOUT).await?;
        secret.texts()
    }

    pub async fn all(
        &self,
        namespace: Option<&str>,
    ) -> Result<BTreeMap<String, SecretTexts>, SecretLookupError> {
        let path = format!(
            "{}?fieldSelector=type%21%3D{HELM_RELEASE}",
            self.collection_path(namespace)?
        );
        let list: SecretObjectList = kubernetes_api::get(&self.access, &path, TIMEOUT).await?;

        let readable = list.items.iter().filter(|secret| !secret.is_reserved());
        readable
            .map(|secret| {
                secret
                    .texts()
                    .map(|texts| (secret.metadata.name.clone(), texts))
            })
            .collect()
    }

    /// Fetches a Secret for a resource. Blocks the thread, as reading the resource's file does.
    pub fn resolve(&self, name: &str) -> Result<SecretTexts, SecretLookupError> {
        self.referenced
            .lock()
            .entry(name.to_owned())
            .or_insert_with(|| self.fetch_or_keep(name))
            .clone()
    }

    /// When to fetch the referenced Secrets again. `None` if there are none.
    pub fn refresh_interval(&self) -> Option<Duration> {
        self.referenced
            .lock()
            .values()
            .map(|fetched| {
                if fetched.is_ok() {
                    REFRESH_INTERVAL
                } else {
                    RETRY_INTERVAL
                }
            })
            .min()
    }

    /// Fetches a Secret, or falls back to its former value if the server is unavailable.
    fn fetch_or_keep(&self, name: &str) -> Result<SecretTexts, SecretLookupError> {
        let mut outage = self.outage.lock();
        let fetched = match outage.clone() {
            Some(error) => Err(error),
            None => self.get_blocking(name),
        };
        match fetched {
            Err(error @ SecretLookupError::Kubernetes(KubernetesError::Unavailable(_))) => {
                *outage = Some(error.clone());
                self.former.get(name).cloned().unwrap_or(Err(error))
            }
            result => result,
        }
    }

    /// Fetches a Secret on a dedicated thread, because the caller may or may not be inside a
    /// runtime.
    fn get_blocking(&self, name: &str) -> Result<SecretTexts, SecretLookupError> {
        let unavailable = |error: std::io::Error| KubernetesError::Unavailable(error.to_string());
        let fetch = || -> Result<SecretTexts, SecretLookupError> {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .map_err(unavailable)?;
            let fetched = runtime.block_on(self.get(name, None));
            // Do not wait for the runtime's threads, because a DNS lookup may outlast the timeout.
            runtime.shutdown_background();
            fetched
        };

        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new()
                .spawn_scoped(scope, fetch)
                .map_err(unavailable)?;
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// The path of the Secrets of a namespace.
    fn collection_path(&self, requested: Option<&str>) -> Result<String, SecretLookupError> {
        let namespace = requested
            .filter(|name| !name.is_empty())
            .or(self.namespace.as_deref());
        let namespace = validate_segment(namespace.ok_or(SecretLookupError::NoNamespace)?)?;
        Ok(format!("/api/v1/namespaces/{namespace}/secrets"))
    }
}

/// Accepts a name only if it is one segment of a path. Any other could reach another object, or
/// evade a scope.
fn validate_segment(name: &str) -> Result<&str, SecretLookupError> {
    if kubernetes_api::is_valid_name(name) {
        Ok(name)
    } else {
        Err(SecretLookupError::InvalidName)
    }
}

#[derive(Deserialize)]
struct SecretObjectList {
    items: Vec<SecretObject>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SecretObject {
    metadata: SecretObjectMetadata,
    #[serde(rename = "type")]
    kind: String,
    /// The values are in base64.
    data: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SecretObjectMetadata {
    name: String,
    labels: BTreeMap<String, String>,
}

impl SecretObject {
    /// Whether it may have the tokens or keys of a Callboard cluster.
    fn is_reserved(&self) -> bool {
        let is_from_chart = self
            .metadata
            .labels
            .get("app.kubernetes.io/name")
            .is_some_and(|name| name == "callboard");
        is_from_chart || self.data.contains_key("join-token") || self.kind == HELM_RELEASE
    }

    /// Decodes the values. The secrets API has only texts, so bytes that are not UTF-8 become
    /// U+FFFD.
    fn texts(&self) -> Result<SecretTexts, SecretLookupError> {
        if self.is_reserved() {
            return Err(SecretLookupError::Reserved);
        }

        let mut texts = SecretTexts::new();
        for (key, encoded) in &self.data {
            let bytes = BASE64_STANDARD
                .decode(encoded)
                .map_err(|_| KubernetesError::Unavailable("a value is not in base64".to_owned()))?;
            texts.insert(key.clone(), String::from_utf8_lossy(&bytes).into_owned());
        }
        Ok(texts)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A store that cannot reach its server.
    fn store(namespace: Option<&str>, before: Option<&KubernetesSecrets>) -> KubernetesSecrets {
        let access = KubernetesAccess {
            host: "127.0.0.1".into(),
            port: 1,
            credentials: "/does/not/exist".into(),
        };
        KubernetesSecrets::new(access, namespace.map(str::to_owned), before)
    }

    fn password() -> SecretTexts {
        SecretTexts::from([("password".to_owned(), "tea".to_owned())])
    }

    #[test]
    fn the_namespace_of_a_request_counts_before_that_of_the_store() {
        let shop = store(Some("shop"), None);
        assert_eq!(
            shop.collection_path(Some("till")).unwrap(),
            "/api/v1/namespaces/till/secrets"
        );
        assert_eq!(
            shop.collection_path(Some("")).unwrap(),
            "/api/v1/namespaces/shop/secrets"
        );
        assert_eq!(
            store(None, None).collection_path(None),
            Err(SecretLookupError::NoNamespace)
        );
    }

    #[tokio::test]
    async fn no_name_leaves_its_segment_of_the_path() {
        let shop = store(Some("shop"), None);
        for name in [
            "..",
            ".",
            "db/",
            "db/../key",
            "db?watch=1",
            "db#",
            "d%62",
            "db\r\n",
            "DB",
        ] {
            assert_eq!(
                shop.get(name, None).await,
                Err(SecretLookupError::InvalidName),
                "{name}"
            );
            assert_eq!(
                shop.all(Some(name)).await,
                Err(SecretLookupError::InvalidName),
                "{name}"
            );
        }
        assert_eq!(
            shop.get("", None).await,
            Err(SecretLookupError::InvalidName)
        );
        assert_eq!(validate_segment("db-1.shop"), Ok("db-1.shop"));
    }

    #[test]
    fn the_secrets_of_the_cluster_are_reserved() {
        let texts = |object: Value| {
            serde_json::from_value::<SecretObject>(object)
                .unwrap()
                .texts()
        };
        assert_eq!(texts(json!({"data": {"password": "dGVh"}})), Ok(password()));
        for object in [
            json!({"data": {"join-token": "dGVh"}}),
            json!({"metadata": {"labels": {"app.kubernetes.io/name": "callboard"}}}),
            json!({"type": "helm.sh/release.v1"}),
        ] {
            assert_eq!(texts(object), Err(SecretLookupError::Reserved));
        }
    }

    #[test]
    fn a_reference_keeps_its_value_while_the_server_is_unavailable() {
        let before = store(Some("shop"), None);
        before
            .referenced
            .lock()
            .insert("db".to_owned(), Ok(password()));
        let now = store(Some("shop"), Some(&before));
        assert_eq!(now.refresh_interval(), None);
        assert_eq!(now.resolve("db"), Ok(password()));
        assert_eq!(now.refresh_interval(), Some(REFRESH_INTERVAL));
        assert!(now.resolve("new").is_err());
        assert_eq!(now.refresh_interval(), Some(RETRY_INTERVAL));
        assert!(store(Some("till"), Some(&before)).resolve("db").is_err());
    }
}
