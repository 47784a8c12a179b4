//! The adapter between openraft and a group's state machine: it takes entries and returns
//! responses.
//!
//! [`StateMachine`] decides what an entry does. This file collects the rows of many entries in one
//! batch and stores them together with the id of the last entry. Nothing is synced: after a crash
//! the log replays what the store has lost. Responses and effects go out only after the batch is
//! stored. The writes run on the async thread, because without a write-ahead log they take
//! microseconds. A write that must wait hands the thread's other tasks to another thread.
//!
//! A replica that meets corrupt rows becomes a *witness*: it still votes and keeps its log, but
//! skips all later writes.
//!
//! Invariants: the rows under a prefix always reflect exactly the entries up to their applied id;
//! a response is never sent before its rows can be read.

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use callboard_machine::partition::PartitionCommand;
use callboard_storage::{Error, StateDb, StateTable, block_in_place, keyspace};
use callboard_types::Timestamp;
use futures_util::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::storage::{ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine};

use super::change_ring::ChangeTap;
use super::command_loader::CommandLoader;
use super::fork;
use super::group_state::{AppliedState, GroupState};
use super::row_prefixes::RowPrefixes;
use super::snapshot::{self, GroupSnapshot, SnapshotChunks};
use super::state_machine::StateMachine;
use super::write_batch::WriteBatch;
use crate::convert::Storable;
use crate::type_config::{
    EntryPayload, LogId, LogProposal, ProposalResponse, RaftEntry, SnapshotMeta, StoredMembership,
    TypeConfig,
};

/// A batch is stored when its keys and values have this size, even if more entries wait.
const MAX_BATCH_BYTES: usize = 4 << 20;
/// The maximum number of entries in one batch.
const MAX_BATCH_ENTRIES: usize = 4_096;

/// The [`RaftStateMachine`] of one group, backed by the node's state database.
pub struct StateStore {
    db: Arc<dyn StateDb>,
    row_prefixes: Arc<RowPrefixes>,
    state: Arc<GroupState>,
    machine: StateMachine,
    /// Whether a snapshot can be exported, which is false until there is anything to copy. If
    /// openraft finds no snapshot at startup, it requests one, and that needs a flush.
    has_snapshot: bool,
    /// Reads the commands of entries. `None` only in tests that apply entries without a log.
    commands: Option<CommandLoader>,
    /// Captures changes for backups. `None` in the meta group.
    tap: Option<ChangeTap>,
    /// Whether the batch that is not stored yet makes the child of a split.
    has_fork: bool,
}

/// The responses of a batch, kept until it is stored.
type BatchResponses = Vec<(ApplyResponder<TypeConfig>, ProposalResponse)>;

impl StateStore {
    pub fn open(
        db: Arc<dyn StateDb>,
        row_prefixes: Arc<RowPrefixes>,
        state: Arc<GroupState>,
        mut machine: StateMachine,
    ) -> Result<Self, Error> {
        let applied = state.applied_index();
        machine.load(&*db, state.prefixes().system, applied.unwrap_or(0))?;

        Ok(Self {
            db,
            row_prefixes,
            state,
            machine,
            has_snapshot: applied.is_some(),
            commands: None,
            tap: None,
            has_fork: false,
        })
    }

    /// Sets the source of the commands, which openraft's entries lack.
    pub fn load_commands_with(&mut self, loader: CommandLoader) {
        self.commands = Some(loader);
    }

    /// Sets the tap that receives the changes of all entries while a backup runs.
    pub fn capture_into(&mut self, tap: ChangeTap) {
        self.tap = Some(tap);
    }

    /// Runs one step of an apply. If the step finds corruption, turns the replica into a witness
    /// and returns `None`.
    ///
    /// An error would stop the node, and its groups may need its vote.
    fn catch_corruption<T>(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> io::Result<Option<T>> {
        match step(self) {
            Ok(value) => Ok(Some(value)),
            Err(error) if error.is_corruption() => {
                self.state.become_witness(&error);
                Ok(None)
            }
            Err(error) => Err(self.state.io_error(error)),
        }
    }

    /// Handles an entry on a witness. A write gets no response, so its outcome is unknown.
    fn skip_entry(&mut self, entry: &RaftEntry) -> io::Result<Option<ProposalResponse>> {
        match &entry.payload {
            EntryPayload::Blank | EntryPayload::Membership(_) => Ok(Some(ProposalResponse::Blank)),
            EntryPayload::Normal(LogProposal::Meta(_) | LogProposal::Registry(_)) => Ok(None),
            EntryPayload::Normal(LogProposal::Partition(command)) => {
                self.state.skipped.lock().add(command);
                let mut rows = WriteBatch::new(self.db.clone());
                let response = self.machine.apply_in_memory(
                    &mut rows,
                    self.state.prefixes(),
                    entry.log_id.index,
                    command,
                );
                response.map_err(|error| self.state.io_error(error))
            }
        }
    }

    /// Applies one entry to the batch. On error, `applied` is unchanged.
    fn apply_entry(
        &mut self,
        rows: &mut WriteBatch,
        applied: &mut AppliedState,
        entry: &RaftEntry,
    ) -> Result<ProposalResponse, Error> {
        let response = match &entry.payload {
            EntryPayload::Blank => ProposalResponse::Blank,
            EntryPayload::Membership(membership) => {
                applied.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                let key = keyspace::membership(self.state.prefixes().system);
                rows.put(StateTable::System, key, applied.membership.encode());
                ProposalResponse::Blank
            }
            EntryPayload::Normal(proposal) => {
                let response = self.apply_command(rows, entry.log_id.index, proposal)?;
                self.follow_split(rows, applied, entry.log_id, proposal)?;
                response
            }
        };

        applied.last = Some(entry.log_id);
        Ok(response)
    }

    /// If the entry `id` has split the partition, adds the child to the same batch.
    fn follow_split(
        &mut self,
        rows: &mut WriteBatch,
        applied: &mut AppliedState,
        id: LogId,
        proposal: &LogProposal,
    ) -> Result<(), Error> {
        let (StateMachine::Partition(parent), LogProposal::Partition(command)) =
            (&self.machine, proposal)
        else {
            return Ok(());
        };
        let PartitionCommand::Split(split) = &**command else {
            return Ok(());
        };

        // A repeated split leaves the lineage unchanged, and must not make a second child.
        if split.forks && parent.header.lineage != applied.lineage {
            // This may block: another thread may hold the allocator's lock during a stalled write.
            // The same is true of the lock of `while_held` in `store`.
            let system_prefix = block_in_place(|| self.row_prefixes.allocate())?;
            fork::write(
                rows,
                &self.state,
                parent,
                &applied.membership,
                id,
                split,
                system_prefix,
            )?;
            self.has_fork = true;
        }

        applied.lineage.clone_from(&parent.header.lineage);
        Ok(())
    }

    /// Applies a proposal, and passes its writes to the backup tap.
    fn apply_command(
        &mut self,
        rows: &mut WriteBatch,
        index: u64,
        proposal: &LogProposal,
    ) -> Result<ProposalResponse, Error> {
        if self.tap.as_ref().is_some_and(ChangeTap::is_enabled) {
            rows.begin_capture();
        }

        let response = self
            .machine
            .apply(rows, self.state.prefixes(), index, proposal)?;

        if let Some(tap) = &mut self.tap {
            let writes = rows.end_capture();
            let clock = match proposal {
                // The log of the registry has no clock, so use this node's wall clock.
                LogProposal::Registry(_) if writes.is_some() => Timestamp::default()
                    .saturating_add(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()),
                LogProposal::Partition(_) | LogProposal::Meta(_) | LogProposal::Registry(_) => {
                    self.machine.clock()
                }
            };
            tap.on_applied(index, clock, writes);
        }
        Ok(response)
    }

    /// Stores the batch. If that fails because of corruption, its entries count as skipped.
    fn store_unless_corrupt(
        &mut self,
        rows: &mut WriteBatch,
        applied: &mut AppliedState,
        responses: &mut BatchResponses,
    ) -> io::Result<()> {
        let stored = self.catch_corruption(|store| store.store(rows, applied, responses))?;
        if stored.is_none() {
            self.state.skipped.lock().add_all();
        }
        Ok(())
    }

    /// Writes the batch with its applied log id, then publishes its effects and sends its
    /// responses.
    fn store(
        &mut self,
        rows: &mut WriteBatch,
        applied: &mut AppliedState,
        responses: &mut BatchResponses,
    ) -> Result<(), Error> {
        if let Some(last) = &applied.last {
            rows.put(
                StateTable::System,
                keyspace::applied(self.state.prefixes().system),
                last.encode(),
            );
        }
        applied.clock = self.machine.clock();

        if std::mem::take(&mut self.has_fork) {
            // The rows of a dropped replica may be deleted already, so it must leave no child.
            block_in_place(|| self.state.while_held(|| self.db.write(rows.take())))?;
            self.row_prefixes.notify_change();
        } else {
            self.db.write(rows.take())?;
        }

        if let Some(tap) = &mut self.tap {
            tap.on_stored(
                self.state.applied_index().unwrap_or(0),
                applied.index().unwrap_or(0),
            );
        }
        self.state.set_applied(applied.clone());
        self.machine.publish_stored(applied.index().unwrap_or(0));

        for (responder, response) in responses.drain(..) {
            responder.send(response);
        }
        Ok(())
    }

    /// Flushes, and returns what is then on disk.
    async fn flush(&self) -> Result<AppliedState, Error> {
        let db = self.db.clone();
        let applied = self.state.applied();
        tokio::task::spawn_blocking(move || db.flush())
            .await
            .map_err(|_| Error::Stopped)??;
        self.state.set_durable(applied.clone());
        Ok(applied)
    }

    fn snapshot_meta(applied: AppliedState) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: applied.last,
            last_membership: applied.membership,
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateStore {
    type SnapshotData = SnapshotChunks;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let applied = self.state.applied();
        Ok((applied.last, applied.membership))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut rows = WriteBatch::new(self.db.clone());
        let mut applied = self.state.applied();
        let mut responses = BatchResponses::new();
        let mut unstored_entries = 0;

        while let Some(item) = entries.next().await {
            let (mut entry, responder) = item?;
            if let Some(commands) = &mut self.commands {
                let (following, _) = entries.size_hint();
                let loaded = commands.load(entry, following).await;
                entry = loaded.map_err(|error| self.state.io_error(error))?;
            }

            let bytes_before = rows.bytes();
            let response = if self.state.is_witness() {
                None
            } else {
                self.catch_corruption(|store| store.apply_entry(&mut rows, &mut applied, &entry))?
            };
            let Some(response) = response else {
                // The earlier entries of the batch are stored, unless the failed one has left
                // writes among theirs.
                if unstored_entries > 0 && rows.bytes() == bytes_before {
                    self.store_unless_corrupt(&mut rows, &mut applied, &mut responses)?;
                } else if unstored_entries > 0 {
                    self.state.skipped.lock().add_all();
                }
                unstored_entries = 0;
                let response = self.skip_entry(&entry)?;
                if let (Some(response), Some(responder)) = (response, responder) {
                    responder.send(response);
                }
                continue;
            };

            responses.extend(responder.map(|responder| (responder, response)));
            unstored_entries += 1;
            if rows.bytes() >= MAX_BATCH_BYTES || unstored_entries >= MAX_BATCH_ENTRIES {
                self.store_unless_corrupt(&mut rows, &mut applied, &mut responses)?;
                unstored_entries = 0;
                // Many entries may be ready, and the thread must also send heartbeats.
                tokio::task::yield_now().await;
            }
        }

        if unstored_entries > 0 {
            self.store_unless_corrupt(&mut rows, &mut applied, &mut responses)?;
        }
        Ok(())
    }

    /// Creates a builder for the durable state. `force` requests a snapshot of everything applied,
    /// which needs a flush of its own.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        self.has_snapshot = true;
        let flushed = if force {
            self.flush().await
        } else {
            Ok(self.state.durable())
        };
        Some(SnapshotBuilder {
            meta: flushed.map(Self::snapshot_meta),
        })
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.has_snapshot = true;
        SnapshotBuilder {
            meta: Ok(Self::snapshot_meta(self.state.durable())),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotChunks,
    ) -> Result<(), io::Error> {
        let db = self.db.clone();
        let row_prefixes = self.row_prefixes.clone();
        let state = self.state.clone();
        let expected = meta.last_log_id;
        let install = tokio::task::spawn_blocking(move || {
            let staged = match snapshot {
                SnapshotChunks::Staged(staged) => staged,
                chunks @ (SnapshotChunks::Rows(_) | SnapshotChunks::Chunks(_)) => {
                    snapshot::stage(db, &row_prefixes, expected, chunks)?
                }
            };
            snapshot::install(&state, staged)
        });
        install
            .await
            .map_err(io::Error::other)?
            .map_err(io::Error::other)?;

        self.row_prefixes.notify_change();
        self.has_snapshot = true;
        let index = self.state.applied_index().unwrap_or(0);
        self.machine
            .load(&*self.db, self.state.prefixes().system, index)
            .map_err(io::Error::other)
    }

    /// Exports the current rows, which may be newer than the last built snapshot.
    async fn get_current_snapshot(&mut self) -> Result<Option<GroupSnapshot>, io::Error> {
        if !self.has_snapshot {
            return Ok(None);
        }

        let export = snapshot::export(&*self.db, self.state.group, self.state.prefixes());
        let export = export.map_err(|error| self.state.io_error(error))?;
        Ok(Some(GroupSnapshot {
            meta: Self::snapshot_meta(export.applied),
            snapshot: export.chunks,
        }))
    }
}

/// A snapshot builder that copies nothing, and only reports what is on disk.
pub struct SnapshotBuilder {
    meta: Result<SnapshotMeta, Error>,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotChunks;

    async fn build_snapshot(&mut self) -> Result<GroupSnapshot, io::Error> {
        match &self.meta {
            Ok(meta) => Ok(GroupSnapshot {
                meta: meta.clone(),
                snapshot: SnapshotChunks::empty(),
            }),
            Err(error) => Err(io::Error::other(error.to_string())),
        }
    }
}
