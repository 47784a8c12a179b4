//! The record of a request that reached the test app.

use std::time::Instant;

use bytes::Bytes;
use chrono::{DateTime, Utc};
use http::{HeaderMap, Method, Version};
use serde_json::Value;

/// A request that reached the app.
#[derive(Debug, Clone)]
pub struct Call {
    pub method: Method,
    /// The path exactly as it was received.
    pub path: String,
    pub query: Option<String>,
    pub version: Version,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// When its head arrived.
    pub started_at: Instant,
    /// The wall-clock time of `started_at`. Unlike `started_at`, it is affected by clock changes.
    pub wall_time: DateTime<Utc>,
    /// When its response was ready; `None` while the handler runs, or if the peer disconnected
    /// first.
    pub ended_at: Option<Instant>,
}

impl Call {
    pub(super) fn from_head(head: &http::request::Parts) -> Self {
        Self {
            method: head.method.clone(),
            path: head.uri.path().to_owned(),
            query: head.uri.query().map(str::to_owned),
            version: head.version,
            headers: head.headers.clone(),
            body: Bytes::new(),
            started_at: Instant::now(),
            wall_time: Utc::now(),
            ended_at: None,
        }
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| {
            panic!(
                "{} {}: not JSON ({error}): {:?}",
                self.method, self.path, self.body
            )
        })
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}
