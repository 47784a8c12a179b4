//! Loads rows into a running cluster. Shared by `restore` and every kind of `import`.
//!
//! ```text
//!   RowLoader   takes rows one by one, and decides their order
//!   round       which rows go into one request, and which into one commit
//!   reminders   what remains of a reminder
//!   client      sends a request, and repeats it
//!   totals      counts
//! ```
//!
//! Reminders are loaded last, so that none fires at an actor whose state is still missing. So are
//! the head rows of pub/sub shards, without which no event is delivered. Most registry rows come
//! after the rows that they point to. All these deferred rows wait in an unnamed temporary file.
//!
//! Only one request is in flight at a time, so the cluster always has a prefix of the sequence, and
//! a single number says where to resume.

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Seek, Write};

use anyhow::{Context, ensure};
use callboard_admin::client::AdminClient;
use callboard_admin::requests::{ImportActorType, RecordRestoreProgress, RestoreRegistryRows};
use callboard_admin::restore::ImportedType;
use callboard_backup::BackupRecord;
use callboard_dapr::reminder::job;
use callboard_machine::partition::ActorOp;
use callboard_machine::partition::topic::HEAD_KEY;
use callboard_registry_core::restore::{append_row, is_stored_first};
use callboard_types::{ActorKey, SHARDS_NAMESPACE, bucket, is_actor_idempotency_namespace};

pub use self::client::{ImportClient, parse_response};
pub use self::reminders::remaining_reminder;
use self::round::LoadRound;
pub use self::round::{BatchCapacity, REMINDER_OVERHEAD_BYTES, RoundSize};
pub use self::totals::LoadTotals;
use crate::operator_client::OperatorClient;

mod client;
mod reminders;
mod round;
mod totals;

/// The maximum bytes of registry rows in one commit, unless a single row is larger. The leader
/// holds back other writes during the commit.
const MAX_REGISTRY_BYTES: usize = 256 << 10;

/// What happens to rows that already exist in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoadMode {
    /// Existing rows are kept.
    Keep,
    /// A loaded row replaces the one of the same name.
    Overwrite,
    /// Loaded rows overwrite existing ones, and an actor loses all rows that are not loaded. The
    /// rows of each actor must be adjacent.
    Replace,
}

/// Loads rows in bounded memory. Rows are guaranteed to be in the cluster only after
/// [`RowLoader::finish`].
pub struct RowLoader {
    client: ImportClient,
    mode: LoadMode,
    round: LoadRound,
    /// The table that all of `registry_rows` belong to: the first byte of their keys.
    registry_table: Option<u8>,
    /// The encoded rows of the service registry for the next request.
    registry_rows: Vec<u8>,
    /// The rows that are loaded last, as JSON lines.
    deferred: Option<BufWriter<File>>,
    deferred_rows: u64,
    /// The actor of the last row that was pushed.
    last_actor: Option<ActorKey>,
    /// How many steps were taken or skipped. A step is a row, or the deletion of an actor.
    steps: u64,
    /// The highest revision that the source is known to have issued.
    highest_revision: u64,
    /// The revision above which the cluster's revisions have been raised, so that no ETag of the
    /// source is issued again.
    raised_above: Option<u64>,
    /// The number of restore steps that the cluster has recorded as complete.
    recorded_steps: u64,
    totals: LoadTotals,
}

impl RowLoader {
    pub fn new(node: OperatorClient, mode: LoadMode) -> Self {
        Self {
            client: ImportClient::new(node),
            mode,
            round: LoadRound::default(),
            registry_table: None,
            registry_rows: Vec::new(),
            deferred: None,
            deferred_rows: 0,
            last_actor: None,
            steps: 0,
            highest_revision: 0,
            raised_above: None,
            recorded_steps: 0,
            totals: LoadTotals::default(),
        }
    }

    /// Creates a loader for one run of a restore. It skips the first `steps` steps, and records
    /// further progress in the cluster.
    pub fn for_restore(node: OperatorClient, run: u64, steps: u64) -> Self {
        let mut loader = Self {
            recorded_steps: steps,
            ..Self::new(node, LoadMode::Replace)
        };
        loader.client.restore_run = Some(run);
        loader
    }

    /// Adds a row, and sends a request once there are enough rows for one.
    pub async fn push(&mut self, record: BackupRecord) -> anyhow::Result<()> {
        let is_deferred = match &record {
            BackupRecord::ActorType { .. } => false,
            BackupRecord::Registry { key, .. } => {
                ensure!(
                    self.mode == LoadMode::Replace,
                    "only `callboard restore` loads rows of the registry"
                );
                !is_stored_first(key)
            }
            // Idempotency keys are loaded last, because the owner forgets those of an actor when it
            // replaces the actor.
            BackupRecord::State { actor, .. }
                if is_actor_idempotency_namespace(&actor.namespace) =>
            {
                true
            }
            BackupRecord::State { actor, key, .. } => {
                self.begin_actor(actor).await?;
                &*actor.namespace == SHARDS_NAMESPACE && key.as_str() == HEAD_KEY
            }
            // In an export, these reminders come long after the rows of their instance.
            // `begin_actor` is not called, since it would delete those rows again.
            BackupRecord::Reminder { actor, .. } if actor.is_workflow_instance() => true,
            BackupRecord::Reminder { actor, .. } => {
                self.begin_actor(actor).await?;
                true
            }
        };

        if is_deferred {
            self.defer(&record).context("write a temporary file")
        } else {
            self.stage(record).await
        }
    }

    /// Returns the counts of what has been loaded so far.
    pub fn totals(&self) -> LoadTotals {
        self.totals
    }

    /// Sends all remaining rows.
    pub async fn finish(self) -> anyhow::Result<LoadTotals> {
        self.finish_with_progress(|_| {}).await
    }

    /// Sends all remaining rows, and calls `progress` with the fraction of deferred rows processed,
    /// from 0 to 1.
    pub async fn finish_with_progress(
        mut self,
        mut progress: impl FnMut(f64),
    ) -> anyhow::Result<LoadTotals> {
        self.flush().await?;

        if let Some(deferred) = self.deferred.take() {
            let mut file = deferred
                .into_inner()
                .map_err(|error| error.into_error())
                .context("write a temporary file")?;
            file.rewind()?;
            for (done, line) in BufReader::new(file).split(b'\n').enumerate() {
                self.stage(BackupRecord::from_line(&line?)?).await?;
                progress(done as f64 / self.deferred_rows as f64);
            }
            self.flush().await?;
        }

        Ok(self.totals)
    }

    /// Counts the actor at its first row, and deletes it if it is to be replaced. State stores and
    /// the jobs of an app are never deleted as a whole.
    async fn begin_actor(&mut self, actor: &ActorKey) -> anyhow::Result<()> {
        if self.last_actor.as_ref() == Some(actor) || bucket::is_bucket_namespace(&actor.namespace)
        {
            return Ok(());
        }
        self.last_actor = Some(actor.clone());
        if job::parse_app_id(&actor.actor_type).is_some() {
            return Ok(());
        }

        self.totals.actors += 1;
        // In an import, too, a workflow instance is replaced or kept as a whole.
        if self.mode == LoadMode::Replace || actor.is_workflow_instance() {
            if !self.is_step_done() {
                self.add(actor, ActorOp::DeleteActor).await?;
            }
            self.steps += 1;
        }
        Ok(())
    }

    /// Appends a row to the temporary file of rows that are loaded last.
    fn defer(&mut self, record: &BackupRecord) -> std::io::Result<()> {
        let file = match self.deferred.take() {
            Some(file) => file,
            None => BufWriter::new(tempfile::tempfile()?),
        };

        let mut line = Vec::new();
        record.write_line(&mut line);
        self.deferred_rows += 1;
        self.deferred.insert(file).write_all(&line)
    }

    /// Puts a row into the next request.
    async fn stage(&mut self, record: BackupRecord) -> anyhow::Result<()> {
        if !self.is_step_done() {
            match record {
                BackupRecord::ActorType {
                    namespace,
                    actor_type,
                    app,
                } => {
                    let imported = ImportedType {
                        namespace,
                        actor_type,
                        app,
                        // A backup has the owners among the rows of the registry.
                        owned: false,
                    };
                    self.client.send(ImportActorType {}, imported).await?;
                }
                BackupRecord::Registry { key, value, .. } => {
                    self.add_to_registry(&key, &value).await?
                }
                BackupRecord::State { actor, key, value } => {
                    self.highest_revision = self.highest_revision.max(value.revision);
                    let op = ActorOp::Upsert {
                        key,
                        value: value.value,
                        expires_at: value.expires_at,
                    };
                    self.add(&actor, op).await?;
                }
                BackupRecord::Reminder {
                    actor,
                    name,
                    reminder,
                } => {
                    self.add(&actor, remaining_reminder(&actor, name, reminder))
                        .await?;
                }
            }
        }

        self.steps += 1;
        Ok(())
    }

    /// Whether an earlier run has taken the next step.
    fn is_step_done(&self) -> bool {
        self.steps < self.recorded_steps
    }

    /// Adds an operation to the current round, flushing first if it does not fit.
    async fn add(&mut self, actor: &ActorKey, mut op: ActorOp) -> anyhow::Result<()> {
        while let Some(rejected) = self.round.add(actor, op) {
            self.flush().await?;
            op = rejected;
        }
        Ok(())
    }

    /// Buffers a registry row, flushing first if it is for a different table or does not fit.
    async fn add_to_registry(&mut self, key: &[u8], value: &[u8]) -> anyhow::Result<()> {
        let table = key.first().copied();
        if self.registry_table != table
            || self.registry_rows.len() + key.len() + value.len() > MAX_REGISTRY_BYTES
        {
            self.flush().await?;
        }

        self.registry_table = table;
        append_row(&mut self.registry_rows, key, value);
        self.totals.registry += 1;
        Ok(())
    }

    /// Sends all buffered steps. In a restore, then records the step count in the cluster.
    async fn flush(&mut self) -> anyhow::Result<()> {
        // Only an import raises the revisions here; a restore has done so at its beginning.
        if self.client.restore_run.is_none() && self.raised_above < Some(self.highest_revision) {
            self.client.raise_revisions(self.highest_revision).await?;
            self.raised_above = Some(self.highest_revision);
        }

        let rows = std::mem::take(&mut self.registry_rows);
        if let Some(run) = self.client.restore_run
            && !rows.is_empty()
        {
            self.client
                .send(RestoreRegistryRows { run }, rows.into())
                .await
                .context("restore the registry")?;
        }

        let actors = self.round.take();
        let overwrite = self.mode != LoadMode::Keep;
        self.client
            .load(&actors, overwrite, &mut self.totals, |_| {})
            .await?;

        if let Some(run) = self.client.restore_run
            && self.recorded_steps < self.steps
        {
            self.client
                .request(RecordRestoreProgress {
                    run,
                    steps: self.steps,
                })
                .await?;
            self.recorded_steps = self.steps;
        }
        Ok(())
    }
}

/// Gives a type to the app whose actors are imported, so that no other app can read them.
pub async fn assign_type(
    node: &OperatorClient,
    namespace: &str,
    actor_type: &str,
    app: &str,
) -> anyhow::Result<()> {
    let imported = ImportedType {
        namespace: namespace.to_owned(),
        actor_type: actor_type.to_owned(),
        app: app.to_owned(),
        owned: true,
    };
    Ok(node.send(ImportActorType {}, imported).await?)
}

/// Whether the actors of this type are workflow instances.
pub fn is_workflow_type(actor_type: &str) -> bool {
    ActorKey::new("", actor_type, "").is_workflow_instance()
}
