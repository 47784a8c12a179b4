//! Linux. Most facts come from the files of `proc(5)`.

mod memory;
mod sock_diag;

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::time::Duration;

use procfs::net::{TcpState, UdpState};
use procfs::process::{FDTarget, Process, StatM};
use procfs::{CpuInfo, Current};
use rustix::process::{Pid, PidfdFlags, Signal};
use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec,
};
use tokio::io::unix::AsyncFd;

use crate::types::{ProcessInfo, ProcessState, SocketEntry, SocketProtocol, ThreadUsage};
pub use memory::{machine_memory, memory_limit, memory_pools};
pub(crate) use sock_diag::query_connection_user;

/// Reads the time since the start of the machine, including the time in which it was suspended. It
/// never goes back, and is the same in all processes. Leases must use this clock.
#[inline]
pub fn time_since_boot() -> Duration {
    read_clock(ClockId::Boottime)
}

/// Reads the clock of [`std::time::Instant`]. It runs with [`time_since_boot`], but stands still
/// while the machine is suspended.
#[inline]
pub fn time_awake() -> Duration {
    read_clock(ClockId::Monotonic)
}

#[inline]
fn read_clock(clock: ClockId) -> Duration {
    let Timespec { tv_sec, tv_nsec } = rustix::time::clock_gettime(clock);
    Duration::new(tv_sec as u64, tv_nsec as u32)
}

/// Returns a UUID that changes with each start of the machine, if the system has one.
pub fn boot_id() -> Option<String> {
    procfs::sys::kernel::random::boot_id().ok()
}

/// Returns the name of the CPU, if the system reports one.
pub fn cpu_model() -> Option<String> {
    Some(CpuInfo::current().ok()?.model_name(0)?.to_owned())
}

/// Names the network namespace of this process, if the system has such namespaces.
pub fn network_namespace() -> Option<String> {
    let link = std::fs::read_link("/proc/self/ns/net").ok()?;
    Some(link.display().to_string())
}

/// Returns the most files that a process can open, if that may be less than its hard limit.
pub fn max_open_files() -> Option<u64> {
    None
}

/// Returns a path to the running program that works even after an upgrade has replaced its file.
pub fn this_binary() -> PathBuf {
    PathBuf::from("/proc/self/exe")
}

/// Returns the path of an open file, without symbolic links.
///
/// # Errors
///
/// The system does not report the path.
pub fn path_of_descriptor(file: BorrowedFd<'_>) -> io::Result<PathBuf> {
    std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// Adds `niceness` to that of the calling thread, and of the processes that it starts. Best effort.
pub fn lower_thread_priority(niceness: i32) {
    let _ = rustix::process::nice(niceness);
}

/// Asks the system to kill this process first if it runs out of memory. Best effort.
pub fn prefer_oom_kill() {
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
}

/// Ends this process when its parent ends. On Linux, that is the thread that has started it.
///
/// # Errors
///
/// The system refuses.
pub fn exit_with_parent() -> io::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL)).map_err(io::Error::from)
}

/// Opens a descriptor that becomes readable when a process exits. Returns `None` if the system has
/// none, like old kernels and some sandboxes. The caller must then poll.
pub fn exit_descriptor(pid: Pid) -> Option<OwnedFd> {
    rustix::process::pidfd_open(pid, PidfdFlags::empty()).ok()
}

/// Lists the ids of all processes that this one can see.
pub fn process_ids() -> Vec<u32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

/// Describes a process. Returns `None` if there is none with this id.
pub fn process_info(pid: u32) -> Option<ProcessInfo> {
    let stat = open_process(pid)?.stat().ok()?;
    let state = match stat.state {
        'T' | 't' => ProcessState::Stopped,
        'Z' | 'X' | 'x' => ProcessState::Exited,
        _ => ProcessState::Running,
    };

    Some(ProcessInfo {
        pid,
        parent: stat.ppid.cast_unsigned(),
        group: stat.pgrp,
        state,
        start_ticks: stat.starttime,
    })
}

/// Returns the [`time_since_boot`] at which a process has started, rounded down. Returns `None` if
/// the system cannot tell.
pub fn start_since_boot(process: &ProcessInfo) -> Option<Duration> {
    Some(ticks_to_duration(process.start_ticks))
}

/// Returns the command line of a process. It is empty if the process has ended.
pub fn arguments(pid: u32) -> Vec<String> {
    // procfs fails if an argument is not UTF-8.
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&line)
        .split_terminator('\0')
        .map(str::to_owned)
        .collect()
}

/// Returns where the standard output of a process goes, if the system reports that.
pub fn output_path(pid: u32) -> Option<PathBuf> {
    std::fs::read_link(format!("/proc/{pid}/fd/1")).ok()
}

/// Returns the CPU time of a process in user and kernel mode, to within 10 ms. Returns `None` if
/// there is no such process.
pub fn cpu_time(pid: u32) -> Option<Duration> {
    let stat = open_process(pid)?.stat().ok()?;
    Some(ticks_to_duration(stat.utime + stat.stime))
}

/// Returns the precise CPU usage of each thread of a process. The list is empty if the system does
/// not report it.
pub fn thread_usage(pid: u32) -> Vec<ThreadUsage> {
    let tasks = open_process(pid).and_then(|process| process.tasks().ok());
    tasks
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|task| {
            let counters = task.schedstat().ok()?;
            Some(ThreadUsage {
                id: task.tid.cast_unsigned(),
                time: Duration::from_nanos(counters.sum_exec_runtime),
                switches: counters.pcount,
            })
        })
        .collect()
}

/// Returns the resident memory of a process in bytes, or `None` if it has ended.
pub fn resident_memory(pid: u32) -> Option<u64> {
    Some(memory_pages(pid)?.resident * procfs::page_size())
}

/// Returns [`resident_memory`] without the pages of files, such as the program's own code.
pub fn private_memory(pid: u32) -> Option<u64> {
    let pages = memory_pages(pid)?;
    Some(pages.resident.saturating_sub(pages.shared) * procfs::page_size())
}

fn memory_pages(pid: u32) -> Option<StatM> {
    // A process that has exited reports only zeros.
    let pages = open_process(pid)?.statm().ok()?;
    (pages.size > 0).then_some(pages)
}

fn open_process(pid: u32) -> Option<Process> {
    Process::new(pid.try_into().ok()?).ok()
}

fn ticks_to_duration(ticks: u64) -> Duration {
    Duration::from_millis(ticks.saturating_mul(1_000) / procfs::ticks_per_second())
}

/// Checks a TCP address before it is bound with `SO_REUSEADDR`, where the bind itself does not.
///
/// # Errors
///
/// [`io::ErrorKind::AddrInUse`], if another listener would lose connections to the new one.
pub fn check_port_is_free(_address: SocketAddr) -> io::Result<()> {
    Ok(())
}

/// Lists the open sockets, each with its inode as the key.
pub(crate) fn sockets(protocol: SocketProtocol) -> Vec<(u64, SocketEntry)> {
    let mut sockets = Vec::new();
    match protocol {
        SocketProtocol::Tcp => {
            let tables = [procfs::net::tcp(), procfs::net::tcp6()];
            sockets.extend(tables.into_iter().flatten().flatten().map(|row| {
                let remote = (row.state != TcpState::Listen).then_some(row.remote_address);
                let entry = SocketEntry::new(row.local_address, remote, row.uid);
                (row.inode, entry)
            }));
        }
        SocketProtocol::Udp => {
            let tables = [procfs::net::udp(), procfs::net::udp6()];
            sockets.extend(tables.into_iter().flatten().flatten().map(|row| {
                let remote = (row.state == UdpState::Established).then_some(row.remote_address);
                let entry = SocketEntry::new(row.local_address, remote, row.uid);
                (row.inode, entry)
            }));
        }
    }

    // A closed socket has no inode, and the kernel shows it as root's.
    sockets.retain(|(inode, _)| *inode != 0);
    sockets
}

/// Returns the keys under which [`sockets`] lists the sockets of a process.
pub(crate) fn socket_keys(pid: u32) -> Vec<u64> {
    let descriptors = open_process(pid).and_then(|process| process.fd().ok());
    let mut inodes = Vec::new();
    for descriptor in descriptors.into_iter().flatten().flatten() {
        if let FDTarget::Socket(inode) = descriptor.target {
            inodes.push(inode);
        }
    }
    inodes
}

/// A timer with the resolution of the kernel. Those of tokio have one of a millisecond.
#[derive(Debug)]
pub struct PreciseTimer(AsyncFd<OwnedFd>);

impl PreciseTimer {
    /// Creates a timer in the current runtime.
    ///
    /// # Errors
    ///
    /// The process has too many open files.
    pub fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = rustix::time::timerfd_create(TimerfdClockId::Monotonic, flags)?;
        // Deprecated in favour of an unsafe function. It is sound here, because the value owns the
        // descriptor.
        #[allow(deprecated)]
        AsyncFd::new(timer).map(Self)
    }

    /// Waits for `time`, which must not be zero.
    ///
    /// # Errors
    ///
    /// `time` is too long, or the runtime is shutting down.
    pub async fn wait(&self, time: Duration) -> io::Result<()> {
        let once = Itimerspec {
            it_interval: Timespec::default(),
            it_value: time.try_into().map_err(io::Error::other)?,
        };
        rustix::time::timerfd_settime(self.0.get_ref(), TimerfdTimerFlags::empty(), &once)?;

        loop {
            let mut ready = self.0.readable().await?;
            let mut fired = [0; 8];
            if let Ok(result) = ready.try_io(|fd| Ok(rustix::io::read(fd.get_ref(), &mut fired)?)) {
                return result.map(drop);
            }
        }
    }
}
