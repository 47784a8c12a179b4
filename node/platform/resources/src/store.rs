//! State stores. Each one is a name under which apps use the built-in store.
//!
//! A Component of any type `state.*` defines a state store. Its key prefix, partitioning, time to
//! live, outbox, encryption keys and `actorStateStore` are used. All other settings, such as the
//! address of a database, have no effect, and the log names them.
//!
//! If no file defines a state store, there is one with the name `statestore`, as after `dapr init`.
//! A state store that is only for other apps also counts as defined, so this app then has none. But
//! if the files come from a default location rather than a path that the user gave, there is always
//! a store with that name.
//!
//! Source: Dapr's page "How-To: Share state between applications", for `keyPrefix`.

use std::sync::Arc;

use callboard_dapr::pubsub::server_identity::ServerIdentity;
use callboard_types::bucket::{PartitionBy, PartitionKeyUse, RESERVED_STORE_PREFIX};

use super::ResourceReader;
use super::document::{ComponentSpec, ResourceDocument, ResourceValue, is_truthy};
use super::encryption::{self, StateEncryption};
use super::error::IgnoreReason;
use super::misspelling::{mentions, resembles};
use super::same_server;
use super::secrets::SecretStores;

pub(super) const TYPE_PREFIX: &str = "state.";
/// The prefix of configuration store types.
pub(crate) const CONFIGURATION_TYPE_PREFIX: &str = "configuration.";
/// The name of the store that exists without any file.
pub(super) const DEFAULT_NAME: &str = "statestore";
const KEY_PREFIX: &str = "keyPrefix";
const PARTITION_BY: &str = "partitionBy";
const ACTOR_STATE_STORE: &str = "actorStateStore";
const OUTBOX_PUBSUB: &str = "outboxPublishPubsub";
const OUTBOX_TOPIC: &str = "outboxPublishTopic";
/// Dapr needs these for its outbox, because its events and its state are in two stores. Here they
/// are accepted, but not needed.
const OUTBOX_CARRIER_SETTINGS: [&str; 2] = ["outboxPubsub", "outboxDiscardWhenMissingState"];
const TIME_TO_LIVE: &str = "ttlInSeconds";
/// The longest name and the longest prefix in bytes.
const MAX_NAME: usize = 256;
/// Separates the prefix from the key, when both are shown as one string.
const SEPARATOR: &str = "||";

/// A Component that is a name for the built-in store: one for state, for locks or for
/// configuration.
#[derive(Debug, Clone)]
pub struct StateComponent {
    /// `metadata.name`, which requests have in their path. At most 256 bytes.
    pub name: String,
    /// `spec.type`, such as `state.redis`.
    pub kind: String,
    /// `spec.version`, such as `v1`. It is only displayed.
    pub version: String,
    /// The server that the file names, if any. It is only compared, for a warning.
    pub server: Option<ServerIdentity>,
    /// The prefix of the store's keys, from `keyPrefix`. May be empty.
    pub prefix: String,
    /// `partitionBy`. Only a state store can override the default.
    pub partition_by: PartitionBy,
    /// Whether no file defines the store. It then stands in for the Redis of `dapr init`.
    pub is_default: bool,
    /// Whether the store is marked as the one for actors.
    pub is_actor_store: bool,
    /// The encryption keys, or `None` if values are stored unencrypted.
    pub encryption: Option<Arc<StateEncryption>>,
    /// How many seconds a value is kept if its request sets no time. `None`: for ever.
    pub time_to_live: Option<u32>,
    /// The outbox, or `None` if transactions publish nothing.
    pub outbox: Option<StateOutbox>,
    /// The settings that have no effect.
    pub ignored: Vec<String>,
}

/// Where the transactions of a store publish an event for each upsert.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StateOutbox {
    /// The outbox publishes to this topic.
    Topic {
        /// `outboxPublishPubsub`: the name of a Component.
        pubsub: String,
        /// `outboxPublishTopic`.
        topic: String,
    },
    /// The user wants an outbox, but a setting is missing, misspelled or in a secret. The app
    /// relies on the events, so transactions are refused.
    Incomplete,
}

/// Whether the document is a state store of any type.
pub(super) fn is_store(document: &ResourceDocument) -> bool {
    document.kind == "Component"
        && document
            .spec_type()
            .is_some_and(|kind| kind.starts_with(TYPE_PREFIX))
}

/// Whether the user has meant the document as a state store, even if its kind or its type is
/// misspelled.
pub(super) fn is_intended_store(document: &ResourceDocument) -> bool {
    let kind = document.spec_type();
    kind.is_some_and(|kind| kind.starts_with(TYPE_PREFIX))
        || ((kind.is_some() || document.kind == "Component")
            && mentions(&document.whole, encryption::PRIMARY))
}

/// Whether a text, which may not be valid YAML, looks like a state store.
pub(super) fn is_mentioned_in(text: &str) -> bool {
    let mut words = text.split(|letter: char| !letter.is_ascii_alphanumeric());
    text.to_ascii_lowercase().contains(TYPE_PREFIX)
        || words.any(|word| resembles(word, encryption::PRIMARY))
}

/// Settings for the connection to a server.
pub(super) const CONNECTION_SETTINGS: [&str; 9] = [
    "redisHost",
    "redisUsername",
    "redisPassword",
    "redisDB",
    "redisType",
    "enableTLS",
    "connectionString",
    "host",
    "url",
];

impl StateComponent {
    /// Whether this is a configuration store, whose items the state API can write, too.
    pub fn is_configuration(&self) -> bool {
        self.kind.starts_with(CONFIGURATION_TYPE_PREFIX)
    }

    /// Creates the default store, which an app has if no file defines one.
    pub fn default_for_app(app_id: &str) -> Self {
        Self {
            name: DEFAULT_NAME.to_owned(),
            kind: "state.callboard".to_owned(),
            version: "v1".to_owned(),
            server: None,
            prefix: app_id.to_owned(),
            partition_by: PartitionBy::default(),
            is_default: true,
            is_actor_store: true,
            encryption: None,
            time_to_live: None,
            outbox: None,
            ignored: Vec::new(),
        }
    }

    pub(super) fn from_document(
        document: ResourceDocument,
        reader: ResourceReader<'_>,
        secrets: &SecretStores,
    ) -> Result<Self, IgnoreReason> {
        let name = document.metadata.name.clone();
        let secret_store = document.secret_store().map(str::to_owned);
        let mentions_key = mentions(&document.whole, encryption::PRIMARY);
        let spec: ComponentSpec = document.spec()?;

        if name.len() > MAX_NAME || name.contains('\0') {
            return Err(format!("its name has more than {MAX_NAME} bytes, or a NUL").into());
        }
        if name.starts_with(RESERVED_STORE_PREFIX) {
            return Err(format!(
                "names that begin with {RESERVED_STORE_PREFIX} are reserved for the node's own \
                 stores"
            )
            .into());
        }

        let prefix = resolve_prefix(
            &spec.setting(KEY_PREFIX, reader.env)?.unwrap_or_default(),
            &name,
            reader,
        )?;
        let partition_by = parse_partition_by(&spec, reader)?;
        let is_actor_store = spec
            .setting(ACTOR_STATE_STORE, reader.env)?
            .is_some_and(|mark| is_truthy(&mark));

        let encryption =
            StateEncryption::from_spec(&spec, secret_store.as_deref(), reader.env, secrets)?
                .map(Arc::new);
        let is_encryption_meant = mentions_key
            || spec
                .settings()
                .any(|item| encryption::is_mentioned_in(&item.name));
        if encryption.is_none() && is_encryption_meant {
            return Err(format!(
                "values would not be encrypted: write {} in spec.metadata",
                encryption::PRIMARY
            )
            .into());
        }

        let outbox = parse_outbox(&spec, reader);
        let time_to_live = parse_time_to_live(&spec, reader)?;
        let ignored = ignored_settings(&spec, outbox.is_some());
        let server = same_server::identity(&spec, secret_store.as_deref(), secrets, reader.env);

        Ok(Self {
            name,
            kind: spec.kind,
            version: spec.version,
            server,
            prefix,
            partition_by,
            is_default: false,
            is_actor_store,
            encryption,
            time_to_live,
            outbox,
            ignored,
        })
    }

    /// Whether the store stands in for Redis.
    pub fn is_redis(&self) -> bool {
        self.kind.ends_with(".redis")
    }

    /// Returns how a new store with this Component treats the metadata `partitionKey`.
    ///
    /// Source: `state` in dapr/components-contrib. Only the store for Cosmos DB reads it from
    /// requests.
    pub fn partition_key_use(&self) -> PartitionKeyUse {
        let is_ignored = self.kind.strip_prefix(TYPE_PREFIX).is_some_and(|product| {
            !["callboard", "azure.cosmosdb"]
                .iter()
                .any(|partitioned| product.eq_ignore_ascii_case(partitioned))
        });
        if (is_ignored || self.is_default) && self.partition_by == PartitionBy::Prefix {
            PartitionKeyUse::Ignored
        } else {
            PartitionKeyUse::Used
        }
    }

    /// Logs that this is the built-in store, and which settings have no effect.
    pub(super) fn log(&self) {
        let Self {
            name,
            kind,
            ignored,
            ..
        } = self;
        let (purpose, hint) = match kind.split('.').next() {
            Some("configuration") => ("configuration", ". Apps write its items over the state API"),
            Some("lock") => ("lock", ""),
            Some(_) | None => ("state", ""),
        };

        // Connection settings are not worth a warning: most files have them, and users know that
        // the built-in store connects to no server.
        let is_connection_setting = |name: &String| {
            CONNECTION_SETTINGS
                .iter()
                .any(|known| known.eq_ignore_ascii_case(name))
        };
        let is_expected = ignored.iter().all(is_connection_setting);
        let ignored = match ignored.as_slice() {
            [] => String::new(),
            names => format!(": these settings have no effect: {}", names.join(", ")),
        };
        let text = format!("{purpose} store {name} ({kind}) is the built-in one{ignored}{hint}");

        if is_expected {
            tracing::info!("{text}");
        } else {
            tracing::warn!("{text}");
        }

        if self.outbox == Some(StateOutbox::Incomplete) {
            tracing::warn!(
                "state store {name} refuses transactions: its outbox needs {OUTBOX_PUBSUB} and \
                 {OUTBOX_TOPIC}"
            );
        } else if self.outbox.is_some() && self.encryption.is_some() {
            tracing::warn!(
                "state store {name} encrypts its values, but not the events of its outbox"
            );
        }
        if self.is_actor_store && self.encryption.is_some() {
            tracing::warn!(
                "state store {name} encrypts only the values of the state API, not the state of \
                 actors"
            );
        }
    }
}

/// Reads the outbox settings. Returns `None` if the store is not meant to have an outbox.
pub(super) fn parse_outbox(
    spec: &ComponentSpec,
    reader: ResourceReader<'_>,
) -> Option<StateOutbox> {
    let names_broker = |value: &ResourceValue| match value.text(reader.env) {
        Ok(text) => text.is_some_and(|text| !text.trim().is_empty()),
        // The broker's name is a reference to a secret, so assume that it is set.
        Err(_) => true,
    };
    let has_outbox = spec
        .settings()
        .any(|item| resembles(&item.name, OUTBOX_PUBSUB) && names_broker(&item.value));

    let plain = |name: &str| {
        let text = spec.setting(name, reader.env).ok().flatten()?;
        Some(text.trim().to_owned()).filter(|text| !text.is_empty())
    };
    match (plain(OUTBOX_PUBSUB), plain(OUTBOX_TOPIC)) {
        (Some(pubsub), Some(topic)) => Some(StateOutbox::Topic { pubsub, topic }),
        (Some(_) | None, _) => has_outbox.then_some(StateOutbox::Incomplete),
    }
}

/// Reads `ttlInSeconds`. A number that is not positive, or is too large, means no expiry.
fn parse_time_to_live(
    spec: &ComponentSpec,
    reader: ResourceReader<'_>,
) -> Result<Option<u32>, String> {
    let setting = spec.setting(TIME_TO_LIVE, reader.env)?;
    let Some(text) = setting.filter(|text| !text.trim().is_empty()) else {
        return Ok(None);
    };

    let seconds: i64 = text
        .trim()
        .parse()
        .map_err(|_| format!("{TIME_TO_LIVE} is no whole number"))?;
    Ok(u32::try_from(seconds).ok().filter(|seconds| *seconds > 0))
}

/// Returns the names of the settings that have no effect.
fn ignored_settings(spec: &ComponentSpec, has_outbox: bool) -> Vec<String> {
    let mut known = vec![
        KEY_PREFIX,
        PARTITION_BY,
        ACTOR_STATE_STORE,
        TIME_TO_LIVE,
        encryption::PRIMARY,
        encryption::SECONDARY,
    ];
    if has_outbox {
        known.extend(
            [OUTBOX_PUBSUB, OUTBOX_TOPIC]
                .into_iter()
                .chain(OUTBOX_CARRIER_SETTINGS),
        );
    }

    let is_known = |name: &str| known.iter().any(|known| known.eq_ignore_ascii_case(name));
    spec.settings()
        .map(|item| item.name.clone())
        .filter(|name| !is_known(name))
        .collect()
}

/// Reads `partitionBy`. A misspelling is an error, because the setting cannot be changed once the
/// store has values.
fn parse_partition_by(
    spec: &ComponentSpec,
    reader: ResourceReader<'_>,
) -> Result<PartitionBy, IgnoreReason> {
    // These are real settings of other Dapr stores, not misspellings.
    let is_other_setting = |name: &str| {
        ["partition", "partitions", "partitionKey"]
            .iter()
            .any(|known| known.eq_ignore_ascii_case(name))
    };
    let is_misspelled = |name: &&str| {
        resembles(name, PARTITION_BY)
            && !name.eq_ignore_ascii_case(PARTITION_BY)
            && !is_other_setting(name)
    };
    if let Some(name) = spec
        .settings()
        .map(|item| item.name.as_str())
        .find(is_misspelled)
    {
        return Err(format!("{name} is no setting: write {PARTITION_BY}").into());
    }

    let value = spec.setting(PARTITION_BY, reader.env)?.unwrap_or_default();
    match value.trim().to_ascii_lowercase().as_str() {
        "" | "prefix" => Ok(PartitionBy::Prefix),
        "key" if spec.kind.starts_with(TYPE_PREFIX) => Ok(PartitionBy::Key),
        "key" => Err(format!("{PARTITION_BY}: key is only for state stores").into()),
        _ => Err(format!("{PARTITION_BY} is neither prefix nor key").into()),
    }
}

/// Returns the key prefix for a strategy. A text that is not a strategy is itself the prefix.
fn resolve_prefix(
    strategy: &str,
    store: &str,
    reader: ResourceReader<'_>,
) -> Result<String, String> {
    let app_id = reader.app_id;
    if strategy.len() > MAX_NAME || strategy.contains(SEPARATOR) || strategy.contains('\0') {
        return Err(format!(
            "{KEY_PREFIX} has more than {MAX_NAME} bytes, a {SEPARATOR:?} or a NUL"
        ));
    }

    Ok(
        match (strategy.to_ascii_lowercase().as_str(), reader.namespace) {
            ("" | "appid", _) | ("namespace", None) => app_id.to_owned(),
            ("namespace", Some(namespace)) => format!("{namespace}.{app_id}"),
            ("name", _) => store.to_owned(),
            ("none", _) => String::new(),
            (_, _) => strategy.to_owned(),
        },
    )
}
