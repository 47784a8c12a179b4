//! The unit, and the sample of its environment.

use std::fs::DirBuilder;
use std::os::unix::fs::{DirBuilderExt, chown};
use std::path::Path;
use std::process::{Command, Output};

use callboard_network::mtls::token;
use callboard_tests::binary::callboard;
use callboard_tests::lan;
use callboard_tests::node::{Setup, set_home};

use super::{DATA, Start, output_of, said, text};

const UNIT: &str = "systemd/callboard@.service";
/// The program that the unit starts. systemd finds it in /usr/local/bin, or in /usr/bin (from the
/// Debian package).
const PROGRAM: &str = "callboard";
const INSTANCE: &str = "shop";

/// The value of a setting that the unit has exactly once.
fn setting(name: &str) -> String {
    let unit = text(UNIT);
    let found: Vec<_> = unit
        .lines()
        .filter_map(|line| line.strip_prefix(name)?.strip_prefix('='))
        .collect();
    assert_eq!(
        found.len(),
        1,
        "{name} stands {} times in the unit",
        found.len()
    );
    assert!(
        !found[0].ends_with('\\'),
        "{name} goes on in the next line, which this test does not read"
    );
    found[0].replace("%i", INSTANCE)
}

/// What systemd would start with the sample as `/etc/callboard/shop.env`, once it has a token.
fn start() -> Start {
    let token = token::encode(&token::generate());
    let sample = text(&format!("systemd/{INSTANCE}.env")).replace(
        "#CALLBOARD_JOIN_TOKEN=",
        &format!("CALLBOARD_JOIN_TOKEN={token}"),
    );
    let lines = sample
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let environment: Vec<_> = lines
        .map(|line| {
            line.split_once('=')
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .expect("NAME=value")
        })
        .collect();
    let fill = |word: &str| {
        environment
            .iter()
            .fold(word.to_owned(), |word, (name, value)| {
                word.replace(&format!("${{{name}}}"), value)
            })
    };
    let mut words: Vec<_> = setting("ExecStart").split(' ').map(fill).collect();
    assert_eq!(words.remove(0), PROGRAM);
    assert!(
        words.iter().all(|word| !word.contains(['$', '%'])),
        "systemd fills in what this test does not: {words:?}"
    );
    Start { words, environment }
}

#[test]
fn the_units_command_line_is_one_that_the_binary_takes() {
    let start = start();
    assert_eq!(
        start.value("data-dir"),
        Some(&*format!("/var/lib/{}", setting("StateDirectory")))
    );
    assert!(
        start
            .value("data-dir")
            .is_some_and(|directory| directory.starts_with(DATA))
    );
    assert!(
        start.value("join").is_some(),
        "the sample shows how several machines find each other"
    );
    start.passes();
}

#[test]
fn the_unit_leaves_the_node_time_to_drain() {
    let seconds: u64 = setting("TimeoutStopSec")
        .parse()
        .expect("a number of seconds");
    assert!(seconds >= start().time_to_stop(), "{seconds} s");
}

#[test]
fn systemd_rates_the_exposure_of_the_unit_below_three() {
    let home = tempfile::tempdir().expect("a folder");
    let passes = |unit: &str| {
        let file = home.path().join(format!("callboard@{INSTANCE}.service"));
        std::fs::write(&file, unit).expect("write the unit");
        // The threshold is in tenths.
        let mut command = Command::new("systemd-analyze");
        let output = output_of(
            command
                .args(["security", "--offline=true", "--threshold=29"])
                .arg(&file),
        )?;
        Some((output.status.success(), said(&output)))
    };
    let unit = text(UNIT);
    let Some((is_low, rating)) = passes(&unit) else {
        return;
    };
    assert!(is_low, "{rating}");
    let (open, _) = unit
        .split_once("\nCapabilityBoundingSet=")
        .expect("the first restriction");
    assert!(
        passes(open).is_some_and(|(is_low, _)| !is_low),
        "a unit without restrictions passes, too"
    );
}

#[test]
fn systemd_finds_nothing_wrong_with_the_unit() {
    let home = tempfile::tempdir().expect("a folder");
    // systemd requires that the program exists. It only prints a warning about a setting that it
    // does not know.
    let unit = text(UNIT).replace(
        &format!("={PROGRAM} "),
        &format!("={} ", callboard().display()),
    );
    let name = format!("callboard@{INSTANCE}.service");
    std::fs::write(home.path().join(&name), &unit).expect("write the unit");
    let verify = |file: &str| {
        let mut command = Command::new("systemd-analyze");
        output_of(
            command
                .args(["verify", "--man=no", "--recursive-errors=no"])
                .arg(home.path().join(file)),
        )
    };
    let Some(output) = verify(&name) else { return };
    // The test ignores messages about other units of this machine.
    let about_ours = |output: &Output| {
        said(output)
            .lines()
            .filter(|line| line.contains("callboard@"))
            .count()
    };
    assert!(
        output.status.success() && about_ours(&output) == 0,
        "{}",
        said(&output)
    );
    let broken = "callboard@broken.service";
    std::fs::write(
        home.path().join(broken),
        unit.replace("Restart=", "Restrat="),
    )
    .expect("write a unit");
    assert!(
        verify(broken).is_some_and(|output| about_ours(&output) > 0),
        "it finds nothing in a broken unit either"
    );
}

/// Runs a command of root that sees the directory `run` as `/run`.
fn run_as_root(run: &Path, args: &[&str]) -> Output {
    let mut command = Command::new("unshare");
    command
        .args([
            "--mount",
            "sh",
            "-c",
            r#"mount -n --bind "$0" /run && exec "$@""#,
        ])
        .arg(run)
        .arg(callboard());
    set_home(&mut command, &run.join("root"));
    command.args(args).output().expect("run the command")
}

#[tokio::test(flavor = "multi_thread")]
async fn root_finds_the_node_of_the_unit_and_reads_only_its_files() {
    const USER: u32 = 65_534;
    if let Some(why) =
        lan::missing_root().or_else(|| lan::missing_programs(&["setpriv", "unshare"]))
    {
        return lan::skip(&why);
    }

    // The test does what systemd does for these settings.
    assert_eq!(
        setting("Environment"),
        format!("XDG_RUNTIME_DIR=/run/{}", setting("RuntimeDirectory"))
    );
    let run = tempfile::tempdir().expect("a directory");
    let run = run.path();
    let runtime = run.join(setting("RuntimeDirectory"));
    for directory in [&runtime, &run.join("root")] {
        DirBuilder::new()
            .recursive(true)
            .mode(0o755)
            .create(directory)
            .expect("make the directory");
    }
    chown(&runtime, Some(USER), None).expect("give it to the service");
    // With the capability, the user can open the binary and the files of the test.
    let user = [
        "setpriv",
        &format!("--reuid={USER}"),
        "--inh-caps=+dac_override",
        "--ambient-caps=+dac_override",
    ];
    let setup = Setup::new(INSTANCE)
        .wrapped_by(&user)
        .env("XDG_RUNTIME_DIR", runtime.display().to_string());
    let mut node = setup.env("DAPR_API_TOKEN", "change-me").ready().await;

    let status = said(&run_as_root(run, &["status"]));
    assert!(status.contains("1 node runs"), "{status}");
    let token = node.token("operator").expect("a token");
    assert!(said(&run_as_root(run, &["token", "--operator"])).contains(&token));
    assert!(
        said(&run_as_root(run, &["stop", INSTANCE])).contains("systemctl stop")
            && node.is_running()
    );

    chown(node.data().join("operator-token"), Some(0), None).expect("make it a file of root");
    assert!(
        said(&run_as_root(run, &["token", "--operator"]))
            .contains("not a regular file of the service's user")
    );

    chown(run.join("callboard"), Some(USER), None).expect("give the parent to another user");
    assert!(said(&run_as_root(run, &["status"])).contains("no node runs here"));
}
