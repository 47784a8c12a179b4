//! Gives a script access to the flow's variables and messages, and to outbound calls.
//!
//! "Host" here is the script engine's term for the program that embeds it. What a script writes
//! lives outside the engine's heap, so this module limits it separately.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use callboard_ingress_script::{
    FieldFamily, ScriptHost, ScriptHostError, ScriptRequest, ScriptResponse, ScriptValue,
};
use http::header::HeaderName;
use parking_lot::Mutex;

use crate::message::{HttpMessage, InvalidHeader, header_value, pairs};
use crate::outside::scripts::ScriptRunner;
use crate::outside::{CallDestination, ResponseUse};
use crate::target::exchange::PreparedCall;
use crate::target::{ConnectionProperties, TargetUrl};
use crate::template::java_time;
use crate::variable::part::MAX_HEADERS;
use crate::variable::{FlowState, FlowValue, VariableId};

/// The maximum number of bytes that one step may write to variables, messages and calls. The
/// engine's memory limit does not cover them.
const MAX_WRITTEN_BYTES: usize = 64 << 20;
/// The overhead that is charged for each written value.
const ENTRY_OVERHEAD_BYTES: usize = 128;
/// The maximum number of query or form parameters that a script can list. The list is many times
/// larger than its text.
const MAX_PARAMETERS: usize = 10_000;
/// The time limit of an outbound call, which may outlast the script that started it.
const CALL_TIMEOUT: Duration = Duration::from_secs(55);
/// The limit up to which an `f64` represents every integer exactly.
const MAX_EXACT_INTEGER: f64 = 9_007_199_254_740_992.0;

/// The `ScriptHost` for one run of a `Javascript` step.
pub struct FlowHost {
    state: Arc<Mutex<FlowState>>,
    runner: Rc<dyn ScriptRunner>,
    written_bytes: Cell<usize>,
}

impl FlowHost {
    pub fn new(state: Arc<Mutex<FlowState>>, runner: Rc<dyn ScriptRunner>) -> Self {
        Self {
            state,
            runner,
            written_bytes: Cell::new(0),
        }
    }

    /// Charges `bytes` against the step's write limit, and reports the total to the runner.
    fn charge_written(&self, bytes: usize) -> Result<(), ScriptHostError> {
        self.written_bytes.set(
            self.written_bytes
                .get()
                .saturating_add(bytes + ENTRY_OVERHEAD_BYTES),
        );
        if self.written_bytes.get() > MAX_WRITTEN_BYTES {
            return Err(ScriptHostError::WriteLimit {
                max_bytes: MAX_WRITTEN_BYTES,
            });
        }

        self.runner
            .hold_written(self.written_bytes.get() as u64)
            .map_err(ScriptHostError::Memory)
    }

    /// Whether the bundle names this destination: in a literal, or as the URL of the current
    /// target.
    fn is_declared_destination(&self, destination: &CallDestination) -> bool {
        let state = self.state.lock();
        let target = state
            .facts
            .target
            .as_ref()
            .filter(|target| target.is_trusted)
            .map(|target| &target.url);

        let urls = state.names().literal_urls.iter().chain(target);
        let is_trusted = true;
        urls.filter_map(|url| TargetUrl::parse(url, is_trusted, None).ok())
            .any(|url| match (&url.destination, destination) {
                // An actor URL without an id declares all actors of its type.
                (
                    CallDestination::Actor { kind, id },
                    CallDestination::Actor { kind: called, .. },
                ) if id.is_empty() => kind == called,
                (declared, _) => declared.is_same_address(destination),
            })
    }
}

impl ScriptHost for FlowHost {
    fn must_end(&self) -> bool {
        self.runner.must_end()
    }

    fn flow(&self) -> &'static str {
        self.state.lock().phase()
    }

    fn variable(&self, name: &str) -> ScriptValue {
        let state = self.state.lock();
        if find_message(&state, name).is_some() {
            return ScriptValue::Message;
        }

        match state.read_named(name) {
            Some(FlowValue::Text(text)) => ScriptValue::Text(text),
            Some(FlowValue::Integer(number)) => ScriptValue::Number(number as f64),
            Some(FlowValue::Float(number)) => ScriptValue::Number(number),
            Some(FlowValue::Boolean(value)) => ScriptValue::Boolean(value),
            Some(message @ FlowValue::Message(_)) => ScriptValue::Text(message.to_text()),
            None => match name
                .strip_suffix(".content")
                .and_then(|message| find_message(&state, message))
            {
                Some(_without_body) => ScriptValue::Text(String::new()),
                None => ScriptValue::Null,
            },
        }
    }

    fn set_variable(&self, name: &str, value: ScriptValue) -> Result<(), ScriptHostError> {
        let value_bytes = if let ScriptValue::Text(text) = &value {
            text.len()
        } else {
            0
        };
        self.charge_written(name.len() + value_bytes)?;

        let value = match value {
            ScriptValue::Null | ScriptValue::Message => None,
            ScriptValue::Boolean(value) => Some(FlowValue::Boolean(value)),
            ScriptValue::Number(number)
                if number.fract() == 0.0 && number.abs() <= MAX_EXACT_INTEGER =>
            {
                Some(FlowValue::Integer(number as i64))
            }
            ScriptValue::Number(number) => Some(FlowValue::Float(number)),
            ScriptValue::Text(text) => Some(FlowValue::Text(text)),
        };

        let mut state = self.state.lock();
        if value.is_none()
            && let Some((message, family, field)) = split_parameter_name(name)
            && let Some(message) = state.names().find(message)
            && let Some(message) = state.message_mut(message)
        {
            return replace_field(message, family, field, &[]);
        }

        if state
            .names()
            .find(name)
            .is_some_and(VariableId::is_flow_message)
        {
            // A string must not replace the flow's own messages.
            return Ok(());
        }

        state.facts.echoes_body |= name == "message.content";
        state
            .write_named(name, value)
            .map_err(|error| invalid_value(name, error))
    }

    fn fields(
        &self,
        message: &str,
        family: FieldFamily,
    ) -> Result<Vec<(String, String)>, ScriptHostError> {
        let state = self.state.lock();
        let Some(message) = find_message(&state, message) else {
            return Ok(Vec::new());
        };

        let text = match family {
            FieldFamily::Headers => return Ok(header_pairs(message)),
            FieldFamily::Query => message.query.as_str(),
            FieldFamily::Form => message.form().unwrap_or_default(),
        };

        let fields: Vec<_> = pairs::pairs(text).take(MAX_PARAMETERS + 1).collect();
        if fields.len() > MAX_PARAMETERS {
            return Err(ScriptHostError::TooManyParameters(MAX_PARAMETERS));
        }
        Ok(fields)
    }

    fn set_field(
        &self,
        message: &str,
        family: FieldFamily,
        name: &str,
        values: &[String],
    ) -> Result<(), ScriptHostError> {
        let bytes: usize = values
            .iter()
            .map(|value| name.len() + value.len() + ENTRY_OVERHEAD_BYTES)
            .sum();
        self.charge_written(bytes)?;

        let mut state = self.state.lock();
        let kind = match family {
            FieldFamily::Headers => "header",
            FieldFamily::Query => "queryparam",
            FieldFamily::Form => "formparam",
        };
        state.record_in_trace(&format!("{message}.{kind}.{name}"), || values.join(","));

        let Some(id) = state.names().find(message) else {
            return Ok(());
        };
        let Some(message) = state.message_mut(id) else {
            return Ok(());
        };
        replace_field(message, family, name, values)
    }

    fn print(&self, text: String) {
        self.state.lock().record_in_trace("(print)", || text);
    }

    fn format_time(&self, pattern: &str, milliseconds: i64) -> Option<String> {
        java_time::format(pattern, milliseconds)
    }

    fn send(&self, request: ScriptRequest) -> Result<u32, ScriptHostError> {
        let ScriptRequest {
            url,
            method,
            headers,
            body,
        } = request;
        let header_bytes: usize = headers
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum();
        self.charge_written(url.len() + header_bytes + body.as_ref().map_or(0, String::len))?;

        let is_trusted = false;
        let url = TargetUrl::parse(&url.trim().replace(' ', "%20"), is_trusted, None);
        // The error omits the URL, which may contain keys, because the client may see it.
        let url = url.map_err(|error| ScriptHostError::InvalidUrl(error.reason()))?;
        let url = TargetUrl {
            is_trusted: self.is_declared_destination(&url.destination),
            ..url
        };

        let mut message = HttpMessage {
            verb: method,
            ..HttpMessage::request()
        };
        if let Some(body) = body {
            message.set_content(body);
        }
        for (name, value) in &headers {
            add_header(&mut message, name, value)?;
        }

        self.state
            .lock()
            .record_in_trace("(call)", || url.text.clone());
        let response_use = ResponseUse::Whole(ConnectionProperties::default().response_bytes);
        let call = PreparedCall::for_url(url.clone(), message, response_use)
            .to_outbound(&url, CALL_TIMEOUT)
            .map_err(|error| ScriptHostError::Call(error.to_string()))?;
        self.runner
            .begin_call(call)
            .ok_or(ScriptHostError::TooManyCalls)
    }

    fn next_response(&self, timeout: Duration) -> Option<(u32, ScriptResponse)> {
        let (call_id, response) = self.runner.next_response(timeout)?;
        let response = match response {
            Ok(response) => ScriptResponse::Response {
                status: response.status.as_u16(),
                reason: response.reason_phrase().to_owned(),
                headers: header_pairs(&response),
                body: response.text().unwrap_or_default(),
            },
            Err(error) => ScriptResponse::Failed {
                error: error.to_string(),
            },
        };
        Some((call_id, response))
    }
}

fn find_message<'a>(state: &'a FlowState, name: &str) -> Option<&'a HttpMessage> {
    state.message(state.names().find(name)?)
}

/// Splits a name such as `request.queryparam.key`.
fn split_parameter_name(name: &str) -> Option<(&str, FieldFamily, &str)> {
    let kinds = [
        (".queryparam.", FieldFamily::Query),
        (".formparam.", FieldFamily::Form),
    ];
    kinds.into_iter().find_map(|(kind, family)| {
        name.split_once(kind)
            .map(|(message, field)| (message, family, field))
    })
}

fn header_pairs(message: &HttpMessage) -> Vec<(String, String)> {
    let headers = message.headers.iter();
    headers
        .map(|(name, value)| {
            (
                name.to_string(),
                String::from_utf8_lossy(value.as_bytes()).into_owned(),
            )
        })
        .collect()
}

/// Replaces all values of a header or parameter. Empty `values` remove the field.
fn replace_field(
    message: &mut HttpMessage,
    family: FieldFamily,
    name: &str,
    values: &[String],
) -> Result<(), ScriptHostError> {
    let replace = |text: &mut String| {
        pairs::remove(text, name, None);
        for value in values {
            pairs::add(text, name, value);
        }
    };

    match family {
        FieldFamily::Query => message.change_query(replace),
        FieldFamily::Form if values.is_empty() && message.form().is_none() => {}
        FieldFamily::Form => message.change_form(replace),
        FieldFamily::Headers => {
            message.headers.remove(name);
            for value in values {
                add_header(message, name, value)?;
            }
        }
    }
    Ok(())
}

fn add_header(message: &mut HttpMessage, name: &str, value: &str) -> Result<(), ScriptHostError> {
    if message.headers.len() >= MAX_HEADERS {
        return Err(ScriptHostError::TooManyHeaders(MAX_HEADERS));
    }

    let header_name = HeaderName::from_bytes(name.as_bytes())
        .map_err(|_| ScriptHostError::InvalidHeaderName(name.to_owned()))?;
    message.headers.append(
        header_name,
        header_value(value).map_err(|error| invalid_value(name, error))?,
    );
    Ok(())
}

fn invalid_value(name: &str, error: InvalidHeader) -> ScriptHostError {
    ScriptHostError::InvalidValue {
        name: name.to_owned(),
        reason: error.to_string(),
    }
}
