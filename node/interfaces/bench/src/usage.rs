//! Reads the resource usage of processes from `/proc`: CPU time, context switches and memory.
//!
//! The kernel counts the time of each thread in nanoseconds (`schedstat`). The sum for a process
//! (`stat`) has only hundredths of a second, which is too coarse for an idle node. A thread that
//! ends in a measurement is not counted.

use std::collections::BTreeMap;
use std::time::Duration;

/// The CPU usage of one or more threads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CpuUsage {
    pub time: Duration,
    /// The number of times that a thread was scheduled on a core.
    pub switches: u64,
}

/// The usage of each thread since its start, by its id.
type UsageByThread = BTreeMap<u32, CpuUsage>;

/// Runs `work`, and returns its result with the CPU usage of `processes` in that time. The usage is
/// `None` if it cannot be read.
pub async fn during<T>(processes: &[u32], work: impl Future<Output = T>) -> (T, Option<CpuUsage>) {
    let before = read_thread_usage(processes);
    let result = work.await;
    let after = read_thread_usage(processes);

    let usage = match (before, after) {
        (Some(before), Some(after)) => Some(difference(&before, &after)),
        (None, _) | (_, None) => None,
    };
    (result, usage)
}

/// Returns the total resident memory of the processes in bytes, or `None` if it cannot be read.
pub fn resident_memory(processes: &[u32]) -> Option<u64> {
    let read_rss = |process: &u32| {
        let status = std::fs::read_to_string(format!("/proc/{process}/status")).ok()?;
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:"))?;
        let kibibytes = line.split_whitespace().next()?.parse::<u64>().ok()?;
        Some(kibibytes << 10)
    };
    processes.iter().map(read_rss).sum()
}

/// Returns the ids of a process's children.
pub fn children(parent: u32) -> Vec<u32> {
    parents()
        .filter(|(_, parent_id)| *parent_id == parent)
        .map(|(id, _)| id)
        .collect()
}

/// Lists the id of every process together with the id of its parent.
pub fn parents() -> impl Iterator<Item = (u32, u32)> {
    let read_parent = |id: u32| -> Option<u32> {
        let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
        // The command name is in parentheses and may itself contain spaces or parentheses.
        let (_, after_name) = stat.rsplit_once(')')?;
        after_name.split_whitespace().nth(1)?.parse().ok()
    };

    ids_in("/proc")
        .into_iter()
        .filter_map(move |id| Some((id, read_parent(id)?)))
}

fn read_thread_usage(processes: &[u32]) -> Option<UsageByThread> {
    let mut usage = UsageByThread::new();
    for process in processes {
        let directory = format!("/proc/{process}/task");
        let read_thread = |id: u32| {
            let schedstat = std::fs::read_to_string(format!("{directory}/{id}/schedstat")).ok()?;
            Some((id, parse_schedstat(&schedstat)?))
        };

        let threads: Vec<_> = ids_in(&directory)
            .into_iter()
            .filter_map(read_thread)
            .collect();
        if threads.is_empty() {
            return None;
        }
        usage.extend(threads);
    }
    Some(usage)
}

fn ids_in(directory: &str) -> Vec<u32> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

/// Parses a `schedstat` file: the time on a core, the time spent waiting for one, and the number of
/// times scheduled.
fn parse_schedstat(schedstat: &str) -> Option<CpuUsage> {
    let mut fields = schedstat.split_whitespace();
    let time = Duration::from_nanos(fields.next()?.parse().ok()?);
    Some(CpuUsage {
        time,
        switches: fields.nth(1)?.parse().ok()?,
    })
}

fn difference(before: &UsageByThread, after: &UsageByThread) -> CpuUsage {
    let mut sum = CpuUsage::default();
    for (id, after) in after {
        let before = before.get(id).copied().unwrap_or_default();
        sum.time += after.time.saturating_sub(before.time);
        sum.switches += after.switches.saturating_sub(before.switches);
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_has_ended_does_not_reduce_the_sum() {
        let of = |threads: [(u32, &str); 2]| {
            threads
                .map(|(id, text)| (id, parse_schedstat(text).unwrap()))
                .into()
        };
        let (before, after) = (
            of([(1, "100 7 2\n"), (2, "9000 7 90\n")]),
            of([(1, "150 8 3\n"), (3, "20 9 4\n")]),
        );
        assert_eq!(
            difference(&before, &after),
            CpuUsage {
                time: Duration::from_nanos(70),
                switches: 5
            }
        );
    }

    #[test]
    fn only_a_running_process_has_a_usage() {
        let own = [std::process::id()];
        assert!(read_thread_usage(&own).is_some() && resident_memory(&own) > Some(0));
        assert!(read_thread_usage(&[u32::MAX]).is_none() && resident_memory(&[u32::MAX]).is_none());
    }
}
