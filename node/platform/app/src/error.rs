//! Why a request to the app has failed, and whether it may have had an effect.

use callboard_types::ErrorClass;

use super::callback_routes::CallbackRefusal;

/// Why a call to the app has no response.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The node has no app to call: it runs without `--app-port`.
    #[error("app channel is not initialized")]
    NotInitialized,
    /// The app's health checks fail, or none has passed yet. Nothing was sent.
    #[error("app is not in a healthy state")]
    Unhealthy,
    /// No byte of the request was written.
    #[error("error invoking app channel: {0}")]
    NotSent(String),
    /// No connection to the app has become free in time. Nothing was sent.
    #[error("all connections to the app are in use")]
    Overloaded,
    /// No byte of the request was written, because the caller's last-moment check refused it, or
    /// its route is closed to this caller; see [`crate::AppChannel::call_gated`] and
    /// [`crate::AppChannel::forward_with`].
    #[error("the request is not allowed any more")]
    Forbidden,
    /// The request was sent at least in part, and no complete response came. The app may have run
    /// it.
    #[error("error invoking app channel: {0}")]
    Lost(String),
    /// No response came, as with `Lost`, but the app still runs. Only used for reminders, whose
    /// failure policy counts it as an attempt.
    #[error("error invoking app channel: {0}")]
    Unresponsive(String),
    /// The request was sent, and no response came within the limit. The app may have run it, or may
    /// still be running it.
    #[error("error invoking app channel: {0}")]
    TimedOut(String),
    /// The request is malformed, or its body failed while it was sent.
    #[error("{0}")]
    Invalid(String),
    /// The app has run the request, but its response is too large to hold.
    #[error("response body is larger than {limit} bytes")]
    TooLarge {
        /// The largest response in bytes.
        limit: u64,
    },
}

impl Error {
    /// Classifies the error by what may have happened: nothing (`Busy`, `Rejected`), or the app may
    /// have run the request (`Unknown`).
    pub fn class(&self) -> ErrorClass {
        match self {
            Error::NotInitialized
            | Error::Unhealthy
            | Error::NotSent(_)
            | Error::Overloaded
            | Error::Forbidden => ErrorClass::Busy,
            Error::Lost(_)
            | Error::Unresponsive(_)
            | Error::TimedOut(_)
            | Error::TooLarge { .. } => ErrorClass::Unknown,
            Error::Invalid(_) => ErrorClass::Rejected,
        }
    }
}

impl From<CallbackRefusal> for Error {
    fn from(refusal: CallbackRefusal) -> Self {
        match refusal {
            CallbackRefusal::Closed => Self::Forbidden,
            CallbackRefusal::Unlisted => Self::NotSent(refusal.to_string()),
        }
    }
}
