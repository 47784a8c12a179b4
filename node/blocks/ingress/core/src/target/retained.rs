//! Filters the headers and query parameters that a target connection passes on, according to
//! Apigee's properties `*.retain.*`.

use http::HeaderMap;

use crate::message::pairs::pairs;

/// A list of names to pass on, and its switch `*.enabled`. The list applies only if the switch is
/// false. Otherwise all names are passed on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RetainedNames {
    is_disabled: bool,
    names: Vec<String>,
}

impl RetainedNames {
    pub(super) fn set_enabled(&mut self, is_enabled: bool) {
        self.is_disabled = !is_enabled;
    }

    /// Adds the names of a comma-separated list.
    pub(super) fn add(&mut self, list: &str) {
        self.names.extend(
            list.split(',')
                .map(str::trim)
                .filter(|name| !name.is_empty())
                .map(str::to_owned),
        );
    }

    /// Whether there is a list that has no effect, because the switch retains all.
    pub(super) fn has_unused_list(&self) -> bool {
        !self.is_disabled && !self.names.is_empty()
    }

    /// Removes the headers that are not retained. `content-*` headers always stay, because they
    /// describe the body.
    pub fn filter_headers(&self, headers: &mut HeaderMap) {
        if !self.is_disabled {
            return;
        }

        let dropped = headers
            .keys()
            .filter(|name| !name.as_str().starts_with("content-") && !self.contains(name.as_str()));
        for name in dropped.cloned().collect::<Vec<_>>() {
            headers.remove(name);
        }
    }

    pub fn filter_query(&self, query: &mut String) {
        if self.is_disabled {
            let retained = query
                .split('&')
                .filter(|pair| pairs(pair).any(|(name, _)| self.contains(&name)));
            *query = retained.collect::<Vec<_>>().join("&");
        }
    }

    fn contains(&self, name: &str) -> bool {
        self.names
            .iter()
            .any(|listed| name.eq_ignore_ascii_case(listed))
    }
}
