//! The interface through which a script accesses the flow of its API proxy: variables, messages and
//! outbound calls.
//!
//! The ingress implements it. A script has no other way to reach anything outside its realm (its
//! instance of the JavaScript engine).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::error::ScriptHostError;

/// The value of a flow variable.
#[derive(Debug, Clone, PartialEq)]
pub enum ScriptValue {
    /// The variable has no value.
    Null,
    /// A boolean.
    Boolean(bool),
    /// A number. JavaScript has only one numeric type.
    Number(f64),
    /// A string.
    Text(String),
    /// The variable holds a request or a response. A script reads it part by part.
    Message,
}

/// The names and values of a message that a script can list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldFamily {
    /// The message's `headers`.
    Headers,
    /// The message's `queryParams`.
    Query,
    /// The message's `content.asForm`.
    Form,
}

/// A call of `httpClient`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ScriptRequest {
    /// The URL, including the query.
    pub url: String,
    /// The HTTP method in upper case.
    pub method: String,
    /// The header names and values. A name may repeat.
    pub headers: Vec<(String, String)>,
    /// The request body, if any.
    pub body: Option<String>,
}

/// How a call of `httpClient` has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum ScriptResponse {
    /// The server responded, with any status.
    Response {
        /// The status code, such as 200.
        status: u16,
        /// The reason phrase, such as `OK`.
        reason: String,
        /// The headers, with names in lower case.
        headers: Vec<(String, String)>,
        /// The body, which is empty if there is none.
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
    /// Whether the script must end. A realm on this thread checks this every few thousand
    /// instructions.
    fn must_end(&self) -> bool;

    /// Returns `context.flow`, such as `PROXY_REQ_FLOW`.
    fn flow(&self) -> &'static str;

    /// Reads a variable for `context.getVariable`.
    fn variable(&self, name: &str) -> ScriptValue;

    /// Writes a variable for `context.setVariable`. [`ScriptValue::Null`] removes the variable.
    ///
    /// # Errors
    ///
    /// The value is not valid there, or the script has written too much.
    fn set_variable(&self, name: &str, value: ScriptValue) -> Result<(), ScriptHostError>;

    /// Returns the decoded names and values of the message in the variable `message`. Empty if
    /// there is no such message.
    ///
    /// # Errors
    ///
    /// There are too many.
    fn fields(
        &self,
        message: &str,
        family: FieldFamily,
    ) -> Result<Vec<(String, String)>, ScriptHostError>;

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
    ) -> Result<(), ScriptHostError>;

    /// Records the output of `print`.
    fn print(&self, text: String);

    /// Formats milliseconds since 1970 in UTC, by a pattern of Java's `SimpleDateFormat`. Returns
    /// `None` if the pattern is invalid.
    fn format_time(&self, pattern: &str, milliseconds: i64) -> Option<String>;

    /// Begins a call, and returns its number.
    ///
    /// # Errors
    ///
    /// The request is not valid, or the script has made too many calls.
    fn send(&self, request: ScriptRequest) -> Result<u32, ScriptHostError>;

    /// Waits for one of the calls to end, and returns its number and result. Returns `None` on
    /// timeout, or if the script must end.
    fn next_response(&self, timeout: Duration) -> Option<(u32, ScriptResponse)>;
}
