//! Queries between nodes about recent calls. Each node responds from its [`CallStats`].
//!
//! Only the node that received a call knows that it was slow or has failed. The others would soon
//! discard their steps (the timed parts of its trace), so that node notifies them which traces to
//! keep. It sends nothing while all calls are fast and succeed.
//!
//! The notices are the only message here that enrolled gateways send, because they serve no
//! operators.

use std::time::Duration;

use callboard_actors::live_calls::RunningDeliveriesQuery;
use callboard_app::caller::INGRESS_APP;
use callboard_base::tasks::Tasks;
use callboard_machine::meta::MetaState;
use callboard_network::meta::MetaClient;
use callboard_network::peer::PeerHandlers;
use callboard_network::queries::NodeQueryClient;
use callboard_telemetry::stats::{
    CallStats, CalleeKind, OTHER, ReportedCall, ReportedCounts, ReportedSteps, ReportedTurn,
    SeriesName, TraceFingerprint, TraceNotice,
};
use callboard_types::{ActorKey, GatewayIdentity};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use crate::operator_queries::OperatorQuery;

/// The delay between two notices, per receiving node. So a node sends 50 messages a
/// second at most.
const NOTICE_DELAY_PER_NODE: Duration = Duration::from_millis(20);
/// The size of the largest cluster that gets notices. In a larger one, notices would open links
/// between all nodes. There a node keeps only the steps of the calls that came in at it, and has
/// the others for a short time.
const MAX_NOTIFIED_NODES: usize = 64;
/// The maximum number of traces or namespaces in one query.
pub const MAX_QUERY_ITEMS: usize = 32;
/// The maximum number of series, calls or steps that count in the response of an enrolled gateway.
/// A node keeps fewer series and calls, and a waterfall has fewer steps.
const MAX_GATEWAY_ROWS: usize = 2_048;

/// Selects calls by their callee.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CalleeFilter {
    /// The namespace to match, or `None` for all.
    pub namespace: Option<String>,
    /// The actor type to match, or `None` for all actor types, invocations and deliveries.
    pub actor_type: Option<String>,
}

impl CalleeFilter {
    /// Whether an enrolled gateway may read the names in this filter.
    pub(crate) fn is_visible_to(&self, gateway: &GatewayIdentity, state: &MetaState) -> bool {
        match (&self.namespace, &self.actor_type) {
            (Some(namespace), _) => gateway.may_see(namespace),
            (None, Some(actor_type)) => {
                let own_type = (gateway.namespace.clone(), actor_type.clone());
                gateway.is_ingress() || state.types.contains_key(&own_type)
            }
            (None, None) => true,
        }
    }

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

callboard_network::declare_calls! { "counts" from Members: CallCountsQuery => ReportedCounts; }

impl OperatorQuery for CallCountsQuery {
    fn restrict_response(mut counts: ReportedCounts, gateway: &GatewayIdentity) -> ReportedCounts {
        counts.series.retain(|(name, _)| may_count(gateway, name));
        counts.series.truncate(MAX_GATEWAY_ROWS);
        counts
    }
}

/// Whether calls with this name can have come in at an enrolled gateway.
fn may_count(gateway: &GatewayIdentity, name: &SeriesName<String>) -> bool {
    // The last overflow series names no namespace and no app.
    if name.namespace.is_empty() {
        return name.caller.is_empty() && name.callee == OTHER;
    }

    match name.kind {
        // The caller may be the publisher of an event.
        CalleeKind::Actor => gateway.may_see(&name.namespace),
        CalleeKind::App if gateway.is_ingress() && name.caller == INGRESS_APP => {
            gateway.is_in(&name.namespace)
        }
        CalleeKind::App => gateway.is_app(&name.namespace, &name.caller),
        CalleeKind::Handler(_) => gateway.is_app(&name.namespace, &name.callee),
    }
}

/// Requests the last turns of an actor. Its owner may have changed, so any full member may have
/// some.
#[derive(Debug, Serialize, Deserialize)]
pub struct LastTurnsQuery {
    /// The namespaces in which the actor may be.
    pub namespaces: Vec<String>,
    /// The actor's type.
    pub actor_type: String,
    /// The actor's id.
    pub id: String,
}

callboard_network::declare_calls! { "last-turns" from Members: LastTurnsQuery => Vec<ReportedTurn>; }

/// Requests the slow and failed calls that came in at a node.
#[derive(Debug, Serialize, Deserialize)]
pub struct NotableCallsQuery {
    /// The calls to list.
    pub filter: CalleeFilter,
}

callboard_network::declare_calls! { "notable-calls" from Members: NotableCallsQuery => Vec<ReportedCall>; }

impl OperatorQuery for NotableCallsQuery {
    fn restrict_response(
        mut calls: Vec<ReportedCall>,
        gateway: &GatewayIdentity,
    ) -> Vec<ReportedCall> {
        calls.retain(|call| gateway.may_see(&call.namespace));
        calls.truncate(MAX_GATEWAY_ROWS);
        calls
    }
}

/// Requests the steps of traces.
///
/// A trace may pass through any namespace, so all nodes are queried. The query has no whole ids,
/// and the caller keeps only the steps that have one of its own. So a node that has not taken part
/// in a trace neither learns its id, nor adds steps to it.
#[derive(Debug, Serialize, Deserialize)]
pub struct TraceStepsQuery {
    /// The fingerprints of the traces.
    pub traces: Vec<TraceFingerprint>,
}

callboard_network::declare_calls! { "steps" from Members: TraceStepsQuery => ReportedSteps; }

impl OperatorQuery for TraceStepsQuery {
    fn restrict_response(mut found: ReportedSteps, _: &GatewayIdentity) -> ReportedSteps {
        found.steps.truncate(MAX_GATEWAY_ROWS);
        found
    }
}

/// Asks a node to keep its steps of traces. Any node may send it: it affects only the traces whose
/// ids the sender knows, and the response says nothing.
#[derive(Debug, Serialize, Deserialize)]
struct KeepTracesQuery {
    notices: Vec<TraceNotice>,
}

callboard_network::declare_calls! { "keep-traces" from Any: KeepTracesQuery => (); }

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
            steps.steps(&steps.find_traces(&traces))
        })
        .serve_query(
            move |RunningDeliveriesQuery { limit }: RunningDeliveriesQuery| {
                running.running_deliveries(limit)
            },
        )
        .serve_query(move |KeepTracesQuery { notices }: KeepTracesQuery| retention.keep(&notices))
}

/// Notifies the nodes that may see a namespace which of its traces to keep, until the tasks stop.
pub async fn announce_notable_traces(
    stats: CallStats,
    queries: NodeQueryClient,
    meta: MetaClient,
    tasks: Tasks,
) {
    let announcing = async {
        loop {
            let by_namespace = stats.next_notices().await;
            let nodes = meta.state().nodes.len().max(1);
            if nodes > MAX_NOTIFIED_NODES {
                continue;
            }

            let messages = nodes * by_namespace.len();
            let queries = &queries;
            let requests = by_namespace
                .into_iter()
                .map(|(namespace, notices)| async move {
                    let query = KeepTracesQuery { notices };
                    queries.query_namespace(&namespace, &query).await;
                });
            join_all(requests).await;
            tokio::time::sleep(NOTICE_DELAY_PER_NODE * messages as u32).await;
        }
    };

    tokio::select! {
        biased;
        () = tasks.stopping() => {}
        () = announcing => {}
    }
}

#[cfg(test)]
mod tests {
    use callboard_telemetry::stats::{CallCounts, CallStepKind, DeliveryKind, ReportedStep};
    use callboard_types::{GatewayRole, ProofId};

    use super::*;

    fn blog(role: GatewayRole) -> GatewayIdentity {
        GatewayIdentity {
            role,
            namespace: "dev".to_owned(),
            app_id: "blog".to_owned(),
            proof: ProofId(1),
        }
    }

    #[test]
    fn a_sidecar_gets_no_filter_with_a_name_of_another_namespace() {
        let types = [("dev", "Post"), ("prod", "Account")]
            .map(|(namespace, name)| ((namespace.to_owned(), name.to_owned()), String::new()));
        let state = MetaState {
            types: types.into(),
            ..MetaState::default()
        };

        for (namespace, actor_type, is_visible) in [
            (None, None, true),
            (Some("dev"), Some("Draft"), true),
            (None, Some("Post"), true),
            (None, Some("Account"), false),
            (Some("prod"), None, false),
            (Some("prod"), Some("Post"), false),
        ] {
            let filter = CalleeFilter {
                namespace: namespace.map(str::to_owned),
                actor_type: actor_type.map(str::to_owned),
            };
            let sidecar = blog(GatewayRole::Sidecar);
            assert_eq!(
                filter.is_visible_to(&sidecar, &state),
                is_visible,
                "{filter:?}"
            );
            assert!(filter.is_visible_to(&blog(GatewayRole::Ingress), &state));
        }
    }

    #[test]
    fn a_gateway_counts_calls_only_in_its_own_name() {
        use CalleeKind::{Actor, App};
        use GatewayRole::{Ingress, Sidecar};
        let handler = CalleeKind::Handler(DeliveryKind::Event);

        for (role, kind, [namespace, caller, callee], is_counted) in [
            (Sidecar, Actor, ["dev", "blog", "Post"], true),
            (Sidecar, Actor, ["prod", "blog", "Account"], false),
            (Sidecar, App, ["dev", "blog", "bank.prod"], true),
            (Sidecar, App, ["dev", "shop", "bank.prod"], false),
            (Sidecar, App, ["prod", "blog", "bank"], false),
            (Sidecar, App, ["dev", INGRESS_APP, "bank.prod"], false),
            (Ingress, App, ["dev", INGRESS_APP, "bank.prod"], true),
            (Ingress, App, ["prod", "shop", "bank"], false),
            (Sidecar, handler, ["dev", "shop", "blog"], true),
            (Sidecar, handler, ["dev", "shop", "wiki"], false),
            (Sidecar, App, ["", "", OTHER], true),
            (Sidecar, App, ["", "", "bank.prod"], false),
        ] {
            let name = SeriesName {
                kind,
                caller: caller.to_owned(),
                namespace: namespace.to_owned(),
                callee: callee.to_owned(),
                method: String::new(),
            };
            let counts = ReportedCounts {
                series: vec![(name.clone(), CallCounts::default())],
                seconds: 1.0,
                history: Vec::new(),
            };

            let restricted = CallCountsQuery::restrict_response(counts, &blog(role));
            assert_eq!(!restricted.series.is_empty(), is_counted, "{role} {name:?}");
        }
    }

    #[test]
    fn a_sidecar_lists_no_call_of_another_namespace() {
        let calls = ["prod", "dev"].map(|namespace| ReportedCall {
            step: ReportedStep {
                trace: 1,
                span: 1,
                kind: CallStepKind::Call,
                name: String::new(),
                began: 0,
                took: 0,
                error: None,
                link: None,
            },
            namespace: namespace.to_owned(),
            callee: String::new(),
        });

        let sidecar = blog(GatewayRole::Sidecar);
        let listed = NotableCallsQuery::restrict_response(calls.into(), &sidecar);
        let namespaces: Vec<_> = listed.iter().map(|call| call.namespace.as_str()).collect();
        assert_eq!(namespaces, ["dev"]);
    }
}
