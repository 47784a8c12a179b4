//! The console's page that lists all topics with the lag of their consumer groups. A topic has one
//! row for each of its groups.

use callboard_admin::client::AdminClient;
use callboard_admin::requests::ListTopics;
use callboard_admin::topics::{ConsumerGroupLine, TopicLine};
use callboard_util::human;

use super::viewed::ViewedTopic;
use crate::pages::parts::{MAX_CELL_CHARS, namespace_label, render_result, row_key};
use crate::view::{ConsolePage, DataTable, Markup, Tone, badge, dash, inline, link, panel, plain};
use crate::visit::{PageVisit, percent_encode, relative_time};

pub async fn list_page(visit: &PageVisit) -> ConsolePage {
    let list = visit.request(ListTopics::default()).await;
    let lead = if list.as_ref().is_ok_and(|list| list.is_partial) {
        "There are too many topics to list all. Some are missing here, and sums may be too low."
    } else {
        "How far each consumer group has come. A parked event has failed too often, and waits \
         for you."
    };
    let table = render_result(&list, |list| topic_table(&list.topics));

    ConsolePage::new("topics", "/topics", "Topics")
        .lead(lead)
        .with(panel("topics", "").body(table))
}

fn topic_table(topics: &[TopicLine]) -> Markup {
    let mut table = DataTable::new(&[
        "*Topic",
        ">Waiting",
        ">Retained",
        "Group",
        "Subscribers",
        ">Lag",
        "Oldest waiting",
        ">Retrying",
        ">Parked",
    ]);
    for line in topics {
        let topic = ViewedTopic::from_line(line);
        let name = link(
            "mono",
            human::ellipsize(&line.topic, MAX_CELL_CHARS),
            topic.url("/topic", "", ""),
        );
        let name = name.note(
            format!(
                "{} {}",
                line.pubsub_names(),
                namespace_label(&line.namespace)
            )
            .trim_end(),
        );

        let amount = |events: u64, bytes: u64| plain(human::count(events)).note(human::size(bytes));
        let waiting = amount(
            line.events.saturating_sub(line.retained),
            line.bytes.saturating_sub(line.retained_bytes),
        );
        let delayed = if line.delayed > 0 {
            format!("{} delayed", human::count(line.delayed))
        } else {
            String::new()
        };
        let topic_cells = [
            name,
            waiting.note(delayed),
            amount(line.retained, line.retained_bytes),
        ];

        let key = |group: &str| row_key(&[&line.namespace, &line.pubsub, &line.topic, group]);
        if line.groups.is_empty() {
            let placeholders = [
                inline("dim", "none yet"),
                dash(),
                dash(),
                dash(),
                dash(),
                dash(),
            ];
            table.row(
                key(""),
                Tone::Plain,
                topic_cells.clone().into_iter().chain(placeholders),
            );
        }
        for group in &line.groups {
            table.row(
                key(&group.group),
                Tone::Plain,
                topic_cells
                    .clone()
                    .into_iter()
                    .chain(group_cells(&topic, group)),
            );
        }
    }

    table.render_or_placeholder(
        "No topics",
        "A topic exists from its first event or subscription on.",
    )
}

/// Renders a consumer group's name, subscribers, lag, oldest waiting event, and its numbers of
/// retrying and parked (given up) events.
pub(super) fn group_cells(topic: &ViewedTopic<'_>, group: &ConsumerGroupLine) -> [Markup; 6] {
    let parked_url = topic.url("/topic", &group.group, "");
    [
        inline("mono", human::ellipsize(&group.group, MAX_CELL_CHARS)),
        if group.subscribers == 0 {
            badge(Tone::Warn, "none")
        } else {
            plain(human::count(group.subscribers))
        },
        plain(human::count(group.lag)),
        group.oldest_at.as_deref().map_or_else(dash, relative_time),
        if group.retrying == 0 {
            dash()
        } else {
            let name = percent_encode(&group.group);
            let href = format!("{}&retrying={name}", topic.url("/topic", "", ""));
            link("", human::count(group.retrying), href)
        },
        if group.parked == 0 {
            dash()
        } else {
            link("bad", human::count(group.parked), parked_url)
        },
    ]
}
