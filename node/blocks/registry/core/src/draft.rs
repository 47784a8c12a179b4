//! The reads and writes of one registry request, under optimistic concurrency control.
//!
//! A handler works on a draft as if no other request were running. `Draft::get` remembers the
//! revision that it saw. If that has changed, the commit is refused, and the handler runs again on
//! the newer rows. The commit does not depend on reads with `Draft::peek` or `Draft::scan`: use
//! them if a read only informs the response.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use callboard_machine::registry::{RowCheck, RowWrite};
use callboard_util::work::{NODE_STEPS, WorkBudget, WorkMemory};
use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::keys::RowKey;
use crate::login::LoginResult;
use crate::model::NewDependency;
use crate::response::Failure;
use crate::store::{RowStore, StoredRow};

/// The budget cost of reading one byte of a row.
const ROW_STEPS: u64 = 2;
/// The budget for evaluating access rules in the node's own work, which runs on a worker thread. It
/// amounts to a few milliseconds.
const INTERNAL_BUDGET_STEPS: u64 = 1 << 23;

/// Finds a large row, which not every node holds. If it returns `None`, the handler fails with
/// [`Failure::NeedsRows`], and runs again when the node has fetched the row.
pub type LargeRows<'a> = &'a dyn Fn(&Bytes) -> Option<LargeRow>;

/// The result of looking up a large row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LargeRow {
    /// The replica has the row.
    Found {
        /// The log index of the entry that wrote it.
        revision: u64,
        /// JSON, or the content of a file.
        value: Bytes,
    },
    /// The replica has no row with this key.
    Absent,
}

/// The rows as one handler sees them: the stored ones, and what it has written so far.
pub struct Draft<'a> {
    stored: &'a RowStore,
    large_rows: LargeRows<'a>,
    seed: u64,
    generated_ids: u64,
    checks: BTreeMap<Bytes, RowCheck>,
    /// The latest value that this draft has given each key. `None`: it is deleted.
    written: BTreeMap<Bytes, Option<Bytes>>,
    deleted_prefixes: Vec<Bytes>,
    writes: Vec<RowWrite>,
    renewed: Vec<Bytes>,
    new_dependencies: Vec<NewDependency>,
    login: Option<LoginResult>,
    contracts: BTreeMap<String, String>,
    /// The request's budget, which is also charged for the rows that are read.
    request_budget: Option<WorkBudget>,
    /// The budget used instead for the node's own work.
    internal_budget: OnceCell<WorkBudget>,
    memory: Vec<WorkMemory>,
}

/// What a request changes, to be committed as a whole.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Transaction {
    /// The conditions that must still hold when the writes are applied. Otherwise the commit is
    /// refused.
    pub checks: Vec<RowCheck>,
    /// The writes, in the order in which the handler made them.
    pub writes: Vec<RowWrite>,
    /// Keys of instances that are alive. The leader renews their leases.
    pub renewed: Vec<Bytes>,
    /// The dependencies that the leader stores afterwards, with `v4::dependencies::record`. The
    /// response does not wait for them.
    pub new_dependencies: Vec<NewDependency>,
    /// Contracts that are stored, by digest. [`complete`](crate::complete) adds what is derived
    /// from them.
    pub contracts: BTreeMap<String, String>,
}

impl Transaction {
    /// Returns the total size of all keys and values, in bytes.
    pub(crate) fn size(&self) -> usize {
        let written = self.writes.iter().map(|write| match write {
            RowWrite::Put { key, value } => key.len() + value.len(),
            RowWrite::Delete { key: bytes } | RowWrite::DeleteBelow { prefix: bytes } => {
                bytes.len()
            }
        });
        let checked = self.checks.iter().map(|check| match check {
            RowCheck::Revision { key, .. }
            | RowCheck::Present { key }
            | RowCheck::NoneBelow { prefix: key } => key.len(),
        });

        written.chain(checked).sum()
    }
}

impl<'a> Draft<'a> {
    /// Creates an empty draft. `seed` must be random, but the same when a handler runs again.
    pub fn new(stored: &'a RowStore, large_rows: LargeRows<'a>, seed: u64) -> Self {
        Self {
            stored,
            large_rows,
            seed,
            generated_ids: 0,
            checks: BTreeMap::new(),
            written: BTreeMap::new(),
            deleted_prefixes: Vec::new(),
            writes: Vec::new(),
            renewed: Vec::new(),
            new_dependencies: Vec::new(),
            login: None,
            contracts: BTreeMap::new(),
            request_budget: None,
            internal_budget: OnceCell::new(),
            memory: Vec::new(),
        }
    }

    /// Attaches the request's budget, which is charged for its body and for rows, patterns and
    /// documents.
    #[must_use]
    pub fn with_budget(self, budget: WorkBudget) -> Self {
        Self {
            request_budget: Some(budget),
            ..self
        }
    }

    /// Returns the budget for work whose amount clients control.
    pub(crate) fn budget(&self) -> &WorkBudget {
        self.request_budget.as_ref().unwrap_or_else(|| {
            self.internal_budget
                .get_or_init(|| WorkBudget::new(INTERNAL_BUDGET_STEPS, None))
        })
    }

    /// Holds memory reservations until the handler ends.
    pub(crate) fn hold_memory(&mut self, memory: impl IntoIterator<Item = WorkMemory>) {
        self.memory.extend(memory);
    }

    fn read<T: DeserializeOwned>(&self, value: &[u8]) -> Result<T, Failure> {
        if let Some(budget) = &self.request_budget {
            budget.spend(NODE_STEPS + value.len() as u64 * ROW_STEPS)?;
        }
        read(value)
    }

    /// Reads a row, including this draft's writes. The commit is refused if the stored row changes
    /// in the meantime.
    pub(crate) fn get<T: DeserializeOwned>(
        &mut self,
        key: &RowKey<T>,
    ) -> Result<Option<T>, Failure> {
        let revision = self.stored.get(key.bytes()).map(StoredRow::revision);
        let check = RowCheck::Revision {
            key: key.bytes().clone(),
            revision,
        };
        self.checks.entry(key.bytes().clone()).or_insert(check);
        self.peek(key)
    }

    /// Reads a row, including this draft's writes, without making the commit depend on it.
    pub(crate) fn peek<T: DeserializeOwned>(&self, key: &RowKey<T>) -> Result<Option<T>, Failure> {
        let value = match self.written.get(key.bytes()) {
            Some(written) => written.as_deref(),
            None if self
                .deleted_prefixes
                .iter()
                .any(|prefix| key.bytes().starts_with(prefix)) =>
            {
                None
            }
            None => self.stored.get(key.bytes()).map(StoredRow::value),
        };
        value.map(|value| self.read(value)).transpose()
    }

    /// Returns the revision of the stored row, ignoring this draft's writes.
    pub fn revision<T>(&self, key: &RowKey<T>) -> Option<u64> {
        self.stored.get(key.bytes()).map(StoredRow::revision)
    }

    /// Reads a large row. The commit is refused if it has changed meanwhile.
    pub(crate) fn get_large<T: DeserializeOwned>(
        &mut self,
        key: &RowKey<T>,
    ) -> Result<Option<T>, Failure> {
        let row = (self.large_rows)(key.bytes())
            .ok_or_else(|| Failure::NeedsRows(vec![key.bytes().clone()]))?;
        let (revision, value) = match row {
            LargeRow::Found { revision, value } => (Some(revision), Some(value)),
            LargeRow::Absent => (None, None),
        };

        let check = RowCheck::Revision {
            key: key.bytes().clone(),
            revision,
        };
        self.checks.entry(key.bytes().clone()).or_insert(check);
        value.map(|value| self.read(&value)).transpose()
    }

    /// Returns the stored rows whose keys start with `prefix`, in key order, ignoring this draft's
    /// writes.
    pub(crate) fn scan<T: DeserializeOwned>(&self, prefix: &RowKey<T>) -> Result<Vec<T>, Failure> {
        self.stored
            .scan(prefix.bytes())
            .map(|row| self.read(row.value()))
            .collect()
    }

    /// Returns the stored rows under `prefix`, each with the parts of its key.
    pub(crate) fn scan_with_keys<T: DeserializeOwned>(
        &self,
        prefix: &RowKey<T>,
    ) -> Result<Vec<(Vec<String>, T)>, Failure> {
        let rows = self.stored.scan(prefix.bytes());
        rows.map(|row| {
            Ok((
                crate::keys::decode_parts(row.key()),
                self.read(row.value())?,
            ))
        })
        .collect()
    }

    /// Returns the stored rows under `prefix` as raw JSON, which a response can include unchanged.
    pub(crate) fn scan_raw<T>(
        &self,
        prefix: &'a RowKey<T>,
    ) -> impl Iterator<Item = &'a [u8]> + use<'a, T> {
        self.stored.scan(prefix.bytes()).map(StoredRow::value)
    }

    /// Returns the key, revision and raw JSON of each stored row under `prefix`.
    pub(crate) fn scan_with_revisions<T>(
        &self,
        prefix: &'a RowKey<T>,
    ) -> impl Iterator<Item = (&'a [u8], u64, &'a [u8])> + use<'a, T> {
        self.stored
            .scan(prefix.bytes())
            .map(|row| (row.key(), row.revision(), row.value()))
    }

    /// Returns the key and raw JSON of each stored row under `prefix`, starting at the key `first`.
    pub(crate) fn scan_from<T>(
        &self,
        prefix: &'a RowKey<T>,
        first: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a, T> {
        self.stored
            .scan_from(prefix.bytes(), first)
            .map(|row| (row.key(), row.value()))
    }

    /// Whether a stored key begins with `prefix`. The commit does not depend on it.
    pub(crate) fn has_prefix<T>(&self, prefix: &RowKey<T>) -> bool {
        self.stored.scan(prefix.bytes()).next().is_some()
    }

    /// Whether a key begins with `prefix` once this draft's writes are applied. The commit does not
    /// depend on it.
    pub(crate) fn has_prefix_after_writes<T>(&self, prefix: &RowKey<T>) -> bool {
        let prefix = prefix.bytes();
        let mut written = self
            .written
            .range(prefix.clone()..)
            .take_while(|(key, _)| key.starts_with(prefix));
        let is_untouched = |key: &[u8]| {
            !self.written.contains_key(key)
                && !self
                    .deleted_prefixes
                    .iter()
                    .any(|cleared| key.starts_with(cleared))
        };

        written.any(|(_, value)| value.is_some())
            || self.stored.scan(prefix).any(|row| is_untouched(row.key()))
    }

    /// How many rows the tenant of `key` has in the key's table.
    pub fn count<T>(&self, key: &RowKey<T>) -> usize {
        self.stored.count(key.bytes())
    }

    pub(crate) fn put<T: Serialize>(&mut self, key: &RowKey<T>, value: &T) {
        self.write(key.bytes(), encode(value));
    }

    /// Writes a large row that is not JSON.
    pub(crate) fn put_bytes(&mut self, key: &RowKey<Bytes>, value: Bytes) {
        self.write(key.bytes(), value);
    }

    fn write(&mut self, key: &Bytes, value: Bytes) {
        self.written.insert(key.clone(), Some(value.clone()));
        self.writes.push(RowWrite::Put {
            key: key.clone(),
            value,
        });
    }

    /// Schedules the derivation of a stored contract's methods. It runs after the handler, because
    /// it is slow and needs no other row.
    pub(crate) fn derive_later(&mut self, digest: &str, text: &str) {
        self.contracts.insert(digest.to_owned(), text.to_owned());
    }

    pub(crate) fn delete<T>(&mut self, key: &RowKey<T>) {
        self.written.insert(key.bytes().clone(), None);
        self.writes.push(RowWrite::Delete {
            key: key.bytes().clone(),
        });
    }

    /// Deletes every row whose key begins with `prefix`, including rows that are added before the
    /// commit.
    pub(crate) fn delete_prefix<T>(&mut self, prefix: &RowKey<T>) {
        self.written
            .retain(|key, _| !key.starts_with(prefix.bytes()));
        self.deleted_prefixes.push(prefix.bytes().clone());
        self.writes.push(RowWrite::DeleteBelow {
            prefix: prefix.bytes().clone(),
        });
    }

    /// Requires the row to still exist at commit time.
    pub(crate) fn expect_present<T>(&mut self, key: &RowKey<T>) {
        self.checks
            .entry(key.bytes().clone())
            .or_insert(RowCheck::Present {
                key: key.bytes().clone(),
            });
    }

    /// Requires that there is no row under `prefix` at commit time.
    pub(crate) fn expect_empty_prefix<T>(&mut self, prefix: &RowKey<T>) {
        let check = RowCheck::NoneBelow {
            prefix: prefix.bytes().clone(),
        };
        self.checks.insert(prefix.bytes().clone(), check);
    }

    /// Marks an instance as alive, so that the leader renews its lease.
    pub(crate) fn renew_lease<T>(&mut self, instance: &RowKey<T>) {
        self.renewed.push(instance.bytes().clone());
    }

    /// Records that the handler checked or reset a password.
    pub(crate) fn report_login(&mut self, result: LoginResult) {
        self.login = Some(result);
    }

    /// Takes the result of a password check. The leader counts it, even if the handler fails.
    pub fn take_login(&mut self) -> Option<LoginResult> {
        self.login.take()
    }

    /// Generates 32 random hexadecimal digits. A rerun of the handler gets the same ones.
    pub(crate) fn new_id(&mut self) -> String {
        self.generated_ids += 1;
        format!(
            "{:032x}",
            xxh3_128_with_seed(&self.generated_ids.to_be_bytes(), self.seed)
        )
    }

    /// Records dependencies that the request revealed and that are not stored yet.
    pub(crate) fn record_dependencies(&mut self, dependencies: Vec<NewDependency>) {
        self.new_dependencies.extend(dependencies);
    }

    /// The rows without what this draft has written.
    pub(crate) fn stored(&self) -> &'a RowStore {
        self.stored
    }

    /// What this draft has written so far.
    pub(crate) fn writes(&self) -> &[RowWrite] {
        &self.writes
    }

    /// Takes back the renewals of leases, and returns the keys of their instances.
    pub(crate) fn take_renewed(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.renewed)
    }

    /// Removes and returns the recorded dependencies.
    pub(crate) fn take_dependencies(&mut self) -> Vec<NewDependency> {
        std::mem::take(&mut self.new_dependencies)
    }

    /// Ends the draft. A transaction without writes needs no commit.
    pub fn finish(self) -> Transaction {
        let Self {
            checks,
            writes,
            renewed,
            new_dependencies,
            contracts,
            ..
        } = self;
        Transaction {
            checks: checks.into_values().collect(),
            writes,
            renewed,
            new_dependencies,
            contracts,
        }
    }
}

/// Encodes the value of a row.
pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    // Rows are structs and maps with string keys, so serialization cannot fail.
    serde_json::to_vec(value).expect("a row is JSON").into()
}

/// Reads the value of a row.
pub(crate) fn read<T: DeserializeOwned>(value: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(value).map_err(|error| Failure::Corrupt(error.to_string()))
}
