//! Fetches the app's list of subscriptions: from each of its processes as soon as that is healthy,
//! and again later.
//!
//! The routes in the list are *closed* to the ingress, so that outside clients cannot post events
//! to them. If the app keeps failing to give a list, the routes last known stay closed.
//!
//! A server that reloads its code keeps its port open, so the node sees no new process. The node
//! therefore asks again if an event finds no handler. An app that has given a list is also asked
//! after a broken connection, and regularly: the reload of an idle app leaves no sign. A later list
//! replaces the subscriptions, but the earlier routes stay closed.

use std::time::Duration;

use bytes::Bytes;
use callboard_app::callback_routes::delivery_routes;
use callboard_app::topics::ListedSubscriptions;
use callboard_app::{AppChannel, AppView};
use callboard_base::clock;
use callboard_base::problems::Problem;
use callboard_base::tasks::Tasks;
use callboard_dapr::pubsub::subscription::{
    BulkWindow, RefusedSubscription, SubscriptionKind, SubscriptionSpec, TopicSubscription,
    read_list,
};
use callboard_proto::dapr::runtime as wire;
use callboard_types::Backoff;
use callboard_util::work::{OverBudget, REQUEST_STEPS, WorkBudget};
use prost::Message;
use tokio::sync::watch;

use crate::problems::SUBSCRIPTIONS_UNKNOWN;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How many closed routes accumulate across reloads. Beyond that, only those of the first list and
/// of the latest one stay closed.
const MAX_KEPT_ROUTES: usize = 10_000;
/// The delay after a request without a response. It doubles with each further one.
const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// An app that has given no list for this long is reported as failing. If it responds with errors
/// at once, that happens at the third request.
const FAILING_AFTER: Duration = Duration::from_millis(2_500);
/// The shortest delay before a missing handler or a broken connection triggers another request.
pub const MIN_REFRESH_DELAY: Duration = Duration::from_secs(1);
/// The longest interval between two requests to an app that has given a list.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// How long an event without a handler waits for the next list.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(10);

/// The entries of an app's list.
pub type ListedEntries = Vec<Result<TopicSubscription, RefusedSubscription>>;

/// An app's response to the request for its subscriptions.
enum SubscribeResponse {
    List(ListedEntries),
    /// The same list as last time.
    Unchanged,
    /// The app has no such endpoint, so it has no subscriptions. It may still have the handlers of
    /// earlier ones.
    Absent,
    /// A response that is not a list, as many apps without subscriptions send for any unknown path.
    /// The text is for the log.
    Unreadable(String),
}

/// Lets handlers request a refresh of the app's list. Many of their requests share one call to the
/// app.
#[derive(Default)]
pub struct ListRequests {
    /// The number of the last request.
    requested: watch::Sender<u64>,
    /// The number of the last request after which the app was queried.
    served: watch::Sender<u64>,
}

impl ListRequests {
    /// Requests a refresh, and waits until a newer list has been applied or the app has failed to
    /// give one.
    pub async fn refresh(&self) {
        self.requested.send_modify(|requested| *requested += 1);
        let number = *self.requested.borrow();
        let mut served = self.served.subscribe();
        let _ = tokio::time::timeout(REFRESH_TIMEOUT, served.wait_for(|served| *served >= number))
            .await;
    }

    async fn wait_for_request(&self) {
        let served = *self.served.borrow();
        let _ = self
            .requested
            .subscribe()
            .wait_for(|requested| *requested > served)
            .await;
    }
}

/// Calls `on_list` with each new list, and with `None` each time a process fails to give its first
/// one. It never ends, because `app` holds the sender of the watched view.
pub async fn follow(
    app: &AppChannel,
    tasks: &Tasks,
    requests: &ListRequests,
    on_list: impl Fn(Option<ListedEntries>),
) {
    let mut views = app.watch();
    loop {
        let Ok(process) = views.wait_for(is_up).await.map(|view| view.app_process) else {
            return;
        };
        let fetching = async {
            let mut last_list = None;
            fetch_first_list(app, process, tasks, &mut last_list, &on_list).await;
            follow_reloads(app, tasks, requests, last_list, &on_list).await;
        };
        tokio::select! {
            biased;
            _ = views.wait_for(|view| view.app_process != process) => {}
            () = fetching => {}
        }
    }
}

fn is_up(view: &AppView) -> bool {
    view.healthy && view.config_read
}

/// Fetches the list from one process of the app, and retries until it responds.
async fn fetch_first_list(
    app: &AppChannel,
    process: u64,
    tasks: &Tasks,
    last_list: &mut Option<Bytes>,
    on_list: &impl Fn(Option<ListedEntries>),
) {
    let routes = app.callback_routes();
    let started_at = clock::monotonic();
    let mut backoff = Backoff::new(INITIAL_RETRY_DELAY, MAX_RETRY_DELAY);

    let response = loop {
        let reason = match fetch_list(app, tasks, last_list).await {
            Ok(response) => break response,
            Err(reason) => reason,
        };

        let delay = backoff.next_delay();
        if delay == INITIAL_RETRY_DELAY {
            tracing::info!(
                why = reason,
                "the app has not named its subscriptions: the node asks again"
            );
        }
        if clock::monotonic().saturating_since(started_at) >= FAILING_AFTER {
            tasks.problems().raise(failing_app_problem());
            routes.settle(process);
        }

        on_list(None);
        tokio::time::sleep(delay).await;
        let _ = app.watch().wait_for(is_up).await;
    };

    let list = match response {
        SubscribeResponse::List(list) => {
            routes.set_listed(routes_in(&list).iter().map(String::as_str));
            Some(list)
        }
        SubscribeResponse::Unchanged => None,
        SubscribeResponse::Absent => Some(Vec::new()),
        SubscribeResponse::Unreadable(reason) => {
            tracing::warn!("cannot read the app's list of subscriptions: {reason}");
            None
        }
    };

    routes.settle(process);
    tasks.problems().clear(SUBSCRIPTIONS_UNKNOWN, "");
    on_list(list);
}

/// Fetches the list again whenever the app may have loaded other code. It never ends.
async fn follow_reloads(
    app: &AppChannel,
    tasks: &Tasks,
    requests: &ListRequests,
    mut last_list: Option<Bytes>,
    on_list: &impl Fn(Option<ListedEntries>),
) {
    let routes = app.callback_routes();
    let first_routes = routes.listed().borrow().clone();
    let mut broken_at = app.broken_at();

    loop {
        let has_list = last_list.is_some();
        let reload_hint = async {
            tokio::time::sleep(MIN_REFRESH_DELAY).await;
            tokio::select! {
                biased;
                Ok(()) = broken_at.changed(), if has_list => {}
                () = requests.wait_for_request() => {}
            }
        };
        tokio::select! {
            biased;
            () = routes.wait_until_stale() => {}
            () = reload_hint => {}
            () = tokio::time::sleep(REFRESH_INTERVAL), if has_list => {}
        }

        let requested = *requests.requested.borrow();
        if let Ok(SubscribeResponse::List(list)) = fetch_list(app, tasks, &mut last_list).await {
            let current_routes = routes.listed().borrow().clone();
            let kept_routes = if current_routes.len() <= MAX_KEPT_ROUTES {
                &current_routes
            } else {
                &first_routes
            };
            routes.set_listed(
                kept_routes
                    .iter()
                    .chain(&routes_in(&list))
                    .map(String::as_str),
            );
            on_list(Some(list));
        }
        requests.served.send_replace(requested);
    }
}

/// Returns the routes of all entries. The app also has handlers for the entries that the node
/// refuses.
fn routes_in(list: &ListedEntries) -> Vec<String> {
    list.iter()
        .flat_map(|entry| match entry {
            Ok(subscription) => delivery_routes(subscription),
            Err(refused) => refused.paths.clone(),
        })
        .collect()
}

/// Requests the app's list once.
///
/// `last_list` has the bytes of the last list, so that the same one is not compiled again. The
/// error is a text for the log.
async fn fetch_list(
    app: &AppChannel,
    tasks: &Tasks,
    last_list: &mut Option<Bytes>,
) -> Result<SubscribeResponse, String> {
    let listed = tokio::time::timeout(RESPONSE_TIMEOUT, app.list_subscriptions()).await;
    let listed = listed
        .map_err(|_elapsed| "no answer in time")?
        .map_err(|error| error.to_string())?;

    let bytes = match &listed {
        ListedSubscriptions::Json(body) => Some(Bytes::copy_from_slice(body)),
        ListedSubscriptions::Grpc(list) => Some(Bytes::from(list.encode_to_vec())),
        ListedSubscriptions::Absent
        | ListedSubscriptions::Refused(_)
        | ListedSubscriptions::Failed(_) => None,
    };
    if bytes.is_some() && bytes == *last_list {
        return Ok(SubscribeResponse::Unchanged);
    }

    let response = read_response(app, tasks, listed).await?;
    if matches!(response, SubscribeResponse::List(_)) {
        *last_list = bytes;
    }
    Ok(response)
}

/// Parses the app's response. An unreadable one is a failure only if the app has had routes before.
async fn read_response(
    app: &AppChannel,
    tasks: &Tasks,
    listed: ListedSubscriptions,
) -> Result<SubscribeResponse, String> {
    let reason = match listed {
        ListedSubscriptions::Absent => return Ok(SubscribeResponse::Absent),
        ListedSubscriptions::Grpc(list) => {
            let entries = list.subscriptions.into_iter();
            return parse_in_pool(tasks, |budget| {
                Ok(SubscribeResponse::List(
                    entries.map(|entry| from_grpc(entry, budget)).collect(),
                ))
            })
            .await;
        }
        ListedSubscriptions::Json(body) => {
            let is_array = body.trim_ascii().starts_with(b"[");
            let parsed = parse_in_pool(tasks, move |budget| {
                budget
                    .hold_json(&body)
                    .map(|_memory| read_list(&body, budget))
            })
            .await?;
            match parsed {
                Ok(list) => return Ok(SubscribeResponse::List(list)),
                Err(error) if is_array => return Err(error.to_string()),
                Err(error) => error.to_string(),
            }
        }
        ListedSubscriptions::Failed(reason) => return Err(reason),
        ListedSubscriptions::Refused(reason) => reason,
    };

    if !app.callback_routes().listed().borrow().is_empty() {
        return Err(reason);
    }
    Ok(SubscribeResponse::Unreadable(reason))
}

/// Reads a list in the compute pool. All its expressions share one budget.
async fn parse_in_pool<T: Send + 'static>(
    tasks: &Tasks,
    read: impl FnOnce(&WorkBudget) -> Result<T, OverBudget> + Send + 'static,
) -> Result<T, String> {
    tasks
        .compute()
        .run("subscriptions", REQUEST_STEPS, read)
        .await
        .flatten()
        .map_err(|over| over.to_string())
}

fn failing_app_problem() -> Problem {
    Problem::new(
        SUBSCRIPTIONS_UNKNOWN,
        "the app keeps failing to name its subscriptions, so only the routes last known are \
         closed to the ingress",
        "let it answer GET /dapr/subscribe with a list or with 404; if it has no subscriptions \
         in its code, start its node with --disable-init-endpoints subscribe",
    )
}

fn from_grpc(
    entry: wire::TopicSubscription,
    budget: &WorkBudget,
) -> Result<TopicSubscription, RefusedSubscription> {
    let routes = entry.routes.unwrap_or_default();
    let bulk = entry.bulk_subscribe.filter(|bulk| bulk.enabled);
    // An app without routes finds its handler by the topic, and gets an empty path.
    let has_default = routes.rules.is_empty() || !routes.default.is_empty();
    let spec = SubscriptionSpec {
        pubsub: entry.pubsub_name.clone(),
        topic: entry.topic.clone(),
        rules: routes
            .rules
            .into_iter()
            .map(|rule| (rule.r#match, rule.path))
            .collect(),
        default_path: has_default.then_some(routes.default),
        metadata: entry.metadata.into_iter().collect(),
        dead_letter_topic: entry.dead_letter_topic,
        bulk: bulk.map(|bulk| {
            BulkWindow::new(
                bulk.max_messages_count.into(),
                bulk.max_await_duration_ms.into(),
            )
        }),
    };

    let (pubsub, topic) = (entry.pubsub_name, entry.topic);
    spec.compile(SubscriptionKind::Programmatic, budget)
        .map_err(|reason| RefusedSubscription {
            pubsub,
            topic,
            paths: Vec::new(),
            why: reason,
        })
}
