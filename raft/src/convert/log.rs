//! Protobuf conversions for Raft's own records: entries, log ids, votes and memberships.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use callboard_machine::meta::MetaCommand;
use callboard_machine::partition::PartitionCommand;
use callboard_machine::registry::RegistryCommand;
use callboard_proto::disk;
use callboard_storage::Error;
use callboard_types::NodeId;
use prost::Message;

use super::{FromDisk, Invalid, ReadAs, Storable, ToDisk, required, stores};
use crate::type_config::{
    EntryPayload, GroupMembership, LeaderId, LogId, LogProposal, RaftEntry, ReplicaMember,
    StoredMembership, Vote, log_id, log_term,
};

stores! {
    RaftEntry => LogEntry,
    LogId => LogId,
    Vote => Vote,
    StoredMembership => StoredMembership,
}

/// The first field of [`disk::LogEntry`]. Decoding an entry as this message skips its other fields
/// without copying them.
#[derive(Clone, PartialEq, Message)]
struct EntryHead {
    #[prost(message, optional, tag = "1")]
    id: Option<disk::LogId>,
}

/// Decodes only the id of a stored entry. The cost does not depend on the size of the entry.
pub fn entry_id(record: &[u8]) -> Result<LogId, Error> {
    const VERSION: u8 = 1;
    let head = record
        .strip_prefix(&[VERSION])
        .and_then(|body| <EntryHead as Message>::decode(body).ok());

    match head.and_then(|head| head.id) {
        Some(id) => Ok(log_id(id.term, id.index)),
        // The record has a different version or is invalid. The full decoder handles both cases.
        None => <RaftEntry as Storable>::decode(record).map(|entry| entry.log_id),
    }
}

impl ToDisk<disk::LogId> for LogId {
    fn to_disk(&self) -> disk::LogId {
        disk::LogId {
            term: log_term(self),
            index: self.index,
        }
    }
}

impl FromDisk<disk::LogId> for LogId {
    fn from_disk(id: disk::LogId) -> Result<Self, Invalid> {
        Ok(log_id(id.term, id.index))
    }
}

impl ToDisk<disk::Vote> for Vote {
    fn to_disk(&self) -> disk::Vote {
        disk::Vote {
            term: self.leader_id.term,
            voted_for: self.leader_id.voted_for,
            committed: self.committed,
        }
    }
}

impl FromDisk<disk::Vote> for Vote {
    fn from_disk(vote: disk::Vote) -> Result<Self, Invalid> {
        let leader_id = LeaderId {
            term: vote.term,
            voted_for: vote.voted_for,
        };
        Ok(Vote {
            leader_id,
            committed: vote.committed,
        })
    }
}

impl ToDisk<disk::Membership> for GroupMembership {
    fn to_disk(&self) -> disk::Membership {
        let sets = self.get_joint_config().iter();
        let members = self.nodes().map(|(replica, member)| disk::Member {
            replica: *replica,
            node: member.node.0,
            address: member.address.clone(),
        });

        disk::Membership {
            voters: sets
                .map(|set| disk::VoterSet {
                    replicas: set.iter().copied().collect(),
                })
                .collect(),
            members: members.collect(),
        }
    }
}

impl FromDisk<disk::Membership> for GroupMembership {
    fn from_disk(membership: disk::Membership) -> Result<Self, Invalid> {
        let voters: Vec<BTreeSet<u64>> = membership
            .voters
            .into_iter()
            .map(|set| set.replicas.into_iter().collect())
            .collect();
        let members: BTreeMap<u64, ReplicaMember> = membership
            .members
            .into_iter()
            .map(|member| {
                (
                    member.replica,
                    ReplicaMember {
                        node: NodeId(member.node),
                        address: member.address,
                    },
                )
            })
            .collect();

        // Before it is initialised, a group has no membership at all.
        if voters.is_empty() && members.is_empty() {
            return Ok(GroupMembership::default());
        }
        GroupMembership::new(voters, members)
            .map_err(|error| Invalid::Inconsistent(error.to_string()))
    }
}

impl ToDisk<disk::StoredMembership> for StoredMembership {
    fn to_disk(&self) -> disk::StoredMembership {
        disk::StoredMembership {
            log_id: self.log_id().as_ref().map(LogId::to_disk),
            membership: Some(self.membership().to_disk()),
        }
    }
}

impl FromDisk<disk::StoredMembership> for StoredMembership {
    fn from_disk(stored: disk::StoredMembership) -> Result<Self, Invalid> {
        let log_id = stored.log_id.map(LogId::from_disk).transpose()?;
        Ok(StoredMembership::new(
            log_id,
            required("membership", stored.membership)?.read()?,
        ))
    }
}

impl ToDisk<disk::LogEntry> for RaftEntry {
    fn to_disk(&self) -> disk::LogEntry {
        use disk::log_entry::Payload as Stored;

        let payload = match &self.payload {
            EntryPayload::Blank => Stored::Blank(disk::Blank {}),
            EntryPayload::Membership(membership) => Stored::Membership(membership.to_disk()),
            EntryPayload::Normal(LogProposal::Partition(command)) => {
                Stored::Partition(command.to_disk())
            }
            EntryPayload::Normal(LogProposal::Meta(command)) => Stored::Meta(command.to_disk()),
            EntryPayload::Normal(LogProposal::Registry(command)) => {
                Stored::Registry(command.to_disk())
            }
        };

        disk::LogEntry {
            id: Some(self.log_id.to_disk()),
            payload: Some(payload),
        }
    }
}

impl FromDisk<disk::LogEntry> for RaftEntry {
    fn from_disk(entry: disk::LogEntry) -> Result<Self, Invalid> {
        use disk::log_entry::Payload as Stored;

        let log_id = required("id", entry.id)?.read()?;
        let payload = match required("payload", entry.payload)? {
            Stored::Blank(disk::Blank {}) => EntryPayload::Blank,
            Stored::Membership(membership) => EntryPayload::Membership(membership.read()?),
            Stored::Partition(command) => EntryPayload::Normal(LogProposal::Partition(Arc::new(
                PartitionCommand::from_disk(command)?,
            ))),
            Stored::Meta(command) => EntryPayload::Normal(LogProposal::Meta(Arc::new(
                MetaCommand::from_disk(command)?,
            ))),
            Stored::Registry(command) => EntryPayload::Normal(LogProposal::Registry(Arc::new(
                RegistryCommand::from_disk(command)?,
            ))),
        };

        Ok(RaftEntry { log_id, payload })
    }
}
