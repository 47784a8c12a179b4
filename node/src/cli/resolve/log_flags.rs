//! Reads the flags for the level, format and destinations of logs.

use std::path::PathBuf;

use callboard_os::program_name::ProgramName;

use crate::cli::flag_reader::FlagReader;
use crate::cli::log_plan::{LogDestination, LogPlan};
use crate::cli::logging;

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
        output: match reader.program {
            ProgramName::Callboard => logging::LogOutput::Stderr,
            ProgramName::Dapr | ProgramName::Daprd => logging::LogOutput::Stdout,
        },
        app_id: app_id.to_owned(),
        filter: reader.env.get("CALLBOARD_LOG").map(str::to_owned),
        shared_console: None,
    }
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
