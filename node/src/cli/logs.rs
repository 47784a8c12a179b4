//! The log files of the apps that `run -f` starts, and of their nodes.
//!
//! They are where Dapr's launcher puts them, in `.dapr/logs` of each app's folder, with new files
//! for each start. The console shows the output of the apps, with the app's name before each line.
//! From the nodes it shows only warnings and errors, because other lines of several nodes would
//! hide the output of the apps.

use std::fs;
use std::path::{Path, PathBuf};

use callboard_os::app_process::{AppOutput, LineOutput};

use super::flag_reader::path_safe;
use super::logging::LogLabel;
use super::resolve::NodeLaunch;

/// The destination of an app's or a node's lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogDestination {
    Console,
    File,
    Both,
}

impl LogDestination {
    /// Reads the value of a run file.
    pub fn of(text: &str) -> Option<Self> {
        match text {
            "console" => Some(Self::Console),
            "file" => Some(Self::File),
            "fileAndConsole" => Some(Self::Both),
            _ => None,
        }
    }
}

/// The log settings of one app in a run file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogPlan {
    pub folder: PathBuf,
    pub app: LogDestination,
    pub node: LogDestination,
}

/// Creates the log folder and makes `launch` write there. `now` is in seconds since 1970.
pub fn direct(launch: &mut NodeLaunch, now: u64) {
    let Some(plan) = launch.logs.clone() else {
        return;
    };
    let app_id = launch.config.app_id.clone();
    let is_made = fs::create_dir_all(&plan.folder);
    if let Err(why) = &is_made {
        launch.notices.push(format!(
            "no log files are written: {}: {why}",
            plan.folder.display()
        ));
    }
    let file = |wanted: LogDestination, kind: &str| {
        let is_kept = wanted != LogDestination::Console && is_made.is_ok();
        is_kept.then(|| path(&plan.folder, &app_id, kind, now))
    };
    if let Some(child) = &mut launch.child {
        let file = file(plan.app, "app");
        let is_shown = plan.app != LogDestination::File || file.is_none();
        child.output = AppOutput::Lines(LineOutput {
            prefix: is_shown.then(|| format!("== APP - {app_id} == ")),
            file,
        });
    }
    let file = file(plan.node, "daprd");
    let is_shown = plan.node != LogDestination::File || file.is_none();
    launch.log.shared = Some(LogLabel {
        mark: format!("== DAPR - {app_id} == "),
        is_shown,
        file,
    });
}

/// A name such as `shop_app_20261224183000.log`, as Dapr's launcher uses.
fn path(folder: &Path, app_id: &str, kind: &str, now: u64) -> PathBuf {
    let at = i64::try_from(now)
        .ok()
        .and_then(|now| chrono::DateTime::from_timestamp(now, 0))
        .unwrap_or_default();
    folder.join(format!(
        "{}_{kind}_{}.log",
        path_safe(app_id),
        at.format("%Y%m%d%H%M%S")
    ))
}

#[cfg(test)]
mod tests {
    use callboard_os::app_process::AppCommand;
    use callboard_os::env::ProcessEnv;
    use callboard_os::program_name::ProgramName;

    use super::*;
    use crate::cli::flags::GivenFlags;
    use crate::cli::resolve;

    fn launch(folder: &Path, flags: &[(&'static str, &str)]) -> NodeLaunch {
        let mut given = GivenFlags::default();
        for (flag, value) in [("app-id", "shop"), ("log-folder", folder.to_str().unwrap())]
            .iter()
            .chain(flags)
        {
            given.set(flag, *value);
        }
        let command = AppCommand::of(["true".into()], AppOutput::Inherited);
        let mut launch = resolve::resolve(
            given,
            &ProcessEnv::from([("HOME", "/h")]),
            ProgramName::Callboard,
            command,
        )
        .unwrap();
        direct(&mut launch, 1_798_137_000);
        launch
    }

    fn lines(launch: &NodeLaunch) -> (Option<&str>, Option<&Path>) {
        let Some(AppOutput::Lines(lines)) = launch.child.as_ref().map(|child| &child.output) else {
            panic!("{launch:?}")
        };
        (lines.prefix.as_deref(), lines.file.as_deref())
    }

    #[test]
    fn by_default_an_app_logs_to_console_and_file_and_its_node_to_a_file() {
        let home = tempfile::tempdir().unwrap();
        let folder = home.path().join(".dapr/logs");
        let usual = launch(&folder, &[]);
        assert!(folder.is_dir());
        let file = |kind: &str| folder.join(format!("shop_{kind}_20261224183000.log"));
        assert_eq!(
            lines(&usual),
            (Some("== APP - shop == "), Some(&*file("app")))
        );
        let shared = usual.log.shared.as_ref().unwrap();
        assert_eq!(
            (shared.is_shown, shared.file.as_deref()),
            (false, Some(&*file("daprd")))
        );
        let other = launch(
            &folder,
            &[
                ("app-log-destination", "file"),
                ("daprd-log-destination", "console"),
            ],
        );
        assert_eq!(lines(&other), (None, Some(&*file("app"))));
        let shared = other.log.shared.as_ref().unwrap();
        assert_eq!((shared.is_shown, shared.file.as_deref()), (true, None));
    }

    #[test]
    fn without_a_log_folder_all_lines_go_to_the_console() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let launch = launch(
            &file.path().join("logs"),
            &[("app-log-destination", "file")],
        );
        assert_eq!(lines(&launch), (Some("== APP - shop == "), None));
        assert!(
            launch.log.shared.as_ref().unwrap().is_shown && launch.notices.len() == 1,
            "{launch:?}"
        );
    }
}
