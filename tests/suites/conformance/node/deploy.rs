//! The files in `deploy` work with this version of the binary.
//!
//! The tests read each file in the way of the program for which it is written. Then they start the
//! binary with the resulting arguments and environment, and `--check`. They run no containers. What
//! only an image or an orchestrator could show, they compare between the files: names, ports,
//! times.

mod compose;
mod dashboard;
mod image;
mod ingress;
mod systemd;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use callboard_tests::binary::callboard;
use callboard_tests::docs::root;
use serde::Deserialize;
use serde_json::Value;

/// Where a container keeps its data.
const DATA: &str = "/var/lib/callboard";
/// The default of --dapr-graceful-shutdown-seconds.
const GRACE: u64 = 5;
/// The longest time that a node takes to stop after that: it waits for an app that is its child,
/// then for its own tasks.
const AFTER_GRACE: u64 = 10;

fn deploy(file: &str) -> PathBuf {
    root().join("deploy").join(file)
}

fn text(file: &str) -> String {
    std::fs::read_to_string(deploy(file)).unwrap_or_else(|error| panic!("read {file}: {error}"))
}

/// The documents of a YAML file, its anchors and merges filled in.
fn documents(file: &str) -> Vec<Value> {
    let text = text(file);
    let documents = serde_yaml_ng::Deserializer::from_str(&text).map(|document| {
        let mut value = serde_yaml_ng::Value::deserialize(document)
            .unwrap_or_else(|error| panic!("{file}: {error}"));
        value
            .apply_merge()
            .unwrap_or_else(|error| panic!("{file}: {error}"));
        serde_json::to_value(value).expect("keys are strings")
    });
    documents.collect()
}

fn strings(list: &Value) -> Vec<String> {
    let list = list
        .as_array()
        .unwrap_or_else(|| panic!("not a list: {list}"));
    list.iter()
        .map(|word| {
            word.as_str()
                .unwrap_or_else(|| panic!("not a string: {word}"))
                .to_owned()
        })
        .collect()
}

/// How a file starts the binary.
#[derive(Debug, Clone)]
struct Start {
    words: Vec<String>,
    environment: Vec<(String, String)>,
}

impl Start {
    /// The value of a flag, or of the variable for it.
    fn value(&self, flag: &str) -> Option<&str> {
        let given = self
            .words
            .iter()
            .find_map(|word| word.strip_prefix(&format!("--{flag}=")))
            .or_else(|| {
                let at = self
                    .words
                    .iter()
                    .position(|word| *word == format!("--{flag}"))?;
                self.words.get(at + 1).map(String::as_str)
            });
        let variable = format!("CALLBOARD_{}", flag.to_uppercase().replace('-', "_"));
        let found = self.environment.iter().find(|(name, _)| *name == variable);
        given.or_else(|| found.map(|(_, value)| value.as_str()))
    }

    /// The longest time in seconds from the signal until the node has ended.
    fn time_to_stop(&self) -> u64 {
        let seconds = |flag| {
            self.value(flag)
                .map(|value| value.trim_end_matches('s').parse().expect("seconds"))
        };
        let grace = seconds("dapr-graceful-shutdown-seconds").unwrap_or(GRACE);
        seconds("dapr-block-shutdown-duration").unwrap_or(0) + grace + AFTER_GRACE
    }

    /// Looks for errors, with the data directory in `home`.
    fn check(&self, home: &Path) -> Output {
        let here = |text: &String| text.replace(DATA, &home.join("data").to_string_lossy());
        let mut command = Command::new(callboard());
        let at = self
            .words
            .iter()
            .position(|word| word == "--")
            .unwrap_or(self.words.len());
        command
            .args(self.words[..at].iter().map(here))
            .arg("--check")
            .args(&self.words[at..]);
        command.env_clear().envs(
            self.environment
                .iter()
                .map(|(name, value)| (name, here(value))),
        );
        command
            .env("XDG_RUNTIME_DIR", home)
            .output()
            .expect("run the check")
    }

    /// Asserts that the binary accepts it, and that the check would find an error.
    #[track_caller]
    fn passes(&self) {
        let home = tempfile::tempdir().expect("a folder");
        let output = self.check(home.path());
        assert!(output.status.success(), "{self:?}: {}", said(&output));
        assert_eq!(output.stdout, b"ok\n", "{self:?}");
        let mut wrong = self.clone();
        wrong.words.insert(1, "--dapr-http-port=eighty".to_owned());
        let output = wrong.check(home.path());
        assert_eq!(
            output.status.code(),
            Some(2),
            "the check finds nothing: {}",
            said(&output)
        );
    }
}

fn said(output: &Output) -> String {
    format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}

/// The output of a tool that `.ci/run` installs. Without the tool, the test prints that it is
/// skipped.
fn output_of(command: &mut Command) -> Option<Output> {
    match command.output() {
        Ok(output) => Some(output),
        Err(error) if std::env::var_os("CALLBOARD_CI").is_none() => {
            eprintln!(
                "skipped: {:?} cannot be run: {error}",
                command.get_program()
            );
            None
        }
        Err(error) => panic!("{:?} cannot be run: {error}", command.get_program()),
    }
}

#[test]
fn each_alarm_fires_when_it_should_and_only_then() {
    let tested = text("grafana/alarms_test.yaml");
    for rule in documents("grafana/alarms.yaml")[0]["groups"][0]["rules"]
        .as_array()
        .expect("rules")
    {
        let name = rule["alert"].as_str().expect("a name");
        assert!(
            tested.contains(&format!("alertname: {name}\n")),
            "{name} has no test"
        );
    }
    let mut command = Command::new("promtool");
    let Some(output) = output_of(
        command
            .args(["test", "rules"])
            .arg(deploy("grafana/alarms_test.yaml")),
    ) else {
        return;
    };
    assert!(output.status.success(), "{}", said(&output));
}

/// The suite `sdk` tests the chart with Helm.
#[test]
fn the_chart_has_the_version_of_the_binary_and_the_same_alarms() {
    let chart = documents("helm/callboard/Chart.yaml").remove(0);
    assert_eq!(chart["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(chart["appVersion"], env!("CARGO_PKG_VERSION"));
    assert_eq!(
        text("helm/callboard/alarms.yaml"),
        text("grafana/alarms.yaml")
    );
}

#[test]
fn the_sample_resources_load_without_a_warning() {
    let home = tempfile::tempdir().expect("a folder");
    let data = home.path().join("data");
    let check = |directory: &Path| {
        let words = [
            "run".to_owned(),
            format!("--resources-path={}", directory.display()),
            format!("--data-dir={DATA}"),
        ];
        Start {
            words: words.into(),
            environment: Vec::new(),
        }
        .check(home.path())
    };
    let output = check(&deploy("resources"));
    assert!(output.status.success(), "{}", said(&output));
    // A resource that is ignored is named in the log.
    assert_eq!(said(&output), "ok\n");
    assert!(!data.exists(), "a check leaves a folder behind");
    let broken = home.path().join("broken");
    std::fs::create_dir(&broken).expect("make a folder");
    std::fs::write(broken.join("one.yaml"), "kind: Component\nmetadata: [")
        .expect("write a resource");
    assert_ne!(
        said(&check(&broken)),
        "ok\n",
        "a broken resource is passed over in silence"
    );
}
