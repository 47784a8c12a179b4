//! `--wait`: waits until the node on this machine answers, as `daprd --wait` does in start scripts.

use std::time::{Duration, Instant};

use anyhow::bail;
use callboard_commands::client::{ApiEndpoint, ApiRequest};

use super::flags::GivenFlags;

/// Longest time to wait in total.
const LIMIT: Duration = Duration::from_secs(60);
/// Timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns exit code 0 when `healthz/outbound` answers with success.
///
/// # Errors
///
/// If it does not within [`LIMIT`].
pub fn outbound(given: &GivenFlags) -> anyhow::Result<u8> {
    let port = given.text("dapr-http-port").unwrap_or("3500");
    let endpoint = ApiEndpoint::parse(port)?;
    super::runtime()?.block_on(until_outbound(&endpoint, LIMIT))
}

pub async fn until_outbound(endpoint: &ApiEndpoint, limit: Duration) -> anyhow::Result<u8> {
    let started = Instant::now();
    loop {
        let asked = tokio::time::timeout(
            REQUEST_TIMEOUT,
            endpoint.ask(ApiRequest::get("/v1.0/healthz/outbound")),
        )
        .await;
        if let Ok(Ok(answer)) = asked
            && answer.status.is_success()
        {
            return Ok(0);
        }
        if started.elapsed() >= limit {
            bail!(
                "http://{} was not ready within {} s",
                endpoint.authority,
                limit.as_secs()
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
