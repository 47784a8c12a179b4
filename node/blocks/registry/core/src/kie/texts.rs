//! Reads configuration values with their texts.
//!
//! A short text is in the row of its value, which every node has. A long one is only in the value's
//! history, which only replicas have, so the node may have to fetch it and run the handler again.

use bytes::Bytes;

use super::error::KieError;
use super::model::{ConfigRow, ConfigValue};
use crate::draft::Draft;
use crate::response::Failure;
use crate::tenant::Tenant;

/// The maximum size of all texts in one response, in bytes.
pub const MAX_RESPONSE_BYTES: usize = 16_777_216;

/// Reads long texts. It collects the texts that this node lacks, so that the node fetches them
/// together.
pub struct LongTexts<'l, 'd> {
    draft: &'l mut Draft<'d>,
    tenant: &'l Tenant,
    missing: Vec<Bytes>,
}

impl<'l, 'd> LongTexts<'l, 'd> {
    pub fn new(draft: &'l mut Draft<'d>, tenant: &'l Tenant) -> Self {
        Self {
            draft,
            tenant,
            missing: Vec::new(),
        }
    }

    /// Reads the current value with its text. Returns `None` if it has since been deleted, or is
    /// not on this node.
    pub fn read(&mut self, stored: &ConfigRow) -> Result<Option<ConfigValue>, Failure> {
        self.read_past(&stored.shown.id, stored.shown.update_revision)
    }

    /// Reads the value as it was at a revision.
    pub fn read_past(&mut self, id: &str, revision: u64) -> Result<Option<ConfigValue>, Failure> {
        match self.draft.get_large(&self.tenant.past_value(id, revision)) {
            Err(Failure::NeedsRows(keys)) => {
                self.missing.extend(keys);
                Ok(None)
            }
            result => result,
        }
    }

    /// Returns `result`, or fails with the keys of the texts that are missing on this node.
    pub fn finish<T>(self, result: T) -> Result<T, Failure> {
        if self.missing.is_empty() {
            Ok(result)
        } else {
            Err(Failure::NeedsRows(self.missing))
        }
    }
}

/// Converts rows to values with their full texts, within the size limit of a response.
pub fn with_texts(
    rows: Vec<ConfigRow>,
    tenant: &Tenant,
    draft: &mut Draft<'_>,
) -> Result<Vec<ConfigValue>, Failure> {
    let bytes: usize = rows.iter().map(ConfigRow::text_length).sum();
    if bytes > MAX_RESPONSE_BYTES {
        let detail = format!(
            "the values have {bytes} bytes, the limit is {MAX_RESPONSE_BYTES}: ask for fewer by \
             limit"
        );
        return Err(KieError::invalid(detail + " and offset, by labels or by key").into());
    }

    let mut long_texts = LongTexts::new(draft, tenant);
    let mut values = Vec::with_capacity(rows.len());
    for stored in rows {
        if stored.is_long() {
            values.extend(long_texts.read(&stored)?);
        } else {
            values.push(stored.shown);
        }
    }
    long_texts.finish(values)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::RowStore;

    #[test]
    fn an_answer_is_bounded() {
        let rows = RowStore::default();
        let tenant = Tenant {
            domain: "d".to_owned(),
            project: "p".to_owned(),
        };
        let not_here = |_: &Bytes| None;
        let read = |length| {
            let stored = ConfigRow {
                texts: vec![(1, length), (2, length)],
                ..ConfigRow::default()
            };
            let mut draft = Draft::new(&rows, &not_here, 0);
            with_texts(vec![stored.clone(), stored], &tenant, &mut draft).unwrap_err()
        };
        assert!(
            matches!(read(MAX_RESPONSE_BYTES / 2), Failure::NeedsRows(keys) if keys.len() == 2)
        );
        assert!(
            matches!(read(MAX_RESPONSE_BYTES / 2 + 1), Failure::Response(response) if response.status == 400)
        );
    }
}
