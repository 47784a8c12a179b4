//! Resolves the aliases among this node's pub/sub components.
//!
//! Components with different names that point to the same broker are *aliases*. They keep their
//! topics under one *stored name*, and share the restrictions on them, so that an app cannot bypass
//! one by using another name. Here a *file* is a component as its YAML file defines it.
//!
//! A node records its components in the alias table of its namespace, and caches the result. Before
//! it uses a name that has aliases, it invalidates the caches of the namespace's nodes.
//! Those neither publish nor deliver until they have read the table again. A node that misses the
//! notice reads the table after [`REFRESH_INTERVAL`].

use std::sync::Arc;
use std::time::Duration;

use callboard_actors::Error;
use callboard_actors::owner::Error as OwnerError;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_config::Config;
use callboard_dapr::pubsub::aliases::AliasTable;
use callboard_dapr::pubsub::component::PubsubComponent;
use callboard_network::peer::PeerHandlers;
use callboard_network::queries::NodeQueryClient;
use callboard_resources::LiveResources;
use callboard_types::{GatewayIdentity, GatewayRole, PartitionId};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Notify, watch};

use crate::broker::Broker;

/// How often a node that uses pub/sub reads the table without a notice.
pub const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// The delay after a failed read.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a request waits for the reads of other requests.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
/// How many times a request reads the table while notices keep coming.
const MAX_READS: usize = 32;

/// Invalidates the cache of a node.
#[derive(Debug, Serialize, Deserialize)]
enum AliasNotice {
    /// The table of this namespace may have changed.
    Changed(String),
    /// A restore may have replaced all tables, so the nodes must record their components again.
    Restored,
}

callboard_network::declare_calls! {
    "pubsub-aliases" from GatewaysIf(may_send_notice): AliasNotice => ();
}

/// Whether an enrolled gateway may send this notice: a sidecar, about its own namespace.
fn may_send_notice(notice: &AliasNotice, sender: &GatewayIdentity) -> bool {
    match notice {
        AliasNotice::Changed(namespace) => !sender.is_ingress() && sender.is_in(namespace),
        AliasNotice::Restored => false,
    }
}

/// A node's cache of its alias table. It exists before the [`AliasResolver`], because other nodes
/// invalidate it.
#[derive(Default)]
pub(crate) struct AliasCache {
    state: watch::Sender<CachedAliases>,
    /// Asks the resolver's task to read the table.
    refresh_requested: Notify,
}

#[derive(Default)]
pub(crate) struct CachedAliases {
    /// Each component as its file has it, and as the app may use it.
    components: Vec<(Arc<PubsubComponent>, Arc<PubsubComponent>)>,
    /// The number of notices received.
    notices: u64,
    /// The value of `notices` before the last read.
    notices_at_read: u64,
    /// How many notices were [`AliasNotice::Restored`].
    restores: u64,
}

impl CachedAliases {
    fn find(&self, file: &Arc<PubsubComponent>) -> Option<Arc<PubsubComponent>> {
        self.components
            .iter()
            .find(|(cached, _)| cached == file)
            .map(|(_, resolved)| resolved.clone())
    }

    fn is_valid(&self) -> bool {
        self.notices == self.notices_at_read
    }
}

impl AliasCache {
    /// Adds the handler for the notices of other nodes. `namespace` is that of this node.
    pub fn serve_peers(
        self: &Arc<Self>,
        handlers: PeerHandlers,
        namespace: String,
    ) -> PeerHandlers {
        let cache = self.clone();
        handlers.serve_query(move |notice: AliasNotice| {
            if matches!(&notice, AliasNotice::Changed(changed) if *changed != namespace) {
                return;
            }

            cache.state.send_modify(|state| {
                state.notices += 1;
                if matches!(notice, AliasNotice::Restored) {
                    state.restores += 1;
                }
            });
            cache.refresh_requested.notify_one();
        })
    }
}

/// The components that this process has recorded. It records each only once: two instances of an
/// app may have different files, and would keep overwriting each other.
#[derive(Default)]
struct DeclaredComponents {
    files: Vec<Arc<PubsubComponent>>,
    /// [`CachedAliases::restores`] at that time.
    restores: u64,
}

/// Resolves the components of one node.
pub struct AliasResolver {
    app_id: String,
    namespace: String,
    resources: Arc<LiveResources>,
    broker: Broker,
    queries: NodeQueryClient,
    cache: Arc<AliasCache>,
    /// The recorded components. Only the holder of this lock fills the cache.
    declared: Mutex<DeclaredComponents>,
}

impl AliasResolver {
    /// Starts a resolver that follows the files and the table until the tasks stop.
    pub(crate) fn start(
        config: &Config,
        resources: Arc<LiveResources>,
        broker: Broker,
        queries: NodeQueryClient,
        cache: Arc<AliasCache>,
        tasks: &Tasks,
    ) -> Arc<Self> {
        let resolver = Arc::new(Self {
            app_id: config.app_id.clone(),
            namespace: config.namespace.clone(),
            resources,
            broker,
            queries,
            cache,
            declared: Mutex::default(),
        });

        // An enrolled ingress has no access to pub/sub.
        if config.enrolled_role() == Some(GatewayRole::Ingress) {
            return resolver;
        }

        let follower = resolver.clone();
        let stop = tasks.stop_token();
        tasks.spawn(TaskKind::Service, "pubsub-aliases", async move {
            stop.run_until_cancelled(follower.refresh_loop()).await;
        });
        resolver
    }

    /// Returns the component of a file as the app may use it. Only the first use after a change
    /// queries the cluster.
    ///
    /// # Errors
    ///
    /// The table cannot be read or changed, or the component has just been removed.
    pub async fn resolve(
        &self,
        file: &Arc<PubsubComponent>,
    ) -> Result<Arc<PubsubComponent>, Error> {
        match self.get_cached(file) {
            Some(resolved) => Ok(resolved),
            None => self.resolve_in_cluster(&file.name).await,
        }
    }

    /// Notifies all nodes that a restore has written its rows. Call it before the partitions serve
    /// again.
    pub async fn invalidate_all(&self) {
        self.queries.query_all(&AliasNotice::Restored).boxed().await;
    }

    /// Removes, after a restore, the aliases that have events of their own in the backup.
    ///
    /// # Errors
    ///
    /// An owner does not respond. A retry is harmless.
    pub async fn separate_restored(&self) -> Result<(), Error> {
        self.broker.alias_rows().separate().boxed().await?;
        self.invalidate_all().await;
        Ok(())
    }

    /// Returns the last result for a file, even if it has been invalidated since.
    ///
    /// If there is none, this requests a refresh, and [`Self::changes`] announces the result.
    pub(crate) fn last_known(&self, file: &Arc<PubsubComponent>) -> Option<Arc<PubsubComponent>> {
        let resolved = if file.is_local {
            Some(file.clone())
        } else {
            self.cache.state.borrow().find(file)
        };
        if resolved.is_none() {
            self.cache.refresh_requested.notify_one();
        }
        resolved
    }

    /// Whether a resolved component still has its stored name and its rights.
    pub(crate) fn is_current(&self, resolved: &PubsubComponent) -> bool {
        let state = self.cache.state.borrow();
        state.is_valid()
            && state.components.iter().any(|(_, current)| {
                current.name == resolved.name && current.sharing == resolved.sharing
            })
    }

    pub(crate) fn changes(&self) -> watch::Receiver<CachedAliases> {
        self.cache.state.subscribe()
    }

    fn get_cached(&self, file: &Arc<PubsubComponent>) -> Option<Arc<PubsubComponent>> {
        if file.is_local {
            return Some(file.clone());
        }
        let state = self.cache.state.borrow();
        if state.is_valid() {
            state.find(file)
        } else {
            None
        }
    }

    fn resolve_in_cluster<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Arc<PubsubComponent>, Error>> {
        Box::pin(async move {
            let unavailable = || Error::Owner(OwnerError::NotServing(PartitionId(0)));
            let mut declared = tokio::time::timeout(LOCK_TIMEOUT, self.declared.lock())
                .await
                .map_err(|_| unavailable())?;

            let mut outcome: Result<(), Error> = Ok(());
            for _ in 0..MAX_READS {
                let file = self.resources.current().pubsub(name).cloned();
                let file =
                    file.ok_or_else(|| Error::Invalid(format!("pubsub {name} is removed")))?;
                if let Some(resolved) = self.get_cached(&file) {
                    return Ok(resolved);
                }

                // A failed refresh is an error only now, because it may still have resolved this
                // component.
                outcome?;
                self.cache.refresh_requested.notify_one();
                outcome = self.refresh(&mut declared).await;
            }
            Err(unavailable())
        })
    }

    /// Keeps the cache up to date. A node without a pub/sub file reads nothing until its first
    /// publish, subscription or notice.
    async fn refresh_loop(&self) {
        let mut files = self.resources.changes();
        let mut is_used = false;
        let mut has_failed = false;
        loop {
            is_used |= self
                .resources
                .current()
                .defined_pubsubs()
                .any(|file| !file.is_local);
            if is_used {
                let mut declared = self.declared.lock().await;
                let outcome = self.refresh(&mut declared).boxed().await;
                if !has_failed && let Err(error) = &outcome {
                    tracing::warn!(
                        %error,
                        "the pub/sub names are not resolved, so new components wait"
                    );
                }
                has_failed = outcome.is_err();
            }

            let delay = if has_failed {
                RETRY_DELAY
            } else {
                REFRESH_INTERVAL
            };
            tokio::select! {
                biased;
                () = self.cache.refresh_requested.notified() => is_used = true,
                Ok(()) = files.changed() => {}
                () = tokio::time::sleep(delay), if is_used => {}
            }
        }
    }

    /// Records new files, and fills the cache. If they cannot be recorded, it still resolves the
    /// others.
    async fn refresh(&self, declared: &mut DeclaredComponents) -> Result<(), Error> {
        let restores = self.cache.state.borrow().restores;
        let resources = self.resources.current();
        let shared = resources
            .pubsubs
            .iter()
            .filter(|file| !file.is_local)
            .cloned();
        let (mut files, new): (Vec<_>, Vec<_>) =
            shared.partition(|file| declared.restores == restores && declared.files.contains(file));

        let outcome = if new.is_empty() {
            Ok(())
        } else {
            self.declare(&new).await
        };
        if outcome.is_ok() {
            files.extend(new);
        }
        *declared = DeclaredComponents { files, restores };
        if declared.files.is_empty() && outcome.is_err() {
            return outcome;
        }

        let notices = self.cache.state.borrow().notices;
        let (table, _) = self.broker.alias_rows().read(&self.namespace).await?;
        let components: Vec<_> = declared
            .files
            .iter()
            .map(|file| (file.clone(), Arc::new(table.resolve(&self.app_id, file))))
            .collect();

        self.cache.state.send_if_modified(|state| {
            // A restore may have removed what was just recorded.
            if state.restores != restores {
                return false;
            }
            let has_changed = state.components != components;
            state.components = components;
            state.notices_at_read = notices;
            has_changed
        });
        outcome
    }

    /// Records the components in the table, and notifies the namespace if any of them has aliases.
    async fn declare(&self, files: &[Arc<PubsubComponent>]) -> Result<(), Error> {
        let table = self
            .broker
            .alias_rows()
            .declare(&self.namespace, &self.app_id, files)
            .await?;

        // Notify even if the table has not changed: the node that has changed it may have crashed
        // before its notice.
        let has_aliases = files
            .iter()
            .any(|file| !table.aliases(&file.name).is_empty());
        if has_aliases {
            let notice = AliasNotice::Changed(self.namespace.clone());
            self.queries
                .query_namespace(&self.namespace, &notice)
                .boxed()
                .await;
        }

        for file in files {
            log_aliases(&table, file);
        }
        Ok(())
    }
}

fn log_aliases(table: &AliasTable, component: &PubsubComponent) {
    let name = &component.name;
    let aliases = table.aliases(name);
    if !aliases.is_empty() {
        tracing::info!(
            "pub/sub {name} shares its topics, and their protection, with {}",
            aliases.join(", ")
        );
    }

    for other in table.unshared_names(component) {
        tracing::warn!(
            "pub/sub {name} names the same broker as {other}, but they share no topics, because \
             they were in use before. Give publishers and subscribers the same name"
        );
    }
}

#[cfg(test)]
mod tests {
    use callboard_types::ProofId;

    use super::*;

    fn blog(role: GatewayRole) -> GatewayIdentity {
        GatewayIdentity {
            role,
            namespace: "dev".to_owned(),
            app_id: "blog".to_owned(),
            proof: ProofId(1),
        }
    }

    #[test]
    fn a_sidecar_invalidates_only_the_caches_of_its_namespace() {
        let sidecar = blog(GatewayRole::Sidecar);
        let own = AliasNotice::Changed("dev".to_owned());
        let foreign = AliasNotice::Changed("prod".to_owned());

        assert!(may_send_notice(&own, &sidecar));
        assert!(!may_send_notice(&foreign, &sidecar));
        assert!(!may_send_notice(&AliasNotice::Restored, &sidecar));
        assert!(!may_send_notice(&own, &blog(GatewayRole::Ingress)));
    }
}
