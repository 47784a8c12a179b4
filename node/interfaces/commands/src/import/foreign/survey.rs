//! Counts the rows of a source by the place where they will be, so that a wrong store or namespace
//! can be seen.

use std::collections::BTreeMap;
use std::io::{self, Write};

use callboard_backup::BackupRecord;
use callboard_dapr::reminder::job;
use callboard_types::bucket::StateBucket;

use super::dapr_keys::{IMPORTED_BEFORE, ImportRow, SkippedRow, WORKFLOWS};
use crate::table;

/// The most places that have a line of their own.
const PLACES: usize = 200;
/// The most mistakes that are shown.
const MISTAKES: usize = 10;
/// The most workflows that are named.
const OPEN_WORKFLOWS: usize = 20;

#[derive(Default)]
pub struct ImportSurvey {
    /// By namespace, kind of row, and owner.
    places: BTreeMap<[String; 3], u64>,
    needless: BTreeMap<&'static str, u64>,
    first_mistakes: Vec<String>,
    mistakes: u64,
    first_open_workflows: Vec<String>,
    open_workflows: usize,
}

impl ImportSurvey {
    /// `number` is that of the row's line, from 1.
    pub fn add(&mut self, number: u64, row: ImportRow) {
        match row {
            Ok(record) => {
                let place = place_of(&record);
                let is_shown = self.places.len() < PLACES || self.places.contains_key(&place);
                let place = if is_shown {
                    place
                } else {
                    ["", "others", ""].map(str::to_owned)
                };
                *self.places.entry(place).or_default() += 1;
            }
            Err(SkippedRow::Needless(what)) => *self.needless.entry(what).or_default() += 1,
            Err(SkippedRow::OpenWorkflow(name)) => {
                *self.needless.entry(WORKFLOWS).or_default() += 1;
                self.open_workflows += 1;
                if self.open_workflows <= OPEN_WORKFLOWS {
                    self.first_open_workflows.push(table::printable(&name));
                }
            }
            Err(SkippedRow::Mistake(error)) => {
                self.mistakes += 1;
                if self.first_mistakes.len() < MISTAKES {
                    self.first_mistakes
                        .push(table::printable(&format!("row {number}: {error:#}")));
                }
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Returns whether rows are left out because an earlier import has covered them.
    pub fn has_imported_rows(&self) -> bool {
        self.needless.contains_key(IMPORTED_BEFORE)
    }

    pub fn has_mistakes(&self) -> bool {
        self.mistakes > 0
    }

    pub fn print(&self, out: &mut impl Write) -> io::Result<()> {
        let row = |(place, count): (&[String; 3], &u64)| {
            [place.to_vec(), vec![count.to_string()]].concat()
        };
        table::print(
            out,
            &["NAMESPACE", "WHAT", "OF", "FOUND"],
            &self.places.iter().map(row).collect::<Vec<_>>(),
        )?;
        for (what, count) in &self.needless {
            writeln!(out, "Left out, {what}: {count}")?;
        }
        if self.open_workflows > 0 {
            let count = self.open_workflows;
            writeln!(
                out,
                "Left behind, workflows that have not ended: {count}. Let them end under Dapr \
                 first."
            )?;
            writeln!(out, "  {}", self.first_open_workflows.join("\n  "))?;
            if count > OPEN_WORKFLOWS {
                writeln!(out, "  and {} more", count - OPEN_WORKFLOWS)?;
            }
        }
        if self.has_mistakes() {
            writeln!(
                out,
                "Rows that cannot be read: {}\n  {}",
                self.mistakes,
                self.first_mistakes.join("\n  ")
            )?;
        }
        writeln!(out)
    }
}

fn place_of(record: &BackupRecord) -> [String; 3] {
    let (actor, what) = match record {
        BackupRecord::State { actor, .. } => (actor, "keys of actors"),
        BackupRecord::Reminder { actor, .. } => (actor, "reminders"),
        BackupRecord::ActorType { .. } | BackupRecord::Registry { .. } => {
            return Default::default();
        }
    };
    if actor.is_of_service() {
        let [namespace, actor_type, _] = actor.primary();
        return [namespace, "rows of workflows", actor_type].map(str::to_owned);
    }
    match (StateBucket::at(actor), job::app_of(&actor.actor_type)) {
        (
            Some(StateBucket {
                namespace,
                store,
                prefix,
                ..
            }),
            _,
        ) => {
            let owner = if prefix.is_empty() {
                store
            } else {
                format!("{store}, prefix {prefix}")
            };
            [namespace, "keys of stores".to_owned(), owner]
        }
        (None, Some(app)) => [&*actor.namespace, "jobs", app].map(str::to_owned),
        (None, None) => [&*actor.namespace, what, &*actor.actor_type].map(str::to_owned),
    }
}
