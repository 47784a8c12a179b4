//! Lets the app of this node host only the actor types that it owns, if names have owners.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use callboard_registry_core::names::{ClaimPreview, ClaimVerdict, NameClaim, OwnedKind};
use callboard_registry_server::NameKeeper;
use callboard_sidecar::app::{AppChannel, TypeGrants};

use crate::joined_node::JoinedNode;

/// The pause after claims that the leader has not stored.
const CLAIM_AGAIN: Duration = Duration::from_secs(1);

/// What the app may host before its first claims are decided.
pub fn first_grants(joined: &JoinedNode) -> TypeGrants {
    let has_owners = joined.local.config.wants_name_owners || joined.meta.state().has_name_owners();
    grants_of(has_owners.then(ClaimPreview::default))
}

/// Claims the types that the app names, and follows their owners, until the node's tasks stop.
pub async fn follow(joined: Arc<JoinedNode>, names: Arc<NameKeeper>, app: AppChannel) {
    tokio::select! {
        biased;
        () = joined.tasks().stopping() => {}
        () = claim_types(&joined.local.config.namespace, &names, &app) => {}
    }
}

async fn claim_types(namespace: &str, names: &NameKeeper, app: &AppChannel) {
    let mut views = app.watch();
    let mut owners = names.changes();
    let mut named = None;
    loop {
        // An app that restarts names no types for a moment. It keeps its grants, and its refusals stay listed.
        named = views.borrow_and_update().named.clone().or(named);
        let types = named.iter().flat_map(|named| named.types.keys());
        let claims: BTreeSet<NameClaim> =
            types.map(|text| names.name(namespace, OwnedKind::ActorType, text).into()).collect();
        let decided = names.claim(OwnedKind::ActorType, &claims).await;
        let is_stored = decided.as_ref().is_none_or(|decided| decided.is_stored);
        app.grant_types(grants_of(decided));
        tokio::select! {
            biased;
            _ = views.changed() => {}
            _ = owners.changed() => {}
            () = tokio::time::sleep(CLAIM_AGAIN), if !is_stored => {}
        }
    }
}

/// `None`: names have no owners.
fn grants_of(decided: Option<ClaimPreview>) -> TypeGrants {
    let Some(decided) = decided else { return TypeGrants::All };
    let grants = decided.verdicts.into_iter().filter_map(|(claim, verdict)| match verdict {
        ClaimVerdict::Granted => Some((claim.name.text, true)),
        ClaimVerdict::Refused(_) => Some((claim.name.text, false)),
        ClaimVerdict::Pending => None,
    });
    TypeGrants::Decided(grants.collect())
}
