//! The destination and format of log lines.
//!
//! The process has one subscriber, which is set at the start. `CALLBOARD_LOG` takes a filter such
//! as `info,callboard_raft=debug` and replaces `--log-level`. Lines go to stderr, so that stdout
//! has only the app's output. If the binary is called `dapr` or `daprd`, they go to stdout, where
//! scripts for Dapr read them. `--log-file` and `--log-outputs` name other places. If a line cannot
//! be written, for example because a pipe was closed, it is dropped and the node continues.
//!
//! Events with the target `audit` are the *audit log*. They pass every level and filter. They
//! always have Dapr's fields, in which `scope` selects them and each value is escaped.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use callboard_util::human::escape_unprintable;
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, Format, Writer};
use tracing_subscriber::fmt::writer::{BoxMakeWriter, MakeWriter, MakeWriterExt};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use super::dapr_lines::{DaprLineFormat, DaprLines};

const AUDIT_TARGET: &str = "audit";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSettings {
    pub level: LogLevel,
    pub format: LogFormat,
    pub outputs: BTreeSet<LogOutput>,
    /// The filter from `CALLBOARD_LOG`, which replaces `level`.
    pub filter: Option<String>,
    /// The app id, for lines with Dapr's fields.
    pub app_id: String,
    /// The node's label, if other nodes write to the same console.
    pub shared_console: Option<LogLabel>,
}

/// How a node logs if several share a console.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLabel {
    /// Prefix of each line on the console.
    pub prefix: String,
    /// Whether all lines go to the console, or only warnings, errors and the audit log.
    pub is_verbose: bool,
    /// A file that gets every line.
    pub file: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogLevel {
    Debug,
    Info,
    Warn,
    Error,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// Logfmt with Dapr's fields. A terminal gets [`LogFormat::Text`].
    Logfmt,
    /// JSON with Dapr's fields.
    Json,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogOutput {
    Stdout,
    Stderr,
    File(PathBuf),
}

impl LogSettings {
    fn filter(&self) -> Result<EnvFilter, String> {
        // openraft logs every election step at info level, and requests to a former leader or an
        // ended group as errors. The raft crate logs the important events itself. Users can name
        // the libraries to see their lines.
        const QUIET: &str = "openraft=error,openraft::raft=off,chitchat=error,h2=error,hyper=error";
        let directives = match (&self.filter, self.level) {
            (Some(filter), _) => filter.as_str(),
            (None, LogLevel::Debug) => "info,openraft=warn,chitchat=warn,callboard=debug",
            (None, LogLevel::Info) => "info",
            (None, LogLevel::Warn) => "warn",
            (None, LogLevel::Error) => "error",
        };

        // Of two directives for one target, the last one holds.
        let parsed = EnvFilter::try_new(format!("{QUIET},{directives},{AUDIT_TARGET}=info"));
        parsed.map_err(|error| format!("CALLBOARD_LOG={directives}: {error}"))
    }

    fn writer(&self) -> Result<BoxMakeWriter, String> {
        let mut all = BoxMakeWriter::new(io::sink);
        for output in &self.outputs {
            let next = match (output, &self.shared_console) {
                (LogOutput::File(path), _) => BoxMakeWriter::new(open_file(path)?),
                (LogOutput::Stdout | LogOutput::Stderr, Some(shared)) => shared.writer()?,
                (LogOutput::Stdout, None) => BoxMakeWriter::new(io::stdout),
                (LogOutput::Stderr, None) => BoxMakeWriter::new(io::stderr),
            };
            all = BoxMakeWriter::new(all.and(next));
        }
        Ok(all)
    }

    /// Writes the error that ends the node: as a line of the log if that is JSON, otherwise as a
    /// text for people. No filter hides it, and [`init`] need not have been called.
    pub fn write_fatal(&self, text: &str) -> io::Result<()> {
        match self.format {
            LogFormat::Json => {
                let line = DaprLines::new(&self.app_id, DaprLineFormat::Json).fatal(text);
                let writer = self
                    .writer()
                    .unwrap_or_else(|_| BoxMakeWriter::new(std::io::stderr));
                // `PrefixedWriter` needs the whole line in one write.
                writer
                    .make_writer()
                    .write_all(format!("{line}\n").as_bytes())
            }
            LogFormat::Text | LogFormat::Logfmt => writeln!(std::io::stderr(), "callboard: {text}"),
        }
    }
}

/// Sets the subscriber of the process. A second call changes nothing.
///
/// # Errors
///
/// If `CALLBOARD_LOG` is not a filter, or the log file cannot be written.
pub fn init(settings: &LogSettings) -> Result<(), String> {
    let writer = settings.writer()?;
    // With internal errors on, the subscriber would print that a line could not be written. That
    // print can fail, too, and would then panic.
    let builder = tracing_subscriber::fmt()
        .with_env_filter(settings.filter()?)
        .with_writer(writer)
        .log_internal_errors(false);

    let on_terminal = settings.shared_console.is_none() && settings.outputs.iter().all(is_terminal);
    let lines = |line_format| DaprLines::new(&settings.app_id, line_format);
    let result = match settings.format {
        LogFormat::Json => builder.event_format(lines(DaprLineFormat::Json)).try_init(),
        LogFormat::Logfmt if !on_terminal => builder
            .event_format(lines(DaprLineFormat::Logfmt))
            .try_init(),
        LogFormat::Text | LogFormat::Logfmt => {
            let text_lines = TextLines {
                plain: Format::default().with_target(false),
                audit: lines(DaprLineFormat::Logfmt),
            };
            builder
                .with_ansi(on_terminal)
                .fmt_fields(PrintableFields)
                .event_format(text_lines)
                .try_init()
        }
    };
    // Only tests call this twice in one process. The first subscriber is good enough for them.
    drop(result);
    Ok(())
}

/// Writes the message and the fields of an event. Their texts come from apps and clients, which must
/// neither control a terminal nor forge a line.
struct PrintableFields;

impl FormatFields<'_> for PrintableFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'_>,
        fields: R,
    ) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;

        let lines: Vec<_> = text.split('\n').map(escape_unprintable).collect();
        writer.write_str(&lines.join("\n    "))
    }
}

/// Writes text for people, but the audit log as logfmt.
struct TextLines {
    plain: Format,
    audit: DaprLines,
}

impl<S, N> FormatEvent<S, N> for TextLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        writer: Writer<'_>,
        event: &Event<'_>,
    ) -> std::fmt::Result {
        if is_audit(event.metadata()) {
            self.audit.format_event(context, writer, event)
        } else {
            self.plain.format_event(context, writer, event)
        }
    }
}

fn is_audit(metadata: &Metadata<'_>) -> bool {
    metadata.target() == AUDIT_TARGET
}

impl LogLabel {
    fn writer(&self) -> Result<BoxMakeWriter, String> {
        let level = if self.is_verbose {
            tracing::Level::TRACE
        } else {
            tracing::Level::WARN
        };
        let prefix: Arc<str> = self.prefix.as_str().into();
        let console = (move || PrefixedWriter(prefix.clone()))
            .with_filter(move |metadata| *metadata.level() <= level || is_audit(metadata));

        let Some(path) = &self.file else {
            return Ok(BoxMakeWriter::new(console));
        };
        Ok(BoxMakeWriter::new(open_file(path)?.and(console)))
    }
}

/// Opens a log for appending, so that `logrotate` can truncate it.
fn open_file(path: &Path) -> Result<Arc<File>, String> {
    let file = File::options().create(true).append(true).open(path);
    file.map(Arc::new)
        .map_err(|error| format!("cannot write the log {}: {error}", path.display()))
}

/// Writes to stderr, with a prefix before each line. The subscriber passes each line in one piece.
struct PrefixedWriter(Arc<str>);

impl Write for PrefixedWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Self(prefix) = self;
        io::stderr()
            .lock()
            .write_all(&[prefix.as_bytes(), line].concat())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn is_terminal(output: &LogOutput) -> bool {
    use std::io::IsTerminal;
    match output {
        LogOutput::Stdout => std::io::stdout().is_terminal(),
        LogOutput::Stderr => std::io::stderr().is_terminal(),
        LogOutput::File(_) => false,
    }
}
