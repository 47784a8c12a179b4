//! Changes the configuration values of a domain.
//!
//! All writes go through here, because each change must take the domain's next revision, by which
//! polling clients notice it, and add a text to the history of its value.

use std::collections::BTreeSet;

use callboard_machine::revision::revision_floor;
use callboard_types::Timestamp;
use serde::de::IgnoredAny;

use super::error::{KieError, KieErrorCode};
use super::model::{ConfigRow, ConfigValue, DomainSummary, NewConfigValue};
use super::texts::LongTexts;
use crate::call::Call;
use crate::draft::Draft;
use crate::keys::{RegistryTable, RowKey, revision_floor_key};
use crate::response::Failure;
use crate::tenant::Tenant;

/// The maximum length of a text that every node keeps in memory, in bytes.
pub const SHORT_TEXT: usize = 1_024;
/// The maximum number of texts in the history of one value.
pub const HISTORY_LENGTH: usize = 100;
/// The maximum size of all texts in the history of one value, including the current one, in bytes.
pub const HISTORY_BYTES: usize = 524_288;
const MAX_TENANT_NAME: usize = 256;

/// Writes configuration values to a draft, and keeps their domain's counters up to date.
pub struct DomainEditor<'e, 'd> {
    draft: &'e mut Draft<'d>,
    tenant: &'e Tenant,
    now: i64,
    quota: usize,
    /// The app that makes the change, if it calls through its sidecar.
    writer: Option<String>,
    summary: DomainSummary,
}

/// Runs `work` with an editor for the caller's domain, then stores the domain's counters if they
/// changed.
pub fn edit<T>(
    call: &Call<'_>,
    draft: &mut Draft<'_>,
    work: impl FnOnce(&mut DomainEditor<'_, '_>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let tenant = &call.tenant;
    if tenant.domain.len().max(tenant.project.len()) > MAX_TENANT_NAME {
        return Err(KieError::invalid(format!(
            "domain and project have at most {MAX_TENANT_NAME} bytes"
        ))
        .into());
    }

    let before = raised_summary(call, &tenant.domain_summary(), draft)?;
    let quota = call.settings.quotas.key_values;
    let writer = call.request.app.as_ref().map(|app| app.app_id.clone());
    let mut editor = DomainEditor {
        draft,
        tenant,
        now: call.request.now,
        quota,
        writer,
        summary: before,
    };

    let result = work(&mut editor)?;
    let after = editor.summary;
    if after != before {
        draft.put(&tenant.domain_summary(), &after);
    }
    Ok(result)
}

/// Writes the counters of a domain whose values a restore has stored. Its revision is then one that
/// no client knows.
pub(crate) fn count_restored(
    call: &Call<'_>,
    domain: &str,
    draft: &mut Draft<'_>,
) -> Result<(), Failure> {
    let key = RowKey::<DomainSummary>::new(RegistryTable::ConfigurationChange, &[domain]);
    let before = raised_summary(call, &key, draft)?;
    let prefix = RowKey::<IgnoredAny>::new(RegistryTable::Configuration, &[domain]);
    let value_count = draft.scan(&prefix)?.len();

    let after = DomainSummary {
        changes: before.changes + 1,
        values: value_count,
        ..before
    };
    draft.put(&key, &after);
    Ok(())
}

/// Returns the counters that the next change builds on.
///
/// After a restore or a loss of data, clients may know higher revisions than the log does, and
/// would miss changes that reuse them. So each new leader and each restore skips ahead: see
/// [`callboard_machine::revision`].
fn raised_summary(
    call: &Call<'_>,
    key: &RowKey<DomainSummary>,
    draft: &mut Draft<'_>,
) -> Result<DomainSummary, Failure> {
    let stored = draft.get(key)?.unwrap_or_default();
    let leads_since = call.settings.leads_since;
    let leader_floor = if stored.leader_since == leads_since.as_micros() {
        stored.changes
    } else {
        revision_floor(
            stored.changes,
            Timestamp::from_micros(stored.changed_at),
            leads_since,
        )
    };
    let restore_floor = draft.peek(&revision_floor_key())?.unwrap_or_default();

    Ok(DomainSummary {
        changes: leader_floor.max(restore_floor),
        values: stored.values,
        changed_at: call
            .request
            .now
            .saturating_mul(1_000_000)
            .max(leads_since.as_micros()),
        leader_since: leads_since.as_micros(),
    })
}

impl DomainEditor<'_, '_> {
    pub fn find(&mut self, id: &str) -> Result<Option<ConfigRow>, Failure> {
        self.draft.get(&self.tenant.config_value(id))
    }

    /// Finds the value that has the key and the labels of `new`.
    pub fn find_same(&mut self, new: &NewConfigValue) -> Result<Option<ConfigRow>, Failure> {
        self.find(&new.id(self.tenant))
    }

    /// Refuses one more value if the domain is full.
    pub fn check_quota(&self) -> Result<(), KieError> {
        if self.summary.values >= self.quota {
            let detail = format!("a domain has at most {} values", self.quota);
            return Err(KieError::new(KieErrorCode::NotEnoughQuota, detail));
        }
        Ok(())
    }

    pub fn create(&mut self, new: NewConfigValue) -> ConfigValue {
        let id = new.id(self.tenant);
        let NewConfigValue {
            key,
            value,
            value_type,
            status,
            labels,
            priority,
        } = new;

        self.summary.values += 1;
        let created = ConfigValue {
            id,
            key,
            value,
            value_type: non_empty_or(value_type, "text"),
            status: non_empty_or(status, "disabled"),
            labels,
            priority,
            create_revision: self.summary.revision() + 1,
            create_time: self.now,
            ..ConfigValue::default()
        };
        self.store(created, Vec::new())
    }

    /// Replaces `stored`, which keeps its priority. Without it, creates an enabled value.
    pub fn upsert(
        &mut self,
        stored: Option<ConfigRow>,
        new: NewConfigValue,
    ) -> Result<ConfigValue, Failure> {
        if let Some(stored) = stored {
            let priority = stored.shown.priority;
            return Ok(self.replace(stored, NewConfigValue { priority, ..new }));
        }

        self.check_quota()?;
        let status = "enabled".to_owned();
        Ok(self.create(NewConfigValue { status, ..new }))
    }

    /// Replaces the content of a value with that of `new`, even if its text is empty.
    pub fn replace(&mut self, stored: ConfigRow, new: NewConfigValue) -> ConfigValue {
        let ConfigRow {
            shown: mut value,
            texts,
            ..
        } = stored;
        value.value = new.value;
        value.value_type = non_empty_or(new.value_type, &value.value_type);
        value.status = non_empty_or(new.status, &value.status);
        value.priority = new.priority;
        self.store(value, texts)
    }

    /// Updates the text and the status of a value. An empty argument leaves its field unchanged.
    pub fn change(
        &mut self,
        stored: ConfigRow,
        text: String,
        status: String,
    ) -> Result<ConfigValue, Failure> {
        let mut changed = stored.shown.clone();
        if text.is_empty() && stored.is_long() {
            let mut long_texts = LongTexts::new(self.draft, self.tenant);
            let current = long_texts.read(&stored)?;
            changed = long_texts
                .finish(current)?
                .ok_or_else(KieError::not_found)?;
        }

        changed.value = non_empty_or(text, &changed.value);
        changed.status = non_empty_or(status, &changed.status);
        Ok(self.store(changed, stored.texts))
    }

    /// Deletes the values that exist, with their histories, and returns how many there were.
    pub fn delete(&mut self, ids: &BTreeSet<String>) -> Result<usize, Failure> {
        let mut existing = Vec::new();
        for id in ids {
            if self.find(id)?.is_some() {
                existing.push(id);
            }
        }

        for id in &existing {
            self.draft.delete(&self.tenant.config_value(id));
            self.draft.delete_prefix(&self.tenant.past_values(id));
        }

        self.summary.changes += existing.len() as u64;
        self.summary.values = self.summary.values.saturating_sub(existing.len());
        Ok(existing.len())
    }

    /// Writes the next revision of a value, and trims its history. `texts` has the revision and the
    /// length of each text in that history, oldest first.
    fn store(&mut self, mut value: ConfigValue, mut texts: Vec<(u64, usize)>) -> ConfigValue {
        self.summary.changes += 1;
        value.update_revision = self.summary.revision();
        value.update_time = self.now;

        self.draft.put(
            &self.tenant.past_value(&value.id, value.update_revision),
            &value,
        );
        texts.push((value.update_revision, value.value.len()));
        for (revision, _) in texts.drain(..surplus(&texts)) {
            self.draft
                .delete(&self.tenant.past_value(&value.id, revision));
        }

        let mut stored = ConfigRow {
            shown: value,
            texts,
            writer: self.writer.clone(),
        };
        let key = self.tenant.config_value(&stored.shown.id);
        if stored.shown.value.len() <= SHORT_TEXT {
            self.draft.put(&key, &stored);
            return stored.shown;
        }

        // A long text is stored only in the history.
        let text = std::mem::take(&mut stored.shown.value);
        self.draft.put(&key, &stored);
        ConfigValue {
            value: text,
            ..stored.shown
        }
    }
}

fn non_empty_or(text: String, fallback: &str) -> String {
    if text.is_empty() {
        fallback.to_owned()
    } else {
        text
    }
}

/// Returns how many of the oldest texts must be dropped to keep the history within its limits.
fn surplus(texts: &[(u64, usize)]) -> usize {
    let mut bytes = 0;
    let mut kept: usize = 0;
    for (_, length) in texts.iter().rev().take(HISTORY_LENGTH) {
        bytes += length;
        if bytes > HISTORY_BYTES {
            break;
        }
        kept += 1;
    }

    // The current text always stays.
    texts.len() - kept.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_is_short_in_number_and_in_bytes() {
        let of = |count: u64, length| {
            (0..count)
                .map(|revision| (revision, length))
                .collect::<Vec<_>>()
        };
        assert_eq!(surplus(&of(100, 10)), 0);
        assert_eq!(surplus(&of(101, 10)), 1);
        assert_eq!(surplus(&of(4, 131_072)), 0);
        assert_eq!(surplus(&of(5, 131_072)), 1);
        assert_eq!(surplus(&of(1, HISTORY_BYTES + 1)), 0);
    }
}
