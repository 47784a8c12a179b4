//! Log lines with the fields that dashboards and scripts for Dapr search for: `time`, `level`,
//! `msg`, `scope`, `app_id`, `instance`, `type` and `ver`. The fields of the event itself follow.

use std::fmt;

use callboard_base::clock;
use chrono::{DateTime, SecondsFormat};
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DaprLineFormat {
    /// A JSON object.
    Json,
    /// `level=info msg="the text"`
    Logfmt,
}

/// Writes events as Dapr does.
pub struct DaprLines {
    format: DaprLineFormat,
    app_id: String,
    /// The name of the machine.
    instance: String,
}

impl DaprLines {
    pub fn new(app_id: &str, format: DaprLineFormat) -> Self {
        let instance = rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned();
        Self {
            format,
            app_id: app_id.to_owned(),
            instance,
        }
    }

    /// Formats the line for the error that ends the program. Events have no such level.
    pub fn fatal(&self, text: &str) -> String {
        self.line(
            Map::from_iter([("msg".to_owned(), text.into())]),
            "fatal",
            "callboard",
        )
    }

    /// Adds the fields that every line has, and formats the line.
    fn line(&self, mut line: Map<String, Value>, level: &str, scope: &str) -> String {
        let time = DateTime::from_timestamp_micros(clock::system().as_micros()).unwrap_or_default();
        // These are inserted after the event's own fields, so that those cannot replace them.
        for (name, text) in [
            ("time", &*time.to_rfc3339_opts(SecondsFormat::Micros, true)),
            ("level", level),
            ("scope", scope),
            ("app_id", &self.app_id),
            ("instance", &self.instance),
            ("type", "log"),
            ("ver", env!("CARGO_PKG_VERSION")),
        ] {
            line.insert(name.to_owned(), text.into());
        }

        // JSON allows most of these characters in a string.
        callboard_util::human::escape_unprintable(&match self.format {
            DaprLineFormat::Json => Value::Object(line).to_string(),
            DaprLineFormat::Logfmt => logfmt(line),
        })
    }
}

impl<S, N> FormatEvent<S, N> for DaprLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut fields = EventFields(Map::new());
        event.record(&mut fields);
        let level = match *event.metadata().level() {
            Level::ERROR => "error",
            Level::WARN => "warning",
            Level::INFO => "info",
            Level::DEBUG => "debug",
            Level::TRACE => "trace",
        };

        let EventFields(fields) = fields;
        let scope = event.metadata().target().replace("::", ".");
        writeln!(writer, "{}", self.line(fields, level, &scope))
    }
}

/// Formats the fields as logfmt: time, level and message first, then the others by name.
fn logfmt(mut line: Map<String, Value>) -> String {
    let first = ["time", "level", "msg"]
        .map(|name| (name.to_owned(), line.remove(name).unwrap_or_default()));
    line.sort_keys();

    let pairs = first
        .into_iter()
        .chain(line)
        .map(|(name, value)| match value.as_str() {
            Some(text) if !text.is_empty() && text.chars().all(is_plain) => {
                format!("{name}={text}")
            }
            Some(_) | None => format!("{name}={value}"),
        });
    pairs.collect::<Vec<_>>().join(" ")
}

/// Whether a text may contain this character without quotes.
fn is_plain(character: char) -> bool {
    character.is_ascii_alphanumeric() || "-._/@^+".contains(character)
}

struct EventFields(Map<String, Value>);

impl EventFields {
    fn add(&mut self, field: &Field, value: impl Into<Value>) {
        let name = if field.name() == "message" {
            "msg"
        } else {
            field.name()
        };
        self.0.insert(name.to_owned(), value.into());
    }
}

impl Visit for EventFields {
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, format!("{value:?}"));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_value_cannot_break_its_line() {
        for format in [DaprLineFormat::Json, DaprLineFormat::Logfmt] {
            let line = DaprLines::new("shop", format).fatal("a\nb\u{9b}c\u{2028}ü");
            assert!(line.contains(r#""a\nb\u009bc\u2028ü""#), "{line}");
        }
    }

    #[test]
    fn a_line_of_text_has_quotes_where_it_needs_them() {
        let Value::Object(line) = json!({
            "scope": "callboard.api", "msg": "a \"b\"", "code": 200, "level": "info", "time": "12:00", "path": "/a/b", "why": "",
        }) else {
            unreachable!("it is an object")
        };
        assert_eq!(
            logfmt(line),
            r#"time="12:00" level=info msg="a \"b\"" code=200 path=/a/b scope=callboard.api why="""#
        );
    }
}
