//! The daily work on an app: `callboard new`, `test` and `reset`, a debugger, and hints about
//! invalid requests.

mod clock;
mod debugger;
mod hints;
mod projects;
mod test_runs;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use callboard_tests::binary;
use callboard_tests::http::{TestRequest, request};
use callboard_tests::node::set_home;
use callboard_tests::process::Process;
use callboard_tests::wait::{TIMEOUT, eventually};
use rustix::process::Signal;
use tempfile::TempDir;

/// Stands in for a user's tests: prints its variables, and runs until it is signalled.
const WAITING_TESTS: &str =
    "env | sed -nE 's/^(APP|DAPR|CALLBOARD)_/ENV &/p'; echo TESTS RUN; exec sleep 600";

/// A directory that is both a user's home and project.
struct UserProject {
    directory: TempDir,
    started: AtomicUsize,
}

impl UserProject {
    fn new() -> Self {
        Self {
            directory: tempfile::tempdir().expect("a folder"),
            started: AtomicUsize::new(0),
        }
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    fn write(&self, name: &str, text: &str) {
        let file = self.path().join(name);
        std::fs::create_dir_all(file.parent().expect("a folder")).expect("make a folder");
        std::fs::write(file, text).expect("write a file");
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(binary::callboard());
        set_home(&mut command, self.path());
        command.args(args).current_dir(self.path());
        command
    }

    fn spawn(&self, command: &mut Command) -> Process {
        let number = self.started.fetch_add(1, Ordering::Relaxed);
        Process::start(command, &self.path().join(format!("{number}.log")))
    }

    /// Runs a command to its end, checks its exit code, and returns its output.
    async fn finish(&self, command: &mut Command, code: i32) -> String {
        let mut process = self.spawn(command);
        let status = process.wait_exit(TIMEOUT).await;
        assert_eq!(status.code(), Some(code), "{command:?}: {}", process.log());
        process.log()
    }

    async fn run(&self, args: &[&str], code: i32) -> String {
        self.finish(&mut self.command(args), code).await
    }

    /// Starts `callboard test` with these flags, and waits until it has started the tests.
    async fn start_tests(&self, flags: &[&str]) -> RunningTests {
        self.start_tests_in(self.path(), flags).await
    }

    async fn start_tests_in(&self, directory: &Path, flags: &[&str]) -> RunningTests {
        let args = [&["test"], flags, &["--", "sh", "-c", WAITING_TESTS]].concat();
        let mut process = self.spawn(self.command(&args).current_dir(directory));
        wait_for_output(&mut process, "TESTS RUN").await;

        let log = process.log();
        let variables = log
            .lines()
            .filter_map(|line| line.strip_prefix("ENV ")?.split_once('='))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        RunningTests { process, variables }
    }
}

/// A `callboard test` whose tests are running.
struct RunningTests {
    process: Process,
    /// The environment of the tests.
    variables: BTreeMap<String, String>,
}

impl RunningTests {
    fn address(&self, port_variable: &str) -> SocketAddr {
        let port = self.variables[port_variable].parse().expect("a port");
        (Ipv4Addr::LOCALHOST, port).into()
    }

    fn request(&self, method: &str, path: &str) -> TestRequest {
        request(self.address("DAPR_HTTP_PORT"), method, path)
    }

    /// Ends the run as a CI system does at its time limit.
    async fn terminate(mut self) {
        self.process.signal(Signal::TERM);
        let status = self.process.wait_exit(TIMEOUT).await;
        assert_eq!(status.code(), Some(130), "{}", self.process.log());
    }
}

async fn wait_for_output(process: &mut Process, text: &str) {
    eventually(TIMEOUT, text, async || {
        assert!(process.is_running(), "it has ended: {}", process.log());
        process.log().contains(text).then_some(())
    })
    .await;
}

#[track_caller]
fn assert_contains(output: &str, text: &str) {
    assert!(output.contains(text), "{text:?} is not in: {output}");
}
