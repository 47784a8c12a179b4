//! Sends due jobs to the app: `POST /job/{name}` over HTTP, `OnJobEvent` over gRPC.
//!
//! As in Dapr, the data of a job is a protobuf message of any type, and JSON is a
//! `google.protobuf.Value`. It is stored as JSON text with the type and the bytes, in the same
//! field as the data of reminders.
//!
//! Source: Dapr's "Jobs API reference".

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use callboard_base::clock;
use callboard_dapr::reminder::job;
use callboard_http::client::http1::ALWAYS_OPEN;
use callboard_http::grpc::frame;
use callboard_proto::value::Kind;
use callboard_proto::{Any, ListValue, Struct, Value};
use callboard_telemetry::stats::DeliveryKind;
use callboard_types::ErrorClass;
use callboard_util::human;
use callboard_util::work::{INLINE_BYTES, OverBudget, parse_json};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use prost::Message;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::transport::AppTransport;
use super::{AppChannel, grpc};
use crate::call::PERMANENT;
use crate::shares::SlotUser;
use crate::{Error, path};

/// The type of data that came as JSON.
const JSON_TYPE_URL: &str = "type.googleapis.com/google.protobuf.Value";

impl AppChannel {
    /// Whether this channel connects to the app `app_id`.
    pub fn is_for_app(&self, app_id: &str) -> bool {
        self.inner.app_id.as_bytes() == app_id.as_bytes()
    }

    /// Runs a job. Every 2xx status is a success, and 404 means that the app will never run this
    /// job. An app that speaks gRPC gets the `headers` as metadata.
    ///
    /// # Errors
    ///
    /// The errors of [`AppChannel::call_gated`], and [`Error::NotInitialized`] if the app has no
    /// port. A failure that the app reports is a response.
    pub async fn run_job(
        &self,
        name: &str,
        data: Any,
        headers: HeaderMap,
    ) -> Result<Response<Bytes>, Error> {
        if job::is_cron_binding_job(name) {
            return self.run_tick(name, headers).await;
        }

        let started_at = clock::monotonic();
        let no_caller = "";
        let delivery = self
            .stats()
            .delivery(DeliveryKind::Job, name, no_caller, &headers);
        let response = self.send_job(name, data, headers).await;

        match &response {
            Ok(response) if response.status().is_success() => delivery.end(None::<&str>),
            Ok(response) => delivery.end(Some(human::failed_response(
                response.status(),
                response.body(),
            ))),
            Err(error) if error.class() == ErrorClass::Busy => delivery.discard(),
            Err(error) => delivery.end(Some(error)),
        }

        let is_success = response
            .as_ref()
            .is_ok_and(|response| response.status().is_success());
        self.metrics()
            .record_job(is_success, clock::monotonic().saturating_since(started_at));
        response
    }

    async fn send_job(
        &self,
        name: &str,
        data: Any,
        headers: HeaderMap,
    ) -> Result<Response<Bytes>, Error> {
        let inner = &self.inner;
        let transport = inner.transport_if_healthy()?;

        let mut response = match transport {
            AppTransport::Grpc(_) => {
                let _slot = inner.acquire_slot(SlotUser::for_callback("job")).await?;
                grpc::run_job(inner, transport, name, data, headers).await?
            }
            AppTransport::Http1(_) | AppTransport::Http2(_) => {
                // Large data is converted in the compute pool, so that it does not block this
                // thread.
                let body = if data.value.len() > INLINE_BYTES {
                    inner
                        .tasks
                        .compute()
                        .run("jobs", 0, |_| to_http_body(data))
                        .await
                        .flatten()
                } else {
                    to_http_body(data)
                };
                let body = body.map_err(|error| {
                    let reason = format!("cannot read the data of the job: {error}");
                    if error.is_transient() {
                        Error::NotSent(reason)
                    } else {
                        Error::Invalid(reason)
                    }
                });

                let mut request = Request::new(body?);
                *request.method_mut() = Method::POST;
                *request.uri_mut() = path::job(name);
                *request.headers_mut() = headers;
                request
                    .headers_mut()
                    .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
                self.call_over_http(transport, request, ALWAYS_OPEN).await?
            }
        };

        if response.status() == StatusCode::NOT_FOUND {
            response
                .headers_mut()
                .insert(PERMANENT, HeaderValue::from_static("true"));
        }
        Ok(response)
    }
}

/// Builds the body for an app that speaks HTTP: JSON, text and bytes without their wrapper, other
/// types as encoded messages.
fn to_http_body(data: Any) -> Result<Bytes, OverBudget> {
    let Any { type_url, value } = data;
    let bytes = Bytes::from(value);
    let plain = match type_url.rsplit('/').next().unwrap_or_default() {
        "google.protobuf.Value" => decode_json(&bytes)?.map(|json| json.to_string().into()),
        "google.protobuf.StringValue" => String::decode(bytes.clone()).ok().map(Bytes::from),
        "google.protobuf.BytesValue" => Bytes::decode(bytes.clone()).ok(),
        _ => None,
    };
    Ok(plain.unwrap_or(bytes))
}

/// Decodes a `google.protobuf.Value` as JSON. Returns `None` if the bytes are not such a value.
fn decode_json(encoded: &[u8]) -> Result<Option<Json>, OverBudget> {
    let _memory = frame::reserve_field_memory("google.protobuf.Value", encoded)?;
    Ok(Value::decode(encoded).ok().map(value_to_json))
}

/// Parses JSON text into job data. Returns `None` if it is not JSON, or nested too deeply for a
/// protobuf message.
pub fn read_json(text: &[u8]) -> Option<Any> {
    let value = json_to_value(parse_json(text).ok()?).encode_to_vec();
    // Only decoding enforces protobuf's limit on nesting, so check that the app could read this.
    Value::decode(&*value).ok()?;
    Some(Any {
        type_url: JSON_TYPE_URL.to_owned(),
        value,
    })
}

/// Renders job data for the HTTP API. Returns `None` if the data is empty.
///
/// # Errors
///
/// The node has no memory for the values of the data.
pub fn render_data(data: &Any) -> Result<Option<Json>, OverBudget> {
    if data.type_url.is_empty() && data.value.is_empty() {
        return Ok(None);
    }

    let value = if data.type_url == JSON_TYPE_URL {
        decode_json(&data.value)?.unwrap_or_default()
    } else {
        Json::String(STANDARD.encode(&data.value))
    };
    Ok(Some(
        serde_json::json!({"@type": data.type_url, "value": value}),
    ))
}

/// The data of a job as it is stored.
#[derive(Serialize, Deserialize)]
struct StoredData {
    #[serde(rename = "@type")]
    type_url: String,
    /// The encoded message, in base64.
    value: String,
}

/// Encodes job data as the JSON text that is stored.
pub fn encode_data(data: &Any) -> Bytes {
    let stored = StoredData {
        type_url: data.type_url.clone(),
        value: STANDARD.encode(&data.value),
    };
    // Two strings can always be serialized. The fallback only avoids a panic in the code.
    serde_json::to_vec(&stored).unwrap_or_default().into()
}

/// Decodes what [`encode_data`] wrote. A job without data has an empty message.
pub fn decode_data(text: Option<&[u8]>) -> Any {
    let stored = text.and_then(|text| serde_json::from_slice::<StoredData>(text).ok());
    stored.map_or_else(Any::default, |stored| Any {
        value: STANDARD.decode(stored.value).unwrap_or_default(),
        type_url: stored.type_url,
    })
}

pub(super) fn json_to_value(json: Json) -> Value {
    let kind = match json {
        Json::Null => Kind::NullValue(0),
        Json::Bool(value) => Kind::BoolValue(value),
        Json::Number(value) => Kind::NumberValue(value.as_f64().unwrap_or_default()),
        Json::String(value) => Kind::StringValue(value),
        Json::Array(values) => Kind::ListValue(ListValue {
            values: values.into_iter().map(json_to_value).collect(),
        }),
        Json::Object(fields) => Kind::StructValue(Struct {
            fields: fields
                .into_iter()
                .map(|(name, value)| (name, json_to_value(value)))
                .collect(),
        }),
    };
    Value { kind: Some(kind) }
}

fn value_to_json(value: Value) -> Json {
    /// Up to this number, a float can represent every whole number.
    const MAX_EXACT_INTEGER: f64 = (1_i64 << 53) as f64;

    match value.kind {
        None | Some(Kind::NullValue(_)) => Json::Null,
        Some(Kind::BoolValue(value)) => value.into(),
        Some(Kind::NumberValue(value))
            if value.fract() == 0.0 && value.abs() <= MAX_EXACT_INTEGER =>
        {
            (value as i64).into()
        }
        Some(Kind::NumberValue(value)) => value.into(),
        Some(Kind::StringValue(value)) => value.into(),
        Some(Kind::ListValue(list)) => list.values.into_iter().map(value_to_json).collect(),
        Some(Kind::StructValue(fields)) => fields
            .fields
            .into_iter()
            .map(|(name, value)| (name, value_to_json(value)))
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_comes_back_as_it_went_in() {
        for text in [
            "null",
            "true",
            "123",
            "-0.5",
            r#""a\"b""#,
            r#"{"a":[1,{"b":null}],"c":"d"}"#,
        ] {
            let data = read_json(text.as_bytes()).expect("JSON");
            assert_eq!(decode_data(Some(&encode_data(&data))), data);
            assert_eq!(to_http_body(data).unwrap(), text);
        }
        assert_eq!(read_json(b"{"), None);
        let deep = |levels| ["[".repeat(levels), "]".repeat(levels)].concat();
        assert!(
            read_json(deep(20).as_bytes()).is_some() && read_json(deep(100).as_bytes()).is_none()
        );
    }

    #[test]
    fn text_and_bytes_reach_an_http_app_without_their_wrapper() {
        let data = |kind: &str, value: Vec<u8>| Any {
            type_url: format!("type.googleapis.com/{kind}"),
            value,
        };
        let text = "hello".to_owned();
        assert_eq!(
            to_http_body(data("google.protobuf.StringValue", text.encode_to_vec())).unwrap(),
            "hello"
        );
        assert_eq!(
            to_http_body(data("google.protobuf.BytesValue", text.encode_to_vec())).unwrap(),
            "hello"
        );
        assert_eq!(
            to_http_body(data("google.type.Expr", b"{\"a\": 1}".to_vec())).unwrap(),
            "{\"a\": 1}"
        );
        assert_eq!(to_http_body(decode_data(None)).unwrap(), "");
    }
}
