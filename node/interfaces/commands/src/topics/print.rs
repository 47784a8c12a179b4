//! Formats topics, consumer groups and events for the terminal. A *parked* event is one that a
//! consumer group has given up on.

use std::io::Write;

use callboard_admin::topics::{
    ConsumerGroupLine, EventContent, EventLine, EventPage, SeekCounts, TopicChange, TopicLine,
};
use callboard_util::human;

use crate::context::OutputForm;
use crate::table;

pub(super) const TOPIC_COLUMNS: [&str; 12] = [
    "NAMESPACE",
    "PUBSUB",
    "TOPIC",
    "WAITING",
    "RETAINED",
    "DROPPED",
    "GROUP",
    "SUBSCRIBERS",
    "LAG",
    "RETRYING",
    "PARKED",
    "OLDEST WAITING",
];
const EVENT_COLUMNS: [&str; 9] = [
    "EVENT",
    "PUBLISHED",
    "KEY",
    "BYTES",
    "ATTEMPTS",
    "REASON",
    "FROM TOPIC",
    "GROUP",
    "SENT BACK",
];
/// The number of `EVENT_COLUMNS` shown for a parked event. A dead letter uses all of them.
const PARKED_COLUMN_COUNT: usize = 6;
/// The number of `EVENT_COLUMNS` shown for an event that is not parked.
const KEPT_COLUMN_COUNT: usize = 4;
const DELAYED_TOPIC_COLUMNS: [&str; 5] = ["NAMESPACE", "PUBSUB", "TOPIC", "DELAYED", "NEXT DUE"];
const DELAYED_EVENT_COLUMNS: [&str; 4] = ["EVENT", "DUE", "KEY", "BYTES"];

const RETRIED_EVENT_COLUMNS: [&str; 6] = [
    "EVENT",
    "PUBLISHED",
    "KEY",
    "BYTES",
    "ATTEMPTS",
    "NEXT ATTEMPT",
];

pub(super) fn event_columns(
    is_parked: bool,
    is_delayed: bool,
    is_retried: bool,
) -> &'static [&'static str] {
    if is_retried {
        &RETRIED_EVENT_COLUMNS[..]
    } else if is_delayed {
        &DELAYED_EVENT_COLUMNS[..]
    } else if is_parked {
        &EVENT_COLUMNS[..PARKED_COLUMN_COUNT]
    } else {
        &EVENT_COLUMNS[..KEPT_COLUMN_COUNT]
    }
}

/// Formats the number of changed events, such as `2 events`.
pub(super) fn format_event_count(change: TopicChange) -> String {
    human::pluralize(change.done, "event", "events")
}

/// Returns one table row for each consumer group, or a single row if the topic has none.
pub(super) fn topic_rows(line: &TopicLine) -> Vec<Vec<String>> {
    let TopicLine {
        namespace,
        topic,
        events,
        retained,
        dropped,
        groups,
        ..
    } = line;
    let mut topic_cells = vec![namespace.clone(), line.pubsub_names(), topic.clone()];
    let waiting = events.saturating_sub(*retained);
    topic_cells.extend([waiting, *retained, *dropped].map(|count| count.to_string()));

    let with_group = |line: &ConsumerGroupLine| {
        let mut row = topic_cells.clone();
        row.push(line.group.clone());
        row.extend(
            [line.subscribers, line.lag, line.retrying, line.parked].map(|count| count.to_string()),
        );
        row.extend(line.oldest_at.clone());
        row
    };

    if groups.is_empty() {
        vec![topic_cells.clone()]
    } else {
        groups.iter().map(with_group).collect()
    }
}

/// Prints a table of the topics that have delayed events, if there are any.
pub(super) fn print_delayed(out: &mut impl Write, topics: &[TopicLine]) -> std::io::Result<()> {
    let row = |line: &TopicLine| {
        let TopicLine {
            namespace,
            topic,
            delayed,
            next_due_at,
            ..
        } = line.clone();
        Some(vec![
            namespace,
            line.pubsub_names(),
            topic,
            delayed.to_string(),
            next_due_at?,
        ])
    };
    let rows: Vec<_> = topics.iter().filter_map(row).collect();
    if rows.is_empty() {
        return Ok(());
    }

    writeln!(out)?;
    table::print(out, &DELAYED_TOPIC_COLUMNS, &rows)
}

pub(super) fn print_seek(out: &mut impl Write, counts: &SeekCounts) -> std::io::Result<()> {
    let events = |count: u64| human::pluralize(count, "event", "events");
    writeln!(
        out,
        "The group gets {} again, and skips {}.",
        events(counts.replayed),
        events(counts.skipped)
    )?;

    if counts.withheld > 0 {
        writeln!(
            out,
            "Its events go to actors. To apply {} once more, add --apply-again.",
            events(counts.withheld)
        )?;
    }
    Ok(())
}

pub(super) fn print_events(
    out: &mut impl Write,
    page: &EventPage,
    columns: &[&str],
    form: OutputForm,
) -> anyhow::Result<()> {
    if form == OutputForm::Json {
        return Ok(writeln!(out, "{}", serde_json::to_string_pretty(page)?)?);
    }

    let row = |line: &EventLine| {
        let EventLine {
            event,
            published_at,
            due_at,
            key,
            size,
            attempts,
            reason,
            ..
        } = line.clone();
        let time = due_at.unwrap_or(published_at);
        let mut row = vec![
            event,
            time,
            key.unwrap_or_default(),
            size.to_string(),
            attempts.to_string(),
            line.retry_at.clone().unwrap_or(reason),
        ];
        if let Some(letter) = line.dead_letter.clone() {
            row.extend([
                letter.topic,
                letter.group,
                letter.sent_back_at.unwrap_or_default(),
            ]);
        }
        row
    };

    let columns = if page.events.iter().any(|line| line.dead_letter.is_some()) {
        &EVENT_COLUMNS[..]
    } else {
        columns
    };
    table::print_or_none(out, columns, page.events.iter().map(row))?;
    if let Some(next) = &page.next {
        writeln!(out, "There may be more: --after {}", table::printable(next))?;
    }
    Ok(())
}

/// Prints the content of an event to `out`, and remarks about it to stderr.
pub(super) fn print_event(
    out: &mut impl Write,
    event: &EventContent,
    form: OutputForm,
) -> anyhow::Result<()> {
    if form == OutputForm::Json {
        return Ok(writeln!(out, "{}", serde_json::to_string_pretty(event)?)?);
    }

    for line in event.content.lines() {
        writeln!(out, "{}", table::printable(line))?;
    }

    if let EventLine {
        dead_letter: Some(letter),
        attempts,
        reason,
        ..
    } = &event.line
    {
        let origin = format!(
            "a dead letter of the topic {} and the group {}",
            letter.topic, letter.group
        );
        let note = format!("{origin}; attempt {attempts} has failed: {reason}");
        // The remark goes to stderr, because scripts read the event from stdout. It may be lost if
        // stderr is closed.
        let _ = writeln!(std::io::stderr(), "{}", table::printable(&note));
    }

    if event.is_partial {
        // The line may be lost if stderr is closed.
        let _ = writeln!(
            std::io::stderr(),
            "the event has {} bytes; it is cut here, or is no text",
            event.line.size
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_has_one_row_for_each_group_and_at_least_one() {
        let mut line = TopicLine {
            topic: "orders".to_owned(),
            events: 7,
            retained: 2,
            ..TopicLine::default()
        };
        assert_eq!(topic_rows(&line), [["", "", "orders", "5", "2", "0"]]);
        let (group, oldest_at) = ("shop".to_owned(), Some("noon".to_owned()));
        line.groups = vec![
            ConsumerGroupLine {
                group,
                subscribers: 1,
                lag: 2,
                oldest_at,
                retrying: 3,
                parked: 4
            };
            2
        ];
        let rows = topic_rows(&line);
        assert_eq!((rows.len(), rows[1].len()), (2, TOPIC_COLUMNS.len()));
        assert_eq!(rows[1][6..], ["shop", "1", "2", "3", "4", "noon"]);
    }
}
