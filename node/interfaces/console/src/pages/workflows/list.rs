//! The search for workflow instances: their counts by status, the actions on all that match, and
//! the workers.

use callboard_admin::client::AdminClient;
use callboard_admin::parameters::PageLimit;
use callboard_admin::requests::{
    ChangeWorkflows, CountWorkflows, ListWorkflowWorkers, ListWorkflows,
};
use callboard_admin::workflows::{
    BulkAction, WorkflowConcurrencyLimits, WorkflowCount, WorkflowPage, WorkflowPhase,
    WorkflowWorkerList,
};
use callboard_util::human;
use futures_util::future::join3;

use super::{DROP_EVENTS_LABEL, app_link, instance_link, label_and_tone, status_badge};
use crate::pages::parts::{MAX_CELL_CHARS, PAGE_ROWS, render_result, row_key};
use crate::view::{
    ActionForm, ConsolePage, DataTable, Markup, Tone, badge, dash, notice, panel, plain, tabs,
};
use crate::visit::{PageVisit, relative_time, url};

/// The number of instances that one request of a bulk action changes.
const BULK_PAGE: PageLimit = PageLimit(500);

pub async fn list_page(visit: &PageVisit) -> ConsolePage {
    let query = &visit.query;
    let status = WorkflowPhase::from_name(query.get("status"));
    if status.is_none() && !query.get("status").is_empty() {
        // Without the status, the bulk actions would reach all instances.
        let refusal = notice(Tone::Bad, "There is no such status.", Markup::default());
        return ConsolePage::new("workflows", "/workflows", "Workflows").with(refusal);
    }

    let search = ListWorkflows {
        namespace: query.non_empty("namespace"),
        app: query.non_empty("app"),
        id_prefix: None,
        name: query.non_empty("name"),
        status,
        since: query.non_empty("since"),
        before: query.non_empty("before"),
        diagnose: true,
        limit: PAGE_ROWS,
        after: query.non_empty("after"),
    };
    let count = CountWorkflows {
        namespace: search.namespace.clone(),
        app: search.app.clone(),
        name: search.name.clone(),
        since: search.since.clone(),
        before: search.before.clone(),
    };
    let (results, counts, workers) = join3(
        visit.request(search.clone()),
        visit.request(count),
        visit.request(ListWorkflowWorkers {}),
    )
    .await;

    // Without counts, the tabs have no numbers and there are no bulk actions.
    let counts = counts.map(|response| response.counts).unwrap_or_default();
    let bulk = BulkForms {
        visit,
        search: &search,
        counts: &counts,
    };
    let hint = if search.app.is_some() {
        "the newest first"
    } else {
        "the newest first; choose an app to change all that match"
    };
    let instances = panel("instances", "Instances")
        .hint(hint)
        .tools(bulk.buttons())
        .body(render_result(&results, |page| instance_table(visit, page)));

    ConsolePage::new("workflows", "/workflows", "Workflows")
        .lead("Open an instance to see what it waits for.")
        .tools(status_tabs(visit, search.status, &counts))
        .with(panel("filter", "").body(filter_form(visit)))
        .with(instances)
        .with(panel("rerun", "Run them again").body(bulk.rerun_form()))
        .with(panel("workers", "Workers").body(render_result(&workers, worker_table)))
        .with(panel("by-id", "Open an instance by its id").body(by_id_form(visit)))
}

fn status_tabs(
    visit: &PageVisit,
    current: Option<WorkflowPhase>,
    counts: &[WorkflowCount],
) -> Markup {
    let tab = |status: Option<WorkflowPhase>| {
        let mut parameters = visit.query.pairs();
        parameters.retain(|(name, _)| !["status", "after"].contains(name));
        parameters.extend(status.map(|status| ("status", status.name())));

        let name = status.map_or("All", |status| label_and_tone(status).0);
        let statuses = status.map_or(WorkflowPhase::ALL.to_vec(), |status| vec![status]);
        let label = match format_total(counts, &statuses) {
            Some(total) => format!("{name} {total}"),
            None => name.to_owned(),
        };
        (label, url("/workflows", &parameters), status == current)
    };

    let statuses = [None].into_iter().chain(WorkflowPhase::ALL.map(Some));
    tabs(statuses.map(tab))
}

/// Formats the number of instances with these statuses, such as `10,000+`. Returns `None` if it is
/// zero.
fn format_total(counts: &[WorkflowCount], statuses: &[WorkflowPhase]) -> Option<String> {
    let mut selected = counts
        .iter()
        .filter(|count| statuses.contains(&count.status));
    let total: u64 = selected.clone().map(|count| count.count).sum();
    let is_lower_bound = selected.any(|count| count.is_lower_bound);

    let suffix = if is_lower_bound { "+" } else { "" };
    (total > 0).then(|| format!("{}{suffix}", human::count(total)))
}

fn filter_form(visit: &PageVisit) -> Markup {
    let query = &visit.query;
    let hidden = ["namespace", "status"].map(|name| (name, query.get(name).to_owned()));

    ActionForm::filter("/workflows", hidden.to_vec(), "Search")
        .field("app", "App", query.get("app"), "all apps")
        .field("name", "Workflow", query.get("name"), "all names")
        .field(
            "since",
            "Created since",
            query.get("since"),
            "90m, or 2025-01-31",
        )
        .field("before", "Created before", query.get("before"), "now")
        .into_markup()
}

fn by_id_form(visit: &PageVisit) -> Markup {
    let query = &visit.query;
    let hidden = vec![("namespace", query.get("namespace").to_owned())];

    ActionForm::filter("/workflow", hidden, "Open")
        .field("app", "App", query.get("app"), "")
        .required()
        .field("id", "Id", "", "")
        .required()
        .into_markup()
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
        let mut status = status_badge(line.status);
        let mut tone = Tone::Plain;
        if line.blocked.is_some() || line.status == WorkflowPhase::Stalled {
            status = status.and(badge(Tone::Warn, "blocked"));
            tone = Tone::Warn;
        }

        let remarks = [&line.blocked, &line.failure, &line.custom_status];
        let remark = remarks.into_iter().find_map(Option::as_deref);
        let cells = [
            instance_link(&line.namespace, &line.app, &line.id),
            plain(human::ellipsize(&line.name, MAX_CELL_CHARS)),
            app_link(&line.namespace, &line.app),
            status.note(human::ellipsize(remark.unwrap_or_default(), MAX_CELL_CHARS)),
            relative_time(&line.created_at),
            relative_time(&line.updated_at),
        ];
        table.row(
            row_key(&[&line.namespace, &line.app, &line.id]),
            tone,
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

fn worker_table(list: &WorkflowWorkerList) -> Markup {
    let mut table = DataTable::new(&[
        "App",
        "Node",
        ">Workers",
        "Workflows at a time",
        "Activities at a time",
        ">Largest item",
    ]);
    for line in &list.workers {
        let tone = if line.streams == 0 {
            Tone::Warn
        } else {
            Tone::Plain
        };
        let cells = [
            app_link(&line.namespace, &line.app),
            plain(&line.node),
            plain(human::count(line.streams)),
            limits_cell(&line.workflow_limits),
            limits_cell(&line.activity_limits),
            plain(human::size(line.max_item_bytes)),
        ];
        table.row(
            row_key(&[&line.namespace, &line.app, &line.node]),
            tone,
            cells,
        );
    }

    table.render_or_placeholder(
        "No workers",
        "An app becomes one when it starts the workflow runtime of its SDK.",
    )
}

fn limits_cell(limits: &WorkflowConcurrencyLimits) -> Markup {
    let per_node = limits.per_node.map(|limit| format!("{limit} at this node"));
    let global = limits.global.map(|limit| format!("{limit} at all nodes"));
    let by_name = limits
        .by_name
        .iter()
        .map(|(name, limit)| format!("{limit} of {name}"));

    let parts: Vec<_> = per_node.into_iter().chain(global).chain(by_name).collect();
    if parts.is_empty() {
        dash()
    } else {
        plain(human::ellipsize(&parts.join(", "), MAX_CELL_CHARS))
    }
}

/// Builds the forms that change all instances that match a search.
struct BulkForms<'a> {
    visit: &'a PageVisit,
    search: &'a ListWorkflows,
    counts: &'a [WorkflowCount],
}

impl BulkForms<'_> {
    /// Renders the actions that need no further input.
    fn buttons(&self) -> Markup {
        let reversible = [BulkAction::Suspend, BulkAction::Resume]
            .into_iter()
            .filter_map(|action| self.form(action));
        let destructive = [BulkAction::Terminate, BulkAction::Purge]
            .into_iter()
            .filter_map(|action| Some(self.form(action)?.danger()));

        reversible
            .chain(destructive)
            .map(ActionForm::into_markup)
            .collect()
    }

    fn rerun_form(&self) -> Markup {
        let Some(form) = self.form(BulkAction::Rerun) else {
            return Markup::default();
        };

        form.field("activity", "From the activity", "", "the one that failed")
            .checkbox("dropEvents", DROP_EVENTS_LABEL)
            .checkbox("includeCopies", "Also the copies of earlier reruns")
            .checkbox("dryRun", "Only count them")
            .primary()
            .with_output()
            .into_markup()
    }

    /// Returns the form of an action, which asks for a confirmation with the count.
    ///
    /// Returns `None` if the search names no app, or finds no instance that the action applies to.
    fn form(&self, action: BulkAction) -> Option<ActionForm> {
        let search = self.search.clone();
        let request = ChangeWorkflows {
            name: search.name,
            status: search.status,
            since: search.since,
            before: search.before,
            limit: BULK_PAGE,
            ..ChangeWorkflows::new(action, search.namespace, search.app?)
        };
        let statuses = request.statuses();
        let total = format_total(self.counts, &statuses)?;

        let noun = if total == "1" {
            "instance"
        } else {
            "instances"
        };
        let names: Vec<_> = statuses.iter().map(|status| status.name()).collect();
        let consequence = match action {
            BulkAction::Suspend | BulkAction::Resume => "",
            BulkAction::Terminate | BulkAction::Purge => {
                " This includes all children, and those that have come to match since the count. It \
                 cannot be undone."
            }
            BulkAction::Rerun => {
                " Each runs again from the chosen activity, with the steps that ran beside it. \
                 Children, and instances that have been rerun before, are skipped."
            }
        };

        // The counts do not know which instances a rerun skips.
        let bound = if action == BulkAction::Rerun {
            "up to "
        } else {
            ""
        };
        let button = format!("{} {bound}{total}", action.verb());
        let question = format!(
            "{button} matching {noun} of {} ({})?{consequence}",
            request.app,
            names.join(", ").to_lowercase()
        );
        Some(self.visit.form(&request, &button).confirm(question))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_total_is_a_lower_bound_if_one_of_its_counts_is() {
        use WorkflowPhase::{Completed, Failed, Pending, Running};
        let counts = [(Pending, 2), (Running, 3), (Completed, 10_000), (Failed, 0)].map(
            |(status, count)| WorkflowCount {
                status,
                count,
                is_lower_bound: status == Completed,
            },
        );

        let total = |statuses: &[WorkflowPhase]| format_total(&counts, statuses);
        assert_eq!(total(&[Pending, Running]).as_deref(), Some("5"));
        assert_eq!(total(&WorkflowPhase::ALL).as_deref(), Some("10,005+"));
        assert_eq!(total(&[Failed]), None);
    }
}
