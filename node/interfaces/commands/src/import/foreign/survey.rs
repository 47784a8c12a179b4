//! Counts the rows of an import source by destination, so that the user can spot a wrong store or
//! namespace.

use std::collections::BTreeMap;
use std::io::{self, Write};

use callboard_backup::BackupRecord;
use callboard_dapr::reminder::job;
use callboard_types::bucket::StateBucket;

use super::dapr_keys::{IMPORTED_BEFORE, ImportRow, SkippedRow, WORKFLOWS};
use crate::table;

/// The maximum number of destinations that are listed individually.
const MAX_DESTINATIONS: usize = 200;
/// The maximum number of errors that are printed.
const MAX_ERRORS: usize = 10;
/// The maximum number of unfinished workflows that are listed by name.
const MAX_OPEN_WORKFLOWS: usize = 20;

/// A summary of the rows that an import will load, will skip, and cannot read.
#[derive(Default)]
pub struct ImportSurvey {
    /// Row counts by namespace, kind of row, and the actor type, store or app that the rows belong
    /// to.
    destinations: BTreeMap<[String; 3], u64>,
    /// Counts of skipped rows, by category.
    skipped: BTreeMap<&'static str, u64>,
    first_errors: Vec<String>,
    errors: u64,
    first_open_workflows: Vec<String>,
    open_workflows: usize,
}

impl ImportSurvey {
    /// Counts a row. `line_number` starts at 1.
    pub fn add(&mut self, line_number: u64, row: ImportRow) {
        match row {
            Ok(record) => {
                let destination = destination_for(&record);
                let is_listed = self.destinations.len() < MAX_DESTINATIONS
                    || self.destinations.contains_key(&destination);
                let destination = if is_listed {
                    destination
                } else {
                    ["", "others", ""].map(str::to_owned)
                };
                *self.destinations.entry(destination).or_default() += 1;
            }
            Err(SkippedRow::Ignored(category)) => *self.skipped.entry(category).or_default() += 1,
            Err(SkippedRow::OpenWorkflow(name)) => {
                *self.skipped.entry(WORKFLOWS).or_default() += 1;
                self.open_workflows += 1;
                if self.open_workflows <= MAX_OPEN_WORKFLOWS {
                    self.first_open_workflows.push(table::printable(&name));
                }
            }
            Err(SkippedRow::Invalid(error)) => {
                self.errors += 1;
                if self.first_errors.len() < MAX_ERRORS {
                    self.first_errors
                        .push(table::printable(&format!("row {line_number}: {error:#}")));
                }
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.destinations.is_empty()
    }

    /// Returns whether rows are left out because an earlier import has covered them.
    pub fn has_imported_rows(&self) -> bool {
        self.skipped.contains_key(IMPORTED_BEFORE)
    }

    pub fn has_errors(&self) -> bool {
        self.errors > 0
    }

    pub fn print(&self, out: &mut impl Write) -> io::Result<()> {
        let row = |(destination, count): (&[String; 3], &u64)| {
            [destination.to_vec(), vec![count.to_string()]].concat()
        };
        table::print(
            out,
            &["NAMESPACE", "WHAT", "OF", "FOUND"],
            &self.destinations.iter().map(row).collect::<Vec<_>>(),
        )?;

        for (category, count) in &self.skipped {
            writeln!(out, "Left out, {category}: {count}")?;
        }
        if self.open_workflows > 0 {
            let count = self.open_workflows;
            writeln!(
                out,
                "Left behind, workflows that have not ended: {count}. Let them end under Dapr \
                 first."
            )?;
            writeln!(out, "  {}", self.first_open_workflows.join("\n  "))?;
            if count > MAX_OPEN_WORKFLOWS {
                writeln!(out, "  and {} more", count - MAX_OPEN_WORKFLOWS)?;
            }
        }

        if self.has_errors() {
            writeln!(
                out,
                "Rows that cannot be read: {}\n  {}",
                self.errors,
                self.first_errors.join("\n  ")
            )?;
        }

        writeln!(out)
    }
}

/// Returns the namespace, the kind of row, and the actor type, store or app under which `record` is
/// counted.
fn destination_for(record: &BackupRecord) -> [String; 3] {
    let (actor, category) = match record {
        BackupRecord::State { actor, .. } => (actor, "keys of actors"),
        BackupRecord::Reminder { actor, .. } => (actor, "reminders"),
        BackupRecord::ActorType { .. } | BackupRecord::Registry { .. } => {
            return Default::default();
        }
    };
    if actor.is_service_key() {
        let [namespace, actor_type, _] = actor.primary();
        return [namespace, "rows of workflows", actor_type].map(str::to_owned);
    }

    if let Some(StateBucket {
        namespace,
        store,
        prefix,
        ..
    }) = StateBucket::from_storage_key(actor)
    {
        let store_label = if prefix.is_empty() {
            store
        } else {
            format!("{store}, prefix {prefix}")
        };
        return [namespace, "keys of stores".to_owned(), store_label];
    }

    match job::parse_app_id(&actor.actor_type) {
        Some(app) => [&*actor.namespace, "jobs", app].map(str::to_owned),
        None => [&*actor.namespace, category, &*actor.actor_type].map(str::to_owned),
    }
}
