//! The requests that a node sends to the leader at startup, in order to become ready.

use callboard_base::clock;
use callboard_config::AccountsConfig;
use callboard_registry_core::RegistryRequest;
use callboard_registry_core::accounts::switch::{disable_request, enable_request};

use crate::context::{ATTEMPT_DELAY, RETRY_DELAY};
use crate::requests::RequestRouter;

/// Catches up with the leader once. Until then, this node's rows may be stale.
pub async fn catch_up_once(router: &RequestRouter) {
    while !router.leader.catch_up().await {
        tokio::time::sleep(ATTEMPT_DELAY).await;
    }
    router.readiness.mark_caught_up();
}

/// Switches accounts, the registry's authentication, on or off for the whole cluster, as the
/// settings of this node say.
pub async fn switch_accounts(router: &RequestRouter, accounts: &AccountsConfig) {
    while let Some(request) = switch_request(accounts) {
        let response = router.dispatch(request).await;
        // If accounts were on already, the rows of this node may be too old to show it, so it
        // catches up first.
        if response.status.is_success() && router.leader.catch_up().await {
            return router.readiness.mark_accounts_switched();
        }

        let why = String::from_utf8_lossy(&response.body);
        tracing::warn!(%why, "accounts of the registry are not switched yet");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Builds the request that switches accounts, or returns `None` if they stay as they are.
fn switch_request(accounts: &AccountsConfig) -> Option<RegistryRequest> {
    let now = clock::wall().as_secs();
    match accounts {
        AccountsConfig::Unchanged => None,
        AccountsConfig::Off => Some(disable_request(now)),
        AccountsConfig::On { root_password } => {
            let secret: [u128; 2] = rand::random();
            Some(enable_request(
                root_password,
                &format!("{:032x}{:032x}", secret[0], secret[1]),
                now,
            ))
        }
    }
}
