//! `topics`: lists topics, groups and events; delivers failed events again, moves groups, and
//! deletes events.
//!
//! The node treats a missing event as "all". The user must therefore pass `--all` explicitly, and
//! an empty value is refused, since it usually comes from an unset variable in a script.

use std::io::Write;

use callboard_admin::client::AdminClient;
use callboard_admin::parameters::PageLimit;
use callboard_admin::requests::{
    DiscardParked, GetEvent, ListEvents, ListParked, ListTopics, PurgeTopic, RedeliverParked,
    RemoveConsumerGroup, SeekConsumerGroup, SendBackLetters,
};
use callboard_admin::topics::{
    ConsumerGroupLine, EventContent, EventLine, EventPage, SeekCounts, TopicChange, TopicLine,
};
use callboard_util::human;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};

use crate::context::{ClientContext, NodeSelector, OutputForm, ReportArgs};
use crate::table;

const TOPIC_COLUMNS: [&str; 12] = [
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
const PARKED_COLUMNS: usize = 6;
/// The number of `EVENT_COLUMNS` shown for an event that is not parked.
const KEPT_COLUMNS: usize = 4;
const DELAYED_TOPIC_COLUMNS: [&str; 5] = ["NAMESPACE", "PUBSUB", "TOPIC", "DELAYED", "NEXT DUE"];
const DELAYED_EVENT_COLUMNS: [&str; 4] = ["EVENT", "DUE", "KEY", "BYTES"];

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct TopicsCommand {
    #[command(subcommand)]
    action: Option<TopicAction>,
    /// Only this namespace; without it all
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Only the topics of this component
    #[arg(long, value_name = "NAME")]
    pubsub: Option<String>,
    #[command(flatten)]
    report: ReportArgs,
}

#[derive(Debug, Subcommand)]
enum TopicAction {
    /// List the events that a topic keeps, or the parked events of a group
    Events {
        #[command(flatten)]
        topic: TopicChoice,
        /// List the parked events of this consumer group
        #[arg(long, value_name = "GROUP")]
        parked: Option<String>,
        /// List the events that wait for their due time
        #[arg(long, conflicts_with = "parked")]
        delayed: bool,
        /// At most this many
        #[arg(
            long,
            value_name = "N",
            default_value_t = 100,
            value_parser = clap::value_parser!(u16).range(1..=1_000)
        )]
        limit: u16,
        /// Continue after the end of an earlier answer
        #[arg(long, value_name = "CURSOR")]
        after: Option<String>,
        #[command(flatten)]
        report: ReportArgs,
    },
    /// Print one event
    Show {
        #[command(flatten)]
        topic: TopicChoice,
        /// The event as the list names it, such as 3-17
        #[arg(long)]
        event: String,
        /// It is a parked event of this consumer group
        #[arg(long, value_name = "GROUP")]
        parked: Option<String>,
        #[command(flatten)]
        report: ReportArgs,
    },
    /// Deliver parked events again, to their group only
    Redeliver(ParkedChoice),
    /// Send the events of a dead letter topic back, each once and only to the group that has given
    /// it up
    SendBack {
        #[command(flatten)]
        topic: TopicChoice,
        /// Only those that this consumer group has given up
        #[arg(long, value_parser = NonEmptyStringValueParser::new())]
        group: Option<String>,
        #[command(flatten)]
        events: OneOrAllEvents,
        #[command(flatten)]
        node: NodeSelector,
    },
    /// Move a consumer group to a time: back to get events again, or forward to skip them
    Seek {
        #[command(flatten)]
        of: GroupChoice,
        /// oldest, now, a time such as 2025-01-31T08:00:00Z, or a duration before now such as 90m
        #[arg(long, value_name = "TIME", value_parser = NonEmptyStringValueParser::new())]
        to: String,
        /// Let actors apply each event from that time on once more
        #[arg(long)]
        apply_again: bool,
    },
    /// Delete parked events
    Discard(ParkedChoice),
    /// Delete all events that a topic keeps or delays, so that no group gets them; parked events
    /// stay
    Purge {
        #[command(flatten)]
        topic: TopicChoice,
        #[command(flatten)]
        node: NodeSelector,
    },
    /// Remove a consumer group that no app uses, with its parked events; the topic stops keeping
    /// events for it
    RemoveGroup(GroupChoice),
}

#[derive(Debug, Args)]
struct TopicChoice {
    /// The name of the topic
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    topic: String,
    /// The name of its component
    #[arg(
        long,
        value_name = "NAME",
        default_value = "pubsub",
        value_parser = NonEmptyStringValueParser::new()
    )]
    pubsub: String,
    /// Its namespace; needed if several have it
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    namespace: Option<String>,
}

#[derive(Debug, Args)]
struct GroupChoice {
    #[command(flatten)]
    topic: TopicChoice,
    /// The consumer group: mostly the id of an app
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    group: String,
    #[command(flatten)]
    node: NodeSelector,
}

#[derive(Debug, Args)]
struct ParkedChoice {
    #[command(flatten)]
    of: GroupChoice,
    #[command(flatten)]
    events: OneOrAllEvents,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct OneOrAllEvents {
    /// Only this event, such as 3-17
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    event: Option<String>,
    /// All of them
    #[arg(long)]
    all: bool,
}

impl OneOrAllEvents {
    /// Returns the selected event, or `None` for all events.
    fn into_event(self) -> Option<String> {
        self.event.filter(|_| !self.all)
    }
}

pub async fn run(
    context: ClientContext<'_>,
    args: TopicsCommand,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let TopicsCommand {
        action,
        namespace,
        pubsub,
        report,
    } = args;

    match action {
        None => {
            let request = ListTopics {
                namespace,
                pubsub,
                topic: None,
            };
            list_topics(context, request, report, out).await?;
        }
        Some(TopicAction::Events {
            topic,
            parked,
            delayed,
            limit,
            after,
            report,
        }) => {
            let context = context.with_node(report.node);
            let limit = PageLimit(limit.into());
            let columns = event_columns(parked.is_some(), delayed);
            let page = fetch_events(&context, topic, parked, delayed, limit, after).await?;
            print_events(out, &page, columns, report.form)?;
        }
        Some(TopicAction::Show {
            topic,
            event,
            parked,
            report,
        }) => show_event(context, topic, event, parked, report, out).await?,
        Some(TopicAction::Redeliver(parked)) => redeliver(context, parked, out).await?,
        Some(TopicAction::SendBack {
            topic,
            group,
            events,
            node,
        }) => send_back(context, topic, group, events, node, out).await?,
        Some(TopicAction::Seek {
            of,
            to,
            apply_again,
        }) => seek(context, of, to, apply_again, out).await?,
        Some(TopicAction::Discard(parked)) => discard(context, parked, out).await?,
        Some(TopicAction::Purge { topic, node }) => purge(context, topic, node, out).await?,
        Some(TopicAction::RemoveGroup(group)) => remove_group(context, group, out).await?,
    }
    Ok(0)
}

/// Prints the topics with their consumer groups and delayed events.
async fn list_topics(
    context: ClientContext<'_>,
    request: ListTopics,
    report: ReportArgs,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    let list = context.with_node(report.node).request(request).await?;

    match report.form {
        OutputForm::Json => writeln!(out, "{}", serde_json::to_string_pretty(&list)?)?,
        OutputForm::Table => {
            table::show(out, &TOPIC_COLUMNS, list.topics.iter().flat_map(topic_rows))?;
            print_delayed(out, &list.topics)?;
            if list.is_partial {
                writeln!(
                    out,
                    "There are too many topics to list all. Choose some with --namespace or \
                     --pubsub."
                )?;
            }
        }
    }
    Ok(())
}

fn event_columns(is_parked: bool, is_delayed: bool) -> &'static [&'static str] {
    if is_delayed {
        &DELAYED_EVENT_COLUMNS[..]
    } else if is_parked {
        &EVENT_COLUMNS[..PARKED_COLUMNS]
    } else {
        &EVENT_COLUMNS[..KEPT_COLUMNS]
    }
}

/// Fetches one page of a topic's events, or of the parked events of the group `parked`.
async fn fetch_events(
    context: &ClientContext<'_>,
    choice: TopicChoice,
    parked: Option<String>,
    delayed: bool,
    limit: PageLimit,
    after: Option<String>,
) -> anyhow::Result<EventPage> {
    let TopicChoice {
        topic,
        pubsub,
        namespace,
    } = choice;

    let page = match parked {
        Some(group) => {
            context
                .request(ListParked {
                    namespace,
                    pubsub,
                    topic,
                    group,
                    limit,
                    after,
                })
                .await?
        }
        None => {
            context
                .request(ListEvents {
                    namespace,
                    pubsub,
                    topic,
                    delayed,
                    limit,
                    after,
                })
                .await?
        }
    };
    Ok(page)
}

/// Prints one event of a topic, or one parked event of `group`.
async fn show_event(
    context: ClientContext<'_>,
    choice: TopicChoice,
    event: String,
    group: Option<String>,
    report: ReportArgs,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    let request = GetEvent {
        namespace: choice.namespace,
        pubsub: choice.pubsub,
        topic: choice.topic,
        event,
        group,
    };

    let content = context.with_node(report.node).request(request).await?;
    print_event(out, &content, report.form)
}

/// Queues parked events for another delivery to their group.
async fn redeliver(
    context: ClientContext<'_>,
    parked: ParkedChoice,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    let GroupChoice { topic, group, node } = parked.of;
    let request = RedeliverParked {
        namespace: topic.namespace,
        pubsub: topic.pubsub,
        topic: topic.topic,
        group,
        event: parked.events.into_event(),
    };

    let change = context.with_node(node).request(request).await?;
    writeln!(out, "Queued {} for delivery.", format_event_count(change))?;
    Ok(())
}

/// Sends dead letters back to the groups that gave up on them.
async fn send_back(
    context: ClientContext<'_>,
    choice: TopicChoice,
    group: Option<String>,
    events: OneOrAllEvents,
    node: NodeSelector,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    let request = SendBackLetters {
        namespace: choice.namespace,
        pubsub: choice.pubsub,
        topic: choice.topic,
        group,
        event: events.into_event(),
    };

    let change = context.with_node(node).request(request).await?;
    writeln!(out, "Sent {} back.", format_event_count(change))?;
    Ok(())
}

/// Moves a consumer group to the time `to`.
async fn seek(
    context: ClientContext<'_>,
    choice: GroupChoice,
    to: String,
    apply_again: bool,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    let GroupChoice { topic, group, node } = choice;
    let request = SeekConsumerGroup {
        namespace: topic.namespace,
        pubsub: topic.pubsub,
        topic: topic.topic,
        group,
        to,
        apply_again,
    };

    print_seek(out, &context.with_node(node).request(request).await?)?;
    Ok(())
}

/// Deletes parked events.
async fn discard(
    context: ClientContext<'_>,
    parked: ParkedChoice,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    let GroupChoice { topic, group, node } = parked.of;
    let request = DiscardParked {
        namespace: topic.namespace,
        pubsub: topic.pubsub,
        topic: topic.topic,
        group,
        event: parked.events.into_event(),
    };

    let change = context.with_node(node).request(request).await?;
    writeln!(out, "Deleted {}.", format_event_count(change))?;
    Ok(())
}

/// Deletes all events of a topic, except parked ones.
async fn purge(
    context: ClientContext<'_>,
    choice: TopicChoice,
    node: NodeSelector,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    let request = PurgeTopic {
        namespace: choice.namespace,
        pubsub: choice.pubsub,
        topic: choice.topic,
    };

    let change = context.with_node(node).request(request).await?;
    writeln!(out, "Deleted {}.", format_event_count(change))?;
    Ok(())
}

/// Removes a consumer group with its parked events.
async fn remove_group(
    context: ClientContext<'_>,
    choice: GroupChoice,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    let GroupChoice { topic, group, node } = choice;
    let request = RemoveConsumerGroup {
        namespace: topic.namespace,
        pubsub: topic.pubsub,
        topic: topic.topic,
        group,
    };

    context.with_node(node).request(request).await?;
    writeln!(out, "Removed the group.")?;
    Ok(())
}

/// Formats the number of changed events, such as `2 events`.
fn format_event_count(change: TopicChange) -> String {
    human::pluralize(change.done, "event", "events")
}

/// Returns one table row for each consumer group, or a single row if the topic has none.
fn topic_rows(line: &TopicLine) -> Vec<Vec<String>> {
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
    topic_cells.extend(
        [events.saturating_sub(*retained), *retained, *dropped].map(|count| count.to_string()),
    );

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
fn print_delayed(out: &mut impl Write, topics: &[TopicLine]) -> std::io::Result<()> {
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

fn print_seek(out: &mut impl Write, counts: &SeekCounts) -> std::io::Result<()> {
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

fn print_events(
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
            reason,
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
    table::show(out, columns, page.events.iter().map(row))?;
    if let Some(next) = &page.next {
        writeln!(out, "There may be more: --after {}", table::printable(next))?;
    }
    Ok(())
}

/// Prints the content of an event to `out`, and remarks about it to stderr.
fn print_event(out: &mut impl Write, event: &EventContent, form: OutputForm) -> anyhow::Result<()> {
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
        // Scripts read the event from stdout. The line may be lost if stderr is closed.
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
