//! The console's pub/sub pages: the events of one topic, and one event. `list` has the page of all
//! topics with the lag of their groups, and `viewed` identifies the topic that a page shows.
//!
//! An event that a consumer group has given up on is either *parked* for an operator, or moved to
//! another topic as a *dead letter*. Throughout, an empty `group` selects the topic's own events,
//! and a name selects that group's parked ones.

mod list;
mod viewed;

use callboard_admin::client::AdminClient;
use callboard_admin::requests::{
    DiscardParked, GetEvent, ListEvents, ListParked, ListTopics, PurgeTopic, RedeliverParked,
    RemoveConsumerGroup, SendBackLetters,
};
use callboard_admin::topics::{EventContent, EventLine, EventPage, TopicLine};
use callboard_util::human;
use list::group_cells;
use viewed::ViewedTopic;

use super::parts::{MAX_CELL_CHARS, PAGE_ROWS, render_result};
use crate::forms::non_empty;
use crate::view::{
    ConsolePage, DataTable, Markup, Tone, code, dash, empty, facts, inline, link, panel, plain,
};
use crate::visit::{PageVisit, relative_time};
use crate::words;
use http::StatusCode;

pub use list::list_page;

/// Builds a request from the identity of a [`ViewedTopic`] and the remaining fields.
macro_rules! about {
    ($topic:ident, $request:ident { $($rest:tt)* }) => {
        $request {
            namespace: non_empty($topic.namespace),
            pubsub: $topic.pubsub.to_owned(),
            topic: $topic.name.to_owned(),
            $($rest)*
        }
    };
}

/// Builds the page of one topic. It lists the parked events of the group in the `group` parameter,
/// the events that the group in `retrying` will try again, or else the topic's stored events.
pub async fn page(visit: &PageVisit) -> ConsolePage {
    let topic = ViewedTopic::from_query(visit);
    let name = topic.name;
    let group = visit.query.get("group");
    let retrying = visit.query.get("retrying");
    let after = visit.query.non_empty("after");

    let list = ListTopics {
        namespace: non_empty(topic.namespace),
        pubsub: non_empty(topic.pubsub),
        topic: non_empty(name),
    };
    let list = visit.request(list).await;
    let events = if group.is_empty() {
        let request = about!(
            topic,
            ListEvents {
                delayed: false,
                retrying: non_empty(retrying),
                limit: PAGE_ROWS,
                after
            }
        );
        visit.request(request).await
    } else {
        let group = group.to_owned();
        let request = about!(
            topic,
            ListParked {
                group,
                limit: PAGE_ROWS,
                after
            }
        );
        visit.request(request).await
    };

    let delayed_count: u64 = list
        .iter()
        .flat_map(|list| &list.topics)
        .map(|line| line.delayed)
        .sum();
    let delayed_events = if delayed_count > 0 && group.is_empty() {
        let after = visit.query.non_empty("delayed-after");
        let request = about!(
            topic,
            ListEvents {
                delayed: true,
                retrying: None,
                limit: PAGE_ROWS,
                after
            }
        );
        Some(visit.request(request).await)
    } else {
        None
    };

    let events_panel = if !retrying.is_empty() {
        let failures = link(
            "",
            "Show the failed attempts",
            "/traces?only=failed".to_owned(),
        );
        panel("retrying", "Events that are retried")
            .hint(format!("by the group {retrying}"))
            .tools(failures)
    } else if group.is_empty() {
        let can_send_back = events.as_ref().is_ok_and(has_dead_letters);
        panel("events", "Kept events").tools(topic_actions(visit, &topic, can_send_back))
    } else {
        panel("parked", "Parked events")
            .hint(format!("of the group {group}"))
            .tools(parked_actions(visit, &topic, group, None))
    };
    let groups: Markup = render_result(&list, |list| {
        list.topics
            .iter()
            .map(|line| group_table(visit, line))
            .collect()
    });
    let page = ConsolePage::new("topic", "/topics", human::ellipsize(name, MAX_CELL_CHARS))
        .lead(format!(
            "A topic of the component {}.",
            visit.query.get("pubsub")
        ))
        .with(panel("groups", "Consumer groups").body(groups))
        .with(events_panel.body(render_result(&events, |events| {
            event_table(visit, &topic, group, events)
        })));

    let Some(events) = delayed_events else {
        return page;
    };
    let table = render_result(&events, |events| delayed_table(visit, &topic, events));
    page.with(
        panel("delayed", "Delayed events")
            .hint(format!("{} in all", human::count(delayed_count)))
            .body(table),
    )
}

/// Renders the buttons that send all dead letters back and that purge the topic.
fn topic_actions(visit: &PageVisit, topic: &ViewedTopic<'_>, can_send_back: bool) -> Markup {
    let name = topic.name;
    let purge = visit.form(&about!(topic, PurgeTopic {}), "Purge").danger();
    let purge = purge.confirm(format!(
        "Delete all events of {name}? No group will get them."
    ));

    let request = about!(
        topic,
        SendBackLetters {
            group: None,
            event: None
        }
    );
    let send_back = visit.form(&request, "Send all back").only_if(can_send_back);

    send_back.into_markup().and(purge.into_markup())
}

fn delayed_table(visit: &PageVisit, topic: &ViewedTopic<'_>, page: &EventPage) -> Markup {
    let mut table = DataTable::new(&["Event", "Due", "Published", "Key", ">Size"]);
    for line in &page.events {
        let cells = [
            link("mono", &line.event, topic.url("/event", "", &line.event)),
            line.due_at.as_deref().map_or_else(dash, relative_time),
            relative_time(&line.published_at),
            line.key.as_deref().map_or_else(dash, |key| {
                inline("mono", human::ellipsize(key, MAX_CELL_CHARS))
            }),
            plain(human::size(line.size)),
        ];
        table.row(&line.event, Tone::Plain, cells);
    }

    table
        .render_or_placeholder("No events", "")
        .and(visit.pager("delayed-after", page.next.as_deref()))
}

fn group_table(visit: &PageVisit, line: &TopicLine) -> Markup {
    let mut table = DataTable::new(&[
        "*Group",
        "Subscribers",
        ">Lag",
        "Oldest waiting",
        ">Retrying",
        ">Parked",
        ">",
    ]);
    let topic = ViewedTopic::from_line(line);
    for group in &line.groups {
        let request = about!(
            topic,
            RemoveConsumerGroup {
                group: group.group.clone()
            }
        );
        let remove = visit.form(&request, "Remove").danger();
        let question = format!(
            "Remove {}? It loses its waiting and parked events.",
            group.group
        );
        let remove = remove
            .confirm(question)
            .only_if(group.subscribers == 0)
            .into_markup();
        table.row(
            &group.group,
            Tone::Plain,
            group_cells(&topic, group).into_iter().chain([remove]),
        );
    }

    let dropped = match line.dropped {
        0 => String::new(),
        count => format!(
            "Events that were removed before all groups had them: {}.",
            human::count(count)
        ),
    };
    table
        .render_or_placeholder(
            "No group yet",
            "The topic keeps its events until an app subscribes.",
        )
        .note(dropped)
}

/// Renders the buttons for one parked event, or for all of the group's if `event` is `None`.
fn parked_actions(
    visit: &PageVisit,
    topic: &ViewedTopic<'_>,
    group: &str,
    event: Option<&str>,
) -> Markup {
    let (redeliver_label, delete_label, selection) = match event {
        None => (
            "Deliver all again",
            "Delete all",
            format!("all parked events of {group}"),
        ),
        Some(event) => ("Deliver again", "Delete", format!("the event {event}")),
    };

    let redeliver = about!(
        topic,
        RedeliverParked {
            group: group.to_owned(),
            event: event.map(str::to_owned)
        }
    );
    let discard = about!(
        topic,
        DiscardParked {
            group: group.to_owned(),
            event: event.map(str::to_owned)
        }
    );

    let delete = visit.form(&discard, delete_label).danger();
    let delete = delete.confirm(format!("Delete {selection}? This cannot be undone."));
    visit
        .form(&redeliver, redeliver_label)
        .into_markup()
        .and(delete.into_markup())
}

fn has_dead_letters(page: &EventPage) -> bool {
    page.events.iter().any(|line| line.dead_letter.is_some())
}

/// Renders why the event failed and, for a dead letter, in which topic and group.
fn failure_cell(line: &EventLine) -> Markup {
    let origin = line
        .dead_letter
        .as_ref()
        .map(|letter| format!("topic {}, group {}", letter.topic, letter.group));
    plain(&line.reason).note(origin.unwrap_or_default())
}

/// Renders the "Send back" button of a dead letter, or a label if it was already sent back.
fn dead_letter_action(visit: &PageVisit, topic: &ViewedTopic<'_>, line: &EventLine) -> Markup {
    if line
        .dead_letter
        .as_ref()
        .is_some_and(|letter| letter.sent_back_at.is_some())
    {
        return inline("dim", "sent back");
    }

    let request = about!(
        topic,
        SendBackLetters {
            group: None,
            event: Some(line.event.clone())
        }
    );
    visit
        .form(&request, "Send back")
        .only_if(line.dead_letter.is_some())
        .into_markup()
}

fn event_table(
    visit: &PageVisit,
    topic: &ViewedTopic<'_>,
    group: &str,
    page: &EventPage,
) -> Markup {
    let columns = [
        "Event",
        "Published",
        "Key",
        ">Size",
        ">Attempts",
        "*Why",
        ">",
    ];
    // Only failed events need the last three columns. The rows below always have all cells, because
    // a table leaves out those that have no column.
    let has_retries = page.events.iter().any(|line| line.retry_at.is_some());
    let mut table = DataTable::new(if has_retries {
        &[
            "Event",
            "Published",
            "Key",
            ">Size",
            ">Attempts",
            "Next attempt",
        ]
    } else if group.is_empty() && !has_dead_letters(page) {
        &columns[..4]
    } else {
        &columns[..]
    });

    for line in &page.events {
        let cells = [
            link("mono", &line.event, topic.url("/event", group, &line.event)),
            relative_time(&line.published_at),
            line.key.as_deref().map_or_else(dash, |key| {
                inline("mono", human::ellipsize(key, MAX_CELL_CHARS))
            }),
            plain(human::size(line.size)),
            plain(human::count(line.attempts)),
            line.retry_at
                .as_deref()
                .map_or_else(|| failure_cell(line), relative_time),
            if group.is_empty() {
                dead_letter_action(visit, topic, line)
            } else {
                parked_actions(visit, topic, group, Some(&line.event))
            },
        ];
        table.row(&line.event, Tone::Plain, cells);
    }

    table
        .render_or_placeholder("No events", "")
        .and(visit.pager("after", page.next.as_deref()))
}

pub async fn event_page(visit: &PageVisit) -> ConsolePage {
    let topic = ViewedTopic::from_query(visit);
    let group = visit.query.get("group");
    let name = visit.query.get("event");
    let request = about!(
        topic,
        GetEvent {
            group: non_empty(group),
            event: name.to_owned()
        }
    );
    let event = visit.request(request).await;

    let back = link("button", "To the topic", topic.url("/topic", group, ""));
    let is_parked = !group.is_empty() && !name.is_empty() && event.is_ok();
    let tools = if is_parked {
        back.and(parked_actions(visit, &topic, group, Some(name)))
    } else {
        back
    };

    let body = match &event {
        Err(refusal) if refusal.status == StatusCode::NOT_FOUND && !group.is_empty() => empty(
            "This event is not parked",
            "It may have been delivered again, or deleted.",
        ),
        Ok(_) | Err(_) => render_result(&event, event_details),
    };
    ConsolePage::new(
        "event",
        "/topics",
        format!("Event {}", human::ellipsize(name, MAX_CELL_CHARS)),
    )
    .lead(format!("Of the topic {}.", visit.query.get("topic")))
    .tools(tools)
    .refreshing_if(!group.is_empty())
    .with(panel("event", "").body(body))
}

fn event_details(event: &EventContent) -> Markup {
    let line = &event.line;
    let mut entries = vec![
        ("Published", relative_time(&line.published_at)),
        ("Size", plain(human::size(line.size))),
    ];
    if let Some(key) = &line.key {
        entries.push(("Key", inline("mono", key)));
    }
    if let Some(due_at) = &line.due_at {
        entries.push(("Due", relative_time(due_at)));
    }
    if let Some(expires_at) = &line.expires_at {
        entries.push(("Expires", relative_time(expires_at)));
    }
    if let Some(parked_at) = &line.parked_at {
        entries.push(("Parked", relative_time(parked_at).note(&line.reason)));
    }
    if line.dead_letter.is_some() {
        entries.push(("Dead letter", failure_cell(line)));
    }

    let metadata: Markup = event
        .metadata
        .iter()
        .map(|(name, text)| plain(name).note(text))
        .collect();
    let partial_note = if event.is_partial {
        "The event is cut, or is no text."
    } else {
        ""
    };

    facts(entries)
        .and(code(&words::pretty_json(&event.content)).note(partial_note))
        .and(metadata.collapsed("Metadata"))
}
