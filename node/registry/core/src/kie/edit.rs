//! Changes the values of a domain. Each change has the next revision, and adds a text to the history of its value.

use std::collections::BTreeSet;

use serde::de::IgnoredAny;

use super::error::{KieError, KieErrorCode};
use super::model::{ConfigRow, ConfigValue, DomainSummary, NewConfigValue};
use super::texts::LongTexts;
use crate::answer::Failure;
use crate::call::Call;
use crate::draft::Draft;
use crate::keys::{RegistryTable, RowKey, revision_floor_key};
use crate::tenant::Tenant;

/// Every node has texts up to this length, in bytes, in its memory.
pub const SHORT_TEXT: usize = 1_024;
/// The maximum number of texts in the history of one value.
pub const HISTORY_LENGTH: usize = 100;
/// The maximum size of all texts in the history of one value, with the present one, in bytes.
pub const HISTORY_BYTES: usize = 524_288;
const MAX_TENANT_NAME: usize = 256;

pub struct DomainEditor<'e, 'd> {
    draft: &'e mut Draft<'d>,
    tenant: &'e Tenant,
    now: i64,
    quota: usize,
    summary: DomainSummary,
}

/// Lets `work` change values of the caller's domain.
pub fn edit<T>(
    call: &Call<'_>,
    draft: &mut Draft<'_>,
    work: impl FnOnce(&mut DomainEditor<'_, '_>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let tenant = &call.tenant;
    if tenant.domain.len().max(tenant.project.len()) > MAX_TENANT_NAME {
        return Err(KieError::invalid(format!("domain and project have at most {MAX_TENANT_NAME} bytes")).into());
    }
    let before = draft.get(&tenant.domain_summary())?.unwrap_or_default();
    let quota = call.settings.quotas.key_values;
    // Clients may know higher revisions from before a restore or a recovery. Both floors are the clock in
    // microseconds, as in `callboard_machine::revision`.
    let floor = draft.peek(&revision_floor_key())?.unwrap_or_default();
    let changes = before.changes.max(floor).max(call.settings.recovery_generation);
    let summary = DomainSummary { changes, ..before };
    let mut editor = DomainEditor { draft, tenant, now: call.request.now, quota, summary };
    let result = work(&mut editor)?;
    let after = editor.summary;
    if after != before {
        draft.put(&tenant.domain_summary(), &after);
    }
    Ok(result)
}

/// Writes the counters of a domain whose values a restore has stored. Its revision is then one that no client knows.
pub(crate) fn count_restored(domain: &str, draft: &mut Draft<'_>) -> Result<(), Failure> {
    let key = RowKey::<DomainSummary>::new(RegistryTable::ConfigurationChange, &[domain]);
    let before = draft.get(&key)?.unwrap_or_default();
    let floor = draft.peek(&revision_floor_key())?.unwrap_or_default();
    let values = draft.below(&RowKey::<IgnoredAny>::new(RegistryTable::Configuration, &[domain]))?.len();
    draft.put(&key, &DomainSummary { changes: before.changes.max(floor) + 1, values });
    Ok(())
}

impl DomainEditor<'_, '_> {
    pub fn find(&mut self, id: &str) -> Result<Option<ConfigRow>, Failure> {
        self.draft.get(&self.tenant.key_value(id))
    }

    /// The value that has the key and the labels of `new`.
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
        let NewConfigValue { key, value, value_type, status, labels, priority } = new;
        self.summary.values += 1;
        let created = ConfigValue {
            id,
            key,
            value,
            value_type: or(value_type, "text"),
            status: or(status, "disabled"),
            labels,
            priority,
            create_revision: self.summary.revision() + 1,
            create_time: self.now,
            ..ConfigValue::default()
        };
        self.store(created, Vec::new())
    }

    /// Gives a value the content of `new`, even if its text is empty.
    pub fn replace(&mut self, stored: ConfigRow, new: NewConfigValue) -> ConfigValue {
        let ConfigRow { mut shown, texts } = stored;
        shown.value = new.value;
        shown.value_type = or(new.value_type, &shown.value_type);
        shown.status = or(new.status, &shown.status);
        shown.priority = new.priority;
        self.store(shown, texts)
    }

    /// Gives a value another text and status. Empty ones stay as they are.
    pub fn change(&mut self, stored: ConfigRow, text: String, status: String) -> Result<ConfigValue, Failure> {
        let mut changed = stored.shown.clone();
        if text.is_empty() && stored.is_long() {
            let mut long = LongTexts::new(self.draft, self.tenant);
            let present = long.read(&stored)?;
            changed = long.finish(present)?.ok_or_else(KieError::not_found)?;
        }
        changed.value = or(text, &changed.value);
        changed.status = or(status, &changed.status);
        Ok(self.store(changed, stored.texts))
    }

    /// Deletes the values that exist, with their histories, and returns how many there were.
    pub fn delete(&mut self, ids: &BTreeSet<String>) -> Result<usize, Failure> {
        let mut found = Vec::new();
        for id in ids {
            found.extend(self.find(id)?.map(|_| id));
        }
        for id in &found {
            self.draft.delete(&self.tenant.key_value(id));
            self.draft.delete_below(&self.tenant.past_values(id));
        }
        self.summary.changes += found.len() as u64;
        self.summary.values = self.summary.values.saturating_sub(found.len());
        Ok(found.len())
    }

    fn store(&mut self, mut value: ConfigValue, mut texts: Vec<(u64, usize)>) -> ConfigValue {
        self.summary.changes += 1;
        value.update_revision = self.summary.revision();
        value.update_time = self.now;
        self.draft.put(&self.tenant.past_value(&value.id, value.update_revision), &value);
        texts.push((value.update_revision, value.value.len()));
        for (revision, _) in texts.drain(..surplus(&texts)) {
            self.draft.delete(&self.tenant.past_value(&value.id, revision));
        }
        let mut stored = ConfigRow { shown: value, texts };
        let key = self.tenant.key_value(&stored.shown.id);
        if stored.shown.value.len() <= SHORT_TEXT {
            self.draft.put(&key, &stored);
            return stored.shown;
        }
        let text = std::mem::take(&mut stored.shown.value);
        self.draft.put(&key, &stored);
        ConfigValue { value: text, ..stored.shown }
    }
}

fn or(text: String, otherwise: &str) -> String {
    if text.is_empty() { otherwise.to_owned() } else { text }
}

/// How many of the oldest texts are too many.
fn surplus(texts: &[(u64, usize)]) -> usize {
    let mut bytes = 0;
    let kept = texts.iter().rev().take(HISTORY_LENGTH).take_while(|(_, length)| {
        bytes += length;
        bytes <= HISTORY_BYTES
    });
    texts.len() - kept.count().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_is_short_in_number_and_in_bytes() {
        let of = |count: u64, length| (0..count).map(|revision| (revision, length)).collect::<Vec<_>>();
        assert_eq!(surplus(&of(100, 10)), 0);
        assert_eq!(surplus(&of(101, 10)), 1);
        assert_eq!(surplus(&of(4, 131_072)), 0);
        assert_eq!(surplus(&of(5, 131_072)), 1);
        assert_eq!(surplus(&of(1, HISTORY_BYTES + 1)), 0);
    }
}
