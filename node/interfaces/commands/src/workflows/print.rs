//! Prints instances and their histories. Lists and histories have the columns and the fields of
//! `dapr workflow`.

use std::io::{self, Write};

use callboard_admin::workflows::{WorkflowDetails, WorkflowEventLine, WorkflowLine, WorkflowPhase};
use callboard_base::clock;
use callboard_util::human;
use chrono::DateTime;
use serde_json::{Value, json};

use super::args::WorkflowForm;
use crate::table::{self, printable};

/// The maximum width of a cell. Users copy ids from the table, and the ids of child workflows are
/// long.
const MAX_CELL_WIDTH: usize = 160;

/// The title of each column, and its field.
type FieldColumns = [(&'static str, &'static str)];

const WIDE_INSTANCES: &FieldColumns = &[
    ("NAMESPACE", "namespace"),
    ("APP ID", "appID"),
    ("NAME", "name"),
    ("INSTANCE ID", "instanceID"),
    ("CREATED", "created"),
    ("LAST UPDATE", "lastUpdate"),
    ("STATUS", "runtimeStatus"),
    ("CUSTOM STATUS", "customStatus"),
    ("FAILURE MESSAGE", "failureMessage"),
];
const SHORT_INSTANCES: &FieldColumns = &[
    ("NAME", "name"),
    ("ID", "instanceID"),
    ("STATUS", "runtimeStatus"),
    ("CUSTOM STATUS", "customStatus"),
    ("AGE", "age"),
    ("APP ID", "appID"),
];
const WIDE_EVENTS: &FieldColumns = &[
    ("PLAY", "play"),
    ("TYPE", "type"),
    ("NAME", "name"),
    ("EVENTID", "eventId"),
    ("TIMESTAMP", "timestamp"),
    ("ELAPSED", "elapsed"),
    ("STATUS", "status"),
    ("DETAILS", "details"),
    ("ROUTER", "router"),
    ("EXECUTION_ID", "executionId"),
    ("ATTRS", "attrs"),
];
const SHORT_EVENTS: &FieldColumns = &[
    ("TYPE", "type"),
    ("NAME", "name"),
    ("EVENTID", "eventId"),
    ("ELAPSED", "elapsed"),
    ("STATUS", "status"),
    ("DETAILS", "details"),
];

/// Prints a list of instances.
pub fn instances(
    out: &mut impl Write,
    lines: &[WorkflowLine],
    form: WorkflowForm,
) -> anyhow::Result<()> {
    let now = human::rfc3339(clock::wall());
    let row = |line: &WorkflowLine| {
        json!({
            "namespace": line.namespace,
            "appID": line.app,
            "name": line.name,
            "instanceID": line.id,
            "created": line.created_at,
            "lastUpdate": line.updated_at,
            "age": format_elapsed(&line.created_at, &now),
            "runtimeStatus": line.status,
            "customStatus": table::optional(line.custom_status.as_ref()),
            "failureMessage": table::optional(line.failure.as_ref()),
        })
    };

    let columns = if form == WorkflowForm::Wide {
        WIDE_INSTANCES
    } else {
        SHORT_INSTANCES
    };
    print_rows(
        out,
        &lines.iter().map(row).collect::<Vec<_>>(),
        form,
        columns,
        "instanceID",
    )
}

/// Prints the stored events of an instance, each with the time since the previous one.
pub fn history(
    out: &mut impl Write,
    details: &WorkflowDetails,
    form: WorkflowForm,
) -> anyhow::Result<()> {
    let WorkflowDetails {
        instance, events, ..
    } = details;
    let row = |(event, previous): (&WorkflowEventLine, &WorkflowEventLine)| {
        let default_status = if event.error.is_some() {
            WorkflowPhase::Failed
        } else {
            WorkflowPhase::Running
        };
        let is_result = event.ends.is_some() || event.status.is_some_and(WorkflowPhase::has_ended);
        let data_label = if is_result { "output" } else { "input" };
        let ended_step = event.ends.map(|step| step.to_string());
        let related_instance = event
            .instance
            .as_ref()
            .map(|related_instance| related_instance.id.clone());

        json!({
            "namespace": instance.namespace,
            "appID": instance.app,
            "play": event.turn,
            "type": event.kind,
            "name": event.name,
            "eventId": event.step,
            "timestamp": event.at,
            "elapsed": format_elapsed(&previous.at, &event.at),
            "status": event.status.unwrap_or(default_status),
            "details": join_pairs(
                &[
                    ("eventId", &ended_step),
                    ("fireAt", &event.fire_at),
                    ("instanceId", &related_instance),
                ],
                ",",
            ),
            "router": event.app
                .as_ref()
                .map_or(instance.app.clone(), |app| format!("{}->{app}", instance.app)),
            "executionId": event.execution_id,
            "attrs": join_pairs(&[(data_label, &event.data), ("errorMsg", &event.error)], ";"),
        })
    };

    // The first event is its own predecessor, so its elapsed time is zero.
    let previous = events.first().into_iter().chain(events);
    let stored = events.iter().take_while(|event| event.turn.is_some());
    let columns = if form == WorkflowForm::Wide {
        WIDE_EVENTS
    } else {
        SHORT_EVENTS
    };
    print_rows(
        out,
        &stored.zip(previous).map(row).collect::<Vec<_>>(),
        form,
        columns,
        "eventId",
    )
}

/// Prints a human-readable summary of an instance, followed by its steps.
pub fn timeline(out: &mut impl Write, details: &WorkflowDetails) -> io::Result<()> {
    let WorkflowLine {
        name,
        id,
        app,
        status,
        custom_status,
        ..
    } = &details.instance;
    writeln!(
        out,
        "{}",
        printable(&format!("{name} {id} of {app}: {}", status.name()))
    )?;

    let parent = details
        .parent
        .as_ref()
        .map(|parent| format!("{} of {}", parent.id, parent.app));
    for (label, text) in [
        ("", &details.waiting),
        ("Parent: ", &parent),
        ("Custom status: ", custom_status),
        ("Input: ", &details.input),
        ("Output: ", &details.output),
        ("Error: ", &details.error),
    ] {
        if let Some(text) = text {
            writeln!(
                out,
                "{label}{}",
                text.lines().map(printable).collect::<Vec<_>>().join("\n  ")
            )?;
        }
    }

    let steps: Vec<_> = details.events.iter().filter_map(timeline_row).collect();
    if steps.is_empty() {
        return Ok(());
    }
    writeln!(out)?;
    table::print_with_max_width(
        out,
        &["TIME", "STEP", "WHAT", "NAME", "DATA"],
        &steps,
        MAX_CELL_WIDTH,
    )
}

/// Returns the table row for an event, or `None` if the event has no title.
fn timeline_row(event: &WorkflowEventLine) -> Option<Vec<String>> {
    let remark = table::optional(event.remark().map(|remark| format!(", {remark}")));
    let event = event.clone();
    let names = [
        event.name,
        event.instance.map(|other| other.id),
        event.app.map(|app| format!("at {app}")),
    ];

    Some(vec![
        event.at,
        table::optional(event.step.or(event.ends)),
        event.title? + &remark,
        names.into_iter().flatten().collect::<Vec<_>>().join(" "),
        table::optional(event.error.or(event.data).or(event.fire_at)),
    ])
}

/// Prints `rows` in the given form. The `Ids` form prints only the field `id_field`.
fn print_rows(
    out: &mut impl Write,
    rows: &[Value],
    form: WorkflowForm,
    columns: &FieldColumns,
    id_field: &str,
) -> anyhow::Result<()> {
    match form {
        WorkflowForm::Json => writeln!(out, "{}", serde_json::to_string_pretty(rows)?)?,
        WorkflowForm::Yaml => write!(out, "{}", serde_yaml_ng::to_string(rows)?)?,
        WorkflowForm::Ids => {
            for row in rows {
                let id = table::cell(row.get(id_field));
                if !id.is_empty() {
                    writeln!(out, "{}", printable(&id))?;
                }
            }
        }
        WorkflowForm::Short | WorkflowForm::Wide if rows.is_empty() => writeln!(out, "None.")?,
        WorkflowForm::Short | WorkflowForm::Wide => {
            // Scripts split each line at spaces, so no cell may be empty.
            let dash_if_empty = |cell: String| {
                if cell.is_empty() {
                    "-".to_owned()
                } else {
                    cell
                }
            };
            let cells = |row: &Value| {
                columns
                    .iter()
                    .map(|(_, field)| dash_if_empty(table::cell(row.get(field))))
                    .collect()
            };

            let titles: Vec<_> = columns.iter().map(|(title, _)| *title).collect();
            table::print_with_max_width(
                out,
                &titles,
                &rows.iter().map(cells).collect::<Vec<_>>(),
                MAX_CELL_WIDTH,
            )?;
        }
    }
    Ok(())
}

/// Joins `name=value` pairs with `separator`, skipping absent values.
fn join_pairs(values: &[(&str, &Option<String>)], separator: &str) -> String {
    let pairs = values
        .iter()
        .filter_map(|(name, value)| Some(format!("{name}={}", value.as_ref()?)));
    pairs.collect::<Vec<_>>().join(separator)
}

/// Formats the duration between two RFC 3339 timestamps, without spaces.
fn format_elapsed(from: &str, to: &str) -> Option<String> {
    let span = DateTime::parse_from_rfc3339(to).ok()? - DateTime::parse_from_rfc3339(from).ok()?;
    Some(human::millis(span.num_milliseconds().max(0) as f64).replace(' ', ""))
}
