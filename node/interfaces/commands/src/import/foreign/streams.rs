//! Finds the streams in Redis whose events have not all been handled. Dapr's pub/sub keeps each
//! topic in a stream, and an import does not copy those.
//!
//! Source: the pages of Redis on `XINFO GROUPS` and `XREVRANGE`.

use std::collections::BTreeMap;
use std::io::{self, Write};

use callboard_util::human::ellipsize;
use redis::{Connection, RedisResult, Value, cmd};

use crate::table;

/// The maximum number of streams that are listed by name.
const MAX_STREAMS: usize = 100;
/// The maximum number of characters in the line of a stream.
const MAX_LINE_CHARS: usize = 400;

/// The fields of a consumer group in the response to `XINFO GROUPS`.
type StreamGroupFields = BTreeMap<String, Option<String>>;

/// The streams that have unread or unacknowledged events.
#[derive(Default)]
pub struct UnreadStreams {
    lines: Vec<String>,
    count: usize,
}

impl UnreadStreams {
    /// Adds the stream at `key`, unless all its events have been handled.
    pub fn inspect(&mut self, connection: &mut Connection, key: &[u8]) -> RedisResult<()> {
        let backlog = match query_backlog(connection, key) {
            Ok(None) => return Ok(()),
            Ok(Some(backlog)) => backlog,
            Err(error) if error.is_io_error() => return Err(error),
            // An account that may read only state must still be able to import it.
            Err(error) => format!(
                "cannot be checked ({})",
                error.code().unwrap_or("invalid response")
            ),
        };

        self.count += 1;
        if self.lines.len() < MAX_STREAMS {
            let line = format!("{}: {backlog}", String::from_utf8_lossy(key));
            self.lines
                .push(table::printable(&ellipsize(&line, MAX_LINE_CHARS)));
        }
        Ok(())
    }

    pub fn print(&self, out: &mut impl Write) -> io::Result<()> {
        let Self { lines, count } = self;
        if lines.is_empty() {
            return Ok(());
        }

        writeln!(
            out,
            "Left behind, streams with unread events: {count}. Let their subscribers handle them \
             under Dapr first.\n  {}",
            lines.join("\n  ")
        )?;
        if *count > lines.len() {
            writeln!(out, "  and {} more", count - lines.len())?;
        }
        writeln!(out)
    }
}

fn query_backlog(connection: &mut Connection, key: &[u8]) -> RedisResult<Option<String>> {
    let newest: Vec<(String, Value)> = cmd("XREVRANGE")
        .arg(key)
        .arg(&["+", "-", "COUNT", "1"])
        .query(connection)?;
    let Some((newest_id, _)) = newest.first() else {
        return Ok(None);
    };

    let groups: Vec<StreamGroupFields> = cmd("XINFO").arg("GROUPS").arg(key).query(connection)?;
    Ok(describe_backlog(newest_id, &groups))
}

/// Describes what each group has left of a stream that is not empty.
fn describe_backlog(newest_id: &str, groups: &[StreamGroupFields]) -> Option<String> {
    // Dapr starts a new group at the oldest event.
    if groups.is_empty() {
        return Some("no consumer group has read it".to_owned());
    }

    let mut parts = Vec::new();
    for group in groups {
        let field = |name: &str| group.get(name).and_then(Option::as_deref);
        let name = field("name").unwrap_or_default();

        // The ids decide, because `lag` is missing before Redis 7, and null after a deletion.
        if field("last-delivered-id").and_then(parse_id) < parse_id(newest_id) {
            parts.push(format!(
                "{} unread by {name}",
                field("lag").unwrap_or("some")
            ));
        }
        if let Some(pending) = field("pending").filter(|count| *count != "0") {
            parts.push(format!("{pending} not acknowledged by {name}"));
        }
    }
    (!parts.is_empty()).then(|| parts.join(", "))
}

/// Parses the id of a stream entry into its milliseconds and its sequence number.
fn parse_id(id: &str) -> Option<(u64, u64)> {
    let (millis, sequence) = id.split_once('-')?;
    Some((millis.parse().ok()?, sequence.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_is_named_until_each_group_has_acknowledged_all_events() {
        for (delivered, lag, pending, expected) in [
            ("5-10", Some("0"), "0", None),
            ("6-0", None, "0", None),
            ("5-9", None, "0", Some("some unread by shop")),
            ("0-0", Some("3"), "0", Some("3 unread by shop")),
            ("5-10", Some("0"), "2", Some("2 not acknowledged by shop")),
        ] {
            let fields = [
                ("name", Some("shop")),
                ("last-delivered-id", Some(delivered)),
                ("lag", lag),
                ("pending", Some(pending)),
            ];
            let group = fields.map(|(name, value)| (name.to_owned(), value.map(str::to_owned)));
            assert_eq!(
                describe_backlog("5-10", &[group.into()]).as_deref(),
                expected
            );
        }
        assert!(describe_backlog("5-10", &[]).is_some());
    }
}
