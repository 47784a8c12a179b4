//! Configuration values, as the API shows them and as rows hold them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::tenant::Tenant;

/// A configuration value as the API shows it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfigValue {
    pub id: String,
    /// All labels in one text. Shown only by some endpoints, and not stored.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub label_format: String,
    pub key: String,
    pub value: String,
    pub value_type: String,
    /// The sort priority. Lists start with the highest.
    #[serde(skip_serializing_if = "is_zero")]
    pub priority: i64,
    pub create_revision: u64,
    pub update_revision: u64,
    /// The project. It is shown only in the history, and not stored.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub project: String,
    pub status: String,
    /// Seconds since the Unix epoch.
    pub create_time: i64,
    pub update_time: i64,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The domain. It is shown only in the history, and not stored.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub domain: String,
}

fn is_zero(number: &i64) -> bool {
    *number == 0
}

/// The body of a request to create a value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct NewConfigValue {
    pub key: String,
    pub value: String,
    pub value_type: String,
    pub status: String,
    pub labels: BTreeMap<String, String>,
    pub priority: i64,
}

impl NewConfigValue {
    /// The id that servicecomb-kie gives such a value.
    pub fn id(&self, tenant: &Tenant) -> String {
        let Tenant { domain, project } = tenant;
        let path = format!(
            "{domain}/{project}/{}/{}",
            self.key,
            label_format(&self.labels)
        );
        hex::encode(Sha256::digest(path))
    }
}

pub fn label_format(labels: &BTreeMap<String, String>) -> String {
    if labels.is_empty() {
        return "none".to_owned();
    }
    labels
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect::<Vec<_>>()
        .join("::")
}

/// The row of a value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigRow {
    /// The value in its API form, without its text if that is long.
    pub shown: ConfigValue,
    /// Revision and length in bytes of each text in the history. The last one is the current text.
    pub texts: Vec<(u64, usize)>,
    /// The app that wrote the value last, if `--name-owners` was on. The value counts against that
    /// app's limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writer: Option<String>,
}

impl ConfigRow {
    /// The size of the history in bytes. Each entry has the key, the labels and a text.
    pub fn history_bytes(&self) -> usize {
        let label_bytes: usize = self
            .shown
            .labels
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum();
        self.texts
            .iter()
            .map(|(_, length)| self.shown.key.len() + label_bytes + length)
            .sum()
    }

    /// The length of the current text, in bytes.
    pub fn text_length(&self) -> usize {
        self.texts.last().map_or(0, |(_, length)| *length)
    }

    /// Whether the current text is only in the history.
    pub fn is_long(&self) -> bool {
        self.shown.value.len() < self.text_length()
    }
}

/// Counters of a domain.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainSummary {
    pub changes: u64,
    /// How many values the domain has.
    pub values: usize,
    /// The time of the last change, in microseconds since 1970.
    #[serde(default)]
    pub changed_at: i64,
    /// When the leader that made this change began to lead, in the same unit.
    #[serde(default)]
    pub leader_since: i64,
}

impl DomainSummary {
    /// Returns the domain's revision. It is never 0, because some clients send 0 when they know no
    /// revision.
    pub fn revision(self) -> u64 {
        self.changes + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_of_labels_does_not_change_an_id() {
        let tenant = Tenant {
            domain: "default".to_owned(),
            project: "p".to_owned(),
        };
        let labels = |pairs: [(&str, &str); 2]| {
            pairs
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into()
        };
        let new = |labels| NewConfigValue {
            key: "k".to_owned(),
            labels,
            ..NewConfigValue::default()
        };
        let one = new(labels([("b", "2"), ("a", "1")]));
        assert_eq!(label_format(&one.labels), "a=1::b=2");
        assert_eq!(
            one.id(&tenant),
            new(labels([("a", "1"), ("b", "2")])).id(&tenant)
        );
        assert_ne!(one.id(&tenant), new(BTreeMap::new()).id(&tenant));
        assert_eq!(label_format(&BTreeMap::new()), "none");
    }
}
