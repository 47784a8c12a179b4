//! Serves workflow searches at the owner of a partition, and keeps that partition's problems up to
//! date. It also checks *suspects* for corruption: instances that have failed to load, or that an
//! import has written.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use callboard_actors::owner::{EpochCalls, EpochService, Error, OwnedEpoch, OwnerService};
use callboard_machine::partition::PartitionEffect;
use callboard_network::peer::{AllowedSenders, PeerCallId, PeerRequest, ProtobufBodies};
use callboard_proto::calls::{WorkflowMatches, WorkflowSearch};
use callboard_types::{ActorKey, GatewayIdentity};
use futures_util::future::BoxFuture;
use tokio::sync::{Notify, Semaphore};

use super::corruption::{self, CheckedRange};
use super::count::{self, PartitionCounts, WorkflowCountRequest};
use super::problems::WorkflowProblems;
use crate::scan::PartitionScanner;
use crate::senders::is_sidecar_of;
use crate::suspects::SuspectsByEpoch;

/// The delay before suspects are checked. It batches the suspects of an import, and serves as the
/// backoff after an error.
const CHECK_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of statuses in the search of a sidecar. Each instance is compared with them.
const MAX_STATUSES: usize = 64;

/// The owner service for workflow searches. It holds the state that all partitions of a node share.
pub struct SearchService {
    problems: Arc<WorkflowProblems>,
    suspects: Arc<SuspectsByEpoch>,
    /// A single permit, so that checking a large restore occupies only one thread of the node.
    checks: Arc<Semaphore>,
}

/// The search service of one partition in one epoch.
struct PartitionSearch {
    scanner: PartitionScanner,
    problems: Arc<WorkflowProblems>,
    /// Notified when an instance gets work for a worker, or is found corrupt.
    new_work: Notify,
    checks: Arc<Semaphore>,
}

impl SearchService {
    pub fn new(problems: WorkflowProblems, suspects: Arc<SuspectsByEpoch>) -> Self {
        Self {
            problems: Arc::new(problems),
            suspects,
            checks: Arc::new(Semaphore::new(1)),
        }
    }
}

impl OwnerService for SearchService {
    fn begin(self: Arc<Self>, epoch: OwnedEpoch) -> Arc<dyn EpochService> {
        Arc::new(PartitionSearch {
            scanner: PartitionScanner {
                suspects: self.suspects.get(&epoch),
                epoch,
            },
            problems: self.problems.clone(),
            new_work: Notify::new(),
            checks: self.checks.clone(),
        })
    }
}

impl PeerRequest<SearchService> for WorkflowSearch {
    const ID: PeerCallId = PeerCallId::Name("workflow-search");
    const SENDERS: AllowedSenders<Self> = AllowedSenders::GatewaysIf(may_search);
    type Response = WorkflowMatches;
    type Refusal = Error;
    type Codec = ProtobufBodies;
}

impl PeerRequest<SearchService> for WorkflowCountRequest {
    const ID: PeerCallId = PeerCallId::Name("workflow-count");
    const SENDERS: AllowedSenders<Self> = AllowedSenders::Members;
    type Response = PartitionCounts;
    type Refusal = Error;
    type Codec = ProtobufBodies;
}

/// Whether an enrolled gateway may make this search: a sidecar, among the instances of its own app.
/// A search without a namespace or an app would match all.
fn may_search(search: &WorkflowSearch, sender: &GatewayIdentity) -> bool {
    let (Some(namespace), Some(app)) = (&search.namespace, &search.app) else {
        return false;
    };
    is_sidecar_of(sender, namespace, app) && search.statuses.len() <= MAX_STATUSES
}

impl PartitionSearch {
    async fn search(self: Arc<Self>, search: WorkflowSearch) -> Result<WorkflowMatches, Error> {
        let matches = self.scanner.scan(move |scan| scan.search(&search)).await?;
        Ok(WorkflowMatches { matches })
    }

    async fn count(
        self: Arc<Self>,
        request: WorkflowCountRequest,
    ) -> Result<PartitionCounts, Error> {
        self.scanner
            .scan(move |scan| count::count_partition(scan, &request.search))
            .await
    }

    /// Checks suspects for corruption until the future is dropped.
    async fn check_suspects(&self) {
        let suspects = &self.scanner.suspects;
        loop {
            suspects.added().await;
            tokio::time::sleep(CHECK_DELAY).await;

            for range in suspects.take() {
                if let Err(unchecked) = self.check_range(range).await {
                    suspects.add_range(unchecked);
                }
            }
        }
    }

    /// Checks the instances in `range`, step by step.
    ///
    /// Returns the unchecked remainder if a step fails, for example during a restore or on a full
    /// disk.
    async fn check_range(&self, mut range: Range<ActorKey>) -> Result<(), Range<ActorKey>> {
        while !range.is_empty() {
            let _permit = self.checks.acquire().await;
            let step = range.clone();
            let result = self
                .scanner
                .scan_and_require_repairs(|scan| corruption::check_range(scan, step))
                .await;
            let CheckedRange {
                unchecked,
                has_corruption,
            } = result.map_err(|error| {
                tracing::debug!(
                    %error,
                    "the check for damaged workflows has failed, and will be retried"
                );
                range
            })?;

            if has_corruption {
                self.new_work.notify_one();
            }
            range = unchecked;
        }
        Ok(())
    }
}

impl EpochService for PartitionSearch {
    fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::join!(
                self.problems.watch(&self.scanner, &self.new_work),
                self.check_suspects()
            );
        })
    }

    fn on_imported(&self, actor: &ActorKey) {
        if actor.is_workflow_instance() {
            self.scanner.suspects.add(actor);
        }
    }

    fn on_applied(&self, effects: &[PartitionEffect]) {
        let sets_wake_up = effects.iter().any(|effect| {
            matches!(effect, PartitionEffect::ReminderSet { actor, .. } if actor.is_companion())
        });
        if sets_wake_up {
            self.new_work.notify_one();
        }
    }

    fn serve(self: Arc<Self>, calls: &mut EpochCalls) {
        calls.serve(&self, Self::search);
        calls.serve(&self, Self::count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::senders::tests::{assert_only_own_app, dev_blog};

    fn search(namespace: Option<&str>, app: Option<&str>) -> WorkflowSearch {
        WorkflowSearch {
            namespace: namespace.map(str::to_owned),
            app: app.map(str::to_owned),
            ..WorkflowSearch::default()
        }
    }

    #[test]
    fn a_sidecar_searches_only_the_instances_of_its_app() {
        assert_only_own_app(|namespace, app, sender| {
            may_search(&search(Some(&namespace), Some(&app)), sender)
        });

        let costly = WorkflowSearch {
            statuses: vec![0; MAX_STATUSES + 1],
            ..search(Some("dev"), Some("blog"))
        };
        for refused in [
            search(None, Some("blog")),
            search(Some("dev"), None),
            costly,
        ] {
            assert!(!may_search(&refused, &dev_blog()), "{refused:?}");
        }
    }
}
