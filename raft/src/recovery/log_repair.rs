//! Repairs a log that has lost its end, although the state has applied the lost entries.
//!
//! A vote is on disk before anything is proposed in its term, and an entry is on disk before it is
//! applied. So if the state is ahead of the log, the disk did not keep what was written to it, or
//! was never asked to sync. If the log has no vote for the term of the state, that vote was lost in
//! the same way. openraft would then campaign in a term that is over. Its new entries would count
//! as older than the applied ones, and it would lead but wait forever for its first entry to be
//! applied.
//!
//! The log's mark, a separate record of its end and vote, restores a lost vote before this runs. So
//! this is for a log whose mark is lost, too.
//!
//! A replica that is the only voter continues from its state: no other replica can have relied on
//! the lost vote. A replica with other voters could vote twice in one term, so it is quarantined:
//! it refuses to start.

use callboard_types::GroupId;
use openraft::storage::{RaftLogReader, RaftLogStorage};

use crate::error::StartError;
use crate::log::log_store::LogStore;
use crate::state::group_state::GroupState;
use crate::type_config::{LogId, Vote, log_term};

/// Writes the vote that the replica must have given, as its state shows. Does nothing if the log
/// has lost nothing.
pub async fn repair(log: &LogStore, state: &GroupState) -> Result<(), StartError> {
    let group = state.group;
    let applied = state.applied();
    let start_error = |error: std::io::Error| StartError::Raft {
        group,
        why: error.to_string(),
    };

    let mut log = log.clone();
    let last = log.get_log_state().await.map_err(start_error)?.last_log_id;
    let is_only_voter = applied
        .membership
        .membership()
        .voter_ids()
        .eq([state.replica]);

    // Term 0 is exempt: the child of a split starts with a state of that term and an empty log, and
    // has lost nothing.
    let is_behind_state = last < applied.last.filter(|applied| log_term(applied) > 0);
    if is_behind_state && is_only_voter {
        log.record_truncated();
        tracing::warn!(
            %group,
            log = format_log_id(last),
            state = format_log_id(applied.last),
            "a log has lost its end, because the disk did not keep what was written to it. The \
             group continues from its stored state; acknowledged writes that are not in that \
             state are lost"
        );
    } else if is_behind_state {
        tracing::warn!(
            %group,
            "a log ends before its stored state. The replica gets later entries from its leader"
        );
    }

    let term = last.max(applied.last).as_ref().map_or(0, log_term);
    let voted_term = log
        .read_vote()
        .await
        .map_err(start_error)?
        .map_or(0, |vote| vote.leader_id.term);
    if voted_term >= term {
        return Ok(());
    }

    if !is_only_voter {
        return Err(StartError::Quarantined(lost_vote_message(
            group, voted_term, term,
        )));
    }
    log.save_vote(&Vote::new(term, state.replica))
        .await
        .map_err(start_error)
}

fn format_log_id(id: Option<LogId>) -> String {
    id.map_or_else(
        || "nothing".to_owned(),
        |id| format!("entry {} of term {}", id.index, log_term(&id)),
    )
}

fn lost_vote_message(group: GroupId, voted: u64, term: u64) -> String {
    format!(
        "the log of {group} has votes up to term {voted}, but its state is of term {term}: the \
         log has lost its end, and the replica could vote twice"
    )
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;

    use callboard_storage::{LogWriter, MemoryDisk, WriterConfig};
    use callboard_types::PartitionId;

    use super::*;
    use crate::log::log_store::{LogMeter, LogShared};
    use crate::log::marked_log::MarkedLog;
    use crate::log::tail::TailBudget;
    use crate::state::group_state::AppliedState;
    use crate::type_config::{GroupMembership, ReplicaMember, StoredMembership, log_id};

    const OWN: u64 = 3;

    fn state(voters: &[u64]) -> GroupState {
        let nodes: BTreeMap<_, _> = voters
            .iter()
            .map(|voter| (*voter, ReplicaMember::default()))
            .collect();
        let config: BTreeSet<_> = voters.iter().copied().collect();
        let membership = GroupMembership::new(vec![config], nodes);
        let membership = StoredMembership::new(
            Some(log_id(1, 0)),
            membership.expect("every voter is known"),
        );
        let applied = AppliedState {
            last: Some(log_id(2, 7)),
            membership,
            ..AppliedState::default()
        };
        GroupState::new(
            GroupId::Partition(PartitionId(0)),
            OWN,
            crate::convert::ReplicaPrefixes::single(1),
            applied,
        )
    }

    /// Opens an empty log, in which `vote` has been saved, for a state of term 2.
    async fn log(vote: Option<Vote>, state: &Arc<GroupState>) -> LogStore {
        let db = Arc::new(MarkedLog::open(&MemoryDisk::new().open(), &BTreeSet::new()).unwrap());
        let writer = LogWriter::start(db.clone(), WriterConfig::default()).unwrap();
        let (budget, meter) = (Arc::new(TailBudget::new(0)), Arc::new(LogMeter::new(1)));
        let mut log = LogStore::open(
            LogShared {
                db,
                writer,
                budget,
                meter,
            },
            state.clone(),
        )
        .unwrap();
        if let Some(vote) = vote {
            log.save_vote(&vote).await.unwrap();
        }
        log
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_only_voter_restores_the_lost_vote_that_its_state_proves() {
        let state = Arc::new(state(&[OWN]));
        for (saved, expected) in [
            (None, Vote::new(2, OWN)),
            (Some(Vote::new_committed(1, OWN)), Vote::new(2, OWN)),
            (Some(Vote::new(2, OWN)), Vote::new(2, OWN)),
            (Some(Vote::new(5, OWN)), Vote::new(5, OWN)),
        ] {
            let mut log = log(saved, &state).await;
            repair(&log, &state).await.unwrap();
            assert_eq!(log.read_vote().await.unwrap(), Some(expected), "{saved:?}");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_replica_with_other_voters_that_lost_a_vote_is_quarantined() {
        for voters in [&[OWN, 4, 5][..], &[4]] {
            let state = Arc::new(state(voters));
            let refused = repair(&log(Some(Vote::new(1, OWN)), &state).await, &state).await;
            assert!(
                matches!(refused, Err(StartError::Quarantined(_))),
                "{voters:?}: {refused:?}"
            );
            repair(&log(Some(Vote::new(2, 4)), &state).await, &state)
                .await
                .unwrap();
        }
    }
}
