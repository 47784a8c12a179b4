//! The meta state as this node knows it, and how it gets from node to node.
//!
//! A few nodes hold a replica of the meta group. The others follow its log from any node that is
//! ahead of them: they get the entries after an index, or the whole state when those entries are no
//! longer kept. Both kinds of node have a [`MetaPublisher`]: it has the state, its position in the
//! log, and the last applied commands for followers. A replica that was just created here is behind
//! the publisher, and does not change it until it has caught up.
//!
//! A position is an index together with a recovery generation. A cluster that continued without its
//! quorum may have lost entries that followers have seen. So a follower with a lower generation
//! gets the whole state, and a follower with a higher one gets nothing.
//!
//! Invariants: the position never falls; the state belongs to the position; the tail (the kept
//! commands) has every command after `tail_after`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use callboard_machine::meta::{MetaCommand, MetaKey, MetaState};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::convert::Storable;
use crate::convert::follow::{MetaLogPosition, MetaUpdate};
use crate::error::FeedError;

/// The limits on the number and encoded size of the commands kept for followers.
const TAIL_COMMANDS: usize = 1_024;
const TAIL_BYTES: usize = 1 << 20;

/// Holds this node's meta state, and publishes it to local watchers and to following nodes.
#[derive(Default)]
pub struct MetaPublisher {
    current: Mutex<KnownMeta>,
    state: watch::Sender<Arc<MetaState>>,
    position: watch::Sender<MetaLogPosition>,
}

/// The meta state at a log index, with the most recent commands.
#[derive(Default)]
struct KnownMeta {
    state: Arc<MetaState>,
    index: u64,
    /// The log index, command and encoded size of each recent command.
    tail: VecDeque<(u64, Arc<MetaCommand>, usize)>,
    /// The tail begins after this index.
    tail_after: u64,
    tail_bytes: usize,
}

impl KnownMeta {
    fn position(&self) -> MetaLogPosition {
        MetaLogPosition {
            recovery_generation: self.state.recovery_generation,
            index: self.index,
        }
    }

    /// Appends a command to the tail, and evicts the oldest ones beyond its limits.
    fn push(&mut self, index: u64, command: Arc<MetaCommand>) {
        let bytes = command.encode().len();
        self.tail_bytes += bytes;
        self.tail.push_back((index, command, bytes));

        while self.tail.len() > TAIL_COMMANDS || self.tail_bytes > TAIL_BYTES {
            let Some((index, _, bytes)) = self.tail.pop_front() else {
                return;
            };
            self.tail_bytes -= bytes;
            self.tail_after = index;
        }
    }

    /// Replaces the state and clears the tail.
    fn reset(&mut self, index: u64, state: Arc<MetaState>) {
        *self = Self {
            state,
            index,
            tail_after: index,
            ..Self::default()
        };
    }

    /// Returns the changes after `after`, or `None` if there are none.
    fn update_after(&self, after: MetaLogPosition) -> Option<MetaUpdate> {
        let position = self.position();
        if after >= position {
            return None;
        }
        if after.recovery_generation < position.recovery_generation || after.index < self.tail_after
        {
            return Some(MetaUpdate::Snapshot {
                index: self.index,
                rows: self.state.rows().collect(),
            });
        }

        let entries = self
            .tail
            .iter()
            .filter(|(index, _, _)| *index > after.index);
        let entries = entries
            .map(|(index, command, _)| (*index, command.clone()))
            .collect();
        Some(MetaUpdate::Entries {
            after: after.index,
            entries,
            upto: self.index,
        })
    }
}

/// The result of an update.
pub struct MetaChange {
    /// The position before the update.
    pub before: MetaLogPosition,
    pub position: MetaLogPosition,
    pub state: Arc<MetaState>,
    /// The keys of the changed rows, or `None` if every row may have changed.
    pub dirty: Option<Vec<MetaKey>>,
}

impl MetaPublisher {
    pub fn watch(&self) -> watch::Receiver<Arc<MetaState>> {
        self.state.subscribe()
    }

    pub fn state(&self) -> Arc<MetaState> {
        self.state.borrow().clone()
    }

    pub fn position(&self) -> MetaLogPosition {
        self.current.lock().position()
    }

    fn publish(&self, current: &KnownMeta) {
        if !Arc::ptr_eq(&self.state.borrow(), &current.state) {
            self.state.send_replace(current.state.clone());
        }
        self.position.send_replace(current.position());
    }

    /// Publishes a whole state at log `index`, unless this node is already that far.
    pub fn load(&self, index: u64, state: Arc<MetaState>) {
        let loaded_position = MetaLogPosition {
            recovery_generation: state.recovery_generation,
            index,
        };

        let mut current = self.current.lock();
        if loaded_position > current.position() {
            current.reset(index, state);
            self.publish(&current);
        }
    }

    /// Publishes the state after the local replica has applied all entries up to `index`, including
    /// `commands`.
    pub fn on_applied(
        &self,
        index: u64,
        commands: Vec<(u64, Arc<MetaCommand>)>,
        state: impl FnOnce() -> Arc<MetaState>,
    ) {
        let mut current = self.current.lock();
        if index <= current.index {
            return;
        }

        let after = current.index;
        let fresh: Vec<_> = commands
            .into_iter()
            .filter(|(index, _)| *index > after)
            .collect();
        if !fresh.is_empty() {
            current.state = state();
        }

        fresh
            .into_iter()
            .for_each(|(index, command)| current.push(index, command));
        current.index = index;
        self.publish(&current);
    }

    /// Applies an update from another node. Returns `None` if it contains nothing new.
    pub fn apply_update(&self, update: MetaUpdate) -> Result<Option<MetaChange>, FeedError> {
        let mut current = self.current.lock();
        let before = current.position();

        let dirty = match update {
            MetaUpdate::Entries { upto, .. } if upto <= current.index => return Ok(None),
            MetaUpdate::Entries { after, .. } if after > current.index => {
                return Err(FeedError::Gap {
                    has: current.index,
                    needs: after,
                });
            }
            MetaUpdate::Entries {
                after: _,
                entries,
                upto,
            } => {
                let mut dirty = Vec::new();
                let fresh: Vec<_> = entries
                    .into_iter()
                    .filter(|(index, _)| *index > before.index)
                    .collect();
                if !fresh.is_empty() {
                    let state = Arc::make_mut(&mut current.state);
                    for (_, command) in &fresh {
                        let (_, changed_keys) = state.apply(command);
                        dirty.extend(changed_keys);
                    }
                }

                fresh
                    .into_iter()
                    .for_each(|(index, command)| current.push(index, command));
                current.index = upto;
                Some(dirty)
            }
            MetaUpdate::Snapshot { index, rows } => {
                let state = MetaState::load(rows);
                let given = state.recovery_generation;
                let seen = before.recovery_generation;
                if given < seen {
                    return Err(FeedError::Generation { given, seen });
                }

                let snapshot_position = MetaLogPosition {
                    recovery_generation: given,
                    index,
                };
                if snapshot_position <= before {
                    return Ok(None);
                }

                current.reset(index, Arc::new(state));
                None
            }
        };

        self.publish(&current);
        Ok(Some(MetaChange {
            before,
            position: current.position(),
            state: current.state.clone(),
            dirty,
        }))
    }

    /// Returns the changes after `after`, as soon as there are any, or an empty update after
    /// `wait`.
    pub async fn wait_for_update(&self, after: MetaLogPosition, wait: Duration) -> MetaUpdate {
        let mut position = self.position.subscribe();
        let next_update = async {
            loop {
                position.mark_unchanged();
                if let Some(update) = self.current.lock().update_after(after) {
                    return update;
                }
                if position.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        };

        let empty_update = MetaUpdate::Entries {
            after: after.index,
            entries: Vec::new(),
            upto: after.index,
        };
        tokio::time::timeout(wait, next_update)
            .await
            .unwrap_or(empty_update)
    }
}

#[cfg(test)]
mod tests;
