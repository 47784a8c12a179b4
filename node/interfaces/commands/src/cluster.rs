//! `actors`, `reminders` and `state`: read the cluster's data through any node, without activating
//! an actor.

use std::collections::BTreeSet;
use std::io::{self, Write};

use anyhow::{Context, bail};
use callboard_admin::body::JsonLines;
use callboard_admin::client::AdminClient;
use callboard_admin::data::{RemindersAnswer, StateResponse, StoredActorLine};
use callboard_admin::parameters::PageLimit;
use callboard_admin::requests::{GetState, ListActors, ListNodes, ListReminders};
use callboard_cluster::import_mark;
use callboard_util::human;
use clap::Args;
use clap::error::ErrorKind;
use http::StatusCode;
use serde_json::{Value, json};

use crate::context::{ClientContext, NodeSelector, OutputForm, ReportArgs};
use crate::loader::is_workflow_type;
use crate::operator_client::OperatorClient;
use crate::paging::{RowRange, fetch_pages};
use crate::table;

const NO_SNAPSHOT_WARNING: &str = "Warning: this export has workflows, and it is no snapshot. An \
                           instance that takes a step during it may be damaged or stand still \
                           after an import. `callboard backup` copies running workflows safely.";

#[derive(Debug, Args)]
pub struct ActorsArgs {
    /// Only this namespace; without it all
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Only actors of this type
    #[arg(long = "type", value_name = "TYPE")]
    actor_type: Option<String>,
    #[command(flatten)]
    range: RowRange,
    #[command(flatten)]
    report: ReportArgs,
    /// Only ids that start with this
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
}

#[derive(Debug, Args)]
pub struct RemindersArgs {
    /// Only this namespace; without it all
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Only actors of this type
    #[arg(long = "type", value_name = "TYPE")]
    actor_type: Option<String>,
    #[command(flatten)]
    range: RowRange,
    #[command(flatten)]
    report: ReportArgs,
    /// Only the actor of this id
    #[arg(long)]
    id: Option<String>,
    /// Only those that are parked
    #[arg(long)]
    parked: bool,
}

#[derive(Debug, Args)]
pub struct StateExportArgs {
    /// For example 'shop||cart||'; without it everything
    prefix: Option<String>,
    /// Only values, and no reminders, jobs and workflows
    #[arg(long)]
    without_reminders: bool,
    /// Only this namespace; without it all
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    range: RowRange,
    #[command(flatten)]
    node: NodeSelector,
}

/// The key of one value, whole or in parts.
#[derive(Debug, Args)]
pub struct StateGetArgs {
    /// app||type||id||key; or the last part alone, with --type and --id
    key: Option<String>,
    /// The same, as a flag
    #[arg(long = "key", value_name = "KEY", conflicts_with = "key")]
    key_flag: Option<String>,
    /// The actor's type
    #[arg(long = "type", value_name = "TYPE", requires = "id")]
    actor_type: Option<String>,
    /// The actor's id
    #[arg(long, requires = "actor_type")]
    id: Option<String>,
    /// The actor's namespace; needed if several have the key
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// With its namespace and expiry, as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeSelector,
}

impl StateGetArgs {
    /// Checks that the arguments name one key of one actor.
    pub fn check(&self) -> Result<(), clap::Error> {
        let usage_error = |kind, text: &str| Err(clap::Error::raw(kind, format!("{text}\n")));
        let Some(key) = self.key.as_ref().or(self.key_flag.as_ref()) else {
            let missing = "the key is missing: give app||type||id||key, or --type, --id and --key";
            return usage_error(ErrorKind::MissingRequiredArgument, missing);
        };

        let problem = match (&self.actor_type, key.split("||").count()) {
            (Some(_), _) | (None, 4) => return Ok(()),
            (None, 2) => "a key of the state API. Ask for it there: GET /v1.0/state/<store>/<key>",
            (None, _) => {
                "not app||type||id||key; a key alone, or parts that contain ||, go with --type \
                 and --id"
            }
        };
        usage_error(ErrorKind::ValueValidation, &format!("{key}: {problem}"))
    }
}

pub async fn actors(
    context: ClientContext<'_>,
    args: ActorsArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let ActorsArgs {
        namespace,
        actor_type,
        prefix,
        range,
        report: ReportArgs { form, node },
    } = args;
    let context = &context.with_node(node);

    let request = ListActors {
        namespace,
        actor_type: actor_type.clone(),
        prefix,
        ..Default::default()
    };
    let actors = fetch_pages(context, request, &range).await?.rows;
    if form == OutputForm::Json {
        return table::print_json(&actors, out);
    }

    if actors.is_empty()
        && let Some(requested_type) = &actor_type
    {
        let known_types = fetch_actor_types(context).await?;
        if !known_types.contains(requested_type) {
            let known_types = if known_types.is_empty() {
                "none".to_owned()
            } else {
                table::printable(&Vec::from_iter(known_types).join(", "))
            };
            bail!(
                "there are no actors of type {requested_type}; types in this cluster: {known_types}"
            );
        }
    }

    show_actors(actors, out)?;
    Ok(0)
}

/// Prints the table of `actors`.
///
/// # Errors
///
/// `out` cannot be written.
pub fn show_actors(actors: Vec<StoredActorLine>, out: &mut impl Write) -> io::Result<()> {
    let rows = actors.into_iter().map(|row| {
        [
            row.namespace,
            row.actor_type,
            row.id,
            row.keys.join(", "),
            row.reminders.to_string(),
        ]
    });
    table::print_or_none(out, &["NAMESPACE", "TYPE", "ID", "KEYS", "REMINDERS"], rows)
}

/// Fetches the actor types that apps host now, and those of the first actors with state or
/// reminders.
async fn fetch_actor_types(context: &ClientContext<'_>) -> anyhow::Result<BTreeSet<String>> {
    let stored = fetch_pages(
        context,
        ListActors::default(),
        &RowRange::first(PageLimit::MAX.0),
    )
    .await?
    .rows;
    let hosted = context
        .request(ListNodes::default())
        .await?
        .nodes
        .into_iter()
        .flat_map(|node| node.types);

    Ok(stored
        .into_iter()
        .map(|actor| actor.actor_type)
        .chain(hosted)
        .collect())
}

pub async fn reminders(
    context: ClientContext<'_>,
    args: RemindersArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let RemindersArgs {
        namespace,
        actor_type,
        id,
        parked,
        range,
        report: ReportArgs { form, node },
    } = args;

    let request = ListReminders {
        parked,
        namespace,
        actor_type,
        id,
        ..Default::default()
    };
    let pages = fetch_pages(&context.with_node(node), request, &range).await?;
    let listing = RemindersAnswer {
        reminders: pages.rows,
        ..pages.first_response.unwrap_or_default()
    };

    if form == OutputForm::Json {
        let listing = json!({
            "reminders": listing.reminders,
            "givenUp": listing.given_up,
            "moreGivenUp": listing.more_given_up,
        });
        return table::print_json(&listing, out);
    }
    show_reminders(listing, out)?;
    Ok(0)
}

/// Prints the tables of `reminders`.
///
/// # Errors
///
/// `out` cannot be written.
pub fn show_reminders(listing: RemindersAnswer, out: &mut impl Write) -> io::Result<()> {
    let rows = listing.reminders.into_iter().map(|row| {
        let period = human::period(&row.period);
        let occurrence = row.occurrence.to_string();
        [
            row.namespace,
            row.actor_type,
            row.id,
            row.name,
            if row.parked { "parked".into() } else { row.due },
            period,
            occurrence,
            row.dropped.to_string(),
        ]
    });
    table::print_or_none(
        out,
        &[
            "NAMESPACE",
            "TYPE",
            "ID",
            "NAME",
            "DUE",
            "PERIOD",
            "OCCURRENCE",
            "DROPPED",
        ],
        rows,
    )?;

    if !listing.given_up.is_empty() {
        writeln!(out, "\nDropped firings:")?;
        let rows = listing.given_up.into_iter().map(|row| {
            let occurrence = row.occurrence.to_string();
            [
                row.namespace,
                row.actor_type,
                row.id,
                row.name,
                row.due,
                occurrence,
                row.dropped_at,
                row.reason,
            ]
        });
        table::print_or_none(
            out,
            &[
                "NAMESPACE",
                "TYPE",
                "ID",
                "NAME",
                "DUE",
                "OCCURRENCE",
                "DROPPED AT",
                "REASON",
            ],
            rows,
        )?;
        if listing.more_given_up {
            writeln!(
                out,
                "There are older ones; --type and --id narrow them down."
            )?;
        }
    }
    Ok(())
}

pub async fn state_get(
    context: ClientContext<'_>,
    args: StateGetArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let StateGetArgs {
        key,
        key_flag,
        actor_type,
        id,
        namespace,
        json,
        node,
    } = args;
    let key = key.or(key_flag).unwrap_or_default();
    let name = match (&actor_type, &id) {
        (Some(actor_type), Some(id)) => format!("key {key} of actor {actor_type}/{id}"),
        _ => key.clone(),
    };

    let request = GetState {
        namespace,
        key: Some(key),
        actor_type,
        id,
        ..Default::default()
    };
    let response = context.with_node(node).request(request).await;
    if response
        .as_ref()
        .is_err_and(|error| error.has_status(StatusCode::NOT_FOUND))
    {
        bail!("{name}: nothing is stored there; `callboard actors` lists the keys of each actor");
    }
    let StateResponse::One(row) = response? else {
        bail!("the node's answer is not one row")
    };

    match serde_json::from_str::<Value>(row.value.get()) {
        Ok(value) if !json => writeln!(out, "{value}")?,
        Ok(_) | Err(_) => writeln!(out, "{}", serde_json::to_string(&row)?)?,
    }
    Ok(0)
}

/// Runs `state export`. Each page is written as it arrives, because an export may be larger than
/// memory.
pub async fn state_export(
    context: ClientContext<'_>,
    args: StateExportArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let client = context.with_node(args.node).client()?;
    let mut request = GetState {
        namespace: args.namespace,
        prefix: Some(args.prefix.unwrap_or_default()),
        reminders: !args.without_reminders,
        after: args.range.after.clone(),
        ..Default::default()
    };

    let mut printed = 0;
    let mut has_warned = false;
    while let Some(limit) = args.range.next_limit(printed) {
        let page_request = GetState {
            limit,
            ..request.clone()
        };
        let lines =
            fetch_state_page(&client, page_request)
                .await
                .map_err(|error| match printed {
                    0 => error,
                    _ => error.context("the export broke off; what was printed is incomplete"),
                })?;

        let mut page = PageProgress::default();
        page.write_rows(&lines.0, out)?;
        printed += page.rows;
        if page.has_workflows && !has_warned {
            writeln!(io::stderr(), "{NO_SNAPSHOT_WARNING}")?;
            has_warned = true;
        }

        request.after = page.next_cursor(limit.0, request.after.as_deref());
        if request.after.is_none() {
            break;
        }
    }
    Ok(0)
}

/// Fetches one page of the rows that have the request's prefix.
pub async fn fetch_state_page(
    client: &OperatorClient,
    request: GetState,
) -> anyhow::Result<JsonLines> {
    debug_assert!(
        request.prefix.is_some(),
        "without a prefix the node answers with one row"
    );
    match client.request(request).await? {
        StateResponse::Lines(lines) => Ok(lines),
        StateResponse::One(_) => bail!("the node's answer is not a list of lines"),
    }
}

/// What an export has seen so far in one page.
#[derive(Default)]
pub struct PageProgress {
    rows: usize,
    /// Rows of the page that were not written.
    skipped: usize,
    /// Whether the page has rows of workflows. Ended instances count too, because one may have
    /// ended between two pages.
    has_workflows: bool,
    /// The cursor of the last line.
    cursor: Option<String>,
    /// Whether the node ended the page before it was full, and sent the cursor for the next one.
    ended_early: bool,
}

impl PageProgress {
    /// Writes the rows of a page, byte for byte. The line that marks an early end of a page is not
    /// written.
    ///
    /// # Errors
    ///
    /// A line has no end or is not a JSON object, or `out` cannot be written.
    pub fn write_rows(&mut self, data: &[u8], out: &mut impl Write) -> anyhow::Result<()> {
        for line in data.split_inclusive(|byte| *byte == b'\n') {
            anyhow::ensure!(
                line.ends_with(b"\n"),
                "the export broke off inside a line; what was printed is incomplete"
            );
            let fields: ListingLine =
                serde_json::from_slice(line).context("a line of the export is not a row")?;

            self.ended_early = fields.key.is_none() && fields.more;
            self.cursor = fields.cursor;
            self.has_workflows |= fields.actor_type.as_deref().is_some_and(is_workflow_type);

            // Import marks, the cluster's own notes about imports, are not app data, so they are
            // not exported.
            if fields.store.as_deref() == Some(import_mark::STORE) {
                self.skipped += 1;
            } else if !self.ended_early {
                out.write_all(line)?;
                self.rows += 1;
            }
        }
        Ok(())
    }

    /// Returns the cursor of the next page, or `None` after the last page. A cursor equal to
    /// `after`, at which this page began, also ends the export, which would otherwise loop forever.
    pub fn next_cursor(self, limit: usize, after: Option<&str>) -> Option<String> {
        let continues = self.ended_early || self.rows + self.skipped >= limit;
        self.cursor
            .filter(|next| continues && Some(next.as_str()) != after)
    }
}

/// The fields of a line that control the listing. A line is a value, a reminder, or the early end
/// of a page.
#[derive(serde::Deserialize)]
pub struct ListingLine {
    pub key: Option<String>,
    pub namespace: Option<String>,
    pub store: Option<String>,
    #[serde(rename = "type")]
    actor_type: Option<String>,
    pub cursor: Option<String>,
    #[serde(default)]
    pub more: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn export(text: &str) -> anyhow::Result<(String, usize, PageProgress)> {
        let mut passed = PageProgress::default();
        let mut out = Vec::new();
        passed.write_rows(text.as_bytes(), &mut out)?;
        Ok((String::from_utf8(out)?, passed.rows, passed))
    }

    #[test]
    fn an_export_continues_after_an_early_end_of_a_page() {
        let rows = "{\"key\":\"a\",\"value\":{\"more\":true},\"cursor\":\"1\"}\n{\"key\":\"b\",\"value\":1,\"cursor\":\"2\"}\n";
        let mark = "{\"cursor\":\"7\",\"more\":true}\n";
        let (out, count, passed) = export(&format!("{rows}{mark}")).unwrap();
        assert_eq!((out.as_str(), count), (rows, 2));
        assert_eq!(passed.next_cursor(1_000, Some("0")).as_deref(), Some("7"));
        let (out, count, passed) = export(mark).unwrap();
        assert_eq!((out.as_str(), count), ("", 0));
        assert_eq!(passed.next_cursor(1_000, None).as_deref(), Some("7"));
        let next = |limit, after| export(rows).unwrap().2.next_cursor(limit, after);
        assert_eq!(
            next(2, None).as_deref(),
            Some("2"),
            "a full page has a next one"
        );
        assert_eq!(next(3, None), None, "a page that is not full is the last");
        assert_eq!(
            next(2, Some("2")),
            None,
            "a repeated cursor ends the export"
        );
        assert!(export("not a row\n").is_err());
        assert!(export(rows.trim_end()).is_err());
    }

    #[test]
    fn an_export_keeps_the_bytes_of_a_value() {
        let row = concat!(
            r#"{"key":"a","value":[1.10, 1e999, 123456789012345678901234567890, "\u00e9"]}"#,
            "\n"
        );
        assert_eq!(export(row).unwrap().0, row);
    }
}
