//! The child process in which scripts run: this binary with the argument [`SUBCOMMAND`], and a socket as its input.
//!
//! The kernel kills it when the thread that has started it ends, so it does not outlive a crash of the node.

use std::cell::RefCell;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use callboard_base::clock;
use callboard_ingress_script::{RemoteRealm, serve_realms};
use callboard_sidecar::os::app_process::this_binary;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};

/// The first argument of a process for scripts.
pub const SUBCOMMAND: &str = "__scripts";
/// Bytes that a process with an unused realm does not share with others.
pub(super) const FRESH_BYTES: u64 = 2 << 20;
/// How often the node looks at a process that computes.
pub(super) const CHECK_EVERY: Duration = Duration::from_millis(10);
/// The longest time for the start of a process, or for its next realm.
const READY_WITHIN: Duration = Duration::from_secs(10);
/// The process gets only these variables. Others may hold tokens.
const INHERITED: [&str; 3] = ["TZ", "TZDIR", "LD_LIBRARY_PATH"];

/// The life of the child process.
pub fn main() -> ExitCode {
    // If the machine has no memory left, the kernel should end a script and not the node. Scripts also run without this.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    let serve = || {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        serve_realms(UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?))
    };
    serve().map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// The node's handle of the process. Dropping it kills the process.
pub(super) struct ScriptProcess {
    child: RefCell<Child>,
    socket: UnixStream,
    /// What [`resident`](Self::resident) was with the first realm.
    at_start: u64,
}

impl ScriptProcess {
    /// Starts a process with the priority of this thread, and waits for its first realm.
    pub fn start() -> io::Result<Self> {
        let (socket, other_end) = UnixStream::pair()?;
        socket.set_read_timeout(Some(CHECK_EVERY))?;
        socket.set_write_timeout(Some(CHECK_EVERY))?;
        let child = Command::new(this_binary())
            .arg0("callboard")
            .arg(SUBCOMMAND)
            .env_clear()
            .envs(INHERITED.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))))
            .stdin(OwnedFd::from(other_end))
            .stdout(Stdio::null())
            // After Ctrl-C, the node still finishes its requests.
            .process_group(0)
            .spawn()?;
        let mut process = Self { child: RefCell::new(child), socket, at_start: 0 };
        process.renew()?;
        process.at_start = process.resident()?;
        Ok(process)
    }

    /// Replaces the realm with an unused one.
    pub fn renew(&self) -> io::Result<()> {
        let deadline = clock::runtime() + READY_WITHIN;
        self.realm(&|| clock::runtime() >= deadline).renew()
    }

    /// The current realm. While the node uses it, it asks `must_end` for each message, and after [`CHECK_EVERY`].
    pub fn realm<'a>(&'a self, must_end: &'a dyn Fn() -> bool) -> RemoteRealm<impl Read + Write + 'a> {
        RemoteRealm::new(SupervisedSocket { socket: &self.socket, must_end })
    }

    /// The bytes that the process needs now.
    pub fn memory(&self) -> io::Result<u64> {
        Ok(FRESH_BYTES + self.resident()?.saturating_sub(self.at_start))
    }

    /// Bytes, without the pages of files if the kernel tells them apart. See `proc_pid_status(5)`.
    fn resident(&self) -> io::Result<u64> {
        let mut status = String::with_capacity(4 << 10);
        std::fs::File::open(format!("/proc/{}/status", self.child.borrow().id()))?.read_to_string(&mut status)?;
        let field = |name: &str| status.split_once(name)?.1.split_whitespace().next()?.parse::<u64>().ok();
        let kibibytes = field("RssAnon:").or_else(|| field("VmRSS:")).ok_or(io::ErrorKind::NotFound)?;
        Ok(kibibytes << 10)
    }

    pub fn is_running(&self) -> bool {
        matches!(self.child.borrow_mut().try_wait(), Ok(None))
    }

    /// Keeps the process off the processors while `wait` runs.
    pub fn paused<T>(&self, wait: impl FnOnce() -> T) -> T {
        let pid = Pid::from_child(&self.child.borrow());
        // If the process has ended, the next read fails.
        let _ = kill_process(pid, Signal::STOP);
        let result = wait();
        let _ = kill_process(pid, Signal::CONT);
        result
    }

    /// Returns when the process has ended.
    pub fn kill(&self) {
        let mut child = self.child.borrow_mut();
        // An error means that it has ended before.
        let _ = child.kill().and_then(|()| child.wait());
    }
}

impl Drop for ScriptProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A socket that fails as soon as `must_end` says so.
struct SupervisedSocket<'a> {
    socket: &'a UnixStream,
    must_end: &'a dyn Fn() -> bool,
}

impl SupervisedSocket<'_> {
    fn transfer(&self, mut attempt: impl FnMut(&UnixStream) -> io::Result<usize>) -> io::Result<usize> {
        while !(self.must_end)() {
            match attempt(self.socket) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return result,
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

impl Read for SupervisedSocket<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.transfer(|mut socket| socket.read(buf))
    }
}

impl Write for SupervisedSocket<'_> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.transfer(|mut socket| socket.write(buf))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
