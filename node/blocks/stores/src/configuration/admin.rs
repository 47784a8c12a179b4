//! The items of Dapr's configuration stores, for operators.
//!
//! Items are rows of the built-in store, so each node can read and write them. It queries the other
//! nodes for their stores. Only a node with the Component has the key of an encrypted store, and it
//! decrypts items only for operators.

use std::collections::BTreeSet;
use std::sync::Arc;

use callboard_actors::Error;
use callboard_actors::admin::errors::read_failed;
use callboard_actors::admin::namespaces::choose_namespace;
use callboard_actors::api::errors::common_error;
use callboard_admin::data::{
    SettingHistory, SettingLine, SettingPage, SettingStore, SettingStores,
};
use callboard_admin::requests::{
    DeleteSetting, GetSettingHistory, ListSettingStores, ListSettings, SetSetting,
};
use callboard_base::clock;
use callboard_cluster_core::OperatorRole;
use callboard_handler::cursor::{decode_cursor, encode_cursor};
use callboard_handler::texts::preview;
use callboard_http::error::{ApiCode, ApiError};
use callboard_machine::partition::{ActorOp, StateValue, check_actor};
use callboard_resources::{StateComponent, StateEncryption};
use callboard_types::ActorKey;
use callboard_util::parse::json::quoted;

use super::context::ConfigurationApi;
use super::inventory::{DefinedStore, DefinedStoresQuery};
use crate::item_history::{self, ItemHistory};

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

    /// The bucket of the items.
    fn item_bucket(&self) -> ActorKey {
        item_history::bucket(&self.defined.namespace, &self.defined.name, "")
    }

    fn encryption(&self) -> Option<&StateEncryption> {
        self.key_component.as_ref()?.encryption.as_deref()
    }

    fn history<'a>(&'a self, api: &'a ConfigurationApi) -> ItemHistory<'a> {
        let DefinedStore {
            namespace, name, ..
        } = &self.defined;
        ItemHistory::new(&api.state.actors, namespace, name, self.encryption())
    }

    /// Returns the text that apps get, or `None` if this request cannot decrypt it.
    fn text(&self, stored: &StateValue) -> Option<String> {
        item_history::text(self.encryption(), &stored.value).filter(|_| !self.is_locked())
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

    let versions = store
        .history(api)
        .versions(key)
        .await
        .map_err(read_failed)?;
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
/// The store is ambiguous or cannot be decrypted, the key is invalid, the item is not as the
/// request expects, or the write fails.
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
    let mut ops = Vec::new();
    if request.if_absent || request.revision.is_some() {
        let revision = request.revision.filter(|_| !request.if_absent);
        ops.push(ActorOp::Expect {
            key: key.to_owned(),
            revision,
        });
    }
    ops.push(ActorOp::Upsert {
        key: key.to_owned(),
        value: item_history::seal(store.encryption(), quoted(&text).into_bytes()),
        expires_at: None,
    });

    let written = Box::pin(store.history(api).write(ops, clock::wall())).await;
    written.map_err(|error| {
        if !error.is_conflict() {
            return write_failed(error);
        }
        let reason = match request.if_absent {
            true => "the item exists, and keeps its value",
            false => "the item has changed since it was read",
        };
        ApiError::new(ApiCode::Conflict, reason)
    })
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
    let stored = api.state.actors.state(&store.item_bucket(), key).await;
    stored.map_err(read_failed)?.ok_or_else(no_item)?;

    let ops = vec![ActorOp::Delete {
        key: key.to_owned(),
    }];
    let written = Box::pin(store.history(api).write(ops, clock::wall())).await;
    written.map_err(write_failed)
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

fn write_failed(error: Error) -> ApiError {
    common_error(&error).unwrap_or_else(|| read_failed(error))
}

fn no_item() -> ApiError {
    ApiError::new(ApiCode::NotFound, "the store has no item with that key")
}
