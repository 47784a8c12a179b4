//! What nodes ask each other about recent calls. Each node answers from its [`CallStats`].
//!
//! Only the node where a call came in knows that it was slow or has failed. The others would soon
//! forget their steps of it, so that node tells them which traces to keep. It sends nothing while
//! all calls are fast and succeed.

use std::time::Duration;

use callboard_base::tasks::Tasks;
use callboard_network::meta::MetaClient;
use callboard_network::questions::{NodeQuestion, NodeQuestions, QuestionHandlers};
use callboard_telemetry::stats::{
    CallStats, CalleeKind, ReportedCall, ReportedCounts, ReportedDeliveries, ReportedSteps,
    ReportedTurn, TraceNotice,
};
use callboard_types::ActorKey;
use serde::{Deserialize, Serialize};

/// The pause between two notices, for each node that gets them. So a node sends 50 messages a
/// second at most.
const PAUSE_FOR_NODE: Duration = Duration::from_millis(20);
/// In a larger cluster, notices would open links between all nodes. There a node keeps only the
/// steps of the calls that came in at it, and has the others for a short time.
const NOTIFIED_NODES: usize = 64;
/// How many traces or namespaces one question may name.
pub const ASKED_TOGETHER: usize = 32;

/// Selects calls by their callee.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CalleeFilter {
    /// `None`: all namespaces.
    pub namespace: Option<String>,
    /// `None`: all actor types, invocations and deliveries.
    pub actor_type: Option<String>,
}

impl CalleeFilter {
    fn holds(&self, namespace: &str, actor_type: Option<&str>) -> bool {
        self.namespace
            .as_deref()
            .is_none_or(|wanted| wanted == namespace)
            && self
                .actor_type
                .as_deref()
                .is_none_or(|wanted| Some(wanted) == actor_type)
    }
}

/// Asks for the counts of the calls that came in at a node.
#[derive(Debug, Serialize, Deserialize)]
pub struct CountsQuestion {
    /// Which calls.
    pub filter: CalleeFilter,
    /// The period, which ends now.
    pub seconds: u64,
}

impl NodeQuestion for CountsQuestion {
    const NAME: &'static str = "counts";
    type Answer = ReportedCounts;
}

/// Asks for the last turns of an actor. Its owner may have changed, so any node may have some.
#[derive(Debug, Serialize, Deserialize)]
pub struct LastTurnsQuestion {
    /// The namespaces in which the actor may be.
    pub namespaces: Vec<String>,
    /// The actor's type.
    pub actor_type: String,
    /// The actor's id.
    pub id: String,
}

impl NodeQuestion for LastTurnsQuestion {
    const NAME: &'static str = "last-turns";
    type Answer = Vec<ReportedTurn>;
}

/// Asks for the slow and failed calls that came in at a node.
#[derive(Debug, Serialize, Deserialize)]
pub struct NotableQuestion {
    /// Which calls.
    pub filter: CalleeFilter,
}

impl NodeQuestion for NotableQuestion {
    const NAME: &'static str = "notable-calls";
    type Answer = Vec<ReportedCall>;
}

/// Asks for the deliveries that the app of a node has not answered yet.
#[derive(Debug, Serialize, Deserialize)]
pub struct DeliveriesQuestion {
    /// How many a node lists.
    pub limit: usize,
}

impl NodeQuestion for DeliveriesQuestion {
    const NAME: &'static str = "running-deliveries";
    type Answer = ReportedDeliveries;
}

/// Asks for the steps of traces.
#[derive(Debug, Serialize, Deserialize)]
pub struct StepsQuestion {
    /// Their ids.
    pub traces: Vec<u128>,
}

impl NodeQuestion for StepsQuestion {
    const NAME: &'static str = "steps";
    type Answer = ReportedSteps;
}

/// Asks a node to keep its steps of traces.
#[derive(Debug, Serialize, Deserialize)]
struct KeepQuestion {
    notices: Vec<TraceNotice>,
}

impl NodeQuestion for KeepQuestion {
    const NAME: &'static str = "keep-traces";
    type Answer = ();
}

/// Adds the answers of this node.
pub fn answer(handlers: QuestionHandlers, stats: &CallStats) -> QuestionHandlers {
    let [counted, turns, notable, steps, kept, running] = [(); 6].map(|()| stats.clone());
    handlers
        .on(move |CountsQuestion { filter, seconds }: CountsQuestion| {
            counted.counts(seconds, |name| {
                filter.holds(
                    &name.namespace,
                    (name.kind == CalleeKind::Actor).then_some(name.callee.as_str()),
                )
            })
        })
        .on(move |asked: LastTurnsQuestion| -> Vec<ReportedTurn> {
            let key = |namespace: &String| {
                ActorKey::new(namespace.as_str(), &*asked.actor_type, &*asked.id)
            };
            let actors = asked.namespaces.iter().take(ASKED_TOGETHER).map(key);
            actors.flat_map(|actor| turns.last_turns(&actor)).collect()
        })
        .on(move |NotableQuestion { filter }: NotableQuestion| {
            let mut calls = notable.notable_calls();
            calls.retain(|call| filter.holds(&call.namespace, Some(call.callee.as_str())));
            calls
        })
        .on(move |StepsQuestion { mut traces }: StepsQuestion| {
            traces.truncate(ASKED_TOGETHER);
            steps.steps(&traces)
        })
        .on(move |DeliveriesQuestion { limit }: DeliveriesQuestion| {
            running.running_deliveries(limit)
        })
        .on(move |KeepQuestion { notices }: KeepQuestion| kept.keep(&notices))
}

/// Tells all nodes which traces to keep, until the tasks stop.
pub async fn announce(stats: CallStats, questions: NodeQuestions, meta: MetaClient, tasks: Tasks) {
    let announcing = async {
        loop {
            let question = KeepQuestion {
                notices: stats.next_notices().await,
            };
            let nodes = meta.state().nodes.len().max(1);
            if nodes <= NOTIFIED_NODES {
                questions.ask_all(&question).await;
                tokio::time::sleep(PAUSE_FOR_NODE * nodes as u32).await;
            }
        }
    };
    tokio::select! {
        biased;
        () = tasks.stopping() => {}
        () = announcing => {}
    }
}
