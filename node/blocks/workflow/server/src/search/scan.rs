//! Reads the index and the wake-ups of one partition. It blocks on the disk.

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
use callboard_workflow_core::index::{ENTRY_KEY, groups_of_app, groups_of_status};
use callboard_workflow_core::keys::{InstanceKey, WAKE_TYPES, WAKE_UP, WorkflowApp, behind_id};
use callboard_workflow_core::rows::{InstanceMeta, META_KEY};
use futures_util::future::join_all;
use prost::Message;

use crate::load::InstanceLoad;
use crate::suspects::DamageSuspects;

/// The most items of a page.
pub const MAX_PAGE: usize = 1_024;
/// If fewer ids begin with a prefix, a search reads those instances instead of the index.
const FEW_IDS: usize = 2_000;
/// How many keys are read at a time. A problem takes its beginning from so many instances.
pub const STEP: usize = 128;
/// How many companions one scan repairs.
const MAX_REPAIRS: usize = 256;
/// An instance with more rows or bytes keeps an outdated wake-up until that fires.
const CHECKED_SIZE: RowLimit = RowLimit {
    rows: 256,
    bytes: 256 << 10,
};
const STALLED: i32 = OrchestrationStatus::Stalled as i32;

/// The best matches so far, by position.
type BestMatches = BTreeMap<String, WorkflowMatch>;

/// Runs the scans of one epoch.
pub struct PartitionScanner {
    pub epoch: OwnedEpoch,
    pub suspects: Arc<DamageSuspects>,
}

/// One read of a partition. It corrects the companions that it finds outdated ("read repair").
pub struct InstanceScan<'a> {
    pub reader: &'a PartitionReader,
    suspects: &'a DamageSuspects,
    repairs: Vec<CompanionRepair>,
}

/// Changes a companion's row, if the `meta` row of its instance still has this revision.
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
        let (found, repairs) = self.read(read).await?;
        let _ = self.commit(repairs).await;
        Ok(found)
    }

    /// Works like [`Self::scan`], but fails if a repair fails.
    pub async fn repair<R: Send + 'static>(
        &self,
        read: impl FnOnce(&mut InstanceScan<'_>) -> Result<R, Error> + Send + 'static,
    ) -> Result<R, OwnerError> {
        let (found, repairs) = self.read(read).await?;
        self.commit(repairs).await?;
        Ok(found)
    }

    async fn read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&mut InstanceScan<'_>) -> Result<R, Error> + Send + 'static,
    ) -> Result<(R, Vec<CompanionRepair>), OwnerError> {
        // Only a restore of all data holds this key.
        self.epoch.check_not_held(&groups("").start)?;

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
        let commit = |CompanionRepair {
                          instance,
                          revision,
                          change,
                      }| {
            self.epoch.commit_with(
                instance,
                vec![ActorOp::Expect {
                    key: META_KEY.to_owned(),
                    revision,
                }],
                vec![change],
            )
        };
        join_all(Vec::from_iter(repairs.into_iter().map(commit)))
            .await
            .into_iter()
            .collect()
    }
}

impl InstanceScan<'_> {
    /// The first matches of the partition.
    pub fn answer(&mut self, search: &WorkflowSearch) -> Result<Vec<WorkflowMatch>, Error> {
        let mut best = BestMatches::new();
        for app in self.apps(search)? {
            match search.listing() {
                Listing::Instances => self.find(search, &app, &mut best)?,
                Listing::Ids => {
                    for key in
                        self.instances(&app, &search.id_prefix, &search.from, limit_of(search))?
                    {
                        keep(
                            search,
                            WorkflowMatch {
                                position: key.id.to_string(),
                                ..Default::default()
                            },
                            &mut best,
                        );
                    }
                }
                Listing::Apps => {
                    let [namespace, app] = [&*app.namespace, &*app.app].map(str::to_owned);
                    let position = format!("{namespace}\0{app}");
                    keep(
                        search,
                        WorkflowMatch {
                            position,
                            namespace,
                            app,
                            ..Default::default()
                        },
                        &mut best,
                    );
                }
            }
        }
        Ok(best.into_values().collect())
    }

    /// The apps with stalled instances, and since when they have some.
    pub fn stalled(&mut self) -> Result<Vec<(WorkflowApp, Timestamp)>, Error> {
        let search = WorkflowSearch {
            statuses: vec![STALLED],
            limit: STEP as u32,
            ..Default::default()
        };
        let mut stalled = Vec::new();
        for app in self.apps(&search)? {
            let mut best = BestMatches::new();
            self.find(&search, &app, &mut best)?;
            stalled.extend(
                best.values()
                    .map(|found| found.updated)
                    .min()
                    .map(|at| (app, Timestamp::from_micros(at))),
            );
        }
        Ok(stalled)
    }

    /// The apps for whose workers there is work, and since when. Terminated and purged instances do
    /// not count.
    pub fn awaited(&mut self) -> Result<Vec<(WorkflowApp, Timestamp)>, Error> {
        let mut awaited = Vec::new();
        let mut left = groups(WAKE_TYPES);
        while let Some(first) = self.reader.actors_of_reminders(&left, 1)?.pop() {
            left.start = behind_type(&first);
            let Some(app) = WorkflowApp::of_wake_type(&first.actor_type) else {
                continue;
            };
            let mut since = Timestamp::MAX;
            for place in self
                .reader
                .actors_of_reminders(&(first..left.start.clone()), STEP)?
            {
                let Some(key) = InstanceKey::at(&place) else {
                    continue;
                };
                let (meta, revision) = self.meta(&key)?;
                let Some(wake_up) = self.reader.reminder(&place, WAKE_UP)? else {
                    continue;
                };
                let status = meta.map(|meta| meta.status());
                if status.is_none_or(is_terminal) && self.has_no_work(&key, &app.app)? {
                    self.repair(&key, revision, key.delete_wake_up(&app.app));
                } else if status.is_some_and(|status| status != OrchestrationStatus::Terminated) {
                    since = since.min(wake_up.due);
                }
            }
            awaited.push((app, since));
        }
        Ok(awaited)
    }

    /// Whether the rows show that an instance has no work for an app. Messages and activities may
    /// outlive its end.
    fn has_no_work(&self, key: &InstanceKey, app: &str) -> Result<bool, Error> {
        let Some(rows) =
            self.reader
                .actor_state(&key.actor(), CHECKED_SIZE, Timestamp::default())?
        else {
            return Ok(false);
        };
        Ok(InstanceLoad::from_rows(key, rows)
            .instance
            .is_ok_and(|instance| !instance.wake_ups().contains(app)))
    }

    /// The apps that may have matches.
    fn apps(&self, search: &WorkflowSearch) -> Result<BTreeSet<WorkflowApp>, Error> {
        if let (Some(namespace), Some(app)) = (search.namespace.as_deref(), search.app.as_deref()) {
            return Ok([WorkflowApp::new(namespace, app)].into());
        }
        let mut apps = BTreeSet::new();
        for status in statuses_of(search) {
            let mut left = groups(&groups_of_status(status));
            while let Some(first) = self.reader.actors_of_state(&left, 1)?.pop() {
                left.start = behind_type(&first);
                let Some(app) = InstanceKey::at(&first).map(|key| key.workflow_app()) else {
                    continue;
                };
                left.start = left
                    .start
                    .max(groups(&groups_of_app(status, &app, None)).end);
                if allows(search.namespace.as_deref(), &app.namespace)
                    && allows(search.app.as_deref(), &app.app)
                {
                    apps.insert(app);
                }
            }
        }
        Ok(apps)
    }

    /// The first instances whose ids begin with `prefix`, from the id `from` on. Each takes one
    /// seek.
    fn instances(
        &self,
        app: &WorkflowApp,
        prefix: &str,
        from: &str,
        limit: usize,
    ) -> Result<Vec<InstanceKey>, Error> {
        let start = app.instance(prefix.max(from)).actor();
        let mut left = Range {
            end: behind_type(&start),
            start,
        };
        let mut found = Vec::new();
        while found.len() < limit
            && let Some(actor) = self.reader.actors_of_state(&left, 1)?.pop()
            && actor.actor_id.starts_with(prefix)
        {
            left.start = behind_id(&actor);
            // A purged instance may keep a row for a while.
            if self
                .reader
                .state(&actor, META_KEY, Timestamp::default())?
                .is_some()
            {
                found.push(app.instance(actor.actor_id));
            }
        }
        Ok(found)
    }

    fn find(
        &mut self,
        search: &WorkflowSearch,
        app: &WorkflowApp,
        best: &mut BestMatches,
    ) -> Result<(), Error> {
        if !search.id_prefix.is_empty() {
            let named = self.instances(app, &search.id_prefix, "", FEW_IDS)?;
            if named.len() < FEW_IDS {
                return named
                    .iter()
                    .try_for_each(|key| self.consider(search, key, None, best));
            }
        }
        for status in statuses_of(search) {
            let mut left = groups(&groups_of_app(status, app, search.name.as_deref()));
            while let Some(first) = self.reader.actors_of_state(&left, 1)?.pop() {
                left.start = behind_type(&first);
                let start = ActorKey {
                    actor_id: search.from.as_str().max(&first.actor_id).into(),
                    ..first
                };
                self.find_in_group(search, start..left.start.clone(), best)?;
            }
        }
        Ok(())
    }

    fn find_in_group(
        &mut self,
        search: &WorkflowSearch,
        mut left: Range<ActorKey>,
        best: &mut BestMatches,
    ) -> Result<(), Error> {
        loop {
            let entries = self.reader.actors_of_state(&left, STEP)?;
            for entry in &entries {
                let last = best
                    .keys()
                    .next_back()
                    .filter(|_| best.len() >= limit_of(search));
                if last
                    .or(search.until.as_ref())
                    .is_some_and(|end| *entry.actor_id >= **end)
                {
                    return Ok(());
                }
                let [_, _, id] = entry.primary();
                if id.starts_with(&search.id_prefix)
                    && let Some(key) = InstanceKey::at(entry)
                {
                    self.consider(search, &key, Some(entry), best)?;
                }
            }
            let Some(last) = entries.get(STEP - 1) else {
                return Ok(());
            };
            left.start = behind_id(last);
        }
    }

    /// Keeps the instance if it matches as it is now. `entry` has led to it.
    fn consider(
        &mut self,
        search: &WorkflowSearch,
        key: &InstanceKey,
        entry: Option<&ActorKey>,
        best: &mut BestMatches,
    ) -> Result<(), Error> {
        let (meta, revision) = self.meta(key)?;
        let place = meta.as_ref().map(|meta| meta.index_entry().place(key));
        if let Some(entry) = entry.filter(|entry| place.as_ref() != Some(entry))
            && self
                .reader
                .state(entry, ENTRY_KEY, Timestamp::default())?
                .is_some()
        {
            self.repair(
                key,
                revision,
                (
                    entry.clone(),
                    ActorOp::Delete {
                        key: ENTRY_KEY.to_owned(),
                    },
                ),
            );
        }
        let Some((
            InstanceMeta {
                name,
                status,
                created,
                updated,
                ..
            },
            place,
        )) = meta.zip(place)
        else {
            return Ok(());
        };
        if allows(search.name.as_deref(), &name)
            && statuses_of(search).any(|wanted| wanted == status)
        {
            let [position, namespace, app, id] =
                [&*place.actor_id, &key.namespace, &key.app, &key.id].map(str::to_owned);
            keep(
                search,
                WorkflowMatch {
                    position,
                    namespace,
                    app,
                    id,
                    name,
                    status,
                    created,
                    updated,
                },
                best,
            );
        }
        Ok(())
    }

    /// The `meta` row and its revision. One that cannot be decoded must not hide the other
    /// instances.
    fn meta(&self, key: &InstanceKey) -> Result<(Option<InstanceMeta>, Option<u64>), Error> {
        let Some(row) = self
            .reader
            .state(&key.actor(), META_KEY, Timestamp::default())?
        else {
            return Ok((None, None));
        };

        // An empty row decodes, too.
        let meta = InstanceMeta::decode(row.value)
            .ok()
            .filter(|meta| !meta.execution_id.is_empty());
        if meta.is_none() {
            self.suspects.add(&key.actor());
        }
        Ok((meta, Some(row.revision)))
    }

    /// Changes a companion after the scan, unless the `meta` row of its instance has another
    /// revision by then.
    pub fn repair(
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

fn keep(search: &WorkflowSearch, found: WorkflowMatch, best: &mut BestMatches) {
    if search.from <= found.position
        && search
            .until
            .as_ref()
            .is_none_or(|until| found.position < *until)
    {
        best.insert(found.position.clone(), found);
    }
    if best.len() > limit_of(search) {
        best.pop_last();
    }
}

fn limit_of(search: &WorkflowSearch) -> usize {
    (search.limit as usize).clamp(1, MAX_PAGE + 1)
}

/// In the order of an instance's life, so that a scan misses none that starts or ends meanwhile.
fn statuses_of(search: &WorkflowSearch) -> impl Iterator<Item = i32> {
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

fn allows(only: Option<&str>, name: &str) -> bool {
    only.is_none_or(|only| only == name)
}

/// The companions whose groups begin with this text.
pub fn groups(start: &str) -> Range<ActorKey> {
    ActorKey::new(COMPANIONS_NAMESPACE, start, "")
        ..ActorKey::new(COMPANIONS_NAMESPACE, format!("{start}{}", char::MAX), "")
}

pub fn behind_type(key: &ActorKey) -> ActorKey {
    ActorKey::new(key.namespace.clone(), format!("{}\0", key.actor_type), "")
}
