//! `--wait`: waits until the node on this machine responds, as `daprd --wait` does in start
//! scripts.

use std::time::{Duration, Instant};

use anyhow::bail;
use callboard_commands::client::{ApiEndpoint, ApiRequest};
use callboard_os::env::ProcessEnv;

use super::flags::FlagValues;

/// Longest time to wait in total.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns exit code 0 when `healthz/outbound` responds with success.
///
/// # Errors
///
/// If it does not within [`WAIT_TIMEOUT`].
pub fn run(flags: &FlagValues, env: &ProcessEnv) -> anyhow::Result<u8> {
    let port = flags.text("dapr-http-port").unwrap_or("3500");
    let endpoint = ApiEndpoint::parse(port)?;
    super::threads::command_runtime(env)?.block_on(wait_for_outbound(&endpoint, WAIT_TIMEOUT))
}

pub async fn wait_for_outbound(endpoint: &ApiEndpoint, timeout: Duration) -> anyhow::Result<u8> {
    let started = Instant::now();
    loop {
        let result = tokio::time::timeout(
            REQUEST_TIMEOUT,
            endpoint.fetch(ApiRequest::get("/v1.0/healthz/outbound")),
        )
        .await;
        if let Ok(Ok(response)) = result
            && response.status.is_success()
        {
            return Ok(0);
        }

        if started.elapsed() >= timeout {
            bail!(
                "http://{} was not ready within {} s",
                endpoint.authority,
                timeout.as_secs()
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
