//! The page of one workflow instance. `timeline` has its history, and `list` the search for
//! instances.

mod list;
mod timeline;

use callboard_admin::client::AdminClient;
use callboard_admin::parameters::PageLimit;
use callboard_admin::requests::{
    GetWorkflow, PurgeWorkflow, RaiseWorkflowEvent, RerunWorkflow, ResumeWorkflow, SuspendWorkflow,
    TerminateWorkflow,
};
use callboard_admin::workflows::{WorkflowDetails, WorkflowLine, WorkflowPhase};
use callboard_util::human;
use http::StatusCode;

pub use self::list::list_page;
use self::timeline::{shows_steps, timeline_panel};
use super::parts::{MAX_CELL_CHARS, namespace_label};
use crate::downloads::payload_link;
use crate::view::{
    ConsolePage, Markup, Tone, badge, code, dash, empty, facts, link, notice, panel,
};
use crate::visit::{PageVisit, relative_time, url};
use crate::words;

/// The number of steps or events on one page of a timeline.
const PAGE_EVENTS: PageLimit = PageLimit(200);
/// The label of the checkbox `dropEvents` of a rerun.
const DROP_EVENTS_LABEL: &str = "Drop the events that arrived after the step";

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
        steps: shows_steps(visit),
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
    // The id of each panel is also the name of its payload.
    let text_panel = |id, title, text: &Option<String>| {
        panel(id, title)
            .tools(payload_link(&details.instance, id))
            .body(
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
    .with(timeline_panel(visit, &details))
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

    let mut status = status_badge(line.status).note(&custom_status);
    if line
        .custom_status
        .as_ref()
        .is_some_and(|text| *text != custom_status)
    {
        status = status.and(payload_link(line, "customStatus"));
    }

    facts(vec![
        ("Status", status),
        ("App", app_link(&line.namespace, &line.app)),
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

    // A stalled instance may be suspended or not. Some kinds of stall refuse both requests.
    let suspend = visit
        .form(&about!(line, SuspendWorkflow {}), "Suspend")
        .only_if(line.status != WorkflowPhase::Suspended);
    let resume = visit
        .form(&about!(line, ResumeWorkflow {}), "Resume")
        .only_if(matches!(
            line.status,
            WorkflowPhase::Suspended | WorkflowPhase::Stalled
        ));
    let terminate = visit.form(&about!(line, TerminateWorkflow {}), "Terminate");

    suspend
        .into_markup()
        .and(resume.into_markup())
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
                activity: None,
                drop_events: false,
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
            .checkbox("dropEvents", DROP_EVENTS_LABEL)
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
        panel("raise", "Raise an event").body(form.primary().into_markup())
    }
}

pub fn instance_link(namespace: &str, app: &str, id: &str) -> Markup {
    let href = url(
        "/workflow",
        &[("namespace", namespace), ("app", app), ("id", id)],
    );
    link("mono", human::ellipsize(id, MAX_CELL_CHARS), href)
}

fn app_link(namespace: &str, app: &str) -> Markup {
    let href = url("/workflows", &[("namespace", namespace), ("app", app)]);
    link("", app, href).note(namespace_label(namespace))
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
