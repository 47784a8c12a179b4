//! Runs requests on the leader, and commits what they write.
//!
//! Requests run concurrently, each on the latest rows. The group refuses a commit if a row that the
//! handler read has changed, and the handler then runs again. A retry of a committed request gets
//! the original response.

use std::sync::Arc;

use callboard_base::held;
use callboard_machine::registry::{RegistryResponse, RowWrite};
use callboard_proto::calls as wire;
use callboard_raft::{ProposeError, RegistryReplica};
use callboard_registry_core::accounts::password::hashes_passwords;
use callboard_registry_core::keys::RegistryTable;
use callboard_registry_core::{
    Failure, HandlerResponse, RegistryRequest, RegistrySettings, RunsAt, Transaction, Verb, runs_at,
};
use callboard_types::{GroupId, PartitionId};
use prost::Message;

use crate::context::RegistryContext;
use crate::found::DependencyQueue;
use crate::large::read_row;
use crate::leader::{NotLeading, RegistryLeader, registry_command};
use crate::polls::LongPolls;
use crate::refusals::{failure_response, unavailable};
use crate::rows::LocalRows;
use crate::runner::{DraftedRequest, HandlerRunner};
use crate::settings::SharedSettings;
use crate::wire::{RequestId, decode_response, encode_response};

/// The maximum number of times a request runs when it conflicts with others.
const MAX_RUNS: usize = 32;

/// The leader's response to a request.
pub struct LeaderResponse {
    pub response: HandlerResponse,
    /// The log index that a node must reach to see the state that the response reflects, or 0 for
    /// any.
    pub revision: u64,
}

/// Runs the requests that need the leader, if this node leads.
pub struct RequestCommitter {
    context: Arc<RegistryContext>,
    rows: Arc<LocalRows>,
    settings: Arc<SharedSettings>,
    leader: Arc<RegistryLeader>,
    runner: Arc<HandlerRunner>,
    dependencies: Arc<DependencyQueue>,
    polls: Arc<LongPolls>,
    /// A request takes this lock after a conflict, so that such requests run one at a time.
    contention_lock: tokio::sync::Mutex<()>,
    /// The maximum total size of the rows, in bytes.
    memory_limit: u64,
}

impl RequestCommitter {
    pub fn new(
        context: Arc<RegistryContext>,
        rows: Arc<LocalRows>,
        settings: Arc<SharedSettings>,
        leader: Arc<RegistryLeader>,
        runner: Arc<HandlerRunner>,
        dependencies: Arc<DependencyQueue>,
        polls: Arc<LongPolls>,
    ) -> Self {
        let contention_lock = tokio::sync::Mutex::default();
        let memory_limit = held::default_limit(callboard_sys::memory_limit());
        Self {
            context,
            rows,
            settings,
            leader,
            runner,
            dependencies,
            polls,
            contention_lock,
            memory_limit,
        }
    }

    /// Runs a request on the latest rows, and commits what it writes.
    ///
    /// `sent_before` marks a retry, which may already have been committed.
    pub async fn run(
        &self,
        id: RequestId,
        mut request: RegistryRequest,
        sent_before: bool,
    ) -> Result<LeaderResponse, NotLeading> {
        let replica = self.context.groups.registry().ok_or(NotLeading(None))?;
        self.leader.admit(&replica, &mut request)?;

        let original_response = || {
            if sent_before {
                stored_response(&replica, id)
            } else {
                None
            }
        };
        if let Some(original) = original_response() {
            return Ok(original);
        }

        if is_read_only(&request, &self.settings.get()) {
            replica.confirm().await.map_err(not_leading)?;
        }

        let mut contention_guard = None;
        for _ in 0..MAX_RUNS {
            self.rows.wait_for_index(replica.applied_index()).await;
            let drafted = self.draft(&replica, &request).await;
            if let Err(Failure::NeedsRows(_)) = drafted.handled {
                // A large row was replaced while the handler ran.
                continue;
            }

            let drafted = self.runner.finish(&request, drafted).await;
            let (response, transaction) = self.record_side_effects(&request, drafted);
            if transaction.writes.is_empty() {
                let response = self.polls.complete(&request, response);
                // The caller's node waits until its rows have reached `revision`. A `PUT` without
                // writes, such as a heartbeat, need not wait.
                let revision = if request.verb == Some(Verb::Put) {
                    0
                } else {
                    replica.applied_index()
                };
                // If this is a retry, the first attempt may have been committed meanwhile. Its
                // response then takes precedence.
                return Ok(original_response().unwrap_or(LeaderResponse { response, revision }));
            }

            // A deletion is always allowed, although it may also write a small row.
            if request.verb != Some(Verb::Delete)
                && let Some(reason) = self.capacity_refusal(&transaction.writes)
            {
                return Ok(LeaderResponse {
                    response: unavailable(&request, reason),
                    revision: 0,
                });
            }

            let response = encode_response(&response).encode_to_vec().into();
            let proposed = replica
                .propose(registry_command(id, transaction, response))
                .await;
            match proposed.map_err(not_leading)? {
                RegistryResponse::Done { revision, response } => {
                    return Ok(committed_response(revision, &response));
                }
                // Requests that change the same row can conflict again and again. So they run one
                // at a time.
                RegistryResponse::Conflict if contention_guard.is_none() => {
                    contention_guard = Some(self.contention_lock.lock().await)
                }
                RegistryResponse::Conflict => {}
            }
        }

        let response = unavailable(&request, "too many other requests change the same rows");
        Ok(LeaderResponse {
            response,
            revision: 0,
        })
    }

    /// Runs the handler of a request without committing its writes.
    async fn draft(&self, replica: &RegistryReplica, request: &RegistryRequest) -> DraftedRequest {
        if hashes_passwords(request) {
            self.runner
                .draft_with_hashing(request, |request| self.leader.add_login_locks(request))
                .await
        } else {
            let replica = replica.clone();
            self.runner
                .draft(request, move |key| read_row(&replica, key))
                .await
        }
    }

    /// Returns the reason if these writes exceed the disk or memory capacity. Every node holds the
    /// rows in memory.
    fn capacity_refusal(&self, writes: &[RowWrite]) -> Option<&'static str> {
        let is_disk_low = || {
            self.context
                .disk
                .is_short_for(GroupId::Partition(PartitionId::REGISTRY))
        };
        // A node without a data directory loses its rows at a restart. Clients then register their
        // services again, but an operator writes configuration values and bundles only once.
        let is_lasting = |write: &RowWrite| {
            let tables = [RegistryTable::Configuration, RegistryTable::BundleRevision];
            matches!(write, RowWrite::Put { key, .. } if tables.iter().any(|it| it.contains(key)))
        };
        if let Some(reason) = self.context.disk.missing_reason()
            && writes.iter().any(is_lasting)
        {
            return Some(reason);
        }

        let has_puts = writes
            .iter()
            .any(|write| matches!(write, RowWrite::Put { .. }));
        if has_puts && is_disk_low() {
            return Some("the disks that store the registry are nearly full");
        }

        let rows = self.rows.read();
        let is_full = rows.bytes() as u64 > self.memory_limit
            && writes.iter().any(|write| rows.is_enlarged_by(write));
        is_full.then_some("the registry has as much as a quarter of its leader's memory, or 1 GiB")
    }

    /// Records leases, logins and dependencies of a request. Returns the response, and what is to
    /// be committed.
    fn record_side_effects(
        &self,
        request: &RegistryRequest,
        drafted: DraftedRequest,
    ) -> (HandlerResponse, Transaction) {
        let DraftedRequest {
            handled,
            login,
            mut transaction,
        } = drafted;
        self.leader
            .record_login_and_renewals(login, &transaction.renewed, request.now);
        self.dependencies
            .enqueue(std::mem::take(&mut transaction.new_dependencies));
        match handled {
            Ok(response) => (response, transaction),
            Err(failure) => (failure_response(request, failure), Transaction::default()),
        }
    }
}

/// Whether the request only reads, so that no commit will prove that this node still leads. Some
/// searches use `POST`.
fn is_read_only(request: &RegistryRequest, settings: &RegistrySettings) -> bool {
    request.verb == Some(Verb::Get) || runs_at(request, settings) == RunsAt::AnyNode
}

fn not_leading(error: ProposeError) -> NotLeading {
    match error {
        ProposeError::NotReady { leader, .. } => NotLeading(leader),
        ProposeError::Unknown | ProposeError::Stopped(_) | ProposeError::Corrupt(_) => {
            NotLeading(None)
        }
    }
}

/// The response of a request that was committed, if the replica still has it.
fn stored_response(replica: &RegistryReplica, id: RequestId) -> Option<LeaderResponse> {
    let (revision, response) = replica.outcome(id).ok()??;
    Some(committed_response(revision, &response))
}

fn committed_response(revision: u64, response: &[u8]) -> LeaderResponse {
    // A node encoded these bytes. If they are invalid, the response has status 500.
    let response = decode_response(wire::RegistryAnswer::decode(response).unwrap_or_default());
    LeaderResponse { response, revision }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_that_is_sent_with_post_only_reads() {
        let only_reads = |path: &[&str]| {
            is_read_only(
                &RegistryRequest::internal(Verb::Post, path, "", "", 0),
                &RegistrySettings::default(),
            )
        };
        assert!(only_reads(&[
            "v4",
            "default",
            "registry",
            "instances",
            "action"
        ]));
        assert!(!only_reads(&["v4", "default", "registry", "microservices"]));
    }
}
