//! Counts the rows that were loaded into a cluster, and prints the totals.

use std::fmt::{self, Display};
use std::io::{self, Write};

use callboard_actors::protocol::{ImportCounts, ImportedRows};
use callboard_types::bucket::{HISTORY_BUCKET, REPEATED_FIRINGS_STORE, StateBucket};
use callboard_types::is_topic_namespace;
use callboard_types::{ActorKey, bucket};

use crate::table;

#[derive(Debug, Default, Clone, Copy)]
pub struct LoadTotals {
    /// The number of actors. An actor is counted more than once if its rows were not adjacent.
    pub actors: u64,
    pub actor_rows: ImportedRows,
    pub store_rows: ImportedRows,
    /// The number of rows of the service registry.
    pub registry: u64,
}

impl LoadTotals {
    /// Counts the rows of an actor, or of a bucket of state store keys.
    pub fn count(&mut self, actor: &ActorKey, rows: ImportedRows) {
        // Users do not count the node's own rows, such as idempotency keys and histories.
        let is_own_bucket = StateBucket::from_storage_key(actor).is_some_and(|found| {
            found.store == REPEATED_FIRINGS_STORE || found.partition_key == HISTORY_BUCKET
        });
        if is_topic_namespace(&actor.namespace) || is_own_bucket {
            return;
        }
        if bucket::is_bucket_namespace(&actor.namespace) {
            self.store_rows += rows;
        } else {
            self.actor_rows += rows;
        }
    }

    /// Prints how many rows were written, were already present, and were kept with a different
    /// value.
    pub fn print(&self, out: &mut impl Write) -> io::Result<()> {
        let row = |name: &str, counts: ImportCounts| {
            let numbers =
                [counts.written, counts.same, counts.kept].map(|number| number.to_string());
            std::iter::once(name.to_owned()).chain(numbers).collect()
        };
        let actors = self.actor_rows;
        let stores = self.store_rows;
        let rows = [
            row("keys of actors", actors.state),
            row("reminders", actors.reminders),
            row("keys of stores", stores.state),
        ];
        table::print(out, &["", "BROUGHT IN", "THERE ALREADY", "KEPT"], &rows)?;

        if actors.state.kept + actors.reminders.kept + stores.state.kept > 0 {
            writeln!(
                out,
                "\nThe cluster has something else under the names of those it kept. --overwrite \
                 replaces it."
            )?;
        }
        Ok(())
    }
}

impl Display for LoadTotals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ImportCounts {
            written,
            kept,
            same,
        } = self.store_rows.state;
        write!(
            f,
            "{} actors and {} keys of state stores",
            self.actors,
            written + kept + same
        )
    }
}
