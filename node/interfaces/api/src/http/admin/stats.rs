//! The handlers of the cluster API for call statistics, the last turns of an actor, slow and failed
//! calls, and traces. Each node keeps only its own records, so these query all nodes and merge
//! their responses.
//!
//! A *step* is one timed part of a call on one node, and a *waterfall* shows the steps of a trace
//! on a time axis. `silent` names the nodes that have not responded.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use callboard_admin::parameters::NotableKind;
use callboard_admin::requests::{GetStats, GetTrace, ListTraces, ListTurns};
use callboard_admin::stats::{
    AppStats, CallEdge, CallFigures, ClusterStats, HandlerStats, LastTurns, MethodStats, NodeStats,
    NotableCall, NotableCalls, PastTurn, StatsPoint, TypeStats, Waterfall, WaterfallStep,
};
use callboard_base::clock;
use callboard_http::error::{ApiCode, ApiError};
use callboard_http::trace_context::SpanContext;
use callboard_telemetry::stats::waterfall::NodeStep;
use callboard_telemetry::stats::{
    CallCounts, CalleeKind, DeliveryKind, MAX_TURNS_PER_ACTOR, ReportedCall, ReportedCounts,
    ReportedTurn, SLOT_SECONDS, SLOTS, SLOW_THRESHOLD, SeriesName, waterfall,
};
use callboard_types::{NodeId, Timestamp};
use callboard_util::human::rfc3339;

use crate::context::NodeContext;
use crate::operator_queries::gather;
use crate::statistics::{
    CallCountsQuery, CalleeFilter, LastTurnsQuery, MAX_QUERY_ITEMS, NotableCallsQuery,
    TraceStepsQuery,
};

/// How many rows a list of statistics has at most.
const MAX_ROWS: usize = 500;
/// The maximum depth to which a waterfall follows calls that have their own trace.
const MAX_LINK_DEPTH: usize = 4;
/// The maximum number of steps in a waterfall.
const MAX_STEPS: usize = 1_000;

pub async fn stats(node: &NodeContext, request: GetStats) -> Result<ClusterStats, ApiError> {
    let seconds = request.seconds.0;
    let filter = CalleeFilter {
        namespace: request.namespace,
        actor_type: request.actor_type,
    };
    let queries = &node.cluster.queries;
    let state = node.cluster.joined.meta.state();
    let query = CallCountsQuery { filter, seconds };
    let gathered = gather(node, &query, |gateway| {
        query.filter.is_visible_to(gateway, &state)
    })
    .await;

    let mut sums = StatsSums::default();
    for (id, counts) in &gathered.responses {
        sums.add(queries.process_node(*id), counts, |name| {
            serving_app(node, name)
        });
    }

    let stats = sums.into_stats(clock::wall(), |id| queries.name(id));
    let periods = gathered.responses.values().map(|counts| counts.seconds);
    Ok(ClusterStats {
        seconds,
        covered_seconds: periods.fold(0.0, f64::max).ceil() as u64,
        silent: node_names(node, &gathered.unresponsive),
        ..stats
    })
}

/// Returns the namespace and the id of the app that has served the calls.
fn serving_app(node: &NodeContext, name: &SeriesName<String>) -> (String, String) {
    let view = node.cluster.gossip.view().borrow().clone();
    let namespace = name.namespace.clone();
    let callee = name.callee.clone();

    match name.kind {
        CalleeKind::Actor => {
            let host = view
                .hosts(&namespace, &callee)
                .first()
                .and_then(|host| view.node(host.node)?.app.as_ref());
            let registered = || {
                node.cluster
                    .joined
                    .meta
                    .state()
                    .types
                    .get(&(namespace.clone(), callee))
                    .cloned()
            };
            let app = host
                .map(|app| app.id.to_string())
                .or_else(registered)
                .unwrap_or_default();
            (namespace, app)
        }
        CalleeKind::Handler(_) => (namespace, callee),
        // A callee `app.namespace` is an app of a different namespace, if such an app exists.
        CalleeKind::App => match name.callee.split_once('.') {
            Some((app, other_namespace)) if view.instances(other_namespace, app).is_some() => {
                (other_namespace.to_owned(), app.to_owned())
            }
            Some(_) | None => (namespace, callee),
        },
    }
}

/// The sum of the calls of several nodes. Each node counts over its own period, so their rates are
/// added.
#[derive(Clone, Default)]
struct CallSum {
    counts: CallCounts,
    calls_per_second: f64,
    errors_per_second: f64,
}

impl CallSum {
    fn add(&mut self, counts: &CallCounts, seconds: f64) {
        self.counts.add(counts);
        // The period counts as at least a second: one call in its first millisecond is not a
        // thousand calls a second.
        self.calls_per_second += counts.calls() as f64 / seconds.max(1.0);
        self.errors_per_second += counts.errors as f64 / seconds.max(1.0);
    }

    fn totals(&self) -> CallFigures {
        CallFigures {
            calls: self.counts.calls(),
            errors: self.counts.errors,
            calls_per_second: self.calls_per_second,
            errors_per_second: self.errors_per_second,
            p50_ms: self.counts.percentile_ms(0.5),
            p99_ms: self.counts.percentile_ms(0.99),
        }
    }
}

/// The namespace, the caller and the app; then the actor type, and the topic.
type EdgeNames = ([String; 3], Option<String>, Option<String>);

/// The lists of [`ClusterStats`]. The keys have the fields of their rows, in the same order.
#[derive(Default)]
struct StatsSums {
    total: CallSum,
    /// The sum for each time slot, the latest first.
    history: [CallSum; SLOTS],
    nodes: BTreeMap<NodeId, CallSum>,
    apps: BTreeMap<[String; 2], CallSum>,
    types: BTreeMap<[String; 3], CallSum>,
    methods: BTreeMap<[String; 3], CallSum>,
    handlers: BTreeMap<[String; 4], CallSum>,
    edges: BTreeMap<EdgeNames, CallSum>,
}

impl StatsSums {
    fn add(
        &mut self,
        node: NodeId,
        report: &ReportedCounts,
        resolve_app: impl Fn(&SeriesName<String>) -> (String, String),
    ) {
        for (sum, (counts, seconds)) in self.history.iter_mut().zip(&report.history) {
            sum.add(counts, *seconds);
        }

        let node_sum = self.nodes.entry(node).or_default();
        for (name, counts) in &report.series {
            let (namespace, app) = resolve_app(name);
            let actor_type = (name.kind == CalleeKind::Actor).then(|| name.callee.clone());
            let add = |sum: &mut CallSum| sum.add(counts, report.seconds);

            add(&mut self.total);
            add(&mut *node_sum);
            if !app.is_empty() {
                add(self
                    .apps
                    .entry([namespace.clone(), app.clone()])
                    .or_default());
            }
            if let Some(kind) = &actor_type {
                add(self
                    .types
                    .entry([namespace.clone(), kind.clone(), app.clone()])
                    .or_default());
                add(self
                    .methods
                    .entry([namespace.clone(), kind.clone(), name.method.clone()])
                    .or_default());
            }
            if let CalleeKind::Handler(kind) = name.kind {
                let key = [
                    namespace.clone(),
                    app.clone(),
                    kind.name().to_owned(),
                    name.method.clone(),
                ];
                add(self.handlers.entry(key).or_default());
            }
            if !name.caller.is_empty() {
                let topic = (name.kind == CalleeKind::Handler(DeliveryKind::Event))
                    .then(|| name.method.clone());
                add(self
                    .edges
                    .entry(([namespace, name.caller.clone(), app], actor_type, topic))
                    .or_default());
            }
        }
    }

    fn into_stats(self, now: Timestamp, name: impl Fn(NodeId) -> String) -> ClusterStats {
        let slot_seconds = SLOT_SECONDS as i64;
        let point = |(age, sum): (usize, &CallSum)| StatsPoint {
            at: rfc3339(Timestamp::from_secs(
                (now.as_secs() / slot_seconds - age as i64) * slot_seconds,
            )),
            figures: sum.totals(),
        };
        ClusterStats {
            total: self.total.totals(),
            history: self.history.iter().enumerate().rev().map(point).collect(),
            nodes: top_rows(self.nodes, |id, figures| NodeStats {
                node: name(id),
                id: id.to_string(),
                figures,
            }),
            apps: top_rows(self.apps, |[namespace, app], figures| AppStats {
                namespace,
                app,
                figures,
            }),
            types: top_rows(self.types, |[namespace, actor_type, app], figures| {
                TypeStats {
                    namespace,
                    actor_type,
                    app,
                    figures,
                }
            }),
            methods: top_rows(self.methods, |[namespace, actor_type, method], figures| {
                MethodStats {
                    namespace,
                    actor_type,
                    method,
                    figures,
                }
            }),
            handlers: top_rows(self.handlers, |[namespace, app, kind, name], figures| {
                HandlerStats {
                    namespace,
                    app,
                    kind,
                    name,
                    figures,
                }
            }),
            edges: top_rows(
                self.edges,
                |([namespace, from, to], actor_type, topic), figures| CallEdge {
                    namespace,
                    from,
                    to,
                    actor_type,
                    topic,
                    figures,
                },
            ),
            ..ClusterStats::default()
        }
    }
}

/// Returns the rows with the most calls.
fn top_rows<K, R>(sums: BTreeMap<K, CallSum>, row: impl Fn(K, CallFigures) -> R) -> Vec<R> {
    let mut all: Vec<_> = sums
        .into_iter()
        .map(|(key, sum)| (key, sum.totals()))
        .collect();
    all.sort_by_key(|(_, figures)| Reverse(figures.calls));
    all.into_iter()
        .take(MAX_ROWS)
        .map(|(key, figures)| row(key, figures))
        .collect()
}

pub async fn turns(node: &NodeContext, request: ListTurns) -> Result<LastTurns, ApiError> {
    let ListTurns {
        namespace,
        actor_type,
        id,
    } = request;
    let namespaces =
        namespace.map_or_else(|| namespaces_for_type(node, &actor_type), |only| vec![only]);
    let query = LastTurnsQuery {
        namespaces,
        actor_type,
        id,
    };
    let gathered = node.cluster.queries.query_members(&query).await;

    let mut turns: Vec<ReportedTurn> = gathered.responses.into_values().flatten().collect();
    turns.sort_by_key(|turn| Reverse(turn.arrived));
    let turns = turns
        .into_iter()
        .take(MAX_TURNS_PER_ACTOR)
        .map(past_turn)
        .collect();
    Ok(LastTurns {
        turns,
        silent: node_names(node, &gathered.unresponsive),
    })
}

/// Returns this node's namespace, and the others in which the type is registered.
fn namespaces_for_type(node: &NodeContext, actor_type: &str) -> Vec<String> {
    let meta = node.cluster.joined.meta.state();
    let local = node.blocks.actors.namespace();
    let others = meta
        .types
        .keys()
        .filter(|(namespace, kind)| kind == actor_type && namespace != local);
    std::iter::once(local.to_owned())
        .chain(others.map(|(namespace, _)| namespace.clone()))
        .collect()
}

fn past_turn(turn: ReportedTurn) -> PastTurn {
    PastTurn {
        at: rfc3339(Timestamp::from_micros(turn.arrived)),
        method: turn.method,
        waited_ms: millis(turn.waited),
        ran_ms: millis(turn.ran),
        status: turn.status,
        failed: !matches!(turn.status, Some(200..=299)),
        trace: trace_id(turn.trace),
    }
}

pub async fn traces(node: &NodeContext, request: ListTraces) -> Result<NotableCalls, ApiError> {
    let limit = request.limit.0;
    let matches_kind: fn(&ReportedCall) -> bool = match request.only {
        None => |_| true,
        Some(NotableKind::Slow) => |call| u128::from(call.step.took) >= SLOW_THRESHOLD.as_micros(),
        Some(NotableKind::Failed) => |call| call.step.error.is_some(),
    };
    let filter = CalleeFilter {
        namespace: request.namespace,
        actor_type: request.actor_type,
    };

    let state = node.cluster.joined.meta.state();
    let query = NotableCallsQuery { filter };
    let gathered = gather(node, &query, |gateway| {
        query.filter.is_visible_to(gateway, &state)
    })
    .await;

    let mut calls: Vec<(NodeId, ReportedCall)> = Vec::new();
    for (id, listed) in gathered.responses {
        calls.extend(
            listed
                .into_iter()
                .filter(matches_kind)
                .map(|call| (id, call)),
        );
    }

    // Keep one call of each trace: a failed one if there is any, and among those the longest, which
    // has made the others.
    calls.sort_by_key(|(_, call)| {
        (
            call.step.trace,
            call.step.error.is_none(),
            Reverse(call.step.took),
        )
    });
    calls.dedup_by_key(|(_, call)| call.step.trace);
    calls.sort_by_key(|(_, call)| Reverse(call.step.began));

    let row = |(id, call): (NodeId, ReportedCall)| {
        let ReportedCall {
            step, namespace, ..
        } = call;
        NotableCall {
            trace: trace_id(step.trace),
            at: rfc3339(Timestamp::from_micros(step.began)),
            name: step.name,
            namespace,
            node: node.cluster.queries.name(id),
            took_ms: millis(step.took),
            error: step.error,
        }
    };
    let calls = calls.into_iter().take(limit).map(row).collect();
    Ok(NotableCalls {
        calls,
        slow_ms: SLOW_THRESHOLD.as_millis() as u64,
        silent: node_names(node, &gathered.unresponsive),
    })
}

/// Collects the steps of a trace and its linked traces from all nodes, and arranges them as a
/// waterfall.
pub async fn waterfall(node: &NodeContext, request: GetTrace) -> Result<Waterfall, ApiError> {
    let id = request.trace.trim();
    let trace = SpanContext::parse(id.as_bytes())
        .map(|span| span.trace)
        .or_else(|| u128::from_str_radix(id, 16).ok())
        .ok_or_else(|| {
            ApiError::bad_request("name a trace by its 32 hexadecimal digits, or by a traceparent")
        })?;

    let mut steps = Vec::<NodeStep>::new();
    let mut silent = BTreeSet::new();
    let mut truncated = false;
    let mut traces = vec![trace];
    let mut queried = BTreeSet::from([trace]);

    for _ in 0..MAX_LINK_DEPTH {
        let mut wanted = std::mem::take(&mut traces);
        wanted.truncate(MAX_QUERY_ITEMS);
        let query = TraceStepsQuery {
            traces: wanted.iter().copied().map(Into::into).collect(),
        };

        let gathered = gather(node, &query, |_| true).await;
        silent.extend(gathered.unresponsive);
        for (id, mut found) in gathered.responses {
            found.steps.retain(|step| wanted.contains(&step.trace));
            truncated |= found.is_truncated && !found.steps.is_empty();
            for step in found.steps {
                if let Some(link) = step.link {
                    let is_new = queried.insert(link.trace);
                    if is_new {
                        traces.push(link.trace);
                    }
                }
                steps.push((id, step));
            }
        }

        truncated |= traces.len() > MAX_QUERY_ITEMS;
        if traces.is_empty() || steps.len() > MAX_STEPS {
            break;
        }
    }

    truncated |= !traces.is_empty() || steps.len() > MAX_STEPS;
    steps.truncate(MAX_STEPS);
    remove_originals(&mut steps);
    let Some(began) = steps.iter().map(|(_, step)| step.began).min() else {
        return Err(ApiError::new(
            ApiCode::NotFound,
            "no node has a step of that trace any more",
        ));
    };

    let failed = waterfall::has_failed(&steps, trace);
    let bar = |(index, depth): (usize, usize)| {
        let (id, step) = &steps[index];
        WaterfallStep {
            kind: step.kind.name().to_owned(),
            name: step.name.clone(),
            node: node.cluster.queries.name(*id),
            depth,
            start_ms: millis(step.began.abs_diff(began)),
            took_ms: millis(step.took),
            error: step.error.clone(),
            guessed: step.link.is_some_and(|link| link.is_guess),
        }
    };
    let steps: Vec<WaterfallStep> = waterfall::arrange(&steps).into_iter().map(bar).collect();
    let took_ms = steps
        .iter()
        .map(|step| step.start_ms + step.took_ms)
        .fold(0.0, f64::max);

    let at = rfc3339(Timestamp::from_micros(began));
    let silent = node_names(node, &silent);
    Ok(Waterfall {
        trace: trace_id(trace),
        at,
        took_ms,
        steps,
        failed,
        truncated,
        silent,
    })
}

/// Removes the steps that also appear as a linked copy.
///
/// A call with its own trace is in that trace, and as a copy in the trace of its turn. Only the
/// copy is drawn.
fn remove_originals(steps: &mut Vec<NodeStep>) {
    let copy = |(_, step): &NodeStep| Some((step.link?.trace, step.span, step.kind.name()));
    let copied: BTreeSet<_> = steps.iter().filter_map(copy).collect();
    steps.retain(|(_, step)| !copied.contains(&(step.trace, step.span, step.kind.name())));
}

fn node_names(node: &NodeContext, nodes: &BTreeSet<NodeId>) -> Vec<String> {
    let names: BTreeSet<String> = nodes
        .iter()
        .map(|id| node.cluster.queries.name(*id))
        .collect();
    names.into_iter().collect()
}

fn trace_id(trace: u128) -> String {
    format!("{trace:032x}")
}

fn millis(micros: u64) -> f64 {
    micros as f64 / 1e3
}
