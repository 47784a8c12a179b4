//! Decides when one more request may go to the app.
//!
//! A request needs a *slot*: a connection to the app, or a permit of `--app-max-concurrency`. If the
//! handlers of one actor type hang, or the ingress is flooded, other requests must still reach the
//! app. So each such *user* of the app gets only a share of the slots.
//!
//! A running turn may wait for a call of its own, which most SDKs do not mark. So a call that finds
//! no slot borrows one of the node's spare connections, of which no method gets all. The node's own
//! requests, such as reminders and events, never borrow: no turn waits for them.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use callboard_base::clock;
use callboard_base::descriptors;
use callboard_base::problems::NodeProblems;
use callboard_base::shares::{FairPermit, PermitShares};
use callboard_config::{AppConfig, AppProtocol};
use callboard_http::client::http1::CONNECTION_WAIT_TIMEOUT;
use callboard_http::error::report_overload;
use callboard_http::rare_headers::RareHeaders;
use http::{HeaderMap, Request, Uri};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::Error;
use crate::call::API_CALL;

/// The smallest limit that is divided. Below it, each reserved request would be a large part of the
/// limit.
const MIN_DIVIDED_LIMIT: usize = 16;
/// How often a waiting call tries to borrow.
const BORROW_INTERVAL: Duration = Duration::from_millis(100);
/// A call is refused when no waiting request has got a slot for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The party to which a request to the app is charged.
#[derive(Debug, Clone, Copy)]
pub struct SlotUser<'a> {
    /// An actor type, a calling app, or a kind of request such as `job`.
    name: &'a str,
    /// The method of a call, or `None` for a request of the node itself.
    method: Option<&'a str>,
}

impl<'a> SlotUser<'a> {
    /// The user of a request that the node itself makes.
    pub fn for_callback(name: &'a str) -> Self {
        Self { name, method: None }
    }

    /// The user of a turn, or of another request whose whole response the node reads.
    pub fn for_request<B>(request: &'a Request<B>) -> Self {
        let is_call = request.headers().has_rare(&API_CALL);
        // `/actors/{type}/{id}/method/{method}`
        let method = || request.uri().path().splitn(6, '/').last();
        Self {
            name: callback_share_name(request.uri()),
            method: is_call.then(method).flatten(),
        }
    }

    /// The user of an invocation.
    pub fn for_invocation<B>(request: &'a Request<B>) -> Self {
        Self {
            name: invocation_share_name(request.headers()),
            method: Some(request.uri().path()),
        }
    }
}

/// A slot. It is free again when this is dropped.
#[derive(Debug, Default)]
pub struct SlotPermit {
    _share: Option<OwnedSemaphorePermit>,
    _slot: Option<OwnedSemaphorePermit>,
    _borrowed: Option<FairPermit>,
}

/// The slots of an app: its connections, or `--app-max-concurrency` if that is lower.
pub struct AppSlots {
    slots: Arc<Semaphore>,
    shares: Option<PermitShares>,
    /// With `--app-max-concurrency`, the operator wants requests to wait, and none borrows.
    is_operators_limit: bool,
    /// How many requests have got a slot after they have waited.
    served_waiters: AtomicU64,
    problems: NodeProblems,
}

impl AppSlots {
    /// Creates the slots of an app, or returns `None` if it has no limit.
    pub fn for_app(app: &AppConfig, problems: &NodeProblems) -> Option<Self> {
        let connections = match app.protocol {
            AppProtocol::Http | AppProtocol::Https => Some(descriptors::budget().to_app),
            AppProtocol::H2c | AppProtocol::Grpc | AppProtocol::Grpcs => None,
        };
        let limit = connections.into_iter().chain(app.max_concurrency).min()?;

        Some(Self {
            slots: Arc::new(Semaphore::new(limit)),
            shares: (limit >= MIN_DIVIDED_LIMIT)
                .then(|| PermitShares::with_reserved(limit - limit / 8, limit / 16)),
            is_operators_limit: app.max_concurrency.is_some(),
            served_waiters: AtomicU64::new(0),
            problems: problems.clone(),
        })
    }

    /// Whether the limit is that of `--app-max-concurrency`.
    pub fn is_operators_limit(&self) -> bool {
        self.is_operators_limit
    }

    /// Waits until `user` may send one more request.
    pub async fn acquire(&self, user: SlotUser<'_>) -> Result<SlotPermit, Error> {
        match self.try_acquire(user.name) {
            Some(permit) => Ok(permit),
            // Boxed, because waiting is rare and would make the future of each call larger.
            None => Box::pin(self.wait_or_borrow(user)).await,
        }
    }

    fn try_acquire(&self, name: &str) -> Option<SlotPermit> {
        let share = match &self.shares {
            Some(shares) => Some(shares.try_permit(name)?),
            None => None,
        };
        Some(SlotPermit {
            _share: share,
            _slot: Some(self.slots.clone().try_acquire_owned().ok()?),
            _borrowed: None,
        })
    }

    async fn wait_or_borrow(&self, user: SlotUser<'_>) -> Result<SlotPermit, Error> {
        if self.is_operators_limit {
            return Ok(self.wait(user.name).await);
        }

        let waiting = async {
            match user.method {
                None => Some(self.wait(user.name).await),
                Some(method) => self.borrow_while_waiting(user.name, method).await,
            }
        };
        if let Ok(Some(permit)) = tokio::time::timeout(CONNECTION_WAIT_TIMEOUT, waiting).await {
            self.served_waiters.fetch_add(1, Ordering::Relaxed);
            return Ok(permit);
        }

        report_overload(&self.problems, "app", &Error::Overloaded.to_string());
        Err(Error::Overloaded)
    }

    /// Returns `None` if the queue does not move.
    async fn borrow_while_waiting(&self, name: &str, method: &str) -> Option<SlotPermit> {
        let mut own = pin!(self.wait(name));
        let mut served = self.served_waiters.load(Ordering::Relaxed);
        let mut moved_at = clock::monotonic();

        while clock::monotonic().saturating_since(moved_at) < STALL_TIMEOUT {
            if let Some(borrowed) = descriptors::SPARE.try_acquire_in_group(name, method) {
                return Some(SlotPermit {
                    _borrowed: Some(borrowed),
                    ..SlotPermit::default()
                });
            }
            if let Ok(permit) = tokio::time::timeout(BORROW_INTERVAL, &mut own).await {
                return Some(permit);
            }

            let served_now = self.served_waiters.load(Ordering::Relaxed);
            if served_now != served {
                (served, moved_at) = (served_now, clock::monotonic());
            }
        }
        None
    }

    /// Neither semaphore is ever closed.
    async fn wait(&self, name: &str) -> SlotPermit {
        let share = match &self.shares {
            Some(shares) => shares.permit(name).await,
            None => None,
        };
        SlotPermit {
            _share: share,
            _slot: self.slots.clone().acquire_owned().await.ok(),
            _borrowed: None,
        }
    }
}

/// Returns the name of the share that the node's own request takes: its actor type, or its kind,
/// such as `job`.
fn callback_share_name(uri: &Uri) -> &str {
    let path = uri.path();
    path.strip_prefix("/actors/")
        .unwrap_or(path)
        .split('/')
        .find(|segment| !segment.is_empty())
        .unwrap_or_default()
}

/// Returns the name of the share that an invocation takes: the calling app, or the ingress. The
/// header can be trusted, because only nodes write it.
fn invocation_share_name(headers: &HeaderMap) -> &str {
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
            let app = AppConfig {
                max_concurrency: Some(most),
                ..AppConfig::new(1)
            };
            AppSlots::for_app(&app, &NodeProblems::default()).expect("a limit")
        };
        let slots = limited(16);
        let held: Vec<_> = (0..16).filter_map(|_| slots.try_acquire("Hangs")).collect();
        assert_eq!(held.len(), 15);
        assert!(slots.try_acquire("Works").is_some());
        assert!(limited(MIN_DIVIDED_LIMIT - 1).shares.is_none());
    }
}
