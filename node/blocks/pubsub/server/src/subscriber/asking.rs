//! Asks the app for its subscriptions: each of its processes as soon as that is healthy, and again
//! later.
//!
//! The answer also says which routes are closed to the ingress. If the app keeps failing, the
//! routes last known count.
//!
//! A server that reloads its code keeps its port open, so the node sees no new process. It asks
//! again if an event finds no handler. An app that has given a list is also asked after a broken
//! connection, and regularly: the reload of an idle app leaves no sign. A later list replaces the
//! subscriptions, but opens no route.

use std::time::Duration;

use bytes::Bytes;
use callboard_app::callback_routes::routes_of;
use callboard_app::topics::ListedSubscriptions;
use callboard_app::{AppChannel, AppView};
use callboard_base::clock;
use callboard_base::problems::{Problem, ProblemKind};
use callboard_base::tasks::Tasks;
use callboard_dapr::pubsub::subscription::{
    BulkWindow, RefusedSubscription, SubscriptionKind, SubscriptionSpec, TopicSubscription,
    read_list,
};
use callboard_proto::dapr::runtime as wire;
use callboard_util::work::{OverBudget, REQUEST_STEPS, WorkBudget};
use prost::Message;
use tokio::sync::watch;

const ANSWERS_WITHIN: Duration = Duration::from_secs(30);
/// With more routes, only those of the first list and of the last one stay closed.
const KEPT_ROUTES: usize = 10_000;
/// The pause after a request without an answer. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// An app keeps failing if it has given no list for this time. With quick errors, that is its third
/// one.
const FAILING_AFTER: Duration = Duration::from_millis(2_500);
/// The shortest pause before a missing handler or a broken connection makes the node ask again.
pub const ASK_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// The longest pause between two requests to an app that has given a list.
const ASK_EVERY: Duration = Duration::from_secs(10);
/// How long an event without a handler waits for the next list.
const RELISTED_WITHIN: Duration = Duration::from_secs(10);

/// The entries of an app's list.
pub type ListedEntries = Vec<Result<TopicSubscription, RefusedSubscription>>;

/// What an app answers when the node asks for its subscriptions.
enum SubscribeAnswer {
    List(ListedEntries),
    /// The same list as last time.
    Unchanged,
    /// It does not know the question, so it has no subscriptions. It may still have the handlers of
    /// earlier ones.
    Absent,
    /// Something else, as many apps without subscriptions answer for each unknown path. The text is
    /// for the log.
    Unreadable(String),
}

/// Lets handlers have the app asked again. Many of their requests share one question to the app.
#[derive(Default)]
pub struct ListRequests {
    /// The number of the last request.
    made: watch::Sender<u64>,
    /// The number of the last request after which the app was asked.
    served: watch::Sender<u64>,
}

impl ListRequests {
    /// Returns when the subscriptions follow a later answer of the app, or the app has given none.
    pub async fn ask_again(&self) {
        self.made.send_modify(|made| *made += 1);
        let number = *self.made.borrow();
        let mut served = self.served.subscribe();
        let _ = tokio::time::timeout(RELISTED_WITHIN, served.wait_for(|served| *served >= number))
            .await;
    }

    async fn wait_for_request(&self) {
        let served = *self.served.borrow();
        let _ = self.made.subscribe().wait_for(|made| *made > served).await;
    }
}

/// Calls `take` with each new list, and with `None` each time a process fails to give its first
/// one. It never ends, because `app` keeps its own view open.
pub async fn follow(
    app: &AppChannel,
    tasks: &Tasks,
    requests: &ListRequests,
    take: impl Fn(Option<ListedEntries>),
) {
    let mut views = app.watch();
    loop {
        let Ok(process) = views.wait_for(is_up).await.map(|view| view.app_process) else {
            return;
        };
        let asking = async {
            let mut last = None;
            ask_process(app, process, tasks, &mut last, &take).await;
            follow_reloads(app, tasks, requests, last, &take).await;
        };
        tokio::select! {
            biased;
            _ = views.wait_for(|view| view.app_process != process) => {}
            () = asking => {}
        }
    }
}

fn is_up(view: &AppView) -> bool {
    view.healthy && view.config_read
}

/// Asks one process of the app until it answers.
async fn ask_process(
    app: &AppChannel,
    process: u64,
    tasks: &Tasks,
    last: &mut Option<Bytes>,
    take: &impl Fn(Option<ListedEntries>),
) {
    let routes = app.callback_routes();
    let begun = clock::monotonic();
    let mut pause = FIRST_PAUSE;
    let answer = loop {
        let why = match ask(app, tasks, last).await {
            Ok(answer) => break answer,
            Err(why) => why,
        };
        if pause == FIRST_PAUSE {
            tracing::info!(
                why,
                "the app has not named its subscriptions: the node asks again"
            );
        }
        if clock::monotonic().saturating_since(begun) >= FAILING_AFTER {
            tasks.problems().raise(keeps_failing());
            routes.settle(process);
        }
        take(None);
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
        let _ = app.watch().wait_for(is_up).await;
    };
    let list = match answer {
        SubscribeAnswer::List(list) => {
            routes.set_listed(routes_in(&list).iter().map(String::as_str));
            Some(list)
        }
        SubscribeAnswer::Unchanged => None,
        SubscribeAnswer::Absent => Some(Vec::new()),
        SubscribeAnswer::Unreadable(why) => {
            tracing::warn!("cannot read the app's list of subscriptions: {why}");
            None
        }
    };
    routes.settle(process);
    tasks
        .problems()
        .clear(ProblemKind::SubscriptionsUnknown, "");
    take(list);
}

/// Asks again whenever the app may have loaded other code. It never ends.
async fn follow_reloads(
    app: &AppChannel,
    tasks: &Tasks,
    requests: &ListRequests,
    mut last: Option<Bytes>,
    take: &impl Fn(Option<ListedEntries>),
) {
    let routes = app.callback_routes();
    let first = routes.listed().borrow().clone();
    let mut broken_at = app.broken_at();
    loop {
        let has_list = last.is_some();
        let sign = async {
            tokio::time::sleep(ASK_AGAIN_AFTER).await;
            tokio::select! {
                biased;
                Ok(()) = broken_at.changed(), if has_list => {}
                () = requests.wait_for_request() => {}
            }
        };
        tokio::select! {
            biased;
            () = routes.wait_until_stale() => {}
            () = sign => {}
            () = tokio::time::sleep(ASK_EVERY), if has_list => {}
        }
        let made = *requests.made.borrow();
        if let Ok(SubscribeAnswer::List(list)) = ask(app, tasks, &mut last).await {
            let known =
                Some(routes.listed().borrow().clone()).filter(|known| known.len() <= KEPT_ROUTES);
            routes.set_listed(
                known
                    .as_ref()
                    .unwrap_or(&first)
                    .iter()
                    .chain(&routes_in(&list))
                    .map(String::as_str),
            );
            take(Some(list));
        }
        requests.served.send_replace(made);
    }
}

/// The app also has handlers for the entries that the node refuses.
fn routes_in(list: &ListedEntries) -> Vec<String> {
    list.iter()
        .flat_map(|entry| {
            entry
                .as_ref()
                .map_or_else(|refused| refused.paths.clone(), routes_of)
        })
        .collect()
}

/// `last` has the bytes of the last list, so that the same one is not compiled again. The error is
/// a text for the log.
async fn ask(
    app: &AppChannel,
    tasks: &Tasks,
    last: &mut Option<Bytes>,
) -> Result<SubscribeAnswer, String> {
    let listed = tokio::time::timeout(ANSWERS_WITHIN, app.list_subscriptions()).await;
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
    if bytes.is_some() && bytes == *last {
        return Ok(SubscribeAnswer::Unchanged);
    }
    let answer = read_answer(app, tasks, listed).await?;
    if matches!(answer, SubscribeAnswer::List(_)) {
        *last = bytes;
    }
    Ok(answer)
}

/// An unreadable answer is a failure only if the app has had routes before.
async fn read_answer(
    app: &AppChannel,
    tasks: &Tasks,
    listed: ListedSubscriptions,
) -> Result<SubscribeAnswer, String> {
    let why = match listed {
        ListedSubscriptions::Absent => return Ok(SubscribeAnswer::Absent),
        ListedSubscriptions::Grpc(list) => {
            let entries = list.subscriptions.into_iter();
            return compile(tasks, |budget| {
                Ok(SubscribeAnswer::List(
                    entries.map(|entry| of_grpc(entry, budget)).collect(),
                ))
            })
            .await;
        }
        ListedSubscriptions::Json(body) => {
            let is_array = body.trim_ascii().starts_with(b"[");
            match compile(tasks, move |budget| {
                budget
                    .hold_json(&body)
                    .map(|_memory| read_list(&body, budget))
            })
            .await?
            {
                Ok(list) => return Ok(SubscribeAnswer::List(list)),
                Err(error) if is_array => return Err(error.to_string()),
                Err(error) => error.to_string(),
            }
        }
        ListedSubscriptions::Failed(why) => return Err(why),
        ListedSubscriptions::Refused(why) => why,
    };
    if !app.callback_routes().listed().borrow().is_empty() {
        return Err(why);
    }
    Ok(SubscribeAnswer::Unreadable(why))
}

/// Reads a list in the compute pool. All its expressions share one budget.
async fn compile<T: Send + 'static>(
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

fn keeps_failing() -> Problem {
    Problem::new(
        ProblemKind::SubscriptionsUnknown,
        "the app keeps failing to name its subscriptions, so only the routes last known are \
         closed to the ingress",
        "let it answer GET /dapr/subscribe with a list or with 404; if it has no subscriptions \
         in its code, start its node with --disable-init-endpoints subscribe",
    )
}

fn of_grpc(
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
        .map_err(|why| RefusedSubscription {
            pubsub,
            topic,
            paths: Vec::new(),
            why,
        })
}
