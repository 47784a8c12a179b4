//! The items of Dapr's configuration stores, for operators.
//!
//! Items are rows of the built-in store, so each node can read and write them. It asks the other
//! nodes which stores there are. Only a node with the Component has the key of an encrypted store,
//! and it opens that only for operators.
//!
//! The history of an item is one row in a second bucket of its store. It has the changes that were
//! made here. A value that an app has written over the state API enters the history when an
//! operator replaces it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use callboard_actors::Error;
use callboard_actors::owner::Error as OwnerError;
use callboard_admin::data::{
    SettingHistory, SettingLine, SettingPage, SettingStore, SettingStores, SettingVersion,
};
use callboard_admin::requests::{
    DeleteSetting, GetSettingHistory, ListSettingStores, ListSettings, SetSetting,
};
use callboard_base::clock;
use callboard_cluster::operators::OperatorRole;
use callboard_http::error::{ApiCode, ApiError};
use callboard_machine::partition::{ActorOp, CommandRejection, StateValue, check_actor};
use callboard_resources::StateComponent;
use callboard_types::ActorKey;
use callboard_types::bucket::{HISTORY_BUCKET, StateBucket};
use callboard_util::human::rfc3339;
use callboard_util::parse::json::quoted;

use super::errors::unavailable;
use super::namespaces::choose_namespace;
use super::pages::{cursor, cursor_parts};
use super::texts::shown;
use crate::configuration_stores::{DefinedStore, DefinedStoresQuestion};
use crate::context::NodeContext;
use crate::operations::actors::errors::common;

/// The most texts in the history of one item, and their most bytes.
const HISTORY_LENGTH: usize = 100;
const HISTORY_BYTES: usize = 512 << 10;
/// How often a history is written if another change comes between its read and its write.
const TRIES: usize = 5;
/// How many stores are read for one page.
const STORES_VISITED: usize = 20;

/// A configuration store, as this node and this caller can use it.
struct ItemStore {
    defined: DefinedStore,
    /// The Component with the key of an encrypted store. `None`: it has no key, or the key is not
    /// for this request.
    with_key: Option<Arc<StateComponent>>,
}

impl ItemStore {
    fn new(node: &NodeContext, defined: DefinedStore, role: Option<OperatorRole>) -> Self {
        let is_ours =
            defined.namespace == node.actors.namespace() && role != Some(OperatorRole::Reader);
        let resources = node.resources.now();
        let own = resources
            .configurations
            .iter()
            .find(|own| own.name == defined.name && own.encryption.is_some());
        Self {
            with_key: own.filter(|_| is_ours).cloned(),
            defined,
        }
    }

    /// The store of a request about one item. It need not be defined yet: items may be set before
    /// their app starts.
    async fn of(
        node: &NodeContext,
        namespace: Option<&str>,
        name: Option<&str>,
        role: Option<OperatorRole>,
    ) -> Result<Self, ApiError> {
        let all = defined_stores(node, namespace, name).await;
        let names: BTreeSet<&str> = all.iter().map(|store| store.name.as_str()).collect();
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
            node,
            namespace,
            all.iter().map(|store| store.namespace.as_str()).collect(),
        )?;
        let is_encrypted = all
            .iter()
            .any(|store| store.namespace == namespace && store.is_encrypted);
        let store = Self::new(
            node,
            DefinedStore {
                namespace,
                name,
                is_encrypted,
            },
            role,
        );
        check_actor(&store.bucket("")).map_err(ApiError::bad_request)?;
        if store.is_closed() {
            let why = "the store is encrypted: ask the node of an app that has it, with the \
                       token of an operator";
            return Err(ApiError::new(ApiCode::Conflict, why));
        }
        Ok(store)
    }

    fn is_closed(&self) -> bool {
        self.defined.is_encrypted && self.with_key.is_none()
    }

    fn bucket(&self, partition_key: &str) -> ActorKey {
        let (namespace, store) = (self.defined.namespace.clone(), self.defined.name.clone());
        StateBucket {
            namespace,
            store,
            prefix: String::new(),
            partition_key: partition_key.to_owned(),
        }
        .place()
    }

    fn seal(&self, plain: Vec<u8>) -> Bytes {
        match self
            .with_key
            .as_ref()
            .and_then(|store| store.encryption.as_ref())
        {
            Some(encryption) => encryption.seal(&plain).into(),
            None => plain.into(),
        }
    }

    /// `None`: this request cannot decrypt the value.
    fn open(&self, stored: &StateValue) -> Option<Bytes> {
        match self
            .with_key
            .as_ref()
            .and_then(|store| store.encryption.as_ref())
        {
            Some(encryption) => encryption.open(&stored.value).ok().map(Bytes::from),
            None => (!self.is_closed()).then(|| stored.value.clone()),
        }
    }

    /// The text that apps get: a JSON string without its quotes, and anything else as it is.
    fn text(&self, stored: &StateValue) -> Option<String> {
        let plain = self.open(stored)?;
        Some(
            serde_json::from_slice(&plain)
                .unwrap_or_else(|_| String::from_utf8_lossy(&plain).into_owned()),
        )
    }

    fn line(&self, key: &str, stored: &StateValue) -> SettingLine {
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

    async fn present(&self, node: &NodeContext, key: &str) -> Result<Option<String>, Error> {
        Ok(node
            .actors
            .state(&self.bucket(""), key)
            .await?
            .and_then(|stored| self.text(&stored)))
    }

    /// The recorded versions of an item, and the revision of their row.
    async fn recorded(
        &self,
        node: &NodeContext,
        key: &str,
    ) -> Result<(Vec<SettingVersion>, Option<u64>), Error> {
        let row = node.actors.state(&self.bucket(HISTORY_BUCKET), key).await?;
        let versions = row
            .as_ref()
            .and_then(|row| serde_json::from_slice(&self.open(row)?).ok());
        Ok((versions.unwrap_or_default(), row.map(|row| row.revision)))
    }

    /// Sets or deletes an item, and then records that. The two rows may be in different partitions.
    async fn change(
        &self,
        node: &NodeContext,
        key: &str,
        value: Option<String>,
    ) -> Result<(), ApiError> {
        let before = self.present(node, key).await.map_err(unavailable)?;
        let (name, now) = (key.to_owned(), clock::wall());
        let op = match &value {
            Some(text) => ActorOp::Upsert {
                key: name,
                value: self.seal(quoted(text).into_bytes()),
                expires_at: None,
            },
            None if before.is_none() => return Err(no_item()),
            None => ActorOp::Delete { key: name },
        };
        let written = Box::pin(node.actors.write(&self.bucket(""), vec![op], now)).await;
        written.map_err(|error| common(&error).unwrap_or_else(|| unavailable(error)))?;
        let version = SettingVersion {
            value,
            at: Some(rfc3339(now)),
        };
        if let Err(error) = Box::pin(self.record(node, key, before, version)).await {
            tracing::warn!(key, %error, "a configuration item has changed, but its history lacks the change");
        }
        Ok(())
    }

    async fn record(
        &self,
        node: &NodeContext,
        key: &str,
        before: Option<String>,
        version: SettingVersion,
    ) -> Result<(), Error> {
        let (bucket, mut tries) = (self.bucket(HISTORY_BUCKET), 0);
        loop {
            tries += 1;
            let (recorded, revision) = self.recorded(node, key).await?;
            let versions = with_version(with_present(recorded, before.clone()), version.clone());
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
            match node.actors.write(&bucket, ops, clock::wall()).await {
                Err(Error::Owner(OwnerError::Rejected(CommandRejection::Unexpected {
                    ..
                }))) if tries < TRIES => {}
                written => return written,
            }
        }
    }
}

pub async fn stores(
    node: &NodeContext,
    request: ListSettingStores,
) -> Result<SettingStores, ApiError> {
    let named = |DefinedStore {
                     namespace, name, ..
                 }: DefinedStore| SettingStore { namespace, name };
    let all = defined_stores(node, request.namespace.as_deref(), request.store.as_deref()).await;
    Ok(SettingStores {
        stores: all.into_iter().map(named).collect(),
    })
}

pub async fn items(
    node: &NodeContext,
    request: ListSettings,
    role: Option<OperatorRole>,
) -> Result<SettingPage, ApiError> {
    let limit = request.limit.0;
    let after = cursor_parts::<3>(request.after.as_deref())?;
    let mut all =
        defined_stores(node, request.namespace.as_deref(), request.store.as_deref()).await;
    if all.is_empty() && request.store.is_some() {
        all.push(
            ItemStore::of(
                node,
                request.namespace.as_deref(),
                request.store.as_deref(),
                role,
            )
            .await?
            .defined,
        );
    }
    if let Some([namespace, name, _]) = &after {
        all.retain(|store| (&store.namespace, &store.name) >= (namespace, name));
    }
    let mut page = SettingPage::default();
    for (visited, defined) in all.into_iter().enumerate() {
        let place = |key: &str| {
            Some(cursor(&[
                defined.namespace.as_str(),
                defined.name.as_str(),
                key,
            ]))
        };
        if page.items.len() == limit || visited == STORES_VISITED {
            page.next = place("");
            break;
        }
        let store = ItemStore::new(node, defined.clone(), role);
        let bucket = store.bucket("");
        if let Some(key) = request.key.as_deref() {
            let found = node.actors.state(&bucket, key).await.map_err(unavailable)?;
            page.items
                .extend(found.map(|stored| store.line(key, &stored)));
            continue;
        }
        let here = after
            .as_ref()
            .filter(|after| after[0] == defined.namespace && after[1] == defined.name);
        let behind = here.map(|after| after[2].as_str());
        let (mut rows, more) = node
            .actors
            .state_page(&bucket, behind)
            .await
            .map_err(unavailable)?;
        let room = limit - page.items.len();
        let more = more || rows.len() > room;
        rows.truncate(room);
        page.items.extend(
            rows.iter()
                .map(|row| shortened(store.line(&row.key, &row.value))),
        );
        if let Some(last) = rows.last().filter(|_| more) {
            page.next = place(&last.key);
            break;
        }
    }
    Ok(page)
}

pub async fn history(
    node: &NodeContext,
    request: GetSettingHistory,
    role: Option<OperatorRole>,
) -> Result<SettingHistory, ApiError> {
    let key = request.key.as_str();
    let store = ItemStore::of(
        node,
        request.namespace.as_deref(),
        request.store.as_deref(),
        role,
    )
    .await?;
    let (recorded, _) = store.recorded(node, key).await.map_err(unavailable)?;
    let versions = with_present(
        recorded,
        store.present(node, key).await.map_err(unavailable)?,
    );
    if versions.is_empty() {
        Err(no_item())
    } else {
        Ok(SettingHistory { versions })
    }
}

pub async fn set(node: &NodeContext, request: SetSetting, text: String) -> Result<(), ApiError> {
    let key = request.key.as_str();
    // The state API refuses such a key, so no app could ask for it.
    if key.contains("||") {
        return Err(ApiError::bad_request("a key must not contain ||"));
    }
    let store = ItemStore::of(
        node,
        request.namespace.as_deref(),
        request.store.as_deref(),
        None,
    )
    .await?;
    store.change(node, key, Some(text)).await
}

pub async fn delete(node: &NodeContext, request: DeleteSetting) -> Result<(), ApiError> {
    let key = request.key.as_str();
    let store = ItemStore::of(
        node,
        request.namespace.as_deref(),
        request.store.as_deref(),
        None,
    )
    .await?;
    store.change(node, key, None).await
}

/// The stores of running nodes that the request selects, in order. A store is encrypted if one node
/// says so.
async fn defined_stores(
    node: &NodeContext,
    namespace: Option<&str>,
    name: Option<&str>,
) -> Vec<DefinedStore> {
    let answers = node
        .cluster
        .questions
        .ask_all(&DefinedStoresQuestion)
        .await
        .answers;
    let mut all: Vec<DefinedStore> = answers.into_values().flatten().collect();
    all.retain(|store| {
        namespace.is_none_or(|only| only == store.namespace)
            && name.is_none_or(|only| only == store.name)
    });
    all.sort_by(|a, b| {
        (&a.namespace, &a.name, !a.is_encrypted).cmp(&(&b.namespace, &b.name, !b.is_encrypted))
    });
    all.dedup_by(|a, b| a.namespace == b.namespace && a.name == b.name);
    all
}

fn shortened(line: SettingLine) -> SettingLine {
    let (value, is_cut) = shown(line.value.as_bytes());
    SettingLine {
        value,
        is_partial: line.is_partial || is_cut,
        ..line
    }
}

/// The history with the present value, if an app has changed that since the last record.
fn with_present(versions: Vec<SettingVersion>, present: Option<String>) -> Vec<SettingVersion> {
    let is_recorded = versions.first().and_then(|last| last.value.as_ref()) == present.as_ref();
    if is_recorded {
        versions
    } else {
        with_version(
            versions,
            SettingVersion {
                value: present,
                at: None,
            },
        )
    }
}

/// The history with one more version, and without the oldest ones that are then too many.
fn with_version(mut versions: Vec<SettingVersion>, latest: SettingVersion) -> Vec<SettingVersion> {
    versions.insert(0, latest);
    let mut bytes = 0;
    let kept = versions.iter().take(HISTORY_LENGTH).take_while(|version| {
        bytes += version.value.as_ref().map_or(0, String::len);
        bytes <= HISTORY_BYTES
    });
    let kept = kept.count().max(1);
    versions.truncate(kept);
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
        assert!(with_present(Vec::new(), None).is_empty());
        assert_eq!(
            with_present(vec![version("1")], Some("1".to_owned())),
            [version("1")]
        );
        assert_eq!(
            with_present(vec![version("1")], Some("2".to_owned())),
            [of_app(Some("2")), version("1")]
        );
        assert_eq!(
            with_present(vec![version("1")], None),
            [of_app(None), version("1")]
        );
    }

    #[test]
    fn a_history_is_short_in_number_and_in_bytes() {
        assert_eq!(
            with_version(vec![version("1"); HISTORY_LENGTH], version("2")).len(),
            HISTORY_LENGTH
        );
        let half = version(&"x".repeat(HISTORY_BYTES / 2));
        assert_eq!(
            with_version(vec![half.clone(), half], version("2")).len(),
            2
        );
    }
}
