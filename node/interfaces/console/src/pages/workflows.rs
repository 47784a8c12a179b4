//! The search for instances of workflows, and one instance as a timeline.

use callboard_admin::client::AdminClient;
use callboard_admin::parameters::PageLimit;
use callboard_admin::requests::{
    GetWorkflow, ListWorkflows, PurgeWorkflow, PurgeWorkflows, RaiseWorkflowEvent, RerunWorkflow,
    ResumeWorkflow, SuspendWorkflow, TerminateWorkflow,
};
use callboard_admin::workflows::{WorkflowDetails, WorkflowLine, WorkflowPage, WorkflowPhase};
use callboard_util::human;
use http::StatusCode;

use super::parts::{CELL_TEXT, PAGE_ROWS, row_key, shown, unusual};
use crate::view::{
    ActionForm, ConsolePage, DataTable, Markup, Tone, badge, code, dash, empty, facts, inline,
    link, notice, panel, plain, tabs,
};
use crate::visit::{PageVisit, moment, url};
use crate::words;

/// The events of one page of a timeline.
const PAGE_EVENTS: PageLimit = PageLimit(200);

/// A request about the instance of a [`WorkflowLine`].
macro_rules! about {
    ($line:ident, $request:ident { $($rest:tt)* }) => {
        $request { namespace: Some($line.namespace.clone()), app: $line.app.clone(), id: $line.id.clone(), $($rest)* }
    };
}

pub async fn list_page(visit: &PageVisit) -> ConsolePage {
    let query = &visit.query;
    let search = ListWorkflows {
        namespace: query.given("namespace"),
        app: query.given("app"),
        id_prefix: None,
        name: query.given("name"),
        status: WorkflowPhase::named(query.get("status")),
        since: query.given("since"),
        before: query.given("before"),
        limit: PAGE_ROWS,
        after: query.given("after"),
    };
    let found = visit.ask(search.clone()).await;
    let tab = |status: Option<WorkflowPhase>| {
        let mut chosen = query.pairs();
        chosen.retain(|(name, _)| !["status", "after"].contains(name));
        chosen.extend(status.map(|status| ("status", status.name())));
        (
            status.map_or("All", |status| look(status).0),
            url("/workflows", &chosen),
            status == search.status,
        )
    };
    let kept = |name| (name, query.get(name).to_owned());
    let filter = ActionForm::filter(
        "/workflows",
        vec![kept("namespace"), kept("status")],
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
    let by_id = ActionForm::filter("/workflow", vec![kept("namespace")], "Open");
    let by_id = by_id
        .field("app", "App", query.get("app"), "")
        .required()
        .field("id", "Id", "", "")
        .required();
    let purge = found
        .as_ref()
        .ok()
        .and_then(|found| purge_form(visit, search.clone(), found));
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
        .with(panel("filter", "").body(filter.done()))
        .with(list.body(shown(&found, |found| instances(visit, found))))
        .with(panel("by-id", "Open an instance by its id").body(by_id.done()))
}

fn instances(visit: &PageVisit, found: &WorkflowPage) -> Markup {
    let mut table = DataTable::new(&[
        "Instance",
        "Workflow",
        "App",
        "*Status",
        ">Created",
        ">Last step",
    ]);
    for line in &found.instances {
        let remark = line
            .failure
            .as_deref()
            .or(line.custom_status.as_deref())
            .unwrap_or_default();
        let cells = [
            instance_link(&line.namespace, &line.app, &line.id),
            plain(human::shortened(&line.name, CELL_TEXT)),
            app_link(line),
            status_badge(line.status).note(human::shortened(remark, CELL_TEXT)),
            moment(&line.created_at),
            moment(&line.updated_at),
        ];
        table.row(
            row_key(&[&line.namespace, &line.app, &line.id]),
            Tone::Plain,
            cells,
        );
    }
    let hint = if found.next.is_some() {
        "The next page may have some."
    } else {
        "Apps start them with Dapr's SDKs."
    };
    table
        .or_empty("No instances", hint)
        .and(visit.pager("after", found.next.as_deref()))
}

/// `None`: the search names no app, or can find no ended instance.
fn purge_form(visit: &PageVisit, search: ListWorkflows, found: &WorkflowPage) -> Option<Markup> {
    let ListWorkflows {
        app,
        name,
        status,
        since,
        before,
        ..
    } = search;
    let app = app.filter(|_| status.is_none_or(WorkflowPhase::has_ended))?;
    let namespace = Some(found.instances.first()?.namespace.clone());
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
            .done(),
    )
}

pub async fn page(visit: &PageVisit) -> ConsolePage {
    let query = &visit.query;
    let page = ConsolePage::new(
        "workflow",
        "/workflows",
        human::shortened(query.get("id"), CELL_TEXT),
    );
    let request = GetWorkflow {
        namespace: query.given("namespace"),
        app: query.get("app").to_owned(),
        id: query.get("id").to_owned(),
        limit: PAGE_EVENTS,
        after: query.given("after"),
    };
    let details = match visit.ask(request).await {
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
    let text = |id, title, text: &Option<String>| {
        panel(id, title).body(
            text.iter()
                .map(|text| code(&words::pretty(text)).within("padded"))
                .collect(),
        )
    };
    page.lead(format!(
        "An instance of the workflow {}",
        human::shortened(&details.instance.name, CELL_TEXT)
    ))
    .tools(buttons(visit, &details.instance))
    .with(
        panel("waiting", "")
            .class("bare")
            .body(waiting.unwrap_or_default()),
    )
    .with(panel("summary", "").body(summary(&details)))
    .with(text("error", "Error", &details.error))
    .with(text("input", "Input", &details.input))
    .with(text("output", "Output", &details.output))
    .with(panel("timeline", "Timeline").body(timeline(visit, &details)))
    .with(raise_or_rerun(visit, &details))
}

fn summary(details: &WorkflowDetails) -> Markup {
    let line = &details.instance;
    let parent = details
        .parent
        .as_ref()
        .map(|parent| instance_link(&line.namespace, &parent.app, &parent.id));
    let custom_status =
        human::shortened(line.custom_status.as_deref().unwrap_or_default(), CELL_TEXT);
    facts(vec![
        ("Status", status_badge(line.status).note(custom_status)),
        ("App", app_link(line)),
        ("Parent", parent.unwrap_or_else(dash)),
        ("Created", moment(&line.created_at)),
        ("Last step", moment(&line.updated_at)),
    ])
}

fn buttons(visit: &PageVisit, line: &WorkflowLine) -> Markup {
    let question = |verb| format!("{verb} this instance and its children? This cannot be undone.");
    if line.status.has_ended() {
        let purge = about!(line, PurgeWorkflow { force: false });
        return visit
            .form(&purge, "Purge")
            .danger()
            .confirm(question("Delete"))
            .done();
    }
    let toggle = if line.status == WorkflowPhase::Suspended {
        visit.form(&about!(line, ResumeWorkflow {}), "Resume")
    } else {
        visit.form(&about!(line, SuspendWorkflow {}), "Suspend")
    };
    let terminate = visit.form(&about!(line, TerminateWorkflow {}), "Terminate");
    toggle
        .only_if(line.status != WorkflowPhase::Stalled)
        .done()
        .and(terminate.danger().confirm(question("End")).done())
}

fn raise_or_rerun(visit: &PageVisit, details: &WorkflowDetails) -> Markup {
    let line = &details.instance;
    if line.status.has_ended() {
        let form = visit.form(
            &about!(
                line,
                RerunWorkflow {
                    step: None,
                    new_id: None
                }
            ),
            "Rerun",
        );
        let form = form.field("step", "From the step", "", "the first").field(
            "newId",
            "With the id",
            "",
            "a random one",
        );
        let form = form
            .text_area("Another input for that step, as JSON", "", "")
            .only_if(details.parent.is_none());
        panel("rerun", "Run it again").body(form.primary().with_output().done())
    } else {
        let form = visit.form(
            &about!(
                line,
                RaiseWorkflowEvent {
                    event: String::new()
                }
            ),
            "Raise",
        );
        let form =
            form.field("event", "Name", "", "")
                .required()
                .text_area("Payload, as JSON", "", "{}");
        panel("raise", "Raise an event").body(
            form.primary()
                .only_if(line.status != WorkflowPhase::Stalled)
                .done(),
        )
    }
}

fn timeline(visit: &PageVisit, details: &WorkflowDetails) -> Markup {
    let mut table = DataTable::new(&["Step", "What", "Name", "*Input, result or error", ">When"]);
    for (at, event) in details.events.iter().enumerate() {
        let Some(title) = &event.title else { continue };
        let open = event.remark().map(|remark| badge(Tone::Warn, remark));
        let name = event
            .name
            .iter()
            .map(|name| plain(human::shortened(name, CELL_TEXT)));
        let other = event
            .instance
            .iter()
            .map(|other| instance_link(&details.instance.namespace, &other.app, &other.id));
        let app = event
            .app
            .iter()
            .map(|app| inline("note", format!("at {app}")));
        let due = event
            .fire_at
            .iter()
            .map(|at| inline("dim", "due").and(moment(at)));
        let cells = [
            event.step.or(event.ends).map(plain).unwrap_or_default(),
            plain(title).and(open.unwrap_or_default()),
            name.chain(other).chain(app).collect(),
            event
                .data
                .iter()
                .chain(&event.error)
                .map(|text| code(text))
                .chain(due)
                .collect(),
            moment(&event.at),
        ];
        table.row(
            at,
            if event.error.is_some() {
                Tone::Bad
            } else {
                Tone::Plain
            },
            cells,
        );
    }
    let table = table.or_empty(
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
    link("mono", human::shortened(id, CELL_TEXT), href)
}

fn app_link(line: &WorkflowLine) -> Markup {
    let href = url(
        "/workflows",
        &[("namespace", &line.namespace), ("app", &line.app)],
    );
    link("", &line.app, href).note(unusual(&line.namespace))
}

fn status_badge(status: WorkflowPhase) -> Markup {
    let (label, tone) = look(status);
    badge(tone, label.to_lowercase())
}

const fn look(status: WorkflowPhase) -> (&'static str, Tone) {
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
