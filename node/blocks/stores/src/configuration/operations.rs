//! The configuration API: items that operators change, and that apps read and watch.
//!
//! A configuration store is a name for the built-in store. All apps share its items. Operators
//! write them with `callboard config set`, and apps over the state API, with the name of the
//! configuration store.
//!
//! A subscription polls the items twice a second, so it keeps working when another node becomes
//! their owner. It reads them page by page, and keeps only their keys and etags. If the app refuses
//! a change, the subscription forgets the item's etag after a delay. So the app gets the item
//! again, with the value that it has then.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use callboard_app::{AppChannel, path};
use callboard_base::clock;
use callboard_base::held::{BodyOrigin, HeldMemory};
use callboard_base::tasks::TaskKind;
use callboard_handler::NodePhase;
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError};
use callboard_http::grpc::detail::ErrorDetail;
use callboard_http::hints;
use callboard_machine::limits;
use callboard_proto::dapr::common::ConfigurationItem;
use callboard_resources::StateComponent;
use callboard_util::Instant;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Request};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::context::ConfigurationApi;
use super::subscriptions::OpenSubscription;
use crate::metrics::ComponentKind;
use crate::state::operations::{self as state, BulkItem, FoundValue, RequestMetadata};

/// The interval between two comparisons of a subscription's items.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of items that a request reads or watches, whether or not it names their keys.
const MAX_ITEMS: usize = limits::MAX_OPS;
/// The maximum total size of the items that a request without keys reads.
const MAX_BYTES: usize = 64 << 20;
/// How much the delay before an item is sent again grows with each refusal.
const RETRY_DELAY_STEP: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);
/// The number of consecutive refusals of an item at which a warning is logged.
const WARN_AFTER: u32 = 5;

/// Items by key.
pub type ConfigurationItems = HashMap<String, ConfigurationItem>;

/// An item, and the etag of its value in the store.
#[derive(Debug, Clone, Default, PartialEq)]
struct StoredItem {
    item: ConfigurationItem,
    etag: String,
}

/// Items that were read together.
#[derive(Debug)]
struct ItemPage {
    items: BTreeMap<String, StoredItem>,
    /// Whether more items may follow.
    has_more: bool,
}

impl ItemPage {
    /// Returns the key after which the next page begins, or `None` for the last page.
    fn next_cursor(&self) -> Option<&String> {
        if self.has_more {
            self.items.keys().next_back()
        } else {
            None
        }
    }
}

/// Returns the items with these keys, or all items if `keys` is empty. Keys without a value are
/// left out.
///
/// # Errors
///
/// There is no such store, it has too many items to return them all, or its owner does not respond.
pub async fn get(
    api: &ConfigurationApi,
    store: &str,
    keys: Vec<String>,
) -> Result<ConfigurationItems, ApiError> {
    let component = find_store(api, store)?;

    let started_at = clock::monotonic();
    let items = read_all(api, &component, &keys).await;
    api.state.component_metrics.record(
        ComponentKind::Configuration,
        (store, "get"),
        started_at,
        &items,
    );

    if items.as_ref().is_ok_and(HashMap::is_empty) {
        Box::pin(warn_if_empty(api, &component)).await;
    }
    items
}

/// Logs a warning if the store is empty, once per store.
///
/// Guides for Dapr put the items into Redis, which this node never reads. A user who follows them
/// would wonder where the items are.
async fn warn_if_empty(api: &ConfigurationApi, store: &StateComponent) {
    let is_first_check = api
        .subscriptions
        .checked_stores
        .lock()
        .insert(store.name.clone());

    if is_first_check
        && state::read_page(&api.state, store, None)
            .await
            .is_ok_and(|(items, _)| items.is_empty())
    {
        let (name, kind) = (&store.name, &store.kind);
        tracing::warn!(
            "the app reads the configuration store {name} ({kind}), which is empty. It is the \
             built-in store, so items on another server are not seen. Add one with `callboard \
             config set KEY VALUE --store {name}`"
        );
    }
}

/// Reads page after page, and fails if the items exceed the limits.
async fn read_all(
    api: &ConfigurationApi,
    component: &StateComponent,
    keys: &[String],
) -> Result<ConfigurationItems, ApiError> {
    let mut items = ConfigurationItems::new();
    let mut bytes = 0;
    let mut after: Option<String> = None;
    loop {
        let page = read_page(api, component, keys, after.as_deref()).await?;
        after = page.next_cursor().cloned();

        bytes += page
            .items
            .iter()
            .map(|(key, stored)| key.len() + stored.item.value.len())
            .sum::<usize>();
        items.extend(
            page.items
                .into_iter()
                .map(|(key, stored)| (key, stored.item)),
        );

        if items.len() > MAX_ITEMS || (after.is_some() && bytes > MAX_BYTES) {
            return Err(too_many_items_error(component));
        }
        if after.is_none() {
            return Ok(items);
        }
    }
}

fn too_many_items_error(store: &StateComponent) -> ApiError {
    let (name, mebibytes) = (&store.name, MAX_BYTES >> 20);
    ApiError::bad_request(format_args!(
        "{name} has more than {MAX_ITEMS} items or {mebibytes} MiB: name the keys"
    ))
}

/// Reads the items with these keys. If `keys` is empty, reads the page that follows the key
/// `after`.
async fn read_page(
    api: &ConfigurationApi,
    component: &StateComponent,
    keys: &[String],
    after: Option<&str>,
) -> Result<ItemPage, ApiError> {
    let store = &component.name;
    let to_error = |reason: &str| {
        ApiError::new(
            ApiCode::ConfigurationGet,
            format!("failed to get items of {store}: {reason}"),
        )
    };

    let values = if keys.is_empty() {
        state::read_page(&api.state, component, after).await
    } else {
        let default_parallelism = 0;
        let result = state::get_bulk(
            &api.state,
            store,
            keys.to_vec(),
            default_parallelism,
            &RequestMetadata::new(),
        )
        .await;
        result.map(|values| (values.items, false))
    };
    let (values, has_more) = values.map_err(|error| {
        if error.code == ApiCode::StateBulkGet {
            to_error(&error.message)
        } else {
            error
        }
    })?;

    let mut items = BTreeMap::new();
    for BulkItem { key, result } in values {
        if let Some(value) = result.map_err(|reason| to_error(&reason))? {
            items.insert(key, parse_item(value, component.is_redis()));
        }
    }
    Ok(ItemPage { items, has_more })
}

/// Converts a stored value into an item.
///
/// If the stored JSON is a string, its text is the item's value. If the Component's type is Redis,
/// a version may follow: `101||2`.
fn parse_item(stored: FoundValue, is_redis: bool) -> StoredItem {
    let text = serde_json::from_slice::<String>(&stored.data);
    let text = text.unwrap_or_else(|_| String::from_utf8_lossy(&stored.data).into_owned());
    let (value, version) = match text.split_once("||") {
        Some((value, version)) if is_redis => (value.to_owned(), version.to_owned()),
        Some(_) | None => (text, String::new()),
    };

    StoredItem {
        item: ConfigurationItem {
            value,
            version,
            metadata: HashMap::new(),
        },
        etag: stored.etag,
    }
}

fn find_store(api: &ConfigurationApi, store: &str) -> Result<Arc<StateComponent>, ApiError> {
    crate::store_call::check_chosen(&api.node, store, ApiCode::ConfigurationStoreNotConfigured)?;
    let resources = api.node.resources.current();
    let found = resources
        .configuration_stores
        .iter()
        .find(|component| component.name == store)
        .cloned();

    found.ok_or_else(|| {
        let (code, reason, message) = if resources.configuration_stores.is_empty() {
            (
                ApiCode::ConfigurationStoreNotConfigured,
                "DAPR_CONFIGURATION_STORE_NOT_CONFIGURED",
                "configuration stores not configured".to_owned(),
            )
        } else {
            (
                ApiCode::ConfigurationStoreNotFound,
                "DAPR_CONFIGURATION_STORE_NOT_FOUND",
                format!("configuration store {store} not found"),
            )
        };
        let stores = resources.configuration_stores.iter();
        let names = stores.map(|known| known.name.as_str());
        ApiError::new(code, message)
            .with_details(vec![ErrorDetail::Reason(reason, Vec::new())])
            .log_hint(hints::choices("configuration stores", names))
    })
}

/// A subscription. It ends when this is dropped.
pub struct ConfigurationWatch {
    api: ConfigurationApi,
    pub id: String,
    store: String,
    keys: Vec<String>,
    _memory_of_keys: HeldMemory,
    /// The etags of the items that the app knows. Their values are not kept.
    known_etags: BTreeMap<String, String>,
    /// The last key that has been compared, or `None` if the next comparison begins with the first
    /// item.
    cursor: Option<String>,
    /// Changes that are not delivered yet, at most those of one page. Apps expect one event for
    /// each.
    pending_changes: VecDeque<(String, ConfigurationItem)>,
    refused: RefusedItems,
    ended: CancellationToken,
}

impl ConfigurationWatch {
    /// Watches the items with these keys, or all items if `keys` is empty.
    ///
    /// # Errors
    ///
    /// As for [`get`]; or there are too many subscriptions, or the node is stopping.
    pub async fn open(
        api: &ConfigurationApi,
        store: String,
        keys: Vec<String>,
    ) -> Result<Self, ApiError> {
        let component = find_store(api, &store)?;
        let id = uuid::Uuid::new_v4().to_string();
        let started_at = clock::monotonic();
        let key_bytes = keys
            .iter()
            .map(|key| (key.len() + size_of::<String>()) as u64)
            .sum();
        let memory =
            HeldMemory::for_body(BodyOrigin::Own, key_bytes).map_err(ApiError::no_memory)?;
        let mut watch = Self {
            _memory_of_keys: memory,
            api: api.clone(),
            id,
            store,
            keys,
            known_etags: BTreeMap::new(),
            cursor: None,
            pending_changes: VecDeque::new(),
            refused: RefusedItems::default(),
            ended: CancellationToken::new(),
        };

        let result = watch.load_etags().await;
        api.state.component_metrics.record(
            ComponentKind::Configuration,
            (&watch.store, "get"),
            started_at,
            &result,
        );
        result?;
        if watch.known_etags.is_empty() {
            Box::pin(warn_if_empty(api, &component)).await;
        }

        let subscription = OpenSubscription {
            store: watch.store.clone(),
            ended: watch.ended.clone(),
        };
        api.subscriptions.add(watch.id.clone(), subscription)?;
        Ok(watch)
    }

    /// Records the current etags of all items, without notifying the app.
    async fn load_etags(&mut self) -> Result<(), ApiError> {
        loop {
            self.compare_page().await?;
            self.pending_changes.clear();
            if self.cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Waits for the next item that changes, and returns it with its key. A deleted item has
    /// neither value nor version. Returns `None` if the app has unsubscribed, the node closes its
    /// servers, or the store has too many items.
    pub async fn next(&mut self) -> Option<(String, ConfigurationItem)> {
        let closing = self.api.node.closing.clone();
        let ended = self.ended.clone();
        tokio::select! {
            biased;
            () = ended.cancelled() => None,
            () = closing.cancelled() => None,
            changed = self.next_change() => changed,
        }
    }

    async fn next_change(&mut self) -> Option<(String, ConfigurationItem)> {
        loop {
            if let Some(next) = self.pending_changes.pop_front() {
                return Some(next);
            }

            if self.cursor.is_none() {
                tokio::time::sleep(POLL_INTERVAL).await;
                self.refused
                    .forget_etags(&mut self.known_etags, clock::monotonic());
            }

            if let Err(error) = self.compare_page().await {
                let store = &self.store;
                if self.known_etags.len() > MAX_ITEMS {
                    tracing::warn!(
                        store,
                        "a subscription to configuration items ends: {}",
                        error.message
                    );
                    return None;
                }
                tracing::debug!(
                    store,
                    error = %error.message,
                    "cannot compare configuration items"
                );
                self.cursor = None;
            }
        }
    }

    /// Compares one page of items with those that the app knows.
    async fn compare_page(&mut self) -> Result<(), ApiError> {
        let store = find_store(&self.api, &self.store)?;
        // Boxed, because the future is large.
        let page = Box::pin(read_page(
            &self.api,
            &store,
            &self.keys,
            self.cursor.as_deref(),
        ))
        .await?;

        let next = page.next_cursor().cloned();
        self.pending_changes.extend(diff_page(
            &mut self.known_etags,
            self.cursor.as_deref(),
            page,
        ));
        self.cursor = next;

        if self.known_etags.len() > MAX_ITEMS {
            Err(too_many_items_error(&store))
        } else {
            Ok(())
        }
    }
}

impl Drop for ConfigurationWatch {
    fn drop(&mut self) {
        self.api.subscriptions.open.lock().remove(&self.id);
    }
}

/// The items whose last change the app has refused. Maps a key to the number of consecutive
/// refusals and the time of the next attempt.
#[derive(Default)]
struct RefusedItems(BTreeMap<String, (u32, Instant)>);

impl RefusedItems {
    /// Records a refusal, and returns the number of consecutive refusals of the item.
    ///
    /// Returns `None` if [`MAX_ITEMS`] other items are tracked already; the item is then not sent
    /// again. This can happen only with deleted items, because a store has no more than that.
    fn add(&mut self, key: &str, now: Instant) -> Option<u32> {
        let count = match self.0.get(key) {
            Some((count, _)) => count.saturating_add(1),
            None if self.0.len() < MAX_ITEMS => 1,
            None => return None,
        };

        let delay = RETRY_DELAY_STEP.saturating_mul(count).min(MAX_RETRY_DELAY);
        self.0
            .insert(key.to_owned(), (count, now.saturating_add(delay)));
        Some(count)
    }

    fn remove(&mut self, key: &str) {
        self.0.remove(key);
    }

    /// Makes the next comparison report the items whose retry is due, including deleted ones. It
    /// sets their known etags to the empty string, which never matches a stored etag.
    fn forget_etags(&self, known_etags: &mut BTreeMap<String, String>, now: Instant) {
        let due = self.0.iter().filter(|(_, (_, retry_at))| *retry_at <= now);
        known_etags.extend(due.map(|(key, _)| (key.clone(), String::new())));
    }
}

/// Updates `known_etags` from the page that follows the key `after`, and returns the changed items.
fn diff_page(
    known_etags: &mut BTreeMap<String, String>,
    after: Option<&str>,
    page: ItemPage,
) -> Vec<(String, ConfigurationItem)> {
    // A known key that is in the range of this page, but is not on it, has been deleted.
    let range = (
        after.map_or(Bound::Unbounded, Bound::Excluded),
        Bound::Unbounded,
    );
    let last = page.next_cursor();
    let known_keys = known_etags.range::<str, _>(range).map(|(key, _)| key);
    let known_keys = known_keys.take_while(|key| last.is_none_or(|last| *key <= last));
    let deleted: Vec<String> = known_keys
        .filter(|key| !page.items.contains_key(*key))
        .cloned()
        .collect();

    let mut changed = Vec::new();
    for key in deleted {
        known_etags.remove(&key);
        changed.push((key, ConfigurationItem::default()));
    }

    for (key, StoredItem { item, etag }) in page.items {
        if known_etags.get(&key) != Some(&etag) {
            known_etags.insert(key.clone(), etag);
            changed.push((key, item));
        }
    }
    changed
}

/// Ends a subscription. Returns whether there was one.
pub fn unsubscribe(api: &ConfigurationApi, store: &str, id: &str) -> bool {
    let mut open = api.subscriptions.open.lock();
    let is_known = open
        .get(id)
        .is_some_and(|subscription| subscription.store == store);
    if is_known && let Some(subscription) = open.remove(id) {
        subscription.ended.cancel();
    }
    is_known
}

/// Subscribes an app that gets each change by `POST /configuration/{store}/{key}`. Returns the
/// subscription's id.
///
/// # Errors
///
/// As for [`ConfigurationWatch::open`]; or the node cannot call an app.
pub async fn subscribe_app(
    api: &ConfigurationApi,
    store: String,
    keys: Vec<String>,
) -> Result<String, ApiError> {
    find_store(api, &store)?;
    if !api.node.app.is_initialized() {
        let message = "app channel is not initialized. cannot subscribe to configuration updates";
        return Err(ApiError::new(ApiCode::AppChannelNil, message));
    }

    let mut watch = ConfigurationWatch::open(api, store, keys).await?;
    let id = watch.id.clone();
    let node = api.node.clone();
    api.node
        .tasks
        .spawn(TaskKind::Work, "configuration", async move {
            let mut phase = node.phase.clone();
            loop {
                let next = tokio::select! {
                    biased;
                    () = node.tasks.stopping() => None,
                    _ = phase.wait_for(|phase| *phase == NodePhase::Draining) => None,
                    next = watch.next() => next,
                };
                let Some((key, item)) = next else { return };
                notify_app(&node.app, &mut watch, &key, &item).await;
            }
        });
    Ok(id)
}

/// Sends one change to the app. If the app does not accept it, the subscription finds the item
/// again later.
async fn notify_app(
    app: &AppChannel,
    watch: &mut ConfigurationWatch,
    key: &str,
    item: &ConfigurationItem,
) {
    let body = json!({"id": watch.id, "items": {key: to_json(item)}}).to_string();
    let mut request = Request::new(Body::full(body));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = path::configuration(&watch.store, key);
    request
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));

    let why = match app.forward(request).await {
        Ok(response) if response.status().is_success() => return watch.refused.remove(key),
        Ok(response) => response.status().to_string(),
        Err(error) => error.to_string(),
    };

    let store = &watch.store;
    match watch.refused.add(key, clock::monotonic()) {
        Some(WARN_AFTER) => tracing::warn!(
            store,
            key,
            why,
            "the app refuses a configuration item; sending it again"
        ),
        Some(_) => tracing::debug!(
            store,
            key,
            why,
            "the app did not accept a configuration item"
        ),
        None => tracing::warn!(
            store,
            key,
            why,
            "the app refuses too many configuration items; this one is dropped"
        ),
    }
}

/// Renders an item for the HTTP API.
pub fn to_json(item: &ConfigurationItem) -> Value {
    let mut object = json!({"value": item.value});
    if !item.version.is_empty() {
        object["version"] = item.version.as_str().into();
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(etags: &[(&str, &str)], more: bool) -> ItemPage {
        let item = |etag: &str| StoredItem {
            etag: etag.to_owned(),
            ..StoredItem::default()
        };
        ItemPage {
            items: etags
                .iter()
                .map(|(key, etag)| ((*key).to_owned(), item(etag)))
                .collect(),
            has_more: more,
        }
    }

    #[test]
    fn changes_are_new_items_new_values_and_deletions() {
        let mut seen = BTreeMap::new();
        let mut changed = |after: Option<&str>, etags: &[(&str, &str)], more: bool| {
            let changed = diff_page(&mut seen, after, page(etags, more));
            changed.into_iter().map(|(key, _)| key).collect::<Vec<_>>()
        };
        let first = [("deleted", "1"), ("same", "1"), ("written", "1")];
        assert_eq!(changed(None, &first, false), ["deleted", "same", "written"]);
        let now = [("new", "1"), ("same", "1"), ("written", "2")];
        assert_eq!(changed(None, &now, false), ["deleted", "new", "written"]);
        assert!(changed(None, &now, false).is_empty());
        // A page says nothing of the items before and after it.
        assert!(changed(None, &now[..1], true).is_empty());
        assert!(changed(Some("new"), &now[1..], false).is_empty());
        assert_eq!(changed(Some("new"), &now[2..], false), ["same"]);
        assert_eq!(changed(Some("same"), &[], false), ["written"]);
    }

    #[test]
    fn a_refused_change_is_found_again_until_the_app_takes_it() {
        let second = |n: u64| Instant(n * 1_000_000);
        let (mut refused, mut seen) = (RefusedItems::default(), BTreeMap::new());
        let mut found = |refused: &RefusedItems, now: u64, etags: &[(&str, &str)]| {
            refused.forget_etags(&mut seen, second(now));
            diff_page(&mut seen, None, page(etags, false))
                .into_iter()
                .map(|(key, _)| key)
                .collect::<Vec<_>>()
        };
        let stored = [("a", "1"), ("b", "1")];
        assert_eq!(found(&refused, 0, &stored), ["a", "b"]);
        for count in 1..=100 {
            let now = u64::from(count) * 5;
            assert_eq!(refused.add("a", second(now)), Some(count));
            assert!(found(&refused, now, &stored).is_empty());
            assert_eq!(found(&refused, now + 5, &stored), ["a"]);
        }
        refused.add("a", second(600));
        assert_eq!(
            found(&refused, 600, &[("a", "2"), ("b", "2")]),
            ["a", "b"],
            "newer changes do not wait"
        );
        assert_eq!(found(&refused, 600, &[("b", "2")]), ["a"]);
        assert_eq!(
            found(&refused, 605, &[("b", "2")]),
            ["a"],
            "a deletion is sent again, too"
        );
        refused.remove("a");
        assert!(found(&refused, 700, &[("b", "2")]).is_empty());
    }

    #[test]
    fn a_text_is_shown_without_its_quotes_and_everything_else_as_it_is() {
        for (stored, expected) in [
            ("\"101\"", "101"),
            ("101", "101"),
            ("{\"a\":1}", "{\"a\":1}"),
            ("plain", "plain"),
        ] {
            let value = FoundValue {
                data: stored.into(),
                etag: "7".to_owned(),
                expires: None,
            };
            assert_eq!(parse_item(value, true).item.value, expected, "{stored}");
        }
        let found = |is_redis| {
            let StoredItem { item, etag } = parse_item(
                FoundValue {
                    data: "\"101||2\"".into(),
                    etag: "7".to_owned(),
                    expires: None,
                },
                is_redis,
            );
            (item.value, item.version, etag)
        };
        assert_eq!(
            found(true),
            ("101".to_owned(), "2".to_owned(), "7".to_owned())
        );
        assert_eq!(
            found(false),
            ("101||2".to_owned(), String::new(), "7".to_owned())
        );
    }
}
