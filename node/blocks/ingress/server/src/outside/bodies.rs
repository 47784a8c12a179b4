//! Reads the bodies that the flows of API proxies need in memory, and decompresses them. They count
//! against the node's memory limit for bodies until their flow has ended.

use bytes::Bytes;
use callboard_base::held::{BodyOrigin, HeldMemory};
use callboard_http::body::Body;
use callboard_http::compression::DecodeError;
use callboard_http::{body, compression};
use callboard_ingress_core::fault::FlowFault;
use callboard_ingress_core::message::{HttpMessage, MessageContent};
use callboard_ingress_core::outside::CallError;
use callboard_ingress_core::routing::RoutedEndpoint;
use callboard_util::work::{OverBudget, REQUEST_STEPS};
use http::header::CONTENT_ENCODING;
use http::{HeaderMap, StatusCode};

use super::RequestOutside;

/// The reason why a body could not be read for a flow.
#[derive(Debug, thiserror::Error)]
pub enum FlowBodyError {
    #[error(transparent)]
    Transfer(#[from] body::Error),
    #[error(transparent)]
    Coding(#[from] DecodeError),
    #[error(transparent)]
    Budget(#[from] OverBudget),
}

impl RequestOutside {
    /// Prepares the client's body for a flow. A body that no policy reads is streamed.
    ///
    /// # Errors
    ///
    /// The body is too large or ends too early.
    pub async fn accept_request_body(
        &self,
        body: Body,
        headers: &mut HeaderMap,
        routed: &RoutedEndpoint,
    ) -> Result<MessageContent, FlowFault> {
        let entry = routed.entry();
        let length = body.known_length();
        if length == Some(0) {
            return Ok(MessageContent::Absent);
        }

        let limit = entry
            .request_bytes
            .unwrap_or(self.ingress.max_parsed_body());
        if routed.proxy.names.reads_request(headers) {
            return self
                .read_body(body, headers, limit)
                .await
                .map(MessageContent::Whole)
                .map_err(request_body_fault);
        }

        // A request can be sent to another server only if the node still has its body.
        if entry.may_repeat() && length.is_some_and(|length| length <= limit) {
            // Empty headers keep the body from being decompressed, because no policy reads it.
            return self
                .read_body(body, &mut HeaderMap::new(), limit)
                .await
                .map(MessageContent::Whole)
                .map_err(request_body_fault);
        }

        *self.request_body.lock() = Some(body);
        Ok(MessageContent::Streamed)
    }

    /// Reads into memory the body of a response that would otherwise be streamed to the client.
    ///
    /// # Errors
    ///
    /// As for [`RequestOutside::read_body`].
    pub async fn buffer_response(
        &self,
        mut response: HttpMessage,
        limit: u64,
    ) -> Result<HttpMessage, CallError> {
        let body = match std::mem::take(&mut response.content) {
            MessageContent::Absent => return Ok(response),
            // A body that is already whole may still need to be decompressed.
            MessageContent::Whole(bytes) => Body::full(bytes),
            MessageContent::Streamed => self.response_body.lock().take().unwrap_or_default(),
        };

        let body = self
            .read_body(body, &mut response.headers, limit)
            .await
            .map_err(response_body_error)?;
        if !body.is_empty() {
            response.content = MessageContent::Whole(body);
        }
        Ok(response)
    }

    /// Reads a whole body, and decompresses it.
    ///
    /// # Errors
    ///
    /// The body is larger than `limit`, ends too early, cannot be decompressed, or does not fit
    /// into the node's memory.
    pub async fn read_body(
        &self,
        body: Body,
        headers: &mut HeaderMap,
        limit: u64,
    ) -> Result<Bytes, FlowBodyError> {
        let memory = HeldMemory::for_unread_body(BodyOrigin::External);
        let whole = body.counted(memory.clone()).collect(limit).await?;
        memory
            .receive(whole.len() as u64)
            .map_err(body::Error::from)?;
        self.memory.lock().push(memory);

        if headers.contains_key(CONTENT_ENCODING) {
            self.decompress(whole, headers, limit).await
        } else {
            Ok(whole)
        }
    }

    /// Decompresses a body on the compute pool.
    ///
    /// Even a small body can grow a thousandfold, so this never runs on the runtime's workers.
    async fn decompress(
        &self,
        compressed: Bytes,
        headers: &mut HeaderMap,
        limit: u64,
    ) -> Result<Bytes, FlowBodyError> {
        let mut plain_headers = headers.clone();
        let decompression = self
            .compute()
            .run(&self.compute_share, REQUEST_STEPS, move |budget| {
                let mut counted_bytes = compressed.len() as u64;
                let mut memory = Vec::new();
                let plain = compression::decode(&mut plain_headers, compressed, limit, |bytes| {
                    // The first chunks take over the memory of the compressed body.
                    memory.push(budget.hold(bytes.saturating_sub(counted_bytes))?);
                    counted_bytes = counted_bytes.saturating_sub(bytes);
                    Ok(())
                })?;
                Ok::<_, FlowBodyError>((plain, plain_headers, memory))
            });

        let (plain, plain_headers, memory) = decompression.await??;
        *headers = plain_headers;
        self.decompression_memory.lock().extend(memory);
        Ok(plain)
    }
}

/// Converts an error in the request body to the fault that the client receives.
fn request_body_fault(error: FlowBodyError) -> FlowFault {
    let protocol_fault = |status, code: &str| {
        FlowFault::new(status, format!("protocol.http.{code}"), error.to_string())
    };

    let error = match error {
        FlowBodyError::Budget(error) | FlowBodyError::Coding(DecodeError::Budget(error)) => {
            return error.into();
        }
        FlowBodyError::Coding(DecodeError::Corrupt) => {
            return protocol_fault(StatusCode::BAD_REQUEST, "DecompressionFailure");
        }
        FlowBodyError::Coding(DecodeError::Unsupported) => {
            return protocol_fault(StatusCode::UNSUPPORTED_MEDIA_TYPE, "UnsupportedEncoding");
        }
        FlowBodyError::Coding(DecodeError::TooLarge) => body::Error::TooLarge,
        FlowBodyError::Transfer(error) => error,
    };

    match error {
        body::Error::TooLarge => FlowFault::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "protocol.http.TooBigBody",
            "Body buffer overflow",
        ),
        body::Error::Stalled
        | body::Error::Slow
        | body::Error::Read(_)
        | body::Error::Aborted(_) => FlowFault::new(
            StatusCode::BAD_REQUEST,
            "messaging.adaptors.http.flow.UnexpectedEOFAtClient",
            format!("The body of the request cannot be read: {error}"),
        ),
        body::Error::NoMemory(full) => FlowFault::overloaded(&full.to_string()),
    }
}

/// Converts an error in the response body to the error of its callout.
pub fn response_body_error(error: FlowBodyError) -> CallError {
    let error = match error {
        FlowBodyError::Coding(DecodeError::TooLarge) => body::Error::TooLarge,
        FlowBodyError::Budget(error) | FlowBodyError::Coding(DecodeError::Budget(error)) => {
            return CallError::Refused(error.to_string());
        }
        FlowBodyError::Coding(error) => return CallError::Broken(error.to_string()),
        FlowBodyError::Transfer(error) => error,
    };

    match error {
        body::Error::TooLarge => CallError::TooLarge,
        body::Error::Stalled | body::Error::Slow => CallError::Timeout,
        error @ (body::Error::Read(_) | body::Error::Aborted(_)) => {
            CallError::Broken(error.to_string())
        }
        body::Error::NoMemory(full) => CallError::Refused(full.to_string()),
    }
}
