//! Queries between nodes about recent calls. Each node responds from its [`CallStats`].
//!
//! Only the node that received a call knows that it was slow or has failed. The others would soon
//! discard their steps (the timed parts of its trace), so that node notifies them which traces to
//! keep. It sends nothing while all calls are fast and succeed.

use std::time::Duration;

use callboard_actors::live_calls::RunningDeliveriesQuery;
use callboard_base::tasks::Tasks;
use callboard_network::meta::MetaClient;
use callboard_network::peer::PeerHandlers;
use callboard_network::queries::NodeQueryClient;
use callboard_telemetry::stats::{
    CallStats, CalleeKind, ReportedCall, ReportedCounts, ReportedSteps, ReportedTurn, TraceNotice,
};
use callboard_types::ActorKey;
use serde::{Deserialize, Serialize};

/// The delay between two notices, per receiving node. So a node sends 50 messages a
/// second at most.
const NOTICE_DELAY_PER_NODE: Duration = Duration::from_millis(20);
/// The size of the largest cluster that gets notices. In a larger one, notices would open links
/// between all nodes. There a node keeps only the steps of the calls that came in at it, and has
/// the others for a short time.
const MAX_NOTIFIED_NODES: usize = 64;
/// The maximum number of traces or namespaces in one query.
pub const MAX_QUERY_ITEMS: usize = 32;

/// Selects calls by their callee.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CalleeFilter {
    /// The namespace to match, or `None` for all.
    pub namespace: Option<String>,
    /// The actor type to match, or `None` for all actor types, invocations and deliveries.
    pub actor_type: Option<String>,
}

impl CalleeFilter {
    fn matches(&self, namespace: &str, actor_type: Option<&str>) -> bool {
        self.namespace
            .as_deref()
            .is_none_or(|expected| expected == namespace)
            && self
                .actor_type
                .as_deref()
                .is_none_or(|expected| Some(expected) == actor_type)
    }
}

/// Requests the counts of the calls that came in at a node.
#[derive(Debug, Serialize, Deserialize)]
pub struct CallCountsQuery {
    /// The calls to count.
    pub filter: CalleeFilter,
    /// The period, which ends now.
    pub seconds: u64,
}

callboard_network::declare_calls! { "counts": CallCountsQuery => ReportedCounts; }

/// Requests the last turns of an actor. Its owner may have changed, so any node may have some.
#[derive(Debug, Serialize, Deserialize)]
pub struct LastTurnsQuery {
    /// The namespaces in which the actor may be.
    pub namespaces: Vec<String>,
    /// The actor's type.
    pub actor_type: String,
    /// The actor's id.
    pub id: String,
}

callboard_network::declare_calls! { "last-turns": LastTurnsQuery => Vec<ReportedTurn>; }

/// Requests the slow and failed calls that came in at a node.
#[derive(Debug, Serialize, Deserialize)]
pub struct NotableCallsQuery {
    /// The calls to list.
    pub filter: CalleeFilter,
}

callboard_network::declare_calls! { "notable-calls": NotableCallsQuery => Vec<ReportedCall>; }

/// Requests the steps of traces.
#[derive(Debug, Serialize, Deserialize)]
pub struct TraceStepsQuery {
    /// The ids of the traces.
    pub traces: Vec<u128>,
}

callboard_network::declare_calls! { "steps": TraceStepsQuery => ReportedSteps; }

/// Asks a node to keep its steps of traces.
#[derive(Debug, Serialize, Deserialize)]
struct KeepTracesQuery {
    notices: Vec<TraceNotice>,
}

callboard_network::declare_calls! { "keep-traces": KeepTracesQuery => (); }

/// Registers this node's handlers for the statistics queries.
pub fn serve_peers(handlers: PeerHandlers, stats: &CallStats) -> PeerHandlers {
    // Each handler owns a clone.
    let [counts, turns, notable, steps, retention, running] = [(); 6].map(|()| stats.clone());

    handlers
        .serve_query(
            move |CallCountsQuery { filter, seconds }: CallCountsQuery| {
                counts.counts(seconds, |name| {
                    filter.matches(
                        &name.namespace,
                        (name.kind == CalleeKind::Actor).then_some(name.callee.as_str()),
                    )
                })
            },
        )
        .serve_query(move |query: LastTurnsQuery| -> Vec<ReportedTurn> {
            let key = |namespace: &String| {
                ActorKey::new(namespace.as_str(), &*query.actor_type, &*query.id)
            };
            let actors = query.namespaces.iter().take(MAX_QUERY_ITEMS).map(key);
            actors.flat_map(|actor| turns.last_turns(&actor)).collect()
        })
        .serve_query(move |NotableCallsQuery { filter }: NotableCallsQuery| {
            let mut calls = notable.notable_calls();
            calls.retain(|call| filter.matches(&call.namespace, Some(call.callee.as_str())));
            calls
        })
        .serve_query(move |TraceStepsQuery { mut traces }: TraceStepsQuery| {
            traces.truncate(MAX_QUERY_ITEMS);
            steps.steps(&traces)
        })
        .serve_query(
            move |RunningDeliveriesQuery { limit }: RunningDeliveriesQuery| {
                running.running_deliveries(limit)
            },
        )
        .serve_query(move |KeepTracesQuery { notices }: KeepTracesQuery| retention.keep(&notices))
}

/// Notifies all nodes which traces to keep, until the tasks stop.
pub async fn announce_notable_traces(
    stats: CallStats,
    queries: NodeQueryClient,
    meta: MetaClient,
    tasks: Tasks,
) {
    let announcing = async {
        loop {
            let query = KeepTracesQuery {
                notices: stats.next_notices().await,
            };
            let nodes = meta.state().nodes.len().max(1);
            if nodes <= MAX_NOTIFIED_NODES {
                queries.query_all(&query).await;
                tokio::time::sleep(NOTICE_DELAY_PER_NODE * nodes as u32).await;
            }
        }
    };

    tokio::select! {
        biased;
        () = tasks.stopping() => {}
        () = announcing => {}
    }
}
