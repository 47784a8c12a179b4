//! Detects that the machine, or the container or systemd unit of this process, is short of memory.
//! The node then deactivates long-idle actors as it activates new ones.

use callboard_base::clock;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use callboard_base::tasks::{TaskKind, Tasks};

/// Memory is short when less than the total divided by this is free.
const MIN_FREE_DIVISOR: u64 = 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Tracks whether memory is short. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct MemoryMonitor(Arc<AtomicBool>);

impl MemoryMonitor {
    /// Checks the memory periodically until the tasks stop.
    pub fn watch(tasks: &Tasks) -> Self {
        let monitor = Self::default();
        let watched = monitor.clone();
        let stopping = tasks.clone();

        tasks.spawn(TaskKind::Service, "memory-room", async move {
            loop {
                watched.record(is_short(Path::new("/")));
                tokio::select! {
                    biased;
                    () = stopping.stopping() => return,
                    () = clock::next_beat(CHECK_INTERVAL) => {}
                }
            }
        });
        monitor
    }

    /// Whether less than a 20th of the memory was free at the last check, which is at most a second
    /// old.
    pub fn is_short(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    fn record(&self, is_short: bool) {
        let was_short = self.0.swap(is_short, Ordering::Relaxed);
        if is_short && !was_short {
            tracing::warn!("memory is short: each new actor ends others that have rested for long");
        }
    }
}

/// Returns the maximum memory that this process can get, in bytes.
pub fn memory_size() -> u64 {
    let machine = rustix::system::sysinfo();
    let machine = u64::from(machine.mem_unit).saturating_mul(machine.totalram as u64);
    memory_limits(Path::new("/")).fold(machine, u64::min)
}

/// Returns the memory limits of the control groups. With version 1, a container sees its own group
/// as the root.
fn memory_limits(root: &Path) -> impl Iterator<Item = u64> {
    let groups = control_groups(root)
        .into_iter()
        .filter_map(|group| read_number(&group, "memory.max"));
    groups.chain(read_number(
        root,
        "sys/fs/cgroup/memory/memory.limit_in_bytes",
    ))
}

/// Whether the machine or one of the control groups is short of memory.
///
/// `root` is the directory with `proc` and `sys`. If a file is missing there, memory counts as
/// sufficient.
fn is_short(root: &Path) -> bool {
    let machine = read(root, "proc/meminfo");
    let machine = parse_field(&machine, "MemAvailable:").zip(parse_field(&machine, "MemTotal:"));

    let groups = control_groups(root).into_iter().filter_map(|group| {
        let limit = read_number(&group, "memory.max")?;
        let used = read_number(&group, "memory.current")?;
        // Count the inactive file cache as free, because the kernel can reclaim it.
        let cached = parse_field(&read(&group, "memory.stat"), "inactive_file").unwrap_or_default();
        Some((limit.saturating_sub(used.saturating_sub(cached)), limit))
    });

    machine
        .into_iter()
        .chain(groups)
        .any(|(free, total)| free < total / MIN_FREE_DIVISOR)
}

/// The directories of this process's control group (version 2) and of those above it. Each may have
/// a limit.
fn control_groups(root: &Path) -> Vec<PathBuf> {
    let groups = read(root, "proc/self/cgroup");
    let own_group = Path::new(
        groups
            .lines()
            .find_map(|line| line.strip_prefix("0::/"))
            .unwrap_or_default(),
    );
    own_group
        .ancestors()
        .map(|group| root.join("sys/fs/cgroup").join(group))
        .collect()
}

fn read(directory: &Path, file: &str) -> String {
    std::fs::read_to_string(directory.join(file)).unwrap_or_default()
}

fn read_number(directory: &Path, file: &str) -> Option<u64> {
    read(directory, file).trim().parse().ok()
}

/// The number after `name` at the beginning of a line.
fn parse_field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_short_when_little_of_the_machine_or_of_the_container_is_free() {
        let root = tempfile::tempdir().expect("a folder");
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().expect("a parent")).expect("make a folder");
            std::fs::write(path, text).expect("write a file");
        };
        assert!(!is_short(root.path()), "the system says nothing");
        write(
            "proc/meminfo",
            "MemTotal:  2000 kB\nMemFree: 1 kB\nMemAvailable:  200 kB\n",
        );
        assert!(!is_short(root.path()));
        write("sys/fs/cgroup/memory.max", "max\n");
        write("sys/fs/cgroup/memory.current", "990\n");
        write("sys/fs/cgroup/memory.stat", "anon 900\ninactive_file 90\n");
        assert!(!is_short(root.path()), "the container has no limit");
        write("sys/fs/cgroup/memory.max", "1000\n");
        assert!(
            !is_short(root.path()),
            "a tenth is free, without the files that were read"
        );
        write("sys/fs/cgroup/memory.current", "1090\n");
        assert!(is_short(root.path()));
        write("sys/fs/cgroup/memory.max", "max\n");
        write("sys/fs/cgroup/system.slice/memory.max", "1000\n");
        write("sys/fs/cgroup/system.slice/memory.current", "990\n");
        assert!(!is_short(root.path()), "the process is not in that group");
        write("proc/self/cgroup", "0::/system.slice/callboard.service\n");
        assert!(is_short(root.path()));
        write("sys/fs/cgroup/memory/memory.limit_in_bytes", "500\n");
        assert!(memory_limits(root.path()).eq([1_000, 500]));
        write("proc/self/cgroup", "0::/\n");
        write("proc/meminfo", "MemTotal:  2000 kB\nMemAvailable:  99 kB\n");
        assert!(is_short(root.path()));
    }
}
