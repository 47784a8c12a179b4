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
//! A reminder needs several keys, which come in any order. So [`DaprKeys::note`] sees all keys
//! first. Nothing is guessed: a key with two readings is a mistake until a flag decides.
//!
//! Sources: Dapr's pages "State management API reference" (key scheme), "How-To: Encrypt
//! application state", and "How-to: Enable partitioning of actor reminders".

use std::collections::{BTreeMap, HashMap, HashSet};

use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use callboard_backup::BackupRecord;
use callboard_machine::limits::MAX_TYPES;
use callboard_machine::partition::{ActorOp, StateValue, check_actor, check_op};
use callboard_types::bucket::{self, BY_KEY_MARK, PartitionBy, RESERVED_STORES, StateBucket};
use callboard_types::{ActorKey, RESERVED_TYPES, Timestamp};
use callboard_util::parse::names;
use clap::{Args, ValueEnum};
use ring::digest::{SHA256, digest};
use serde_json::Value;

use super::history::{ImportScope, RowPlacement};
use super::line::{DaprRow, ImportLine};
use super::reminders::{self, DaprProgress};
use super::workflows::DaprWorkflowRow;
use crate::store_layout::SourceLayout;

const SEPARATOR: &str = "||";
const JOBS: &str = "dapr/jobs/";
const COUNTERS: &str = "dapr/counters/";
/// The most reminders that have fired before. Each needs about 100 bytes of memory.
const MAX_PROGRESS: usize = 10_000_000;
/// The bytes of nonce and tag in an encrypted value.
const SEAL_BYTES: usize = 12 + 16;

/// What Dapr's keys do not say, and which rows to leave out.
#[derive(Debug, Default, PartialEq, Args)]
pub struct DaprKeyOptions {
    /// Name of the Component that has Dapr's keys; without it statestore
    #[arg(long, value_name = "NAME")]
    pub store: Option<String>,
    /// Namespace of the apps that have Dapr's keys; without it default
    #[arg(long, value_name = "NAME")]
    pub namespace: Option<String>,
    /// Leave out Dapr's keys that begin with this app id; may be repeated
    #[arg(long, value_name = "ID")]
    pub skip_app: Vec<String>,
    /// Leave out reminders and jobs
    #[arg(long)]
    pub without_reminders: bool,
    /// Which part of app||type||id||key has the further || of a longer key
    #[arg(long, value_name = "PART")]
    pub separator_in: Option<ActorKeyPart>,
    /// Whether the Component has a primaryEncryptionKey; needed only if values look encrypted
    #[arg(long, value_name = "BOOL")]
    pub encrypted: Option<bool>,
    /// The Component of --store has partitionBy: key, so place each of its keys by itself
    #[arg(long)]
    pub partition_by_key: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ActorKeyPart {
    Id,
    Key,
}

impl DaprKeyOptions {
    pub fn store(&self) -> &str {
        self.store.as_deref().unwrap_or("statestore")
    }

    pub fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or("default")
    }

    /// Returns the flags that the mark of an import records.
    pub fn scope(&self) -> ImportScope {
        ImportScope {
            namespace: self.namespace().to_owned(),
            store: self.store().to_owned(),
            skipped_apps: self.skip_app.clone(),
            without_reminders: self.without_reminders,
        }
    }
}

/// Why a row is not imported.
#[derive(Debug)]
pub enum SkippedRow {
    /// The row has no use in the cluster. The text names all rows of its kind.
    Needless(&'static str),
    /// The row stands for a workflow that has not ended. The text names its app and its id.
    OpenWorkflow(String),
    Mistake(anyhow::Error),
}

impl From<anyhow::Error> for SkippedRow {
    fn from(error: anyhow::Error) -> Self {
        Self::Mistake(error)
    }
}

pub type ImportRow = Result<BackupRecord, SkippedRow>;

const OTHER_KEYS: &str = "keys that are no state of Dapr";
const HIDDEN: &str = "secrets that were exported without the operator's token";
pub const WORKFLOWS: &str = "rows of workflows";
pub const IMPORTED_BEFORE: &str = "rows that an earlier import of this source has covered";
const FINISHED: &str = "reminders that will not fire again";

/// What a row of Dapr is.
enum DaprKeyKind<'a> {
    State,
    /// `set` is the id of the lists of a type with several lists.
    Reminders {
        actor_type: &'a str,
        set: Option<&'a str>,
    },
    /// `None`: the type has one list.
    ListChoice {
        actor_type: &'a str,
        set: Option<String>,
    },
    Job(&'a str),
    Progress(&'a str, DaprProgress),
    BrokenCounter,
}

pub struct DaprKeys {
    options: DaprKeyOptions,
    /// By the digest of the reminder's name.
    progress: HashMap<u128, DaprProgress>,
    /// The set of lists that counts, by actor type.
    sets: HashMap<String, String>,
    /// The first app that has state of an actor type.
    apps: HashMap<String, String>,
    /// For each store and prefix with values that have no partition key: its bucket, and where the
    /// import puts them.
    layouts: BTreeMap<ActorKey, PartitionBy>,
    /// With `--partition-by-key`: the digests of the values whose partition key is their key
    /// already.
    self_placed: HashSet<u128>,
    /// The digests of the workflows that have ended.
    ended: HashSet<u128>,
    /// The earlier imports whose rows are left out.
    earlier: Vec<ImportScope>,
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
            sets: HashMap::new(),
            apps: HashMap::new(),
            layouts: BTreeMap::new(),
            self_placed: HashSet::new(),
            ended: HashSet::new(),
            earlier: Vec::new(),
        })
    }

    /// Leaves out the rows that these imports of the same source have covered.
    pub fn skip_imported(&mut self, earlier: Vec<ImportScope>) {
        self.earlier = earlier;
    }

    /// Remembers what this row says about other rows.
    pub fn note(&mut self, row: &DaprRow) -> anyhow::Result<()> {
        if let Some(row) = DaprWorkflowRow::of(row).filter(DaprWorkflowRow::is_end) {
            ensure!(
                self.ended.len() < MAX_PROGRESS,
                "the source has more than {MAX_PROGRESS} workflows: purge some"
            );
            self.ended.insert(short(row.instance));
        }
        match kind_of(row) {
            DaprKeyKind::Progress(name, progress) => {
                ensure!(
                    self.progress.len() < MAX_PROGRESS,
                    "the source has more than {MAX_PROGRESS} reminders"
                );
                self.progress.insert(short(name), progress);
            }
            DaprKeyKind::ListChoice {
                actor_type,
                set: Some(set),
            } => {
                ensure!(
                    self.sets.len() < MAX_TYPES,
                    "the source has more than {MAX_TYPES} actor types"
                );
                self.sets.insert(actor_type.to_owned(), set);
            }
            DaprKeyKind::ListChoice { set: None, .. }
            | DaprKeyKind::State
            | DaprKeyKind::Reminders { .. }
            | DaprKeyKind::Job(_)
            | DaprKeyKind::BrokenCounter => {}
        }
        Ok(())
    }

    /// The rows of a line. The cluster accepts each record among them.
    pub fn rows_of(&mut self, line: &[u8], now: Timestamp) -> Vec<ImportRow> {
        let (rows, dapr_row) = match ImportLine::parse(line) {
            Ok(None) => return Vec::new(),
            Ok(Some(ImportLine::OtherKey)) => return vec![Err(SkippedRow::Needless(OTHER_KEYS))],
            Ok(Some(ImportLine::Hidden)) => return vec![Err(SkippedRow::Needless(HIDDEN))],
            Ok(Some(ImportLine::Own(record))) => (vec![Ok(*record)], None),
            Ok(Some(ImportLine::Dapr(row))) => (self.of_dapr(&row), Some(row)),
            Err(error) => return vec![Err(error.into())],
        };
        let placement = dapr_row.as_ref().map_or(RowPlacement::Fixed, placement);

        let with_key = |skipped: SkippedRow| match (skipped, dapr_row.as_ref().map(|row| &row.key))
        {
            (SkippedRow::Mistake(error), Some(key)) => {
                SkippedRow::Mistake(error.context(format!("{key:.200}")))
            }
            (skipped, _) => skipped,
        };
        let mut wanted = |record: BackupRecord| {
            if self.options.without_reminders && matches!(record, BackupRecord::Reminder { .. }) {
                return Err(SkippedRow::Needless("reminders and jobs"));
            }

            let record = checked(self.placed(record)?, now)?;
            if self
                .earlier
                .iter()
                .any(|import| import.covers(&record, placement))
            {
                return Err(SkippedRow::Needless(IMPORTED_BEFORE));
            }
            Ok(record)
        };
        rows.into_iter()
            .map(|row| row.and_then(&mut wanted).map_err(with_key))
            .collect()
    }

    /// Puts a value of a state store where a node looks for it.
    fn placed(&mut self, mut record: BackupRecord) -> anyhow::Result<BackupRecord> {
        let BackupRecord::State { actor, key, .. } = &mut record else {
            return Ok(record);
        };
        let Some(bucket) =
            StateBucket::at(actor).filter(|bucket| !bucket.store.starts_with(RESERVED_STORES))
        else {
            return Ok(record);
        };
        let (is_mark, is_by_key) = (
            key == BY_KEY_MARK,
            self.options.partition_by_key && bucket.store == self.options.store(),
        );
        let own = StateBucket {
            partition_key: PartitionBy::Key.partition_key(key),
            ..bucket.clone()
        }
        .place();
        let name = || short(&format!("{own:?}{key}"));
        if !bucket.partition_key.is_empty() {
            if is_by_key && own == *actor {
                ensure!(
                    self.self_placed.len() < MAX_PROGRESS,
                    "too many values have their key as their partitionKey"
                );
                self.self_placed.insert(name());
            }
            return Ok(record);
        }
        let has_room = self.layouts.len() < MAX_TYPES || self.layouts.contains_key(actor);
        ensure!(has_room, "the source has more than {MAX_TYPES} prefixes");
        self.layouts.insert(
            actor.clone(),
            if is_mark || is_by_key {
                PartitionBy::Key
            } else {
                PartitionBy::Prefix
            },
        );
        if is_by_key && !is_mark {
            let is_taken = self.may_collide() && self.self_placed.contains(&name());
            ensure!(
                !is_taken,
                "{key:.200} has a second value, whose partitionKey is that key: remove one of \
                 the two"
            );
            *actor = own;
        }
        Ok(record)
    }

    /// Whether a row that has passed [`DaprKeys::rows_of`] may have the place of a later one. A
    /// second pass finds that out.
    pub fn may_collide(&self) -> bool {
        !self.self_placed.is_empty()
    }

    /// The stores and prefixes that [`DaprKeys::rows_of`] has met, each with its layout.
    pub fn layouts(&self) -> Vec<SourceLayout> {
        let layout = |(place, &partition_by)| {
            Some(SourceLayout {
                bucket: StateBucket::at(place)?,
                partition_by,
            })
        };
        self.layouts.iter().filter_map(layout).collect()
    }

    fn of_dapr(&mut self, row: &DaprRow) -> Vec<ImportRow> {
        match kind_of(row) {
            DaprKeyKind::State => vec![self.state(row)],
            DaprKeyKind::Reminders { actor_type, set } => {
                self.reminders(actor_type, set, &row.value)
            }
            DaprKeyKind::Job(name) if is_of_workflow(name) => {
                vec![Err(SkippedRow::Needless(WORKFLOWS))]
            }
            DaprKeyKind::Job(name) => {
                vec![unless_finished(reminders::of_scheduler(
                    name,
                    &row.value,
                    self.progress.get(&short(name)),
                ))]
            }
            DaprKeyKind::BrokenCounter => vec![Err(anyhow!(
                "the value is no counter of the scheduler"
            )
            .into())],
            DaprKeyKind::ListChoice { .. } | DaprKeyKind::Progress(..) => Vec::new(),
        }
    }

    fn reminders(&self, actor_type: &str, set: Option<&str>, value: &[u8]) -> Vec<ImportRow> {
        // Dapr leaves the old lists in the store when their number changes.
        if self.sets.get(actor_type).map(String::as_str) != set {
            return vec![Err(SkippedRow::Needless(
                "lists of reminders that Dapr has replaced",
            ))];
        }
        if actor_type.starts_with(RESERVED_TYPES) {
            return vec![Err(SkippedRow::Needless(WORKFLOWS))];
        }
        let row = |listed: reminders::ListedReminder| {
            let progress = self.progress.get(&short(&listed.key()));
            unless_finished(listed.record(self.options.namespace(), progress))
        };
        match reminders::list(value) {
            Ok(list) => list.into_iter().map(row).collect(),
            Err(error) => vec![Err(error.into())],
        }
    }

    fn state(&mut self, row: &DaprRow) -> ImportRow {
        let parts: Vec<&str> = row.key.split(SEPARATOR).collect();
        let (actor, key, value) = match parts[..] {
            [app, _, ..] if self.options.skip_app.iter().any(|skipped| skipped == app) => {
                return Err(SkippedRow::Needless("keys of the apps of --skip-app"));
            }
            [key] => (self.bucket("")?, key.to_owned(), self.of_store(&row.value)?),
            [prefix, key] => (
                self.bucket(prefix)?,
                key.to_owned(),
                self.of_store(&row.value)?,
            ),
            [] | [_, _, _] => return Err(SkippedRow::Needless(OTHER_KEYS)),
            [_, actor_type, ..] if actor_type.starts_with(RESERVED_TYPES) => {
                return Err(match DaprWorkflowRow::of(row) {
                    Some(row)
                        if row.is_metadata() && !self.ended.contains(&short(row.instance)) =>
                    {
                        SkippedRow::OpenWorkflow(format!("{:.200}: {:.200}", row.app, row.id))
                    }
                    Some(_) | None => SkippedRow::Needless(WORKFLOWS),
                });
            }
            [app, actor_type, ref rest @ ..] => {
                let (id, key) = self.id_and_key(rest)?;
                self.claim(actor_type, app)?;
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
        .place())
    }

    /// `rest` has at least two parts.
    fn id_and_key(&self, rest: &[&str]) -> anyhow::Result<(String, String)> {
        let (id, key) = rest.split_at(match (rest.len(), self.options.separator_in) {
            (..=2, _) | (_, Some(ActorKeyPart::Key)) => 1,
            (parts, Some(ActorKeyPart::Id)) => parts - 1,
            (_, None) => bail!(
                "the actor's id or its key contains ||: give --separator-in id, \
                 or --separator-in key"
            ),
        });
        Ok((id.join(SEPARATOR), key.join(SEPARATOR)))
    }

    /// Dapr keeps the actors of each app apart. Here the actors of two apps would be mixed.
    fn claim(&mut self, actor_type: &str, app: &str) -> anyhow::Result<()> {
        if let Some(first) = self.apps.get(actor_type) {
            ensure!(
                first == app,
                "the app {first} has actors of this type, too: leave one app out with --skip-app"
            );
            return Ok(());
        }
        names::check_type(actor_type)?;
        ensure!(
            self.apps.len() < MAX_TYPES,
            "the source has more than {MAX_TYPES} actor types"
        );
        self.apps.insert(actor_type.to_owned(), app.to_owned());
        Ok(())
    }

    /// Dapr stores an encrypted value as `base64||name of the key`. The bytes are those that a node
    /// stores: nonce, ciphertext and tag of AES-GCM. So the import needs no key.
    fn of_store(&self, value: &Bytes) -> anyhow::Result<Bytes> {
        let text = std::str::from_utf8(value)
            .ok()
            .and_then(|text| text.split_once(SEPARATOR));
        let sealed = text
            .and_then(|(text, _)| STANDARD.decode(text).ok())
            .filter(|bytes| bytes.len() >= SEAL_BYTES);
        match (self.options.encrypted, sealed) {
            (Some(true), sealed) => sealed
                .map(Bytes::from)
                .context("the value is not encrypted"),
            (None, Some(_)) => {
                bail!("the value looks encrypted: give --encrypted true, or --encrypted false")
            }
            (Some(false), _) | (None, None) => Ok(value.clone()),
        }
    }
}

fn placement(row: &DaprRow) -> RowPlacement<'_> {
    match kind_of(row) {
        DaprKeyKind::State => RowPlacement::ByFlags {
            app: row.key.split_once(SEPARATOR).map(|(app, _)| app),
        },
        DaprKeyKind::Reminders { .. } | DaprKeyKind::ListChoice { .. } => {
            RowPlacement::ByFlags { app: None }
        }
        DaprKeyKind::Job(_) | DaprKeyKind::Progress(..) | DaprKeyKind::BrokenCounter => {
            RowPlacement::Fixed
        }
    }
}

fn kind_of(row: &DaprRow) -> DaprKeyKind<'_> {
    let of_scheduler = |folder: &str| {
        row.key
            .strip_prefix(folder)
            .filter(|name| name.starts_with("actorreminder||") || name.starts_with("app||"))
    };
    if let Some(name) = of_scheduler(JOBS) {
        return DaprKeyKind::Job(name);
    }
    if let Some(name) = of_scheduler(COUNTERS) {
        let counter = DaprProgress::of_counter(&row.value);
        return counter.map_or(DaprKeyKind::BrokenCounter, |progress| {
            DaprKeyKind::Progress(name, progress)
        });
    }
    let parts: Vec<&str> = row.key.split(SEPARATOR).collect();
    match parts[..] {
        // An app may have the id `actors`, so the value decides.
        ["actors", actor_type] if reminders::is_list(&row.value) => DaprKeyKind::Reminders {
            actor_type,
            set: None,
        },
        ["actors", actor_type, set, "reminders", _] => DaprKeyKind::Reminders {
            actor_type,
            set: Some(set),
        },
        ["actors", actor_type, "metadata"] => {
            let choice: Value = serde_json::from_slice(&row.value).unwrap_or_default();
            let lists = choice["actorRemindersMetadata"]["partitionCount"]
                .as_u64()
                .unwrap_or(0);
            DaprKeyKind::ListChoice {
                actor_type,
                set: choice["id"]
                    .as_str()
                    .filter(|_| lists > 0)
                    .map(str::to_owned),
            }
        }
        [_, _, _, ..] => match DaprProgress::of_track(&row.value) {
            Some(progress) => DaprKeyKind::Progress(&row.key, progress),
            None => DaprKeyKind::State,
        },
        _ => DaprKeyKind::State,
    }
}

/// `name` is `actorreminder||namespace||type||id||name`, or that of a job.
fn is_of_workflow(name: &str) -> bool {
    name.split(SEPARATOR)
        .nth(2)
        .is_some_and(|actor_type| actor_type.starts_with(RESERVED_TYPES))
}

fn unless_finished(reminder: anyhow::Result<Option<BackupRecord>>) -> ImportRow {
    reminder?.ok_or(SkippedRow::Needless(FINISHED))
}

/// Returns the first 128 bits of the SHA-256 of these bytes.
pub fn short(bytes: &(impl AsRef<[u8]> + ?Sized)) -> u128 {
    digest(&SHA256, bytes.as_ref())
        .as_ref()
        .first_chunk()
        .map_or(0, |beginning| u128::from_be_bytes(*beginning))
}

/// Refuses here what the cluster would refuse in the middle of the import, and what no app could
/// ever read.
fn checked(mut record: BackupRecord, now: Timestamp) -> ImportRow {
    let (actor, op) = match &mut record {
        BackupRecord::State { value, .. } if value.expires_at.is_some_and(|end| end <= now) => {
            return Err(SkippedRow::Needless("values that have expired"));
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
            if !actor.is_of_service() {
                reminders::complete(actor, name, reminder)?;
            }
            let (name, spec) = (name.clone(), reminder.spec.clone());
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
    if bucket::is_of_buckets(&actor.namespace) {
        ensure!(!actor.actor_type.is_empty(), "the store has no name");
    } else if !actor.is_instance() {
        names::check_type(&actor.actor_type)?;
        names::check_id(&actor.actor_id)?;
    }
    Ok(())
}
