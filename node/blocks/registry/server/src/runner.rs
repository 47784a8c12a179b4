//! Runs handlers on the rows of this node, without letting a slow one block the async runtime. The
//! result is a *draft*: the response, and writes that are not committed yet.
//!
//! A handler is first tried on the current thread with a small work budget. If it needs more, it
//! runs again in the compute pool, whose threads are shared fairly among clients. Contracts are
//! always parsed there. Passwords are hashed on threads of their own.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::blocking::spawn_blocking;
use callboard_base::compute::ComputePool;
use callboard_base::shares::PermitShares;
use callboard_base::tasks::Tasks;
use callboard_registry_core::accounts::ACCESS_TABLES;
use callboard_registry_core::draft::{LargeRow, LargeRows};
use callboard_registry_core::kie::reads_default_values;
use callboard_registry_core::{
    Draft, Failure, Handled, LoginResult, RegistryRequest, RegistrySettings, RowStore, Transaction,
    complete, handle, over_budget,
};
use callboard_util::work::{OverBudget, REQUEST_STEPS, WorkBudget};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::refusals::unavailable;
use crate::rows::LocalRows;
use crate::settings::SharedSettings;

/// The name under which the compute pool charges the work of all clients without a sidecar.
pub const COMPUTE_USER: &str = "registry";

/// The maximum wait for a permit to hash passwords. It is shorter than the timeout of a call to the
/// leader, so that the caller learns the reason.
const HASHING_WAIT: Duration = Duration::from_secs(8);
/// The maximum wait for a thread to parse contracts. It is also shorter than a call to the leader.
const PARSING_WAIT: Duration = Duration::from_millis(1_500);

/// Runs handlers, and commits nothing.
pub struct HandlerRunner {
    rows: Arc<LocalRows>,
    settings: Arc<SharedSettings>,
    /// Permits for requests that hash passwords.
    hashing_permits: Arc<Semaphore>,
    /// The places of each client in the queue for `hashing_permits`.
    hashing_queue_places: PermitShares,
    tasks: Tasks,
}

impl HandlerRunner {
    pub fn new(rows: Arc<LocalRows>, settings: Arc<SharedSettings>, tasks: Tasks) -> Self {
        Self {
            rows,
            settings,
            hashing_permits: Arc::new(Semaphore::new(max_concurrent_hashes())),
            hashing_queue_places: PermitShares::per_user(max_concurrent_hashes()),
            tasks,
        }
    }

    /// Runs the handler of a request on the rows of this node.
    pub async fn draft(
        &self,
        request: &RegistryRequest,
        read_large_row: impl Fn(&Bytes) -> Option<LargeRow> + Send + 'static,
    ) -> DraftedRequest {
        let settings = self.settings.get();
        let inline = WorkBudget::try_inline(|budget| {
            DraftedRequest::run_handler(
                request,
                &settings,
                &self.rows.read(),
                &read_large_row,
                budget,
            )
        });
        if let Some(drafted) = inline {
            return drafted;
        }

        let rows = self.rows.clone();
        let owned_request = request.clone();
        let user = compute_user(request);
        let drafted = self
            .pool_for(request)
            .drive(&user, REQUEST_STEPS, |budget| {
                Box::pin(async move {
                    let budget = &budget;
                    rows.read_in_pool(budget, move |rows| {
                        DraftedRequest::run_handler(
                            &owned_request,
                            &settings,
                            rows,
                            &read_large_row,
                            budget,
                        )
                    })
                    .await
                })
            });

        Box::pin(drafted)
            .await
            .unwrap_or_else(|error| DraftedRequest::failed(over_budget(request, error)))
    }

    /// Runs the handler of a request that hashes passwords, blocking neither the rows nor this
    /// thread.
    ///
    /// A hash takes 20 ms and 19 MiB, and unauthenticated clients can trigger one, so concurrency
    /// is limited. A hash keeps its permit even if the client disconnects. `add_locks` runs once
    /// the permit is acquired, so that it sees the failed logins of earlier requests.
    pub async fn draft_with_hashing(
        &self,
        request: &RegistryRequest,
        add_locks: impl FnOnce(&mut RegistryRequest),
    ) -> DraftedRequest {
        let waiting = self.acquire_hashing_permit(&request.client);
        let Ok(Some(permit)) = tokio::time::timeout(HASHING_WAIT, waiting).await else {
            let response = unavailable(request, "too many passwords are being checked: try again");
            return DraftedRequest::failed(Failure::Response(Box::new(response)));
        };

        let rows = self.rows.read().clone_tables(&ACCESS_TABLES);
        let mut request = request.clone();
        let settings = self.settings.get();
        add_locks(&mut request);

        let hashing = spawn_blocking(move || {
            let drafted = DraftedRequest::run_handler(
                &request,
                &settings,
                &rows,
                &|_| None,
                &WorkBudget::default(),
            );
            drop(permit);
            drafted
        });
        hashing
            .await
            .unwrap_or_else(|error| DraftedRequest::failed(Failure::Corrupt(error.to_string())))
    }

    /// Waits until `client` may hash a password.
    ///
    /// The clients take turns: each has only as many requests in the common queue as can run at a
    /// time. So a flood from one address delays the login of another by two hashes at most.
    async fn acquire_hashing_permit(&self, client: &str) -> Option<OwnedSemaphorePermit> {
        let _place = self.hashing_queue_places.permit(client).await?;
        self.hashing_permits.clone().acquire_owned().await.ok()
    }

    /// Completes a draft for its commit, parsing its contracts in the compute pool.
    pub async fn finish(
        &self,
        request: &RegistryRequest,
        drafted: DraftedRequest,
    ) -> DraftedRequest {
        if drafted.transaction.contracts.is_empty() {
            return drafted.completed(&WorkBudget::default());
        }

        let user = compute_user(request);
        // The job drops `waiting` when it starts, so the timeout covers only its time in the queue.
        let (waiting, has_begun) = oneshot::channel::<()>();
        let parsing = self.pool_for(request).run(&user, REQUEST_STEPS, |budget| {
            drop(waiting);
            let completed = drafted.completed(budget);
            budget.check().map(|()| completed)
        });

        let completed = tokio::select! {
            biased;
            completed = Box::pin(parsing) => completed.flatten(),
            Err(_elapsed) = tokio::time::timeout(PARSING_WAIT, has_begun) => Err(OverBudget::Busy),
        };
        completed.unwrap_or_else(|error| DraftedRequest::failed(over_budget(request, error)))
    }

    fn pool_for(&self, request: &RegistryRequest) -> &ComputePool {
        if request.is_trusted() && !reads_default_values(request) {
            self.tasks.compute()
        } else {
            // With open configuration, a client's read of the default values looks internal.
            self.tasks.external_compute()
        }
    }
}

/// The result of a handler, with its uncommitted transaction.
pub struct DraftedRequest {
    pub handled: Handled,
    pub login: Option<LoginResult>,
    pub transaction: Transaction,
}

impl DraftedRequest {
    fn run_handler(
        request: &RegistryRequest,
        settings: &RegistrySettings,
        rows: &RowStore,
        large: LargeRows<'_>,
        budget: &WorkBudget,
    ) -> Self {
        let mut draft = Draft::new(rows, large, request.seed).with_budget(budget.clone());
        let handled = handle(request, settings, &mut draft);
        Self {
            handled,
            login: draft.take_login(),
            transaction: draft.finish(),
        }
    }

    fn failed(failure: Failure) -> Self {
        Self {
            handled: Err(failure),
            login: None,
            transaction: Transaction::default(),
        }
    }

    fn completed(mut self, budget: &WorkBudget) -> Self {
        self.handled = complete(self.handled, &mut self.transaction, budget);
        self
    }
}

/// Returns the compute pool user to charge for a request. All clients without a sidecar share one,
/// so that a few addresses cannot fill the pool.
fn compute_user(request: &RegistryRequest) -> String {
    match &request.app {
        Some(app) => format!("{COMPUTE_USER}/{}/{}", app.namespace, app.app_id),
        None => COMPUTE_USER.to_owned(),
    }
}

/// Limits password hashing to half of the CPUs, so that the others can serve everything else.
fn max_concurrent_hashes() -> usize {
    std::thread::available_parallelism().map_or(1, |cpus| cpus.get().div_ceil(2))
}

#[cfg(test)]
mod tests {
    use callboard_registry_core::Verb;
    use futures_util::stream::FuturesUnordered;
    use futures_util::{FutureExt, StreamExt};

    use super::*;

    #[test]
    fn concurrent_hashes_are_limited_even_if_their_clients_disconnect() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .max_blocking_threads(1)
            .build()
            .unwrap();
        let _entered = runtime.enter();
        let settings = Arc::new(SharedSettings::new(RegistrySettings::default()));
        let runner = HandlerRunner::new(Arc::default(), settings, Tasks::new());
        let login = RegistryRequest::internal(Verb::Post, &["v4", "token"], "", "", 0);

        // No hash can end while the only blocking thread is occupied.
        let (release, released) = oneshot::channel::<()>();
        let _occupied = spawn_blocking(move || released.blocking_recv());
        let cpus = std::thread::available_parallelism().unwrap().get();
        let mut admitted = 0;
        for _ in 0..2 * cpus {
            let hashing = runner.draft_with_hashing(&login, |_| admitted += 1);
            assert!(hashing.now_or_never().is_none());
        }
        assert_eq!(admitted, cpus.div_ceil(2));

        drop(release);
        runtime.block_on(runner.draft_with_hashing(&login, |_| admitted += 1));
        assert_eq!(admitted, cpus.div_ceil(2) + 1);
    }

    #[tokio::test]
    async fn a_login_overtakes_the_flood_of_another_client() {
        let settings = Arc::new(SharedSettings::new(RegistrySettings::default()));
        let runner = &HandlerRunner::new(Arc::default(), settings, Tasks::new());
        let clients = std::iter::repeat_n("flood", 1_000).chain(["honest"]);
        let mut waiting: FuturesUnordered<_> = clients
            .map(|client| {
                // Without the budget of Tokio, each request queues at its first poll.
                tokio::task::unconstrained(async move {
                    (client, runner.acquire_hashing_permit(client).await)
                })
            })
            .collect();

        // Let all of them queue while the permits are taken.
        let all_permits = max_concurrent_hashes() as u32;
        let running = runner.hashing_permits.acquire_many(all_permits).await;
        assert!(waiting.next().now_or_never().is_none());
        drop(running);

        let mut before = 0;
        while let Some(("flood", _permit)) = waiting.next().await {
            before += 1;
        }
        assert!(before <= max_concurrent_hashes(), "{before}");
    }
}
