//! Opens the replicas that splits create ([`crate::state::fork`]), and elects their leaders without
//! delay. Such a replica is called a *fork* until it is opened.
//!
//! The state store has no write-ahead log. So a child is flushed before it can vote, as every new
//! replica is.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use callboard_machine::partition::SplitCommand;
use callboard_storage::Error;
use callboard_types::{Backoff, GroupId};
use tokio::sync::watch;

use super::holding;
use super::inner::{GroupsInner, report_failure};
use super::replica::GroupReplica;
use super::status::ReplicaRole;
use crate::error::StartError;
use crate::state::{fork, shared_rows};

/// The initial delay between two campaigns. Once it has grown to `MAX_BACKOFF`, the normal election
/// timeout takes over.
const INITIAL_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// Opens pending forks whenever `changes` fires, until the groups stop.
pub async fn open_on_change(inner: Weak<GroupsInner>, mut changes: watch::Receiver<()>) {
    while changes.changed().await.is_ok()
        && let Some(inner) = inner.upgrade()
    {
        match open_forks(&inner, &BTreeSet::new()).await {
            Ok(children) => {
                for child in children {
                    let is_proposer = has_proposed_split(&inner, &child);
                    inner.tasks.lock().spawn(async move {
                        // After an error, the normal election timeout takes over.
                        if child.lead_alone().await.is_ok() && is_proposer {
                            campaign(&child).await;
                        }
                    });
                }
            }
            // Only log corruption, and keep running: the node is still needed to vote in its other
            // groups.
            Err(error) if error.is_corruption() => {
                tracing::error!(%error, "this node cannot open the half of a split")
            }
            Err(error) => {
                return report_failure(
                    &inner.failure,
                    format!("open the half of a split: {error}"),
                );
            }
        }
    }
}

/// Opens pending forks at startup, after all other replicas are open.
///
/// In a recovery, `sole_voter_groups` may name a child that has lost all its replicas, while the
/// local replica of its parent predates the split. That replica then splits again.
pub async fn open_at_start(
    inner: &GroupsInner,
    sole_voter_groups: &BTreeSet<GroupId>,
) -> Result<(), StartError> {
    open_and_elect(inner, sole_voter_groups).await?;

    let map = inner.meta_state().partition_map();
    for group in sole_voter_groups
        .iter()
        .filter(|group| inner.replica(**group).is_none())
    {
        let GroupId::Partition(child) = *group else {
            continue;
        };
        let Some(parent_range) = map.parent_range(child) else {
            continue;
        };
        let parent = inner
            .partitions
            .borrow()
            .get(&parent_range.partition)
            .cloned();
        let Some(parent) = parent.filter(|parent| parent.range(map).covers(child)) else {
            continue;
        };

        // Hosts refuse all tokens from before the recovery, so the generation does not matter.
        let split = SplitCommand {
            modulus: 2 * parent_range.modulus,
            forks: true,
            recovery_generation: 0,
        };
        parent
            .split(split)
            .await
            .map_err(|error| StartError::Raft {
                group: *group,
                why: error.to_string(),
            })?;
        open_and_elect(inner, sole_voter_groups).await?;
    }
    Ok(())
}

async fn open_and_elect(
    inner: &GroupsInner,
    sole_voter_groups: &BTreeSet<GroupId>,
) -> Result<(), StartError> {
    for child in open_forks(inner, sole_voter_groups).await? {
        child.lead_alone().await?;
    }
    Ok(())
}

/// Opens and returns the replicas of all pending forks. In `sole_voter_groups`, they become the
/// only voter.
async fn open_forks(
    inner: &GroupsInner,
    sole_voter_groups: &BTreeSet<GroupId>,
) -> Result<Vec<Arc<GroupReplica>>, StartError> {
    let mut holdings = inner.holdings.lock().await;
    let db = inner.stores.state.clone();
    let forks = tokio::task::spawn_blocking(move || shared_rows::forks(&*db))
        .await
        .map_err(|_| Error::Stopped)??;

    let mut opened = Vec::new();
    for (group, record) in forks {
        if holding::adopt_fork(inner, &mut holdings, group, record).await? {
            if sole_voter_groups.contains(&group) {
                inner.make_only_voter(group, record).await?;
            }
            opened.push(inner.open_replica(group, record).await?);
        }
    }
    Ok(opened)
}

/// Whether this node has proposed the split that created `child`.
///
/// Only that node knows the running turns and the activations of both halves, so it should be the
/// child's first leader, even if it has handed the parent to another node since.
fn has_proposed_split(inner: &GroupsInner, child: &GroupReplica) -> bool {
    let parent = child
        .state
        .applied()
        .lineage
        .ancestors
        .last()
        .map(|parent| GroupId::Partition(parent.partition));
    let Some(parent) = parent.and_then(|parent| inner.replica(parent)) else {
        return false;
    };

    // A term has one leader, so the term of the entry identifies its proposer.
    let proposed_in = *parent.split_term.lock();
    let split = fork::last_split(&*inner.stores.state, parent.state.prefixes().system);
    matches!(split, Ok(Some(split)) if Some(split.leader_id.term) == proposed_in)
}

/// Campaigns repeatedly until the child has a leader. The other nodes open their replicas a moment
/// later, so the first campaigns may find no voter.
async fn campaign(child: &GroupReplica) {
    let mut backoff = Backoff::growing_by_half(INITIAL_BACKOFF, MAX_BACKOFF);
    while backoff.peek() < MAX_BACKOFF {
        let status = child.status();
        if status.leader.is_some()
            || (status.role == ReplicaRole::Follower && child.campaign().await.is_err())
        {
            return;
        }

        tokio::time::sleep(backoff.next_delay()).await;
    }
}
