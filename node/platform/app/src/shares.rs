//! Divides the app's concurrency among actor types and callers. If the handlers of one type hang,
//! or the ingress is flooded, other requests still reach the app. Each such *user* of the app gets
//! a share of the limit.

use std::time::Duration;

use callboard_base::descriptors;
use callboard_base::shares::PermitShares;
use callboard_config::{AppConfig, AppProtocol};
use callboard_http::client::http1::CONNECTION_WAIT_TIMEOUT;
use http::{HeaderMap, Uri};
use tokio::sync::OwnedSemaphorePermit;

use super::Error;

/// The smallest limit that is divided. Below it, each reserved request would be a large part of the
/// limit.
const MIN_DIVIDED_LIMIT: usize = 16;

/// The shares of the connections to the app, or of `--app-max-concurrency` if that is lower.
pub struct AppShares {
    permits: PermitShares,
    max_wait: Duration,
}

impl AppShares {
    /// Creates the shares for an app, or returns `None` if there is no limit to divide.
    pub fn for_app(app: &AppConfig) -> Option<Self> {
        let connections = match app.protocol {
            AppProtocol::Http | AppProtocol::Https => Some(descriptors::budget().to_app),
            AppProtocol::H2c | AppProtocol::Grpc | AppProtocol::Grpcs => None,
        };
        let limit = connections
            .into_iter()
            .chain(app.max_concurrency)
            .min()
            .filter(|limit| *limit >= MIN_DIVIDED_LIMIT)?;

        // With `--app-max-concurrency`, the operator wants requests to wait.
        let max_wait = if app.max_concurrency.is_some() {
            Duration::MAX
        } else {
            CONNECTION_WAIT_TIMEOUT
        };
        Some(Self {
            permits: PermitShares::with_reserved(limit - limit / 8, limit / 16),
            max_wait,
        })
    }

    /// Waits until `user` may send one more request.
    pub async fn permit(&self, user: &str) -> Result<OwnedSemaphorePermit, Error> {
        if let Some(permit) = self.permits.try_permit(user) {
            return Ok(permit);
        }

        // Boxed, because waiting is rare and would make the future of each call larger.
        let result = Box::pin(tokio::time::timeout(
            self.max_wait,
            self.permits.permit(user),
        ))
        .await;
        result
            .ok()
            .flatten()
            .ok_or_else(|| Error::NotSent("all connections to the app are in use".to_owned()))
    }
}

/// Returns the name of the share that the node's own request takes: its actor type, or its kind,
/// such as `job`.
pub fn callback_share_name(uri: &Uri) -> &str {
    let path = uri.path();
    path.strip_prefix("/actors/")
        .unwrap_or(path)
        .split('/')
        .find(|segment| !segment.is_empty())
        .unwrap_or_default()
}

/// Returns the name of the share that an invocation takes: the calling app, or the ingress. The
/// header can be trusted, because only nodes write it.
pub fn invocation_share_name(headers: &HeaderMap) -> &str {
    headers
        .get("dapr-caller-app-id")
        .and_then(|caller| caller.to_str().ok())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_requests_about_the_actors_of_a_type_use_one_share() {
        for (path, user) in [
            ("/actors/Cat/a/method/m?x", "Cat"),
            ("/actors/Cat/b", "Cat"),
            ("/job/nap", "job"),
        ] {
            assert_eq!(callback_share_name(&Uri::from_static(path)), user);
        }
    }

    #[test]
    fn one_type_does_not_take_all_of_the_concurrency_of_the_app() {
        let limited = |most| {
            AppShares::for_app(&AppConfig {
                max_concurrency: Some(most),
                ..AppConfig::new(1)
            })
        };
        let shares = limited(16).expect("the limit is divided");
        let held: Vec<_> = (0..16)
            .filter_map(|_| shares.permits.try_permit("Hangs"))
            .collect();
        assert_eq!(held.len(), 15);
        assert!(shares.permits.try_permit("Works").is_some());
        assert!(limited(MIN_DIVIDED_LIMIT - 1).is_none());
    }
}
