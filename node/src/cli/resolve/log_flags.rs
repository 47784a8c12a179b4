//! Reads the flags for the level, format and destinations of logs.

use std::collections::BTreeSet;
use std::path::PathBuf;

use callboard_os::program_name::ProgramName;

use crate::cli::flag_reader::FlagReader;
use crate::cli::log_plan::{LogDestination, LogPlan};
use crate::cli::logging::{self, LogOutput};

pub(super) fn log_settings(reader: &mut FlagReader<'_>, app_id: &str) -> logging::LogSettings {
    let level = match reader
        .flags
        .text("log-level")
        .map(str::to_ascii_lowercase)
        .as_deref()
    {
        None | Some("info") => logging::LogLevel::Info,
        Some("trace" | "debug") => logging::LogLevel::Debug,
        Some("warn" | "warning") => logging::LogLevel::Warn,
        Some("error" | "fatal" | "panic") => logging::LogLevel::Error,
        Some(_) => {
            reader.reject("log-level", "write debug, info, warn or error");
            logging::LogLevel::Info
        }
    };

    let is_json = match reader.flags.text("log-format") {
        None => reader.switch("log-as-json", false),
        Some("json") => true,
        Some("text") => false,
        Some(_) => {
            reader.reject("log-format", "write text or json");
            false
        }
    };

    logging::LogSettings {
        level,
        format: match reader.program {
            _ if is_json => logging::LogFormat::Json,
            ProgramName::Callboard => logging::LogFormat::Text,
            ProgramName::Dapr | ProgramName::Daprd => logging::LogFormat::Logfmt,
        },
        outputs: log_outputs(reader),
        app_id: app_id.to_owned(),
        filter: reader.env.get("CALLBOARD_LOG").map(str::to_owned),
        shared_console: None,
    }
}

fn log_outputs(reader: &mut FlagReader<'_>) -> BTreeSet<LogOutput> {
    let mut names = reader.flags.list("log-outputs");
    names.extend(reader.flags.text("log-file").map(str::to_owned));
    if names.is_empty() {
        return BTreeSet::from([match reader.program {
            ProgramName::Callboard => LogOutput::Stderr,
            ProgramName::Dapr | ProgramName::Daprd => LogOutput::Stdout,
        }]);
    }

    let limits = [
        "log-file-max-size",
        "log-file-max-backups",
        "log-file-max-age",
    ];
    if let Some(flag) = limits.iter().find(|flag| reader.flags.has(flag)) {
        reader.notices.push(format!(
            "--{flag}: the node does not rotate its log: use logrotate with copytruncate"
        ));
    }

    let to_output = |name: String| match name.as_str() {
        "stdout" => LogOutput::Stdout,
        "stderr" => LogOutput::Stderr,
        // Absolute, so that two spellings of a path are one output.
        path => LogOutput::File(std::path::absolute(path).unwrap_or_else(|_| path.into())),
    };
    names.into_iter().map(to_output).collect()
}

/// Reads the log destinations that `run -f` passes to its nodes. Returns `None` without
/// `--log-folder`.
pub(super) fn log_plan(reader: &mut FlagReader<'_>) -> Option<LogPlan> {
    let mut destination =
        |flag, default_destination| match reader.flags.text(flag).map(LogDestination::parse) {
            None => default_destination,
            Some(Some(destination)) => destination,
            Some(None) => {
                reader.reject(flag, "write console, file or fileAndConsole");
                default_destination
            }
        };

    let app = destination("app-log-destination", LogDestination::Both);
    let node = destination("daprd-log-destination", LogDestination::File);
    let directory = reader.flags.text("log-folder").map(PathBuf::from)?;
    Some(LogPlan {
        directory,
        app,
        node,
    })
}
