//! Asks the app for its subscriptions: once for each of its processes, as soon as that is healthy.

use std::time::Duration;

use callboard_proto::dapr::runtime as wire;
use callboard_pubsub_core::subscription::{
    BulkWindow, RefusedSubscription, SubscriptionKind, SubscriptionSpec, TopicSubscription, read_list,
};
use callboard_sidecar::app::topics::ListedSubscriptions;
use callboard_sidecar::app::{AppChannel, AppView};

const ANSWERS_WITHIN: Duration = Duration::from_secs(30);
/// The pause after a request without an answer. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// How often an app that has answered with a server error is asked again. Some apps answer so to each unknown path.
const RETRIES_AFTER_ERROR: u32 = 5;

/// The entries of an app's list.
pub type ListedEntries = Vec<Result<TopicSubscription, RefusedSubscription>>;

/// Calls `take` after each request: with the list, or with `None` if the app has given none. It never ends, because
/// `app` keeps its own view open.
pub async fn follow(app: &AppChannel, take: impl Fn(Option<ListedEntries>)) {
    let (mut views, mut pause, mut retries) = (app.watch(), FIRST_PAUSE, 0);
    loop {
        let is_up = |view: &AppView| view.healthy && view.config_read;
        let Ok(process) = views.wait_for(is_up).await.map(|view| view.app_process) else { return };
        let answer = match tokio::time::timeout(ANSWERS_WITHIN, app.list_subscriptions()).await {
            Ok(answer) => answer.map_err(|error| error.to_string()),
            Err(_elapsed) => Err("no answer in time".to_owned()),
        };
        let is_replaced = move |view: &AppView| view.app_process != process;
        let why = match answer {
            Ok(ListedSubscriptions::Failed(why)) if retries < RETRIES_AFTER_ERROR => {
                retries += 1;
                why
            }
            Ok(answer) => {
                take(read(answer));
                (pause, retries) = (FIRST_PAUSE, 0);
                let _ = views.wait_for(is_replaced).await;
                continue;
            }
            Err(why) => why,
        };
        if pause == FIRST_PAUSE {
            tracing::info!(why, "the app has not named its subscriptions: the node asks again");
        }
        take(None);
        let _ = tokio::time::timeout(pause, views.wait_for(is_replaced)).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}

/// An answer that is no list is only logged: many apps without subscriptions answer so to each unknown path.
fn read(answer: ListedSubscriptions) -> Option<ListedEntries> {
    let entries = match answer {
        ListedSubscriptions::Absent => Ok(Vec::new()),
        ListedSubscriptions::Json(body) => read_list(&body).map_err(|error| error.to_string()),
        ListedSubscriptions::Grpc(list) => Ok(list.subscriptions.into_iter().map(of_grpc).collect()),
        ListedSubscriptions::Refused(why) | ListedSubscriptions::Failed(why) => Err(why),
    };
    entries.inspect_err(|why| tracing::warn!("cannot read the app's list of subscriptions: {why}")).ok()
}

fn of_grpc(entry: wire::TopicSubscription) -> Result<TopicSubscription, RefusedSubscription> {
    let routes = entry.routes.unwrap_or_default();
    let bulk = entry.bulk_subscribe.filter(|bulk| bulk.enabled);
    // An app without routes finds its handler by the topic, and gets an empty path.
    let has_default = routes.rules.is_empty() || !routes.default.is_empty();
    let spec = SubscriptionSpec {
        pubsub: entry.pubsub_name.clone(),
        topic: entry.topic.clone(),
        rules: routes.rules.into_iter().map(|rule| (rule.r#match, rule.path)).collect(),
        default_path: has_default.then_some(routes.default),
        metadata: entry.metadata.into_iter().collect(),
        dead_letter_topic: entry.dead_letter_topic,
        bulk: bulk.map(|bulk| BulkWindow::new(bulk.max_messages_count.into(), bulk.max_await_duration_ms.into())),
    };
    let (pubsub, topic) = (entry.pubsub_name, entry.topic);
    spec.compile(SubscriptionKind::Programmatic).map_err(|why| RefusedSubscription { pubsub, topic, why })
}
