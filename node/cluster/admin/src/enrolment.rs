//! Responses of the cluster API about *enrolled gateways*: nodes that have none of the cluster's
//! keys, and get a certificate for one app.
//!
//! A gateway enrols with a *proof*: an enrolment token, or the token of a pod's service account.

use serde::{Deserialize, Serialize};

/// The enrolment tokens, the enrolled gateways and the revoked proofs of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct EnrolmentList {
    /// The tokens that are not revoked. Some may have expired.
    pub tokens: Vec<ListedEnrolmentToken>,
    /// The enrolled gateways that are registered or running.
    pub gateways: Vec<ListedGateway>,
    /// The revoked proofs.
    pub revoked: Vec<RevokedProof>,
}

/// What a proof says about its gateways.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ListedIdentity {
    /// The id of the proof, by which it is revoked.
    pub proof: String,
    /// `sidecar` or `ingress`.
    pub role: String,
    /// The namespace of the app.
    pub namespace: String,
    /// The only app for which the gateways speak.
    pub app: String,
    /// Whether the proof is revoked.
    pub revoked: bool,
}

/// An enrolment token, without its secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ListedEnrolmentToken {
    /// The identity that its gateways get.
    pub identity: ListedIdentity,
    /// The time from which no gateway gets a certificate with it, in RFC 3339.
    pub expires_at: String,
}

/// An enrolled gateway that is registered or running.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ListedGateway {
    /// The node id, which is unique in the cluster.
    pub id: String,
    /// The node name. The gateway has chosen it, so it proves nothing.
    pub name: String,
    /// The identity in its certificate.
    pub identity: ListedIdentity,
}

/// A proof with which no gateway enrols any more.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct RevokedProof {
    /// The id of the proof.
    pub proof: String,
    /// The time of the revocation, in RFC 3339.
    pub revoked_at: String,
}

/// A new enrolment token.
#[derive(Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct CreatedToken {
    /// The secret value of `--enrolment-token`. It cannot be read again later.
    pub token: String,
    /// The id by which the token is listed and revoked.
    pub proof: String,
    /// The time from which no gateway gets a certificate with it, in RFC 3339.
    pub expires_at: String,
}

/// What a revocation has affected.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct RevocationOutcome {
    /// The ids of the revoked proofs.
    pub proofs: Vec<String>,
    /// The registered or running gateways that have enrolled with them.
    pub gateways: Vec<ListedGateway>,
}
