//! The storage node's side of an enrolment: checks a gateway's proof, and signs its certificate.
//!
//! Every field of a request comes from an unauthenticated client. The certificate names only what
//! the proof confirms.

use std::net::IpAddr;
use std::sync::Arc;

use callboard_base::clock;
use callboard_base::shares::{FairShares, client_network};
use callboard_config::{Config, INGRESS_APP, IssuerConfig};
use callboard_machine::limits::{MAX_META_NAME_BYTES, MAX_NAMESPACE_BYTES};
use callboard_machine::meta::{ClusterSecret, ClusterSecrets, MetaState, StoredRole};
use callboard_network::meta::MetaClient;
use callboard_network::mtls::gateway::{CertificateOrder, proof_id, sha256};
use callboard_network::peer::{EnrolmentFailure, EnrolmentHandler};
use callboard_proto::peer::enrol_request::Proof;
use callboard_proto::peer::{EnrolRequest, GatewayCertificate};
use callboard_resources::pod_review::{PodReviewError, PodReviewer, ReviewedPod};
use callboard_telemetry::traces::repeated::RepeatedLine;
use callboard_types::{GatewayIdentity, GatewayRole, NodeId, Timestamp};
use callboard_util::human::ellipsize;
use futures_util::future::BoxFuture;

/// How many tokens of pods this node has the API server review at a time.
const MAX_CONCURRENT_REVIEWS: usize = 32;
/// How many characters of a client's text are in the audit log.
const MAX_LOGGED_CHARS: usize = 100;

/// Enrols gateways, as long as this node is a storage node.
pub(crate) struct CertificateIssuer {
    node: NodeId,
    meta: MetaClient,
    config: IssuerConfig,
    /// The namespace of this node, in which the pods of the ingress enrol.
    namespace: String,
    /// `None` without `--enrol-pods`.
    pods: Option<PodReviewer>,
    /// The reviews in flight, by client.
    reviews: Arc<FairShares>,
    refusal_log: RepeatedLine,
}

/// The identity for which a gateway asks.
#[derive(Debug, Clone, Copy)]
struct ClaimedIdentity<'a> {
    role: GatewayRole,
    namespace: &'a str,
    app_id: &'a str,
}

/// A proof that confirms the claimed identity.
struct AcceptedProof {
    identity: GatewayIdentity,
    /// The pod or the token, for the audit log.
    description: String,
    expires_at: Option<Timestamp>,
}

impl CertificateIssuer {
    /// Creates the issuer of `node`.
    ///
    /// # Errors
    ///
    /// The node is told to enrol pods, and has no access to the API server.
    pub fn new(node: NodeId, meta: MetaClient, config: &Config) -> anyhow::Result<Self> {
        let enrols_pods = config.mtls.issuer.enrols_pods;
        let pods = enrols_pods.then(|| PodReviewer::new(config)).transpose()?;

        Ok(Self {
            node,
            meta,
            config: config.mtls.issuer.clone(),
            namespace: config.namespace.clone(),
            pods,
            reviews: FairShares::new(MAX_CONCURRENT_REVIEWS),
            refusal_log: RepeatedLine::new(),
        })
    }

    async fn issue(
        &self,
        client: IpAddr,
        request: &EnrolRequest,
    ) -> Result<GatewayCertificate, EnrolmentFailure> {
        let state = self.meta.state();
        let is_storage = state
            .nodes
            .get(&self.node)
            .is_some_and(|record| record.role == StoredRole::Storage);
        if !is_storage {
            return Err(unavailable(
                "this node is a gateway, and only storage nodes sign",
            ));
        }

        let public_key = request.public_key[..].try_into();
        let public_key = public_key.map_err(|_| refused("an Ed25519 key has 32 bytes"))?;
        let proof = self.check_proof(client, request).await?;

        // Read the state again: the review of a pod takes a while.
        let state = self.meta.state();
        if state.revoked.contains_key(&proof.identity.proof) {
            return Err(refused(format!("{} is revoked", proof.description)));
        }
        let (keys, _join_token) = signing_keys(&state).map_err(unavailable)?;

        let order = CertificateOrder {
            public_key,
            trust_domain: request.trust_domain.clone(),
            identity: proof.identity,
            lifetime: self.config.lifetime,
        };
        let certificate = order.sign(keys, clock::wall()).map_err(refused)?;
        tracing::info!(
            target: "audit",
            %client,
            node = %order.node(),
            role = %order.identity.role,
            namespace = order.identity.namespace,
            app = order.identity.app_id,
            proof = %order.identity.proof,
            shown = proof.description,
            "enrolled a gateway"
        );

        Ok(GatewayCertificate {
            proof_expires_at: proof.expires_at.map(Timestamp::as_micros),
            ..certificate
        })
    }

    async fn check_proof(
        &self,
        client: IpAddr,
        request: &EnrolRequest,
    ) -> Result<AcceptedProof, EnrolmentFailure> {
        let claimed = ClaimedIdentity {
            role: request.role.parse().map_err(refused)?,
            namespace: &request.namespace,
            app_id: &request.app_id,
        };
        check_names(claimed.role, claimed.namespace, claimed.app_id).map_err(refused)?;

        match &request.proof {
            Some(Proof::EnrolmentToken(secret)) => {
                claimed.check_token(secret, &self.meta.state(), clock::wall())
            }
            Some(Proof::ServiceAccountToken(token)) => {
                let pod = self.review(client, token).await?;
                let account = self.config.ingress_account.as_deref();
                claimed.check_pod(&pod, account.map(|account| (account, &*self.namespace)))
            }
            None => Err(refused("the request has no proof")),
        }
    }

    async fn review(&self, client: IpAddr, token: &str) -> Result<ReviewedPod, EnrolmentFailure> {
        let Some(pods) = &self.pods else {
            return Err(refused("the storage node runs without --enrol-pods"));
        };
        let Some(_permit) = self.reviews.try_acquire(client_network(client)) else {
            return Err(unavailable("too many pods enrol at this moment"));
        };

        pods.review(token).await.map_err(|error| match error {
            PodReviewError::Refused(_) => refused(error),
            PodReviewError::Unavailable(_) => unavailable(error),
        })
    }

    fn log_refusal(&self, client: IpAddr, request: &EnrolRequest, reason: &str) {
        let Some(suppressed) = self.refusal_log.record() else {
            return;
        };

        tracing::info!(
            target: "audit",
            %client,
            namespace = %ellipsize(&request.namespace, MAX_LOGGED_CHARS),
            app = %ellipsize(&request.app_id, MAX_LOGGED_CHARS),
            reason,
            suppressed,
            "refused to enrol a gateway"
        );
    }
}

impl EnrolmentHandler for CertificateIssuer {
    fn enrol(
        &self,
        client: IpAddr,
        request: EnrolRequest,
    ) -> BoxFuture<'_, Result<GatewayCertificate, EnrolmentFailure>> {
        Box::pin(async move {
            let result = self.issue(client, &request).await;
            if let Err(EnrolmentFailure::Refused(reason)) = &result {
                self.log_refusal(client, &request, reason);
            }
            result
        })
    }
}

impl ClaimedIdentity<'_> {
    /// Accepts an enrolment token that is stored, has not expired, and is for this identity.
    fn check_token(
        self,
        secret: &[u8],
        state: &MetaState,
        now: Timestamp,
    ) -> Result<AcceptedProof, EnrolmentFailure> {
        // The time that this comparison takes reveals at most the hash, which proves nothing.
        let stored = state.enrolment_tokens.get(&proof_id(secret));
        let Some(token) = stored.filter(|token| token.hash == sha256(secret)) else {
            return Err(refused(
                "the enrolment token is unknown, revoked or has expired",
            ));
        };
        if token.expires_at <= now {
            return Err(refused("the enrolment token has expired"));
        }

        let identity = self.proven_by(secret);
        if token.role != self.role || !identity.is_app(&token.namespace, &token.app_id) {
            return Err(refused(format!(
                "the enrolment token is for the {} of {}/{}, not for the {identity}: set \
                 NAMESPACE and --app-id",
                token.role, token.namespace, token.app_id
            )));
        }
        Ok(AcceptedProof {
            identity,
            description: "the enrolment token".to_owned(),
            expires_at: Some(token.expires_at),
        })
    }

    /// Accepts a pod as the sidecar of the app that it requests, in its own namespace. `ingress`
    /// has the service account whose pods become an ingress, and the namespace that they serve.
    fn check_pod(
        self,
        pod: &ReviewedPod,
        ingress: Option<(&str, &str)>,
    ) -> Result<AcceptedProof, EnrolmentFailure> {
        let identity = self.proven_by(pod.uid.as_bytes());
        let description = format!("the pod {}/{}", pod.namespace, pod.name);
        let is_confirmed = match self.role {
            GatewayRole::Sidecar => {
                let app_id = pod.app_id.as_deref();
                app_id.is_some_and(|app_id| identity.is_app(&pod.namespace, app_id))
            }
            GatewayRole::Ingress => {
                let account = format!("{}/{}", pod.namespace, pod.service_account);
                ingress == Some((&account, self.namespace))
            }
        };

        if !is_confirmed {
            return Err(refused(format!("{description} cannot be the {identity}")));
        }
        Ok(AcceptedProof {
            identity,
            description,
            expires_at: None,
        })
    }

    fn proven_by(self, proof: &[u8]) -> GatewayIdentity {
        GatewayIdentity {
            role: self.role,
            namespace: self.namespace.to_owned(),
            app_id: self.app_id.to_owned(),
            proof: proof_id(proof),
        }
    }
}

/// Returns the cluster's keys and its join token, or the reason why it enrols no gateways.
pub(super) fn signing_keys(
    state: &MetaState,
) -> Result<(&ClusterSecrets, ClusterSecret), &'static str> {
    let keys = state
        .keys
        .as_ref()
        .and_then(|keys| Some((keys, keys.token?)));
    let keys = keys.ok_or(
        "gateways enrol only in a cluster with mTLS that makes its own certificates: see \
         `callboard help mtls`",
    )?;

    // Otherwise all namespaces share one part of the registry, and a sidecar would read it.
    if !state.has_name_owners() {
        return Err(
            "gateways enrol only if the storage nodes run with --name-owners: see \
                    `callboard help owners`",
        );
    }
    Ok(keys)
}

/// Checks the names of an identity. The namespaces in which the cluster keeps its own rows have
/// other characters, so no gateway gets one of them.
pub(super) fn check_names(role: GatewayRole, namespace: &str, app_id: &str) -> Result<(), String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if !(1..=MAX_NAMESPACE_BYTES).contains(&namespace.len()) || !namespace.bytes().all(is_plain) {
        return Err(format!(
            "the namespace of a gateway has 1 to {MAX_NAMESPACE_BYTES} letters, digits, '-', '_' \
             and '.'"
        ));
    }

    if !(1..=MAX_META_NAME_BYTES).contains(&app_id.len()) || app_id.contains(char::is_control) {
        return Err(format!(
            "the app id of a gateway has 1 to {MAX_META_NAME_BYTES} bytes, and no control character"
        ));
    }
    if role == GatewayRole::Sidecar && app_id == INGRESS_APP {
        return Err(format!(
            "apps would take a sidecar with the app id {INGRESS_APP} for the ingress"
        ));
    }
    Ok(())
}

fn refused(reason: impl ToString) -> EnrolmentFailure {
    EnrolmentFailure::Refused(reason.to_string())
}

fn unavailable(reason: impl ToString) -> EnrolmentFailure {
    EnrolmentFailure::Unavailable(reason.to_string())
}

#[cfg(test)]
mod tests;
