//! Makes one replica the whole group, because the others are lost for good.
//!
//! Before Raft starts, a membership with only this replica is written at the end of its log, with a
//! term above all that it has seen. All entries before it then become committed, even those that
//! were not committed before. Entries that had not reached it are lost, which is why only an
//! operator may ask for this.
//!
//! Former members cannot elect a leader against it: they have no majority left, and this replica
//! gives them no vote because their log is older. Doing this again after a crash only adds another
//! such entry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use callboard_storage::{LogEntry, LogWrite};
use callboard_types::ReplicaId;
use openraft::storage::{RaftLogReader, RaftLogStorage};

use crate::convert::Storable;
use crate::error::StartError;
use crate::log::log_store::{LogShared, LogStore};
use crate::state::group_state::GroupState;
use crate::type_config::{
    EntryPayload, GroupMembership, RaftEntry, ReplicaMember, Vote, log_id, log_term,
};

/// Makes the replica of `state` the whole group. Nothing else may use its log.
pub async fn make_only_voter(
    shared: &LogShared,
    state: Arc<GroupState>,
    member: ReplicaMember,
) -> Result<(), StartError> {
    let group = state.group;
    let replica = state.replica;
    let start_error = |why: String| StartError::Raft { group, why };
    let applied = state.applied().last;

    let mut log = LogStore::open(shared.clone(), state)?;
    if let Some(lost) = log.lost_end() {
        tracing::warn!(
            %group,
            had = lost.index,
            "the log has lost its end: the group continues without those entries"
        );
        log.record_truncated();
    }

    let stored = log
        .get_log_state()
        .await
        .map_err(|error| start_error(error.to_string()))?
        .last_log_id;
    if stored < applied
        && let Some(applied) = applied
    {
        // The log has lost its end, but the state has those entries: the log continues after them.
        let purge = LogWrite::Purge {
            up_to: applied.index,
            marker: applied.encode(),
        };
        shared.writer.write(group, purge).await?;
    }

    let last = stored.max(applied);
    let last_vote = log
        .read_vote()
        .await
        .map_err(|error| start_error(error.to_string()))?;
    let term = last_vote
        .map_or(0, |vote| vote.leader_id.term)
        .max(last.as_ref().map_or(0, log_term))
        + 1;

    let membership = GroupMembership::new(
        vec![BTreeSet::from([replica])],
        BTreeMap::from([(replica, member)]),
    );
    let membership = membership.map_err(|error| start_error(error.to_string()))?;
    let id = log_id(term, last.map_or(0, |last| last.index + 1));
    let entry = RaftEntry {
        log_id: id,
        payload: EntryPayload::Membership(membership),
    };

    // The vote comes first: a log never has an entry of a term without a vote for that term.
    log.save_vote(&Vote::new(term, replica))
        .await
        .map_err(|error| start_error(error.to_string()))?;
    let entries = vec![LogEntry {
        index: id.index,
        bytes: entry.encode(),
    }];
    shared
        .writer
        .write(group, LogWrite::Append { entries })
        .await?;

    tracing::warn!(
        %group,
        replica = %ReplicaId(replica),
        index = id.index,
        "the replica is now the only member of its group"
    );
    Ok(())
}
