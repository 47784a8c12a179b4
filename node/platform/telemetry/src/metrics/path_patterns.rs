//! The patterns of `spec.metrics.http.pathMatching`. All paths that match a pattern are counted
//! under that pattern as their metric label.
//!
//! They have the form of Go's `ServeMux`. `{name}` matches one segment. A pattern that ends with
//! `/` or `/{name...}` matches everything below it, and one that ends with `/{$}` only the slash.
//! Each pattern also matches the invocations of its path.
//!
//! Source: `pkg/diagnostics/http_monitoring_path_matching.go` of Dapr.

use callboard_http::escaping::clean;
use matchit::{InsertError, Router};

/// The pattern of the prefix that an invocation puts before the app's path.
const INVOCATION_PREFIX: &str = "/v1.0/invoke/{app_id}/method";

/// Matches paths against the configured patterns.
///
/// It has two routers, because one would refuse `/orders/` beside `/orders/{id}`.
pub(super) struct PathPatterns {
    whole_paths: Router<String>,
    prefixes: Router<String>,
}

impl PathPatterns {
    pub fn new(texts: &[String]) -> Self {
        let mut patterns = Self {
            whole_paths: Router::new(),
            prefixes: Router::new(),
        };

        let texts: Vec<_> = texts.iter().map(|text| clean(text)).collect();
        for text in &texts {
            if let Err(error) = patterns.add(text) {
                tracing::warn!(%error, "spec.metrics.http.pathMatching: {text:?} is ignored");
            }
        }

        for text in texts
            .iter()
            .filter(|text| !text.starts_with("/v1.0/invoke/"))
        {
            // If the user has written such a pattern, too, that one takes precedence.
            let _conflict = patterns.add(&format!("{INVOCATION_PREFIX}{text}"));
        }

        patterns
    }

    /// Returns the most specific pattern that matches `path`.
    pub fn find(&self, path: &str) -> Option<&str> {
        let path = clean(path);
        let found = self
            .whole_paths
            .at(&path)
            .or_else(|_| self.prefixes.at(&path))
            .ok()?;
        Some(found.value.as_str())
    }

    fn add(&mut self, text: &str) -> Result<(), InsertError> {
        match text.rsplit_once('/') {
            Some((parent, last)) if last.is_empty() || last.ends_with("...}") => {
                self.prefixes
                    .insert(format!("{parent}/"), text.to_owned())?;
                self.prefixes
                    .insert(format!("{parent}/{{*below}}"), text.to_owned())
            }
            Some(_) | None => self
                .whole_paths
                .insert(text.trim_end_matches("{$}"), text.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_pattern_matches_a_path_and_its_invocation() {
        let texts = [
            "/",
            "/orders/",
            "orders//{id}",
            "/orders/{$}",
            "/files/{name...}",
        ]
        .map(str::to_owned);
        let patterns = PathPatterns::new(&texts);
        for (path, expected) in [
            ("/orders/1", "/orders/{id}"),
            ("//orders//1", "/orders/{id}"),
            ("/orders/1/items", "/orders/"),
            ("/orders/", "/orders/{$}"),
            ("/files/a/b", "/files/{name...}"),
            ("/items", "/"),
        ] {
            assert_eq!(patterns.find(path), Some(expected), "{path}");
            let invoked = patterns.find(&format!("/v1.0/invoke/shop/method{path}"));
            assert_eq!(
                invoked,
                Some(format!("{INVOCATION_PREFIX}{expected}").as_str()),
                "{path}"
            );
        }
    }
}
