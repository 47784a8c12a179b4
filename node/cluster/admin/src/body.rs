//! The formats in which the cluster API encodes bodies, and the body of an error. Each route names
//! its formats as types, so the client and the node cannot disagree.

use std::marker::PhantomData;

use bytes::Bytes;
use http::StatusCode;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(crate) const JSON: &str = "application/json";
pub(crate) const JSON_LINES: &str = "application/x-ndjson";
pub(crate) const BINARY: &str = "application/octet-stream";

/// The encoding of a request or response body.
pub trait BodyFormat {
    /// The decoded type that callers and handlers see.
    type Value;
    /// Whether there is a body to read.
    const HAS_BODY: bool = true;

    /// Returns the status of a response with this value.
    fn status(_value: &Self::Value) -> StatusCode {
        if Self::HAS_BODY {
            StatusCode::OK
        } else {
            StatusCode::NO_CONTENT
        }
    }

    /// Returns the `Content-Type` header. A node does not check that of a request.
    fn content_type(_value: &Self::Value) -> Option<&'static str> {
        Self::HAS_BODY.then_some(JSON)
    }

    /// Writes a body.
    ///
    /// # Errors
    ///
    /// JSON cannot express the value.
    fn encode(value: Self::Value) -> Result<Bytes, InvalidBody>;

    /// Reads a body.
    ///
    /// # Errors
    ///
    /// The body has a different format.
    fn decode(body: Bytes) -> Result<Self::Value, InvalidBody>;
}

/// A body does not fit its format.
#[derive(Debug, thiserror::Error)]
pub enum InvalidBody {
    /// The body is not the JSON of its type.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// The body is not UTF-8 text.
    #[error("the value is not text in UTF-8")]
    NotText,
    /// The route takes no body.
    #[error("this request takes no body: its parameters go into the query")]
    Unexpected,
}

/// No body. The value is `()`, and the status 204.
pub struct NoBody;

impl BodyFormat for NoBody {
    type Value = ();
    const HAS_BODY: bool = false;

    fn encode((): ()) -> Result<Bytes, InvalidBody> {
        Ok(Bytes::new())
    }

    fn decode(_body: Bytes) -> Result<(), InvalidBody> {
        Ok(())
    }
}

/// Any bytes.
pub struct Binary;

impl BodyFormat for Binary {
    type Value = Bytes;

    fn content_type(_value: &Bytes) -> Option<&'static str> {
        Some(BINARY)
    }

    fn encode(value: Bytes) -> Result<Bytes, InvalidBody> {
        Ok(value)
    }

    fn decode(body: Bytes) -> Result<Bytes, InvalidBody> {
        Ok(body)
    }
}

/// Plain UTF-8 text. It is sent as bytes, because some generators of clients cannot send
/// `text/plain`.
pub struct Utf8Text;

impl BodyFormat for Utf8Text {
    type Value = String;

    fn content_type(_value: &String) -> Option<&'static str> {
        Some(BINARY)
    }

    fn encode(value: String) -> Result<Bytes, InvalidBody> {
        Ok(value.into())
    }

    fn decode(body: Bytes) -> Result<String, InvalidBody> {
        String::from_utf8(body.into()).map_err(|_| InvalidBody::NotText)
    }
}

/// A `T` as JSON.
pub struct Json<T>(PhantomData<T>);

impl<T: Serialize + DeserializeOwned> BodyFormat for Json<T> {
    type Value = T;

    fn encode(value: T) -> Result<Bytes, InvalidBody> {
        let RawJson(bytes) = RawJson::from_value(&value)?;
        Ok(bytes)
    }

    fn decode(body: Bytes) -> Result<T, InvalidBody> {
        RawJson(body).parse()
    }
}

/// A response that may come before its work has ended.
pub trait LongOperation {
    /// Whether the work continues after the response.
    fn is_in_progress(&self) -> bool;
}

/// A `T` as JSON, with the status 202 if the work is still in progress.
pub struct JsonOr202<T>(PhantomData<T>);

impl<T: Serialize + DeserializeOwned + LongOperation> BodyFormat for JsonOr202<T> {
    type Value = T;

    fn status(value: &T) -> StatusCode {
        if value.is_in_progress() {
            StatusCode::ACCEPTED
        } else {
            StatusCode::OK
        }
    }

    fn encode(value: T) -> Result<Bytes, InvalidBody> {
        Json::encode(value)
    }

    fn decode(body: Bytes) -> Result<T, InvalidBody> {
        Json::decode(body)
    }
}

/// JSON that `T` describes, and that this crate does not read: a value of a user, or a type of
/// another crate.
pub struct JsonLike<T>(PhantomData<T>);

impl<T> BodyFormat for JsonLike<T> {
    type Value = RawJson;

    fn encode(RawJson(bytes): RawJson) -> Result<Bytes, InvalidBody> {
        Ok(bytes)
    }

    fn decode(body: Bytes) -> Result<RawJson, InvalidBody> {
        Ok(RawJson(body))
    }
}

/// Bytes that should be JSON. Only [`parse`](Self::parse) checks them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawJson(pub Bytes);

impl RawJson {
    /// Serializes a value.
    ///
    /// # Errors
    ///
    /// JSON cannot express it.
    pub fn from_value(value: &impl Serialize) -> Result<Self, InvalidBody> {
        Ok(Self(serde_json::to_vec(value)?.into()))
    }

    /// Reads the value.
    ///
    /// # Errors
    ///
    /// The bytes are not the JSON of a `T`.
    pub fn parse<'a, T: Deserialize<'a>>(&'a self) -> Result<T, InvalidBody> {
        Ok(serde_json::from_slice(&self.0)?)
    }
}

/// JSON values, each followed by a line break.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JsonLines(pub Vec<u8>);

impl JsonLines {
    /// Appends a line.
    ///
    /// # Errors
    ///
    /// JSON cannot express the value.
    pub fn push(&mut self, value: &impl Serialize) -> Result<(), InvalidBody> {
        let line = serde_json::to_vec(value)?;
        debug_assert!(
            !line.contains(&b'\n'),
            "a raw value in a line has no line break"
        );
        self.0.extend(line);
        self.0.push(b'\n');
        Ok(())
    }

    /// Returns the lines, without their line breaks.
    pub fn lines(&self) -> impl Iterator<Item = &[u8]> {
        self.0
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty())
    }
}

/// The body of an error. A request that is refused before it reaches its route, for example because
/// of its token, gets plain text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ErrorAnswerBody {
    /// A fixed name, such as `ERR_NOT_FOUND`.
    pub error_code: String,
    /// A human-readable description of the error.
    pub message: String,
    /// Further details, in the format of a gRPC status.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub details: Vec<serde_json::Value>,
}

/// The body with which the ingress refuses an environment file. It has the format of Apigee.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct IngressErrorAnswer {
    /// Always `ingress`.
    pub code: String,
    /// A human-readable description of the error.
    pub message: String,
    /// Always empty.
    pub contexts: Vec<String>,
}
