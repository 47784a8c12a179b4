//! Bodies that flows read. They count against the memory for all bodies of the node until their
//! flow has ended.

use std::sync::Arc;

use bytes::Bytes;
use callboard_base::held::HeldMemory;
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

/// Why a flow does not get a body.
#[derive(Debug, thiserror::Error)]
pub enum UnreadBody {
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
    /// It is too large, or ends too early.
    pub async fn take_in(
        &self,
        body: Body,
        headers: &mut HeaderMap,
        routed: &RoutedEndpoint,
    ) -> Result<MessageContent, FlowFault> {
        let (entry, length) = (routed.entry(), body.known_length());
        if length == Some(0) {
            return Ok(MessageContent::Absent);
        }
        let limit = entry.request_bytes.unwrap_or(self.ingress.largest_body());
        // A request can be sent to another server only if the node still has its body.
        let is_kept = || entry.may_repeat() && length.is_some_and(|length| length <= limit);
        if routed.proxy.names.reads_request(headers) {
            return self
                .read(body, headers, limit)
                .await
                .map(MessageContent::Whole)
                .map_err(of_client);
        }
        if is_kept() {
            // It stays as it is, because no policy reads it.
            return self
                .read(body, &mut HeaderMap::new(), limit)
                .await
                .map(MessageContent::Whole)
                .map_err(of_client);
        }
        *self.request_body.lock() = Some(body);
        Ok(MessageContent::Streamed)
    }

    /// An answer with its body in memory, which was to go to the client as it arrives.
    ///
    /// # Errors
    ///
    /// As for [`RequestOutside::read`].
    pub async fn whole_answer(
        &self,
        mut answer: HttpMessage,
        limit: u64,
    ) -> Result<HttpMessage, CallError> {
        let body = match std::mem::take(&mut answer.content) {
            MessageContent::Absent => return Ok(answer),
            // The server may have compressed it.
            MessageContent::Whole(bytes) => Body::full(bytes),
            MessageContent::Streamed => self.answer_body.lock().take().unwrap_or_default(),
        };
        let body = self
            .read(body, &mut answer.headers, limit)
            .await
            .map_err(of_answer)?;
        if !body.is_empty() {
            answer.content = MessageContent::Whole(body);
        }
        Ok(answer)
    }

    /// Reads a whole body, and decompresses it.
    ///
    /// # Errors
    ///
    /// It is larger than `limit`, ends too early, cannot be unpacked, or the node has no memory for
    /// it.
    pub async fn read(
        &self,
        body: Body,
        headers: &mut HeaderMap,
        limit: u64,
    ) -> Result<Bytes, UnreadBody> {
        let memory = Arc::new(HeldMemory::with_headroom());
        let whole = body.counted(memory.clone()).collect(limit).await?;
        memory
            .grow_to(whole.len() as u64)
            .map_err(body::Error::from)?;
        self.memory.lock().push(memory);
        if headers.contains_key(CONTENT_ENCODING) {
            self.unpack(whole, headers, limit).await
        } else {
            Ok(whole)
        }
    }

    /// A small body can be a thousand times larger when it is unpacked, so this always leaves the
    /// workers.
    async fn unpack(
        &self,
        packed: Bytes,
        headers: &mut HeaderMap,
        limit: u64,
    ) -> Result<Bytes, UnreadBody> {
        let mut plain_headers = headers.clone();
        let unpacking = self
            .compute()
            .run(&self.user, REQUEST_STEPS, move |budget| {
                let mut counted = packed.len() as u64;
                let mut memory = Vec::new();
                let plain = compression::decode(&mut plain_headers, packed, limit, |bytes| {
                    // The first pieces take over the memory of the packed body.
                    memory.push(budget.hold(bytes.saturating_sub(counted))?);
                    counted = counted.saturating_sub(bytes);
                    Ok(())
                })?;
                Ok::<_, UnreadBody>((plain, plain_headers, memory))
            });
        let (plain, plain_headers, memory) = unpacking.await??;
        *headers = plain_headers;
        self.unpacked.lock().extend(memory);
        Ok(plain)
    }
}

/// The client gets this answer.
fn of_client(error: UnreadBody) -> FlowFault {
    let refused = |status, code: &str| {
        FlowFault::new(status, format!("protocol.http.{code}"), error.to_string())
    };
    let error = match error {
        UnreadBody::Budget(error) | UnreadBody::Coding(DecodeError::Budget(error)) => {
            return error.into();
        }
        UnreadBody::Coding(DecodeError::Damaged) => {
            return refused(StatusCode::BAD_REQUEST, "DecompressionFailure");
        }
        UnreadBody::Coding(DecodeError::Unsupported) => {
            return refused(StatusCode::UNSUPPORTED_MEDIA_TYPE, "UnsupportedEncoding");
        }
        UnreadBody::Coding(DecodeError::TooLarge) => body::Error::TooLarge,
        UnreadBody::Transfer(error) => error,
    };
    match error {
        body::Error::TooLarge => {
            let (status, text) = (StatusCode::PAYLOAD_TOO_LARGE, "Body buffer overflow");
            FlowFault::new(status, "protocol.http.TooBigBody", text)
        }
        body::Error::Silent
        | body::Error::Slow
        | body::Error::Read(_)
        | body::Error::Aborted(_) => {
            let (status, text) = (
                StatusCode::BAD_REQUEST,
                format!("The body of the request cannot be read: {error}"),
            );
            FlowFault::new(
                status,
                "messaging.adaptors.http.flow.UnexpectedEOFAtClient",
                text,
            )
        }
        body::Error::NoMemory(full) => FlowFault::overloaded(&full.to_string()),
    }
}

/// A callout has failed because of the body of its answer.
pub fn of_answer(error: UnreadBody) -> CallError {
    let error = match error {
        UnreadBody::Coding(DecodeError::TooLarge) => body::Error::TooLarge,
        UnreadBody::Budget(error) | UnreadBody::Coding(DecodeError::Budget(error)) => {
            return CallError::Refused(error.to_string());
        }
        UnreadBody::Coding(error) => return CallError::Broken(error.to_string()),
        UnreadBody::Transfer(error) => error,
    };
    match error {
        body::Error::TooLarge => CallError::TooLarge,
        body::Error::Silent | body::Error::Slow => CallError::Timeout,
        error @ (body::Error::Read(_) | body::Error::Aborted(_)) => {
            CallError::Broken(error.to_string())
        }
        body::Error::NoMemory(full) => CallError::Refused(full.to_string()),
    }
}
