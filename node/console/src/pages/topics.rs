//! Pub/sub: topics with the lag of their groups, the events of one topic, and one event.

use callboard_admin::topics::{ConsumerGroupLine, EventContent, EventPage, TopicLine, TopicList};

use super::parts::{CELL_TEXT, PAGE_ROWS, row_key, shown, unusual};
use crate::view::{ConsolePage, DataTable, Markup, Tone, badge, code, dash, facts, inline, link, panel, plain};
use crate::visit::{PageVisit, moment, url};
use crate::words;

/// The parameters that name a topic.
type TopicParameters<'a> = [(&'a str, &'a str); 3];

/// An address leaves out empty parameters.
fn target<'a>(topic: &TopicParameters<'a>, group: &'a str, event: &'a str) -> Vec<(&'a str, &'a str)> {
    [&topic[..], &[("group", group), ("event", event)][..]].concat()
}

fn asked_topic(visit: &PageVisit) -> TopicParameters<'_> {
    ["namespace", "pubsub", "topic"].map(|name| (name, visit.query.get(name)))
}

fn parameters(line: &TopicLine) -> TopicParameters<'_> {
    [("namespace", line.namespace.as_str()), ("pubsub", line.pubsub.as_str()), ("topic", line.topic.as_str())]
}

pub async fn list_page(visit: &PageVisit) -> ConsolePage {
    let list = visit.get::<TopicList>("topics".to_owned()).await;
    let lead = if list.as_ref().is_ok_and(|list| list.is_partial) {
        "There are too many topics to list all. Some are missing here, and sums may be too low."
    } else {
        "How far each consumer group has come. A parked event has failed too often, and waits for you."
    };
    let table = shown(&list, |list| topic_table(&list.topics));
    ConsolePage::new("topics", "/topics", "Topics").lead(lead).with(panel("topics", "").body(table))
}

fn topic_table(topics: &[TopicLine]) -> Markup {
    let mut table =
        DataTable::new(&["*Topic", ">Kept", "Group", "Subscribers", ">Lag", "Oldest waiting", ">Retrying", ">Parked"]);
    for line in topics {
        let topic = parameters(line);
        let name = link("mono", words::shortened(&line.topic, CELL_TEXT), url("/topic", &topic));
        let name = name.note(format!("{} {}", line.pubsub, unusual(&line.namespace)).trim_end());
        let own = [name, plain(words::count(line.events)).note(words::size(line.bytes))];
        let key = |group: &str| row_key(&[&line.namespace, &line.pubsub, &line.topic, group]);
        if line.groups.is_empty() {
            let rest = [inline("dim", "none yet"), dash(), dash(), dash(), dash(), dash()];
            table.row(key(""), Tone::Plain, own.clone().into_iter().chain(rest));
        }
        for group in &line.groups {
            table.row(key(&group.group), Tone::Plain, own.clone().into_iter().chain(group_cells(&topic, group)));
        }
    }
    table.or_empty("No topics", "A topic exists from its first event or subscription on.")
}

fn group_cells<'a>(topic: &TopicParameters<'a>, group: &'a ConsumerGroupLine) -> [Markup; 6] {
    let parked = url("/topic", &target(topic, &group.group, ""));
    [
        inline("mono", words::shortened(&group.group, CELL_TEXT)),
        if group.subscribers == 0 { badge(Tone::Warn, "none") } else { plain(words::count(group.subscribers)) },
        plain(words::count(group.lag)),
        group.oldest_at.as_deref().map_or_else(dash, moment),
        if group.retrying == 0 { dash() } else { plain(words::count(group.retrying)) },
        if group.parked == 0 { dash() } else { link("bad", words::count(group.parked), parked) },
    ]
}

/// With `group`, it lists the parked events of that group. Otherwise it lists the events that are kept.
pub async fn page(visit: &PageVisit) -> ConsolePage {
    let (topic, group, name) = (asked_topic(visit), visit.query.get("group"), visit.query.get("topic"));
    let mut listed = target(&topic, group, "");
    listed.extend([("limit", PAGE_ROWS), ("after", visit.query.get("after"))]);
    let route = if group.is_empty() { "topics/events" } else { "topics/parked" };
    let list = visit.get::<TopicList>(url("topics", &topic)).await;
    let events = visit.get::<EventPage>(url(route, &listed)).await;
    let events_panel = if group.is_empty() {
        let purge = visit.form("purge-topic", &topic, "Purge").danger();
        let purge = purge.confirm(format!("Delete all events of {name}? No group will get them."));
        panel("events", "Kept events").tools(purge.done())
    } else {
        panel("parked", "Parked events").hint(format!("of the group {group}")).tools(actions(visit, &topic, group, ""))
    };
    let groups: Markup = shown(&list, |list| list.topics.iter().map(|line| group_table(visit, line)).collect());
    ConsolePage::new("topic", "/topics", words::shortened(name, CELL_TEXT))
        .lead(format!("A topic of the component {}.", visit.query.get("pubsub")))
        .with(panel("groups", "Consumer groups").body(groups))
        .with(events_panel.body(shown(&events, |events| event_table(visit, &topic, group, events))))
}

fn group_table(visit: &PageVisit, line: &TopicLine) -> Markup {
    let mut table = DataTable::new(&["*Group", "Subscribers", ">Lag", "Oldest waiting", ">Retrying", ">Parked", ">"]);
    let topic = parameters(line);
    for group in &line.groups {
        let remove = visit.form("remove-group", &target(&topic, &group.group, ""), "Remove").danger();
        let question = format!("Remove {}? It loses its waiting and parked events.", group.group);
        let remove = remove.confirm(question).only_if(group.subscribers == 0).done();
        table.row(&group.group, Tone::Plain, group_cells(&topic, group).into_iter().chain([remove]));
    }
    let dropped = match line.dropped {
        0 => String::new(),
        count => format!("Events that were removed before all groups had them: {}.", words::count(count)),
    };
    table.or_empty("No group yet", "The topic keeps its events until an app subscribes.").note(dropped)
}

/// The buttons for one parked event, or for all of the group if `event` is empty.
fn actions<'a>(visit: &PageVisit, topic: &TopicParameters<'a>, group: &'a str, event: &'a str) -> Markup {
    let (again, delete, what) = match event {
        "" => ("Deliver all again", "Delete all", format!("all parked events of {group}")),
        _ => ("Deliver again", "Delete", format!("the event {event}")),
    };
    let chosen = target(topic, group, event);
    let delete = visit.form("discard-parked", &chosen, delete).danger();
    let delete = delete.confirm(format!("Delete {what}? This cannot be undone."));
    visit.form("redeliver", &chosen, again).done().and(delete.done())
}

fn event_table<'a>(visit: &PageVisit, topic: &TopicParameters<'a>, group: &'a str, page: &'a EventPage) -> Markup {
    let columns = ["Event", "Published", "Key", ">Size", ">Attempts", "*Why", ">"];
    // A table leaves out the cells that have no column.
    let mut table = DataTable::new(if group.is_empty() { &columns[..4] } else { &columns[..] });
    for line in &page.events {
        let cells = [
            link("mono", &line.event, url("/event", &target(topic, group, &line.event))),
            moment(&line.published_at),
            line.key.as_deref().map_or_else(dash, |key| inline("mono", words::shortened(key, CELL_TEXT))),
            plain(words::size(line.size)),
            plain(words::count(line.attempts)),
            plain(&line.reason),
            actions(visit, topic, group, &line.event),
        ];
        table.row(&line.event, Tone::Plain, cells);
    }
    table.or_empty("No events", "").and(visit.pager("after", page.next.as_deref()))
}

pub async fn event_page(visit: &PageVisit) -> ConsolePage {
    let (topic, group, name) = (asked_topic(visit), visit.query.get("group"), visit.query.get("event"));
    let event = visit.get::<EventContent>(url("topics/event", &target(&topic, group, name))).await;
    let back = link("button", "To the topic", url("/topic", &target(&topic, group, "")));
    let is_parked = !group.is_empty() && !name.is_empty() && event.is_ok();
    let tools = if is_parked { back.and(actions(visit, &topic, group, name)) } else { back };
    ConsolePage::new("event", "/topics", format!("Event {}", words::shortened(name, CELL_TEXT)))
        .lead(format!("Of the topic {}.", visit.query.get("topic")))
        .tools(tools)
        .still()
        .with(panel("event", "").body(shown(&event, content)))
}

fn content(event: &EventContent) -> Markup {
    let line = &event.line;
    let mut known = vec![("Published", moment(&line.published_at)), ("Size", plain(words::size(line.size)))];
    known.extend(line.key.as_deref().map(|key| ("Key", inline("mono", key))));
    known.extend(line.expires_at.as_deref().map(|at| ("Expires", moment(at))));
    known.extend(line.parked_at.as_deref().map(|at| ("Parked", moment(at).note(&line.reason))));
    let metadata: Markup = event.metadata.iter().map(|(name, text)| plain(name).note(text)).collect();
    let cut = if event.is_partial { "The event is cut, or is no text." } else { "" };
    facts(known).and(code(&words::pretty(&event.content)).note(cut)).and(metadata.behind("Metadata"))
}
