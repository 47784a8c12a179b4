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
use callboard_types::{ActorKey, SHARDS_NAMESPACE, bucket, is_of_actor_keys};

pub use self::client::{ImportClient, parsed};
pub use self::reminders::remaining_reminder;
use self::round::LoadRound;
pub use self::round::{BatchRoom, REMINDER_TEXTS, RoundSize};
pub use self::totals::LoadTotals;
use crate::operator_client::OperatorClient;

mod client;
mod reminders;
mod round;
mod totals;

/// The most bytes of registry rows in one commit, unless one row has more. The leader holds other
/// writes meanwhile.
const REGISTRY_BYTES: usize = 256 << 10;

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
    held: Option<BufWriter<File>>,
    held_rows: u64,
    /// The actor of the last row that was pushed.
    last: Option<ActorKey>,
    /// How many steps were taken or left out. A step is a row, or the deletion of an actor.
    steps: u64,
    /// The highest revision that the source is known to have given out.
    highest: u64,
    /// The cluster's revisions were raised above this one.
    raised: Option<u64>,
    /// How many steps of a restore the cluster has counted.
    marked_steps: u64,
    totals: LoadTotals,
}

impl RowLoader {
    pub fn new(node: OperatorClient, mode: LoadMode) -> Self {
        Self {
            client: ImportClient::new(node),
            mode,
            round: LoadRound::default(),
            registry: (None, Vec::new()),
            held: None,
            held_rows: 0,
            last: None,
            steps: 0,
            highest: 0,
            raised: None,
            marked_steps: 0,
            totals: LoadTotals::default(),
        }
    }

    /// Loads for a run of a restore. It leaves out the first `steps`, and tells the cluster of the
    /// later ones.
    pub fn of_restore(node: OperatorClient, run: u64, steps: u64) -> Self {
        let mut loader = Self {
            marked_steps: steps,
            ..Self::new(node, LoadMode::Replace)
        };
        loader.client.run = Some(run);
        loader
    }

    /// Takes a row. Sends a request if it has enough rows for one.
    pub async fn push(&mut self, record: BackupRecord) -> anyhow::Result<()> {
        let comes_last = match &record {
            BackupRecord::ActorType { .. } => false,
            BackupRecord::Registry { key, .. } => {
                ensure!(
                    self.mode == LoadMode::Replace,
                    "only `callboard restore` loads rows of the registry"
                );
                !is_stored_first(key)
            }
            // The owner forgets the idempotency keys of an actor when it replaces the actor.
            BackupRecord::State { actor, .. } if is_of_actor_keys(&actor.namespace) => true,
            BackupRecord::State { actor, key, .. } => {
                self.begin_actor(actor).await?;
                &*actor.namespace == SHARDS_NAMESPACE && key.as_str() == HEAD_KEY
            }
            // An export has them far behind the rows of their instance.
            BackupRecord::Reminder { actor, .. } if actor.is_instance() => true,
            BackupRecord::Reminder { actor, .. } => self.begin_actor(actor).await.map(|()| true)?,
        };
        if comes_last {
            self.hold(&record).context("write a temporary file")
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
        self.finish_showing(|_| {}).await
    }

    /// As [`Self::finish`]. `progress` gets the fraction of the rows that come last, from 0 to 1.
    pub async fn finish_showing(
        mut self,
        mut progress: impl FnMut(f64),
    ) -> anyhow::Result<LoadTotals> {
        self.flush().await?;
        if let Some(held) = self.held.take() {
            let mut file = held
                .into_inner()
                .map_err(|error| error.into_error())
                .context("write a temporary file")?;
            file.rewind()?;
            for (done, line) in BufReader::new(file).split(b'\n').enumerate() {
                self.stage(BackupRecord::from_line(&line?)?).await?;
                progress(done as f64 / self.held_rows as f64);
            }
            self.flush().await?;
        }
        Ok(self.totals)
    }

    /// Counts the actor at its first row, and deletes it if it is to be replaced. State stores and
    /// the jobs of an app are never deleted as a whole.
    async fn begin_actor(&mut self, actor: &ActorKey) -> anyhow::Result<()> {
        if self.last.as_ref() == Some(actor) || bucket::is_of_buckets(&actor.namespace) {
            return Ok(());
        }
        self.last = Some(actor.clone());
        if job::app_of(&actor.actor_type).is_some() {
            return Ok(());
        }
        self.totals.actors += 1;
        // In an import, too, a workflow instance is replaced or kept as a whole.
        if self.mode == LoadMode::Replace || actor.is_instance() {
            if !self.is_done() {
                self.add(actor, ActorOp::DeleteActor).await?;
            }
            self.steps += 1;
        }
        Ok(())
    }

    fn hold(&mut self, record: &BackupRecord) -> std::io::Result<()> {
        let file = match self.held.take() {
            Some(file) => file,
            None => BufWriter::new(tempfile::tempfile()?),
        };
        let mut line = Vec::new();
        record.write_line(&mut line);
        self.held_rows += 1;
        self.held.insert(file).write_all(&line)
    }

    /// Puts a row into the next request.
    async fn stage(&mut self, record: BackupRecord) -> anyhow::Result<()> {
        if !self.is_done() {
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
                    self.highest = self.highest.max(value.revision);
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
    fn is_done(&self) -> bool {
        self.steps < self.marked_steps
    }

    async fn add(&mut self, actor: &ActorKey, op: ActorOp) -> anyhow::Result<()> {
        let mut waiting = Some(op);
        while let Some(op) = waiting.take().and_then(|op| self.round.add(actor, op)) {
            self.flush().await?;
            waiting = Some(op);
        }
        Ok(())
    }

    async fn add_to_registry(&mut self, key: &[u8], value: &[u8]) -> anyhow::Result<()> {
        let table = key.first().copied();
        if self.registry.0 != table
            || self.registry.1.len() + key.len() + value.len() > REGISTRY_BYTES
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
        if self.client.run.is_none() && self.raised < Some(self.highest) {
            self.client.raise_revisions(self.highest).await?;
            self.raised = Some(self.highest);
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
        if let Some(run) = self.client.run.filter(|_| self.marked_steps < self.steps) {
            self.client
                .ask(RecordRestoreProgress {
                    run,
                    steps: self.steps,
                })
                .await?;
            self.marked_steps = self.steps;
        }
        Ok(())
    }
}

/// Whether the actors of this type are workflow instances.
pub fn is_workflow_type(actor_type: &str) -> bool {
    ActorKey::new("", actor_type, "").is_instance()
}
