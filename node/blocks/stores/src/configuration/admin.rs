//! The items of Dapr's configuration stores, for operators.
//!
//! Items are rows of the built-in store, so each node can read and write them. It queries the other
//! nodes for their stores. Only a node with the Component has the key of an encrypted store, and it
//! decrypts items only for operators.
//!
//! The history of an item is one row in a second bucket (a set of keys that is stored together) of
//! its store. It has the changes that operators have made. A value that an app has written over the
//! state API enters the history when an operator replaces it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use callboard_actors::Error;
use callboard_actors::admin::errors::read_failed;
use callboard_actors::admin::namespaces::choose_namespace;
use callboard_actors::api::errors::common_error;
use callboard_actors::owner::Error as OwnerError;
use callboard_admin::data::{
    SettingHistory, SettingLine, SettingPage, SettingStore, SettingStores, SettingVersion,
};
use callboard_admin::requests::{
    DeleteSetting, GetSettingHistory, ListSettingStores, ListSettings, SetSetting,
};
use callboard_base::clock;
use callboard_cluster_core::OperatorRole;
use callboard_handler::cursor::{decode_cursor, encode_cursor};
use callboard_handler::texts::preview;
use callboard_http::error::{ApiCode, ApiError};
use callboard_machine::partition::{ActorOp, CommandRejection, StateValue, check_actor};
use callboard_resources::StateComponent;
use callboard_types::ActorKey;
use callboard_types::bucket::{HISTORY_BUCKET, StateBucket};
use callboard_util::human::rfc3339;
use callboard_util::parse::json::quoted;

use super::context::ConfigurationApi;
use super::inventory::{DefinedStore, DefinedStoresQuery};

/// The maximum number of versions in the history of one item.
const MAX_HISTORY_VERSIONS: usize = 100;
/// The maximum total size of the values in the history of one item.
const MAX_HISTORY_BYTES: usize = 512 << 10;
/// The maximum number of attempts to write a history that is changed concurrently.
const MAX_ATTEMPTS: usize = 5;
/// How many stores are read for one page.
const MAX_STORES_PER_PAGE: usize = 20;

/// A configuration store, as this node and this caller can use it.
struct ItemStore {
    defined: DefinedStore,
    /// The Component with the key of an encrypted store. `None` if there is no key, or this request
    /// may not use it.
    key_component: Option<Arc<StateComponent>>,
}

impl ItemStore {
    fn new(api: &ConfigurationApi, defined: DefinedStore, role: Option<OperatorRole>) -> Self {
        let may_decrypt =
            defined.namespace == api.state.actors.namespace() && role != Some(OperatorRole::Reader);
        let resources = api.node.resources.current();
        let component = resources
            .configuration_stores
            .iter()
            .find(|component| component.name == defined.name && component.encryption.is_some());

        Self {
            key_component: if may_decrypt {
                component.cloned()
            } else {
                None
            },
            defined,
        }
    }

    /// Resolves the store of a request about one item. It need not be defined yet: items may be set
    /// before their app starts.
    async fn resolve(
        api: &ConfigurationApi,
        namespace: Option<&str>,
        name: Option<&str>,
        role: Option<OperatorRole>,
    ) -> Result<Self, ApiError> {
        let stores = defined_stores(api, namespace, name).await;
        let names: BTreeSet<&str> = stores.iter().map(|store| store.name.as_str()).collect();
        let name = match (name, Vec::from_iter(names).as_slice()) {
            (Some(name), _) => name.to_owned(),
            (None, [only]) => (*only).to_owned(),
            (None, []) => {
                return Err(ApiError::bad_request(
                    "no running app has a configuration store: name one",
                ));
            }
            (None, several) => {
                return Err(ApiError::bad_request(format_args!(
                    "name one of the stores {}",
                    several.join(", ")
                )));
            }
        };

        let namespace = choose_namespace(
            &api.state.actors,
            namespace,
            stores
                .iter()
                .map(|store| store.namespace.as_str())
                .collect(),
        )?;
        let is_encrypted = stores
            .iter()
            .any(|store| store.namespace == namespace && store.is_encrypted);

        let store = Self::new(
            api,
            DefinedStore {
                namespace,
                name,
                is_encrypted,
            },
            role,
        );
        check_actor(&store.item_bucket()).map_err(ApiError::bad_request)?;
        if store.is_locked() {
            let message = "the store is encrypted: ask the node of an app that has it, with the \
                       token of an operator";
            return Err(ApiError::new(ApiCode::Conflict, message));
        }
        Ok(store)
    }

    /// Whether the store is encrypted with a key that this request cannot use.
    fn is_locked(&self) -> bool {
        self.defined.is_encrypted && self.key_component.is_none()
    }

    /// The bucket of the items, which have no partition key.
    fn item_bucket(&self) -> ActorKey {
        self.bucket("")
    }

    fn bucket(&self, partition_key: &str) -> ActorKey {
        StateBucket {
            namespace: self.defined.namespace.clone(),
            store: self.defined.name.clone(),
            prefix: String::new(),
            partition_key: partition_key.to_owned(),
        }
        .storage_key()
    }

    /// Encrypts a value, if the store is encrypted.
    fn seal(&self, plain: Vec<u8>) -> Bytes {
        match self
            .key_component
            .as_ref()
            .and_then(|store| store.encryption.as_ref())
        {
            Some(encryption) => encryption.seal(&plain).into(),
            None => plain.into(),
        }
    }

    /// Returns the plaintext of a value, or `None` if this request cannot decrypt it.
    fn open(&self, stored: &StateValue) -> Option<Bytes> {
        match self
            .key_component
            .as_ref()
            .and_then(|store| store.encryption.as_ref())
        {
            Some(encryption) => encryption.open(&stored.value).ok().map(Bytes::from),
            None if self.is_locked() => None,
            None => Some(stored.value.clone()),
        }
    }

    /// Returns the text that apps get: a JSON string without its quotes, and anything else as it
    /// is.
    fn text(&self, stored: &StateValue) -> Option<String> {
        let plain = self.open(stored)?;
        Some(
            serde_json::from_slice(&plain)
                .unwrap_or_else(|_| String::from_utf8_lossy(&plain).into_owned()),
        )
    }

    fn setting_line(&self, key: &str, stored: &StateValue) -> SettingLine {
        let text = self.text(stored);
        SettingLine {
            namespace: self.defined.namespace.clone(),
            store: self.defined.name.clone(),
            key: key.to_owned(),
            is_partial: text.is_none(),
            size: text.as_ref().map_or(stored.value.len(), String::len) as u64,
            value: text.unwrap_or_default(),
            revision: stored.revision,
            ..SettingLine::default()
        }
    }

    async fn current_value(
        &self,
        api: &ConfigurationApi,
        key: &str,
    ) -> Result<Option<String>, Error> {
        Ok(api
            .state
            .actors
            .state(&self.item_bucket(), key)
            .await?
            .and_then(|stored| self.text(&stored)))
    }

    /// Reads the recorded versions of an item, and the revision of their row.
    async fn read_history(
        &self,
        api: &ConfigurationApi,
        key: &str,
    ) -> Result<(Vec<SettingVersion>, Option<u64>), Error> {
        let row = api
            .state
            .actors
            .state(&self.bucket(HISTORY_BUCKET), key)
            .await?;
        let versions = row
            .as_ref()
            .and_then(|row| serde_json::from_slice(&self.open(row)?).ok());
        Ok((versions.unwrap_or_default(), row.map(|row| row.revision)))
    }

    /// Sets or deletes an item, and then records that in its history. These are two writes, because
    /// the two rows may be in different partitions.
    async fn change(
        &self,
        api: &ConfigurationApi,
        key: &str,
        value: Option<String>,
    ) -> Result<(), ApiError> {
        let previous = self.current_value(api, key).await.map_err(read_failed)?;

        let name = key.to_owned();
        let now = clock::wall();
        let op = match &value {
            Some(text) => ActorOp::Upsert {
                key: name,
                value: self.seal(quoted(text).into_bytes()),
                expires_at: None,
            },
            None if previous.is_none() => return Err(no_item()),
            None => ActorOp::Delete { key: name },
        };
        let written = Box::pin(api.state.actors.write(&self.item_bucket(), vec![op], now)).await;
        written.map_err(|error| common_error(&error).unwrap_or_else(|| read_failed(error)))?;

        let version = SettingVersion {
            value,
            at: Some(rfc3339(now)),
        };
        if let Err(error) = Box::pin(self.record_version(api, key, previous, version)).await {
            tracing::warn!(
                key,
                %error,
                "a configuration item has changed, but its history lacks the change"
            );
        }
        Ok(())
    }

    /// Adds `version` to the history of an item, retrying if the history changes concurrently.
    async fn record_version(
        &self,
        api: &ConfigurationApi,
        key: &str,
        previous: Option<String>,
        version: SettingVersion,
    ) -> Result<(), Error> {
        let bucket = self.bucket(HISTORY_BUCKET);
        let mut attempts = 0;
        loop {
            attempts += 1;
            let (recorded, revision) = self.read_history(api, key).await?;
            let versions = with_version(with_current(recorded, previous.clone()), version.clone());
            let value = self.seal(serde_json::to_vec(&versions).unwrap_or_default());

            let ops = vec![
                ActorOp::Expect {
                    key: key.to_owned(),
                    revision,
                },
                ActorOp::Upsert {
                    key: key.to_owned(),
                    value,
                    expires_at: None,
                },
            ];
            match api.state.actors.write(&bucket, ops, clock::wall()).await {
                Err(Error::Owner(OwnerError::Rejected(CommandRejection::Unexpected {
                    ..
                }))) if attempts < MAX_ATTEMPTS => {}
                result => return result,
            }
        }
    }
}

/// Lists the configuration stores of the running nodes.
///
/// # Errors
///
/// None: nodes that do not respond are left out.
pub async fn stores(
    api: &ConfigurationApi,
    request: ListSettingStores,
) -> Result<SettingStores, ApiError> {
    let to_setting_store =
        |DefinedStore {
             namespace, name, ..
         }: DefinedStore| SettingStore { namespace, name };
    let stores = defined_stores(api, request.namespace.as_deref(), request.store.as_deref()).await;
    Ok(SettingStores {
        stores: stores.into_iter().map(to_setting_store).collect(),
    })
}

/// Returns one page of the items of the selected stores.
///
/// # Errors
///
/// The cursor or the name of the store is invalid, or an owner does not respond.
pub async fn items(
    api: &ConfigurationApi,
    request: ListSettings,
    role: Option<OperatorRole>,
) -> Result<SettingPage, ApiError> {
    let limit = request.limit.0;
    let after = decode_cursor::<3>(request.after.as_deref())?;
    let mut stores =
        defined_stores(api, request.namespace.as_deref(), request.store.as_deref()).await;
    if stores.is_empty() && request.store.is_some() {
        stores.push(
            ItemStore::resolve(
                api,
                request.namespace.as_deref(),
                request.store.as_deref(),
                role,
            )
            .await?
            .defined,
        );
    }

    if let Some([namespace, name, _]) = &after {
        stores.retain(|store| (&store.namespace, &store.name) >= (namespace, name));
    }

    let mut page = SettingPage::default();
    for (visited, defined) in stores.into_iter().enumerate() {
        let cursor_for = |key: &str| {
            Some(encode_cursor(&[
                defined.namespace.as_str(),
                defined.name.as_str(),
                key,
            ]))
        };
        if page.items.len() == limit || visited == MAX_STORES_PER_PAGE {
            page.next = cursor_for("");
            break;
        }

        let store = ItemStore::new(api, defined.clone(), role);
        let bucket = store.item_bucket();
        if let Some(key) = request.key.as_deref() {
            let found = api
                .state
                .actors
                .state(&bucket, key)
                .await
                .map_err(read_failed)?;
            page.items
                .extend(found.map(|stored| store.setting_line(key, &stored)));
            continue;
        }

        let after_key = after
            .as_ref()
            .filter(|[namespace, name, _]| *namespace == defined.namespace && *name == defined.name)
            .map(|[_, _, key]| key.as_str());
        let (mut rows, has_more) = api
            .state
            .actors
            .state_page(&bucket, after_key)
            .await
            .map_err(read_failed)?;

        let capacity = limit - page.items.len();
        let has_more = has_more || rows.len() > capacity;
        rows.truncate(capacity);
        page.items.extend(
            rows.iter()
                .map(|row| truncate_value(store.setting_line(&row.key, &row.value))),
        );
        if has_more && let Some(last) = rows.last() {
            page.next = cursor_for(&last.key);
            break;
        }
    }

    Ok(page)
}

/// Returns the versions of an item, newest first.
///
/// # Errors
///
/// The store is ambiguous or cannot be decrypted, the item has no versions, or an owner does not
/// respond.
pub async fn history(
    api: &ConfigurationApi,
    request: GetSettingHistory,
    role: Option<OperatorRole>,
) -> Result<SettingHistory, ApiError> {
    let key = request.key.as_str();
    let store = ItemStore::resolve(
        api,
        request.namespace.as_deref(),
        request.store.as_deref(),
        role,
    )
    .await?;

    let (recorded, _) = store.read_history(api, key).await.map_err(read_failed)?;
    let versions = with_current(
        recorded,
        store.current_value(api, key).await.map_err(read_failed)?,
    );
    if versions.is_empty() {
        Err(no_item())
    } else {
        Ok(SettingHistory { versions })
    }
}

/// Sets an item, and records the change in its history.
///
/// # Errors
///
/// The store is ambiguous or cannot be decrypted, the key is invalid, or the write fails.
pub async fn set(
    api: &ConfigurationApi,
    request: SetSetting,
    text: String,
) -> Result<(), ApiError> {
    let key = request.key.as_str();
    // The state API refuses such a key, so no app could ask for it.
    if key.contains("||") {
        return Err(ApiError::bad_request("a key must not contain ||"));
    }

    let store = ItemStore::resolve(
        api,
        request.namespace.as_deref(),
        request.store.as_deref(),
        None,
    )
    .await?;
    store.change(api, key, Some(text)).await
}

/// Deletes an item, and records the change in its history.
///
/// # Errors
///
/// The store is ambiguous or cannot be decrypted, there is no such item, or the write fails.
pub async fn delete(api: &ConfigurationApi, request: DeleteSetting) -> Result<(), ApiError> {
    let key = request.key.as_str();
    let store = ItemStore::resolve(
        api,
        request.namespace.as_deref(),
        request.store.as_deref(),
        None,
    )
    .await?;
    store.change(api, key, None).await
}

/// Returns the stores of running nodes that the request selects, in order. A store is encrypted if
/// one node says so.
async fn defined_stores(
    api: &ConfigurationApi,
    namespace: Option<&str>,
    name: Option<&str>,
) -> Vec<DefinedStore> {
    let responses = api.queries.query_all(&DefinedStoresQuery).await.responses;
    let meta = api.state.actors.meta().borrow().clone();

    let mut stores = Vec::new();
    for (node, mut defined) in responses {
        // An enrolled gateway speaks only for its own namespace.
        if let Some(gateway) = meta.gateway(node) {
            defined.retain(|store| gateway.is_in(&store.namespace));
        }
        stores.extend(defined);
    }
    stores.retain(|store| {
        namespace.is_none_or(|only| only == store.namespace)
            && name.is_none_or(|only| only == store.name)
    });

    // Encrypted definitions sort first, so they survive the deduplication.
    stores.sort_by(|a, b| {
        (&a.namespace, &a.name, !a.is_encrypted).cmp(&(&b.namespace, &b.name, !b.is_encrypted))
    });
    stores.dedup_by(|a, b| a.namespace == b.namespace && a.name == b.name);
    stores
}

fn truncate_value(line: SettingLine) -> SettingLine {
    let (value, is_cut) = preview(line.value.as_bytes());
    SettingLine {
        value,
        is_partial: line.is_partial || is_cut,
        ..line
    }
}

/// Adds the current value to the history, if an app has changed it since the last record.
fn with_current(versions: Vec<SettingVersion>, current: Option<String>) -> Vec<SettingVersion> {
    let is_recorded = versions.first().and_then(|newest| newest.value.as_ref()) == current.as_ref();
    if is_recorded {
        versions
    } else {
        with_version(
            versions,
            SettingVersion {
                value: current,
                at: None,
            },
        )
    }
}

/// Adds a version to the history, and drops the oldest ones that exceed the limits.
fn with_version(mut versions: Vec<SettingVersion>, latest: SettingVersion) -> Vec<SettingVersion> {
    versions.insert(0, latest);

    let mut bytes = 0;
    let mut retained: usize = 0;
    for version in versions.iter().take(MAX_HISTORY_VERSIONS) {
        bytes += version.value.as_ref().map_or(0, String::len);
        if bytes > MAX_HISTORY_BYTES {
            break;
        }
        retained += 1;
    }

    // The latest version stays, however large it is.
    versions.truncate(retained.max(1));
    versions
}

fn no_item() -> ApiError {
    ApiError::new(ApiCode::NotFound, "the store has no item with that key")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(text: &str) -> SettingVersion {
        SettingVersion {
            value: Some(text.to_owned()),
            at: Some("noon".to_owned()),
        }
    }

    #[test]
    fn a_history_shows_what_an_app_has_changed() {
        let of_app = |value: Option<&str>| SettingVersion {
            value: value.map(str::to_owned),
            at: None,
        };
        assert!(with_current(Vec::new(), None).is_empty());
        assert_eq!(
            with_current(vec![version("1")], Some("1".to_owned())),
            [version("1")]
        );
        assert_eq!(
            with_current(vec![version("1")], Some("2".to_owned())),
            [of_app(Some("2")), version("1")]
        );
        assert_eq!(
            with_current(vec![version("1")], None),
            [of_app(None), version("1")]
        );
    }

    #[test]
    fn a_history_is_short_in_number_and_in_bytes() {
        assert_eq!(
            with_version(vec![version("1"); MAX_HISTORY_VERSIONS], version("2")).len(),
            MAX_HISTORY_VERSIONS
        );
        let half = version(&"x".repeat(MAX_HISTORY_BYTES / 2));
        assert_eq!(
            with_version(vec![half.clone(), half], version("2")).len(),
            2
        );
    }
}
