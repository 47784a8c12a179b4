//! What one request reads and writes.
//!
//! A handler works on a draft as if no other request ran. `Draft::get` remembers the revision that
//! it saw. If that has changed, the commit is refused, and the handler runs again on the newer
//! rows. The commit does not depend on reads with `Draft::peek` or `Draft::scan`: use them if a
//! read only informs the response.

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

/// The steps to read one byte of a row.
const ROW_STEPS: u64 = 2;
/// The steps for the access rules in work of the node itself, which runs on a worker. They take
/// some milliseconds.
const INTERNAL_BUDGET_STEPS: u64 = 1 << 23;

/// Finds a large row, which not every node holds. `None`: it is not here; the handler fails with
/// [`Failure::NeedsRows`], and runs again when the node has fetched the row.
pub type LargeRows<'a> = &'a dyn Fn(&Bytes) -> Option<LargeRow>;

/// A large row that was looked for.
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
    large: LargeRows<'a>,
    seed: u64,
    generated_ids: u64,
    checks: BTreeMap<Bytes, RowCheck>,
    written: BTreeMap<Bytes, Option<Bytes>>,
    deleted_prefixes: Vec<Bytes>,
    writes: Vec<RowWrite>,
    renewed: Vec<Bytes>,
    new_dependencies: Vec<NewDependency>,
    login: Option<LoginResult>,
    contracts: BTreeMap<String, String>,
    /// Of the request. It also pays for the rows that are read.
    request_budget: Option<WorkBudget>,
    /// Takes its place in work of the node itself.
    internal_budget: OnceCell<WorkBudget>,
    memory: Vec<WorkMemory>,
}

/// What a request changes, to be committed as a whole.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Transaction {
    /// What must still hold when the writes are applied. Otherwise the commit is refused.
    pub checks: Vec<RowCheck>,
    /// In the order in which the handler has made them.
    pub writes: Vec<RowWrite>,
    /// Keys of instances that are alive. The leader renews their leases.
    pub renewed: Vec<Bytes>,
    /// What the leader stores afterwards, by `v4::dependencies::record`. The response does not wait
    /// for it.
    pub new_dependencies: Vec<NewDependency>,
    /// Contracts that are stored, by digest. [`complete`](crate::complete) adds what is derived
    /// from them.
    pub contracts: BTreeMap<String, String>,
}

impl Transaction {
    /// Bytes of all keys and values.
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
    /// `seed`: random, and the same when a handler runs again.
    pub fn new(stored: &'a RowStore, large: LargeRows<'a>, seed: u64) -> Self {
        Self {
            stored,
            large,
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

    /// The draft of a request, whose `budget` pays for its body, and for rows, patterns and
    /// documents.
    #[must_use]
    pub fn with_budget(self, budget: WorkBudget) -> Self {
        Self {
            request_budget: Some(budget),
            ..self
        }
    }

    /// Pays for work whose amount clients choose.
    pub(crate) fn budget(&self) -> &WorkBudget {
        self.request_budget.as_ref().unwrap_or_else(|| {
            self.internal_budget
                .get_or_init(|| WorkBudget::new(INTERNAL_BUDGET_STEPS, None))
        })
    }

    /// This memory counts until the handler has ended.
    pub(crate) fn hold_memory(&mut self, memory: impl IntoIterator<Item = WorkMemory>) {
        self.memory.extend(memory);
    }

    fn read<T: DeserializeOwned>(&self, value: &[u8]) -> Result<T, Failure> {
        if let Some(budget) = &self.request_budget {
            budget.spend(NODE_STEPS + value.len() as u64 * ROW_STEPS)?;
        }
        read(value)
    }

    /// The row, with what this draft has written. The commit is refused if the stored row has
    /// changed meanwhile.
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

    /// The row, with what this draft has written. The commit does not depend on it.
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

    /// The stored row's last change, without what this draft has written.
    pub fn revision<T>(&self, key: &RowKey<T>) -> Option<u64> {
        self.stored.get(key.bytes()).map(StoredRow::revision)
    }

    /// A large row. The commit is refused if it has changed meanwhile.
    pub(crate) fn get_large<T: DeserializeOwned>(
        &mut self,
        key: &RowKey<T>,
    ) -> Result<Option<T>, Failure> {
        let row = (self.large)(key.bytes())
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

    /// The stored rows whose key begins with `prefix`, in key order, without what this draft has
    /// written.
    pub(crate) fn scan<T: DeserializeOwned>(&self, prefix: &RowKey<T>) -> Result<Vec<T>, Failure> {
        self.stored
            .scan(prefix.bytes())
            .map(|row| self.read(row.value()))
            .collect()
    }

    /// As [`Draft::scan`], with the texts of each key.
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

    /// The stored rows below `prefix` as they are: JSON texts, which a response can hold unchanged.
    pub(crate) fn scan_raw<T>(
        &self,
        prefix: &'a RowKey<T>,
    ) -> impl Iterator<Item = &'a [u8]> + use<'a, T> {
        self.stored.scan(prefix.bytes()).map(StoredRow::value)
    }

    /// As [`Draft::scan_raw`], with key and revision of each row.
    pub(crate) fn scan_with_revisions<T>(
        &self,
        prefix: &'a RowKey<T>,
    ) -> impl Iterator<Item = (&'a [u8], u64, &'a [u8])> + use<'a, T> {
        self.stored
            .scan(prefix.bytes())
            .map(|row| (row.key(), row.revision(), row.value()))
    }

    /// As [`Draft::scan_raw`], with the keys, and without the rows before the key `first`.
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

    /// Whether a key begins with `prefix` after what this draft has written. The commit does not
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

    /// Writes a large row that is no JSON.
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

    /// The text of a contract is stored. Its methods are derived later, because this takes long and
    /// needs no other row.
    pub(crate) fn derive_later(&mut self, digest: &str, text: &str) {
        self.contracts.insert(digest.to_owned(), text.to_owned());
    }

    pub(crate) fn delete<T>(&mut self, key: &RowKey<T>) {
        self.written.insert(key.bytes().clone(), None);
        self.writes.push(RowWrite::Delete {
            key: key.bytes().clone(),
        });
    }

    /// Deletes every row whose key begins with `prefix`, also rows that are added before the
    /// commit.
    pub(crate) fn delete_prefix<T>(&mut self, prefix: &RowKey<T>) {
        self.written
            .retain(|key, _| !key.starts_with(prefix.bytes()));
        self.deleted_prefixes.push(prefix.bytes().clone());
        self.writes.push(RowWrite::DeleteBelow {
            prefix: prefix.bytes().clone(),
        });
    }

    /// The commit is refused if the row is gone by then.
    pub(crate) fn expect_present<T>(&mut self, key: &RowKey<T>) {
        self.checks
            .entry(key.bytes().clone())
            .or_insert(RowCheck::Present {
                key: key.bytes().clone(),
            });
    }

    /// The commit is refused if there is a row below `prefix` by then.
    pub(crate) fn expect_empty_prefix<T>(&mut self, prefix: &RowKey<T>) {
        let check = RowCheck::NoneBelow {
            prefix: prefix.bytes().clone(),
        };
        self.checks.insert(prefix.bytes().clone(), check);
    }

    /// The instance of this key is alive.
    pub(crate) fn renew_lease<T>(&mut self, instance: &RowKey<T>) {
        self.renewed.push(instance.bytes().clone());
    }

    /// The handler has checked or reset a password.
    pub(crate) fn report_login(&mut self, result: LoginResult) {
        self.login = Some(result);
    }

    /// The result of a password check. The leader counts it, even if the handler fails.
    pub fn take_login(&mut self) -> Option<LoginResult> {
        self.login.take()
    }

    /// 32 random hexadecimal digits: the same ones when the handler runs again.
    pub(crate) fn new_id(&mut self) -> String {
        self.generated_ids += 1;
        format!(
            "{:032x}",
            xxh3_128_with_seed(&self.generated_ids.to_be_bytes(), self.seed)
        )
    }

    /// The request has shown these dependencies, which are not stored yet.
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

    /// Takes back the dependencies that were noted.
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

/// The value of a row.
pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    // The rows are structs and maps with text keys, which JSON can always hold.
    serde_json::to_vec(value).expect("a row is JSON").into()
}

/// Reads the value of a row.
pub(crate) fn read<T: DeserializeOwned>(value: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(value).map_err(|error| Failure::Corrupt(error.to_string()))
}
