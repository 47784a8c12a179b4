//! The system calls that differ between Linux and macOS.
//!
//! `linux.rs` and `macos.rs` define the same functions. The first documents what they do, and the
//! second how macOS differs. The code for macOS passes the type checker, but has never run.
//!
//! | subject | Linux | macOS |
//! |---|---|---|
//! | a clock that counts sleep | `CLOCK_BOOTTIME` | `CLOCK_MONOTONIC_RAW` |
//! | processes | `/proc` | `sysctl` and `libproc` |
//! | sockets | `/proc/net` and `sock_diag` | `libproc`, for the processes of this user |
//! | memory | `/proc/meminfo` and control groups | the statistics of Mach |
//!
//! # Durability
//!
//! On macOS, `fsync` leaves data in the drive's cache, and only `F_FULLFSYNC` makes it durable. The
//! methods `sync_all` and `sync_data` of [`std::fs::File`] use that, so never call `fsync`
//! directly. RocksDB uses it because of a flag in `.cargo/config.toml`, without which this crate
//! does not compile.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
mod socket_table;
mod types;

#[cfg(target_os = "linux")]
use linux as platform;
#[cfg(target_os = "macos")]
use macos as platform;
pub use platform::{
    PreciseTimer, arguments, boot_id, check_port_is_free, cpu_model, cpu_time, exit_descriptor,
    exit_with_parent, lower_thread_priority, machine_memory, max_open_files, memory_limit,
    memory_pools, network_namespace, output_path, path_of_descriptor, prefer_oom_kill,
    private_memory, process_ids, process_info, resident_memory, start_since_boot, this_binary,
    thread_usage, time_awake, time_since_boot,
};
pub use socket_table::{SocketTable, connection_user};
pub use types::{MemoryPool, ProcessInfo, ProcessState, SocketEntry, SocketProtocol, ThreadUsage};

/// Lists the direct children of a process.
pub fn children(parent: u32) -> impl Iterator<Item = u32> {
    processes()
        .filter(move |process| process.parent == parent)
        .map(|process| process.pid)
}

/// Lists all processes that this one can see.
pub fn processes() -> impl Iterator<Item = ProcessInfo> {
    process_ids().into_iter().filter_map(process_info)
}

#[cfg(test)]
mod tests;
