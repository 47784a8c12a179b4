//! Lets the app of this node host only the actor types that it owns, so that no app can read or take
//! over the actors of another.
//!
//! The node *claims* each type that the app declares at the registry, and passes the verdicts to
//! the app's channel as *grants*.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use callboard_app::{AppChannel, TypeGrants};
use callboard_base::tasks::Tasks;
use callboard_config::Config;
use callboard_registry_core::names::{ClaimPreview, ClaimVerdict, NameClaim, OwnedKind};
use callboard_registry_server::NameKeeper;

/// The delay before claims that the leader has not stored are sent again.
const CLAIM_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Claims the types that the app names, and follows their owners, until the node's tasks stop.
pub async fn follow(config: Arc<Config>, names: Arc<NameKeeper>, app: AppChannel, tasks: Tasks) {
    tokio::select! {
        biased;
        () = tasks.stopping() => {}
        () = claim_types(&config, &names, &app) => {}
    }
}

async fn claim_types(config: &Config, names: &NameKeeper, app: &AppChannel) {
    let namespace = &config.namespace;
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

        let preview = if config.shares_actor_types && !names.is_enabled() {
            names.claim(OwnedKind::ActorType, &BTreeSet::new()).await;
            None
        } else {
            names.claim(OwnedKind::ActorType, &claims).await
        };
        let is_stored = preview.as_ref().is_none_or(|preview| preview.is_stored);
        app.grant_types(preview.map_or(TypeGrants::All, to_grants));

        tokio::select! {
            biased;
            _ = views.changed() => {}
            _ = owners.changed() => {}
            () = tokio::time::sleep(CLAIM_RETRY_DELAY), if !is_stored => {}
        }
    }
}

/// Converts the verdicts on claims into grants.
fn to_grants(preview: ClaimPreview) -> TypeGrants {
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
