//! The one way by which rows get into a running cluster: for `restore`, and for every kind of
//! `import`.
//!
//! ```text
//!   RowLoader   takes rows one by one, and decides their order
//!   round       which rows go into one request, and which into one commit
//!   reminders   what remains of a reminder
//!   client      sends a request, and repeats it
//!   totals      counts
//! ```
//!
//! Reminders come last, so that none fires at an actor whose state is still missing. So do the
//! heads of shards, without which no event is delivered. Most rows of the registry come after those
//! that they point to. All of these wait in a temporary file without a name. Only one request is
//! under way at a time, so the cluster always has a beginning of the sequence, and one number says
//! where to continue.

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

/// The most bytes of registry rows in one commit, unless one row has more. The leader holds other
/// writes meanwhile.
const MAX_REGISTRY_BYTES: usize = 256 << 10;

/// What becomes of rows that the cluster has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoadMode {
    /// They stay.
    Keep,
    /// A loaded row replaces the one of the same name.
    Overwrite,
    /// As `Overwrite`, and an actor loses all rows that are not loaded. The rows of each actor must
    /// be adjacent.
    Replace,
}

/// Loads rows in bounded memory. Rows are certainly in the cluster only after
/// [`RowLoader::finish`].
pub struct RowLoader {
    client: ImportClient,
    mode: LoadMode,
    round: LoadRound,
    /// The table of the registry rows for the next request, and their bytes.
    registry: (Option<u8>, Vec<u8>),
    /// The rows that come last, as JSON lines, and how many there are.
    deferred: Option<BufWriter<File>>,
    deferred_rows: u64,
    /// The actor of the last row that was pushed.
    last_actor: Option<ActorKey>,
    /// How many steps were taken or left out. A step is a row, or the deletion of an actor.
    steps: u64,
    /// The highest revision that the source is known to have given out.
    highest_revision: u64,
    /// The cluster's revisions were raised above this one.
    raised_above: Option<u64>,
    /// How many steps of a restore the cluster has counted.
    recorded_steps: u64,
    totals: LoadTotals,
}

impl RowLoader {
    pub fn new(node: OperatorClient, mode: LoadMode) -> Self {
        Self {
            client: ImportClient::new(node),
            mode,
            round: LoadRound::default(),
            registry: (None, Vec::new()),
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

    /// Loads for a run of a restore. It leaves out the first `steps`, and tells the cluster of the
    /// later ones.
    pub fn for_restore(node: OperatorClient, run: u64, steps: u64) -> Self {
        let mut loader = Self {
            recorded_steps: steps,
            ..Self::new(node, LoadMode::Replace)
        };
        loader.client.run = Some(run);
        loader
    }

    /// Takes a row. Sends a request if it has enough rows for one.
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
            // The owner forgets the idempotency keys of an actor when it replaces the actor.
            BackupRecord::State { actor, .. }
                if is_actor_idempotency_namespace(&actor.namespace) =>
            {
                true
            }
            BackupRecord::State { actor, key, .. } => {
                self.begin_actor(actor).await?;
                &*actor.namespace == SHARDS_NAMESPACE && key.as_str() == HEAD_KEY
            }
            // An export has them far behind the rows of their instance.
            BackupRecord::Reminder { actor, .. } if actor.is_workflow_instance() => true,
            BackupRecord::Reminder { actor, .. } => self.begin_actor(actor).await.map(|()| true)?,
        };
        if is_deferred {
            self.defer(&record).context("write a temporary file")
        } else {
            self.stage(record).await
        }
    }

    /// What the cluster has taken so far.
    pub fn totals(&self) -> LoadTotals {
        self.totals
    }

    /// Sends all that is left.
    pub async fn finish(self) -> anyhow::Result<LoadTotals> {
        self.finish_with_progress(|_| {}).await
    }

    /// As [`Self::finish`]. `progress` gets the fraction of the rows that come last, from 0 to 1.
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
                    self.client
                        .send(
                            ImportActorType {},
                            ImportedType {
                                namespace,
                                actor_type,
                                app,
                            },
                        )
                        .await?;
                }
                BackupRecord::Registry { key, value, .. } => {
                    self.add_to_registry(&key, &value).await?
                }
                BackupRecord::State { actor, key, value } => {
                    self.highest_revision = self.highest_revision.max(value.revision);
                    self.add(
                        &actor,
                        ActorOp::Upsert {
                            key,
                            value: value.value,
                            expires_at: value.expires_at,
                        },
                    )
                    .await?;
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

    async fn add(&mut self, actor: &ActorKey, op: ActorOp) -> anyhow::Result<()> {
        let mut pending = Some(op);
        while let Some(op) = pending.take().and_then(|op| self.round.add(actor, op)) {
            self.flush().await?;
            pending = Some(op);
        }
        Ok(())
    }

    async fn add_to_registry(&mut self, key: &[u8], value: &[u8]) -> anyhow::Result<()> {
        let table = key.first().copied();
        if self.registry.0 != table
            || self.registry.1.len() + key.len() + value.len() > MAX_REGISTRY_BYTES
        {
            self.flush().await?;
        }
        self.registry.0 = table;
        append_row(&mut self.registry.1, key, value);
        self.totals.registry += 1;
        Ok(())
    }

    /// Sends all steps that were counted, and then tells the cluster their number.
    async fn flush(&mut self) -> anyhow::Result<()> {
        // A restore has raised the revisions at its beginning.
        if self.client.run.is_none() && self.raised_above < Some(self.highest_revision) {
            self.client.raise_revisions(self.highest_revision).await?;
            self.raised_above = Some(self.highest_revision);
        }
        let rows = std::mem::take(&mut self.registry.1);
        if let Some(run) = self.client.run.filter(|_| !rows.is_empty()) {
            self.client
                .send(RestoreRegistryRows { run }, rows.into())
                .await
                .context("restore the registry")?;
        }
        let actors = self.round.take();
        self.client
            .load(
                &actors,
                self.mode != LoadMode::Keep,
                &mut self.totals,
                |_| {},
            )
            .await?;
        if let Some(run) = self.client.run.filter(|_| self.recorded_steps < self.steps) {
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

/// Whether the actors of this type are workflow instances.
pub fn is_workflow_type(actor_type: &str) -> bool {
    ActorKey::new("", actor_type, "").is_workflow_instance()
}
