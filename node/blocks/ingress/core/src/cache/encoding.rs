//! Encodes the value of an entry in the proxies' shared cache as JSON. This is part of the disk
//! format, so its names must not change.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::CacheError;
use crate::message::{HttpMessage, MessageContent, MessageKind, PathSuffix};
use crate::variable::FlowValue;

/// The largest value after its encoding, in bytes.
const MAX_VALUE_BYTES: usize = 1 << 20;

/// A [`FlowValue`] as it is sent and stored.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct EncodedCacheValue(Box<RawValue>);

#[derive(Serialize, Deserialize)]
enum CacheValueRecord {
    Text(String),
    Integer(i64),
    /// The bits of a float. JSON cannot represent some floats, such as infinity.
    FloatBits(u64),
    Boolean(bool),
    Message(Box<CacheMessageRecord>),
}

/// A stored HTTP message. The values of headers and the body are in Base64.
#[derive(Serialize, Deserialize)]
struct CacheMessageRecord {
    kind: MessageKind,
    verb: String,
    path: String,
    suffix: PathSuffix,
    version: String,
    query: String,
    own_query: String,
    headers: Vec<(String, String)>,
    status: u16,
    reason: String,
    body: Option<String>,
}

impl EncodedCacheValue {
    /// Encodes a value.
    ///
    /// # Errors
    ///
    /// [`CacheError::TooLarge`] if the result would have more than 1 MiB.
    pub fn encode(value: FlowValue) -> Result<Self, CacheError> {
        if value.size() > MAX_VALUE_BYTES {
            return Err(CacheError::TooLarge);
        }

        let record = match value {
            FlowValue::Text(text) => CacheValueRecord::Text(text),
            FlowValue::Integer(number) => CacheValueRecord::Integer(number),
            FlowValue::Float(number) => CacheValueRecord::FloatBits(number.to_bits()),
            FlowValue::Boolean(truth) => CacheValueRecord::Boolean(truth),
            FlowValue::Message(message) => {
                CacheValueRecord::Message(Box::new(CacheMessageRecord::from_message(*message)))
            }
        };

        match to_raw_value(&record).map(Self) {
            Ok(encoded) if encoded.size() <= MAX_VALUE_BYTES => Ok(encoded),
            Ok(_) | Err(_) => Err(CacheError::TooLarge),
        }
    }

    /// Decodes the value. Returns `None` if it was not produced by [`encode`](Self::encode).
    pub fn decode(&self) -> Option<FlowValue> {
        Some(match serde_json::from_str(self.0.get()).ok()? {
            CacheValueRecord::Text(text) => FlowValue::Text(text),
            CacheValueRecord::Integer(number) => FlowValue::Integer(number),
            CacheValueRecord::FloatBits(bits) => FlowValue::Float(f64::from_bits(bits)),
            CacheValueRecord::Boolean(truth) => FlowValue::Boolean(truth),
            CacheValueRecord::Message(record) => {
                FlowValue::Message(Box::new(record.into_message()?))
            }
        })
    }

    /// The encoded size in bytes.
    pub fn size(&self) -> usize {
        self.0.get().len()
    }
}

impl CacheMessageRecord {
    fn from_message(message: HttpMessage) -> Self {
        let body = message.bytes().map(|bytes| STANDARD.encode(bytes));
        let HttpMessage {
            kind,
            verb,
            path,
            suffix,
            version,
            query,
            own_query,
            headers,
            status,
            reason,
            ..
        } = message;
        let headers = headers
            .iter()
            .map(|(name, value)| (name.to_string(), STANDARD.encode(value)))
            .collect();
        Self {
            kind,
            verb,
            path,
            suffix,
            version,
            query,
            own_query,
            headers,
            status: status.as_u16(),
            reason,
            body,
        }
    }

    fn into_message(self) -> Option<HttpMessage> {
        let Self {
            kind,
            verb,
            path,
            suffix,
            version,
            query,
            own_query,
            headers: pairs,
            status,
            reason,
            body,
        } = self;

        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            let value = HeaderValue::try_from(STANDARD.decode(value).ok()?).ok()?;
            headers
                .try_append(HeaderName::try_from(name).ok()?, value)
                .ok()?;
        }

        let content = match body {
            Some(body) => MessageContent::Whole(STANDARD.decode(body).ok()?.into()),
            None => MessageContent::Absent,
        };
        let status = StatusCode::from_u16(status).ok()?;
        Some(HttpMessage {
            kind,
            verb,
            path,
            suffix,
            version,
            query,
            own_query,
            headers,
            status,
            reason,
            content,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_match_the_golden_vectors() {
        let mut message = HttpMessage::response(StatusCode::CREATED);
        message.content = MessageContent::Whole(vec![0, 255].into());
        for value in [b"\xff", b"b"] {
            message
                .headers
                .append("a", HeaderValue::from_bytes(value).unwrap());
        }
        let of_message = concat!(
            r#"{"Message":{"kind":"Response","verb":"","path":"","suffix":"None","version":"1.1","query":"","#,
            r#""own_query":"","headers":[["a","/w=="],["a","Yg=="]],"status":201,"reason":"","body":"AP8="}}"#
        );
        for (value, golden) in [
            (FlowValue::Text("1".to_owned()), r#"{"Text":"1"}"#),
            (FlowValue::Integer(-1), r#"{"Integer":-1}"#),
            (
                FlowValue::Float(f64::INFINITY),
                r#"{"FloatBits":9218868437227405312}"#,
            ),
            (FlowValue::Boolean(true), r#"{"Boolean":true}"#),
            (FlowValue::Message(Box::new(message)), of_message),
        ] {
            let encoded = EncodedCacheValue::encode(value.clone()).unwrap();
            assert_eq!((encoded.0.get(), encoded.decode()), (golden, Some(value)));
        }
    }

    #[test]
    fn a_value_that_its_escapes_make_too_large_is_refused() {
        let value = FlowValue::Text("\0".repeat(MAX_VALUE_BYTES / 4));
        assert_eq!(
            EncodedCacheValue::encode(value).err(),
            Some(CacheError::TooLarge)
        );
    }
}
