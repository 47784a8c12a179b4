//! macOS. `linux.rs` documents each function; this file says only what differs.
//!
//! Sources: the manual pages `clock_gettime(3)`, `fcntl(2)` and `sysctl(3)` of macOS.

#![allow(missing_docs, clippy::missing_errors_doc)]

use std::ffi::OsString;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::parent_id;
use std::path::PathBuf;
use std::time::Duration;

use libproc::pid_rusage::{RUsageInfoV2, pidrusage};
use libproc::proc_pid::kproc_info_raw;
use libproc::processes::{ProcFilter, pids_by_type};
use netstat2::{AddressFamilyFlags, ProtocolFlags, ProtocolSocketInfo, TcpState};
use nix::libc;
use nix::time::ClockId;
use rustix::process::Pid;
use sysctl::{Ctl, Sysctl};
use sysinfo::{ProcessRefreshKind, ProcessesToUpdate, System, UpdateKind};

use crate::types::{
    MemoryPool, ProcessInfo, ProcessState, SocketEntry, SocketProtocol, ThreadUsage,
};

const _: &str = env!(
    "CXXFLAGS_aarch64_apple_darwin",
    "build inside the repository: without its .cargo/config.toml, RocksDB's syncs are not durable"
);

/// How often a process checks whether its parent has ended.
const PARENT_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum time to connect to a port of this machine.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);

/// `CLOCK_MONOTONIC` counts sleep, too, but NTP adjusts its rate. It would drift from
/// [`time_awake`], and an owner would take the difference for a sleep.
pub fn time_since_boot() -> Duration {
    read_clock(libc::CLOCK_MONOTONIC_RAW)
}

pub fn time_awake() -> Duration {
    read_clock(libc::CLOCK_UPTIME_RAW)
}

fn read_clock(clock: libc::clockid_t) -> Duration {
    let time = ClockId::from_raw(clock).now();
    time.expect("macOS has this clock since 10.12").into()
}

pub fn boot_id() -> Option<String> {
    read_sysctl("kern.bootsessionuuid")
}

pub fn cpu_model() -> Option<String> {
    read_sysctl("machdep.cpu.brand_string")
}

pub fn network_namespace() -> Option<String> {
    None
}

/// The hard limit is usually infinite, but the kernel has a limit of its own.
pub fn max_open_files() -> Option<u64> {
    read_sysctl("kern.maxfilesperproc")?.parse().ok()
}

fn read_sysctl(name: &str) -> Option<String> {
    Ctl::new(name).ok()?.value_string().ok()
}

pub fn machine_memory() -> u64 {
    let bytes = read_sysctl("hw.memsize").and_then(|bytes| bytes.parse().ok());
    bytes.expect("every macOS reports its memory")
}

pub fn memory_limit() -> u64 {
    machine_memory()
}

pub fn memory_pools() -> Vec<MemoryPool> {
    let Ok(mut system) = System::new() else {
        return Vec::new();
    };

    system.refresh_memory();
    vec![MemoryPool {
        available: system.available_memory(),
        total: system.total_memory(),
    }]
}

/// After an upgrade, this is the new program.
pub fn this_binary() -> PathBuf {
    std::env::current_exe().unwrap_or_else(|_| PathBuf::from("callboard"))
}

pub fn path_of_descriptor(file: BorrowedFd<'_>) -> io::Result<PathBuf> {
    let path = rustix::fs::getpath(file)?;
    Ok(OsString::from_vec(path.into_bytes()).into())
}

/// Does nothing, because `nice` would slow down the whole process.
pub fn lower_thread_priority(_niceness: i32) {}

pub fn prefer_oom_kill() {}

/// A thread polls for it.
pub fn exit_with_parent() -> io::Result<()> {
    let parent = parent_id();
    let watch = move || {
        while parent_id() == parent {
            std::thread::sleep(PARENT_CHECK_INTERVAL);
        }
        std::process::exit(1);
    };
    std::thread::Builder::new().spawn(watch).map(drop)
}

pub fn exit_descriptor(_pid: Pid) -> Option<OwnedFd> {
    None
}

pub fn process_ids() -> Vec<u32> {
    pids_by_type(ProcFilter::All).unwrap_or_default()
}

/// The start time is that of the wall clock, in microseconds.
pub fn process_info(pid: u32) -> Option<ProcessInfo> {
    let info = kproc_info_raw(pid.try_into().ok()?).ok()?;
    let state = match u32::try_from(info.kp_proc.p_stat) {
        Ok(libc::SSTOP) => ProcessState::Stopped,
        Ok(libc::SZOMB) => ProcessState::Exited,
        _ => ProcessState::Running,
    };
    let started = info.kp_proc.p_un;

    Some(ProcessInfo {
        pid,
        parent: info.kp_eproc.e_ppid.cast_unsigned(),
        group: info.kp_eproc.e_pgid,
        state,
        start_ticks: (started.tv_sec * 1_000_000 + i64::from(started.tv_usec)).cast_unsigned(),
    })
}

/// Unknown, because the wall clock may have been set since the process has started.
pub fn start_since_boot(_process: &ProcessInfo) -> Option<Duration> {
    None
}

pub fn arguments(pid: u32) -> Vec<String> {
    let details = ProcessRefreshKind::nothing().with_cmd(UpdateKind::Always);
    let arguments = inspect(pid, details, |process| process.cmd().to_vec());
    arguments
        .iter()
        .flatten()
        .map(|argument| argument.to_string_lossy().into_owned())
        .collect()
}

pub fn output_path(_pid: u32) -> Option<PathBuf> {
    None
}

pub fn cpu_time(pid: u32) -> Option<Duration> {
    let details = ProcessRefreshKind::nothing().with_cpu();
    inspect(pid, details, sysinfo::Process::accumulated_cpu_time).map(Duration::from_millis)
}

pub fn thread_usage(_pid: u32) -> Vec<ThreadUsage> {
    Vec::new()
}

pub fn resident_memory(pid: u32) -> Option<u64> {
    Some(read_usage(pid)?.ri_resident_size)
}

/// The physical footprint, which also counts pages that the system has compressed.
pub fn private_memory(pid: u32) -> Option<u64> {
    Some(read_usage(pid)?.ri_phys_footprint)
}

fn read_usage(pid: u32) -> Option<RUsageInfoV2> {
    let usage: RUsageInfoV2 = pidrusage(pid.try_into().ok()?).ok()?;
    (usage.ri_proc_exit_abstime == 0).then_some(usage)
}

fn inspect<T>(
    pid: u32,
    details: ProcessRefreshKind,
    read: impl FnOnce(&sysinfo::Process) -> T,
) -> Option<T> {
    let pid = sysinfo::Pid::from_u32(pid);
    let mut system = System::new().ok()?;
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), true, details);
    system.process(pid).map(read)
}

/// Here a listener on one address and one on all addresses can share a port. A connection to the
/// unspecified address reaches the loopback one.
pub fn check_port_is_free(address: SocketAddr) -> io::Result<()> {
    if address.port() != 0 && TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok() {
        Err(io::ErrorKind::AddrInUse.into())
    } else {
        Ok(())
    }
}

/// Lists each socket once for each process that holds it, with that process as the key. Only root
/// sees the sockets of other users.
pub(crate) fn sockets(protocol: SocketProtocol) -> Vec<(u64, SocketEntry)> {
    let families = AddressFamilyFlags::IPV4 | AddressFamilyFlags::IPV6;
    let protocols = match protocol {
        SocketProtocol::Tcp => ProtocolFlags::TCP,
        SocketProtocol::Udp => ProtocolFlags::UDP,
    };

    let sockets = netstat2::iterate_sockets_info(families, protocols);
    sockets
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|socket| {
            let pid = *socket.associated_pids.first()?;
            let process = kproc_info_raw(pid.try_into().ok()?).ok()?;
            let local = SocketAddr::new(socket.local_addr(), socket.local_port());
            let remote = match socket.protocol_socket_info {
                ProtocolSocketInfo::Tcp(tcp) if tcp.state != TcpState::Listen => {
                    Some(SocketAddr::new(tcp.remote_addr, tcp.remote_port))
                }
                ProtocolSocketInfo::Tcp(_) | ProtocolSocketInfo::Udp(_) => None,
            };

            let entry = SocketEntry::new(local, remote, process.kp_eproc.e_ucred.cr_uid);
            Some((u64::from(pid), entry))
        })
        .collect()
}

/// macOS has no query for one socket.
pub(crate) fn query_connection_user(_local: SocketAddr, _remote: SocketAddr) -> Option<u32> {
    None
}

pub(crate) fn socket_keys(pid: u32) -> Vec<u64> {
    vec![u64::from(pid)]
}

pub use SleepingThread as PreciseTimer;

/// A timer that sleeps on a blocking thread.
#[derive(Debug)]
pub struct SleepingThread(());

impl SleepingThread {
    pub fn new() -> io::Result<Self> {
        Ok(Self(()))
    }

    pub async fn wait(&self, time: Duration) -> io::Result<()> {
        Ok(tokio::task::spawn_blocking(move || std::thread::sleep(time)).await?)
    }
}
