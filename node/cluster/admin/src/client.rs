//! The client of the cluster API. The commands and the console each give it a transport.

use std::fmt;

use bytes::Bytes;
use http::{Response, StatusCode};

use crate::body::{ErrorAnswerBody, IngressErrorAnswer, InvalidBody};
use crate::routes::{AdminRequest, EncodedRequest, UnwritableRequest};

/// Sends typed requests, and reads their typed responses. It never retries.
pub trait AdminClient {
    /// A failure of the transport, or of the call.
    type Error: From<AdminCallError>;

    /// Adds credentials, sends the request, and reads the whole response within the transport's
    /// limits.
    ///
    /// # Errors
    ///
    /// No complete response arrived. An error status is not an error here.
    fn exchange(
        &self,
        request: EncodedRequest,
    ) -> impl Future<Output = Result<Response<Bytes>, Self::Error>> + Send;

    /// Sends a request that has no body.
    ///
    /// # Errors
    ///
    /// As for [`send`](Self::send).
    fn request<R: AdminRequest<Body = ()>>(
        &self,
        request: R,
    ) -> impl Future<Output = Result<R::Response, Self::Error>> + Send
    where
        Self: Sync,
    {
        self.send(request, ())
    }

    /// Sends a request with its body.
    ///
    /// # Errors
    ///
    /// An error of the transport, or an [`AdminCallError`].
    fn send<R: AdminRequest>(
        &self,
        request: R,
        body: R::Body,
    ) -> impl Future<Output = Result<R::Response, Self::Error>> + Send
    where
        Self: Sync,
    {
        let encoded = request.encode(body);
        async move {
            let encoded = encoded.map_err(AdminCallError::Unwritable)?;
            let response = self.exchange(encoded).await?;
            Ok(R::decode_response(success_body(response)?).map_err(AdminCallError::Unreadable)?)
        }
    }
}

/// Returns the body of a 2xx response, or the refusal for any other status.
fn success_body(response: Response<Bytes>) -> Result<Bytes, AdminCallError> {
    if response.status().is_success() {
        Ok(response.into_body())
    } else {
        Err(AdminCallError::Refused(AdminRefusal::from_response(
            response.status(),
            response.body(),
        )))
    }
}

/// A call has failed, and the transport is not the cause.
#[derive(Debug, thiserror::Error)]
pub enum AdminCallError {
    /// The request could not be encoded, so nothing was sent.
    #[error("the request cannot be written: {0}")]
    Unwritable(UnwritableRequest),
    /// The status is not 2xx.
    #[error("{0}")]
    Refused(AdminRefusal),
    /// The status is 2xx, but the body does not have the format of the route.
    #[error("the answer is not valid: {0}")]
    Unreadable(InvalidBody),
}

/// A response whose status is not 2xx.
#[derive(Debug, Clone)]
pub struct AdminRefusal {
    /// The status of the response.
    pub status: StatusCode,
    /// A fixed name, such as `ERR_NOT_FOUND`. `None` if the body is not an [`ErrorAnswerBody`].
    pub code: Option<String>,
    /// A human-readable description of the error.
    pub message: String,
}

impl AdminRefusal {
    /// Parses an error response. A body that is not the JSON of an error is the message.
    pub fn from_response(status: StatusCode, body: &[u8]) -> Self {
        if let Ok(error) = serde_json::from_slice::<ErrorAnswerBody>(body) {
            return Self {
                status,
                code: Some(error.error_code),
                message: error.message,
            };
        }

        let message = match serde_json::from_slice::<IngressErrorAnswer>(body) {
            Ok(error) => error.message,
            Err(_) => String::from_utf8_lossy(body).trim().to_owned(),
        };
        Self {
            status,
            code: None,
            message,
        }
    }
}

impl fmt::Display for AdminRefusal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "the node answered {}: {}", self.status, self.message)?;
        if let Some(code) = &self.code {
            write!(out, " ({code})")?;
        }
        Ok(())
    }
}

impl std::error::Error for AdminRefusal {}

#[cfg(test)]
mod tests;
