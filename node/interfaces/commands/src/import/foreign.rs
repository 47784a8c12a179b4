//! Imports from Redis and from JSON lines, which is how a user moves from Dapr's state store. A
//! finished import leaves a *mark* in the cluster, so that its rows are not imported twice.
//!
//! ```text
//!   redis_scan   reads Dapr's keys in Redis
//!   line         one line of the input
//!   dapr_keys    what a key of Dapr means: a value, reminders, or nothing to import
//!   reminders    the formats in which Dapr stores reminders
//!   workflows    which of Dapr's workflows have not ended
//!   streams      which streams of pub/sub have unread events
//!   history      which rows an earlier import has covered
//!   survey       counts the rows, and keeps the first errors
//! ```
//!
//! The source is read once, into an unnamed temporary file of lines. That file is read
//! twice: to check all rows, and then to give them to the loader. So a source that breaks off or
//! has an error changes nothing.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use callboard_admin::client::AdminClient;
use callboard_admin::requests::GetStatus;
use callboard_backup::BackupRecord;
use callboard_base::clock;
use callboard_cluster::import_mark;
use callboard_machine::partition::StateValue;
use callboard_types::Timestamp;
use callboard_types::bucket::{BY_KEY_MARK, BY_KEY_VALUE, PartitionBy};
use clap::Args;
use ring::digest::{self, SHA256};

use crate::context::ClientContext;
use crate::loader::{LoadMode, LoadTotals, RowLoader};
use crate::local_tokens;
use crate::progress_line::ProgressLine;
use crate::store_layout::SourceLayout;
use dapr_keys::{DaprKeyOptions, DaprKeys, short_digest};
use line::ImportLine;
use redis_scan::RedisSource;
use streams::UnreadStreams;
use survey::ImportSurvey;

mod dapr_keys;
mod history;
mod line;
mod redis_scan;
mod reminders;
mod streams;
mod survey;
mod workflows;

/// The maximum length of a line, which fits the largest value as JSON and in base64.
const MAX_LINE_BYTES: u64 = 64 << 20;
/// The number of rows between two progress updates.
const PROGRESS_ROWS: u64 = 64;

/// The flags of `import` that are not for data directories.
#[derive(Debug, Default, PartialEq, Args)]
pub struct ForeignArgs {
    /// Count what Redis, Nacos or the file has, and import nothing. No node needs to run
    #[arg(long)]
    pub dry_run: bool,
    /// Import a source that was imported before. This also brings back what apps have deleted since
    #[arg(long)]
    again: bool,
    /// Leave out the rows that cannot be read; without this they stop the import before it begins
    #[arg(long)]
    pub skip_unreadable: bool,
    #[command(flatten)]
    keys: DaprKeyOptions,
}

impl ForeignArgs {
    /// Returns `--namespace` for an import from Nacos. Fails on the flags that do not apply to it.
    pub fn take_nacos_namespace(&mut self) -> anyhow::Result<Option<String>> {
        let namespace = self.keys.namespace.take();
        ensure!(
            !self.again && self.keys == DaprKeyOptions::default(),
            "an import from Nacos takes only --namespace, --overwrite, --dry-run and \
             --skip-unreadable"
        );
        Ok(namespace)
    }
}

/// A source of state that is not a data directory.
pub enum ForeignSource {
    Redis(Box<RedisSource>),
    File(PathBuf),
    StandardInput,
}

impl ForeignSource {
    /// Parses the source from the command line. Returns `None` if it names only data directories.
    pub fn from_args(
        sources: &[PathBuf],
        args: &ForeignArgs,
        password: Option<&str>,
    ) -> anyhow::Result<Option<Self>> {
        let is_url = |source: &Path| source.to_string_lossy().contains("://");
        let is_foreign = |source: &Path| {
            is_url(source) || source == Path::new("-") || (source.exists() && !source.is_dir())
        };
        if !sources.iter().any(|source| is_foreign(source)) {
            let message = "these flags are for Redis and for files of JSON lines, and the command \
                       names no such source";
            ensure!(*args == ForeignArgs::default(), message);
            return Ok(None);
        }

        let [source] = sources else {
            bail!("give one URL or one file at a time")
        };
        Ok(Some(if is_url(source) {
            Self::Redis(Box::new(RedisSource::new(
                &source.to_string_lossy(),
                password,
            )?))
        } else if source.as_path() == Path::new("-") {
            Self::StandardInput
        } else {
            Self::File(source.clone())
        }))
    }
}

/// Reads and checks the whole source, imports its rows, and marks it as imported.
pub async fn run(
    context: &ClientContext<'_>,
    source: ForeignSource,
    args: ForeignArgs,
    mode: LoadMode,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let scope = args.keys.scope();
    let store = scope.store.as_str();
    if !args.dry_run {
        // Reading may take long, so a missing node or token is reported first.
        context.request(GetStatus {}).await?;
    }

    let is_by_key = args.keys.partition_by_key;
    let mut input = ImportInput::read(&source, DaprKeys::new(args.keys)?)?;
    if !args.dry_run && !args.again && mode == LoadMode::Keep {
        let earlier = history::earlier_imports(&context.client()?, &input.names).await?;
        input.keys.skip_imported(earlier);
    }

    let survey = check_rows(&mut input, args.skip_unreadable, out)?;
    let has_store = input
        .keys
        .layouts()
        .iter()
        .any(|layout| layout.bucket.store == store);
    ensure!(
        has_store || !is_by_key,
        "--partition-by-key is for the store {store}, which the source lacks. Give --store"
    );
    input.keys.key_uses().print_unmarked(out)?;
    if args.dry_run {
        writeln!(out, "This was a dry run: nothing is imported.")?;
        return Ok(0);
    }

    ensure!(
        !survey.is_empty() || survey.has_imported_rows(),
        "the source has nothing to import"
    );
    for layout in input.keys.layouts() {
        check_layout(context, layout).await?;
    }
    input.keys.key_uses().claim(context).await?;

    let mut totals = None;
    if !survey.is_empty() {
        for (namespace, actor_type, app) in input.keys.actor_types() {
            crate::loader::assign_type(&context.client()?, namespace, actor_type, app).await?;
        }
        let loader = RowLoader::new(context.client()?, mode);
        let loaded = input.load(loader).await;
        totals = Some(loaded.context("the import has stopped; run the same command again")?);
    }

    // The mark also stops the nodes' warning that a `state.redis` Component has not been imported.
    // So it is recorded even if there were no rows to load.
    let recorded = history::record(context.client()?, &input.names, &scope).await;
    recorded.context("all rows are imported, but the mark of the import is not")?;
    if matches!(source, ForeignSource::Redis(_)) {
        record_in_local_nodes(context, &scope.namespace, store)?;
    }

    print_result(totals.as_ref(), &survey, out)?;
    Ok(0)
}

/// Surveys all rows and prints the survey. Fails on unreadable rows unless they are to be skipped.
fn check_rows(
    input: &mut ImportInput,
    skip_unreadable: bool,
    out: &mut impl Write,
) -> anyhow::Result<ImportSurvey> {
    let mut survey = input.survey()?;
    if input.keys.may_collide() {
        // Only a second pass detects a collision with a later row.
        survey = input.survey()?;
    }

    survey.print(out)?;
    input.unread_streams.print(out)?;
    ensure!(
        skip_unreadable || !survey.has_errors(),
        "some rows cannot be read, so nothing is imported. Correct them, or give --skip-unreadable"
    );
    Ok(survey)
}

/// Prints what was imported. `totals` is `None` if earlier imports covered every row.
fn print_result(
    totals: Option<&LoadTotals>,
    survey: &ImportSurvey,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    match totals {
        Some(totals) => totals.print(out)?,
        None => writeln!(
            out,
            "The cluster has imported this source already, so nothing is changed."
        )?,
    }

    if survey.has_imported_rows() {
        writeln!(
            out,
            "--again adds all that the cluster lacks, also what apps have deleted since the \
             earlier import."
        )?;
        writeln!(out, "--overwrite also replaces what differs.")?;
    }
    Ok(())
}

/// All lines of a source.
struct ImportInput {
    /// The names by which a later import recognizes the source: the address and the run id of a
    /// Redis or the digest of a file, and a digest of the rows in any order. They contain no
    /// secret, since they are stored in the cluster.
    names: Vec<String>,
    lines: File,
    count: u64,
    keys: DaprKeys,
    unread_streams: UnreadStreams,
}

impl ImportInput {
    /// Reads the whole source. This blocks; the command has nothing else to do meanwhile.
    fn read(source: &ForeignSource, mut keys: DaprKeys) -> anyhow::Result<Self> {
        let mut copy = BufWriter::new(tempfile::tempfile().context("make a temporary file")?);
        let mut count = 0;
        let mut progress = ProgressLine::new();
        let mut rows_digest = 0_u128;
        let mut add = |line: &[u8], total: u64| -> anyhow::Result<()> {
            rows_digest = rows_digest.wrapping_add(index_line(&mut keys, line)?);
            count += 1;
            show_progress(&mut progress, "Reading", count, total);
            copy.write_all(line)
                .context("write a temporary file; TMPDIR names its folder")
        };

        let unknown_total = 0;
        let mut names = Vec::new();
        let mut unread_streams = UnreadStreams::default();
        let name = match source {
            ForeignSource::Redis(redis) => {
                unread_streams = redis.scan(&mut |line, total| add(&line.to_bytes(), total))?;
                names.extend(redis.run_name());
                redis.name()
            }
            ForeignSource::File(path) => {
                let file = File::open(path).with_context(|| format!("open {}", path.display()))?;
                read_lines(BufReader::new(file), |line| add(line, unknown_total))?
            }
            ForeignSource::StandardInput => {
                read_lines(io::stdin().lock(), |line| add(line, unknown_total))?
            }
        };
        names.extend([name, format!("rows:{rows_digest:032x}")]);

        let lines = copy
            .into_inner()
            .map_err(|error| anyhow!("write a temporary file: {error}"))?;
        Ok(Self {
            names,
            lines,
            count,
            keys,
            unread_streams,
        })
    }

    /// Checks and counts all rows without importing any.
    fn survey(&mut self) -> anyhow::Result<ImportSurvey> {
        self.lines.rewind()?;
        let mut lines = BufReader::new(&self.lines);
        let mut line = Vec::new();
        let mut survey = ImportSurvey::default();
        let mut progress = ProgressLine::new();

        for number in 1..=self.count {
            next_line(&mut lines, &mut line)?;
            for row in self.keys.convert_line(&line, clock::wall()) {
                survey.add(number, row);
            }
            show_progress(&mut progress, "Checking", number, self.count);
        }
        Ok(survey)
    }

    /// Passes all importable rows to `loader`. Before them, each store with `partitionBy: key` gets
    /// the row that records this layout.
    async fn load(&mut self, mut loader: RowLoader) -> anyhow::Result<LoadTotals> {
        self.lines.rewind()?;
        let mut lines = BufReader::new(&self.lines);
        let mut line = Vec::new();
        let mut progress = ProgressLine::new();

        let by_key_layouts = self
            .keys
            .layouts()
            .into_iter()
            .filter(|layout| layout.partition_by == PartitionBy::Key);
        for SourceLayout { bucket, .. } in by_key_layouts {
            let value = StateValue {
                value: Bytes::from_static(BY_KEY_VALUE),
                expires_at: None,
                revision: 0,
            };
            loader
                .push(BackupRecord::State {
                    actor: bucket.storage_key(),
                    key: BY_KEY_MARK.to_owned(),
                    value,
                })
                .await?;
        }

        for number in 1..=self.count {
            next_line(&mut lines, &mut line)?;
            let rows = self.keys.convert_line(&line, clock::wall());
            for record in rows.into_iter().flatten() {
                loader.push(record).await?;
            }
            show_progress(&mut progress, "Importing", number, self.count);
        }

        loader
            .finish_with_progress(|fraction| progress.show("Importing reminders", fraction, ""))
            .await
    }
}

/// Returns the rows that an import without flags takes from these lines. The fuzz tests use it,
/// because it needs no file.
pub fn importable_rows(lines: &[&[u8]]) -> Vec<BackupRecord> {
    let Ok(mut keys) = DaprKeys::new(DaprKeyOptions::default()) else {
        return Vec::new();
    };
    for line in lines {
        if index_line(&mut keys, line).is_err() {
            return Vec::new();
        }
    }

    lines
        .iter()
        .flat_map(|line| keys.convert_line(line, Timestamp::from_secs(1)))
        .flatten()
        .collect()
}

/// Indexes a line in `keys`, and returns the digest of its row, or 0 if it has none.
fn index_line(keys: &mut DaprKeys, line: &[u8]) -> anyhow::Result<u128> {
    match ImportLine::parse(line) {
        Ok(Some(ImportLine::Dapr(row))) => {
            keys.index_row(&row)?;
            // The expiry is left out: before Redis 7 it differs from scan to scan.
            Ok(short_digest(
                &[row.key.as_bytes(), &short_digest(&row.value).to_be_bytes()].concat(),
            ))
        }
        Ok(Some(ImportLine::Exported(_))) => Ok(short_digest(line.trim_ascii())),
        // The survey reports a line that cannot be read.
        Ok(Some(ImportLine::OtherKey | ImportLine::Hidden) | None) | Err(_) => Ok(0),
    }
}

/// Gives each line to `add`, and returns the digest of all of them.
fn read_lines(
    mut reader: impl BufRead,
    mut add: impl FnMut(&[u8]) -> anyhow::Result<()>,
) -> anyhow::Result<String> {
    let mut hasher = digest::Context::new(&SHA256);
    let mut line = Vec::new();
    while next_line(&mut reader, &mut line)? {
        hasher.update(&line);
        ensure!(
            !line.contains(&0),
            "the file is no text in UTF-8; if it is UTF-16, save it as UTF-8"
        );
        add(line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line))?;
    }
    Ok(format!("sha256:{}", hex::encode(hasher.finish())))
}

/// Replaces `line` with the next line, with its line break. Returns false at the end.
fn next_line(reader: &mut impl BufRead, line: &mut Vec<u8>) -> anyhow::Result<bool> {
    line.clear();
    let length = Read::take(reader, MAX_LINE_BYTES)
        .read_until(b'\n', line)
        .context("read a line")?;
    ensure!(
        (length as u64) < MAX_LINE_BYTES,
        "a line has {MAX_LINE_BYTES} bytes or more"
    );
    Ok(length > 0)
}

/// Updates the progress line every `PROGRESS_ROWS` rows. `total` is 0 if it is unknown.
fn show_progress(progress: &mut ProgressLine, title: &str, done: u64, total: u64) {
    if done.is_multiple_of(PROGRESS_ROWS) {
        let fraction = if total == 0 {
            0.0
        } else {
            (done as f64 / total as f64).min(1.0)
        };
        progress.show(title, fraction, &format!("{done} rows"));
    }
}

/// Fails if `layout` conflicts with the cluster's. Here the user can choose the layout
/// (`partitionBy`) with flags, so the errors name them.
async fn check_layout(context: &ClientContext<'_>, layout: SourceLayout) -> anyhow::Result<()> {
    if layout.fits(context).await? {
        return Ok(());
    }

    let store = layout.bucket.store;
    match layout.partition_by {
        PartitionBy::Prefix => {
            bail!("the store {store} has partitionBy: key. Give --store {store} --partition-by-key")
        }
        PartitionBy::Key => {
            bail!(
                "the store {store} has values with partitionBy: prefix. Import into a store with \
                 another name"
            )
        }
    }
}

/// Records the import in the data directories of the cluster's local nodes, for `run --check`.
/// Other nodes record it when they start.
fn record_in_local_nodes(
    context: &ClientContext<'_>,
    namespace: &str,
    store: &str,
) -> anyhow::Result<()> {
    let running = context.registry.running();
    let Some(chosen) = local_tokens::node_at(&context.endpoint()?, &running) else {
        return Ok(());
    };

    for node in &running {
        let is_same_cluster = node.pid == chosen.pid || node.shares_cluster_with(chosen);
        // Nodes of systemd services are skipped: this command then runs as root, and must not write
        // to a path that a less privileged service has chosen.
        if is_same_cluster && node.realm.service_user.is_none() && node.namespace == namespace {
            let is_imported = true;
            import_mark::record_settled(&node.data_dir, store, is_imported);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
