//! Finds values: by key, labels, status and text.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use callboard_util::parse::duration::parse_go_duration;

use super::error::{KieError, KieErrorCode};
use super::input::{MAX_TEXT, check_labels, check_status};
use super::model::{ConfigRow, ConfigValue, DomainSummary};
use super::texts::{MAX_ANSWER_BYTES, with_texts};
use crate::answer::Failure;
use crate::draft::Draft;
use crate::request::RegistryRequest;
use crate::tenant::Tenant;
use crate::wildcard::matches_wildcard;

const MAX_PAGE: usize = 100;
const _: () = assert!(MAX_PAGE * MAX_TEXT <= MAX_ANSWER_BYTES);
const MAX_LABELS: usize = 8;
const MAX_WAIT: Duration = Duration::from_secs(300);
/// The steps to search one value for one byte of a client's pattern or text.
const SEARCH_STEPS: usize = 8;

/// The labels that a request asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LabelFilter {
    labels: BTreeMap<String, String>,
    /// The value may have no other labels.
    exact: bool,
}

impl LabelFilter {
    /// From `label=name:value`, which can be repeated, and `match=exact`.
    pub fn of(request: &RegistryRequest) -> Result<Self, KieError> {
        let labels = labels_of(request)?;
        Ok(Self {
            exact: request.query("match") == Some("exact"),
            labels,
        })
    }

    pub fn accepts(&self, labels: &BTreeMap<String, String>) -> bool {
        self.labels
            .iter()
            .all(|(name, value)| labels.get(name) == Some(value))
            && (!self.exact || labels.len() == self.labels.len())
    }
}

pub fn labels_of(request: &RegistryRequest) -> Result<BTreeMap<String, String>, KieError> {
    let texts = request
        .query
        .iter()
        .filter(|(name, value)| name == "label" && !value.is_empty());
    let pairs = texts.map(|(_, text)| {
        text.split_once(':')
            .ok_or_else(|| KieError::invalid("a label is name:value"))
    });
    let labels = pairs
        .map(|pair| pair.map(|(name, value)| (name.to_owned(), value.to_owned())))
        .collect::<Result<_, _>>()?;
    check_labels(&labels, MAX_LABELS)?;
    Ok(labels)
}

/// What `GET kv` asks for.
#[derive(Debug, Clone)]
pub struct ValueQuery {
    pub labels: LabelFilter,
    key: Option<KeyPattern>,
    status: String,
    /// A part of the text.
    text: String,
    offset: usize,
    limit: Option<usize>,
    /// The revision that the client knows.
    pub revision: Option<i64>,
    /// How long to wait for a change if there is none yet.
    pub wait: Option<Duration>,
}

impl ValueQuery {
    pub fn of(request: &RegistryRequest) -> Result<Self, KieError> {
        let given = |name| request.query(name).filter(|value| !value.is_empty());
        let (status, text) = (
            given("status").unwrap_or_default(),
            given("value").unwrap_or_default(),
        );
        check_status(status)?;
        let query = Self {
            labels: LabelFilter::of(request)?,
            key: given("key").map(KeyPattern::of),
            status: status.to_owned(),
            text: text.to_owned(),
            offset: given("offset")
                .map(|text| number(text, "offset"))
                .transpose()?
                .unwrap_or(0),
            limit: given("limit")
                .map(|text| number(text, "limit"))
                .transpose()?,
            revision: given("revision")
                .map(|text| number(text, "revision"))
                .transpose()?,
            wait: given("wait").map(wait).transpose()?,
        };
        if query
            .limit
            .is_some_and(|limit| !(1..=MAX_PAGE).contains(&limit))
        {
            return Err(KieError::invalid(format!("limit is 1 to {MAX_PAGE}")));
        }
        if query.wait.is_some() && query.key.is_some() {
            return Err(KieError::invalid("key and wait can not be used together"));
        }
        Ok(query)
    }

    /// Whether there is nothing new for the client. Then it waits for a change, or is told that
    /// there is none.
    pub fn is_up_to_date(&self, summary: DomainSummary) -> bool {
        match self.revision {
            Some(revision) => u64::try_from(revision) == Ok(summary.revision()),
            None => self.wait.is_some(),
        }
    }

    /// The number of all values that match, and the values of the page, in the order of lists.
    pub fn find(
        &self,
        tenant: &Tenant,
        draft: &mut Draft<'_>,
    ) -> Result<(usize, Vec<ConfigValue>), Failure> {
        let mut found = draft.below(&tenant.key_values())?;
        let wildcard = if let Some(KeyPattern::Wildcard(pattern)) = &self.key {
            pattern.len()
        } else {
            0
        };
        draft
            .budget()
            .spend((found.len() * (wildcard + self.text.len()) * SEARCH_STEPS) as u64)?;
        found.retain(|stored: &ConfigRow| self.accepts(&stored.shown));
        found.sort_by_key(|stored| in_list(&stored.shown));
        if self.text.is_empty() {
            let total = found.len();
            return Ok((total, with_texts(self.page(found), tenant, draft)?));
        }
        let mut found = with_texts(found, tenant, draft)?;
        found.retain(|value| value.value.contains(&self.text));
        Ok((found.len(), self.page(found)))
    }

    fn accepts(&self, value: &ConfigValue) -> bool {
        self.labels.accepts(&value.labels)
            && (self.status.is_empty() || self.status == value.status)
            && self
                .key
                .as_ref()
                .is_none_or(|pattern| pattern.accepts(&value.key))
    }

    fn page<T>(&self, found: Vec<T>) -> Vec<T> {
        found
            .into_iter()
            .skip(self.offset)
            .take(self.limit.unwrap_or(usize::MAX))
            .collect()
    }
}

/// Sorts by the largest priority, then by the newest change.
pub fn in_list(value: &ConfigValue) -> Reverse<(i64, u64)> {
    Reverse((value.priority, value.update_revision))
}

fn number<T: std::str::FromStr>(text: &str, name: &str) -> Result<T, KieError> {
    text.parse()
        .map_err(|_| KieError::invalid(format!("{name} is not a valid number")))
}

fn wait(text: &str) -> Result<Duration, KieError> {
    let wait =
        parse_go_duration(text).map_err(|error| KieError::invalid(format!("wait: {error}")))?;
    if wait > MAX_WAIT {
        return Err(KieError::new(
            KieErrorCode::CannotWait,
            "wait is at most 5m",
        ));
    }
    Ok(wait)
}

/// Which keys a request asks for, in lower case.
#[derive(Debug, Clone, PartialEq, Eq)]
enum KeyPattern {
    Exact(String),
    /// `beginWith(name)`
    Beginning(String),
    /// `wildcard(*name*)`
    Wildcard(String),
}

impl KeyPattern {
    fn of(text: &str) -> Self {
        let inner = |form| {
            text.strip_prefix(form)
                .and_then(|rest: &str| rest.strip_suffix(')'))
                .map(str::to_ascii_lowercase)
        };
        let beginning = inner("beginWith(").map(Self::Beginning);
        beginning
            .or_else(|| inner("wildcard(").map(Self::Wildcard))
            .unwrap_or_else(|| Self::Exact(text.to_ascii_lowercase()))
    }

    fn accepts(&self, key: &str) -> bool {
        let key = key.to_ascii_lowercase();
        match self {
            Self::Exact(exact) => key == *exact,
            Self::Beginning(beginning) => key.starts_with(beginning),
            Self::Wildcard(pattern) => matches_wildcard(pattern, &key),
        }
    }
}

#[cfg(test)]
mod tests;
