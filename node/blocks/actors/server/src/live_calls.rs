//! Queries for what the actors of the cluster are doing. Each node reports on the partitions that
//! it owns.
//!
//! The cluster API and the deadlock watch use the same queries. Only full members own partitions,
//! so only their reports of calls count: an enrolled gateway could invent a deadlock.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::deadlock::{self, LiveCall, WaitCycle};
use callboard_actors_core::mailbox::ActivationSummary;
use callboard_base::clock;
use callboard_network::peer::{PeerFailure, PeerHandlers, PeerId};
use callboard_network::queries::NodeQueryClient;
use callboard_telemetry::stats::ReportedDeliveries;
use callboard_types::{ActorKey, ActorNames, GatewayIdentity, NodeId};
use callboard_util::Instant;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use crate::host::ActorHost;
use crate::known_partitions::KnownPartitions;
use crate::owner::OwnerState;
use crate::partition_owners::PartitionOwners;
use crate::protocol::gateway_rights::is_from_host;

/// How many turns, and how many waiting calls, one node reports: the oldest ones.
const MAX_REPORTED_CALLS: usize = 4_096;
/// How many bytes of names one response has.
const MAX_NAME_BYTES: usize = 1 << 20;
/// How many actors or timers one response lists.
const MAX_LISTED: usize = 1_000;
/// How many slots of the mailboxes one response scans, and how many under one lock.
const MAX_SLOTS_SCANNED: usize = 1 << 18;
const SLOTS_PER_LOCK: usize = 512;

/// Requests the *deliveries*, of events and of jobs, to which a node's app has not responded yet.
#[derive(Debug, Serialize, Deserialize)]
pub struct RunningDeliveriesQuery {
    /// The maximum number of deliveries that a node lists.
    pub limit: usize,
}

callboard_network::declare_calls! {
    "running-deliveries" from Members: RunningDeliveriesQuery => ReportedDeliveries;
}

/// The calls of all nodes, and the cycles among them.
#[derive(Debug, Default)]
pub struct CallSurvey {
    /// Turns and waiting calls, the oldest first.
    pub calls: Vec<LiveCall>,
    /// The wait cycles, whose members are positions in `calls`.
    pub cycles: Vec<WaitCycle>,
    /// How many turns run, including those that were not reported.
    pub running: usize,
    /// How many calls wait.
    pub waiting: usize,
    /// The nodes that have not responded.
    pub unresponsive: BTreeSet<NodeId>,
    /// The time from the first request to the last response.
    pub duration: Duration,
}

impl CallSurvey {
    /// Queries all full members for the calls that have run or waited for at least `min_age`.
    pub async fn take(queries: &NodeQueryClient, min_age: Duration) -> Self {
        let began = clock::monotonic();
        let gathered = queries
            .query_members(&LiveCallsQuery { least: min_age })
            .await;
        let duration = clock::monotonic().saturating_since(began);

        let mut survey = Self {
            unresponsive: gathered.unresponsive,
            duration,
            ..Self::default()
        };
        for response in gathered.responses.into_values() {
            survey.calls.extend(response.calls);
            survey.running += response.running;
            survey.waiting += response.waiting;
        }

        survey
            .calls
            .sort_by_key(|call| (std::cmp::Reverse(call.age_ms), call.id));
        survey.cycles = deadlock::find_cycles(&survey.calls);
        survey
    }
}

/// Queries these owners for the turns that run in the app of `host`.
pub(crate) async fn fetch_hosted_turns(
    queries: &NodeQueryClient,
    owners: BTreeSet<NodeId>,
    host: NodeId,
) -> Vec<LiveCall> {
    let query = LiveCallsQuery {
        least: Duration::ZERO,
    };
    let responses = join_all(owners.into_iter().map(|owner| queries.query(owner, &query))).await;

    let calls = responses
        .into_iter()
        .flatten()
        .flat_map(|response| response.calls);
    calls.filter(|call| call.host == Some(host.0)).collect()
}

#[derive(Serialize, Deserialize)]
struct LiveCallsQuery {
    /// The minimum age of the calls to report.
    least: Duration,
}

#[derive(Serialize, Deserialize)]
struct CallsResponse {
    calls: Vec<LiveCall>,
    running: usize,
    waiting: usize,
}

impl CallsResponse {
    /// Keeps only the turns that run in the app of an enrolled sidecar, which needs them to stop.
    fn for_host(mut self, host: NodeId, gateway: &GatewayIdentity) -> Self {
        self.calls
            .retain(|call| call.host == Some(host.0) && gateway.is_in(&call.namespace));
        Self {
            running: self.calls.len(),
            waiting: 0,
            calls: self.calls,
        }
    }
}

callboard_network::declare_calls! {
    "calls" from GatewaysIf(is_from_host): LiveCallsQuery => CallsResponse;
}

/// A query for active actors, in the order of their positions: partition, then slot.
#[derive(Debug, Serialize, Deserialize)]
pub struct LiveActivationsQuery {
    /// The namespace to list, or `None` for all.
    pub namespace: Option<String>,
    /// The type to list, or `None` for all.
    pub actor_type: Option<String>,
    /// The prefix that listed ids must have.
    pub prefix: String,
    /// The first position to scan.
    pub from: (u32, usize),
    /// How many actors a node lists at most.
    pub limit: usize,
}

/// The active actors of one owner.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ActivationsResponse {
    /// The actors with their positions.
    pub actors: Vec<((u32, usize), LiveActivation)>,
    /// The first position that the node has not scanned, or `None` if it has scanned all.
    pub stopped_at: Option<(u32, usize)>,
    /// How many actors are active in its partitions.
    pub active: usize,
}

callboard_network::declare_calls! {
    "activations" from Members: LiveActivationsQuery => ActivationsResponse;
}

/// An active actor, as its owner sees it.
#[derive(Debug, Serialize, Deserialize)]
pub struct LiveActivation {
    /// Namespace, type and id.
    pub actor: [String; 3],
    /// The node whose app has it.
    pub host: Option<u64>,
    /// The method of the running turn.
    pub method: Option<String>,
    /// The time since its last turn began.
    pub last_turn: Duration,
    /// How many calls wait for it.
    pub waiting: usize,
}

/// A query for the live state of one actor, given as namespace, type and id.
#[derive(Debug, Serialize, Deserialize)]
pub struct LiveActorQuery(pub [String; 3]);

/// What one node knows of an actor. Only the owner has an activation and calls, but any node may
/// keep timers.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct LiveActorResponse {
    /// The partition of the actor.
    pub partition: u32,
    /// Whether this node owns it.
    pub owns: bool,
    /// The activation, if the actor is active.
    pub activation: Option<LiveActivation>,
    /// Its turns and waiting calls, in the order of their arrival.
    pub calls: Vec<LiveCall>,
    /// The name and the period of each timer, and the time until its next tick unless one is in
    /// flight.
    pub timers: Vec<(String, String, Option<Duration>)>,
}

callboard_network::declare_calls! { "actor" from Members: LiveActorQuery => LiveActorResponse; }

/// Handles the queries on this node.
#[derive(Clone)]
pub(crate) struct LiveCallReporter {
    pub owners: PartitionOwners,
    pub host: ActorHost,
    /// The number of partitions of the cluster.
    pub partitions: KnownPartitions,
}

impl LiveCallReporter {
    pub fn serve(self, handlers: PeerHandlers) -> PeerHandlers {
        let for_activations = self.clone();
        handlers
            .serve_from(&self, Self::handle_calls_query)
            .serve_query(move |query: LiveActivationsQuery| for_activations.activations(&query))
            .serve_query(move |query: LiveActorQuery| self.actor(&query))
    }

    async fn handle_calls_query(
        self,
        from: Arc<PeerId>,
        query: LiveCallsQuery,
    ) -> Result<CallsResponse, PeerFailure> {
        let mut response = self.calls(query.least);
        if let Some(gateway) = &from.gateway {
            response = response.for_host(from.node, gateway);
        }

        response.calls = within_budget(response.calls);
        Ok(response)
    }

    /// The partitions whose lease this node holds. The calls of any other partition may have a new
    /// owner by now.
    fn owned(&self) -> Vec<Arc<OwnerState>> {
        self.owners
            .serving()
            .into_iter()
            .filter(|state| state.holds_lease())
            .collect()
    }

    fn calls(&self, min_age: Duration) -> CallsResponse {
        let owned = self.owned();
        let before = clock::monotonic().saturating_sub(min_age);
        // For each call: whether it waits, and since when it has waited or run.
        let starts: Vec<(bool, Instant)> = owned
            .iter()
            .flat_map(|state| state.scheduler.calls.ages())
            .collect();
        let (running, turns_until) = count_and_cutoff(&starts, false, before);
        let (waiting, waits_until) = count_and_cutoff(&starts, true, before);

        let mut calls = Vec::new();
        for state in &owned {
            let is_reported = |waits: bool, since: Instant| {
                since <= if waits { waits_until } else { turns_until }
            };
            state.scheduler.calls.report(is_reported, &mut calls);
        }

        calls.sort_by_key(|call| (call.waits, call.since));
        CallsResponse {
            calls,
            running,
            waiting,
        }
    }

    fn activations(&self, query: &LiveActivationsQuery) -> ActivationsResponse {
        let owned = self.owned();
        let is_match = |filter: &Option<String>, name: &str| {
            filter.as_deref().is_none_or(|filter| filter == name)
        };
        let filter = |key: &ActorKey| {
            is_match(&query.namespace, &key.namespace)
                && is_match(&query.actor_type, &key.actor_type)
                && key.actor_id.starts_with(&query.prefix)
        };

        let active = owned.iter().map(|state| state.active_count()).sum();
        let mut response = ActivationsResponse {
            active,
            ..ActivationsResponse::default()
        };
        let mut visited = 0;
        let mut bytes = 0;
        let (from_partition, from_slot) = query.from;
        for state in owned.iter().filter(|state| state.id().0 >= from_partition) {
            let partition = state.id().0;
            let first_slot = if partition == from_partition {
                from_slot
            } else {
                0
            };
            let mut next_slot = Some(first_slot);
            while let Some(from) = next_slot {
                if visited >= MAX_SLOTS_SCANNED {
                    return ActivationsResponse {
                        stopped_at: Some((partition, from)),
                        ..response
                    };
                }

                visited += SLOTS_PER_LOCK;
                let (found, continue_at) = state.activations_from((from, SLOTS_PER_LOCK), filter);
                next_slot = continue_at;
                for (slot, summary) in found {
                    if response.actors.len() >= query.limit.min(MAX_LISTED)
                        || bytes >= MAX_NAME_BYTES
                    {
                        return ActivationsResponse {
                            stopped_at: Some((partition, slot)),
                            ..response
                        };
                    }
                    let activation = live_activation(state, &summary);
                    bytes += activation.actor.iter().map(String::len).sum::<usize>();
                    response.actors.push(((partition, slot), activation));
                }
            }
        }
        response
    }

    fn actor(&self, query: &LiveActorQuery) -> LiveActorResponse {
        let [namespace, actor_type, id] = query.0.each_ref().map(String::as_str);
        let actor = ActorKey::new(namespace, actor_type, id);
        let partition = self.partitions.map().partition_for(&actor);
        let timers = self.host.timers().for_actor(&actor, MAX_LISTED);
        let response = LiveActorResponse {
            partition: partition.0,
            timers,
            ..LiveActorResponse::default()
        };

        let Some(state) = self
            .owned()
            .into_iter()
            .find(|state| state.id() == partition)
        else {
            return response;
        };

        let activation = state
            .activation(&actor)
            .map(|summary| live_activation(&state, &summary));
        let calls = within_budget(state.scheduler.calls.calls_for(&actor));
        LiveActorResponse {
            owns: true,
            activation,
            calls,
            ..response
        }
    }
}

/// Counts the waiting or the running calls, as `waits` selects, and returns the latest start time
/// that is reported for them: `before`, or an earlier one if there are too many.
fn count_and_cutoff(calls: &[(bool, Instant)], waits: bool, before: Instant) -> (usize, Instant) {
    let mut starts: Vec<Instant> = calls
        .iter()
        .filter(|(is_waiting, _)| *is_waiting == waits)
        .map(|(_, since)| *since)
        .collect();
    let count = starts.len();

    let cutoff = if count > MAX_REPORTED_CALLS {
        let (_, start_at_limit, _) = starts.select_nth_unstable(MAX_REPORTED_CALLS);
        before.min(*start_at_limit)
    } else {
        before
    };
    (count, cutoff)
}

/// Keeps the first calls, as far as their names fit into one response.
fn within_budget(mut calls: Vec<LiveCall>) -> Vec<LiveCall> {
    let mut bytes = 0;
    let mut keep_count = 0;
    for call in &calls {
        bytes +=
            call.namespace.len() + call.actor_type.len() + call.actor_id.len() + call.method.len();
        if bytes > MAX_NAME_BYTES {
            break;
        }
        keep_count += 1;
    }

    calls.truncate(keep_count);
    calls
}

fn live_activation(state: &OwnerState, summary: &ActivationSummary) -> LiveActivation {
    let ActorNames {
        namespace,
        actor_type,
        actor_id,
    } = &*summary.actor;
    LiveActivation {
        actor: [namespace, actor_type, actor_id].map(|name| name.to_string()),
        host: summary.host.map(|host| host.0),
        method: state.scheduler.calls.running_method(&summary.actor),
        last_turn: clock::monotonic().saturating_since(summary.last_start),
        waiting: summary.waiting,
    }
}

#[cfg(test)]
mod tests {
    use callboard_types::{GatewayRole, ProofId};

    use super::*;

    #[test]
    fn an_enrolled_sidecar_sees_only_the_turns_in_its_own_app() {
        let turn = |namespace: &str, host| LiveCall {
            namespace: namespace.to_owned(),
            host,
            ..LiveCall::default()
        };
        let all = CallsResponse {
            calls: vec![
                turn("prod", Some(7)),
                turn("dev", Some(8)),
                turn("dev", None),
                turn("dev", Some(7)),
            ],
            running: 3,
            waiting: 1,
        };
        let sidecar = GatewayIdentity {
            role: GatewayRole::Sidecar,
            namespace: "dev".to_owned(),
            app_id: "blog".to_owned(),
            proof: ProofId(1),
        };

        let seen = all.for_host(NodeId(7), &sidecar);
        assert_eq!(seen.calls, [turn("dev", Some(7))]);
        assert_eq!((seen.running, seen.waiting), (1, 0));
    }
}
