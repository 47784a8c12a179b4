//! Records a gRPC call in the metrics, the log of API calls and its trace span. This happens on
//! drop, so that streamed and cancelled calls are recorded too.

use std::sync::Arc;

use callboard_base::clock;
use callboard_handler::RequestClass;
use callboard_http::error::ApiCode;
use callboard_http::grpc::{Code, status};
use callboard_http::observed::ReadFrame;
use callboard_telemetry::traces::span::Span;
use callboard_util::Instant;
use http::Uri;

use crate::admission::ApiLog;
use crate::metrics::ApiMetrics;

/// The record of a gRPC call. It is written on drop: when the response has ended, or when the
/// caller has disconnected.
pub struct RpcRecord {
    pub metrics: Arc<ApiMetrics>,
    pub class: &'static RequestClass,
    pub uri: Uri,
    pub started: Instant,
    pub log: Option<ApiLog>,
    pub span: Span,
    /// The status of the call, once it has ended.
    pub status: Option<Code>,
    /// The API's error code, if the call has failed with one.
    pub code: Option<ApiCode>,
    /// The lengths of the request and of the response. `None` if the call streams.
    pub lengths: Option<[u64; 2]>,
}

impl RpcRecord {
    /// Reads the status at the end of a response that streams.
    pub fn observe_frame(&mut self, frame: ReadFrame<'_>) {
        self.status = self.status.or_else(|| status::code_at_end(frame));
    }
}

impl Drop for RpcRecord {
    fn drop(&mut self) {
        let status = self.status.unwrap_or(Code::Cancelled);
        let elapsed = clock::monotonic().saturating_since(self.started);

        self.metrics.record_grpc(
            self.class,
            self.uri.path(),
            status,
            self.code,
            self.lengths,
            elapsed,
        );

        if let Some(log) = self.log.take() {
            log.write("gRPC", status as u16, None, elapsed);
        }
        if status != Code::Ok {
            self.span.set_error(&format_args!("{status:?}"));
        }
    }
}
