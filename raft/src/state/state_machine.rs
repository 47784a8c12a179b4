//! Applies the content of log entries: a partition's commands, the meta group's, or the registry's.
//!
//! The state store calls [`StateMachine`] for each entry. It keeps the decoded header of its group
//! (the single rows, such as owner and clock), writes rows through the [`WriteBatch`], and
//! publishes effects only after the batch has been stored ([`StateMachine::publish_stored`]), so
//! that an observer never sees an effect without its rows.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use bytes::Bytes;
use callboard_machine::meta::{MetaCommand, MetaKey, MetaState};
use callboard_machine::partition::{
    self, PartitionCommand, PartitionEffect, PartitionLineage, PartitionOwnership, RestoreHold,
};
use callboard_machine::registry::{self, RegistryCommand};
use callboard_storage::{Error, StateTable, StateView, keyspace};
use callboard_types::{Epoch, PartitionId, Timestamp};
use parking_lot::RwLock;
use tokio::sync::watch;

use super::meta_publisher::MetaPublisher;
use super::partition_tables::{PartitionHeader, PartitionTables};
use super::registry_feed::RegistryFeed;
use super::registry_tables::RegistryTables;
use super::write_batch::WriteBatch;
use crate::convert::{ReplicaPrefixes, corrupt, decode_meta_row, encode_meta_key, encode_meta_row};
use crate::type_config::{LogProposal, ProposalResponse};

/// Receives the effects of every applied entry of every partition, in order. It runs on the apply
/// path, so it must be quick and must not block. It also receives entries that are replayed at
/// startup, but not an installed snapshot, so an owner reads its reminders after its claim.
pub trait ApplyObserver: Send + Sync + 'static {
    /// Called once per stored batch that has effects. The rows of the effects can be read already.
    fn on_applied(&self, partition: PartitionId, effects: &[PartitionEffect]);
}

/// The part of a partition's header that other tasks may read without reading rows. It changes when
/// a batch is stored.
pub struct LiveHeader {
    clock: AtomicI64,
    revision_offset: AtomicU64,
    hold: RwLock<Arc<RestoreHold>>,
    lineage: RwLock<Arc<PartitionLineage>>,
    ownership: watch::Sender<Option<PartitionOwnership>>,
}

impl LiveHeader {
    /// Creates the header of a partition that was never claimed. [`StateMachine::load`] fills it.
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            clock: AtomicI64::new(0),
            revision_offset: AtomicU64::new(0),
            hold: RwLock::default(),
            lineage: RwLock::default(),
            ownership: watch::Sender::new(None),
        })
    }

    /// The highest proposer clock applied.
    pub fn clock(&self) -> Timestamp {
        Timestamp::from_micros(self.clock.load(Ordering::Acquire))
    }

    /// The offset that is added to an entry's index to get its revision.
    pub fn revision_offset(&self) -> u64 {
        self.revision_offset.load(Ordering::Acquire)
    }

    /// The hold placed by the latest restore.
    pub fn hold(&self) -> Arc<RestoreHold> {
        self.hold.read().clone()
    }

    /// The splits that the partition comes from.
    pub fn lineage(&self) -> Arc<PartitionLineage> {
        self.lineage.read().clone()
    }

    /// The epoch of the last applied claim.
    pub fn epoch(&self) -> Epoch {
        self.ownership
            .borrow()
            .map_or(Epoch::NONE, |owner| owner.epoch)
    }

    /// Subscribes to the last applied claim.
    pub fn watch(&self) -> watch::Receiver<Option<PartitionOwnership>> {
        self.ownership.subscribe()
    }

    fn publish(&self, header: &PartitionHeader) {
        self.clock
            .store(header.clock.as_micros(), Ordering::Release);
        self.revision_offset
            .store(header.revision_offset, Ordering::Release);
        self.hold.write().clone_from(&header.hold);
        self.lineage.write().clone_from(&header.lineage);

        self.ownership.send_if_modified(|owner| {
            let changed = *owner != header.ownership;
            *owner = header.ownership;
            changed
        });
    }
}

/// The pure machine of one group, with what the group keeps in memory between entries.
pub enum StateMachine {
    /// The machine of a partition of actors.
    Partition(PartitionMachine),
    /// The machine of the meta group.
    Meta(Box<MetaMachine>),
    /// The machine of the service registry.
    Registry(RegistryMachine),
}

/// The in-memory state of the registry's group: the commands for its followers.
pub struct RegistryMachine {
    feed: Arc<RegistryFeed>,
    /// The commands of the batch that is not stored yet.
    commands: Vec<(u64, Arc<RegistryCommand>)>,
    /// See [`RegistryTables::forgotten_before`].
    forgotten_before: Bytes,
}

impl RegistryMachine {
    /// Creates the machine. Applied commands go to `feed` when their batch is stored.
    pub fn new(feed: Arc<RegistryFeed>) -> Self {
        Self {
            feed,
            commands: Vec::new(),
            forgotten_before: Bytes::new(),
        }
    }
}

/// The in-memory state of a partition: its header, and the effects of the batch that is not
/// stored yet.
pub struct PartitionMachine {
    /// The partition that the entries belong to.
    pub partition: PartitionId,
    /// The header, including the changes of the batch that is not stored yet.
    pub header: PartitionHeader,
    effects: Vec<PartitionEffect>,
    live_header: Arc<LiveHeader>,
    observer: Arc<dyn ApplyObserver>,
}

impl PartitionMachine {
    /// Creates the machine. When a batch is stored, its header goes to `live_header` and its
    /// effects to `observer`.
    pub fn new(
        partition: PartitionId,
        live_header: Arc<LiveHeader>,
        observer: Arc<dyn ApplyObserver>,
    ) -> Self {
        Self {
            partition,
            header: PartitionHeader::default(),
            effects: Vec::new(),
            live_header,
            observer,
        }
    }
}

/// The in-memory state of the meta group, which is all of its state.
pub struct MetaMachine {
    /// The meta state, including the changes of the batch that is not stored yet.
    pub state: MetaState,
    publisher: Arc<MetaPublisher>,
    /// The commands of the batch that is not stored yet.
    commands: Vec<(u64, Arc<MetaCommand>)>,
}

impl MetaMachine {
    /// Creates the machine. Applied commands go to `publisher` when their batch is stored.
    pub fn new(publisher: Arc<MetaPublisher>) -> Self {
        Self {
            state: MetaState::default(),
            publisher,
            commands: Vec::new(),
        }
    }
}

impl StateMachine {
    /// Reads the header from the system rows under `row_prefix`, which reflect the log up to
    /// `index`, at start and after an installed snapshot.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn load(
        &mut self,
        view: &(impl StateView + ?Sized),
        row_prefix: u64,
        index: u64,
    ) -> Result<(), Error> {
        match self {
            StateMachine::Partition(machine) => {
                machine.header = PartitionHeader::read(view, row_prefix)?;
                machine.live_header.publish(&machine.header);
            }
            StateMachine::Meta(machine) => {
                machine.state = read_meta(view, row_prefix)?;
                machine
                    .publisher
                    .load(index, Arc::new(machine.state.clone()));
            }
            StateMachine::Registry(machine) => {
                machine.forgotten_before = Bytes::new();
                machine.feed.reset(index);
            }
        }
        Ok(())
    }

    /// The highest proposer clock applied. Only partitions of actors have one.
    pub fn clock(&self) -> Timestamp {
        match self {
            StateMachine::Partition(machine) => machine.header.clock,
            StateMachine::Meta(_) | StateMachine::Registry(_) => Timestamp::default(),
        }
    }

    /// Applies the entry at log `index`.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or the entry is for a different kind of group. Invalid content
    /// yields a response, not an error.
    pub fn apply(
        &mut self,
        rows: &mut WriteBatch,
        prefixes: ReplicaPrefixes,
        index: u64,
        proposal: &LogProposal,
    ) -> Result<ProposalResponse, Error> {
        match (self, proposal) {
            (StateMachine::Partition(machine), LogProposal::Partition(command)) => {
                let mut tables = PartitionTables {
                    rows,
                    header: &mut machine.header,
                    prefixes,
                    index,
                };
                tables.forget_old_writes()?;
                let outcome = partition::apply(&mut tables, index, command)?;
                machine.effects.extend(outcome.effects);
                Ok(ProposalResponse::Partition(outcome.response))
            }
            (StateMachine::Meta(machine), LogProposal::Meta(command)) => {
                let (response, changed) = machine.state.apply(command);
                machine.commands.push((index, command.clone()));

                for key in changed {
                    match meta_row(&machine.state, prefixes.system, &key) {
                        (key, Some(value)) => rows.put(StateTable::System, key, value),
                        (key, None) => rows.delete(StateTable::System, key),
                    }
                }
                Ok(ProposalResponse::Meta(response))
            }
            (StateMachine::Registry(machine), LogProposal::Registry(command)) => {
                let mut tables = RegistryTables {
                    rows,
                    row_prefix: prefixes.data,
                    forgotten_before: &mut machine.forgotten_before,
                };
                let (response, changed) = registry::apply(&mut tables, index, command)?;
                if changed {
                    machine.commands.push((index, command.clone()));
                }
                Ok(ProposalResponse::Registry(response))
            }
            (StateMachine::Partition(_) | StateMachine::Meta(_) | StateMachine::Registry(_), _) => {
                Err(corrupt(
                    "log entry",
                    format!("entry {index} is of another kind of group"),
                ))
            }
        }
    }

    /// Applies a command on a witness (a replica that skips writes because of corrupt rows),
    /// changing only the header in memory. Returns `None` if the command needs rows.
    ///
    /// So a witness counts the same epochs and splits as every other replica, but it makes no
    /// child. The caller never stores `rows`.
    ///
    /// # Errors
    ///
    /// The same as for [`StateMachine::apply`].
    pub fn apply_in_memory(
        &mut self,
        rows: &mut WriteBatch,
        prefixes: ReplicaPrefixes,
        index: u64,
        command: &PartitionCommand,
    ) -> Result<Option<ProposalResponse>, Error> {
        let StateMachine::Partition(machine) = self else {
            return Ok(None);
        };
        if !needs_no_rows(command) {
            return Ok(None);
        }

        let mut tables = PartitionTables {
            rows,
            header: &mut machine.header,
            prefixes,
            index,
        };
        let outcome = partition::apply(&mut tables, index, command)?;

        machine.live_header.publish(&machine.header);
        Ok(Some(ProposalResponse::Partition(outcome.response)))
    }

    /// Publishes the effects of the entries up to `index`, once their batch is stored.
    pub fn publish_stored(&mut self, index: u64) {
        match self {
            StateMachine::Partition(machine) => {
                machine.live_header.publish(&machine.header);
                if !machine.effects.is_empty() {
                    machine
                        .observer
                        .on_applied(machine.partition, &machine.effects);
                    machine.effects.clear();
                }
            }
            StateMachine::Meta(machine) => {
                let commands = std::mem::take(&mut machine.commands);
                machine
                    .publisher
                    .on_applied(index, commands, || Arc::new(machine.state.clone()));
            }
            StateMachine::Registry(machine) => machine
                .feed
                .on_applied(index, std::mem::take(&mut machine.commands)),
        }
    }
}

/// Whether the command reads and writes only the header of its partition.
pub fn needs_no_rows(command: &PartitionCommand) -> bool {
    match command {
        PartitionCommand::Claim(_) | PartitionCommand::Noop { .. } | PartitionCommand::Split(_) => {
            true
        }
        PartitionCommand::Actor(_) | PartitionCommand::Batch(_) => false,
    }
}

/// Reads the meta state whose rows are under `row_prefix`.
pub fn read_meta(view: &(impl StateView + ?Sized), row_prefix: u64) -> Result<MetaState, Error> {
    let rows = view.scan(
        StateTable::System,
        keyspace::meta_range(row_prefix),
        usize::MAX,
    )?;
    let rows = rows.iter().map(|(key, row)| {
        let (_, table, _) = keyspace::parse_meta_row(key)?;
        decode_meta_row(table, row)
    });
    Ok(MetaState::load(rows.collect::<Result<Vec<_>, Error>>()?))
}

/// Encodes the key and value of the row for `key`; the value is `None` if there is no row.
pub fn meta_row(state: &MetaState, row_prefix: u64, key: &MetaKey) -> (Bytes, Option<Bytes>) {
    match state.row(key) {
        Some(row) => {
            let (table, name, value) = encode_meta_row(&row);
            (keyspace::meta_row(row_prefix, table, &name), Some(value))
        }
        None => {
            let (table, name) = encode_meta_key(key);
            (keyspace::meta_row(row_prefix, table, &name), None)
        }
    }
}
