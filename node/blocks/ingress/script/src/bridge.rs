//! Forwards the calls of the *model* (the Apigee objects in `model/*.js`, such as `context`) to the
//! *host*: the Rust side that has the flow's variables.
//!
//! They all use one function, `host(operation, ...arguments)`. Lists and records cross as JSON, so
//! the host never runs code of a script.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use chrono::{DateTime, Offset};
use chrono_tz::Tz;
use rquickjs::function::Rest;
use rquickjs::{Ctx, Exception, Function, Object, Value};
use serde_json::json;
use sha2::Digest;

use crate::error::ScriptHostError;
use crate::host::{FieldFamily, ScriptHost, ScriptValue};

/// The memory limit for the scripts of one request, in bytes.
pub(crate) const MAX_MEMORY: usize = 64 << 20;
/// The parts of the model that are compiled when a script first uses them.
const LAZY_MODEL_PARTS: [(&str, &str); 3] = [
    ("messages", include_str!("model/messages.js")),
    ("calls", include_str!("model/calls.js")),
    ("crypto", include_str!("model/crypto.js")),
];
/// Java's short names of time zones that the IANA database lacks.
const SHORT_ZONES: [(&str, &str); 5] = [
    ("PST", "America/Los_Angeles"),
    ("CST", "America/Chicago"),
    ("IST", "Asia/Kolkata"),
    ("JST", "Asia/Tokyo"),
    ("AET", "Australia/Sydney"),
];

/// Where the calls of the model go: to a [`ScriptHost`], or to the process that has it.
pub(crate) trait ModelHost {
    fn should_interrupt(&self) -> bool;

    fn call(&self, operation: String, arguments: Vec<ScriptValue>) -> Result<ScriptValue, String>;
}

impl ModelHost for Rc<dyn ScriptHost> {
    fn should_interrupt(&self) -> bool {
        self.must_end()
    }

    fn call(&self, operation: String, arguments: Vec<ScriptValue>) -> Result<ScriptValue, String> {
        dispatch(&**self, &operation, &arguments)
    }
}

/// The host of the step that runs. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct HostSlot(Rc<RefCell<Option<Rc<dyn ModelHost>>>>);

impl HostSlot {
    pub(crate) fn get(&self) -> Option<Rc<dyn ModelHost>> {
        self.0.borrow().clone()
    }

    pub(crate) fn set(&self, host: Option<Rc<dyn ModelHost>>) {
        *self.0.borrow_mut() = host;
    }
}

/// Creates the `host` function that the model calls.
pub(crate) fn host_function<'js>(
    ctx: &Ctx<'js>,
    slot: HostSlot,
) -> rquickjs::Result<Function<'js>> {
    let call = move |ctx: Ctx<'js>,
                     operation: String,
                     script_arguments: Rest<Value<'js>>|
          -> rquickjs::Result<Value<'js>> {
        if let Some((_, text)) = LAZY_MODEL_PARTS.iter().find(|(name, _)| *name == operation) {
            return ctx.eval::<Value<'js>, _>(*text);
        }

        let Rest(script_arguments) = script_arguments;
        let arguments = script_arguments
            .iter()
            .map(from_script)
            .collect::<rquickjs::Result<Vec<_>>>()?;
        let response = match slot.get().filter(|host| !host.should_interrupt()) {
            Some(_) if operation == "digest" => digest_text(&arguments),
            Some(host) => host.call(operation, arguments),
            None => Err("the script must end".to_owned()),
        };

        match response {
            Ok(value) => into_script(&ctx, value),
            Err(reason) => Err(Exception::throw_message(&ctx, &reason)),
        }
    };

    Function::new(ctx.clone(), call)
}

/// Performs one operation of the model on the host.
fn dispatch(
    host: &dyn ScriptHost,
    operation: &str,
    arguments: &[ScriptValue],
) -> Result<ScriptValue, String> {
    use ScriptValue::{Null, Number, Text};
    let invalid = |error: serde_json::Error| error.to_string();
    let refused = |error: ScriptHostError| error.to_string();

    Ok(match (operation, arguments) {
        ("flow", []) => Text(host.flow().to_owned()),
        ("get", [Text(name)]) => host.variable(name),
        ("set", [Text(name), value]) => {
            host.set_variable(name, value.clone()).map_err(refused)?;
            Null
        }
        ("fields", [Text(message), Text(kind)]) => {
            let fields = host.fields(message, parse_family(kind)).map_err(refused)?;
            Text(json!(fields).to_string())
        }
        ("setField", [Text(message), Text(kind), Text(name), Text(values)]) => {
            let values: Vec<String> = serde_json::from_str(values).map_err(invalid)?;
            host.set_field(message, parse_family(kind), name, &values)
                .map_err(refused)?;
            Null
        }
        ("print", [Text(text)]) => {
            host.print(text.clone());
            Null
        }
        ("send", [Text(request)]) => {
            let request = serde_json::from_str(request).map_err(invalid)?;
            Number(f64::from(host.send(request).map_err(refused)?))
        }
        ("wait", [Number(milliseconds)]) => {
            match host.next_response(Duration::from_millis(*milliseconds as u64)) {
                Some(response) => Text(json!(response).to_string()),
                None => Null,
            }
        }
        ("formatTime", [Text(pattern), Text(zone), Number(time)]) => {
            let time = local_time(pattern, zone, *time as i64)?;
            Text(
                host.format_time(pattern, time)
                    .ok_or_else(|| format!("{pattern:?} is no pattern of a time"))?,
            )
        }
        _ => return Err(format!("{operation} has got a value of the wrong type")),
    })
}

fn parse_family(kind: &str) -> FieldFamily {
    match kind {
        "headers" => FieldFamily::Headers,
        "query" => FieldFamily::Query,
        _ => FieldFamily::Form,
    }
}

fn digest_text(arguments: &[ScriptValue]) -> Result<ScriptValue, String> {
    use ScriptValue::Text;
    let [Text(algorithm), Text(text), Text(encoding)] = arguments else {
        return Err("digest has got a value of the wrong type".to_owned());
    };

    let hash = digest(algorithm, text.as_bytes())?;
    Ok(Text(if encoding == "hex" {
        hex::encode(&hash)
    } else {
        BASE64_STANDARD.encode(&hash)
    }))
}

fn digest(algorithm: &str, bytes: &[u8]) -> Result<Vec<u8>, String> {
    Ok(
        match algorithm.to_ascii_uppercase().replace('-', "").as_str() {
            "MD5" => md5::Md5::digest(bytes).to_vec(),
            "SHA1" => sha1::Sha1::digest(bytes).to_vec(),
            "SHA256" => sha2::Sha256::digest(bytes).to_vec(),
            "SHA384" => sha2::Sha384::digest(bytes).to_vec(),
            "SHA512" => sha2::Sha512::digest(bytes).to_vec(),
            _ => return Err(format!("there is no hash function {algorithm}")),
        },
    )
}

/// Shifts `time` by the zone's offset, so that formatting it as UTC gives the local time. Both are
/// in milliseconds since 1970.
fn local_time(pattern: &str, zone: &str, time: i64) -> Result<i64, String> {
    let name = SHORT_ZONES
        .iter()
        .find(|(short, _)| *short == zone)
        .map_or(zone, |(_, name)| *name);
    let time_zone = name
        .parse::<Tz>()
        .map_err(|_| format!("there is no time zone {zone}"))?;

    let moment = DateTime::from_timestamp_millis(time).ok_or("the time is out of range")?;
    let offset_seconds = moment
        .with_timezone(&time_zone)
        .offset()
        .fix()
        .local_minus_utc();

    let shows_zone = pattern
        .split('\'')
        .step_by(2)
        .any(|unquoted| unquoted.contains(['z', 'Z', 'X']));
    if offset_seconds != 0 && shows_zone {
        return Err("a pattern can show the time zone only for UTC".to_owned());
    }
    Ok(time + i64::from(offset_seconds) * 1_000)
}

fn from_script(value: &Value<'_>) -> rquickjs::Result<ScriptValue> {
    if let Some(text) = value.as_string() {
        return text.to_string_lossy().map(ScriptValue::Text);
    }
    let simple = value
        .as_bool()
        .map(ScriptValue::Boolean)
        .or_else(|| value.as_number().map(ScriptValue::Number));
    Ok(simple.unwrap_or(ScriptValue::Null))
}

/// A message becomes an empty object, which the model replaces.
fn into_script<'js>(ctx: &Ctx<'js>, value: ScriptValue) -> rquickjs::Result<Value<'js>> {
    Ok(match value {
        ScriptValue::Null => Value::new_null(ctx.clone()),
        ScriptValue::Boolean(value) => Value::new_bool(ctx.clone(), value),
        ScriptValue::Number(number) => Value::new_number(ctx.clone(), number),
        ScriptValue::Text(text) => rquickjs::String::from_str(ctx.clone(), &text)?.into_value(),
        ScriptValue::Message => Object::new(ctx.clone())?.into_value(),
    })
}
