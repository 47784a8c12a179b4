//! The directory of workers, deltas of histories, and limits across nodes.

use callboard_proto::taskhub::{HistoryEvent, WorkflowRequest};
use callboard_types::{NodeId, Timestamp};
use proptest::prelude::*;

use super::*;

fn next(
    before: &WorkerDirectory,
    node_start: u64,
    streams: &[u64],
    micros: i64,
) -> WorkerDirectory {
    let streams = streams.iter().map(|stream| (*stream, true)).collect();
    let offer = WorkerOffer {
        namespace: "default".into(),
        app: "shop".into(),
        streams,
        ..WorkerOffer::default()
    };
    before.next(
        [(NodeId(1), (node_start, offer))].into(),
        Timestamp::from_micros(micros),
    )
}

#[test]
fn each_new_stream_is_noticed_also_that_of_a_restarted_node() {
    let first = next(&WorkerDirectory::default(), 1, &[1, 2], 0);
    assert!(first.has_workers("default", "shop") && !first.has_workers("other", "shop"));
    for (node_start, streams, is_same) in
        [(1, [1, 2], true), (1, [1, 3], false), (2, [1, 2], false)]
    {
        let second = next(&first, node_start, &streams, 0);
        assert_eq!(second == first, is_same);
        assert_eq!(
            second.loss_mark(NodeId(1)) == first.loss_mark(NodeId(1)),
            node_start == 1
        );
    }
}

#[test]
fn an_app_is_absent_since_its_last_stream_has_ended() {
    let present = next(&WorkerDirectory::default(), 1, &[1], 0);
    let absent = next(&present, 1, &[], 5).next([].into(), Timestamp::from_micros(9));
    assert_eq!(
        absent.absent_since("default", "shop"),
        Some(Timestamp::from_micros(5))
    );
    assert_eq!(
        next(&absent, 2, &[1], 10).absent_since("default", "shop"),
        None
    );
}

#[test]
fn a_change_of_workers_is_a_deployment_but_the_first_worker_only_for_older_instances() {
    let minute = |count: i64| Timestamp::from_secs(60 * count);
    let connect = |before: &WorkerDirectory, streams: &[u64], connected, now| {
        let offer = WorkerOffer {
            namespace: "default".into(),
            app: "shop".into(),
            streams: streams.iter().map(|stream| (*stream, true)).collect(),
            last_connected: minute(connected).0,
            ..WorkerOffer::default()
        };
        before.next([(NodeId(1), (1, offer))].into(), minute(now))
    };
    let deployed = |directory: &WorkerDirectory, created| {
        directory.last_deployment("default", "shop", minute(created))
    };

    let first = connect(&WorkerDirectory::default(), &[1], 10, 10);
    assert_eq!(deployed(&first, 11), None);
    assert_eq!(deployed(&first, 9), Some(minute(10)));

    let grown = connect(&first, &[1, 2], 20, 20);
    assert_eq!(deployed(&grown, 21), Some(minute(20)));
    assert_eq!(
        deployed(&connect(&grown, &[1, 2], 20, 25), 21),
        Some(minute(20))
    );

    let shrunk = connect(&grown, &[1], 20, 30);
    assert_eq!(deployed(&shrunk, 31), Some(minute(30)));

    // A node that has just started cannot know that.
    let restarted = connect(&WorkerDirectory::default(), &[1], 10, 32);
    assert_eq!(deployed(&restarted, 31), Some(minute(32)));
}

#[test]
fn only_the_stream_that_has_the_same_history_gets_a_delta() {
    let worker = |node_start, stream| WorkerAddress {
        node: NodeId(1),
        node_start,
        stream,
    };
    let turn = |execution: &str, times: &[i64]| {
        let at = |seconds| Some(callboard_proto::Timestamp { seconds, nanos: 0 });
        let past_events = times
            .iter()
            .map(|time| HistoryEvent {
                timestamp: at(*time),
                ..Default::default()
            })
            .collect();
        WorkflowRequest {
            execution_id: Some(execution.into()),
            past_events,
            ..Default::default()
        }
    };
    for (to, request, known) in [
        (worker(1, 1), turn("a", &[1, 2, 3]), 2),
        (worker(1, 2), turn("a", &[1, 2, 3]), 0),
        (worker(2, 1), turn("a", &[1, 2, 3]), 0),
        (worker(1, 1), turn("b", &[1, 2, 3]), 0),
        // After the restore of an older backup.
        (worker(1, 1), turn("a", &[1]), 0),
        (worker(1, 1), turn("a", &[1, 7, 8]), 0),
    ] {
        let mut histories = WarmHistories::default();
        histories.record(worker(1, 1), &turn("a", &[1, 2]));
        assert_eq!(histories.cached_event_count(to, &request), known);
        assert_eq!(
            WarmHistories::delta(&request, known).past_events,
            request.past_events[known..]
        );
    }
}

proptest! {
    /// Each step lets one of six items draw, ask the next of three nodes, begin, or end.
    #[test]
    fn a_limit_holds_in_any_order_of_questions(limit in 1..3_usize, steps in prop::collection::vec(0..6_usize, 400)) {
        let class = LimitClass(WorkKind::Activity, LimitScope::App);
        let mut nodes: [ConcurrencyLedger; 3] = Default::default();
        let mut items: [Option<(LimitTicket, Vec<usize>)>; 6] = Default::default();
        let mut running = std::collections::BTreeSet::new();
        let mut ended = 0;
        for item in steps {
            let home = item % 3;
            match &mut items[item] {
                None => items[item] = Some((nodes[home].draw(&class, NodeId(home as u64)), Vec::new())),
                Some((ticket, _)) if running.remove(&item) => {
                    nodes[home].leave(&class, *ticket);
                    items[item] = None;
                    ended += 1;
                }
                Some((ticket, counts)) if counts.len() < 3 => counts.push(nodes[counts.len()].count_ahead(&class, *ticket)),
                Some((ticket, counts)) => {
                    if counts.drain(..).sum::<usize>() < limit {
                        nodes[home].begin(&class, *ticket);
                        running.insert(item);
                    }
                }
            }
            prop_assert!(running.len() <= limit);
        }
        prop_assert!(ended > 0);
    }
}
