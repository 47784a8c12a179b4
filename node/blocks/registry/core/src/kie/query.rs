//! Parses a query for configuration values, and finds them by key, labels, status and text.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use callboard_util::parse::duration::parse_go_duration;
use callboard_util::wildcard::matches_wildcard;

use super::error::{KieError, KieErrorCode};
use super::input::{MAX_TEXT, check_labels, check_status};
use super::model::{ConfigRow, ConfigValue, DomainSummary};
use super::texts::{MAX_RESPONSE_BYTES, with_texts};
use crate::draft::Draft;
use crate::request::RegistryRequest;
use crate::response::Failure;
use crate::tenant::Tenant;

const MAX_PAGE: usize = 100;
const _: () = assert!(MAX_PAGE * MAX_TEXT <= MAX_RESPONSE_BYTES);
const MAX_LABELS: usize = 8;
const MAX_WAIT: Duration = Duration::from_secs(300);
/// The budget cost of searching one value for one byte of a client's pattern or text.
const SEARCH_STEPS: usize = 8;

/// The labels that a request specifies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LabelFilter {
    labels: BTreeMap<String, String>,
    /// Whether the value must have no other labels.
    exact: bool,
}

impl LabelFilter {
    /// Parses `label=name:value`, which can be repeated, and `match=exact`.
    pub fn from_request(request: &RegistryRequest) -> Result<Self, KieError> {
        let labels = parse_labels(request)?;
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

pub fn parse_labels(request: &RegistryRequest) -> Result<BTreeMap<String, String>, KieError> {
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

/// The query of `GET kv`.
#[derive(Debug, Clone)]
pub struct ValueQuery {
    pub labels: LabelFilter,
    key: Option<KeyPattern>,
    status: String,
    /// A substring that the text must contain.
    text: String,
    offset: usize,
    limit: Option<usize>,
    /// The revision that the client knows.
    pub revision: Option<i64>,
    /// How long to wait for a change if there is none yet.
    pub wait: Option<Duration>,
}

impl ValueQuery {
    pub fn from_request(request: &RegistryRequest) -> Result<Self, KieError> {
        let parameter = |name| request.query(name).filter(|value| !value.is_empty());
        let status = parameter("status").unwrap_or_default();
        let text = parameter("value").unwrap_or_default();
        check_status(status)?;

        let query = Self {
            labels: LabelFilter::from_request(request)?,
            key: parameter("key").map(KeyPattern::parse),
            status: status.to_owned(),
            text: text.to_owned(),
            offset: parameter("offset")
                .map(|text| parse_number(text, "offset"))
                .transpose()?
                .unwrap_or(0),
            limit: parameter("limit")
                .map(|text| parse_number(text, "limit"))
                .transpose()?,
            revision: parameter("revision")
                .map(|text| parse_number(text, "revision"))
                .transpose()?,
            wait: parameter("wait").map(parse_wait).transpose()?,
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

    /// Whether there is nothing new for the client. If so, it waits for a change or gets a 304.
    pub fn is_up_to_date(&self, summary: DomainSummary) -> bool {
        match self.revision {
            Some(revision) => u64::try_from(revision) == Ok(summary.revision()),
            None => self.wait.is_some(),
        }
    }

    /// Returns the total number of matching values, and the requested page in list order.
    pub fn find(
        &self,
        tenant: &Tenant,
        draft: &mut Draft<'_>,
    ) -> Result<(usize, Vec<ConfigValue>), Failure> {
        let mut matches = draft.scan(&tenant.config_values())?;
        let wildcard_length = if let Some(KeyPattern::Wildcard(pattern)) = &self.key {
            pattern.len()
        } else {
            0
        };
        draft
            .budget()
            .spend((matches.len() * (wildcard_length + self.text.len()) * SEARCH_STEPS) as u64)?;

        matches.retain(|stored: &ConfigRow| self.accepts(&stored.shown));
        matches.sort_by_key(|stored| list_order(&stored.shown));
        if self.text.is_empty() {
            let total = matches.len();
            return Ok((total, with_texts(self.page(matches), tenant, draft)?));
        }

        // A search by text needs all texts before it can select the page.
        let mut matches = with_texts(matches, tenant, draft)?;
        matches.retain(|value| value.value.contains(&self.text));
        Ok((matches.len(), self.page(matches)))
    }

    fn accepts(&self, value: &ConfigValue) -> bool {
        self.labels.accepts(&value.labels)
            && (self.status.is_empty() || self.status == value.status)
            && self
                .key
                .as_ref()
                .is_none_or(|pattern| pattern.accepts(&value.key))
    }

    fn page<T>(&self, matches: Vec<T>) -> Vec<T> {
        matches
            .into_iter()
            .skip(self.offset)
            .take(self.limit.unwrap_or(usize::MAX))
            .collect()
    }
}

/// Returns a key that sorts by highest priority, then by newest change.
pub fn list_order(value: &ConfigValue) -> Reverse<(i64, u64)> {
    Reverse((value.priority, value.update_revision))
}

fn parse_number<T: std::str::FromStr>(text: &str, name: &str) -> Result<T, KieError> {
    text.parse()
        .map_err(|_| KieError::invalid(format!("{name} is not a valid number")))
}

fn parse_wait(text: &str) -> Result<Duration, KieError> {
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

/// Which keys a request specifies, in lower case.
#[derive(Debug, Clone, PartialEq, Eq)]
enum KeyPattern {
    Exact(String),
    /// `beginWith(name)`
    Prefix(String),
    /// `wildcard(*name*)`
    Wildcard(String),
}

impl KeyPattern {
    fn parse(text: &str) -> Self {
        let inner = |form| {
            text.strip_prefix(form)
                .and_then(|rest: &str| rest.strip_suffix(')'))
                .map(str::to_ascii_lowercase)
        };
        let prefix = inner("beginWith(").map(Self::Prefix);
        prefix
            .or_else(|| inner("wildcard(").map(Self::Wildcard))
            .unwrap_or_else(|| Self::Exact(text.to_ascii_lowercase()))
    }

    fn accepts(&self, key: &str) -> bool {
        let key = key.to_ascii_lowercase();
        match self {
            Self::Exact(exact) => key == *exact,
            Self::Prefix(prefix) => key.starts_with(prefix),
            Self::Wildcard(pattern) => matches_wildcard(pattern, &key),
        }
    }
}

#[cfg(test)]
mod tests;
