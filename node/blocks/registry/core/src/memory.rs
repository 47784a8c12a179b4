//! An in-memory, single-node registry for tests and for
//! `--example memory`.

use std::time::Duration;

use bytes::Bytes;
use callboard_machine::registry::{self, MemoryRows, RegistryCommand, RegistryResponse};
use callboard_util::work::WorkBudget;

use crate::accounts::create_root;
use crate::accounts::guard::LoginGuard;
use crate::dispatch::{complete, handle};
use crate::draft::{Draft, LargeRow, Transaction};
use crate::kie::track::PollLog;
use crate::login::LoginResult;
use crate::request::RegistryRequest;
use crate::response::{Failure, Handled, HandlerResponse};
use crate::settings::{AccountSettings, RegistrySettings};
use crate::store::{RowChange, RowStore};
use crate::token::TokenSigner;
use crate::v4::dependencies;
use crate::v4::instances::remove_expired;
use crate::v4::leases::LeaseTable;

/// A registry that does the work of the nodes and their leader synchronously, in one thread. Its
/// clock is the time of the last request.
#[derive(Clone, Default)]
pub struct MemoryRegistry {
    /// The budget of a handler, or `None` for a node's default.
    pub budget_steps: Option<u64>,
    /// The settings, which a test may change between requests.
    pub settings: RegistrySettings,
    /// The rows that every node would have in memory.
    pub store: RowStore,
    /// The replicated rows, including the large ones.
    pub rows: MemoryRows,
    /// The leases of instances, as the leader keeps them.
    pub leases: LeaseTable,
    /// Counts wrong passwords, as the leader does.
    pub guard: LoginGuard,
    /// The log of polls for configuration values.
    pub polls: PollLog,
    now: Duration,
    log_index: u64,
}

impl MemoryRegistry {
    /// Turns accounts on. `now` is in seconds since the Unix epoch.
    pub fn with_root(mut self, password: &str, now: i64) -> Self {
        self.settings.accounts = Some(AccountSettings {
            tokens: Some(TokenSigner::new(&[7; 32])),
        });
        self.write(|draft| create_root(password, now, draft).expect("the password is strong"));
        self
    }

    /// Removes expired instances, runs the request, and commits its writes. Returns the response
    /// and the changed rows.
    pub fn run(&mut self, request: &RegistryRequest) -> (HandlerResponse, Vec<RowChange>) {
        self.now = Duration::from_secs(request.now.unsigned_abs());
        let expired = self.leases.expired(self.now);
        let mut changes =
            self.write(|draft| remove_expired(&expired, draft).expect("every row can be read"));

        let mut request = request.clone();
        self.guard.add_locks(&mut request);
        let (handled, login, transaction) = self.run_handler(&request);
        if let Some(result) = login {
            self.guard.record(result, request.now);
        }
        let response = match handled {
            Ok(response) => response,
            Err(Failure::Response(response)) => {
                return (self.polls.complete(&request, *response), changes);
            }
            Err(failure) => panic!("{failure:?}"),
        };

        let new_dependencies = transaction.new_dependencies.clone();
        changes.extend(self.commit(transaction));
        changes.extend(self.write(|draft| dependencies::record(&new_dependencies, draft)));
        (self.polls.complete(&request, response), changes)
    }

    fn run_handler(
        &self,
        request: &RegistryRequest,
    ) -> (Handled, Option<LoginResult>, Transaction) {
        let large = |key: &Bytes| {
            Some(match self.rows.rows.get(key) {
                Some((revision, value)) => LargeRow::Found {
                    revision: *revision,
                    value: value.clone(),
                },
                None => LargeRow::Absent,
            })
        };
        let budget = self
            .budget_steps
            .map_or_else(WorkBudget::default, |steps| WorkBudget::new(steps, None));

        let mut draft = Draft::new(&self.store, &large, request.seed).with_budget(budget);
        let handled = handle(request, &self.settings, &mut draft);
        let login = draft.take_login();
        let mut transaction = draft.finish();

        let handled = complete(handled, &mut transaction, &WorkBudget::default());
        (handled, login, transaction)
    }

    /// Changes rows without a request.
    pub fn write(&mut self, work: impl FnOnce(&mut Draft<'_>)) -> Vec<RowChange> {
        let mut draft = Draft::new(&self.store, &|_| None, 0);
        work(&mut draft);
        let transaction = draft.finish();
        self.commit(transaction)
    }

    fn commit(&mut self, transaction: Transaction) -> Vec<RowChange> {
        for key in &transaction.renewed {
            self.leases.renew(key, self.now);
        }
        if transaction.writes.is_empty() {
            return Vec::new();
        }

        self.log_index += 1;
        let command = RegistryCommand {
            id: self.log_index.into(),
            checks: transaction.checks,
            writes: transaction.writes,
            response: Bytes::new(),
        };
        let Ok((response, _changed)) = registry::apply(&mut self.rows, self.log_index, &command);
        assert!(
            matches!(response, RegistryResponse::Done { .. }),
            "with one writer, no row changes between a draft and its commit"
        );

        let changes = self.store.apply(self.log_index, &command.writes);
        for change in &changes {
            self.leases.apply_change(change, self.now);
        }
        changes
    }
}
