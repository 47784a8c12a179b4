//! Keeps this node's in-memory rows of the registry up to date.
//!
//! A node follows its own replica of the registry's group, or that of another node. It gets the
//! commands after its position in the log, as long as they are kept (`callboard_raft`,
//! `registry_feed`). Otherwise it gets a copy of all rows, in chunks. Commands after a copy may be
//! older than some of its rows: they never replace a newer row.
//!
//! A replica that is cut off from its group has no new entries, although others may. So an empty
//! update counts only if the replica is in contact with its group. Otherwise the node tries another
//! replica.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_machine::registry::RegistryCommand;
use callboard_network::peer::StoredBody;
use callboard_os::disk_space::DiskMonitor;
use callboard_proto::calls as wire;
use callboard_raft::{RegistryReplica, RegistryRow, RegistryUpdate};
use callboard_registry_core::accounts::switch::{is_switch, load_settings};
use callboard_registry_core::enrolled::RowShare;
use callboard_registry_core::store::StoredRow;
use callboard_registry_core::{RowChange, RowStore};
use callboard_storage::Error;

use crate::context::{ATTEMPT_DELAY, REQUEST_TIMEOUT, RegistryContext};
use crate::disk_copy::{DiskCopy, to_registry_row};
use crate::leader::RegistryLeader;
use crate::names::NameKeeper;
use crate::polls::LongPolls;
use crate::rows::LocalRows;
use crate::settings::SharedSettings;
use crate::subscribers::NacosSubscribers;
use crate::watchers::WatcherTable;

/// How long a replica waits for a change before it responds to a follower.
const FOLLOW_WAIT: Duration = Duration::from_secs(5);
/// How much longer the follower waits for that response.
const RESPONSE_MARGIN: Duration = Duration::from_secs(3);
/// How long a node that stops waits between two updates.
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time without contact to its group after which a replica may be missing changes.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a replica without contact to its group waits for a change.
const WAIT_WITHOUT_CONTACT: Duration = Duration::from_secs(1);
/// The approximate size of an update. It is held in memory several times while it is applied.
const UPDATE_BYTES: usize = 256 << 10;

/// The progress of a follower.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FollowPosition {
    /// The follower has the rows as they were at this log index.
    pub index: u64,
    /// The first key that is still missing, while the follower copies all rows.
    pub copy_from: Option<Bytes>,
}

/// The only writer of the rows. It passes each change on to the parts that depend on the rows.
pub struct RowFollower {
    pub context: Arc<RegistryContext>,
    pub rows: Arc<LocalRows>,
    pub settings: Arc<SharedSettings>,
    pub leader: Arc<RegistryLeader>,
    pub watchers: Arc<WatcherTable>,
    pub subscribers: Arc<NacosSubscribers>,
    pub polls: Arc<LongPolls>,
    pub names: Arc<NameKeeper>,
}

impl RowFollower {
    /// Follows until the tasks of the node stop. It does not stop within an update.
    pub async fn run(self) {
        let copy = self
            .context
            .groups
            .registry_copy(self.context.recovery_generation);
        let mut disk_copy = copy
            .inspect_err(warn_unusable_copy)
            .ok()
            .map(|copy| DiskCopy::new(copy, self.context.disk.clone()));
        let mut position = FollowPosition::default();
        let mut attempt = 0;

        if self.context.groups.registry().is_none()
            && let Some(disk_copy) = &mut disk_copy
            && let Err(error) = self.load(disk_copy, &mut position).await
        {
            warn_unusable_copy(&error);
        }

        loop {
            // A stopping node polls without waiting, so that its links can close.
            let is_stopping = self.context.shutdown.is_cancelled();
            let wait = if is_stopping {
                Duration::ZERO
            } else {
                FOLLOW_WAIT
            };
            let update = tokio::select! {
                biased;
                () = self.context.tasks.stopping() => return,
                () = self.context.shutdown.cancelled(), if !is_stopping => continue,
                update = self.next_update(&position, attempt, wait) => update,
            };
            if is_stopping {
                tokio::time::sleep(SHUTDOWN_POLL_INTERVAL).await;
            }

            match update {
                Some(update) => {
                    self.apply_update(&mut position, update, disk_copy.as_mut())
                        .await;
                    if let Some(disk_copy) = &mut disk_copy {
                        self.save(disk_copy, &position).await;
                    }
                }
                None => {
                    attempt += 1;
                    tokio::time::sleep(ATTEMPT_DELAY).await;
                }
            }
        }
    }

    /// Loads the rows from this node's disk.
    async fn load(
        &self,
        disk_copy: &mut DiskCopy,
        position: &mut FollowPosition,
    ) -> Result<(), Error> {
        while let Some(update) = disk_copy.load(position.copy_from.as_deref(), UPDATE_BYTES)? {
            self.apply_update(position, update, None).await;
            if position.copy_from.is_none() {
                tracing::debug!(
                    index = position.index,
                    "the registry's rows are those of this node's disk"
                );
                break;
            }
        }
        Ok(())
    }

    async fn save(&self, disk_copy: &mut DiskCopy, position: &FollowPosition) {
        // A replica stores the rows itself.
        if self.context.groups.registry().is_some() {
            disk_copy.mark_stale();
        } else if position.copy_from.is_none()
            && let Err(error) = disk_copy.save(&self.rows, position.index).await
        {
            warn_unusable_copy(&error);
        }
    }

    /// Fetches the next update from the local replica, or else from the node chosen by `attempt`.
    ///
    /// Returns `None` if neither has an update or can confirm that there is none.
    async fn next_update(
        &self,
        position: &FollowPosition,
        attempt: usize,
        wait: Duration,
    ) -> Option<RegistryUpdate> {
        let local_replica = self
            .context
            .groups
            .registry()
            .filter(|replica| can_serve(replica, position));
        if let Some(replica) = local_replica
            && let Some(update) =
                wait_for_update(&replica, position, wait, &self.context.disk).await
        {
            return Some(update);
        }

        let source = self.context.replica_node(attempt)?;
        let FollowPosition {
            index,
            copy_from: from,
        } = position.clone();
        let request = wire::RegistryFollow {
            index,
            from,
            wait_ms: wait.as_millis() as u64,
        };
        match self
            .context
            .links
            .request(source, &request, wait + RESPONSE_MARGIN)
            .await
        {
            Ok(StoredBody(update)) => Some(update),
            Err(error) => {
                tracing::debug!(%source, %error, "a node has no update of the registry");
                None
            }
        }
    }

    /// Applies an update to the rows, and advances `position`.
    async fn apply_update(
        &self,
        position: &mut FollowPosition,
        update: RegistryUpdate,
        mut disk_copy: Option<&mut DiskCopy>,
    ) {
        if let (Some(disk_copy), RegistryUpdate::Copy { .. }) = (&mut disk_copy, &update) {
            disk_copy.mark_stale();
        }
        let mut observe = |rows: &RowStore, changes: Vec<RowChange>| {
            if let Some(disk_copy) = &mut disk_copy {
                disk_copy.record(&changes);
            }
            self.on_changes(rows, changes);
        };

        match update {
            RegistryUpdate::Entries { entries, upto } => {
                for (index, command) in entries {
                    self.rows
                        .change(|store| store.apply(index, &command.writes), &mut observe)
                        .await;
                }
                position.index = upto;
            }
            RegistryUpdate::Copy { index, rows, next } => {
                let from = match position.copy_from.take() {
                    Some(from) => from,
                    // This is the first chunk. After the copy, the log is followed from its index.
                    None => {
                        position.index = index;
                        Bytes::new()
                    }
                };
                let range = (&*from, next.as_deref());
                let rows = rows
                    .iter()
                    .map(|row: &RegistryRow| StoredRow::new(&row.key, row.revision, &row.value))
                    .collect();

                self.rows
                    .change(
                        |store| store.replace_range(index, range, rows),
                        &mut observe,
                    )
                    .await;
                position.copy_from = next;
            }
        }

        if position.copy_from.is_none() {
            self.rows.mark_complete(position.index).await;
        }
    }

    /// Notifies the parts that depend on the rows, which stay locked until this returns.
    fn on_changes(&self, rows: &RowStore, changes: Vec<RowChange>) {
        if changes.iter().any(|change| is_switch(&change.key)) {
            self.settings
                .change(|settings| settings.accounts = load_settings(rows));
            // Clients that watch must connect again, because they may need a token now.
            self.watchers.end_all();
        }

        self.names.on_changes(&changes);
        self.leader.update_leases(&changes);
        self.watchers.publish(&changes, rows);
        self.subscribers.publish(&changes, rows);
        self.polls.publish(changes);
    }
}

/// Waits up to `wait` for changes after `position`, and returns them. On timeout, the update is
/// empty.
///
/// Returns `None` if another replica may have more.
pub async fn wait_for_update(
    replica: &RegistryReplica,
    position: &FollowPosition,
    wait: Duration,
    disk: &DiskMonitor,
) -> Option<RegistryUpdate> {
    if !can_serve(replica, position) {
        return None;
    }

    // With a full disk, a replica stays in contact with its leader but accepts no changes, so it is
    // treated as cut off.
    let since_contact = || {
        if disk.is_full() {
            Duration::MAX
        } else {
            replica.staleness()
        }
    };
    if position.copy_from.is_none() {
        let wait = if since_contact() < CONTACT_TIMEOUT {
            wait
        } else {
            wait.min(WAIT_WITHOUT_CONTACT)
        };
        let mut applied = replica.watch_applied();
        // On timeout, or if the replica has ended, the update is empty.
        let _ =
            tokio::time::timeout(wait, applied.wait_for(|applied| *applied > position.index)).await;
    }

    match replica.update(position.index, position.copy_from.as_deref(), UPDATE_BYTES) {
        Ok(update) => is_conclusive(&update, position, since_contact()).then_some(update),
        Err(error) => {
            tracing::error!(%error, "the rows of the registry cannot be read");
            None
        }
    }
}

/// Waits for changes like [`wait_for_update`], and returns only those in an enrolled gateway's
/// share.
///
/// A copy is made from the rows in memory. One from the replica's disk would name the keys of other
/// namespaces as its positions.
pub async fn wait_for_shared_update(
    replica: &RegistryReplica,
    position: &FollowPosition,
    wait: Duration,
    disk: &DiskMonitor,
    (rows, share): (&LocalRows, &RowShare),
) -> Option<RegistryUpdate> {
    let (min_index, from) = match &position.copy_from {
        Some(from) => (position.index.max(1), &from[..]),
        None => match wait_for_update(replica, position, wait, disk).await? {
            RegistryUpdate::Entries { entries, upto } => {
                let entries = shared_entries(&entries, share);
                return Some(RegistryUpdate::Entries { entries, upto });
            }
            RegistryUpdate::Copy { index, .. } => (index, &[][..]),
        },
    };

    tokio::time::timeout(REQUEST_TIMEOUT, rows.wait_for_index(min_index))
        .await
        .ok()?;
    let index = rows.index();
    let (copied, next) = share.copy(&rows.read(), from, UPDATE_BYTES);
    Some(RegistryUpdate::Copy {
        index,
        rows: copied.iter().map(to_registry_row).collect(),
        next,
    })
}

/// Returns the commands that change rows of the share, with only these writes.
fn shared_entries(
    entries: &[(u64, Arc<RegistryCommand>)],
    share: &RowShare,
) -> Vec<(u64, Arc<RegistryCommand>)> {
    let to_shared = |(index, command): &(u64, Arc<RegistryCommand>)| {
        let shared = RegistryCommand {
            id: 0,
            checks: Vec::new(),
            writes: share.filter_writes(&command.writes),
            response: Bytes::new(),
        };
        (!shared.writes.is_empty()).then(|| (*index, Arc::new(shared)))
    };
    entries.iter().filter_map(to_shared).collect()
}

fn warn_unusable_copy(error: &Error) {
    tracing::warn!(
        %error,
        "this node's copy of the registry cannot be used, so a restart needs another node"
    );
}

/// Whether the replica is as new as the follower. A replica that has applied nothing has not joined
/// its group yet.
fn can_serve(replica: &RegistryReplica, position: &FollowPosition) -> bool {
    replica.applied_index() >= position.index.max(1)
}

/// Whether the update either has changes or reliably shows that there are none.
///
/// `since_contact` is the time since the replica last heard from its group.
fn is_conclusive(
    update: &RegistryUpdate,
    position: &FollowPosition,
    since_contact: Duration,
) -> bool {
    match update {
        RegistryUpdate::Entries { entries: _, upto } => {
            *upto > position.index || since_contact < CONTACT_TIMEOUT
        }
        RegistryUpdate::Copy { .. } => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_is_cut_off_cannot_say_that_there_is_nothing_new() {
        let position = FollowPosition {
            index: 7,
            copy_from: None,
        };
        let entries = |upto| RegistryUpdate::Entries {
            entries: Vec::new(),
            upto,
        };
        let copy = RegistryUpdate::Copy {
            index: 7,
            rows: Vec::new(),
            next: None,
        };
        for (update, seconds, expected) in [
            (entries(7), 0, true),
            (entries(7), 2, true),
            (entries(7), 3, false),
            (entries(8), 60, true),
            (copy, 60, true),
        ] {
            let silence = Duration::from_secs(seconds);
            assert_eq!(
                is_conclusive(&update, &position, silence),
                expected,
                "{update:?} after {seconds} s"
            );
        }
    }
}
