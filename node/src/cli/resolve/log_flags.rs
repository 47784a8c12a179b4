//! Reads the flags for the level, format and destinations of logs.

use std::collections::BTreeSet;

use callboard_os::program_name::ProgramName;

use crate::cli::flag_reader::FlagReader;
use crate::cli::flags::NodeFlags;
use crate::cli::log_plan::{LogDestination, LogPlan};
use crate::cli::logging::{LogFormat, LogLevel, LogOutput, LogSettings};

pub(super) fn log_settings(reader: &mut FlagReader<'_>, app_id: &str) -> LogSettings {
    let flags = &reader.flags.logs;
    let is_json = flags
        .log_format
        .map_or(flags.log_as_json, |format| format == LogFormat::Json);

    LogSettings {
        level: flags.log_level.unwrap_or(LogLevel::Info),
        format: match reader.program {
            _ if is_json => LogFormat::Json,
            ProgramName::Callboard => LogFormat::Text,
            ProgramName::Dapr | ProgramName::Daprd => LogFormat::Logfmt,
        },
        outputs: log_outputs(reader),
        app_id: app_id.to_owned(),
        filter: reader.env.get("CALLBOARD_LOG").map(str::to_owned),
        shared_console: None,
    }
}

fn log_outputs(reader: &mut FlagReader<'_>) -> BTreeSet<LogOutput> {
    let mut names = reader.flags.logs.log_outputs.clone();
    names.extend(reader.flags.logs.log_file.clone());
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
    if let Some(flag) = limits.iter().find(|flag| reader.given.has(flag)) {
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
pub(super) fn log_plan(flags: &NodeFlags) -> Option<LogPlan> {
    Some(LogPlan {
        directory: flags.hidden.log_folder.clone()?,
        app: flags
            .hidden
            .app_log_destination
            .unwrap_or(LogDestination::Both),
        node: flags
            .hidden
            .daprd_log_destination
            .unwrap_or(LogDestination::File),
    })
}
