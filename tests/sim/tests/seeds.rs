//! Runs the seeds from 1 on. `CALLBOARD_SIM_SEEDS` sets how many and `CALLBOARD_SIM_FROM` the first
//! one. `CALLBOARD_SIM_SEED` replays one and prints its log, by the filter in `CALLBOARD_LOG`.

use std::time::{Duration, Instant};

use callboard_sim::seeds::{self, CLOSED_PORTS, EVENTS, GATEWAYS, LONG_TURNS, SPLITS, WORKFLOWS};

/// The test that runs a seed when it is in a process of its own.
const CHILD: &str = "all_promises_hold_for_every_seed";
const LOG: &str = "info,openraft=off,chitchat=off";
/// Without a number, this many seeds run in any case, and more until the time is over.
const FEWEST: u64 = 32;
const TIME: Duration = Duration::from_secs(60);
/// The runs with events, if no number is given. Otherwise they are a quarter of that number.
const WITH_EVENTS: u64 = 6;
/// The same for the runs with splits.
const WITH_SPLITS: u64 = 8;
/// And for the runs with workflows.
const WITH_WORKFLOWS: u64 = 4;
/// And for the runs with long turns.
const WITH_LONG_TURNS: u64 = 8;
/// And for the runs with a few gateways.
const WITH_GATEWAYS: u64 = 3;

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable)
        .ok()
        .map(|text| text.parse().expect("a number"))
}

fn expect_no_failure(seeds: impl Iterator<Item = u64> + Send) {
    let (count, failures) = seeds::run_all(CHILD, seeds);
    println!("{count} seeds");
    assert!(
        failures.is_empty(),
        "{} of {count} seeds failed; the first:\n{}",
        failures.len(),
        failures[0]
    );
}

#[test]
fn all_promises_hold_for_every_seed() {
    seeds::run_if_child();
    if let Some(seed) = number("CALLBOARD_SIM_SEED") {
        let (result, log) = seeds::run(
            CHILD,
            seed,
            &std::env::var("CALLBOARD_LOG").unwrap_or_else(|_| LOG.to_owned()),
        );
        println!("{log}");
        return println!("{}", result.unwrap_or_else(|failure| panic!("{failure}")));
    }
    let (first, count, began) = (
        number("CALLBOARD_SIM_FROM").unwrap_or(1),
        number("CALLBOARD_SIM_SEEDS"),
        Instant::now(),
    );
    let is_wanted = |done: u64| {
        count.map_or_else(
            || done < FEWEST || began.elapsed() < TIME,
            |count| done < count,
        )
    };
    expect_no_failure((first..).take_while(|seed| is_wanted(seed - first)));
}

#[test]
fn events_come_in_order_and_change_an_actor_once_in_the_same_scenarios() {
    let first = EVENTS + number("CALLBOARD_SIM_FROM").unwrap_or(1);
    let count = number("CALLBOARD_SIM_SEEDS").map_or(WITH_EVENTS, |count| count.div_ceil(4));
    expect_no_failure(first..first + count);
}

#[test]
fn the_same_promises_hold_while_partitions_split() {
    let first = SPLITS + number("CALLBOARD_SIM_FROM").unwrap_or(1);
    let count = number("CALLBOARD_SIM_SEEDS").map_or(WITH_SPLITS, |count| count.div_ceil(4));
    expect_no_failure(first..first + count);
}

#[test]
fn workflows_end_with_the_right_output_in_the_same_scenarios() {
    let first = WORKFLOWS + number("CALLBOARD_SIM_FROM").unwrap_or(1);
    let count = number("CALLBOARD_SIM_SEEDS").map_or(WITH_WORKFLOWS, |count| count.div_ceil(4));
    expect_no_failure(first..first + count);
}

#[test]
fn long_and_nested_turns_outlive_planned_moves_and_no_crash_repeats_them() {
    let first = LONG_TURNS + number("CALLBOARD_SIM_FROM").unwrap_or(1);
    let count = number("CALLBOARD_SIM_SEEDS").map_or(WITH_LONG_TURNS, |count| count.div_ceil(4));
    expect_no_failure(first..first + count);
}

/// These seeds combine restarts during splits with a delay of 75 ms, at which the child is elected
/// after the stopping node has begun its hand-over.
#[test]
fn a_node_that_stops_during_a_split_hands_over_the_child() {
    expect_no_failure([36, 124, 212, 300].into_iter().map(|run| LONG_TURNS + run));
}

/// In this seed, the dial over IPv6 that follows a refusal lasts until the app has restarted.
#[test]
fn an_old_refusal_does_not_end_the_actors_of_a_restarted_app() {
    expect_no_failure([258].into_iter());
}

#[test]
fn gateways_serve_while_their_home_nodes_fail() {
    let first = number("CALLBOARD_SIM_FROM").unwrap_or(1);
    let count = number("CALLBOARD_SIM_SEEDS").map_or(WITH_GATEWAYS, |count| count.div_ceil(8));
    expect_no_failure((first..first + count).map(|run| GATEWAYS + run % 50_000 * 10_000 + 4));
}

#[test]
#[ignore = "make sim"]
fn so_do_a_hundred_gateways() {
    println!(
        "{}",
        seeds::run(CHILD, GATEWAYS + 100, "off")
            .0
            .unwrap_or_else(|failure| panic!("{failure}"))
    );
}

#[test]
#[ignore = "make sim"]
fn a_hundred_thousand_events_and_ten_thousand_for_an_actor_pass_planned_moves_and_crashes() {
    let line = seeds::run(CHILD, EVENTS, "off")
        .0
        .unwrap_or_else(|failure| panic!("{failure}"));
    println!("{line}");
    assert!(
        line.contains("; 100000 events for two groups") && line.contains("; 10000 events added 1")
    );
}

/// All ways to close the directions between three nodes: for TCP alone, for UDP alone, and for both
/// alike.
#[test]
#[ignore = "make sim"]
fn a_connected_majority_of_three_nodes_serves_behind_every_firewall() {
    expect_no_failure(
        (1..1 << 6)
            .flat_map(|closed| [closed, closed << 6, closed << 6 | closed])
            .map(|bits| CLOSED_PORTS + bits),
    );
}

#[test]
fn a_replay_with_a_log_sends_the_same_bytes_at_the_same_times() {
    for seed in [2, 3, EVENTS + 2, WORKFLOWS + 2] {
        let [first, second] =
            ["off", LOG].map(|filter| seeds::run(CHILD, seed, filter).0.expect("the seed passes"));
        assert_eq!(first, second);
    }
}
