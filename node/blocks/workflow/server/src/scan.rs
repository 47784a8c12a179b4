//! Scans the workflow instances of one partition, for searches and for problems. Scans block on
//! disk I/O.
//!
//! They read *companions*: rows about an instance under keys with an order of their own. These are
//! its index entry, grouped by status, app and name; its *wake-ups*, the reminders that say
//! which apps it has work for; and its entries in queues. The instance's `meta` row is the truth,
//! so outdated companions are repaired. A *position* is the sort key of a result.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use callboard_actors::owner::{Error as OwnerError, OwnedEpoch};
use callboard_machine::partition::ActorOp;
use callboard_proto::calls::workflow_search::Listing;
use callboard_proto::calls::{WorkflowMatch, WorkflowSearch};
use callboard_proto::taskhub::OrchestrationStatus;
use callboard_raft::{PartitionReader, RowLimit};
use callboard_storage::Error;
use callboard_types::{ActorKey, COMPANIONS_NAMESPACE, Timestamp};
use callboard_workflow_core::events::is_terminal;
use callboard_workflow_core::index::{ENTRY_KEY, app_prefix, delete_entry, status_prefix};
use callboard_workflow_core::keys::{InstanceKey, WAKE_TYPE_PREFIX, WAKE_UP, WorkflowApp};
use callboard_workflow_core::queue::{QUEUE_PREFIX, QueuedItems, WorkQueueName};
use callboard_workflow_core::rows::{InstanceMeta, META_KEY};
use futures_util::future::join_all;
use prost::Message;

use crate::load::InstanceLoad;
use crate::suspects::CorruptionSuspects;

/// The maximum number of items in a page.
pub const MAX_PAGE: usize = 1_024;
/// A search reads instances directly, without the index, if fewer ids than this match its prefix.
const DIRECT_READ_THRESHOLD: usize = 2_000;
/// The number of keys read at a time, and of instances sampled for the start time of a problem.
pub const SCAN_BATCH_SIZE: usize = 128;
/// The maximum number of a namespace's queues with stored entries that are served at one time.
pub const MAX_QUEUES: usize = 4_096;
/// The number of queue entries that are counted at a time.
const COUNT_BATCH_SIZE: usize = 1_024;
/// The maximum number of companions that one scan repairs.
const MAX_REPAIRS: usize = 256;
/// The largest instance that is loaded to check its wake-up. A larger one keeps an outdated wake-up
/// until it fires.
const MAX_CHECKED_SIZE: RowLimit = RowLimit {
    rows: 256,
    bytes: 256 << 10,
};
const STALLED: i32 = OrchestrationStatus::Stalled as i32;

/// The best matches so far, by position.
type BestMatches = BTreeMap<String, WorkflowMatch>;

/// The stored entries of each queue of a partition.
pub type QueueCensus = BTreeMap<WorkQueueName, QueueCount>;

/// The stored entries of one queue in one partition.
pub struct QueueCount {
    pub first_entry: ActorKey,
    /// When the oldest item became due.
    pub oldest: Timestamp,
    /// The number of turns or activities.
    pub items: u64,
}

/// Runs the scans of one epoch.
pub struct PartitionScanner {
    pub epoch: OwnedEpoch,
    pub suspects: Arc<CorruptionSuspects>,
}

/// One read of a partition. It corrects the companions that it finds outdated ("read repair").
pub struct InstanceScan<'a> {
    pub reader: &'a PartitionReader,
    suspects: &'a CorruptionSuspects,
    repairs: Vec<CompanionRepair>,
}

/// A change to a companion's row, applied only if the instance's `meta` row still has `revision`.
struct CompanionRepair {
    instance: ActorKey,
    revision: Option<u64>,
    change: (ActorKey, ActorOp),
}

impl PartitionScanner {
    /// Runs `read` on a blocking thread, and then commits the repairs. The next scan repeats a
    /// repair that fails.
    pub async fn scan<R: Send + 'static>(
        &self,
        read: impl FnOnce(&mut InstanceScan<'_>) -> Result<R, Error> + Send + 'static,
    ) -> Result<R, OwnerError> {
        let (output, repairs) = self.read(read).await?;
        let _ = self.commit(repairs).await;
        Ok(output)
    }

    /// Runs `read` and commits the repairs. Unlike [`Self::scan`], it fails if a repair fails.
    pub async fn scan_and_require_repairs<R: Send + 'static>(
        &self,
        read: impl FnOnce(&mut InstanceScan<'_>) -> Result<R, Error> + Send + 'static,
    ) -> Result<R, OwnerError> {
        let (output, repairs) = self.read(read).await?;
        self.commit(repairs).await?;
        Ok(output)
    }

    async fn read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&mut InstanceScan<'_>) -> Result<R, Error> + Send + 'static,
    ) -> Result<(R, Vec<CompanionRepair>), OwnerError> {
        // Fail while a restore of all data runs: only that puts a hold on the first companion key.
        self.epoch.check_not_restoring(&group_range("").start)?;

        let suspects = self.suspects.clone();
        let read = move |reader: &PartitionReader| {
            let mut scan = InstanceScan {
                reader,
                suspects: &suspects,
                repairs: Vec::new(),
            };
            Ok((read(&mut scan)?, scan.repairs))
        };
        self.epoch.read(read).await
    }

    /// Tries all repairs, and returns the first error.
    async fn commit(&self, repairs: Vec<CompanionRepair>) -> Result<(), OwnerError> {
        let commits = repairs.into_iter().map(|repair| {
            let expect_unchanged = ActorOp::Expect {
                key: META_KEY.to_owned(),
                revision: repair.revision,
            };
            self.epoch
                .commit_with(repair.instance, vec![expect_unchanged], vec![repair.change])
        });

        join_all(Vec::from_iter(commits))
            .await
            .into_iter()
            .collect()
    }
}

impl InstanceScan<'_> {
    /// Returns the partition's first matches for `search`, ordered by position.
    pub fn search(&mut self, search: &WorkflowSearch) -> Result<Vec<WorkflowMatch>, Error> {
        let mut best = BestMatches::new();
        for app in self.apps(search)? {
            match search.listing() {
                Listing::Instances => self.find_in_app(search, &app, &mut best)?,
                Listing::Ids => {
                    let limit = page_limit(search);
                    for key in self.instances(&app, &search.id_prefix, &search.from, limit)? {
                        let candidate = WorkflowMatch {
                            position: key.id.to_string(),
                            ..Default::default()
                        };
                        insert_match(search, candidate, &mut best);
                    }
                }
                Listing::Apps => {
                    let [namespace, app] = [&*app.namespace, &*app.app].map(str::to_owned);
                    let position = format!("{namespace}\0{app}");
                    let candidate = WorkflowMatch {
                        position,
                        namespace,
                        app,
                        ..Default::default()
                    };
                    insert_match(search, candidate, &mut best);
                }
            }
        }

        Ok(best.into_values().collect())
    }

    /// Returns the apps that have stalled instances, each with the time of its earliest sampled
    /// stall.
    pub fn stalled_apps(&mut self) -> Result<Vec<(WorkflowApp, Timestamp)>, Error> {
        let search = WorkflowSearch {
            statuses: vec![STALLED],
            limit: SCAN_BATCH_SIZE as u32,
            ..Default::default()
        };

        let mut stalled = Vec::new();
        for app in self.apps(&search)? {
            let mut best = BestMatches::new();
            self.find_in_app(&search, &app, &mut best)?;
            if let Some(since) = best.values().map(|instance| instance.updated).min() {
                stalled.push((app, Timestamp::from_micros(since)));
            }
        }
        Ok(stalled)
    }

    /// Returns the apps that have work pending for their workers, and since when. The time is
    /// `Timestamp::MAX` if only terminated and purged instances have work.
    pub fn apps_with_work(&mut self) -> Result<Vec<(WorkflowApp, Timestamp)>, Error> {
        let mut awaited = Vec::new();
        let mut remaining = group_range(WAKE_TYPE_PREFIX);
        while let Some(first) = self.reader.reminder_row_actors(&remaining, 1)?.pop() {
            remaining.start = first.after_type();
            let Some(app) = WorkflowApp::from_wake_type(&first.actor_type) else {
                continue;
            };

            let mut since = Timestamp::MAX;
            for companion in self
                .reader
                .reminder_row_actors(&(first..remaining.start.clone()), SCAN_BATCH_SIZE)?
            {
                let Some(key) = InstanceKey::from_actor(&companion) else {
                    continue;
                };
                let (meta, revision) = self.read_meta(&key)?;
                let Some(wake_up) = self.reader.reminder(&companion, WAKE_UP)? else {
                    continue;
                };

                let status = meta.map(|meta| meta.status());
                if status.is_none_or(is_terminal) && self.has_no_work(&key, &app.app)? {
                    self.queue_repair(&key, revision, key.delete_wake_up(&app.app));
                } else if status.is_some_and(|status| status != OrchestrationStatus::Terminated) {
                    since = since.min(wake_up.due);
                }
            }
            awaited.push((app, since));
        }

        Ok(awaited)
    }

    /// Counts the entries of each queue. It reads only their keys, apart from the first ones.
    pub fn queues(&mut self) -> Result<QueueCensus, Error> {
        let mut census = QueueCensus::new();
        let mut queue_counts = BTreeMap::<Arc<str>, usize>::new();
        let mut remaining = group_range(QUEUE_PREFIX);

        while let Some(entry) = self.reader.state_row_actors(&remaining, 1)?.pop() {
            remaining.start = entry.successor();
            let (Some(queue), Some(first)) = (
                WorkQueueName::from_key(&entry),
                QueuedItems::from_key(&entry),
            ) else {
                continue;
            };
            // An outdated first entry would report work that does not exist.
            if !self.check_queue_entry(&entry)? {
                continue;
            }

            remaining.start = entry.after_type();
            let count = QueueCount {
                items: self.count_queued_items(entry.clone()..entry.after_type())?,
                oldest: first.since,
                first_entry: entry,
            };

            let namespace = &queue.app.namespace;
            let queue_count = queue_counts.entry(namespace.clone()).or_default();
            *queue_count += 1;
            if *queue_count >= MAX_QUEUES {
                // A NUL follows the namespace in each key, so this skips exactly its other queues.
                remaining.start = group_range(&format!("{QUEUE_PREFIX}{namespace}\u{1}")).start;
            }
            census.insert(queue, count);
        }
        Ok(census)
    }

    fn count_queued_items(&self, mut remaining: Range<ActorKey>) -> Result<u64, Error> {
        let mut total = 0;
        loop {
            let entries = self.reader.state_row_actors(&remaining, COUNT_BATCH_SIZE)?;
            let items = entries.iter().filter_map(QueuedItems::from_key);
            total += items.map(|items| u64::from(items.count)).sum::<u64>();

            let Some(last) = entries.last() else {
                return Ok(total);
            };
            remaining.start = last.successor();
        }
    }

    /// Returns whether the instance of a queue entry has that entry. If not, it is deleted.
    fn check_queue_entry(&mut self, entry: &ActorKey) -> Result<bool, Error> {
        let Some(key) = InstanceKey::from_actor(entry) else {
            return Ok(false);
        };
        let (meta, revision) = self.read_meta(&key)?;

        let mut current = meta.iter().flat_map(|meta| &meta.queued);
        let is_current = current.any(|current| current.companion_key(&key) == *entry);
        if !is_current {
            self.queue_repair(&key, revision, delete_entry(entry.clone()));
        }
        Ok(is_current)
    }

    /// Returns whether the stored rows prove that an instance has no work for `app`. Messages and
    /// activities may outlive the end of the instance.
    fn has_no_work(&self, key: &InstanceKey, app: &str) -> Result<bool, Error> {
        let Some(rows) =
            self.reader
                .actor_state(&key.actor(), MAX_CHECKED_SIZE, Timestamp::default())?
        else {
            return Ok(false);
        };

        Ok(InstanceLoad::from_rows(key, rows)
            .instance
            .is_ok_and(|instance| !instance.wake_ups().contains(app)))
    }

    /// Returns the apps that may have matches.
    pub fn apps(&self, search: &WorkflowSearch) -> Result<BTreeSet<WorkflowApp>, Error> {
        if let (Some(namespace), Some(app)) = (search.namespace.as_deref(), search.app.as_deref()) {
            return Ok([WorkflowApp::new(namespace, app)].into());
        }

        let mut apps = BTreeSet::new();
        for status in selected_statuses(search) {
            let mut remaining = group_range(&status_prefix(status));
            while let Some(first) = self.reader.state_row_actors(&remaining, 1)?.pop() {
                remaining.start = first.after_type();
                let Some(app) = InstanceKey::from_actor(&first).map(|key| key.workflow_app())
                else {
                    continue;
                };

                // Skip the app's other groups with this status.
                remaining.start = remaining
                    .start
                    .max(group_range(&app_prefix(status, &app, None)).end);
                if matches_filter(search.namespace.as_deref(), &app.namespace)
                    && matches_filter(search.app.as_deref(), &app.app)
                {
                    apps.insert(app);
                }
            }
        }

        Ok(apps)
    }

    /// Returns up to `limit` instances whose ids start with `prefix`, beginning at the id `from`.
    /// Each costs one seek.
    fn instances(
        &self,
        app: &WorkflowApp,
        prefix: &str,
        from: &str,
        limit: usize,
    ) -> Result<Vec<InstanceKey>, Error> {
        let start = app.instance(prefix.max(from)).actor();
        let mut remaining = Range {
            end: start.after_type(),
            start,
        };

        let mut keys = Vec::new();
        while keys.len() < limit
            && let Some(actor) = self.reader.state_row_actors(&remaining, 1)?.pop()
            && actor.actor_id.starts_with(prefix)
        {
            remaining.start = actor.successor();
            // A purged instance may keep other rows for a while, so require the `meta` row.
            if self
                .reader
                .state(&actor, META_KEY, Timestamp::default())?
                .is_some()
            {
                keys.push(app.instance(actor.actor_id.clone()));
            }
        }

        Ok(keys)
    }

    /// Adds the matching instances of one app to `best`.
    fn find_in_app(
        &mut self,
        search: &WorkflowSearch,
        app: &WorkflowApp,
        best: &mut BestMatches,
    ) -> Result<(), Error> {
        if !search.id_prefix.is_empty() {
            let candidates = self.instances(app, &search.id_prefix, "", DIRECT_READ_THRESHOLD)?;
            if candidates.len() < DIRECT_READ_THRESHOLD {
                return candidates
                    .iter()
                    .try_for_each(|key| self.check_candidate(search, key, None, best));
            }
        }

        for status in selected_statuses(search) {
            let mut remaining = group_range(&app_prefix(status, app, search.name.as_deref()));
            while let Some(first) = self.reader.state_row_actors(&remaining, 1)?.pop() {
                remaining.start = first.after_type();
                let start = first.with_id(search.from.as_str().max(&first.actor_id));
                self.find_in_group(search, start..remaining.start.clone(), best)?;
            }
        }
        Ok(())
    }

    /// Adds the matches in one index group to `best`, and stops at the first entry beyond the page.
    fn find_in_group(
        &mut self,
        search: &WorkflowSearch,
        mut remaining: Range<ActorKey>,
        best: &mut BestMatches,
    ) -> Result<(), Error> {
        loop {
            let entries = self.reader.state_row_actors(&remaining, SCAN_BATCH_SIZE)?;
            for entry in &entries {
                let is_page_full = best.len() >= page_limit(search);
                let end = if is_page_full {
                    best.keys().next_back()
                } else {
                    search.until.as_ref()
                };
                if end.is_some_and(|end| *entry.actor_id >= **end) {
                    return Ok(());
                }

                let [_, _, id] = entry.primary();
                if id.starts_with(&search.id_prefix)
                    && let Some(key) = InstanceKey::from_actor(entry)
                {
                    self.check_candidate(search, &key, Some(entry), best)?;
                }
            }

            // A short batch is the last one.
            let Some(last) = entries.get(SCAN_BATCH_SIZE - 1) else {
                return Ok(());
            };
            remaining.start = last.successor();
        }
    }

    /// Adds the instance to `best` if its current `meta` row matches.
    ///
    /// `entry` is the index entry that pointed to the instance. It is deleted if it is outdated.
    fn check_candidate(
        &mut self,
        search: &WorkflowSearch,
        key: &InstanceKey,
        entry: Option<&ActorKey>,
        best: &mut BestMatches,
    ) -> Result<(), Error> {
        let (meta, revision) = self.read_meta(key)?;
        let current_entry = meta
            .as_ref()
            .map(|meta| meta.index_entry().companion_key(key));
        if let Some(entry) = entry.filter(|entry| current_entry.as_ref() != Some(entry))
            && self
                .reader
                .state(entry, ENTRY_KEY, Timestamp::default())?
                .is_some()
        {
            self.queue_repair(key, revision, delete_entry(entry.clone()));
        }

        let (Some(meta), Some(current_entry)) = (meta, current_entry) else {
            return Ok(());
        };
        let InstanceMeta {
            name,
            status,
            created,
            updated,
            ..
        } = meta;
        if matches_filter(search.name.as_deref(), &name)
            && selected_statuses(search).any(|selected| selected == status)
        {
            let [position, namespace, app, id] =
                [&*current_entry.actor_id, &key.namespace, &key.app, &key.id].map(str::to_owned);
            let candidate = WorkflowMatch {
                position,
                namespace,
                app,
                id,
                name,
                status,
                created,
                updated,
            };
            insert_match(search, candidate, best);
        }
        Ok(())
    }

    /// Reads an instance's `meta` row and its revision.
    ///
    /// A row that cannot be decoded marks the instance as a suspect, to be checked for corruption.
    /// It does not fail the scan, which would hide the other instances.
    fn read_meta(&self, key: &InstanceKey) -> Result<(Option<InstanceMeta>, Option<u64>), Error> {
        let Some(row) = self
            .reader
            .state(&key.actor(), META_KEY, Timestamp::default())?
        else {
            return Ok((None, None));
        };

        // An empty row decodes without an error, so also require an execution id.
        let meta = InstanceMeta::decode(row.value)
            .ok()
            .filter(|meta| !meta.execution_id.is_empty());
        if meta.is_none() {
            self.suspects.add(&key.actor());
        }
        Ok((meta, Some(row.revision)))
    }

    /// Queues a change to a companion. It is committed after the scan, unless the revision of the
    /// instance's `meta` row has changed by then.
    pub fn queue_repair(
        &mut self,
        key: &InstanceKey,
        revision: Option<u64>,
        change: (ActorKey, ActorOp),
    ) {
        if self.repairs.len() < MAX_REPAIRS {
            self.repairs.push(CompanionRepair {
                instance: key.actor(),
                revision,
                change,
            });
        }
    }
}

/// Inserts `candidate` if it is in the search's range, and trims `best` to the page limit.
fn insert_match(search: &WorkflowSearch, candidate: WorkflowMatch, best: &mut BestMatches) {
    if search.from <= candidate.position
        && search
            .until
            .as_ref()
            .is_none_or(|until| candidate.position < *until)
    {
        best.insert(candidate.position.clone(), candidate);
    }

    if best.len() > page_limit(search) {
        best.pop_last();
    }
}

fn page_limit(search: &WorkflowSearch) -> usize {
    (search.limit as usize).clamp(1, MAX_PAGE + 1)
}

/// Returns the statuses that `search` selects.
///
/// They are in lifecycle order, so that a scan misses no instance that starts or ends during it.
pub fn selected_statuses(search: &WorkflowSearch) -> impl Iterator<Item = i32> {
    use OrchestrationStatus::{
        Canceled, Completed, Failed, Pending, Running, Stalled, Suspended, Terminated,
    };
    let all = [
        Pending, Running, Suspended, Stalled, Completed, Failed, Terminated, Canceled,
    ]
    .map(i32::from);
    all.into_iter()
        .filter(|status| search.statuses.is_empty() || search.statuses.contains(status))
}

fn matches_filter(filter: Option<&str>, name: &str) -> bool {
    filter.is_none_or(|filter| filter == name)
}

/// Returns the key range of the companions whose group starts with `prefix`.
pub fn group_range(prefix: &str) -> Range<ActorKey> {
    ActorKey::new(COMPANIONS_NAMESPACE, prefix, "")
        ..ActorKey::new(COMPANIONS_NAMESPACE, format!("{prefix}{}", char::MAX), "")
}
