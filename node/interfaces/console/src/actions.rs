//! Handles form submissions under `/do/`. Each action maps to one route of the cluster API, which
//! checks the user's permissions.
//!
//! The query string and the form's fields become the parameters of the route, and the field `body`
//! becomes its body. An unknown or empty parameter is refused here, because a missing one may mean
//! "all".

use crate::submissions::RecentSubmissions;
use askama::Template;
use callboard_admin::body::RawJson;
use callboard_admin::client::AdminClient;
use callboard_admin::data::{MethodAnswer, ScheduleChanges};
use callboard_admin::parameters::{InvalidParameter, from_fields};
use callboard_admin::requests::{
    AcknowledgeProblems, CallActor, ChangeWorkflows, DeleteActor, DeleteActorValue, DeleteKieValue,
    DeleteReminders, DeleteSetting, DiscardParked, DrainNode, FireReminders, ListSettingStores,
    MarkInstance, PurgeTopic, PurgeWorkflow, RaiseWorkflowEvent, RedeliverParked,
    RemoveConsumerGroup, RerunWorkflow, ResumeWorkflow, SendBackLetters, SetActorValue,
    SetKieValue, SetSetting, SuspendWorkflow, TerminateWorkflow, TraceProxy,
};
use callboard_admin::topics::TopicChange;
use callboard_admin::workflows::ChangedWorkflows;
use callboard_util::human;
use http::StatusCode;

use crate::forms::{ConsoleAction, FormValues};
use crate::pages::{self, proxies, workflows};
use crate::view::{ConsolePage, Markup, Tone, code, inline, markup, notice, plain};
use crate::visit::{ApiResult, PageVisit};
use crate::words;

/// How the cluster API says that a value no longer has the ETag or revision of the request. Its
/// status, 409, has other causes, too.
const OUTDATED: &str = "has changed since it was read";
/// The maximum number of pages that a bulk action on reminders or workflows processes.
const MAX_PAGES: usize = 200;
/// The maximum number of failures, and of skipped items, that an action lists.
const MAX_LISTED: usize = 5;

/// The rendered result of an action. The console's JavaScript extracts it from the response and
/// shows it on the current page.
#[derive(Template)]
#[template(path = "outcome.html")]
struct ActionOutcome {
    is_ok: bool,
    /// Whether the form was refused because the value that it edits has changed.
    is_outdated: bool,
    body: Markup,
}

impl ActionOutcome {
    fn new(is_ok: bool, body: Markup) -> Self {
        Self {
            is_ok,
            is_outdated: false,
            body,
        }
    }

    fn success(title: &str, body: Markup) -> Self {
        Self::new(true, notice(Tone::Good, title, body))
    }

    fn failure(title: &str, body: Markup) -> Self {
        Self::new(false, notice(Tone::Bad, title, body))
    }

    fn repeated() -> Self {
        let advice = plain("Load the page again to do it once more.");
        Self::new(
            false,
            notice(
                Tone::Warn,
                "This was sent before, so nothing was done.",
                advice,
            ),
        )
    }

    fn outdated() -> Self {
        let advice = "The page shows the new value, and your text is kept. Save again to replace \
                      the value.";
        Self {
            is_outdated: true,
            ..Self::failure("The value has changed meanwhile.", plain(advice))
        }
    }
}

/// Runs the action that the path names, and returns the result page with its HTTP status.
///
/// The status is 200 even if the page reports a failure, unless the user lacks permission.
pub async fn run(
    visit: &PageVisit,
    mut form: FormValues,
    submissions: &RecentSubmissions,
) -> (StatusCode, ConsolePage) {
    let action = visit.path.strip_prefix("/do/").unwrap_or_default();
    // A query parameter overrides the form field of the same name, unless it is empty.
    for (name, value) in &visit.query.0 {
        if !value.is_empty() || !form.0.contains_key(name) {
            form.0.insert(name.clone(), value.clone());
        }
    }

    let is_edit = form.0.contains_key("body")
        && ["etag", "revision"]
            .iter()
            .any(|name| form.0.contains_key(*name));
    let result = if submissions.is_repeat(action, &mut form) {
        Ok(Some(ActionOutcome::repeated()))
    } else {
        perform(visit, action, form).await
    };

    let (status, outcome) = match result {
        Ok(Some(outcome)) => (StatusCode::OK, outcome),
        Err(refusal) if is_edit && refusal.message.contains(OUTDATED) => {
            (StatusCode::OK, ActionOutcome::outdated())
        }
        Ok(None) => return (StatusCode::NOT_FOUND, pages::not_found()),
        Err(refusal) => {
            // A trace changes nothing, so its failure is not a matter of the right to make changes.
            let status = if visit.may_change() || action == TraceProxy::NAME {
                StatusCode::OK
            } else {
                refusal.status
            };
            (
                status,
                ActionOutcome::failure(
                    "That has failed.",
                    plain(words::sentence(&refusal.message)),
                ),
            )
        }
    };

    (
        status,
        ConsolePage::new("outcome", "", "Result")
            .without_refresh()
            .with(markup(&outcome)),
    )
}

/// Dispatches an action by name. Returns `None` if there is no such action.
async fn perform(
    visit: &PageVisit,
    action: &str,
    mut form: FormValues,
) -> ApiResult<Option<ActionOutcome>> {
    // Without JavaScript, a browser sends each line break as CR LF.
    let body = form
        .0
        .remove("body")
        .unwrap_or_default()
        .replace("\r\n", "\n");

    Ok(Some(match action {
        DrainNode::NAME => run_simple::<DrainNode>(visit, form, (), "The drain has begun.").await?,
        AcknowledgeProblems::NAME => {
            run_simple::<AcknowledgeProblems>(visit, form, (), "It is acknowledged.").await?
        }
        SetActorValue::NAME => {
            run_simple::<SetActorValue>(visit, form, RawJson(body.into()), "The value is saved.")
                .await?
        }
        DeleteActorValue::NAME => {
            run_simple::<DeleteActorValue>(visit, form, (), "The value is deleted.").await?
        }
        DeleteActor::NAME => {
            run_simple::<DeleteActor>(visit, form, (), "The actor is deleted.").await?
        }
        RemoveConsumerGroup::NAME => {
            run_simple::<RemoveConsumerGroup>(visit, form, (), "The group is removed.").await?
        }
        DeleteSetting::NAME => {
            run_simple::<DeleteSetting>(visit, form, (), "The item is deleted.").await?
        }
        SetKieValue::NAME => {
            run_simple::<SetKieValue>(visit, form, body, "The item is saved.").await?
        }
        DeleteKieValue::NAME => {
            run_simple::<DeleteKieValue>(visit, form, (), "The item is deleted.").await?
        }
        MarkInstance::NAME => {
            run_simple::<MarkInstance>(visit, form, (), "The change is saved.").await?
        }
        SetSetting::NAME => save_setting(visit, parse_request(form)?, body).await?,
        CallActor::NAME => call_outcome(
            &visit
                .send(parse_request::<CallActor>(form)?, body.into())
                .await?,
        ),
        FireReminders::NAME => {
            let first: FireReminders = parse_request(form)?;
            change_all(visit, "Fired", move |after| FireReminders {
                after,
                ..first.clone()
            })
            .await?
        }
        DeleteReminders::NAME => {
            let first: DeleteReminders = parse_request(form)?;
            change_all(visit, "Deleted", move |after| DeleteReminders {
                after,
                ..first.clone()
            })
            .await?
        }
        RedeliverParked::NAME => topic_outcome(
            "Events that are queued for delivery",
            visit
                .request(parse_request::<RedeliverParked>(form)?)
                .await?,
        ),
        SendBackLetters::NAME => topic_outcome(
            "Events that were sent back",
            visit
                .request(parse_request::<SendBackLetters>(form)?)
                .await?,
        ),
        DiscardParked::NAME => topic_outcome(
            "Deleted events",
            visit.request(parse_request::<DiscardParked>(form)?).await?,
        ),
        PurgeTopic::NAME => topic_outcome(
            "Deleted events",
            visit.request(parse_request::<PurgeTopic>(form)?).await?,
        ),
        RaiseWorkflowEvent::NAME => {
            run_simple::<RaiseWorkflowEvent>(visit, form, body, "The event is raised.").await?
        }
        SuspendWorkflow::NAME => {
            run_simple::<SuspendWorkflow>(visit, form, body, "It is suspended.").await?
        }
        ResumeWorkflow::NAME => {
            run_simple::<ResumeWorkflow>(visit, form, body, "It is resumed.").await?
        }
        TerminateWorkflow::NAME => {
            run_simple::<TerminateWorkflow>(visit, form, body, "It is terminated.").await?
        }
        PurgeWorkflow::NAME => {
            run_simple::<PurgeWorkflow>(visit, form, (), "The instance is deleted.").await?
        }
        RerunWorkflow::NAME => rerun(visit, parse_request(form)?, body).await?,
        ChangeWorkflows::NAME => {
            let first: ChangeWorkflows = parse_request(form)?;
            let verb = first.outcome_verb();
            change_all(visit, &verb, move |after| ChangeWorkflows {
                after,
                ..first.clone()
            })
            .await?
        }
        TraceProxy::NAME => {
            let trace = visit.request(parse_request::<TraceProxy>(form)?).await?;
            ActionOutcome::new(true, proxies::render_trace(&trace))
        }
        _ => return Ok(None),
    }))
}

/// Builds a request from form fields. Empty optional fields count as absent.
fn parse_request<R: ConsoleAction>(form: FormValues) -> Result<R, InvalidParameter> {
    from_fields(&without_empty(form, R::OPTIONAL).0)
}

/// Removes the `optional` fields that are empty.
fn without_empty(mut form: FormValues, optional: &[&str]) -> FormValues {
    form.0
        .retain(|name, value| !value.is_empty() || !optional.contains(&name.as_str()));
    form
}

/// Runs an action whose outcome is one fixed sentence.
async fn run_simple<R: ConsoleAction>(
    visit: &PageVisit,
    form: FormValues,
    body: R::Body,
    sentence: &str,
) -> ApiResult<ActionOutcome> {
    visit.send(parse_request::<R>(form)?, body).await?;
    Ok(ActionOutcome::success(sentence, Markup::default()))
}

/// Saves a configuration item, with a warning if no running app defines its store.
async fn save_setting(
    visit: &PageVisit,
    item: SetSetting,
    value: String,
) -> ApiResult<ActionOutcome> {
    visit.send(item.clone(), value).await?;

    let stores = visit.request(ListSettingStores::default()).await.ok();
    let warning = stores.and_then(|stores| {
        stores.unknown_store_warning(
            &item.namespace.unwrap_or_default(),
            &item.store.unwrap_or_default(),
        )
    });

    let tone = if warning.is_some() {
        Tone::Warn
    } else {
        Tone::Good
    };
    let warning = warning.map(plain).unwrap_or_default();
    Ok(ActionOutcome::new(
        true,
        notice(tone, "The item is saved.", warning),
    ))
}

async fn rerun(
    visit: &PageVisit,
    request: RerunWorkflow,
    input: String,
) -> ApiResult<ActionOutcome> {
    let namespace = request.namespace.clone().unwrap_or_default();
    let started = visit.send(request, input).await?;
    Ok(ActionOutcome::success(
        "It runs again.",
        workflows::instance_link(&namespace, &started.app, &started.id),
    ))
}

fn call_outcome(response: &MethodAnswer) -> ActionOutcome {
    let duration = human::millis(response.duration_ms);
    let body = match response.body.as_str() {
        "" => inline("dim", "The answer has no body."),
        body => code(&words::pretty_json(body)),
    };
    let body = body.note(if response.is_partial {
        "The answer is cut, or is no text."
    } else {
        ""
    });
    ActionOutcome::success(
        &format!("Status {}, after {duration}", response.status),
        body,
    )
}

fn topic_outcome(label: &str, change: TopicChange) -> ActionOutcome {
    ActionOutcome::success(
        &format!("{label}: {}.", human::count(change.done)),
        Markup::default(),
    )
}

/// The result of a bulk action on one page of items.
struct ChangedPage {
    done: u64,
    skipped: Vec<String>,
    failed: Vec<String>,
    next: Option<String>,
}

impl From<ScheduleChanges> for ChangedPage {
    fn from(page: ScheduleChanges) -> Self {
        Self {
            done: page.done,
            skipped: Vec::new(),
            failed: page.failed,
            next: page.next,
        }
    }
}

impl From<ChangedWorkflows> for ChangedPage {
    fn from(page: ChangedWorkflows) -> Self {
        Self {
            done: page.changed.len() as u64,
            skipped: page.skipped,
            failed: page.failed,
            next: page.next,
        }
    }
}

/// The items that a bulk action has not changed: their number, and the reasons of the first ones.
#[derive(Default)]
struct UnchangedItems {
    count: usize,
    reasons: Vec<String>,
}

impl UnchangedItems {
    fn add(&mut self, reasons: Vec<String>) {
        self.count += reasons.len();
        self.reasons.extend(reasons);
        self.reasons.truncate(MAX_LISTED);
    }
}

/// Runs a bulk action over at most `MAX_PAGES` pages. `page_after` builds the request for the page
/// that follows a cursor.
async fn change_all<R: ConsoleAction<Body: Default, Response: Into<ChangedPage>>>(
    visit: &PageVisit,
    verb: &str,
    page_after: impl Fn(Option<String>) -> R,
) -> ApiResult<ActionOutcome> {
    let mut done = 0;
    let mut skipped = UnchangedItems::default();
    let mut failed = UnchangedItems::default();
    let mut next = None;
    for _ in 0..MAX_PAGES {
        let page: ChangedPage = visit
            .send(page_after(next), R::Body::default())
            .await?
            .into();
        done += page.done;
        skipped.add(page.skipped);
        failed.add(page.failed);

        next = page.next;
        if next.is_none() {
            break;
        }
    }

    let mut title = format!("{verb}: {}.", human::count(done));
    for (label, items) in [("Failed", &failed), ("Skipped", &skipped)] {
        if items.count > 0 {
            title += &format!(" {label}: {}.", human::count(items.count));
        }
    }

    let truncation_note = if next.is_some() {
        "There are more. The command line handles all of them."
    } else {
        ""
    };
    let reasons = failed.reasons.iter().chain(&skipped.reasons);
    let details = reasons
        .map(|reason| inline("item", reason))
        .collect::<Markup>()
        .note(truncation_note);

    Ok(match failed.count {
        0 => ActionOutcome::success(&title, details),
        _ => ActionOutcome::failure(&title, details),
    })
}
