//! With `--name-owners`, lets the app of this node host only the actor types that it owns, so that
//! no app can take over the actors of another.
//!
//! The node *claims* each type that the app declares at the registry, and passes the verdicts to
//! the app's channel as *grants*.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use callboard_app::{AppChannel, TypeGrants};
use callboard_base::tasks::Tasks;
use callboard_registry_core::names::{ClaimPreview, ClaimVerdict, NameClaim, OwnedKind};
use callboard_registry_server::NameKeeper;

/// The delay before claims that the leader has not stored are sent again.
const CLAIM_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns what the app may host before its first claims are decided. `has_owners` says whether
/// names have owners, or will have.
pub fn initial_grants(has_owners: bool) -> TypeGrants {
    to_grants(has_owners.then(ClaimPreview::default))
}

/// Claims the types that the app names, and follows their owners, until the node's tasks stop.
pub async fn follow(namespace: String, names: Arc<NameKeeper>, app: AppChannel, tasks: Tasks) {
    tokio::select! {
        biased;
        () = tasks.stopping() => {}
        () = claim_types(&namespace, &names, &app) => {}
    }
}

async fn claim_types(namespace: &str, names: &NameKeeper, app: &AppChannel) {
    let mut views = app.watch();
    let mut owners = names.changes();
    let mut declared = None;

    loop {
        // An app that restarts names no types for a moment. It keeps its grants, and its refusals
        // stay listed.
        declared = views.borrow_and_update().declared.clone().or(declared);
        let types = declared.iter().flat_map(|declared| declared.types.keys());
        let claims: BTreeSet<NameClaim> = types
            .map(|text| names.name(namespace, OwnedKind::ActorType, text).into())
            .collect();

        let preview = names.claim(OwnedKind::ActorType, &claims).await;
        let is_stored = preview.as_ref().is_none_or(|preview| preview.is_stored);
        app.grant_types(to_grants(preview));

        tokio::select! {
            biased;
            _ = views.changed() => {}
            _ = owners.changed() => {}
            () = tokio::time::sleep(CLAIM_RETRY_DELAY), if !is_stored => {}
        }
    }
}

/// Converts the verdicts on claims into grants. `preview` is `None` if names have no owners.
fn to_grants(preview: Option<ClaimPreview>) -> TypeGrants {
    let Some(preview) = preview else {
        return TypeGrants::All;
    };

    let grants = preview
        .verdicts
        .into_iter()
        .filter_map(|(claim, verdict)| match verdict {
            ClaimVerdict::Granted => Some((claim.name.text, true)),
            ClaimVerdict::Refused(_) => Some((claim.name.text, false)),
            ClaimVerdict::Pending => None,
        });
    TypeGrants::Decided(grants.collect())
}
