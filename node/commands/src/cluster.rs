//! `actors`, `reminders` and `state`: read the cluster's data through any node, without activating an actor.
//!
//! Other commands also read their rows with [`pages`].

use std::collections::BTreeSet;
use std::io::Write;

use anyhow::{Context, bail};
use callboard_cluster::import_mark;
use clap::Args;
use clap::error::ErrorKind;
use http_body_util::BodyExt;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value};

use crate::client::{ApiRequest, ApiResponse};
use crate::context::{ClientContext, NodeSelector, OutputForm, ReportArgs};
use crate::{operate, table};

/// Rows per request.
pub const PAGE: u64 = 1_000;
/// Longest line of an export. A line is buffered until its end.
const MAX_LINE: usize = 64 << 20;
/// The columns that name an actor.
const ACTOR_COLUMNS: [(&str, &str); 3] = [("NAMESPACE", "namespace"), ("TYPE", "type"), ("ID", "id")];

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
}

#[derive(Debug, Args)]
pub struct StateExportArgs {
    /// For example 'shop||cart||'; without it everything
    prefix: Option<String>,
    /// Only values, and no reminders and jobs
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

/// Where a listing begins and ends.
#[derive(Debug, Default, Args)]
pub struct RowRange {
    /// At most this many
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<u64>,
    /// Continue after the end of an earlier answer
    #[arg(long, value_name = "CURSOR")]
    pub(crate) after: Option<String>,
}

/// Which rows to list.
#[derive(Debug, Default)]
pub struct RowQuery {
    pub(crate) namespace: Option<String>,
    pub(crate) actor_type: Option<String>,
    pub(crate) id: Option<String>,
    pub(crate) prefix: Option<String>,
    pub(crate) domain: Option<String>,
    pub(crate) project: Option<String>,
    pub(crate) service: Option<String>,
    pub(crate) app: Option<String>,
    pub(crate) store: Option<String>,
    pub(crate) key: Option<String>,
    pub(crate) range: RowRange,
}

impl RowQuery {
    /// Path and query for one page.
    pub fn page(&self, path: &str, limit: Option<u64>, after: Option<&str>) -> String {
        let limit = limit.map(|limit| limit.to_string());
        let pairs = [
            ("namespace", self.namespace.as_deref()),
            ("type", self.actor_type.as_deref()),
            ("id", self.id.as_deref()),
            ("prefix", self.prefix.as_deref()),
            ("domain", self.domain.as_deref()),
            ("project", self.project.as_deref()),
            ("service", self.service.as_deref()),
            ("app", self.app.as_deref()),
            ("store", self.store.as_deref()),
            ("key", self.key.as_deref()),
            ("limit", limit.as_deref()),
            ("after", after),
        ];
        with_query(path, &pairs)
    }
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
        let wrong = |kind, text: &str| Err(clap::Error::raw(kind, format!("{text}\n")));
        let Some(key) = self.key.as_ref().or(self.key_flag.as_ref()) else {
            let missing = "the key is missing: give app||type||id||key, or --type, --id and --key";
            return wrong(ErrorKind::MissingRequiredArgument, missing);
        };
        let problem = match (&self.actor_type, key.split("||").count()) {
            (Some(_), _) | (None, 4) => return Ok(()),
            (None, 2) => "a key of the state API. Ask for it there: GET /v1.0/state/<store>/<key>",
            (None, _) => "not app||type||id||key; a key alone, or parts that contain ||, go with --type and --id",
        };
        wrong(ErrorKind::ValueValidation, &format!("{key}: {problem}"))
    }
}

pub async fn actors(context: ClientContext<'_>, args: ActorsArgs, out: &mut impl Write) -> anyhow::Result<u8> {
    let ActorsArgs { namespace, actor_type, prefix, range, report: ReportArgs { form, node } } = args;
    let context = &context.at(node);
    let query = RowQuery { namespace, actor_type, prefix, range, ..RowQuery::default() };
    let pages = pages(context, "/cluster/v1/actors", "actors", &query).await?;
    if pages.rows.is_empty()
        && form == OutputForm::Table
        && let Some(wanted) = &query.actor_type
    {
        let known = types(context).await?;
        if !known.contains(wanted) {
            let known = if known.is_empty() { "none".to_owned() } else { Vec::from_iter(known).join(", ") };
            bail!("there are no actors of type {wanted}; types in this cluster: {known}");
        }
    }
    match form {
        OutputForm::Json => writeln!(out, "{}", serde_json::to_string_pretty(&pages.rows)?)?,
        OutputForm::Table => {
            let stored = [("KEYS", "keys"), ("REMINDERS", "reminders")];
            show(&pages.rows, &[&ACTOR_COLUMNS[..], &stored[..]].concat(), out)?;
        }
    }
    Ok(0)
}

/// The actor types that apps host now, and those of the first actors with state or reminders.
async fn types(context: &ClientContext<'_>) -> anyhow::Result<BTreeSet<String>> {
    let first = RowQuery { range: RowRange { limit: Some(PAGE), after: None }, ..RowQuery::default() };
    let stored = pages(context, "/cluster/v1/actors", "actors", &first).await?.rows;
    let nodes = table::rows_of(&operate::get(context, "/cluster/v1/nodes").await?, "nodes");
    let hosted = nodes.iter().filter_map(|node| node.get("types")?.as_array()).flatten();
    let types = stored.iter().filter_map(|actor| actor.get("type")).chain(hosted);
    Ok(types.filter_map(Value::as_str).map(str::to_owned).collect())
}

pub async fn reminders(context: ClientContext<'_>, args: RemindersArgs, out: &mut impl Write) -> anyhow::Result<u8> {
    let RemindersArgs { namespace, actor_type, id, range, report: ReportArgs { form, node } } = args;
    let (context, query) = (&context.at(node), RowQuery { namespace, actor_type, id, range, ..RowQuery::default() });
    let mut pages = pages(context, "/cluster/v1/reminders", "reminders", &query).await?;
    let given_up = table::rows_of(&pages.first, "givenUp");
    let more_given_up = pages.first.get("moreGivenUp") == Some(&Value::Bool(true));
    if form == OutputForm::Json {
        let all = serde_json::json!({ "reminders": pages.rows, "givenUp": given_up, "moreGivenUp": more_given_up });
        writeln!(out, "{}", serde_json::to_string_pretty(&all)?)?;
        return Ok(0);
    }
    for row in &mut pages.rows {
        if let Some(Value::String(period)) = row.get_mut("period") {
            *period = without_zeros(period);
        }
    }
    let actor = [&ACTOR_COLUMNS[..], &[("NAME", "name"), ("DUE", "due")][..]].concat();
    let state = [("PERIOD", "period"), ("OCCURRENCE", "occurrence"), ("DROPPED", "dropped")];
    show(&pages.rows, &[&actor[..], &state[..]].concat(), out)?;
    if !given_up.is_empty() {
        writeln!(out, "\nDropped firings:")?;
        let end = [("OCCURRENCE", "occurrence"), ("DROPPED AT", "droppedAt"), ("REASON", "reason")];
        show(&given_up, &[&actor[..], &end[..]].concat(), out)?;
        if more_given_up {
            writeln!(out, "There are older ones; --type and --id narrow them down.")?;
        }
    }
    Ok(0)
}

/// Removes the units that are zero from a duration such as `0h0m5s0ms0μs`. Other texts do not change.
fn without_zeros(period: &str) -> String {
    let (mut left, mut short) = (period, String::new());
    while let Some(unit) = left.find(|c: char| !c.is_ascii_digit()).filter(|_| period.ends_with("μs")) {
        let end = left[unit..].find(|c: char| c.is_ascii_digit()).map_or(left.len(), |next| unit + next);
        if &left[..unit] != "0" {
            short.push_str(&left[..end]);
        }
        left = &left[end..];
    }
    if short.is_empty() { period.to_owned() } else { short }
}

pub async fn state_get(context: ClientContext<'_>, args: StateGetArgs, out: &mut impl Write) -> anyhow::Result<u8> {
    let (context, key) = (context.at(args.node), args.key.or(args.key_flag).unwrap_or_default());
    let parts = [
        ("key", Some(key.as_str())),
        ("type", args.actor_type.as_deref()),
        ("id", args.id.as_deref()),
        ("namespace", args.namespace.as_deref()),
    ];
    let request = ApiRequest::get(with_query("/cluster/v1/state", &parts));
    let answer = context.endpoint()?.ask(request.token(context.token())).await?;
    if answer.status == http::StatusCode::NOT_FOUND || answer.status == http::StatusCode::NO_CONTENT {
        let key = match args.actor_type.zip(args.id) {
            Some((actor_type, id)) => format!("key {key} of actor {actor_type}/{id}"),
            None => key,
        };
        bail!("{key}: nothing is stored there; `callboard actors` lists the keys of each actor");
    }
    let body = answer.ok()?;
    let value = serde_json::from_slice::<Map<String, Value>>(&body).ok().and_then(|mut object| object.remove("value"));
    match value {
        Some(value) if !args.json => writeln!(out, "{value}")?,
        Some(_) | None => writeln!(out, "{}", String::from_utf8_lossy(&body).trim_end())?,
    }
    Ok(0)
}

/// Writes the lines as they arrive, page after page, because an export may be larger than memory.
pub async fn state_export(
    context: ClientContext<'_>,
    args: StateExportArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let context = context.at(args.node);
    let prefix = Some(args.prefix.unwrap_or_default());
    let reminders = if args.without_reminders { "" } else { "&reminders=true" };
    let query = RowQuery { namespace: args.namespace, prefix, range: args.range, ..RowQuery::default() };
    let endpoint = context.endpoint()?;
    let mut after = query.range.after.clone();
    let mut printed = 0;
    loop {
        let limit = query.range.limit.map_or(PAGE, |limit| limit.saturating_sub(printed).min(PAGE));
        if limit == 0 {
            return Ok(0);
        }
        let path = query.page("/cluster/v1/state", Some(limit), after.as_deref()) + reminders;
        let sent = endpoint.send(ApiRequest::get(path).token(context.token())).await?;
        let page = pass_on(sent, out).await?;
        printed += page.rows;
        match page.next(limit, after.as_deref()) {
            Some(next) => after = Some(next),
            None => return Ok(0),
        }
    }
}

/// The progress of one page.
#[derive(Default)]
pub struct PageProgress {
    rows: u64,
    /// Rows of the page that were not written.
    left_out: u64,
    /// The cursor of the last line.
    cursor: Option<String>,
    /// The node ended the page before it was full, and sent the cursor for the next one.
    more: bool,
    /// The beginning of a line whose end has not arrived yet.
    line: Vec<u8>,
}

impl PageProgress {
    /// Writes the rows that are complete with `data`. The line that marks an early end of a page is not written.
    ///
    /// # Errors
    ///
    /// A line is too long or is not a JSON object, or `out` cannot be written.
    pub fn take(&mut self, data: &[u8], out: &mut impl Write) -> anyhow::Result<()> {
        for piece in data.split_inclusive(|byte| *byte == b'\n') {
            anyhow::ensure!(
                self.line.len() + piece.len() <= MAX_LINE,
                "a line of the export has over {MAX_LINE} bytes"
            );
            self.line.extend_from_slice(piece);
            if !piece.ends_with(b"\n") {
                continue;
            }
            let tail =
                serde_json::from_slice::<ListingTail>(&self.line).context("a line of the export is not a row")?;
            self.more = tail.key.is_none() && tail.more;
            self.cursor = tail.cursor;
            // The marks of imports are about this cluster, and are no data of an app.
            if tail.store.as_deref() == Some(import_mark::STORE) {
                self.left_out += 1;
            } else if !self.more {
                out.write_all(&self.line)?;
                self.rows += 1;
            }
            self.line.clear();
        }
        Ok(())
    }

    /// The cursor of the next page. `None` at the end.
    pub fn next(self, limit: u64, after: Option<&str>) -> Option<String> {
        let continues = self.more || self.rows + self.left_out >= limit;
        self.cursor.filter(|next| continues && Some(next.as_str()) != after)
    }
}

/// The fields of a line that control the listing.
#[derive(serde::Deserialize)]
struct ListingTail {
    key: Option<String>,
    store: Option<String>,
    cursor: Option<String>,
    #[serde(default)]
    more: bool,
}

async fn pass_on(mut sent: ApiResponse, out: &mut impl Write) -> anyhow::Result<PageProgress> {
    let status = sent.response.status();
    if !status.is_success() {
        let body = http_body_util::Limited::new(sent.response.body_mut(), 1 << 20).collect().await;
        let text = body.map(|body| String::from_utf8_lossy(&body.to_bytes()).into_owned()).unwrap_or_default();
        anyhow::bail!("the node answered {status}: {}", text.trim());
    }
    let mut passed = PageProgress::default();
    while let Some(frame) = sent.response.body_mut().frame().await {
        let frame = frame.context("the export broke off; what was printed is incomplete")?;
        let Ok(data) = frame.into_data() else { continue };
        passed.take(&data, out)?;
    }
    anyhow::ensure!(passed.line.is_empty(), "the export broke off inside a line; what was printed is incomplete");
    Ok(passed)
}

/// The rows of several pages, and the first answer with its other fields.
#[derive(Default)]
pub struct RowPages {
    pub rows: Vec<Map<String, Value>>,
    pub first: Map<String, Value>,
}

/// Reads all rows of `field`, page after page, until the limit or the end.
pub async fn pages(context: &ClientContext<'_>, path: &str, field: &str, query: &RowQuery) -> anyhow::Result<RowPages> {
    let endpoint = context.endpoint()?;
    let mut pages = RowPages::default();
    let mut after = query.range.after.clone();
    loop {
        let left = query.range.limit.map_or(PAGE, |limit| limit.saturating_sub(pages.rows.len() as u64).min(PAGE));
        if left == 0 {
            return Ok(pages);
        }
        let page = query.page(path, Some(left), after.as_deref());
        let body = endpoint.ask(ApiRequest::get(page).token(context.token())).await?.ok()?;
        let answer: Map<String, Value> = serde_json::from_slice(&body).context("the node's answer is not JSON")?;
        match pages.add(answer, field, after.as_deref()) {
            Some(next) => after = Some(next),
            None => return Ok(pages),
        }
    }
}

impl RowPages {
    /// Adds the rows of an answer. Returns the cursor of the next page, or `None` at the end. A page without rows is
    /// not the end.
    fn add(&mut self, answer: Map<String, Value>, field: &str, after: Option<&str>) -> Option<String> {
        self.rows.extend(table::rows_of(&answer, field));
        let next = answer.get("next").and_then(Value::as_str).map(str::to_owned);
        if self.first.is_empty() {
            self.first = answer;
        }
        next.filter(|next| Some(next.as_str()) != after)
    }
}

/// Prints a table, or `None.` if there are no rows. A column is a title and the field that fills it.
///
/// # Errors
///
/// `out` cannot be written.
pub fn show(rows: &[Map<String, Value>], columns: &[(&str, &str)], out: &mut impl Write) -> anyhow::Result<()> {
    if rows.is_empty() {
        writeln!(out, "None.")?;
        return Ok(());
    }
    let titles: Vec<_> = columns.iter().map(|(title, _)| *title).collect();
    let cells = |row: &Map<String, Value>| columns.iter().map(|(_, field)| table::cell(row.get(*field))).collect();
    table::print(out, &titles, &rows.iter().map(cells).collect::<Vec<_>>())?;
    Ok(())
}

pub fn with_query(path: &str, pairs: &[(&str, Option<&str>)]) -> String {
    let pairs: Vec<_> = pairs
        .iter()
        .filter_map(|(name, value)| Some(format!("{name}={}", utf8_percent_encode((*value)?, NON_ALPHANUMERIC))))
        .collect();
    if pairs.is_empty() { path.to_owned() } else { format!("{path}?{}", pairs.join("&")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(text: &str, size: usize) -> anyhow::Result<(String, u64, PageProgress)> {
        let (mut passed, mut out) = (PageProgress::default(), Vec::new());
        for data in text.as_bytes().chunks(size) {
            passed.take(data, &mut out)?;
        }
        Ok((String::from_utf8(out)?, passed.rows, passed))
    }

    #[test]
    fn an_export_continues_after_an_early_end_of_a_page() {
        let rows = "{\"key\":\"a\",\"value\":{\"more\":true},\"cursor\":\"1\"}\n{\"key\":\"b\",\"value\":1,\"cursor\":\"2\"}\n";
        let mark = "{\"cursor\":\"7\",\"more\":true}\n";
        for size in [1, 7, 1_000] {
            let (out, count, passed) = cut(&format!("{rows}{mark}"), size).unwrap();
            assert_eq!((out.as_str(), count), (rows, 2));
            assert_eq!(passed.next(1_000, Some("0")).as_deref(), Some("7"));
            let (out, count, passed) = cut(mark, size).unwrap();
            assert_eq!((out.as_str(), count), ("", 0));
            assert_eq!(passed.next(1_000, None).as_deref(), Some("7"));
        }
        let next = |limit, after| cut(rows, 9).unwrap().2.next(limit, after);
        assert_eq!(next(2, None).as_deref(), Some("2"), "a full page has a next one");
        assert_eq!(next(3, None), None, "a page that is not full is the last");
        assert_eq!(next(2, Some("2")), None, "a repeated cursor ends the export");
        assert!(cut("not a row\n", 3).is_err());
    }

    #[test]
    fn a_period_is_shown_without_its_zeros() {
        for (period, shown) in [
            ("0h0m5s0ms0μs", "5s"),
            ("1h30m0s0ms0μs", "1h30m"),
            ("0h0m0s0ms0μs", "0h0m0s0ms0μs"),
            ("0 0 * * *", "0 0 * * *"),
        ] {
            assert_eq!(without_zeros(period), shown);
        }
    }

    #[test]
    fn a_page_without_rows_is_not_the_end_of_a_list() {
        let answer = |text: &str| serde_json::from_str::<Map<String, Value>>(text).unwrap();
        let mut pages = RowPages::default();
        let next = pages.add(answer(r#"{"reminders":[],"next":"1","givenUp":[{"id":"x"}]}"#), "reminders", None);
        assert_eq!(next.as_deref(), Some("1"));
        let next = pages.add(answer(r#"{"reminders":[{"id":"y"}],"next":null,"givenUp":[]}"#), "reminders", Some("1"));
        assert_eq!((next, pages.rows.len()), (None, 1));
        assert_eq!(table::rows_of(&pages.first, "givenUp").len(), 1, "the other fields are those of the first page");
        assert_eq!(pages.add(answer(r#"{"next":"3"}"#), "reminders", Some("3")), None);
    }

    #[test]
    fn a_query_has_only_the_given_parts_and_escapes_them() {
        let query = RowQuery { actor_type: Some("a&b".into()), prefix: Some("x||".into()), ..RowQuery::default() };
        assert_eq!(query.page("/p", None, None), "/p?type=a%26b&prefix=x%7C%7C");
        assert_eq!(RowQuery::default().page("/p", Some(3), Some("c")), "/p?limit=3&after=c");
        assert_eq!(RowQuery::default().page("/p", None, None), "/p");
    }
}
