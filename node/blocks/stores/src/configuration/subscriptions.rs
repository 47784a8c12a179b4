//! The open subscriptions to configuration items.

use std::collections::{BTreeSet, HashMap};

use callboard_http::error::{ApiCode, ApiError, TRANSIENT_RETRY_AFTER};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// How many subscriptions a node has at most.
const MAX_SUBSCRIPTIONS: usize = 1_000;

/// The subscriptions of this node's app.
#[derive(Default)]
pub struct ConfigurationSubscriptions {
    /// The open subscriptions, by id.
    pub(crate) open: Mutex<HashMap<String, OpenSubscription>>,
    /// Cancelled when all of them end.
    pub(crate) closed: CancellationToken,
    /// The stores in which the app has found nothing. Only stores from the resource files have an
    /// entry.
    pub(crate) checked_stores: Mutex<BTreeSet<String>>,
}

pub(crate) struct OpenSubscription {
    pub(crate) store: String,
    pub(crate) ended: CancellationToken,
}

impl ConfigurationSubscriptions {
    /// Ends all subscriptions, and refuses new ones. Called when the node closes its servers, and
    /// not before: the provider of Dapr's SDK for .NET subscribes again at once when its stream
    /// ends.
    pub fn close(&self) {
        self.closed.cancel();
    }

    pub(crate) fn add(&self, id: String, subscription: OpenSubscription) -> Result<(), ApiError> {
        if self.closed.is_cancelled() {
            return Err(ApiError::new(ApiCode::Unavailable, "the node is stopping"));
        }

        let mut open = self.open.lock();
        if open.len() >= MAX_SUBSCRIPTIONS {
            let message = format!(
                "this node has its limit of {MAX_SUBSCRIPTIONS} subscriptions to configuration \
                 items"
            );
            return Err(
                ApiError::new(ApiCode::TooManyRequests, message).retry_after(TRANSIENT_RETRY_AFTER)
            );
        }

        open.insert(id, subscription);
        Ok(())
    }
}
