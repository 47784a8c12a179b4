//! Handlers of the cluster API that report current activity: turns, waiting calls, active actors,
//! and *deliveries*, the events and jobs that apps are handling.
//!
//! The responses never have the span or the reentrancy id of a turn. With them, a reader could send
//! calls that seem to come from that turn.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use callboard_actors_core::deadlock::{LiveCall, LiveCallId, WaitCycle};
use callboard_admin::calls::{
    ActivationPage, ActiveActor, CallCycle, CallSummary, CycleCertainty, DeliveryLine, LiveActor,
    LiveTimer, RunningCalls, RunningTurn,
};
use callboard_admin::requests::{GetActivation, ListActivations, ListCalls};
use callboard_handler::cursor::{decode_cursor, encode_cursor, invalid_cursor};
use callboard_http::error::ApiError;
use callboard_telemetry::stats::ReportedDeliveries;
use callboard_types::NodeId;
use futures_util::future::join;

use super::context::ActorAdmin;
use crate::live_calls::{
    CallSurvey, LiveActivation, LiveActivationsQuery, LiveActorQuery, RunningDeliveriesQuery,
};

/// How many waiting calls are listed with a turn.
const MAX_WAITERS: usize = 10;

/// Lists the running turns with their waiting calls, the wait cycles, and the oldest deliveries.
///
/// # Errors
///
/// Never fails. The response lists the nodes that have not responded.
pub async fn running(admin: &ActorAdmin, request: ListCalls) -> Result<RunningCalls, ApiError> {
    let limit = request.limit.0;
    let namespace = request.namespace.as_deref();
    let actor_type = request.actor_type.as_deref();

    let queries = &admin.queries;
    let query = RunningDeliveriesQuery { limit };
    let (survey, mut apps) = join(
        CallSurvey::take(queries, Duration::ZERO),
        queries.query_all(&query),
    )
    .await;

    // An enrolled gateway speaks only for its own app.
    let meta = admin.actors.meta().borrow().clone();
    apps.responses.retain(|node, app| {
        meta.gateway(*node)
            .is_none_or(|gateway| gateway.is_app(&app.namespace, &app.app))
    });

    let counts = apps.responses.values().map(|app| app.running);
    let delivering = counts.fold(0, usize::saturating_add);
    // Deliveries have no actor type, so a filter by type excludes them all.
    apps.responses.retain(|_, app| {
        actor_type.is_none() && namespace.is_none_or(|name| name == app.namespace)
    });

    let calls = &survey.calls;
    let in_cycles = cycle_members(&survey);
    let matches_filter = |call: &LiveCall| {
        namespace.is_none_or(|name| name == call.namespace)
            && actor_type.is_none_or(|name| name == call.actor_type)
    };

    let mut queues = BTreeMap::<_, Vec<&LiveCall>>::new();
    for call in calls.iter().filter(|call| call.waits) {
        queues.entry(call.mailbox()).or_default().push(call);
    }

    let turns = calls
        .iter()
        .filter(|call| !call.waits && matches_filter(call))
        .take(limit)
        .map(|call| {
            let queue = queues.get(&call.mailbox()).map_or(&[][..], Vec::as_slice);
            RunningTurn {
                call: summary(call, &in_cycles),
                host: call.host.map(|host| node_name(admin, host)),
                owner: node_name(admin, call.id.owner),
                waiting: queue.len(),
                waiters: queue
                    .iter()
                    .take(MAX_WAITERS)
                    .map(|call| summary(call, &in_cycles))
                    .collect(),
            }
        });

    let cycles = survey.cycles.iter().filter(|cycle| {
        cycle
            .members
            .iter()
            .any(|index| matches_filter(&calls[*index]))
    });
    let cycles = cycles.take(limit).map(|cycle| CallCycle {
        certainty: certainty(cycle),
        text: cycle.describe(calls),
        calls: cycle
            .members
            .iter()
            .take(limit)
            .map(|index| summary(&calls[*index], &in_cycles))
            .collect(),
        age_ms: millis(cycle.age),
    });

    Ok(RunningCalls {
        turns: turns.collect(),
        cycles: cycles.collect(),
        deliveries: longest_deliveries(admin, apps.responses, limit),
        running: survey.running.saturating_add(delivering),
        delivering,
        waiting: survey.waiting,
        silent: node_names(admin, &(&survey.unresponsive | &apps.unresponsive)),
    })
}

fn longest_deliveries(
    admin: &ActorAdmin,
    apps: BTreeMap<NodeId, ReportedDeliveries>,
    limit: usize,
) -> Vec<DeliveryLine> {
    let mut lines = Vec::new();
    for (id, report) in apps {
        let ReportedDeliveries {
            namespace,
            app,
            oldest,
            ..
        } = report;
        let host = node_name(admin, id.0);
        lines.extend(oldest.into_iter().map(|delivery| DeliveryLine {
            namespace: namespace.clone(),
            app: app.clone(),
            kind: delivery.kind.name().to_owned(),
            name: delivery.name,
            caller: Some(delivery.caller).filter(|caller| !caller.is_empty()),
            host: host.clone(),
            age_ms: delivery.age / 1_000,
        }));
    }

    lines.sort_by_key(|line| std::cmp::Reverse(line.age_ms));
    lines.truncate(limit);
    lines
}

/// Lists one page of the active actors of all nodes.
///
/// # Errors
///
/// The cursor is invalid.
pub async fn activations(
    admin: &ActorAdmin,
    request: ListActivations,
) -> Result<ActivationPage, ApiError> {
    let limit = request.limit.0;
    let from = match decode_cursor::<2>(request.after.as_deref())? {
        Some([partition, slot]) => (
            partition.parse::<u32>().map_err(|_| invalid_cursor())?,
            slot.parse::<usize>().map_err(|_| invalid_cursor())?,
        ),
        None => (0, 0),
    };

    let query = LiveActivationsQuery {
        namespace: request.namespace,
        actor_type: request.actor_type,
        prefix: request.prefix.unwrap_or_default(),
        from,
        limit,
    };
    let gathered = admin.queries.query_members(&query).await;

    // The page ends at the earliest position where a node has stopped listing. That node may have
    // more actors after it, which a longer page would skip.
    let stopped_at = gathered
        .responses
        .values()
        .filter_map(|response| response.stopped_at)
        .min();
    let mut found = BTreeMap::new();
    let mut active = 0;
    for (owner, response) in gathered.responses {
        active += response.active;
        found.extend(
            response
                .actors
                .into_iter()
                .map(|(position, actor)| (position, (owner, actor))),
        );
    }

    let first_beyond_limit = found.keys().nth(limit).copied();
    let end = stopped_at.into_iter().chain(first_beyond_limit).min();
    let page = found
        .into_iter()
        .take_while(|(position, _)| end.is_none_or(|end| *position < end));
    let mut actors: Vec<_> = page
        .map(|(_, (owner, actor))| active_actor(admin, owner, actor))
        .collect();
    // Actors with a running turn come first, the longest-running one at the top.
    actors.sort_by_key(|actor| {
        std::cmp::Reverse(actor.method.is_some().then_some(actor.last_turn_ms))
    });

    let next = end.map(|(partition, slot)| {
        encode_cursor(&[partition.to_string().as_str(), slot.to_string().as_str()])
    });
    Ok(ActivationPage {
        actors,
        next,
        active,
        silent: node_names(admin, &gathered.unresponsive),
    })
}

/// Returns the activation, the calls and the timers of one actor.
///
/// # Errors
///
/// Never fails. The response lists the nodes that have not responded.
pub async fn activation(admin: &ActorAdmin, request: GetActivation) -> Result<LiveActor, ApiError> {
    let GetActivation {
        namespace,
        actor_type,
        id,
    } = request;
    let namespace = namespace.unwrap_or_else(|| admin.actors.namespace().to_owned());

    let queries = &admin.queries;
    let query = LiveActorQuery([namespace.clone(), actor_type, id]);
    let gathered = queries.query_namespace(&namespace, &query).await;

    let has_calls = gathered
        .responses
        .values()
        .any(|response| !response.calls.is_empty());
    let survey = if has_calls {
        CallSurvey::take(queries, Duration::ZERO).await
    } else {
        CallSurvey::default()
    };
    let in_cycles = cycle_members(&survey);

    let mut actor = LiveActor {
        silent: node_names(admin, &gathered.unresponsive),
        ..LiveActor::default()
    };
    let meta = admin.actors.meta().borrow().clone();
    for (responder, response) in gathered.responses {
        for (timer, period, due_in) in response.timers {
            let due_in_ms = due_in.map(millis);
            actor.timers.push(LiveTimer {
                name: timer,
                node: node_name(admin, responder.0),
                period,
                due_in_ms,
            });
        }

        // An enrolled gateway may keep timers, but owns no partition.
        if meta.gateway(responder).is_some() {
            continue;
        }
        actor.partition = response.partition;
        if response.owns {
            actor.owner = Some(node_name(admin, responder.0));
            actor.activation = response
                .activation
                .map(|activation| active_actor(admin, responder, activation));
            let calls = response.calls.iter().map(|call| summary(call, &in_cycles));
            (actor.waiting, actor.running) = calls.partition::<Vec<_>, _>(|call| call.waits);
        }
    }

    actor
        .timers
        .sort_by(|left, right| left.name.cmp(&right.name));
    Ok(actor)
}

/// Returns the calls that are part of a cycle. A certain cycle takes precedence over a suspected
/// one.
fn cycle_members(survey: &CallSurvey) -> BTreeMap<LiveCallId, CycleCertainty> {
    let mut members = BTreeMap::new();
    // Certain cycles are listed first, so in reverse order they overwrite the suspected ones.
    for cycle in survey.cycles.iter().rev() {
        members.extend(
            cycle
                .members
                .iter()
                .map(|index| (survey.calls[*index].id, certainty(cycle))),
        );
    }
    members
}

const fn certainty(cycle: &WaitCycle) -> CycleCertainty {
    if cycle.is_certain {
        CycleCertainty::Certain
    } else {
        CycleCertainty::Suspected
    }
}

fn summary(call: &LiveCall, in_cycles: &BTreeMap<LiveCallId, CycleCertainty>) -> CallSummary {
    CallSummary {
        namespace: call.namespace.clone(),
        actor_type: call.actor_type.clone(),
        actor_id: call.actor_id.clone(),
        method: call.method.clone(),
        caller: call.caller.clone(),
        waits: call.waits,
        age_ms: call.age_ms,
        cycle: in_cycles.get(&call.id).copied(),
    }
}

fn active_actor(admin: &ActorAdmin, owner: NodeId, activation: LiveActivation) -> ActiveActor {
    let LiveActivation {
        actor: [namespace, actor_type, actor_id],
        host,
        method,
        last_turn,
        waiting,
    } = activation;

    ActiveActor {
        namespace,
        actor_type,
        actor_id,
        host: host.map(|host| node_name(admin, host)),
        owner: node_name(admin, owner.0),
        method,
        last_turn_ms: millis(last_turn),
        waiting,
    }
}

fn node_name(admin: &ActorAdmin, id: u64) -> String {
    admin.queries.name(NodeId(id))
}

fn node_names(admin: &ActorAdmin, ids: &BTreeSet<NodeId>) -> Vec<String> {
    ids.iter().map(|id| node_name(admin, id.0)).collect()
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
