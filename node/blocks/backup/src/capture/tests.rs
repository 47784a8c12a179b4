//! The coordinator, with nodes that respond as a test tells them. Node `n` leads partition `n`.

use bytes::Bytes;
use callboard_machine::meta::{ClusterSettings, PartitionRecord, ReplicaPlacement};
use callboard_network::peer::Kind;
use callboard_types::{ClusterId, ReplicaId};
use futures_util::future::BoxFuture;
use prost::Message;

use super::*;

struct ScriptedCaptureNodes<F>(F);

impl<F> NodeClient for ScriptedCaptureNodes<F>
where
    F: Fn(u32, Bytes) -> Result<Vec<u8>, LinkError> + Send + Sync + 'static,
{
    fn send(
        &self,
        to: NodeId,
        _: Kind,
        body: Bytes,
        _: Duration,
    ) -> BoxFuture<'_, Result<Bytes, LinkError>> {
        Box::pin(std::future::ready(
            (self.0)(to.0 as u32, body).map(Bytes::from),
        ))
    }
}

fn source(
    response: impl Fn(u32, Bytes) -> Result<Vec<u8>, LinkError> + Send + Sync + 'static,
) -> ClusterSource {
    let placed = |node: u64| ReplicaPlacement {
        node: NodeId(node),
        replica: ReplicaId(node),
        learner: false,
    };
    let row = PartitionRecord {
        replicas: vec![placed(0), placed(1)],
        ..PartitionRecord::default()
    };
    let settings = ClusterSettings {
        name: "default".to_owned(),
        partitions: 2,
        replicas: 1,
        target_partitions: 0,
        auto_split: true,
        hash_version: 1,
        ring_version: 1,
        host_lease_ms: 600,
        max_clock_offset_ms: 1_000,
        ephemeral: false,
    };
    let partitions = BTreeMap::from([(PartitionId(0), row.clone()), (PartitionId(1), row)]);
    let cluster = Some(ClusterId(1));
    let state = MetaState {
        cluster,
        settings: Some(settings),
        partitions,
        ..MetaState::default()
    };
    ClusterSource {
        links: Arc::new(ScriptedCaptureNodes(response)),
        meta: watch::channel(Arc::new(state)).1,
        view: watch::channel(Arc::default()).1,
        generation: 0,
        leaders: Arc::default(),
        forwarded: Arc::default(),
    }
}

fn lost() -> LinkError {
    LinkError::Lost("the link has ended".to_owned())
}

/// Makes a cut in which node 1 does not respond in one phase. Returns its ends, and how often node
/// 0 was held.
async fn cut_without(silent: wire::CutPhase) -> (Option<Vec<u64>>, usize) {
    let steps = Arc::new(Mutex::new(Vec::new()));
    let seen = steps.clone();
    let source = source(move |node, body| {
        let phase = wire::CutStep::decode(body).unwrap().phase();
        seen.lock().push((node, phase));
        let index = if phase == wire::CutPhase::Release {
            20 + u64::from(node)
        } else {
            10
        };
        let marks = wire::CutMarks {
            marks: vec![wire::CutMark {
                partition: node,
                term: 3,
                index,
                ..Default::default()
            }],
            ..Default::default()
        };
        if (node, phase) == (1, silent) {
            Err(lost())
        } else {
            Ok(marks.encode_to_vec())
        }
    });
    let ends: Option<Vec<u64>> = source
        .cut()
        .await
        .ok()
        .map(|cut| cut.ends.into_values().collect());
    let count = |phase: wire::CutPhase| {
        steps
            .lock()
            .iter()
            .filter(|step| **step == (0, phase))
            .count()
    };
    assert_eq!(count(wire::CutPhase::Hold), count(wire::CutPhase::Release));
    (ends, count(wire::CutPhase::Hold))
}

#[tokio::test]
async fn a_cut_without_the_child_of_a_split_is_void() {
    // The table does not have the child yet, and neither leader names it.
    let source = source(|node, _| {
        let mark = wire::CutMark {
            partition: node,
            term: 3,
            index: 10,
            modulus: (node == 0).then_some(4),
            forked_at: None,
        };
        Ok(wire::CutMarks {
            marks: vec![mark],
            ..Default::default()
        }
        .encode_to_vec())
    });
    assert!(source.cut().await.is_err());
}

#[tokio::test]
async fn a_cut_needs_each_answer_of_each_leader_and_a_dead_one_costs_no_hold() {
    assert_eq!(
        cut_without(wire::CutPhase::Unspecified).await,
        (Some(vec![20, 21]), 1)
    );
    assert_eq!(cut_without(wire::CutPhase::Prepare).await, (None, 0));
    assert_eq!(
        cut_without(wire::CutPhase::Hold).await,
        (None, HOLD_LIMITS.len())
    );
    assert_eq!(
        cut_without(wire::CutPhase::Release).await,
        (None, HOLD_LIMITS.len())
    );
}

#[tokio::test]
async fn a_cut_has_the_highest_revision_and_is_refused_if_one_leader_is_restoring() {
    let with_restore_at = |held: Option<u32>| {
        source(move |node, _| {
            let marks = vec![wire::CutMark {
                partition: node,
                term: 3,
                index: 10,
                ..Default::default()
            }];
            let highest_revision = 500 - u64::from(node);
            Ok(wire::CutMarks {
                marks,
                highest_revision,
                is_restoring: held == Some(node),
            }
            .encode_to_vec())
        })
    };
    assert_eq!(
        with_restore_at(None)
            .cut()
            .await
            .ok()
            .map(|cut| cut.highest),
        Some(500)
    );
    assert!(matches!(
        with_restore_at(Some(1)).cut().await,
        Err(SourceError::Refused(_))
    ));
}

#[tokio::test]
async fn changes_are_lost_only_if_no_node_that_is_up_may_have_them() {
    let upto = |reached: u64| -> Result<Vec<u8>, LinkError> {
        Ok(wire::BackupCommands {
            commands: Vec::new(),
            reached,
            is_behind: false,
        }
        .encode_to_vec())
    };
    let refused = || {
        Err(LinkError::Refused {
            text: "the node is busy".to_owned(),
            error: None,
        })
    };
    // `Err(true)`: the changes are lost.
    for (responses, wanted) in [
        ([upto(5), upto(8)], Ok(8)),
        ([Err(lost()), upto(9)], Ok(9)),
        ([upto(5), Err(lost())], Err(false)),
        ([upto(5), refused()], Err(false)),
        ([refused(), upto(5)], Err(false)),
        ([upto(5), upto(5)], Err(true)),
    ] {
        let source = source(move |node, _| responses[node as usize].clone());
        let history = source.history(&source.state());
        let mut range = ChangeRange {
            history,
            log: 0,
            after: 5,
            until: 9,
            has_secrets: false,
        };
        let found = source.changes(&range).await;
        assert_eq!(
            found
                .map(|page| page.reached)
                .map_err(|error| error == SourceError::ChangesLost),
            wanted
        );
        range.history.push('1');
        assert_eq!(
            source.changes(&range).await.err(),
            Some(SourceError::ChangesLost)
        );
    }
}
