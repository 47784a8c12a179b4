//! Child processes of tests. Each runs in its own process group, writes its output to a file, and
//! is killed when its handle is dropped. `reaper` kills it if the test program itself is killed.
//!
//! The functions at the end read a process's memory, descriptors and threads, so that tests can
//! detect leaks.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};

use crate::logs::LogLink;
use crate::reaper;
use crate::wait::eventually;

/// The number of bytes from the end of a log that a failed test prints.
const LOG_TAIL_BYTES: usize = 12_000;

/// A handle to a child process. Dropping it kills the child's process group.
pub struct Process {
    child: Child,
    /// The id of the child, which is also that of its process group.
    group: u32,
    log_path: PathBuf,
    _log_link: Option<LogLink>,
    exit_status: Option<ExitStatus>,
    detached: bool,
}

impl Process {
    /// Starts `command` with stdout and stderr appended to `log`, stdin empty.
    pub fn start(command: &mut Command, log: &Path) -> Self {
        let stdout = File::options()
            .create(true)
            .append(true)
            .open(log)
            .expect("open the log file");
        let stderr = stdout.try_clone().expect("share the log file");

        let child = command
            .stdin(Stdio::null())
            .stdout(Stdio::from(stdout))
            .stderr(Stdio::from(stderr))
            .process_group(0)
            .spawn()
            .unwrap_or_else(|error| panic!("start {:?}: {error}", command.get_program()));
        let group = child.id();
        reaper::add(group);

        Self {
            child,
            group,
            log_path: log.to_owned(),
            _log_link: LogLink::link(log),
            exit_status: None,
            detached: false,
        }
    }

    pub fn id(&self) -> u32 {
        self.group
    }

    /// Returns everything that the process has printed.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log_path).unwrap_or_default()).into_owned()
    }

    /// Returns the exit status, or `None` if the process is still running.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        if self.exit_status.is_none() {
            self.exit_status = self
                .child
                .try_wait()
                .expect("ask for the end of an own child");
            if self.exit_status.is_some() {
                reaper::remove(self.group);
            }
        }
        self.exit_status
    }

    pub fn is_running(&mut self) -> bool {
        self.exit_status().is_none()
    }

    /// Waits up to `timeout` for the process to exit.
    pub async fn wait_exit(&mut self, timeout: Duration) -> ExitStatus {
        eventually(timeout, "the process ends", async || self.exit_status()).await
    }

    /// Sends a signal to the process itself.
    pub fn signal(&self, signal: Signal) {
        rustix::process::kill_process(pid(self.group), signal).expect("signal an own child");
    }

    /// Sends SIGSTOP and waits until all threads have stopped. They keep running for a moment after
    /// the signal is sent.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        let stopped = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        retry_on_intr(|| waitid(WaitId::Pid(pid(self.group)), stopped))
            .expect("wait for an own child");
    }

    /// Leaves the process running: neither this handle nor the end of this program ends it.
    pub fn detach(mut self) {
        reaper::remove(self.group);
        self.detached = true;
    }

    /// Kills the whole process group and reaps the child before it returns.
    pub fn kill(&mut self) {
        // Only a child that has not been reaped is signalled, because afterwards the system may
        // give its id to a different process.
        if self.exit_status().is_none() {
            let _ = rustix::process::kill_process_group(pid(self.group), Signal::KILL);
            self.exit_status = self.child.wait().ok();
            reaper::remove(self.group);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.detached {
            return;
        }

        self.kill();
        if std::thread::panicking() {
            let log = self.log();
            let start = (log.len().saturating_sub(LOG_TAIL_BYTES)..log.len())
                .find(|index| log.is_char_boundary(*index))
                .unwrap_or(0);
            eprintln!(
                "---- end of {} ----\n{}",
                self.log_path.display(),
                &log[start..]
            );
        }
    }
}

fn pid(id: u32) -> Pid {
    Pid::from_raw(id as i32).expect("ids of processes are positive")
}

/// Returns the resident memory of a process, in bytes.
pub fn resident_memory(pid: u32) -> u64 {
    read_status_bytes(pid, "VmRSS:")
}

/// Returns the peak resident memory of a process since [`reset_peak_memory`], in bytes.
pub fn peak_memory(pid: u32) -> u64 {
    read_status_bytes(pid, "VmHWM:")
}

/// Resets the peak of a process to its present memory, and returns that.
pub fn reset_peak_memory(pid: u32) -> u64 {
    // proc_pid_clear_refs(5): 5 resets the peak.
    fs::write(format!("/proc/{pid}/clear_refs"), "5").expect("reset the peak of an own child");
    peak_memory(pid)
}

/// Reads a size from `/proc/<pid>/status` and converts it to bytes.
fn read_status_bytes(pid: u32, name: &str) -> u64 {
    let status =
        fs::read_to_string(format!("/proc/{pid}/status")).expect("read the status of an own child");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .expect("a live process has a size");

    let kib = line
        .trim()
        .trim_end_matches(" kB")
        .parse::<u64>()
        .expect("a size in kB");
    kib * 1024
}

/// Open descriptors of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Descriptors {
    /// The number of sockets, including listening ones.
    pub sockets: usize,
    /// The number of other descriptors, such as store files and pipes.
    pub others: usize,
}

pub fn descriptors(pid: u32) -> Descriptors {
    let directory =
        fs::read_dir(format!("/proc/{pid}/fd")).expect("list descriptors of an own child");
    // A descriptor may be closed while the list is read, so errors are skipped.
    let targets = directory.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    let (sockets, others): (Vec<_>, Vec<_>) =
        targets.partition(|target| target.to_string_lossy().starts_with("socket:"));
    Descriptors {
        sockets: sockets.len(),
        others: others.len(),
    }
}

/// Whether a process has a file under `directory` open. False if the process has ended.
pub fn has_open_file_under(pid: u32, directory: &Path) -> bool {
    let open = fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    open.filter_map(|entry| fs::read_link(entry.path()).ok())
        .any(|target| target.starts_with(directory))
}

/// Returns the number of threads of a process.
pub fn threads(pid: u32) -> usize {
    fs::read_dir(format!("/proc/{pid}/task"))
        .expect("list threads of an own child")
        .count()
}
