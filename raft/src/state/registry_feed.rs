//! The most recent changes of the service registry, for the nodes that follow it.
//!
//! Every node keeps the registry's rows in memory, and follows a replica: its own, or one on
//! another node. It gets the commands after its position as long as they are kept here, and else a
//! copy of all rows.
//!
//! Invariant: the feed has every command after `from` that changed rows of followers, and none
//! after `index`.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use callboard_machine::registry::{RegistryCommand, RowWrite, is_large};
use parking_lot::Mutex;
use tokio::sync::watch;

/// The memory limit for the commands that are kept for followers, in bytes: about 7,000
/// registrations of instances.
const TAIL_BYTES: usize = 8 << 20;
/// The memory that a write uses besides its key and value.
const WRITE_OVERHEAD: usize = 200;

/// A bounded buffer of the registry's most recent commands, from which followers catch up.
#[derive(Default)]
pub struct RegistryFeed {
    tail: Mutex<RegistryTail>,
    /// The index of the last entry that the local replica has applied.
    index: watch::Sender<u64>,
}

#[derive(Default)]
struct RegistryTail {
    commands: VecDeque<(u64, Arc<RegistryCommand>)>,
    bytes: usize,
    /// The log index after which the kept commands begin.
    from: u64,
    /// The last applied log index.
    index: u64,
}

/// Commands with their log indexes.
type FeedCommands = Vec<(u64, Arc<RegistryCommand>)>;

impl RegistryFeed {
    /// Watches the local replica's applied index.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.index.subscribe()
    }

    /// Clears the feed after the rows at log `index` were loaded from disk or from a snapshot.
    pub fn reset(&self, index: u64) {
        *self.tail.lock() = RegistryTail {
            from: index,
            index,
            ..RegistryTail::default()
        };
        self.index.send_replace(index);
    }

    /// Appends the `commands` that changed rows, after all entries up to `index` have been applied.
    pub fn on_applied(&self, index: u64, commands: FeedCommands) {
        {
            let mut tail = self.tail.lock();
            for (index, command) in commands {
                let command = for_followers(&command);
                if command.writes.is_empty() {
                    continue;
                }
                tail.bytes += memory_bytes(&command);
                tail.commands.push_back((index, Arc::new(command)));
            }

            while tail.bytes > TAIL_BYTES {
                let Some((index, command)) = tail.commands.pop_front() else {
                    break;
                };
                tail.bytes -= memory_bytes(&command);
                tail.from = index;
            }
            tail.index = index;
        }
        self.index.send_replace(index);
    }

    /// Returns about `limit` bytes of the commands after log index `after`, and the index that they
    /// reach.
    ///
    /// Returns `None` if some of them have been evicted, or if `after` is ahead of this replica.
    pub fn commands_after(&self, after: u64, limit: usize) -> Option<(FeedCommands, u64)> {
        let tail = self.tail.lock();
        if after < tail.from || after > tail.index {
            return None;
        }

        let first = tail.commands.partition_point(|(index, _)| *index <= after);
        // The command that reaches the limit is still included.
        let mut bytes = 0;
        let fits = |(_, command): &&(u64, Arc<RegistryCommand>)| {
            let fits = bytes < limit;
            bytes += payload_bytes(command);
            fits
        };
        let commands: FeedCommands = tail
            .commands
            .range(first..)
            .take_while(fits)
            .cloned()
            .collect();

        let reaches_end = first + commands.len() == tail.commands.len();
        let upto = if reaches_end {
            tail.index
        } else {
            commands.last().map_or(after, |(index, _)| *index)
        };
        Some((commands, upto))
    }
}

/// Returns the part of a command that followers need: its writes, without those of large rows,
/// which only replicas store. The bytes are copied, because a slice would keep the whole request in
/// memory.
fn for_followers(command: &RegistryCommand) -> RegistryCommand {
    let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
    let writes = command.writes.iter().filter_map(|write| match write {
        RowWrite::Put { key, .. } | RowWrite::Delete { key } if is_large(key) => None,
        RowWrite::DeleteBelow { prefix } if is_large(prefix) => None,
        RowWrite::Put { key, value } => Some(RowWrite::Put {
            key: copy(key),
            value: copy(value),
        }),
        RowWrite::Delete { key } => Some(RowWrite::Delete { key: copy(key) }),
        RowWrite::DeleteBelow { prefix } => Some(RowWrite::DeleteBelow {
            prefix: copy(prefix),
        }),
    });

    RegistryCommand {
        id: command.id,
        checks: Vec::new(),
        writes: writes.collect(),
        response: Bytes::new(),
    }
}

fn memory_bytes(command: &RegistryCommand) -> usize {
    payload_bytes(command) + command.writes.len() * WRITE_OVERHEAD
}

fn payload_bytes(command: &RegistryCommand) -> usize {
    let write_bytes = |write: &RowWrite| match write {
        RowWrite::Put { key, value } => key.len() + value.len(),
        RowWrite::Delete { key } => key.len(),
        RowWrite::DeleteBelow { prefix } => prefix.len(),
    };
    command.writes.iter().map(write_bytes).sum()
}

#[cfg(test)]
mod tests {
    use callboard_machine::registry::LARGE_ROWS_FIRST_BYTE;

    use super::*;

    fn command(bytes: usize) -> Arc<RegistryCommand> {
        let put = RowWrite::Put {
            key: Bytes::new(),
            value: vec![0; bytes].into(),
        };
        Arc::new(RegistryCommand {
            id: 0,
            checks: Vec::new(),
            writes: vec![put],
            response: Bytes::new(),
        })
    }

    fn indexes(feed: &RegistryFeed, after: u64, limit: usize) -> Option<(Vec<u64>, u64)> {
        let (commands, upto) = feed.commands_after(after, limit)?;
        Some((commands.into_iter().map(|(index, _)| index).collect(), upto))
    }

    #[test]
    fn a_follower_gets_what_it_lacks_in_parts() {
        let feed = RegistryFeed::default();
        feed.reset(10);
        feed.on_applied(
            14,
            vec![(11, command(6)), (13, command(6)), (14, command(6))],
        );
        feed.on_applied(20, vec![]);
        assert_eq!(indexes(&feed, 10, 10), Some((vec![11, 13], 13)));
        assert_eq!(indexes(&feed, 13, 10), Some((vec![14], 20)));
        assert_eq!(indexes(&feed, 20, 10), Some((vec![], 20)));
        assert_eq!(indexes(&feed, 9, 10), None);
        assert_eq!(indexes(&feed, 21, 10), None);
    }

    #[test]
    fn old_commands_are_dropped_by_their_bytes() {
        let feed = RegistryFeed::default();
        feed.on_applied(
            3,
            vec![
                (1, command(TAIL_BYTES / 2)),
                (2, command(TAIL_BYTES / 2)),
                (3, command(1)),
            ],
        );
        assert_eq!(indexes(&feed, 0, 1), None);
        assert_eq!(indexes(&feed, 1, usize::MAX), Some((vec![2, 3], 3)));
    }

    #[test]
    fn large_rows_are_left_out() {
        let feed = RegistryFeed::default();
        feed.reset(0);
        let put = |key: &[u8]| RowWrite::Put {
            key: Bytes::copy_from_slice(key),
            value: Bytes::from_static(b"value"),
        };
        let writes = |keys: &[&[u8]]| {
            let writes = keys.iter().map(|key| put(key)).collect();
            Arc::new(RegistryCommand {
                id: 0,
                checks: Vec::new(),
                writes,
                response: Bytes::new(),
            })
        };
        feed.on_applied(
            2,
            vec![
                (1, writes(&[&[LARGE_ROWS_FIRST_BYTE, 1]])),
                (2, writes(&[&[LARGE_ROWS_FIRST_BYTE, 1], &[1, 2]])),
            ],
        );
        let (commands, upto) = feed.commands_after(0, 100).unwrap();
        assert_eq!(
            (commands.len(), &*commands[0].1.writes, upto),
            (1, [put(&[1, 2])].as_slice(), 2)
        );
    }
}
