//! `--app-id`, and the id of an app that the user has not named.
//!
//! Dapr's launcher invents a name at each start, so the app does not find its state again. Here
//! the id is made from the directory in which the node starts, and from the app's command. If the
//! user starts the app separately, it is made from the app's port instead. So the same program has
//! the same id at each start, and two programs have different ones. The same command in the same
//! directory, started twice, is one app with two instances.
//!
//! A node without an app has a fixed id.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use callboard_config::WITHOUT_APP;
use callboard_os::app_process::AppCommand;
use callboard_os::program_name::ProgramName;

use super::flag_reader::FlagReader;
use super::names::{MAX_NAME_BYTES, path_safe};

/// The maximum number of characters that an id takes from the directory's name.
const MAX_DIRECTORY_CHARS: usize = 40;
/// The flags with which a node may have a store of its own.
const OWN_STORE_FLAGS: [&str; 4] = ["join", "bootstrap-expect", "advertise", "standalone"];

/// Reads and validates the app id. `command` is the app's command line, if the node starts the app.
pub fn read(reader: &mut FlagReader<'_>, command: Option<&AppCommand>) -> String {
    let id = match (&reader.flags.app.app_id, reader.program) {
        (Some(id), _) => id.to_owned(),
        (None, ProgramName::Callboard | ProgramName::Dapr) => default_app_id(reader, command),
        (None, ProgramName::Daprd) => String::new(),
    };

    if reader.given.is_blank("app-id") {
        reader.reject_blank(&["app-id"]);
    } else if id.is_empty() {
        reader.errors.add(
            "--app-id",
            "missing: give the name under which the app is invoked",
        );
    } else if id.contains('.') {
        reader.errors.add(
            format!("--app-id {id}"),
            "an app id has no dots, since they separate it from a namespace",
        );
    } else if id.len() > MAX_NAME_BYTES || id.chars().any(|c| c.is_control() || c == '/') {
        let problem = format!(
            "not a name: at most {MAX_NAME_BYTES} bytes, no slashes, no control characters"
        );
        reader.errors.add(format!("--app-id {id:?}"), problem);
    }
    id
}

fn default_app_id(reader: &mut FlagReader<'_>, command: Option<&AppCommand>) -> String {
    let port = reader
        .flags
        .app
        .app_port
        .filter(|port| *port > 0)
        .map(|port| port.to_string());
    let (words, source): (Vec<&OsStr>, _) = match (command, &port) {
        (Some(AppCommand { program, args, .. }), _) => (
            std::iter::once(program)
                .chain(args)
                .map(|word| word.as_os_str())
                .collect(),
            "command",
        ),
        (None, Some(port)) => (vec![OsStr::new("--app-port"), OsStr::new(port)], "port"),
        (None, None) => return WITHOUT_APP.to_owned(),
    };

    let id = derive_id(Path::new(reader.env.get("PWD").unwrap_or_default()), &words);
    reader.remarks.push(format!(
        "there is no --app-id: this folder and the app's {source} make it {id}"
    ));
    id
}

/// Returns the default name of the node, and so of its data directory.
pub fn default_node_name(reader: &FlagReader<'_>, app_id: &str) -> String {
    // A node must find its own store again, also from another directory and with another command.
    let may_have_store = OWN_STORE_FLAGS.iter().any(|flag| reader.given.has(flag))
        || reader.env.get("DAPR_HOST_IP").is_some();
    if may_have_store && reader.flags.app.app_id.is_none() {
        WITHOUT_APP.to_owned()
    } else {
        path_safe(app_id)
    }
}

/// Derives an id from this directory and these arguments alone. It is also a valid id for Dapr:
/// lower-case letters, digits and `-`.
fn derive_id(directory: &Path, args: &[&OsStr]) -> String {
    let parts: Vec<&[u8]> = std::iter::once(directory.as_os_str())
        .chain(args.iter().copied())
        .map(OsStr::as_bytes)
        .collect();
    let checksum = crc32c::crc32c(&parts.join(&0_u8));

    let name = directory
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .to_ascii_lowercase();
    let name: String = name
        .chars()
        .take(MAX_DIRECTORY_CHARS)
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
        .collect();
    let name = match name.trim_matches('-') {
        "" => WITHOUT_APP,
        trimmed => trimmed,
    };

    format!("{name}-{checksum:08x}")
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use callboard_os::app_process::AppOutput;
    use callboard_os::env::ProcessEnv;

    use super::*;
    use crate::cli::flags::FlagValues;
    use crate::cli::resolve::{self, NodeLaunch};

    fn launch(directory: &str, flags: &[(&'static str, &str)], command: &[&str]) -> NodeLaunch {
        let mut given = FlagValues::default();
        for (flag, value) in flags {
            given.set(flag, *value);
        }
        let env = ProcessEnv::from([("HOME", "/home/u"), ("PWD", directory)]);
        let command =
            AppCommand::from_args(command.iter().map(OsString::from), AppOutput::Inherited);
        resolve::resolve(given, &env, ProgramName::Dapr, command)
            .unwrap_or_else(|errors| panic!("{errors}"))
    }

    /// The ids must never change: apps would lose their values.
    #[test]
    fn a_program_without_an_id_has_the_same_one_at_each_start() {
        let by_command = launch("/home/u/My Shop", &[], &["python", "app.py"]);
        assert_eq!(by_command.config.app_id, "my-shop-6145e81c");
        assert_eq!(by_command.config.node_name, "my-shop-6145e81c");
        assert!(
            by_command
                .remarks
                .iter()
                .any(|remark| remark.contains("my-shop-6145e81c")),
            "{by_command:?}"
        );
        let ports = [("app-port", "7000"), ("dapr-http-port", "3500")];
        assert_eq!(
            launch("/home/u/My Shop", &ports, &["python", "app.py"])
                .config
                .app_id,
            "my-shop-6145e81c"
        );
        assert_eq!(
            launch("/home/u/My Shop", &[("app-port", "8080")], &[])
                .config
                .app_id,
            "my-shop-63cb30d6"
        );
        assert_eq!(
            launch(
                "/home/u/My Shop",
                &[("app-id", "shop")],
                &["python", "app.py"]
            )
            .config
            .app_id,
            "shop"
        );
    }

    #[test]
    fn two_programs_without_an_id_have_different_ones() {
        let ids = [
            launch("/a/src", &[], &["python", "order.py"]),
            launch("/a/src", &[], &["python", "pay.py"]),
            launch("/b/src", &[], &["python", "pay.py"]),
            launch("/b/src", &[("app-port", "8080")], &[]),
            launch("/b/src", &[("app-port", "8081")], &[]),
            launch("/", &[("app-port", "8081")], &[]),
            launch("/a/src", &[], &[]),
        ]
        .map(|launch| launch.config.app_id);
        assert_eq!(
            ids.iter().collect::<std::collections::BTreeSet<_>>().len(),
            ids.len(),
            "{ids:?}"
        );
        assert!(ids[5].starts_with("app-") && ids[6] == "app", "{ids:?}");
    }

    #[test]
    fn a_node_finds_its_own_store_again_from_another_folder() {
        for flag in [
            ("standalone", "true"),
            ("join", "host-1"),
            ("advertise", "host-2"),
            ("bootstrap-expect", "3"),
        ] {
            let [one, other] = ["/one", "/other"]
                .map(|directory| launch(directory, &[flag], &["python", "app.py"]));
            assert_ne!(one.config.app_id, other.config.app_id, "{flag:?}");
            assert_eq!(
                (&one.data, &*one.config.node_name),
                (&other.data, "app"),
                "{flag:?}"
            );
        }
    }
}
