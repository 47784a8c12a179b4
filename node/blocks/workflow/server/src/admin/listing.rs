//! Lists for operators: the instances that match a filter, their counts by status, and the workers.

use callboard_actors::admin::errors::read_failed;
use callboard_admin::requests::{CountWorkflows, ListWorkflowWorkers, ListWorkflows};
use callboard_admin::workflows::{
    WorkflowConcurrencyLimits, WorkflowCount, WorkflowCounts, WorkflowLine, WorkflowPage,
    WorkflowPhase, WorkflowWorkerLine, WorkflowWorkerList,
};
use callboard_base::clock;
use callboard_handler::cursor::invalid_cursor;
use callboard_http::error::ApiError;
use callboard_network::queries::NodeQueryClient;
use callboard_policy::workflow::InvocationLimits;
use callboard_types::Timestamp;
use callboard_workflow_core::keys::InstanceKey;
use callboard_workflow_core::requests::Payloads;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use prost::Message;

use super::{MAX_CONCURRENT, timeline, times, wait_sentence};
use crate::api::WorkflowApi;
use crate::search::{FoundInstance, InstanceQuery, SearchError, SearchPage};

/// The size of histories after which a page diagnoses no further instances.
const MAX_DIAGNOSED_BYTES: usize = 32 << 20;
/// How many histories a page reads at a time.
const MAX_CONCURRENT_DIAGNOSES: usize = 8;

/// Lists one page of the instances that match the request.
///
/// # Errors
///
/// A parameter is invalid, or an owner does not respond.
pub async fn list(api: &WorkflowApi, request: ListWorkflows) -> Result<WorkflowPage, ApiError> {
    let wants_diagnosis = request.diagnose;
    let statuses = Vec::from_iter(request.status);
    let query = build_query(api, request, &statuses, clock::wall())?;
    let SearchPage { items, next } = find(api, &query).await?;

    let line = |found: FoundInstance| async move {
        timeline::found_line(&found, api.workflows.get(&found.key, Payloads::With).await)
    };
    let lines: Vec<_> = stream::iter(items)
        .map(line)
        .buffered(MAX_CONCURRENT)
        .collect()
        .await;

    let mut instances: Vec<_> = lines.into_iter().flatten().collect();
    if wants_diagnosis {
        diagnose_all(api, &mut instances).await;
    }
    Ok(WorkflowPage { instances, next })
}

/// Counts the instances that match the request, by status.
///
/// # Errors
///
/// A parameter is invalid, or an owner does not respond.
pub async fn count(api: &WorkflowApi, request: CountWorkflows) -> Result<WorkflowCounts, ApiError> {
    let filter = ListWorkflows {
        namespace: request.namespace,
        app: request.app,
        name: request.name,
        since: request.since,
        before: request.before,
        ..Default::default()
    };
    let query = build_query(api, filter, &WorkflowPhase::ALL, clock::wall())?;
    let search = api.workflows.search();
    let totals = search.count(&query).await.map_err(search_error)?;

    let counts = WorkflowPhase::ALL.map(|status| {
        let number = i32::from(timeline::wire_status(status));
        let total = totals.get(&number).copied().unwrap_or_default();
        WorkflowCount {
            status,
            count: total.count.into(),
            is_lower_bound: total.is_lower_bound,
        }
    });
    Ok(WorkflowCounts {
        counts: counts.to_vec(),
    })
}

/// Lists the workers that this node knows. `nodes` provides the names of their nodes.
///
/// # Errors
///
/// It does not fail, because it asks no other node.
pub async fn list_workers(
    api: &WorkflowApi,
    _: ListWorkflowWorkers,
    nodes: &NodeQueryClient,
) -> Result<WorkflowWorkerList, ApiError> {
    let directory = api.workflows.workers().directory().borrow().clone();
    let mut workers: Vec<_> = directory
        .offers()
        .map(|(node, offer)| WorkflowWorkerLine {
            namespace: offer.namespace.clone(),
            app: offer.app.clone(),
            node: nodes.name(node),
            streams: offer.streams.len(),
            max_item_bytes: offer.max_bytes as u64,
            workflow_limits: concurrency_limits(&offer.settings.workflows),
            activity_limits: concurrency_limits(&offer.settings.activities),
        })
        .collect();

    workers.sort_by(|a, b| (&a.namespace, &a.app, &a.node).cmp(&(&b.namespace, &b.app, &b.node)));
    Ok(WorkflowWorkerList { workers })
}

/// Converts a filter to a query. `statuses` replaces the status of the filter: if it is empty, all
/// match. Durations count back from `now`.
pub fn build_query(
    api: &WorkflowApi,
    filter: ListWorkflows,
    statuses: &[WorkflowPhase],
    now: Timestamp,
) -> Result<InstanceQuery, ApiError> {
    // With an app, default to this node's namespace, so that a listing shows exactly what a change
    // with the same filter reaches.
    let default_namespace = filter
        .app
        .is_some()
        .then(|| api.actors.namespace().to_owned());

    Ok(InstanceQuery {
        namespace: filter.namespace.or(default_namespace),
        app: filter.app,
        name: filter.name,
        statuses: statuses
            .iter()
            .map(|status| timeline::wire_status(*status).into())
            .collect(),
        created_from: filter
            .since
            .map(|text| times::parse_past("since", &text, now))
            .transpose()?,
        created_before: filter
            .before
            .map(|text| times::parse_past("before", &text, now))
            .transpose()?,
        limit: filter.limit.0,
        cursor: filter.after,
        id_prefix: filter.id_prefix.unwrap_or_default(),
    })
}

/// Finds one page of instances.
pub async fn find(
    api: &WorkflowApi,
    query: &InstanceQuery,
) -> Result<SearchPage<FoundInstance>, ApiError> {
    let search = api.workflows.search();
    search.find(query).await.map_err(search_error)
}

/// Marks the blocked instances, until their histories exceed `MAX_DIAGNOSED_BYTES`.
async fn diagnose_all(api: &WorkflowApi, lines: &mut [WorkflowLine]) {
    let mut bytes_read = 0;
    for chunk in lines.chunks_mut(MAX_CONCURRENT_DIAGNOSES) {
        let diagnoses = Vec::from_iter(chunk.iter_mut().map(|line| diagnose(api, line)));
        bytes_read += join_all(diagnoses).await.into_iter().sum::<usize>();
        if bytes_read >= MAX_DIAGNOSED_BYTES {
            return;
        }
    }
}

/// Marks an instance if it is blocked, and returns the size of the events that it has read.
async fn diagnose(api: &WorkflowApi, line: &mut WorkflowLine) -> usize {
    if line.status.has_ended() {
        return 0;
    }

    let key = InstanceKey::new(&*line.namespace, &*line.app, &*line.id);
    // One instance that cannot be read must not fail the list.
    let Ok(description) = api.workflows.describe_alone(&key).await else {
        return 0;
    };

    line.blocked = wait_sentence(api, &key, &description.waits)
        .filter(|sentence| sentence.is_blocked)
        .map(|sentence| sentence.text);

    let events = description.history.iter().chain(&description.inbox);
    events.map(Message::encoded_len).sum()
}

fn concurrency_limits(limits: &InvocationLimits) -> WorkflowConcurrencyLimits {
    WorkflowConcurrencyLimits {
        per_node: limits.per_node,
        global: limits.global,
        by_name: limits.by_name.clone(),
    }
}

fn search_error(error: SearchError) -> ApiError {
    match error {
        SearchError::InvalidCursor => invalid_cursor(),
        SearchError::Actors(error) => read_failed(error),
    }
}
