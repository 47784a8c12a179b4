//! Gives each gateway an identity of its own, so that it needs none of the cluster's keys.
//!
//! 1. `applicant.rs`, on the gateway: makes a key, and shows a storage node a *proof* of its app.
//!    That is an enrolment token, or the token of a pod's service account.
//! 2. `issuer.rs`, on the storage node: checks the proof, and signs a certificate that names the
//!    role, the namespace, the app and the node.
//! 3. `node/cluster/network/src/peer/senders.rs`, on every node: refuses each call that this
//!    identity may not send.
//!
//! An enrolment writes nothing. So it needs one storage node, and not the majority. A gateway
//! renews its certificate after half of its lifetime, and keeps it on disk. It runs and restarts
//! without any storage node's signature until then.
//!
//! This file has what an operator does: he makes tokens, and revokes proofs.
//!
//! Source: the certificate authority of Dapr, Sentry.

mod applicant;
mod issuer;

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::tasks::Tasks;
use callboard_machine::meta::{
    EnrolmentToken, MetaCommand, MetaRejection, MetaResponse, MetaState,
};
use callboard_network::meta::{self, MetaClient};
use callboard_network::mtls::gateway::{proof_id, sha256};
use callboard_network::mtls::{AuthorityKey, SecuredLinks, token};
use callboard_network::peer::NodeLinks;
use callboard_types::{GatewayRole, ProofId, Timestamp};

pub(crate) use self::applicant::{CertificateApplicant, ensure_not_enrolled};
pub(crate) use self::issuer::CertificateIssuer;

/// How long to wait for a committed change to reach this node.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// An enrolment token that has just been made. Its text cannot be read again later.
pub struct NewEnrolmentToken {
    /// The id by which the token is listed and revoked.
    pub proof: ProofId,
    /// The value of `--enrolment-token`. It is secret.
    pub text: String,
    /// From this time on, no gateway gets a certificate with it.
    pub expires_at: Timestamp,
}

/// Why no token was made, or no proof was revoked.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// This cluster enrols no gateways, or none with these names. The text says why.
    #[error("{0}")]
    NotAvailable(String),
    /// The meta group has not responded. The change may still take effect.
    #[error(transparent)]
    NoLeader(#[from] meta::Error),
    /// The meta group has refused the change.
    #[error("the cluster refuses: {0}")]
    Rejected(MetaRejection),
}

/// Makes a token with which the gateways of one app enrol. The cluster stores only its hash.
pub(crate) async fn create_token(
    meta: &MetaClient,
    peers: &NodeLinks,
    role: GatewayRole,
    namespace: &str,
    app_id: &str,
    valid_for: Duration,
) -> Result<NewEnrolmentToken, Error> {
    issuer::check_names(role, namespace, app_id).map_err(Error::NotAvailable)?;
    if peers.is_encrypted() {
        // A new cluster makes its keys a moment after its start.
        let mut state = meta.watch();
        let _ =
            tokio::time::timeout(APPLY_TIMEOUT, state.wait_for(|state| state.keys.is_some())).await;
    }

    let state = meta.state();
    let (_, join_token) =
        issuer::signing_keys(&state).map_err(|reason| Error::NotAvailable(reason.to_owned()))?;
    let authority = AuthorityKey::of_secret(&join_token)
        .map_err(|error| Error::NotAvailable(error.to_string()))?;

    let secret = token::generate();
    let proof = proof_id(&secret.0);
    let now = clock::wall();
    let expires_at = now.saturating_add(valid_for);
    let token = EnrolmentToken {
        role,
        namespace: namespace.to_owned(),
        app_id: app_id.to_owned(),
        hash: sha256(&secret.0),
        expires_at,
    };

    let command = MetaCommand::AddEnrolmentToken { proof, token, now };
    commit(meta, command, |state| {
        state.enrolment_tokens.contains_key(&proof)
    })
    .await?;
    tracing::info!(target: "audit", %proof, %role, namespace, app = app_id, "made an enrolment token");

    Ok(NewEnrolmentToken {
        proof,
        text: token::encode_enrolment(role, &authority, &secret),
        expires_at,
    })
}

/// Revokes proofs. Each node ends the links of their gateways when it has got the change.
pub(crate) async fn revoke(meta: &MetaClient, proofs: Vec<ProofId>) -> Result<(), Error> {
    let command = MetaCommand::Revoke {
        proofs: proofs.clone(),
        now: clock::wall(),
    };
    let are_revoked =
        |state: &Arc<MetaState>| proofs.iter().all(|proof| state.revoked.contains_key(proof));
    commit(meta, command, are_revoked).await?;

    for proof in &proofs {
        tracing::info!(target: "audit", %proof, "revoked a proof");
    }
    Ok(())
}

/// Commits a command, and waits until this node's copy of the state shows it.
async fn commit(
    meta: &MetaClient,
    command: MetaCommand,
    is_applied: impl FnMut(&Arc<MetaState>) -> bool,
) -> Result<(), Error> {
    if let MetaResponse::Rejected(rejection) = meta.propose(command).await? {
        return Err(Error::Rejected(rejection));
    }

    // The change is committed even if this node lags.
    let mut state = meta.watch();
    let _ = tokio::time::timeout(APPLY_TIMEOUT, state.wait_for(is_applied)).await;
    Ok(())
}

/// Makes the links refuse the proofs that `state` lists as revoked.
pub(crate) fn apply_revocations(secured: &SecuredLinks, state: &MetaState) {
    secured.set_revoked(state.revoked.keys().copied().collect());
}

/// Passes each revocation on to the links, until the tasks stop.
pub(crate) async fn follow_revocations(secured: SecuredLinks, meta: MetaClient, tasks: Tasks) {
    let mut changes = meta.watch();
    loop {
        let state = changes.borrow_and_update().clone();
        apply_revocations(&secured, &state);

        tokio::select! {
            biased;
            () = tasks.stopping() => return,
            Ok(()) = changes.changed() => {}
        }
    }
}
