//! Registers this node's app, or its registry port, as an instance of a service, so that clients
//! can discover it. The instance stays registered as long as the node runs.
//!
//! "Names have owners" means that the cluster runs with `--name-owners`, under which the name of a
//! service belongs to an app (`names.rs`).

use std::time::Duration;

use callboard_base::clock;
use callboard_registry_core::v4::sidecar::{
    RegisteredStatus, SidecarContract, change_status, unregister,
};
use callboard_registry_core::{HandlerResponse, RegistryRequest, Tenant};
use http::StatusCode;
use tokio::sync::watch;

use crate::context::{RETRY_DELAY, RegistryContext};
use crate::names::NameKeeper;
use crate::requests::RequestRouter;

/// How often the instance is registered again, which is its heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);
/// How often a node checks whether it has been away. It wakes at this interval anyway.
const ABSENCE_CHECK_INTERVAL: Duration = Duration::from_millis(1_200);
/// How soon after an absence the instance is registered again. Gossip has spread the return by then.
const RETURN_DELAY: Duration = Duration::from_secs(3);
/// How long a node that stops waits until its instance is gone.
const UNREGISTER_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of the instance after its last successful registration.
struct OwnRegistration {
    service_id: String,
    status: RegisteredStatus,
    /// Whether the registry has accepted or refused the app's contract (`--app-contract`).
    is_contract_settled: bool,
}

/// An instance that this node registers.
pub struct OwnInstance<F> {
    /// The tenant of its service.
    pub tenant: Tenant,
    /// The id that `registration` gives it.
    pub instance_id: String,
    /// Builds the request that registers it with a status, at a time in seconds since the Unix
    /// epoch.
    pub registration: F,
    /// The contract to publish for the service.
    pub contract: Option<SidecarContract>,
    /// What clients reach at the instance's address.
    pub kind: OwnInstanceKind,
}

/// What an instance of this node stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnInstanceKind {
    /// The node's app. If names have owners, its domain is its namespace.
    App,
    /// The registry's port of a node without an app.
    RegistryPort,
    /// The registry's port of a sidecar. If names have owners, it is not registered: its clients
    /// act as its app.
    SidecarPort,
}

/// Registers an instance, sends its heartbeats, and removes it when the node stops.
pub(crate) struct InstanceKeeper<'a> {
    pub router: &'a RequestRouter,
    pub names: &'a NameKeeper,
    pub kind: OwnInstanceKind,
    pub context: &'a RegistryContext,
}

impl InstanceKeeper<'_> {
    /// Keeps the instance registered until the node stops. `to_status` derives the instance's
    /// status from `state`.
    pub async fn run<F, T>(
        &self,
        instance: OwnInstance<F>,
        mut state: watch::Receiver<T>,
        to_status: impl Fn(&T) -> RegisteredStatus,
    ) where
        F: Fn(RegisteredStatus, i64) -> RegistryRequest,
    {
        let mut registered: Option<OwnRegistration> = None;
        loop {
            let status = to_status(&state.borrow_and_update());
            let result = tokio::select! {
                biased;
                () = self.context.shutdown.cancelled() => break,
                result = self.register(&instance, registered.as_ref(), status) => result,
            };
            let delay = match &result {
                // The leader may only now see that this node's previous process has ended.
                Ok(_) if registered.is_none() => RETURN_DELAY,
                Ok(_) => HEARTBEAT_INTERVAL,
                Err(delay) => *delay,
            };
            registered = result.ok();

            let changed = async {
                if state.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                biased;
                () = self.context.shutdown.cancelled() => break,
                () = changed => {}
                () = tokio::time::sleep(delay) => {}
                () = self.has_returned() => {}
            }
        }

        self.remove(&instance, registered.as_ref()).await;
    }

    /// Ends soon after this node was paused, or has found other nodes again. The leader removes the
    /// instances of a node that seems down, and they must not stay away until the next heartbeat.
    async fn has_returned(&self) {
        let mut down = self.context.down_nodes();
        loop {
            let began = clock::monotonic();
            clock::next_beat(ABSENCE_CHECK_INTERVAL).await;
            let was_paused =
                clock::monotonic().saturating_since(began) > 2 * ABSENCE_CHECK_INTERVAL;
            let earlier = std::mem::replace(&mut down, self.context.down_nodes());
            if was_paused || !earlier.is_subset(&down) {
                return tokio::time::sleep(RETURN_DELAY).await;
            }
        }
    }

    /// Removes the instance, if it is registered.
    async fn remove<F>(&self, instance: &OwnInstance<F>, registered: Option<&OwnRegistration>) {
        if let Some(OwnRegistration { service_id, .. }) = registered {
            let request = unregister(
                &instance.tenant,
                [service_id, &instance.instance_id],
                clock::wall().as_secs(),
            );
            // If the request fails or times out, the instance is removed when its lease expires.
            let _ = tokio::time::timeout(UNREGISTER_TIMEOUT, self.execute(request)).await;
        }
    }

    /// Registers the instance or sends its heartbeat, and updates its status if that differs from
    /// `previous`.
    ///
    /// On failure, returns the delay before the next attempt.
    async fn register<F: Fn(RegisteredStatus, i64) -> RegistryRequest>(
        &self,
        instance: &OwnInstance<F>,
        previous: Option<&OwnRegistration>,
        status: RegisteredStatus,
    ) -> Result<OwnRegistration, Duration> {
        if self.kind == OwnInstanceKind::SidecarPort && self.names.is_enabled() {
            self.remove(instance, previous).await;
            return Err(HEARTBEAT_INTERVAL);
        }

        // The claim deletes the services that another app has registered under this name, so it
        // must come first.
        if self.kind == OwnInstanceKind::App && !self.names.claim_app_id().await {
            return Err(RETRY_DELAY);
        }

        let now = clock::wall().as_secs();
        let service_id = self
            .send_registration((instance.registration)(status, now))
            .await?;
        let mut is_contract_settled = previous.is_some_and(|previous| previous.is_contract_settled);
        if let Some(contract) = &instance.contract {
            is_contract_settled = self
                .ensure_contract(contract, &instance.tenant, &service_id, is_contract_settled)
                .await;
        }

        if previous.is_none_or(|previous| previous.status != status) {
            // Registering an instance again does not change its status.
            let request = change_status(
                &instance.tenant,
                [&service_id, &instance.instance_id],
                status,
                now,
            );
            let response = self.execute(request).await;
            if !response.status.is_success() {
                return Err(RETRY_DELAY);
            }
        }

        Ok(OwnRegistration {
            service_id,
            status,
            is_contract_settled,
        })
    }

    /// Uploads the contract, unless the service has it. Every heartbeat checks this, because the
    /// contract is deleted together with the service. Returns `false` if the upload should be
    /// retried.
    ///
    /// If `was_settled`, any stored contract stays. It may come from a node whose app has a
    /// different version, and the two nodes would otherwise overwrite each other with every
    /// heartbeat.
    async fn ensure_contract(
        &self,
        contract: &SidecarContract,
        tenant: &Tenant,
        service_id: &str,
        was_settled: bool,
    ) -> bool {
        let now = clock::wall().as_secs();
        let stored = self
            .execute(contract.existence_request(tenant, service_id, now))
            .await;
        if contract.is_confirmed_by(&stored) || was_settled && stored.status.is_success() {
            return true;
        }

        let response = self
            .execute(contract.upload_request(tenant, service_id, now))
            .await;
        if !response.status.is_success() {
            let reason = String::from_utf8_lossy(&response.body);
            tracing::warn!(
                why = %reason,
                "the registry does not take the contract of the app (--app-contract)"
            );
        }
        !response.status.is_server_error()
    }

    async fn execute(&self, request: RegistryRequest) -> HandlerResponse {
        let request = if self.kind == OwnInstanceKind::App {
            self.names.attribute_to_app(request)
        } else {
            request
        };
        // Boxed, because the compiler cannot handle a future that is nested so deeply.
        let response = Box::pin(self.router.dispatch(request)).await;
        self.names.on_response(&response);
        response
    }

    /// Registers an instance, and returns the id of its service.
    async fn send_registration(&self, registration: RegistryRequest) -> Result<String, Duration> {
        let response = self.execute(registration).await;
        let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let service_id = body["serviceId"].as_str().map(str::to_owned);
        service_id.ok_or_else(|| {
            tracing::info!(status = %response.status, %body, "this node is not in the registry yet");
            retry_delay(response.status)
        })
    }
}

/// Returns the delay after a failed attempt. It is long after a client error, such as an invalid
/// name of the app, because the registry will refuse the request again.
fn retry_delay(status: StatusCode) -> Duration {
    if status.is_client_error() {
        HEARTBEAT_INTERVAL
    } else {
        RETRY_DELAY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_registration_is_repeated_less_often_than_one_without_a_leader() {
        assert!(
            retry_delay(StatusCode::BAD_REQUEST) > retry_delay(StatusCode::INTERNAL_SERVER_ERROR)
        );
    }
}
