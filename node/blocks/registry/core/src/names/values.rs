//! Limits how much of kie, the configuration store, one app may use. Values have no owners, so each
//! counts for the app that has written it last.
//!
//! All changes of a domain conflict with each other, so two requests cannot exceed a limit
//! together.

use std::collections::BTreeMap;

use callboard_machine::registry::RowWrite;

use crate::draft::{Draft, read};
use crate::keys::{RegistryTable, RowKey};
use crate::kie::model::ConfigRow;
use crate::request::SidecarCaller;
use crate::response::Failure;

/// The number of shares in a domain's quota. Each app may use one share.
const SHARES: usize = 4;
/// The maximum size of one app's values, including their histories.
const MAX_MEBIBYTES: usize = 64;

/// Returns the limit beyond which this draft grows the app's values, if any, such as
/// `2500 values of kie`. `quota` is that of the domain.
pub fn exceeded_limit(
    app: &SidecarCaller,
    quota: usize,
    draft: &Draft<'_>,
) -> Result<Option<String>, Failure> {
    let mut written = BTreeMap::new();
    for write in draft.writes() {
        if let RowWrite::Put { key, value } = write
            && RegistryTable::Configuration.contains(key)
        {
            written.insert(&key[..], read::<ConfigRow>(value)?);
        }
    }
    if written.is_empty() {
        return Ok(None);
    }

    let mut added = ValueUsage::default();
    let mut replaced = ValueUsage::default();
    for (key, row) in written {
        added.count(app, &row);
        if let Some(stored) = draft.stored().get(key) {
            replaced.count(app, &read::<ConfigRow>(stored.value())?);
        }
    }

    let mut before = ValueUsage::default();
    let prefix = RowKey::<ConfigRow>::new(RegistryTable::Configuration, &[&app.namespace]);
    for row in draft.scan(&prefix)? {
        before.count(app, &row);
    }

    let max_values = quota.div_ceil(SHARES);
    if added.values > replaced.values && before.values + added.values - replaced.values > max_values
    {
        return Ok(Some(format!("{max_values} values of kie")));
    }
    let is_too_large = added.bytes > replaced.bytes
        && before.bytes + added.bytes - replaced.bytes > (MAX_MEBIBYTES << 20);
    Ok(is_too_large.then(|| format!("{MAX_MEBIBYTES} MiB in kie")))
}

#[derive(Default)]
struct ValueUsage {
    values: usize,
    bytes: usize,
}

impl ValueUsage {
    /// Adds the value if this app has written it.
    fn count(&mut self, app: &SidecarCaller, row: &ConfigRow) {
        if row.writer.as_ref() == Some(&app.app_id) {
            self.values += 1;
            self.bytes += row.history_bytes();
        }
    }
}
