//! Finds out which pod a service account token belongs to, so that a storage node can enrol the
//! pod's gateway.
//!
//! The API server verifies the token (TokenReview). The token must be for the audience of this
//! Callboard cluster, so neither another cluster nor another service can replay one that it was
//! shown. It must be bound to a pod that still exists, and that pod says which app it runs.
//!
//! The namespaces that may enrol are a setting, and do not follow from the right to read their
//! pods: the administrator of any namespace can grant that right.
//!
//! No error quotes the token, or a message of the API server that could contain it.
//!
//! Sources: "Managing Service Accounts" and the reference of TokenReview in the documentation of
//! Kubernetes.

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_config::Config;
use callboard_config::secrets::KubernetesAccess;
use serde::Deserialize;
use serde_json::json;

use crate::document::is_truthy;
use crate::kubernetes_api::{self, KubernetesError};

/// The time for each of the two requests of a review.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// The longest token in bytes. Kubernetes issues tokens of about 1,200 bytes.
const MAX_TOKEN_BYTES: usize = 8 << 10;
const TOKEN_REVIEWS: &str = "/apis/authentication.k8s.io/v1/tokenreviews";
/// The user name of a service account is this prefix and `NAMESPACE:NAME`.
const ACCOUNT_PREFIX: &str = "system:serviceaccount:";
const POD_NAME: &str = "authentication.kubernetes.io/pod-name";
const POD_UID: &str = "authentication.kubernetes.io/pod-uid";

/// Reviews the service account tokens of pods.
#[derive(Debug, Clone)]
pub struct PodReviewer {
    access: KubernetesAccess,
    audience: String,
    /// The namespaces whose pods may enrol as sidecars.
    namespaces: Vec<String>,
    /// The service account of the ingress, as `NAMESPACE/NAME`.
    ingress_account: Option<String>,
}

/// A pod whose token is valid. It is in a namespace with apps, or has the account of the ingress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReviewedPod {
    /// The pod's namespace in Kubernetes. The chart's ingress serves the apps of another one.
    pub namespace: String,
    /// The pod's name, which a later pod may have again.
    pub name: String,
    /// The id that no other pod ever has.
    pub uid: String,
    /// The name of the pod's service account, without the namespace.
    pub service_account: String,
    /// The app of the pod's sidecar. `None` if the pod requests no sidecar, or is outside the
    /// namespaces with apps.
    pub app_id: Option<String>,
}

/// Why a token proves no pod.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PodReviewError {
    /// The token or its pod may not enrol.
    #[error("{0}")]
    Refused(String),
    /// The API server gave no verdict. A later review may succeed.
    #[error("{0}")]
    Unavailable(String),
}

/// The node is told to enrol pods, but cannot reach the API server.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PodReviewSetupError {
    /// The variables with the address of the API server are missing.
    #[error(
        "--enrol-pods: KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is not set: this is no \
         pod"
    )]
    NotInPod,
    /// The token of the node's own service account is not at this path.
    #[error("--enrol-pods: {0} is missing: mount the token of this pod's service account")]
    NoCredentials(String),
}

impl PodReviewer {
    /// Creates the reviewer of a storage node. It sends no request, so a node starts while the API
    /// server is down.
    ///
    /// # Errors
    ///
    /// The node does not run in a pod, or has no credentials.
    pub fn new(config: &Config) -> Result<Self, PodReviewSetupError> {
        let access = config.secrets.kubernetes.clone();
        let access = access.ok_or(PodReviewSetupError::NotInPod)?;

        let token = access.credentials.join("token");
        if !token.is_file() {
            let path = token.display().to_string();
            return Err(PodReviewSetupError::NoCredentials(path));
        }

        let issuer = &config.mtls.issuer;
        Ok(Self {
            access,
            audience: issuer.pod_audience.clone(),
            namespaces: issuer.pod_namespaces.clone(),
            ingress_account: issuer.ingress_account.clone(),
        })
    }

    /// Returns the pod that a token is bound to. Sends at most two requests, of four seconds each.
    ///
    /// # Errors
    ///
    /// The token or its pod may not enrol, or the API server cannot be used.
    pub async fn review(&self, token: &str) -> Result<ReviewedPod, PodReviewError> {
        let status = self.review_token(token.trim()).await?;
        let binding = self.token_binding(&status)?;

        let pod = self.read_pod(&binding).await?;
        self.check_pod(binding, &pod)
    }

    async fn review_token(&self, token: &str) -> Result<TokenReviewStatus, PodReviewError> {
        if token.is_empty() || token.len() > MAX_TOKEN_BYTES {
            return Err(refused("the service account token is empty or too long"));
        }

        let request = json!({
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenReview",
            "spec": { "token": token, "audiences": [self.audience] },
        });
        let review: TokenReviewObject =
            kubernetes_api::create(&self.access, TOKEN_REVIEWS, &request, REQUEST_TIMEOUT)
                .await
                .map_err(|error| PodReviewError::Unavailable(format!("review a token: {error}")))?;
        Ok(review.status)
    }

    /// Decides whether the reviewed token may enrol, and returns what it is bound to.
    fn token_binding(&self, status: &TokenReviewStatus) -> Result<TokenBinding, PodReviewError> {
        // An authenticator that knows no audiences accepts a token without confirming ours.
        if !status.authenticated || !status.audiences.contains(&self.audience) {
            return Err(refused(format!(
                "Kubernetes does not accept the token: it has expired, its pod is gone, or its \
                 audience is not {}",
                self.audience
            )));
        }

        let binding = TokenBinding::from_user(&status.user)
            .ok_or_else(|| refused("the token is not bound to a pod"))?;

        let account = format!("{}/{}", binding.namespace, binding.service_account);
        let is_ingress = self.ingress_account.as_ref() == Some(&account);
        if !is_ingress && !self.namespaces.contains(&binding.namespace) {
            return Err(refused(format!(
                "the namespace {} is not in --enrol-namespaces",
                binding.namespace
            )));
        }
        Ok(binding)
    }

    async fn read_pod(&self, binding: &TokenBinding) -> Result<PodObject, PodReviewError> {
        let TokenBinding {
            namespace,
            pod_name,
            ..
        } = binding;
        let path = format!("/api/v1/namespaces/{namespace}/pods/{pod_name}");

        let pod = kubernetes_api::get(&self.access, &path, REQUEST_TIMEOUT).await;
        pod.map_err(|error| match error {
            KubernetesError::NotFound => binding.pod_has_ended(),
            KubernetesError::Forbidden | KubernetesError::Unavailable(_) => {
                PodReviewError::Unavailable(format!("read the pod {namespace}/{pod_name}: {error}"))
            }
        })
    }

    /// Decides whether the pod is the running one that the token was issued for.
    ///
    /// The API server caches its verdicts, and accepts the token of a pod that has completed.
    fn check_pod(
        &self,
        binding: TokenBinding,
        pod: &PodObject,
    ) -> Result<ReviewedPod, PodReviewError> {
        let has_completed = matches!(pod.status.phase.as_str(), "Succeeded" | "Failed");
        if pod.metadata.uid != binding.pod_uid || has_completed {
            return Err(binding.pod_has_ended());
        }

        let app_id = requested_app_id(&pod.metadata.annotations, &binding.pod_name)
            .filter(|_| self.namespaces.contains(&binding.namespace));
        Ok(ReviewedPod {
            namespace: binding.namespace,
            name: binding.pod_name,
            uid: binding.pod_uid,
            service_account: binding.service_account,
            app_id,
        })
    }
}

/// Returns the app id for which a pod requests a sidecar, or `None` if it requests none.
///
/// The injector and the review both use this, so a sidecar starts as the app that its pod proves.
pub fn requested_app_id(annotations: &BTreeMap<String, String>, pod_name: &str) -> Option<String> {
    if !is_truthy(annotations.get("dapr.io/enabled")?) {
        return None;
    }

    let annotated = annotations.get("dapr.io/app-id").map(|id| id.trim());
    let app_id = annotated.filter(|id| !id.is_empty()).unwrap_or(pod_name);
    Some(app_id.to_owned())
}

fn refused(reason: impl Into<String>) -> PodReviewError {
    PodReviewError::Refused(reason.into())
}

/// The service account and the pod that a token was issued for.
#[derive(Debug)]
struct TokenBinding {
    /// A valid name, so it is one segment of a path.
    namespace: String,
    service_account: String,
    /// A valid name, so it is one segment of a path.
    pod_name: String,
    pod_uid: String,
}

impl TokenBinding {
    /// Returns `None` if the user is no service account, or its token is bound to no pod.
    fn from_user(user: &ReviewedUser) -> Option<Self> {
        let account = user.username.strip_prefix(ACCOUNT_PREFIX)?;
        let (namespace, service_account) = account.split_once(':')?;
        let pod_name = user.extra.get(POD_NAME)?.first()?;
        let pod_uid = user.extra.get(POD_UID)?.first()?;

        let is_valid = kubernetes_api::is_valid_name(namespace)
            && kubernetes_api::is_valid_name(pod_name)
            && !pod_uid.is_empty();
        is_valid.then(|| Self {
            namespace: namespace.to_owned(),
            service_account: service_account.to_owned(),
            pod_name: pod_name.clone(),
            pod_uid: pod_uid.clone(),
        })
    }

    fn pod_has_ended(&self) -> PodReviewError {
        refused(format!(
            "the pod {}/{} of the token has ended",
            self.namespace, self.pod_name
        ))
    }
}

#[derive(Deserialize)]
struct TokenReviewObject {
    status: TokenReviewStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenReviewStatus {
    authenticated: bool,
    audiences: Vec<String>,
    user: ReviewedUser,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ReviewedUser {
    username: String,
    extra: BTreeMap<String, Vec<String>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PodObject {
    metadata: PodObjectMetadata,
    status: PodObjectStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PodObjectMetadata {
    uid: String,
    annotations: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PodObjectStatus {
    phase: String,
}

#[cfg(test)]
mod tests;
