//! Reads the metrics of the nodes before and after a run. They show how many writes share a sync of
//! the log, and how many turns were forwarded to another node. They also show how far the logs of a
//! node have advanced.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::Context;

use crate::http;

/// Counters of one node, or their sums over all measured nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct SummedCounters {
    /// The number of log syncs.
    pub syncs: f64,
    /// The number of log writes.
    pub writes: f64,
    /// The number of turns.
    pub turns: f64,
    /// The number of turns and state calls that were forwarded to another node.
    pub forwarded: f64,
}

const SYNCS: &str = "callboard_log_syncs_total";
const WRITES: &str = "callboard_log_writes_total";
const TURNS: &str = "callboard_turn_seconds_count";
const FORWARDED: &str = "callboard_calls_forwarded_total";
const ENTRIES: &str = "callboard_log_entries_total";
const APPLIED: &str = "callboard_partition_applied_index";

/// Reads the counters of one node. Returns `None` if the endpoint has no such metrics, because it
/// is not a Callboard node.
///
/// # Errors
///
/// The endpoint does not respond.
pub async fn read(metrics: SocketAddr) -> anyhow::Result<Option<SummedCounters>> {
    Ok(parse(&fetch(metrics).await?))
}

/// Fetches the number of entries that a node has written to all its logs.
///
/// # Errors
///
/// The endpoint does not respond, or is not a storage node.
pub async fn log_entries(metrics: SocketAddr) -> anyhow::Result<f64> {
    sum(&fetch(metrics).await?, ENTRIES)
        .with_context(|| format!("metrics at {metrics}: no {ENTRIES}"))
}

/// Fetches the applied index of each replica of a node, by partition number.
///
/// # Errors
///
/// The endpoint does not respond.
pub async fn applied_by_partition(metrics: SocketAddr) -> anyhow::Result<BTreeMap<u32, u64>> {
    Ok(parse_applied(&fetch(metrics).await?))
}

async fn fetch(metrics: SocketAddr) -> anyhow::Result<String> {
    let request = http::request("GET", "/metrics", &metrics.to_string(), &[], b"");
    let (status, body) = http::fetch_once(metrics, &request)
        .await
        .with_context(|| format!("metrics at {metrics}"))?;
    anyhow::ensure!(status == 200, "metrics at {metrics}: status {status}");
    Ok(String::from_utf8_lossy(&body).into_owned())
}

/// Parses the applied index of each partition. Groups that have a name in place of a number are
/// left out.
fn parse_applied(text: &str) -> BTreeMap<u32, u64> {
    let parse_line = |line: &str| {
        let (labels, value) = line.strip_prefix(APPLIED)?.rsplit_once('}')?;
        let (_, after_label) = labels.split_once("partition=\"")?;
        let partition = after_label.split('"').next()?;
        Some((
            partition.parse().ok()?,
            value.trim().parse::<f64>().ok()? as u64,
        ))
    };
    text.lines().filter_map(parse_line).collect()
}

fn parse(text: &str) -> Option<SummedCounters> {
    Some(SummedCounters {
        syncs: sum(text, SYNCS)?,
        writes: sum(text, WRITES)?,
        turns: sum(text, TURNS).unwrap_or(0.0),
        forwarded: sum(text, FORWARDED).unwrap_or(0.0),
    })
}

/// Sums a counter over all its labels. Returns `None` if the text has no such counter.
fn sum(text: &str, name: &str) -> Option<f64> {
    let values = text.lines().filter_map(|line| {
        let rest = line.strip_prefix(name)?;
        let rest = match rest.strip_prefix('{') {
            Some(labelled) => labelled.rsplit_once('}')?.1,
            None => rest.strip_prefix(' ')?,
        };
        rest.split_whitespace().next()?.parse::<f64>().ok()
    });
    values.fold(None, |sum, value| Some(sum.unwrap_or(0.0) + value))
}

impl SummedCounters {
    pub fn since(self, before: Self) -> Self {
        self.zip_with(before, |now, before| now - before)
    }

    pub fn plus(self, other: Self) -> Self {
        self.zip_with(other, |left, other| left + other)
    }

    fn zip_with(self, other: Self, combine: impl Fn(f64, f64) -> f64) -> Self {
        Self {
            syncs: combine(self.syncs, other.syncs),
            writes: combine(self.writes, other.writes),
            turns: combine(self.turns, other.turns),
            forwarded: combine(self.forwarded, other.forwarded),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_summed_over_their_labels() {
        let text = "# HELP callboard_log_syncs_total x\n\
                    callboard_log_syncs_total{group=\"a}b\"} 3\n\
                    callboard_log_syncs_total{group=\"c\"} 4 1700000000\n\
                    callboard_log_syncs_total_bucket 100\n\
                    callboard_log_writes_total 50\n\
                    callboard_turn_seconds_count 9\n\
                    callboard_calls_forwarded_total 6\n";
        assert_eq!(
            parse(text),
            Some(SummedCounters {
                syncs: 7.0,
                writes: 50.0,
                turns: 9.0,
                forwarded: 6.0
            })
        );
        assert_eq!(parse("other 1\n"), None);
    }

    #[test]
    fn only_partitions_with_a_number_have_an_applied_entry() {
        let text = "callboard_partition_applied_index{partition=\"meta\"} 3\n\
                    callboard_partition_applied_index{app_id=\"a\",partition=\"7\"} 40\n\
                    callboard_partition_epoch{partition=\"8\"} 1\n";
        assert_eq!(parse_applied(text), [(7, 40)].into());
    }
}
