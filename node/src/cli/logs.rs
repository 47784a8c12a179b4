//! The log files of the apps that `run -f` starts, and of their nodes.
//!
//! They are where Dapr's launcher puts them, in `.dapr/logs` of each app's directory, with new
//! files for each start. The console shows the output of the apps, with the app's name before each
//! line. From the nodes it shows by default only warnings and errors, because other lines of
//! several nodes would hide the output of the apps.

use std::fs;
use std::path::{Path, PathBuf};

use callboard_os::app_process::{AppOutput, LineOutput};

use super::log_plan::LogDestination;
use super::logging::LogLabel;
use super::names::path_safe;
use super::resolve::NodeLaunch;

/// Creates the log directory and makes `launch` write there. `now` is in seconds since 1970.
pub fn redirect_to_files(launch: &mut NodeLaunch, now: u64) {
    let Some(plan) = launch.log_plan.clone() else {
        return;
    };

    let app_id = launch.config.app_id.clone();
    let created = fs::create_dir_all(&plan.directory);
    if let Err(error) = &created {
        launch.notices.push(format!(
            "no log files are written: {}: {error}",
            plan.directory.display()
        ));
    }

    let file_for = |destination: LogDestination, kind: &str| {
        let has_file = destination != LogDestination::Console && created.is_ok();
        has_file.then(|| log_file_path(&plan.directory, &app_id, kind, now))
    };

    if let Some(child) = &mut launch.child {
        let file = file_for(plan.app, "app");
        let is_shown = plan.app != LogDestination::File || file.is_none();
        child.output = AppOutput::Lines(LineOutput {
            prefix: is_shown.then(|| format!("== APP - {app_id} == ")),
            file,
        });
    }

    let file = file_for(plan.node, "daprd");
    let is_shown = plan.node != LogDestination::File || file.is_none();
    launch.log.shared_console = Some(LogLabel {
        prefix: format!("== DAPR - {app_id} == "),
        is_verbose: is_shown,
        file,
    });
}

/// Returns the path of a log file, with a name such as `shop_app_20261224183000.log`, as Dapr's
/// launcher uses.
fn log_file_path(directory: &Path, app_id: &str, kind: &str, now: u64) -> PathBuf {
    let time = i64::try_from(now)
        .ok()
        .and_then(|now| chrono::DateTime::from_timestamp(now, 0))
        .unwrap_or_default();
    directory.join(format!(
        "{}_{kind}_{}.log",
        path_safe(app_id),
        time.format("%Y%m%d%H%M%S")
    ))
}

#[cfg(test)]
mod tests {
    use callboard_os::app_process::AppCommand;
    use callboard_os::env::ProcessEnv;
    use callboard_os::program_name::ProgramName;

    use super::*;
    use crate::cli::flags::FlagValues;
    use crate::cli::resolve;

    fn launch(directory: &Path, flags: &[(&'static str, &str)]) -> NodeLaunch {
        let mut given = FlagValues::default();
        for (flag, value) in [
            ("app-id", "shop"),
            ("log-folder", directory.to_str().unwrap()),
        ]
        .iter()
        .chain(flags)
        {
            given.set(flag, *value);
        }
        let command = AppCommand::from_args(["true".into()], AppOutput::Inherited);
        let mut launch = resolve::resolve(
            given,
            &ProcessEnv::from([("HOME", "/h")]),
            ProgramName::Callboard,
            command,
        )
        .unwrap();
        redirect_to_files(&mut launch, 1_798_137_000);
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
        let directory = home.path().join(".dapr/logs");
        let usual = launch(&directory, &[]);
        assert!(directory.is_dir());
        let file = |kind: &str| directory.join(format!("shop_{kind}_20261224183000.log"));
        assert_eq!(
            lines(&usual),
            (Some("== APP - shop == "), Some(&*file("app")))
        );
        let shared = usual.log.shared_console.as_ref().unwrap();
        assert_eq!(
            (shared.is_verbose, shared.file.as_deref()),
            (false, Some(&*file("daprd")))
        );
        let other = launch(
            &directory,
            &[
                ("app-log-destination", "file"),
                ("daprd-log-destination", "console"),
            ],
        );
        assert_eq!(lines(&other), (None, Some(&*file("app"))));
        let shared = other.log.shared_console.as_ref().unwrap();
        assert_eq!((shared.is_verbose, shared.file.as_deref()), (true, None));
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
            launch.log.shared_console.as_ref().unwrap().is_verbose && launch.notices.len() == 1,
            "{launch:?}"
        );
    }
}
