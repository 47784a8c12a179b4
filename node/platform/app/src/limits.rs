//! Limits of the app channel.

use std::time::Duration;

use callboard_config::Config;

/// The size and time limits of the app channel. Sizes are in bytes.
#[derive(Debug, Clone, Copy)]
pub struct ChannelLimits {
    /// The largest head of a response over HTTP/1.
    pub head: usize,
    /// The largest head of a response over HTTP/2. A larger one may end all calls that share its
    /// connection.
    pub metadata: usize,
    /// The largest body of a response to [`AppChannel::call_gated`](super::AppChannel::call_gated).
    pub body: u64,
    /// The largest message to an app that hosts actors over a stream. A message that the app
    /// refuses would end the stream.
    pub message: usize,
    /// How long to wait for the head of a response to
    /// [`AppChannel::forward`](super::AppChannel::forward).
    pub response: Duration,
}

impl ChannelLimits {
    /// Derives the limits from `--max-body-size`, `--read-buffer-size` and the time limit of a
    /// turn.
    pub fn from_config(config: &Config) -> Self {
        // Dapr does not limit the responses of apps. A turn's response is held in memory, so here
        // it has a generous limit.
        let body = config.http.max_body.saturating_mul(16).max(64 << 20);
        let head = config.http.read_buffer;
        let metadata = config.http.max_metadata_bytes();
        // At least 4 MiB, the default limit of gRPC clients.
        let message = usize::try_from(config.http.max_body)
            .unwrap_or(usize::MAX)
            .max(4 << 20);

        Self {
            head,
            metadata,
            body,
            message,
            response: config.limits.turn,
        }
    }
}
