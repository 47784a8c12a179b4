//! The parameters that a seed determines before the run begins: the scenario, the cluster, its
//! settings and the load.
//!
//! The range in which a seed lies selects the features under test (see the constants from
//! `GATEWAYS` to `WORKFLOWS`). Its remainders and random draws select the rest.

use std::time::Duration;

use callboard_storage::StoreChances;
use callboard_types::{ActorKey, PartitionId, PartitionMap};

use crate::app::ACTOR_TYPE;
use crate::random::Random;

/// The maximum offset that a fault gives a wall clock, in milliseconds.
pub const MAX_CLOCK_OFFSET: u64 = 450;

/// The course of events in a run. See the function of the same name in [`crate::scenarios`],
/// [`crate::splits`], [`crate::gateways`], [`crate::handovers`] or [`crate::workflows`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    PlannedMoves,
    Storm,
    OneMayFail,
    PartialPartition,
    ClosedPeerPort,
    HangingDisk,
    FailingDisk,
    LostEndOfLog,
    EmptyFounder,
    LostMajority,
    EventCrashes,
    WorkflowCrashes,
    SplitCrashes,
    SleepThroughSplits,
    RestartsDuringSplits,
    HandoverCrashes,
    Gateways,
    /// Three nodes with blocked ports. Each bit blocks one direction: the low six for TCP, the next
    /// six for UDP.
    ClosedPorts(u16),
}

/// Seeds from here on stand for `Scenario::Gateways`. Their last four digits are the number of
/// gateways.
pub const GATEWAYS: u64 = 500_000_000;
/// Seeds from here on stand for `Scenario::ClosedPorts`.
pub const CLOSED_PORTS: u64 = 1_000_000_000;
/// In the seeds from here on, some actors always have a long turn that calls other actors.
pub const LONG_TURNS: u64 = 1_500_000_000;
/// Seeds from here on also have publishers and subscribers. Exactly this seed stands for
/// `Scenario::EventCrashes`.
pub const EVENTS: u64 = 2_000_000_000;
/// In the seeds from here on, partitions split. Every third one has events.
pub const SPLITS: u64 = 3_000_000_000;
/// Seeds from here on have workflows and no events. In about half of them, partitions split.
pub const WORKFLOWS: u64 = 4_000_000_000;

/// What the publishers of a run send. [`crate::event_history`] describes orders and increments.
#[derive(Debug, Clone, Copy)]
pub struct EventLoad {
    pub orders: u64,
    pub increments: u64,
    /// The maximum number of orders in one request.
    pub max_orders: u64,
    /// The maximum number of increments in one request.
    pub max_increments: u64,
    /// On average, one in this many deliveries of an order fails.
    pub fails_one_in: u64,
}

impl EventLoad {
    /// About 50 events in a second, until the clients stop.
    const SMALL: Self = Self {
        orders: u64::MAX,
        increments: u64::MAX,
        max_orders: 3,
        max_increments: 2,
        fails_one_in: 50,
    };
    /// A fixed load that takes about 100 seconds.
    const LARGE: Self = Self {
        orders: 100_000,
        increments: 10_000,
        max_orders: 100,
        max_increments: 20,
        fails_one_in: 2_000,
    };
}

/// One-way latencies in milliseconds: within a building, within a region, and between continents.
/// The length is coprime with the number of scenarios, so that consecutive seeds combine each
/// scenario with each latency.
const DELAYS: [u64; 11] = [0, 0, 0, 10, 0, 0, 0, 75, 0, 0, 30];

/// The probabilities of a miss (a fast read gives up) and of a background flush: see
/// [`StoreChances`]. A store that always misses is one whose rows are all behind many tombstones.
/// The length is coprime with the numbers of scenarios and delays, so that consecutive seeds reach
/// every combination.
const STORE_CHANCES: [(f64, f64); 13] = [
    (0.02, 0.01),
    (0.0, 0.0),
    (0.3, 0.001),
    (0.02, 0.1),
    (1.0, 0.0),
    (0.0, 0.01),
    (0.1, 0.0),
    (0.02, 0.001),
    (0.0, 0.1),
    (0.1, 0.01),
    (0.3, 0.1),
    (1.0, 0.01),
    (0.02, 0.0),
];

/// The default scenarios, which consecutive seeds cycle through.
const SCENARIOS: [Scenario; 16] = {
    use Scenario::*;
    [
        Storm,
        PlannedMoves,
        Storm,
        LostEndOfLog,
        Storm,
        OneMayFail,
        Storm,
        PartialPartition,
        Storm,
        EmptyFounder,
        Storm,
        HangingDisk,
        FailingDisk,
        OneMayFail,
        ClosedPeerPort,
        LostMajority,
    ]
};

/// The parameters of one run.
#[derive(Debug)]
pub struct Plan {
    pub scenario: Scenario,
    /// The number of nodes that run from the beginning. One more may join later.
    pub nodes: usize,
    /// The number of further nodes, which hold no data and have an app.
    pub gateways: usize,
    /// The initial number of partitions.
    pub partitions: u32,
    /// The value of `--auto-split`.
    pub auto_split: bool,
    /// Whether an operator doubles the partitions twice, beside the scenario.
    pub has_splits: bool,
    pub replicas: u32,
    /// The value of `--reads`.
    pub reads: &'static str,
    /// The number of applied entries that logs keep, or 0 for the default.
    pub kept_entries: u64,
    /// What the state stores do at random. Each machine adds its number to the seed.
    pub store: StoreChances,
    /// The minimum latency of each message between two nodes, for the whole run.
    pub delay: Duration,
    /// The actor ids. Each partition has at least one, even after the first two doublings.
    pub actors: Vec<String>,
    pub clients: u64,
    /// The mean pause between two calls of a client.
    pub pause_millis: u64,
    pub idle_timeout: Duration,
    pub drain_timeout: Duration,
    /// Whether the node that may join later holds no data.
    pub joins_as_gateway: bool,
    pub is_reentrant: bool,
    /// Whether `--commit-at-turn-end` is set. Only the response to a client then shows that a value
    /// is stored.
    pub commits_at_turn_end: bool,
    /// Whether handlers send the `traceparent` of their turn.
    pub passes_context: bool,
    /// Whether apps keep connections open.
    pub keeps_alive: bool,
    /// Whether clocks drift, and faults set them.
    pub has_bad_clocks: bool,
    /// The load of the publishers, or `None` if the run does not use pub/sub.
    pub events: Option<EventLoad>,
    /// The `retention` of delivered events, short enough to expire within the run. `None`: the
    /// default.
    pub retention: Option<Duration>,
    /// Whether each app has a worker, and clients start workflows.
    pub has_workflows: bool,
    /// Whether further clients keep actors in long turns. Nodes then have a grace time of 30
    /// seconds.
    pub has_long_turns: bool,
}

impl Plan {
    /// Derives the plan of a run. Reordering the draws from `rng` changes the run of every seed.
    pub fn from_seed(seed: u64, rng: &mut Random) -> Self {
        let scenario = scenario_for(seed);
        let is_split_scenario = matches!(
            scenario,
            Scenario::SplitCrashes | Scenario::SleepThroughSplits | Scenario::RestartsDuringSplits
        );
        let will_split = match seed {
            ..LONG_TURNS | EVENTS..SPLITS => false,
            LONG_TURNS..EVENTS => matches!(seed % 8, 1..=4),
            SPLITS..WORKFLOWS => true,
            WORKFLOWS.. => is_split_scenario || seed % 3 == 2,
        };
        let has_events = (EVENTS..SPLITS).contains(&seed)
            || (SPLITS..WORKFLOWS).contains(&seed) && seed.is_multiple_of(3);

        let (nodes, replicas) = pick_cluster_size(scenario, rng);
        let is_ports_scenario = matches!(scenario, Scenario::ClosedPorts(_));
        let partitions = if is_ports_scenario || seed == EVENTS {
            3
        } else {
            rng.between(1, 3) as u32
        };
        let partitions = if is_split_scenario { 1 } else { partitions };
        let per_partition = rng.between(1, 2) as usize;
        let (partitions_after_splits, per_partition) = if will_split {
            (4 * partitions, 1)
        } else {
            (partitions, per_partition)
        };

        let (miss, background_flush) = STORE_CHANCES[seed as usize % STORE_CHANCES.len()];
        let plan = Self {
            scenario,
            nodes,
            gateways: if scenario == Scenario::Gateways {
                seed as usize % 10_000
            } else {
                0
            },
            partitions,
            auto_split: will_split && !is_split_scenario && seed % 7 < 2,
            has_splits: will_split && !is_split_scenario,
            replicas,
            reads: if rng.one_in(6) { "index" } else { "lease" },
            kept_entries: if rng.one_in(2) { rng.between(1, 40) } else { 0 },
            store: StoreChances {
                seed: seed << 16,
                miss,
                background_flush,
            },
            delay: Duration::from_millis(DELAYS[seed as usize % DELAYS.len()]),
            actors: actor_ids(partitions_after_splits, per_partition),
            clients: if is_ports_scenario {
                1
            } else {
                rng.between(3, 8)
            },
            pause_millis: if scenario == Scenario::Storm {
                rng.between(10, 80)
            } else {
                rng.between(40, 200)
            },
            idle_timeout: rng.millis(300, 10_000),
            drain_timeout: if rng.one_in(3) {
                rng.millis(600, 3_000)
            } else {
                Duration::from_secs(30)
            },
            joins_as_gateway: rng.one_in(3),
            // A reentrant actor cannot commit an event with its turn.
            is_reentrant: rng.one_in(3) && !has_events,
            commits_at_turn_end: false,
            passes_context: seed % 5 < 2,
            keeps_alive: !rng.one_in(3),
            has_bad_clocks: scenario == Scenario::Storm && rng.one_in(2),
            events: has_events.then_some(if seed == EVENTS {
                EventLoad::LARGE
            } else {
                EventLoad::SMALL
            }),
            retention: (has_events && seed % 7 < 4).then(|| Duration::from_secs(seed % 7)),
            has_workflows: seed >= WORKFLOWS,
            has_long_turns: (LONG_TURNS..EVENTS).contains(&seed),
        };

        Self {
            commits_at_turn_end: !plan.is_reentrant && seed.is_multiple_of(3),
            ..plan
        }
    }

    /// Whether the run has faults, rather than only planned changes.
    pub fn has_faults(&self) -> bool {
        !matches!(
            self.scenario,
            Scenario::PlannedMoves | Scenario::RestartsDuringSplits
        )
    }

    /// Returns the maximum difference between the wall clocks of two machines.
    pub fn clock_error(&self) -> Duration {
        Duration::from_millis(if self.has_bad_clocks {
            2 * MAX_CLOCK_OFFSET
        } else {
            0
        })
    }
}

fn scenario_for(seed: u64) -> Scenario {
    let default_scenario = SCENARIOS[seed as usize % SCENARIOS.len()];
    match seed {
        GATEWAYS..CLOSED_PORTS => Scenario::Gateways,
        CLOSED_PORTS..LONG_TURNS => Scenario::ClosedPorts((seed - CLOSED_PORTS) as u16 % (1 << 12)),
        LONG_TURNS..EVENTS if seed % 8 == 4 => Scenario::RestartsDuringSplits,
        LONG_TURNS..EVENTS => match seed % 4 {
            0 | 1 => Scenario::PlannedMoves,
            2 => Scenario::HandoverCrashes,
            _ => Scenario::Storm,
        },
        EVENTS => Scenario::EventCrashes,
        // `LostMajority` is replaced here, because its recovery may lose the last steps of a
        // workflow, which the checks would report.
        WORKFLOWS.. if seed % 10 == 1 || default_scenario == Scenario::LostMajority => {
            Scenario::WorkflowCrashes
        }
        SPLITS.. if seed % 5 == 1 => Scenario::SplitCrashes,
        SPLITS..WORKFLOWS if seed % 10 == 2 => Scenario::SleepThroughSplits,
        _ => default_scenario,
    }
}

/// Picks the number of nodes and the number of replicas.
fn pick_cluster_size(scenario: Scenario, rng: &mut Random) -> (usize, u32) {
    match scenario {
        // Three nodes with three replicas are listed four times, to be picked most often.
        Scenario::Storm => *rng
            .pick(&[
                (1, 3),
                (2, 3),
                (3, 3),
                (3, 3),
                (3, 3),
                (3, 3),
                (4, 3),
                (3, 1),
            ])
            .unwrap(),
        Scenario::OneMayFail => *rng.pick(&[(3, 3), (3, 3), (4, 3), (5, 5)]).unwrap(),
        Scenario::PartialPartition => (5, 5),
        _ => (3, 3),
    }
}

/// Returns `per_partition` actor ids for each of `partitions` partitions.
fn actor_ids(partitions: u32, per_partition: usize) -> Vec<String> {
    let ids = (0..partitions).map(PartitionId).flat_map(|partition| {
        let is_in_partition = move |id: &String| {
            let key = ActorKey::new("default", ACTOR_TYPE, id.as_str());
            PartitionMap::new(partitions).partition_for(&key) == partition
        };
        (0..)
            .map(|number| format!("cat-{number}"))
            .filter(is_in_partition)
            .take(per_partition)
    });
    ids.collect()
}
