//! `topics`: lists topics, groups and events; delivers failed events again, moves groups, and
//! deletes events. An event that a consumer group has given up on is *parked* for an operator, or
//! goes to a dead letter topic.
//!
//! The node treats a missing event as "all". The user must therefore pass `--all` explicitly, and
//! an empty value is refused, since it usually comes from an unset variable in a script.

mod print;

use std::io::Write;

use callboard_admin::client::AdminClient;
use callboard_admin::parameters::PageLimit;
use callboard_admin::requests::{
    DiscardParked, GetEvent, ListEvents, ListParked, ListTopics, PurgeTopic, RedeliverParked,
    RemoveConsumerGroup, SeekConsumerGroup, SendBackLetters,
};
use callboard_admin::topics::EventPage;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use print::{
    TOPIC_COLUMNS, event_columns, format_event_count, print_delayed, print_event, print_events,
    print_seek, topic_rows,
};

use crate::context::{ClientContext, NodeSelector, OutputForm, ReportArgs};
use crate::table;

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
        /// List the events that this consumer group has failed, and will try again
        #[arg(long, value_name = "GROUP", conflicts_with_all = ["parked", "delayed"])]
        retrying: Option<String>,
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
        if self.all { None } else { self.event }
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
            retrying,
            limit,
            after,
            report,
        }) => {
            let context = context.with_node(report.node);
            let limit = PageLimit(limit.into());
            let columns = event_columns(parked.is_some(), delayed, retrying.is_some());
            let page =
                fetch_events(&context, topic, parked, delayed, retrying, limit, after).await?;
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
            table::print_or_none(out, &TOPIC_COLUMNS, list.topics.iter().flat_map(topic_rows))?;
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

/// Fetches one page of a topic's events, or of the parked events of `parked_group`.
async fn fetch_events(
    context: &ClientContext<'_>,
    choice: TopicChoice,
    parked_group: Option<String>,
    delayed: bool,
    retrying: Option<String>,
    limit: PageLimit,
    after: Option<String>,
) -> anyhow::Result<EventPage> {
    let TopicChoice {
        topic,
        pubsub,
        namespace,
    } = choice;

    let page = match parked_group {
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
                    retrying,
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
