//! What a script asks of its flow.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The value of a flow variable.
#[derive(Debug, Clone, PartialEq)]
pub enum ScriptValue {
    /// The variable has no value.
    Null,
    /// `true` or `false`.
    Boolean(bool),
    /// JavaScript has one type for all numbers.
    Number(f64),
    /// A string.
    Text(String),
    /// The variable holds a request or a response. A script reads it part by part.
    Message,
}

/// The names and values of a message that a script can list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldFamily {
    /// `headers`
    Headers,
    /// `queryParams`
    Query,
    /// `content.asForm`
    Form,
}

/// A call of `httpClient`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ScriptRequest {
    /// With its query.
    pub url: String,
    /// In capital letters.
    pub method: String,
    /// Names and values. A name may repeat.
    pub headers: Vec<(String, String)>,
    /// `None`: the request has no body.
    pub body: Option<String>,
}

/// How a call of `httpClient` has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum ScriptResponse {
    /// The server has answered, with any status.
    Response {
        /// Such as 200.
        status: u16,
        /// Such as `OK`.
        reason: String,
        /// Names in small letters, and values.
        headers: Vec<(String, String)>,
        /// Empty if there is none.
        body: String,
    },
    /// There is no response.
    Failed {
        /// The text of `getError()`.
        error: String,
    },
}

/// The flow in which a script runs. The script gets the text of an error as an exception.
pub trait ScriptHost {
    /// Whether the script must end. A realm on this thread asks every few thousand instructions.
    fn must_end(&self) -> bool;

    /// `context.flow`, such as `PROXY_REQ_FLOW`.
    fn flow(&self) -> &'static str;

    /// `context.getVariable`
    fn variable(&self, name: &str) -> ScriptValue;

    /// `context.setVariable`. [`ScriptValue::Null`] removes the variable.
    ///
    /// # Errors
    ///
    /// The value is not valid there, or the script has written too much.
    fn set_variable(&self, name: &str, value: ScriptValue) -> Result<(), String>;

    /// Decoded names and values of the message in the variable `message`. Empty if there is no such
    /// message.
    ///
    /// # Errors
    ///
    /// There are too many.
    fn fields(&self, message: &str, family: FieldFamily) -> Result<Vec<(String, String)>, String>;

    /// Replaces all values of a name.
    ///
    /// # Errors
    ///
    /// The name or a value is not valid there, or the script has written too much.
    fn set_field(
        &self,
        message: &str,
        family: FieldFamily,
        name: &str,
        values: &[String],
    ) -> Result<(), String>;

    /// `print`
    fn print(&self, text: String);

    /// Formats milliseconds since 1970 in UTC, by a pattern of Java's `SimpleDateFormat`. `None`:
    /// it is invalid.
    fn format_time(&self, pattern: &str, milliseconds: i64) -> Option<String>;

    /// Begins a call, and returns its number.
    ///
    /// # Errors
    ///
    /// The request is not valid, or the script has made too many calls.
    fn send(&self, request: ScriptRequest) -> Result<u32, String>;

    /// Waits until one of the calls ends, and returns its number. `None`: the time has passed, or
    /// the script must end.
    fn next_response(&self, timeout: Duration) -> Option<(u32, ScriptResponse)>;
}
