//! The history of one workflow instance: as steps with bars on a time axis, or as single events.

use callboard_admin::workflows::{
    WorkflowAddress, WorkflowDetails, WorkflowExcerpt, WorkflowLine, WorkflowStepLine,
    WorkflowStepState,
};
use callboard_util::human;

use super::instance_link;
use crate::downloads::payload_link;
use crate::drawings::bar;
use crate::pages::parts::MAX_CELL_CHARS;
use crate::view::{DataTable, Markup, Tone, badge, code, inline, panel, plain, tabs};
use crate::visit::{PageVisit, relative_time, url};

/// The value of the parameter `view` that shows single events.
const EVENTS_VIEW: &str = "events";

/// Whether the user has asked for steps, which is the default.
pub fn shows_steps(visit: &PageVisit) -> bool {
    visit.query.get("view") != EVENTS_VIEW
}

/// Renders the panel with one page of the history.
pub fn timeline_panel(visit: &PageVisit, details: &WorkflowDetails) -> Markup {
    let tab = |(label, view): (&'static str, &str)| {
        let mut parameters = visit.query.pairs();
        parameters.retain(|(name, _)| !["view", "after"].contains(name));
        parameters.push(("view", view));

        let is_current = shows_steps(visit) == view.is_empty();
        (label, url(&visit.path, &parameters), is_current)
    };
    let table = if shows_steps(visit) {
        step_table(details)
    } else {
        event_table(details)
    };

    let table = table.render_or_placeholder(
        "No steps yet",
        "They appear when a worker runs the instance.",
    );
    panel("timeline", "Timeline")
        .hint(human::millis(details.duration_ms))
        .tools(tabs([("Steps", ""), ("Events", EVENTS_VIEW)].map(tab)))
        .body(table.and(visit.pager("after", details.next.as_deref())))
}

fn step_table(details: &WorkflowDetails) -> DataTable {
    let instance = &details.instance;
    let mut table = DataTable::new(&["Step", "What", "Name", "*Time", ">Took", ">Began"]);

    for (index, step) in details.steps.iter().enumerate() {
        let (tone, remark, bar_class) = appearance(step.state);
        let mut title = plain(&step.title);
        if !remark.is_empty() {
            title = title.and(badge(tone, remark));
        }
        if step.attempts > 1 {
            title = title.note(format!("{} attempts", human::count(step.attempts)));
        }

        let length = step.duration_ms.unwrap_or_default();
        let time = bar(bar_class, step.start_ms, length, details.duration_ms);
        let cells = [
            step.step.map(plain).unwrap_or_default(),
            title,
            name_cell(instance, &step.name, &step.instance, &step.app),
            time.and(step_texts(instance, step)),
            step.duration_ms
                .map(|millis| plain(human::millis(millis)))
                .unwrap_or_default(),
            relative_time(&step.at),
        ];
        table.row(index, tone, cells);
    }
    table
}

/// Returns the tone and the badge of a step, and the CSS class of its bar.
const fn appearance(state: WorkflowStepState) -> (Tone, &'static str, &'static str) {
    match state {
        WorkflowStepState::Done => (Tone::Plain, "", ""),
        WorkflowStepState::Queued => (Tone::Plain, "queued", "waits"),
        WorkflowStepState::Open => (Tone::Plain, "open", "waits"),
        WorkflowStepState::Retrying => (Tone::Warn, "retrying", "warn"),
        WorkflowStepState::Failed => (Tone::Bad, "failed", "bad"),
        WorkflowStepState::Abandoned => (Tone::Plain, "abandoned", "waits"),
    }
}

/// Renders what stands below the bar of a step: when it is due, its last error, and its payloads.
fn step_texts(instance: &WorkflowLine, step: &WorkflowStepLine) -> Markup {
    let due_label = if step.state == WorkflowStepState::Retrying {
        "next attempt"
    } else {
        "due"
    };
    let due = step
        .due_at
        .iter()
        .map(|at| inline("dim", due_label).and(relative_time(at)));

    let last_error = step.error.iter().map(|error| {
        let first_line = error.text.lines().next().unwrap_or_default();
        inline("note bad", human::ellipsize(first_line, MAX_CELL_CHARS))
    });

    let is_event = step.attempts == 0;
    let payloads = [
        (if is_event { "Data" } else { "Input" }, &step.input),
        ("Result", &step.output),
        ("Last error", &step.error),
    ];
    let payloads: Markup = payloads
        .into_iter()
        .filter_map(|(label, excerpt)| Some(excerpt_block(instance, label, excerpt.as_ref()?)))
        .collect();

    due.chain(last_error)
        .chain([payloads.within("excerpts")])
        .collect()
}

fn excerpt_block(instance: &WorkflowLine, label: &str, excerpt: &WorkflowExcerpt) -> Markup {
    code(&excerpt.text)
        .and(payload_link(instance, &excerpt.payload))
        .collapsed(label)
}

fn event_table(details: &WorkflowDetails) -> DataTable {
    let mut table = DataTable::new(&["Step", "What", "Name", "*Input, result or error", ">When"]);

    for (index, event) in details.events.iter().enumerate() {
        let Some(title) = &event.title else { continue };
        let remark_badge = event.remark().map(|remark| badge(Tone::Warn, remark));
        let texts = event.data.iter().chain(&event.error).map(|text| code(text));
        let due = event
            .fire_at
            .iter()
            .map(|at| inline("dim", "due").and(relative_time(at)));

        let cells = [
            event.step.or(event.ends).map(plain).unwrap_or_default(),
            plain(title).and(remark_badge.unwrap_or_default()),
            name_cell(&details.instance, &event.name, &event.instance, &event.app),
            texts.chain(due).collect(),
            relative_time(&event.at),
        ];
        let tone = if event.error.is_some() {
            Tone::Bad
        } else {
            Tone::Plain
        };
        table.row(index, tone, cells);
    }
    table
}

/// Renders the name of a step or an event, with the other instance and the other app, if any.
fn name_cell(
    instance: &WorkflowLine,
    name: &Option<String>,
    related: &Option<WorkflowAddress>,
    app: &Option<String>,
) -> Markup {
    let name = name
        .iter()
        .map(|name| plain(human::ellipsize(name, MAX_CELL_CHARS)));
    let related = related
        .iter()
        .map(|related| instance_link(&instance.namespace, &related.app, &related.id));
    let app = app.iter().map(|app| inline("note", format!("at {app}")));

    name.chain(related).chain(app).collect()
}
