//! Messages about the meta log between nodes: the updates by which a node without a replica follows
//! it, and the responses to proposals.

use std::sync::Arc;

use bytes::Bytes;
use callboard_machine::meta::{MetaCommand, MetaRejection, MetaResponse, MetaRow, MetaState};
use callboard_proto::raft;
use callboard_storage::Error;
use callboard_types::{GroupId, NodeId, ReplicaId};

use super::meta::{decode_row, encode_row};
use super::{Invalid, ReadAs, Storable, Stored, ToDisk, corrupt, required};

/// The name of a `MetaUpdate` in errors.
const RECORD_NAME: &str = "meta update";

/// The position that a node has reached in the meta log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct MetaLogPosition {
    /// The generation, which rises when the cluster continues without its majority. The same index
    /// may then name a different entry.
    pub recovery_generation: u64,
    /// The index in the log.
    pub index: u64,
}

/// An update of the meta state, which a node sends to a node that follows it.
#[derive(Debug, Clone, PartialEq)]
pub enum MetaUpdate {
    /// The commands after index `after`, up to `upto`. Entries without a command are left out.
    Entries {
        /// The log index that the follower must have reached.
        after: u64,
        /// Each command with its log index, in ascending order.
        entries: Vec<(u64, Arc<MetaCommand>)>,
        /// The log index that the follower reaches with them, inclusive.
        upto: u64,
    },
    /// The whole state.
    Snapshot {
        /// The log index up to which the rows are applied.
        index: u64,
        /// The rows, in any order.
        rows: Vec<MetaRow>,
    },
}

impl MetaUpdate {
    /// Whether the update has nothing new.
    pub fn is_empty(&self) -> bool {
        matches!(self, MetaUpdate::Entries { after, upto, .. } if after == upto)
    }

    /// Returns the index and the state after an update that begins with the first entry.
    pub fn into_state(self) -> (u64, MetaState) {
        match self {
            MetaUpdate::Entries {
                after: _,
                entries,
                upto,
            } => {
                let mut state = MetaState::default();
                entries
                    .iter()
                    .for_each(|(_, command)| drop(state.apply(command)));
                (upto, state)
            }
            MetaUpdate::Snapshot { index, rows } => (index, MetaState::load(rows)),
        }
    }
}

impl Storable for MetaUpdate {
    fn encode(&self) -> Bytes {
        use raft::meta_update::Update;

        let update = match self {
            MetaUpdate::Entries {
                after,
                entries,
                upto,
            } => Update::Entries(raft::MetaEntries {
                after: *after,
                upto: *upto,
                entries: entries
                    .iter()
                    .map(|(index, command)| raft::MetaEntry {
                        index: *index,
                        command: Some(command.to_disk()),
                    })
                    .collect(),
            }),
            MetaUpdate::Snapshot { index, rows } => {
                let row_to_proto = |row| {
                    let (table, _, row) = encode_row(row);
                    raft::MetaRow {
                        table: table.into(),
                        row,
                    }
                };
                Update::Snapshot(raft::MetaSnapshot {
                    index: *index,
                    rows: rows.iter().map(row_to_proto).collect(),
                })
            }
        };

        raft::MetaUpdate {
            update: Some(update),
        }
        .into_record()
    }

    fn decode(record: &[u8]) -> Result<Self, Error> {
        use raft::meta_update::Update;

        let update = raft::MetaUpdate::from_record(record)?;
        match required("update", update.update).map_err(|reason| corrupt(RECORD_NAME, reason))? {
            Update::Entries(update) => decode_entries(update),
            Update::Snapshot(raft::MetaSnapshot { index, rows }) => {
                let row_from_proto = |row: raft::MetaRow| match u8::try_from(row.table) {
                    Ok(table) => decode_row(table, &row.row),
                    Err(_) => Err(Error::Newer {
                        what: RECORD_NAME,
                        why: format!("table {}", row.table),
                    }),
                };
                Ok(MetaUpdate::Snapshot {
                    index,
                    rows: rows
                        .into_iter()
                        .map(row_from_proto)
                        .collect::<Result<_, _>>()?,
                })
            }
        }
    }
}

/// Decodes the commands of an update, and checks that their indexes ascend within its bounds.
fn decode_entries(update: raft::MetaEntries) -> Result<MetaUpdate, Error> {
    let entry = |entry: raft::MetaEntry| {
        Ok((
            entry.index,
            Arc::new(required("command", entry.command)?.read::<MetaCommand>()?),
        ))
    };
    let entries = update
        .entries
        .into_iter()
        .map(entry)
        .collect::<Result<Vec<_>, Invalid>>();
    let entries = entries.map_err(|reason| corrupt(RECORD_NAME, reason))?;

    let after = update.after;
    let upto = update.upto;
    let indexes = entries.iter().map(|(index, _)| *index);
    let sequence: Vec<u64> = std::iter::once(after).chain(indexes).collect();
    if sequence.windows(2).any(|pair| pair[0] >= pair[1])
        || sequence.last().is_some_and(|last| *last > upto)
    {
        return Err(corrupt(RECORD_NAME, "its indexes are out of order"));
    }

    Ok(MetaUpdate::Entries {
        after,
        entries,
        upto,
    })
}

impl Storable for MetaResponse {
    fn encode(&self) -> Bytes {
        use raft::meta_answer::Answer;

        let response = match self {
            MetaResponse::Done => Answer::Done(raft::Nothing {}),
            MetaResponse::Rejected(rejection) => Answer::Rejected(rejection_to_proto(rejection)),
        };
        raft::MetaAnswer {
            answer: Some(response),
        }
        .into_record()
    }

    fn decode(record: &[u8]) -> Result<Self, Error> {
        use raft::meta_answer::Answer;

        let response = raft::MetaAnswer::from_record(record)?;
        match required("answer", response.answer)
            .map_err(|reason| corrupt("meta answer", reason))?
        {
            Answer::Done(raft::Nothing {}) => Ok(MetaResponse::Done),
            Answer::Rejected(rejection) => rejection_from_proto(rejection)
                .map(MetaResponse::Rejected)
                .map_err(|reason| corrupt("meta answer", reason)),
        }
    }
}

/// Converts a rejection. All kinds share the fields of one message, so `stored` also carries
/// limits.
fn rejection_to_proto(rejection: &MetaRejection) -> raft::MetaRejection {
    use raft::meta_rejection::Kind;

    let with_kind = |kind: Kind| raft::MetaRejection {
        kind: kind.into(),
        ..Default::default()
    };
    let count = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);

    match rejection {
        MetaRejection::AlreadyBootstrapped => with_kind(Kind::AlreadyBootstrapped),
        MetaRejection::NotBootstrapped => with_kind(Kind::NotBootstrapped),
        MetaRejection::InvalidSetting(reason) => raft::MetaRejection {
            text: reason.clone(),
            ..with_kind(Kind::InvalidSetting)
        },
        MetaRejection::UnknownPartition(partition) => {
            let group = GroupId::Partition(*partition).to_u32();
            raft::MetaRejection {
                group,
                ..with_kind(Kind::UnknownPartition)
            }
        }
        MetaRejection::UnknownNode(node) => raft::MetaRejection {
            node: node.0,
            ..with_kind(Kind::UnknownNode)
        },
        MetaRejection::StaleTable { given, stored } => raft::MetaRejection {
            given: *given,
            stored: *stored,
            ..with_kind(Kind::StaleTable)
        },
        MetaRejection::ReplicaCount { given, max } => raft::MetaRejection {
            given: count(*given),
            stored: count(*max),
            ..with_kind(Kind::ReplicaCount)
        },
        MetaRejection::NoVoter => with_kind(Kind::NoVoter),
        MetaRejection::NodeTwice(node) => raft::MetaRejection {
            node: node.0,
            ..with_kind(Kind::NodeTwice)
        },
        MetaRejection::NotStorage(node) => raft::MetaRejection {
            node: node.0,
            ..with_kind(Kind::NotStorage)
        },
        MetaRejection::ReplicaNotFresh { given, next } => raft::MetaRejection {
            given: given.0,
            stored: *next,
            ..with_kind(Kind::ReplicaNotFresh)
        },
        MetaRejection::NodeInUse { node, group } => raft::MetaRejection {
            node: node.0,
            group: group.to_u32(),
            ..with_kind(Kind::NodeInUse)
        },
        MetaRejection::OlderNode(node) => raft::MetaRejection {
            node: node.0,
            ..with_kind(Kind::OlderNode)
        },
        MetaRejection::LastStorage(node) => raft::MetaRejection {
            node: node.0,
            ..with_kind(Kind::LastStorage)
        },
        MetaRejection::NotPlaced {
            group,
            given,
            stored,
        } => raft::MetaRejection {
            group: group.to_u32(),
            given: *given,
            stored: *stored,
            ..with_kind(Kind::NotPlaced)
        },
        MetaRejection::GenerationFalls { given, stored } => raft::MetaRejection {
            given: *given,
            stored: *stored,
            ..with_kind(Kind::GenerationFalls)
        },
        MetaRejection::StaleKeys { given, stored } => raft::MetaRejection {
            given: *given,
            stored: *stored,
            ..with_kind(Kind::StaleKeys)
        },
        MetaRejection::TooMany { what, limit } => raft::MetaRejection {
            text: what.to_string(),
            stored: count(*limit),
            ..with_kind(Kind::TooMany)
        },
        MetaRejection::InvalidName { what, limit } => raft::MetaRejection {
            text: what.to_string(),
            stored: count(*limit),
            ..with_kind(Kind::InvalidName)
        },
    }
}

fn rejection_from_proto(rejection: raft::MetaRejection) -> Result<MetaRejection, Invalid> {
    use raft::meta_rejection::Kind;

    let raft::MetaRejection {
        kind,
        text,
        given,
        stored,
        node,
        group,
    } = rejection;

    let out_of_range = Invalid::OutOfRange {
        what: "rejection",
        value: kind.into(),
    };
    let Ok(kind) = Kind::try_from(kind) else {
        return Err(out_of_range);
    };

    let node = NodeId(node);
    let group = GroupId::from_u32(group);
    let count = |count: u64| usize::try_from(count).unwrap_or(usize::MAX);

    Ok(match kind {
        Kind::Unspecified => return Err(out_of_range),
        Kind::AlreadyBootstrapped => MetaRejection::AlreadyBootstrapped,
        Kind::NotBootstrapped => MetaRejection::NotBootstrapped,
        Kind::InvalidSetting => MetaRejection::InvalidSetting(text),
        Kind::UnknownPartition => match group {
            GroupId::Partition(partition) => MetaRejection::UnknownPartition(partition),
            GroupId::Meta => return Err(Invalid::Missing("partition")),
        },
        Kind::UnknownNode => MetaRejection::UnknownNode(node),
        Kind::StaleTable => MetaRejection::StaleTable { given, stored },
        Kind::ReplicaCount => MetaRejection::ReplicaCount {
            given: count(given),
            max: count(stored),
        },
        Kind::NoVoter => MetaRejection::NoVoter,
        Kind::NodeTwice => MetaRejection::NodeTwice(node),
        Kind::NotStorage => MetaRejection::NotStorage(node),
        Kind::ReplicaNotFresh => MetaRejection::ReplicaNotFresh {
            given: ReplicaId(given),
            next: stored,
        },
        Kind::NodeInUse => MetaRejection::NodeInUse { node, group },
        Kind::OlderNode => MetaRejection::OlderNode(node),
        Kind::LastStorage => MetaRejection::LastStorage(node),
        Kind::NotPlaced => MetaRejection::NotPlaced {
            group,
            given,
            stored,
        },
        Kind::GenerationFalls => MetaRejection::GenerationFalls { given, stored },
        Kind::StaleKeys => MetaRejection::StaleKeys { given, stored },
        Kind::TooMany => MetaRejection::TooMany {
            what: text.into(),
            limit: count(stored),
        },
        Kind::InvalidName => MetaRejection::InvalidName {
            what: text.into(),
            limit: count(stored),
        },
    })
}
