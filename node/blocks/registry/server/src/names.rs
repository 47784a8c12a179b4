//! Claims names for the app of this node, and reports refused ones as problems for operators.
//!
//! With `--name-owners`, the names of actor types, consumer groups and services belong to apps, so
//! that one app cannot pose as another. [`callboard_registry_core::names`] has the rules. Without
//! that flag in the cluster, only actor types are claimed, because their names select their state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::problems::{Problem, kinds};
use callboard_registry_core::names::{
    self, ClaimPreview, ClaimVerdict, LIMIT_REACHED, NameClaim, OwnedKind, OwnedName, OwnedPeriod,
};
use callboard_registry_core::{HandlerResponse, RegistryRequest, RowChange, SidecarCaller};
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell, watch};
use tokio::time::Instant;

use crate::context::RegistryContext;
use crate::problems::NAME_REFUSED;
use crate::requests::RequestRouter;
use crate::rows::LocalRows;
use crate::watchers::WatcherTable;

/// How long a refused service is listed after the app's last attempt.
const LISTING_TTL: Duration = Duration::from_secs(3_600);
/// How many refused names of one kind are listed.
const MAX_LISTED: usize = 10;

/// Claims and tracks the names of this node's app.
pub struct NameKeeper {
    context: Arc<RegistryContext>,
    rows: Arc<LocalRows>,
    router: Arc<RequestRouter>,
    changes: watch::Sender<()>,
    /// Set after the first attempt to catch up with the leader. The first claim waits for that,
    /// because names may have changed owners while this node was down.
    caught_up: OnceCell<bool>,
    /// The services that the app was not allowed to change, and until when each is listed as a
    /// problem.
    refused_services: Mutex<BTreeMap<OwnedName, Instant>>,
    service_refused: Notify,
    /// The actor types of which the log has said that the app shares them.
    shared_types: Mutex<BTreeSet<String>>,
    listed_problems: Mutex<BTreeMap<OwnedKind, Vec<Problem>>>,
}

impl NameKeeper {
    pub(crate) fn new(
        context: Arc<RegistryContext>,
        rows: Arc<LocalRows>,
        router: Arc<RequestRouter>,
    ) -> Self {
        Self {
            context,
            rows,
            router,
            changes: watch::Sender::new(()),
            caught_up: OnceCell::new(),
            refused_services: Mutex::default(),
            service_refused: Notify::new(),
            shared_types: Mutex::default(),
            listed_problems: Mutex::default(),
        }
    }

    /// Whether names have owners in this cluster.
    pub fn is_enabled(&self) -> bool {
        self.context.has_name_owners()
    }

    /// Subscribes to changes of owners or of `--name-owners`, after which a claim may have a
    /// different result.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Builds a name to claim. An actor type carries its first host, as recorded by the meta group.
    pub fn name(&self, namespace: &str, kind: OwnedKind, text: &str) -> OwnedName {
        let first_host = match kind {
            OwnedKind::ActorType => self
                .context
                .meta
                .state()
                .types
                .get(&(namespace.into(), text.into()))
                .cloned(),
            OwnedKind::ConsumerGroup | OwnedKind::Service => None,
        };
        OwnedName {
            first_host,
            ..OwnedName::new(kind, text)
        }
    }

    /// Claims all names of one kind that the app uses at the moment, and lists the refused ones.
    /// Without a leader this takes some seconds, and free names stay pending: call it again then.
    /// Returns `None` if names of this kind have no owners.
    pub async fn claim(
        &self,
        kind: OwnedKind,
        claims: &BTreeSet<NameClaim>,
    ) -> Option<ClaimPreview> {
        let preview = if kind == OwnedKind::ActorType && !self.is_enabled() {
            Some(self.claim_types(claims).await)
        } else {
            self.store_claims(claims).await
        };
        self.report_refusals(kind, preview.as_ref());
        preview
    }

    /// Claims actor types in a cluster without `--name-owners`.
    ///
    /// A type that has had a host but has no stored owner is from a cluster in which any app could
    /// host it. Nothing tells which apps have shared it, so it stays open to the apps of that time.
    async fn claim_types(&self, claims: &BTreeSet<NameClaim>) -> ClaimPreview {
        if claims.is_empty() {
            return ClaimPreview {
                is_stored: true,
                ..ClaimPreview::default()
            };
        }

        self.catch_up().await;
        let app = &self.context.app;
        let is_unowned = |claim: &NameClaim| {
            claim.name.first_host.is_some()
                && self.rows.index() > 0
                && !names::has_owners(&self.rows.read(), &app.namespace, &claim.name)
        };

        // The owner's row is committed before its first host is, but may not have arrived here.
        let may_share = claims
            .iter()
            .any(|claim| is_unowned(claim) && !self.was_first_host(claim));
        let is_certain = !may_share || self.router.leader.catch_up().boxed().await;
        let shares = may_share && names::predates_type_owners(&self.rows.read(), &app.app_id);
        let (open, owned): (BTreeSet<_>, _) = claims
            .iter()
            .cloned()
            .partition(|claim| is_unowned(claim) && (shares || self.was_first_host(claim)));

        let mut preview = if owned.is_empty() {
            ClaimPreview::default()
        } else {
            self.store_owned(&owned).await
        };
        preview.is_stored = is_certain && (preview.is_stored || owned.is_empty());
        for claim in open {
            if is_certain || self.was_first_host(&claim) {
                self.warn_if_shared(&claim.name);
                preview.verdicts.insert(claim, ClaimVerdict::Granted);
            }
        }
        preview
    }

    /// Gives an actor type to the app whose actors an import brings, unless the type has an owner or
    /// has had a host. Returns `false` if the leader has not confirmed that.
    pub async fn claim_imported_type(&self, app: &SidecarCaller, actor_type: &str) -> bool {
        let name = self.name(&app.namespace, OwnedKind::ActorType, actor_type);
        if name.first_host.is_some() {
            return true;
        }
        let claims = BTreeSet::from([name.into()]);
        let request = names::claim_request(app, &claims, clock::wall().as_secs());
        let response = self.router.dispatch(request).boxed().await;
        response.status.is_success()
    }

    fn was_first_host(&self, claim: &NameClaim) -> bool {
        claim.name.first_host.as_ref() == Some(&self.context.app.app_id)
    }

    /// Warns once that an open type may have the state of another app.
    fn warn_if_shared(&self, name: &OwnedName) {
        if let Some(other) = &name.first_host
            && *other != self.context.app.app_id
            && self.shared_types.lock().insert(name.text.clone())
        {
            tracing::warn!(
                "this app shares the actors of the type {} with the app {other}. Confirm that \
                 with `callboard names share`, or end it with `callboard names move`",
                name.text
            );
        }
    }

    /// The stored names of one kind that the app has, or has lost to their present owners.
    pub fn ownership_periods(&self, kind: OwnedKind) -> BTreeMap<String, OwnedPeriod> {
        names::ownership_periods(&self.rows.read(), &self.context.app, kind)
    }

    /// Marks a request as one of this node's app, if names have owners.
    pub fn attribute_to_app(&self, request: RegistryRequest) -> RegistryRequest {
        if self.is_enabled() {
            names::through_sidecar(request, &self.context.app)
        } else {
            request
        }
    }

    /// Reports a problem if this response refuses the app because of a name or a limit.
    pub(crate) fn on_response(&self, response: &HandlerResponse) {
        if let Some(name) = names::refused_service(response) {
            let mut refused = self.refused_services.lock();
            if refused.len() < MAX_LISTED || refused.contains_key(&name) {
                refused.insert(name, clock::runtime() + LISTING_TTL);
                self.service_refused.notify_one();
            }
        }

        if let Some(limit) = response
            .headers
            .get(LIMIT_REACHED)
            .and_then(|value| value.to_str().ok())
        {
            let summary = format!(
                "the registry refuses the app {}: it has {limit}",
                self.context.app.app_id
            );
            let advice =
                "let the app delete what it does not need; `callboard help owners` has the limits";
            self.context.tasks.problems().record(
                Problem::new(kinds::APP_LIMIT_REACHED, summary, advice).with_subject("registry"),
                1,
            );
        }
    }

    /// Claims the app's id as its name. Returns `false` if the leader has not confirmed the claim.
    pub(crate) async fn claim_app_id(&self) -> bool {
        self.store_claims(&BTreeSet::new())
            .await
            .is_none_or(|preview| preview.is_stored)
    }

    pub(crate) fn on_changes(&self, changes: &[RowChange]) {
        if changes.iter().any(names::decides_owners) {
            self.changes.send_replace(());
        }
    }

    /// Notifies the subscribers of [`Self::changes`] when `--name-owners` is switched in the
    /// cluster. `was_enabled` is its value before any of them started.
    pub(crate) async fn follow_setting(&self, mut was_enabled: bool, watchers: &WatcherTable) {
        let mut meta = self.context.meta.watch();
        loop {
            if self.is_enabled() != was_enabled {
                was_enabled = !was_enabled;
                self.changes.send_replace(());
                // Apps that watch must connect again, because they may now belong to a different
                // domain.
                watchers.end_all();
            }
            if meta.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Lists each refused service until the app may use it, or has not tried for an hour.
    pub(crate) async fn follow_refused_services(&self) {
        let mut changes = self.changes();
        loop {
            self.refused_services
                .lock()
                .retain(|_, until| *until > clock::runtime());
            let refused = self.refused_services.lock().clone();
            let preview = self
                .is_enabled()
                .then(|| self.preview(&refused.keys().cloned().map(NameClaim::from).collect()));
            self.report_refusals(OwnedKind::Service, preview.as_ref());

            let next_expiry = refused.into_values().min();
            tokio::select! {
                biased;
                _ = changes.changed(), if next_expiry.is_some() => {}
                () = self.service_refused.notified() => {}
                () = tokio::time::sleep_until(next_expiry.unwrap_or_else(clock::runtime)),
                    if next_expiry.is_some() => {}
            }
        }
    }

    /// Has the leader store any claims that are not stored yet. Returns `None` if names have no
    /// owners.
    async fn store_claims(&self, claims: &BTreeSet<NameClaim>) -> Option<ClaimPreview> {
        if !self.is_enabled() {
            return None;
        }

        self.catch_up().await;
        Some(self.store_owned(claims).await)
    }

    async fn catch_up(&self) {
        // The requests to the leader are boxed, because their futures are large and rare.
        self.caught_up
            .get_or_init(|| self.router.leader.catch_up().boxed())
            .await;
    }

    async fn store_owned(&self, claims: &BTreeSet<NameClaim>) -> ClaimPreview {
        let preview = self.preview(claims);
        if preview.is_stored {
            return preview;
        }

        let request = names::claim_request(&self.context.app, claims, clock::wall().as_secs());
        let response = self.router.dispatch(request).boxed().await;
        if !response.status.is_success() {
            let reason = String::from_utf8_lossy(&response.body);
            tracing::warn!(
                why = %reason,
                "the names of the app are not stored yet, so it cannot use new ones"
            );
        }
        self.preview(claims)
    }

    /// Evaluates `claims` against the local rows. Decides nothing before this node has the rows.
    fn preview(&self, claims: &BTreeSet<NameClaim>) -> ClaimPreview {
        if self.rows.index() == 0 {
            return ClaimPreview::default();
        }

        names::preview(
            &self.rows.read(),
            &self.context.app,
            claims,
            clock::wall().as_secs(),
        )
        .inspect_err(|failure| tracing::error!(?failure, "the owners of a name cannot be read"))
        .unwrap_or_default()
    }

    /// Replaces the problems about names of this kind.
    fn report_refusals(&self, kind: OwnedKind, preview: Option<&ClaimPreview>) {
        let to_problem = |(NameClaim { name, .. }, verdict): (&NameClaim, &ClaimVerdict)| {
            let ClaimVerdict::Refused(refusal) = verdict else {
                return None;
            };
            let app = &self.context.app;
            let (summary, advice) = refusal.explain(app, name);
            let subject = format!(
                "{}/{}/{}/{}",
                app.namespace,
                app.app_id,
                kind.as_str(),
                name.text
            );
            Some(Problem::new(NAME_REFUSED, summary, advice).with_subject(subject))
        };

        let verdicts = preview.into_iter().flat_map(|preview| &preview.verdicts);
        let problems: Vec<_> = verdicts.filter_map(to_problem).take(MAX_LISTED).collect();

        let mut listed = self.listed_problems.lock();
        let current = listed.entry(kind).or_default();
        for to_problem in problems
            .iter()
            .filter(|to_problem| !current.contains(to_problem))
        {
            tracing::warn!("{to_problem}");
        }
        *current = problems;

        self.context
            .tasks
            .problems()
            .set(NAME_REFUSED, listed.values().flatten().cloned());
    }
}
