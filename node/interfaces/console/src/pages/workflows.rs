//! The workflow pages: the search for instances, and the timeline of one instance.

use callboard_admin::client::AdminClient;
use callboard_admin::parameters::PageLimit;
use callboard_admin::requests::{
    GetWorkflow, ListWorkflows, PurgeWorkflow, PurgeWorkflows, RaiseWorkflowEvent, RerunWorkflow,
    ResumeWorkflow, SuspendWorkflow, TerminateWorkflow,
};
use callboard_admin::workflows::{WorkflowDetails, WorkflowLine, WorkflowPage, WorkflowPhase};
use callboard_util::human;
use http::StatusCode;

use super::parts::{MAX_CELL_CHARS, PAGE_ROWS, namespace_label, render_result, row_key};
use crate::view::{
    ActionForm, ConsolePage, DataTable, Markup, Tone, badge, code, dash, empty, facts, inline,
    link, notice, panel, plain, tabs,
};
use crate::visit::{PageVisit, relative_time, url};
use crate::words;

/// The number of events on one page of a timeline.
const PAGE_EVENTS: PageLimit = PageLimit(200);

/// Builds a request about the instance of a [`WorkflowLine`].
macro_rules! about {
    ($line:ident, $request:ident { $($rest:tt)* }) => {
        $request {
            namespace: Some($line.namespace.clone()),
            app: $line.app.clone(),
            id: $line.id.clone(),
            $($rest)*
        }
    };
}

pub async fn list_page(visit: &PageVisit) -> ConsolePage {
    let query = &visit.query;
    let search = ListWorkflows {
        namespace: query.non_empty("namespace"),
        app: query.non_empty("app"),
        id_prefix: None,
        name: query.non_empty("name"),
        status: WorkflowPhase::from_name(query.get("status")),
        since: query.non_empty("since"),
        before: query.non_empty("before"),
        limit: PAGE_ROWS,
        after: query.non_empty("after"),
    };
    let results = visit.request(search.clone()).await;

    let tab = |status: Option<WorkflowPhase>| {
        let mut parameters = query.pairs();
        parameters.retain(|(name, _)| !["status", "after"].contains(name));
        let mut label = "All";
        if let Some(status) = status {
            parameters.push(("status", status.name()));
            (label, _) = label_and_tone(status);
        }
        (
            label,
            url("/workflows", &parameters),
            status == search.status,
        )
    };

    let hidden = |name| (name, query.get(name).to_owned());
    let filter = ActionForm::filter(
        "/workflows",
        vec![hidden("namespace"), hidden("status")],
        "Search",
    )
    .field("app", "App", query.get("app"), "all apps")
    .field("name", "Workflow", query.get("name"), "all names")
    .field(
        "since",
        "Created since",
        query.get("since"),
        "90m, or 2025-01-31",
    )
    .field("before", "Created before", query.get("before"), "now");
    let by_id = ActionForm::filter("/workflow", vec![hidden("namespace")], "Open");
    let by_id = by_id
        .field("app", "App", query.get("app"), "")
        .required()
        .field("id", "Id", "", "")
        .required();

    let purge = results
        .as_ref()
        .ok()
        .and_then(|results| purge_form(visit, search.clone(), results));
    let list = panel("instances", "Instances")
        .hint("the newest first")
        .tools(purge.unwrap_or_default());

    ConsolePage::new("workflows", "/workflows", "Workflows")
        .lead("Open an instance to see what it waits for.")
        .tools(tabs(
            [None]
                .into_iter()
                .chain(WorkflowPhase::ALL.map(Some))
                .map(tab),
        ))
        .with(panel("filter", "").body(filter.into_markup()))
        .with(list.body(render_result(&results, |results| {
            instance_table(visit, results)
        })))
        .with(panel("by-id", "Open an instance by its id").body(by_id.into_markup()))
}

fn instance_table(visit: &PageVisit, results: &WorkflowPage) -> Markup {
    let mut table = DataTable::new(&[
        "Instance",
        "Workflow",
        "App",
        "*Status",
        ">Created",
        ">Last step",
    ]);
    for line in &results.instances {
        let remark = line
            .failure
            .as_deref()
            .or(line.custom_status.as_deref())
            .unwrap_or_default();
        let cells = [
            instance_link(&line.namespace, &line.app, &line.id),
            plain(human::ellipsize(&line.name, MAX_CELL_CHARS)),
            app_link(line),
            status_badge(line.status).note(human::ellipsize(remark, MAX_CELL_CHARS)),
            relative_time(&line.created_at),
            relative_time(&line.updated_at),
        ];
        table.row(
            row_key(&[&line.namespace, &line.app, &line.id]),
            Tone::Plain,
            cells,
        );
    }

    let hint = if results.next.is_some() {
        "The next page may have some."
    } else {
        "Apps start them with Dapr's SDKs."
    };
    table
        .render_or_placeholder("No instances", hint)
        .and(visit.pager("after", results.next.as_deref()))
}

/// Renders the form that purges the ended instances that match the search.
///
/// Returns `None` if the search names no app, or cannot find an ended instance.
fn purge_form(visit: &PageVisit, search: ListWorkflows, results: &WorkflowPage) -> Option<Markup> {
    let ListWorkflows {
        app,
        name,
        status,
        since,
        before,
        ..
    } = search;
    let app = app?;
    if status.is_some_and(|status| !status.has_ended()) {
        return None;
    }
    let namespace = Some(results.instances.first()?.namespace.clone());

    let question = format!(
        "Delete all ended instances of {app} that match, with their children? This cannot be \
         undone."
    );
    let request = PurgeWorkflows {
        namespace,
        app,
        name,
        status,
        since,
        before,
        force: false,
        after: None,
    };

    Some(
        visit
            .form(&request, "Purge ended instances")
            .danger()
            .confirm(question)
            .into_markup(),
    )
}

pub async fn page(visit: &PageVisit) -> ConsolePage {
    let query = &visit.query;
    let page = ConsolePage::new(
        "workflow",
        "/workflows",
        human::ellipsize(query.get("id"), MAX_CELL_CHARS),
    );
    let request = GetWorkflow {
        namespace: query.non_empty("namespace"),
        app: query.get("app").to_owned(),
        id: query.get("id").to_owned(),
        limit: PAGE_EVENTS,
        after: query.non_empty("after"),
    };
    let details = match visit.request(request).await {
        Ok(details) => details,
        Err(refusal) if refusal.status == StatusCode::NOT_FOUND => {
            return page.with(panel("summary", "").body(empty(
                "There is no such instance",
                "It may have been purged.",
            )));
        }
        Err(refusal) => return page.with(refusal.notice()),
    };

    let tone = if details.is_blocked {
        Tone::Warn
    } else {
        Tone::Plain
    };
    let waiting = details
        .waiting
        .as_ref()
        .map(|sentence| notice(tone, sentence, Markup::default()));
    let text_panel = |id, title, text: &Option<String>| {
        panel(id, title).body(
            text.iter()
                .map(|text| code(&words::pretty_json(text)).within("padded"))
                .collect(),
        )
    };

    page.lead(format!(
        "An instance of the workflow {}",
        human::ellipsize(&details.instance.name, MAX_CELL_CHARS)
    ))
    .tools(lifecycle_buttons(visit, &details.instance))
    .with(
        panel("waiting", "")
            .class("bare")
            .body(waiting.unwrap_or_default()),
    )
    .with(panel("summary", "").body(summary(&details)))
    .with(text_panel("error", "Error", &details.error))
    .with(text_panel("input", "Input", &details.input))
    .with(text_panel("output", "Output", &details.output))
    .with(panel("timeline", "Timeline").body(timeline(visit, &details)))
    .with(raise_or_rerun(visit, &details))
}

fn summary(details: &WorkflowDetails) -> Markup {
    let line = &details.instance;
    let parent = details
        .parent
        .as_ref()
        .map(|parent| instance_link(&line.namespace, &parent.app, &parent.id));
    let custom_status = human::ellipsize(
        line.custom_status.as_deref().unwrap_or_default(),
        MAX_CELL_CHARS,
    );

    facts(vec![
        ("Status", status_badge(line.status).note(custom_status)),
        ("App", app_link(line)),
        ("Parent", parent.unwrap_or_else(dash)),
        ("Created", relative_time(&line.created_at)),
        ("Last step", relative_time(&line.updated_at)),
    ])
}

/// Renders the buttons that apply to an instance in its current status.
fn lifecycle_buttons(visit: &PageVisit, line: &WorkflowLine) -> Markup {
    let question = |verb| format!("{verb} this instance and its children? This cannot be undone.");
    if line.status.has_ended() {
        let purge = about!(line, PurgeWorkflow { force: false });
        return visit
            .form(&purge, "Purge")
            .danger()
            .confirm(question("Delete"))
            .into_markup();
    }

    let toggle = if line.status == WorkflowPhase::Suspended {
        visit.form(&about!(line, ResumeWorkflow {}), "Resume")
    } else {
        visit.form(&about!(line, SuspendWorkflow {}), "Suspend")
    };
    let terminate = visit.form(&about!(line, TerminateWorkflow {}), "Terminate");
    toggle
        .only_if(line.status != WorkflowPhase::Stalled)
        .into_markup()
        .and(terminate.danger().confirm(question("End")).into_markup())
}

/// Renders the form that reruns an ended instance, or that raises an event for any other.
fn raise_or_rerun(visit: &PageVisit, details: &WorkflowDetails) -> Markup {
    let line = &details.instance;
    if line.status.has_ended() {
        let request = about!(
            line,
            RerunWorkflow {
                step: None,
                new_id: None
            }
        );
        let form = visit.form(&request, "Rerun");
        let form = form.field("step", "From the step", "", "the first").field(
            "newId",
            "With the id",
            "",
            "a random one",
        );
        let form = form
            .text_area("Another input for that step, as JSON", "", "")
            .only_if(details.parent.is_none());
        panel("rerun", "Run it again").body(form.primary().with_output().into_markup())
    } else {
        let request = about!(
            line,
            RaiseWorkflowEvent {
                event: String::new()
            }
        );
        let form = visit.form(&request, "Raise");
        let form =
            form.field("event", "Name", "", "")
                .required()
                .text_area("Payload, as JSON", "", "{}");
        panel("raise", "Raise an event").body(
            form.primary()
                .only_if(line.status != WorkflowPhase::Stalled)
                .into_markup(),
        )
    }
}

fn timeline(visit: &PageVisit, details: &WorkflowDetails) -> Markup {
    let mut table = DataTable::new(&["Step", "What", "Name", "*Input, result or error", ">When"]);
    for (index, event) in details.events.iter().enumerate() {
        let Some(title) = &event.title else { continue };
        let remark_badge = event.remark().map(|remark| badge(Tone::Warn, remark));
        let name = event
            .name
            .iter()
            .map(|name| plain(human::ellipsize(name, MAX_CELL_CHARS)));
        let related = event
            .instance
            .iter()
            .map(|related| instance_link(&details.instance.namespace, &related.app, &related.id));
        let app = event
            .app
            .iter()
            .map(|app| inline("note", format!("at {app}")));
        let due = event
            .fire_at
            .iter()
            .map(|at| inline("dim", "due").and(relative_time(at)));

        let cells = [
            event.step.or(event.ends).map(plain).unwrap_or_default(),
            plain(title).and(remark_badge.unwrap_or_default()),
            name.chain(related).chain(app).collect(),
            event
                .data
                .iter()
                .chain(&event.error)
                .map(|text| code(text))
                .chain(due)
                .collect(),
            relative_time(&event.at),
        ];
        let tone = if event.error.is_some() {
            Tone::Bad
        } else {
            Tone::Plain
        };
        table.row(index, tone, cells);
    }

    let table = table.render_or_placeholder(
        "No steps yet",
        "They appear when a worker runs the instance.",
    );
    table.and(visit.pager("after", details.next.as_deref()))
}

pub fn instance_link(namespace: &str, app: &str, id: &str) -> Markup {
    let href = url(
        "/workflow",
        &[("namespace", namespace), ("app", app), ("id", id)],
    );
    link("mono", human::ellipsize(id, MAX_CELL_CHARS), href)
}

fn app_link(line: &WorkflowLine) -> Markup {
    let href = url(
        "/workflows",
        &[("namespace", &line.namespace), ("app", &line.app)],
    );
    link("", &line.app, href).note(namespace_label(&line.namespace))
}

fn status_badge(status: WorkflowPhase) -> Markup {
    let (label, tone) = label_and_tone(status);
    badge(tone, label.to_lowercase())
}

const fn label_and_tone(status: WorkflowPhase) -> (&'static str, Tone) {
    match status {
        WorkflowPhase::Pending => ("Pending", Tone::Plain),
        WorkflowPhase::Running => ("Running", Tone::Plain),
        WorkflowPhase::Suspended => ("Suspended", Tone::Warn),
        WorkflowPhase::Stalled => ("Stalled", Tone::Bad),
        WorkflowPhase::Completed => ("Completed", Tone::Good),
        WorkflowPhase::Failed => ("Failed", Tone::Bad),
        WorkflowPhase::Terminated => ("Terminated", Tone::Warn),
    }
}
