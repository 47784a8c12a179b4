//! Tracks the open subscriptions to configuration items, to limit their number and to end one by
//! its id.

use std::collections::{BTreeSet, HashMap};

use callboard_http::error::{ApiCode, ApiError, TRANSIENT_RETRY_AFTER};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// How many subscriptions a node has at most.
const MAX_SUBSCRIPTIONS: usize = 1_000;

/// The subscriptions of this node's app.
pub struct ConfigurationSubscriptions {
    /// The open subscriptions, by id.
    pub(crate) open: Mutex<HashMap<String, OpenSubscription>>,
    /// Cancelled when the node closes its servers. New subscriptions are then refused.
    closing: CancellationToken,
    /// The stores in which the app has found nothing, so that the warning about an empty store is
    /// logged only once. The set stays small, because only stores from the resource files get an
    /// entry.
    pub(crate) checked_stores: Mutex<BTreeSet<String>>,
}

pub(crate) struct OpenSubscription {
    pub(crate) store: String,
    pub(crate) ended: CancellationToken,
}

impl ConfigurationSubscriptions {
    pub(crate) fn new(closing: CancellationToken) -> Self {
        Self {
            open: Mutex::default(),
            closing,
            checked_stores: Mutex::default(),
        }
    }

    pub(crate) fn add(&self, id: String, subscription: OpenSubscription) -> Result<(), ApiError> {
        if self.closing.is_cancelled() {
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
