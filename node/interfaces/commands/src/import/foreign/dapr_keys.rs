//! Turns each line into rows of the cluster. Dapr's keys have these forms:
//!
//! | key | value |
//! |---|---|
//! | `key`, `prefix\|\|key` | of the state API |
//! | `app\|\|type\|\|id\|\|key` | of an actor |
//! | `actors\|\|type`, `actors\|\|type\|\|set\|\|reminders\|\|n` | a list of reminders of the older kind |
//! | `actors\|\|type\|\|metadata` | which of these lists count |
//! | `type\|\|id\|\|name` | how far such a reminder has come |
//! | `dapr/jobs/...`, `dapr/counters/...` | a reminder or job of the scheduler; how far it has come |
//!
//! A reminder needs several keys, which come in any order. So [`DaprKeys::index_row`] sees all keys
//! first. Nothing is guessed: a key with two possible meanings is an error until a flag decides.
//!
//! The cluster keeps the values of the state API in *buckets*, which are stored like actors. A
//! store's *layout* (`partitionBy`) says whether all keys of a prefix share one bucket, or each key
//! has its own.
//!
//! Sources: Dapr's pages "State management API reference" (key scheme), "How-To: Encrypt
//! application state", and "How-to: Enable partitioning of actor reminders".

mod kind;
mod options;

use std::collections::{BTreeMap, HashMap, HashSet};

use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use callboard_backup::BackupRecord;
use callboard_machine::limits::MAX_TYPES;
use callboard_machine::partition::{ActorOp, StateValue, check_actor, check_op};
use callboard_types::bucket::{self, BY_KEY_MARK, PartitionBy, RESERVED_STORE_PREFIX, StateBucket};
use callboard_types::{ActorKey, RESERVED_TYPE_PREFIX, Timestamp};
use callboard_util::parse::names;
use kind::{DaprKeyKind, SEPARATOR, classify, is_workflow_reminder, placement};
use ring::digest::{SHA256, digest};

use super::history::{ImportScope, RowPlacement};
use super::line::{DaprRow, ImportLine};
use super::reminders::{self, DaprProgress};
use super::workflows::DaprWorkflowRow;
use crate::store_layout::{SourceKeyUses, SourceLayout};

pub use options::{ActorKeyPart, DaprKeyOptions};

/// The maximum number of entries in each in-memory index, such as that of the reminders that have
/// fired before. Each of those needs about 100 bytes.
const MAX_INDEX_ENTRIES: usize = 10_000_000;
/// The bytes of nonce and tag in an encrypted value.
const ENCRYPTION_OVERHEAD_BYTES: usize = 12 + 16;

/// Why a row is not imported.
#[derive(Debug)]
pub enum SkippedRow {
    /// The row has no use in the cluster. The text names all rows of its kind.
    Ignored(&'static str),
    /// The row stands for a workflow that has not ended. The text names its app and its id.
    OpenWorkflow(String),
    /// The row cannot be read, or the cluster would refuse it.
    Invalid(anyhow::Error),
}

impl From<anyhow::Error> for SkippedRow {
    fn from(error: anyhow::Error) -> Self {
        Self::Invalid(error)
    }
}

pub type ImportRow = Result<BackupRecord, SkippedRow>;

const OTHER_KEYS: &str = "keys that are no state of Dapr";
const HIDDEN: &str = "secrets that were exported without the operator's token";
pub const WORKFLOWS: &str = "rows of workflows";
pub const IMPORTED_BEFORE: &str = "rows that an earlier import of this source has covered";
const FINISHED: &str = "reminders that will not fire again";

/// Converts input lines into records, using what it has indexed about the source's other rows.
pub struct DaprKeys {
    options: DaprKeyOptions,
    /// The progress of each reminder, keyed by the digest of its name.
    progress: HashMap<u128, DaprProgress>,
    /// The current set of reminder lists of each actor type.
    current_sets: HashMap<String, String>,
    /// The first app that has state of an actor type.
    app_by_actor_type: HashMap<String, String>,
    /// The layout that the import uses for each store and prefix whose values have no partition
    /// key, keyed by its bucket.
    layouts: BTreeMap<ActorKey, PartitionBy>,
    key_uses: SourceKeyUses,
    /// The digests of the values whose partition key already equals their key. Filled only with
    /// `--partition-by-key`.
    self_placed: HashSet<u128>,
    /// The digests of the workflows that have ended.
    ended_workflows: HashSet<u128>,
    /// The earlier imports whose rows are left out.
    earlier_imports: Vec<ImportScope>,
}

impl DaprKeys {
    pub fn new(options: DaprKeyOptions) -> anyhow::Result<Self> {
        ensure!(!options.namespace().is_empty(), "--namespace is empty");
        ensure!(
            !options.store().is_empty() && !options.store().starts_with('@'),
            "--store is no name of a Component"
        );

        Ok(Self {
            options,
            progress: HashMap::new(),
            current_sets: HashMap::new(),
            app_by_actor_type: HashMap::new(),
            layouts: BTreeMap::new(),
            key_uses: SourceKeyUses::default(),
            self_placed: HashSet::new(),
            ended_workflows: HashSet::new(),
            earlier_imports: Vec::new(),
        })
    }

    /// Leaves out the rows that these imports of the same source have covered.
    pub fn skip_imported(&mut self, earlier: Vec<ImportScope>) {
        self.earlier_imports = earlier;
    }

    /// Remembers what this row says about other rows.
    pub fn index_row(&mut self, row: &DaprRow) -> anyhow::Result<()> {
        if let Some(row) = DaprWorkflowRow::parse(row).filter(DaprWorkflowRow::is_end) {
            ensure!(
                self.ended_workflows.len() < MAX_INDEX_ENTRIES,
                "the source has more than {MAX_INDEX_ENTRIES} workflows: purge some"
            );
            self.ended_workflows.insert(short_digest(row.instance));
        }

        match classify(row) {
            DaprKeyKind::Progress(name, progress) => {
                ensure!(
                    self.progress.len() < MAX_INDEX_ENTRIES,
                    "the source has more than {MAX_INDEX_ENTRIES} reminders"
                );
                self.progress.insert(short_digest(name), progress);
            }
            DaprKeyKind::ListMetadata {
                actor_type,
                set: Some(set),
            } => {
                ensure!(
                    self.current_sets.len() < MAX_TYPES,
                    "the source has more than {MAX_TYPES} actor types"
                );
                self.current_sets.insert(actor_type.to_owned(), set);
            }
            DaprKeyKind::ListMetadata { set: None, .. }
            | DaprKeyKind::State
            | DaprKeyKind::Reminders { .. }
            | DaprKeyKind::Job(_)
            | DaprKeyKind::BrokenCounter => {}
        }
        Ok(())
    }

    /// Converts a line into rows. Every record returned is one that the cluster accepts.
    pub fn convert_line(&mut self, line: &[u8], now: Timestamp) -> Vec<ImportRow> {
        let (rows, dapr_row) = match ImportLine::parse(line) {
            Ok(None) => return Vec::new(),
            Ok(Some(ImportLine::OtherKey)) => return vec![Err(SkippedRow::Ignored(OTHER_KEYS))],
            Ok(Some(ImportLine::Hidden)) => return vec![Err(SkippedRow::Ignored(HIDDEN))],
            Ok(Some(ImportLine::Exported(record))) => (vec![Ok(*record)], None),
            Ok(Some(ImportLine::Dapr(row))) => (self.convert_dapr_row(&row), Some(row)),
            Err(error) => return vec![Err(error.into())],
        };
        let placement = dapr_row.as_ref().map_or(RowPlacement::Fixed, placement);

        let add_key_to_error =
            |skipped: SkippedRow| match (skipped, dapr_row.as_ref().map(|row| &row.key)) {
                (SkippedRow::Invalid(error), Some(key)) => {
                    SkippedRow::Invalid(error.context(format!("{key:.200}")))
                }
                (skipped, _) => skipped,
            };
        let mut prepare_record = |record: BackupRecord| {
            if self.options.without_reminders && matches!(record, BackupRecord::Reminder { .. }) {
                return Err(SkippedRow::Ignored("reminders and jobs"));
            }

            let record = validate_record(self.assign_bucket(record)?, now)?;
            if self
                .earlier_imports
                .iter()
                .any(|import| import.covers(&record, placement))
            {
                return Err(SkippedRow::Ignored(IMPORTED_BEFORE));
            }

            if let BackupRecord::State { actor, key, value } = &record {
                self.key_uses.add_row(actor, key, &value.value)?;
            }
            Ok(record)
        };

        rows.into_iter()
            .map(|row| row.and_then(&mut prepare_record).map_err(add_key_to_error))
            .collect()
    }

    /// Moves a state store value to the bucket in which a node looks it up, and records the store's
    /// layout.
    fn assign_bucket(&mut self, mut record: BackupRecord) -> anyhow::Result<BackupRecord> {
        let BackupRecord::State { actor, key, .. } = &mut record else {
            return Ok(record);
        };
        let Some(bucket) = StateBucket::from_storage_key(actor)
            .filter(|bucket| !bucket.store.starts_with(RESERVED_STORE_PREFIX))
        else {
            return Ok(record);
        };

        let is_layout_mark = key == BY_KEY_MARK;
        let is_by_key = self.options.partition_by_key && bucket.store == self.options.store();
        let key_bucket = StateBucket {
            partition_key: PartitionBy::Key.partition_key(key),
            ..bucket.clone()
        }
        .storage_key();
        let value_digest = || short_digest(&format!("{key_bucket:?}{key}"));

        if !bucket.partition_key.is_empty() {
            if is_by_key && key_bucket == *actor {
                ensure!(
                    self.self_placed.len() < MAX_INDEX_ENTRIES,
                    "too many values have their key as their partitionKey"
                );
                self.self_placed.insert(value_digest());
            }
            return Ok(record);
        }

        let has_capacity = self.layouts.len() < MAX_TYPES || self.layouts.contains_key(actor);
        ensure!(
            has_capacity,
            "the source has more than {MAX_TYPES} prefixes"
        );
        let partition_by = if is_layout_mark || is_by_key {
            PartitionBy::Key
        } else {
            PartitionBy::Prefix
        };
        self.layouts.insert(actor.clone(), partition_by);

        if is_by_key && !is_layout_mark {
            let is_taken = self.may_collide() && self.self_placed.contains(&value_digest());
            ensure!(
                !is_taken,
                "{key:.200} has a second value, whose partitionKey is that key: remove one of \
                 the two"
            );
            // The import adds this row to the source.
            self.key_uses
                .add_row(actor, BY_KEY_MARK, bucket::BY_KEY_VALUE)?;
            *actor = key_bucket;
        }
        Ok(record)
    }

    /// Whether a row that has passed [`DaprKeys::convert_line`] may collide with a later one. A
    /// second pass finds that out.
    pub fn may_collide(&self) -> bool {
        !self.self_placed.is_empty()
    }

    /// Returns the stores and prefixes that [`DaprKeys::convert_line`] has seen, each with its
    /// layout.
    pub fn layouts(&self) -> Vec<SourceLayout> {
        let layout = |(actor, &partition_by)| {
            Some(SourceLayout {
                bucket: StateBucket::from_storage_key(actor)?,
                partition_by,
            })
        };
        self.layouts.iter().filter_map(layout).collect()
    }

    /// Returns how the stores that [`DaprKeys::convert_line`] has seen treat `partitionKey`.
    pub fn key_uses(&self) -> &SourceKeyUses {
        &self.key_uses
    }

    fn convert_dapr_row(&mut self, row: &DaprRow) -> Vec<ImportRow> {
        match classify(row) {
            DaprKeyKind::State => vec![self.convert_state(row)],
            DaprKeyKind::Reminders { actor_type, set } => {
                self.convert_reminder_list(actor_type, set, &row.value)
            }
            DaprKeyKind::Job(name) if is_workflow_reminder(name) => {
                vec![Err(SkippedRow::Ignored(WORKFLOWS))]
            }
            DaprKeyKind::Job(name) => {
                let progress = self.progress.get(&short_digest(name));
                let reminder = reminders::parse_scheduler_job(name, &row.value, progress);
                vec![skip_if_finished(reminder)]
            }
            DaprKeyKind::BrokenCounter => vec![Err(anyhow!(
                "the value is no counter of the scheduler"
            )
            .into())],
            DaprKeyKind::ListMetadata { .. } | DaprKeyKind::Progress(..) => Vec::new(),
        }
    }

    fn convert_reminder_list(
        &self,
        actor_type: &str,
        set: Option<&str>,
        value: &[u8],
    ) -> Vec<ImportRow> {
        // Dapr leaves the old lists in the store when their number changes.
        if self.current_sets.get(actor_type).map(String::as_str) != set {
            return vec![Err(SkippedRow::Ignored(
                "lists of reminders that Dapr has replaced",
            ))];
        }
        if actor_type.starts_with(RESERVED_TYPE_PREFIX) {
            return vec![Err(SkippedRow::Ignored(WORKFLOWS))];
        }

        let row = |listed: reminders::ListedReminder| {
            let progress = self.progress.get(&short_digest(&listed.track_key()));
            skip_if_finished(listed.into_record(self.options.namespace(), progress))
        };
        match reminders::parse_list(value) {
            Ok(list) => list.into_iter().map(row).collect(),
            Err(error) => vec![Err(error.into())],
        }
    }

    fn convert_state(&mut self, row: &DaprRow) -> ImportRow {
        let parts: Vec<&str> = row.key.split(SEPARATOR).collect();
        let (actor, key, value) = match parts[..] {
            [app, _, ..] if self.options.skip_app.iter().any(|skipped| skipped == app) => {
                return Err(SkippedRow::Ignored("keys of the apps of --skip-app"));
            }
            [key] => (
                self.bucket("")?,
                key.to_owned(),
                self.convert_store_value(&row.value)?,
            ),
            [prefix, key] => (
                self.bucket(prefix)?,
                key.to_owned(),
                self.convert_store_value(&row.value)?,
            ),
            [] | [_, _, _] => return Err(SkippedRow::Ignored(OTHER_KEYS)),
            [_, actor_type, ..] if actor_type.starts_with(RESERVED_TYPE_PREFIX) => {
                return Err(match DaprWorkflowRow::parse(row) {
                    Some(row)
                        if row.is_metadata()
                            && !self.ended_workflows.contains(&short_digest(row.instance)) =>
                    {
                        SkippedRow::OpenWorkflow(format!("{:.200}: {:.200}", row.app, row.id))
                    }
                    Some(_) | None => SkippedRow::Ignored(WORKFLOWS),
                });
            }
            [app, actor_type, ref rest @ ..] => {
                let (id, key) = self.split_id_and_key(rest)?;
                self.claim_actor_type(actor_type, app)?;
                (
                    ActorKey::new(self.options.namespace(), actor_type, id),
                    key,
                    row.value.clone(),
                )
            }
        };

        Ok(BackupRecord::State {
            actor,
            key,
            value: StateValue {
                value,
                expires_at: row.expires_at,
                revision: 0,
            },
        })
    }

    fn bucket(&self, prefix: &str) -> anyhow::Result<ActorKey> {
        ensure!(!prefix.contains('\0'), "the prefix has a NUL");
        let [namespace, store, prefix] =
            [self.options.namespace(), self.options.store(), prefix].map(str::to_owned);
        Ok(StateBucket {
            namespace,
            store,
            prefix,
            partition_key: String::new(),
        }
        .storage_key())
    }

    /// Splits the parts after the actor type into the actor id and the state key. `rest` has at
    /// least two parts.
    fn split_id_and_key(&self, rest: &[&str]) -> anyhow::Result<(String, String)> {
        let id_parts = match (rest.len(), self.options.separator_in) {
            (..=2, _) | (_, Some(ActorKeyPart::Key)) => 1,
            (parts, Some(ActorKeyPart::Id)) => parts - 1,
            (_, None) => bail!(
                "the actor's id or its key contains ||: give --separator-in id, \
                 or --separator-in key"
            ),
        };

        let (id, key) = rest.split_at(id_parts);
        Ok((id.join(SEPARATOR), key.join(SEPARATOR)))
    }

    /// The namespace, the name and the app of each actor type that the rows have had.
    pub fn actor_types(&self) -> impl Iterator<Item = (&str, &str, &str)> {
        let types = self.app_by_actor_type.iter();
        types.map(|(name, app)| (self.options.namespace(), name.as_str(), app.as_str()))
    }

    /// Assigns an actor type to `app`, and fails if another app has it.
    ///
    /// Dapr keeps the actors of each app apart. This cluster does not, so it would mix the actors
    /// of two apps with the same type.
    fn claim_actor_type(&mut self, actor_type: &str, app: &str) -> anyhow::Result<()> {
        if let Some(first) = self.app_by_actor_type.get(actor_type) {
            ensure!(
                first == app,
                "the app {first} has actors of this type, too: leave one app out with --skip-app"
            );
            return Ok(());
        }

        names::check_type(actor_type)?;
        ensure!(
            self.app_by_actor_type.len() < MAX_TYPES,
            "the source has more than {MAX_TYPES} actor types"
        );
        self.app_by_actor_type
            .insert(actor_type.to_owned(), app.to_owned());
        Ok(())
    }

    /// Converts a state store value to the bytes that a node stores.
    ///
    /// Dapr stores an encrypted value as `base64||name of the key`. The bytes are those that a node
    /// stores: nonce, ciphertext and tag of AES-GCM. So the import needs no key.
    fn convert_store_value(&self, value: &Bytes) -> anyhow::Result<Bytes> {
        let text = std::str::from_utf8(value)
            .ok()
            .and_then(|text| text.split_once(SEPARATOR));
        let ciphertext = text
            .and_then(|(text, _)| STANDARD.decode(text).ok())
            .filter(|bytes| bytes.len() >= ENCRYPTION_OVERHEAD_BYTES);

        match (self.options.encrypted, ciphertext) {
            (Some(true), ciphertext) => ciphertext
                .map(Bytes::from)
                .context("the value is not encrypted"),
            (None, Some(_)) => {
                bail!("the value looks encrypted: give --encrypted true, or --encrypted false")
            }
            (Some(false), _) | (None, None) => Ok(value.clone()),
        }
    }
}

fn skip_if_finished(reminder: anyhow::Result<Option<BackupRecord>>) -> ImportRow {
    reminder?.ok_or(SkippedRow::Ignored(FINISHED))
}

/// Returns the first 128 bits of the SHA-256 of these bytes.
pub fn short_digest(bytes: &(impl AsRef<[u8]> + ?Sized)) -> u128 {
    digest(&SHA256, bytes.as_ref())
        .as_ref()
        .first_chunk()
        .map_or(0, |beginning| u128::from_be_bytes(*beginning))
}

/// Validates a record up front, refusing what the cluster would refuse in the middle of the import
/// and what no app could ever read.
fn validate_record(mut record: BackupRecord, now: Timestamp) -> ImportRow {
    let (actor, op) = match &mut record {
        BackupRecord::State { value, .. } if value.expires_at.is_some_and(|end| end <= now) => {
            return Err(SkippedRow::Ignored("values that have expired"));
        }
        BackupRecord::State { actor, key, value } => (
            actor.clone(),
            ActorOp::Upsert {
                key: key.clone(),
                value: value.value.clone(),
                expires_at: None,
            },
        ),
        BackupRecord::Reminder {
            actor,
            name,
            reminder,
        } => {
            if !actor.is_service_key() {
                reminders::validate_and_set_repeats(actor, name, reminder)?;
            }
            let name = name.clone();
            let spec = reminder.spec.clone();
            (
                actor.clone(),
                ActorOp::PutReminder {
                    name,
                    spec,
                    due: reminder.due,
                    overwrite: false,
                },
            )
        }
        BackupRecord::ActorType { .. } | BackupRecord::Registry { .. } => {
            return Err(anyhow!(
                "only state and reminders can be imported; `callboard restore` reads backups"
            )
            .into());
        }
    };

    check_row(&actor, &op)?;
    Ok(record)
}

fn check_row(actor: &ActorKey, op: &ActorOp) -> anyhow::Result<()> {
    check_actor(actor)?;
    check_op(op)?;
    if bucket::is_bucket_namespace(&actor.namespace) {
        ensure!(!actor.actor_type.is_empty(), "the store has no name");
    } else if !actor.is_workflow_instance() {
        names::check_type(&actor.actor_type)?;
        names::check_id(&actor.actor_id)?;
    }
    Ok(())
}
