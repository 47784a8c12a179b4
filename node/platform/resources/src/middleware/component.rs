//! The settings of a middleware Component.

/// The settings of a Component, with its secrets and variables resolved.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MiddlewareSettings(pub Vec<(String, String)>);

impl MiddlewareSettings {
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.as_str())
    }
}
