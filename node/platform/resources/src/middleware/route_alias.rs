//! `middleware.http.routeralias`: replaces the path of a request, so that clients can use their own
//! names for the routes of an API.
//!
//! A route may have variables: `{id}` stands for one segment, and `{id:[0-9]+}` for a regular
//! expression. Their values are added to the query, and never to the path. The first route that
//! matches the decoded path wins.
//!
//! Source: Dapr's reference page "Router alias http request routing".

use http::Uri;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use regex::Regex;

use super::component::MiddlewareSettings;

const QUERY_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
const PATH_ESCAPES: &AsciiSet = &QUERY_ESCAPES
    .remove(b'/')
    .remove(b':')
    .remove(b'@')
    .remove(b'=')
    .remove(b',')
    .remove(b'+');

#[derive(Debug)]
pub(super) struct RouteAliases(Vec<RouteAlias>);

#[derive(Debug)]
struct RouteAlias {
    /// The route as a regular expression. The group `v0` has the value of the first variable, and
    /// so on.
    pattern: Regex,
    variables: Vec<String>,
    /// The path that the request gets, with its escapes.
    target: String,
}

impl RouteAliases {
    /// Parses the setting `routes`, which is a map in JSON or YAML. In the older form, each setting
    /// is one route.
    pub(crate) fn new(settings: &MiddlewareSettings) -> Result<Self, String> {
        let MiddlewareSettings(pairs) = settings;
        if pairs.len() == 1
            && let Some(text) = settings.get("routes")
        {
            let routes: serde_yaml_ng::Mapping =
                serde_yaml_ng::from_str(text).map_err(|error| {
                    format!("failed to decode 'routes' property as JSON or YAML: {error}")
                })?;
            let aliases = routes.iter().map(|(route, target)| {
                RouteAlias::new(route.as_str().unwrap_or(""), target.as_str().unwrap_or(""))
            });
            return aliases.collect::<Result<_, _>>().map(Self);
        }

        let aliases = pairs
            .iter()
            .map(|(route, target)| RouteAlias::new(route, target));
        aliases.collect::<Result<_, _>>().map(Self)
    }

    /// Rewrites `uri` by the first alias that matches it.
    pub fn apply(&self, uri: &mut Uri) {
        let path = percent_decode_str(uri.path())
            .decode_utf8_lossy()
            .into_owned();
        let Some(target) = self
            .0
            .iter()
            .find_map(|alias| alias.rewrite(&path, uri.query()))
        else {
            return;
        };

        let mut parts = uri.clone().into_parts();
        // This fails only if the target is too long for a URI. The request then keeps its path.
        let Ok(target) = target.parse() else { return };
        parts.path_and_query = Some(target);
        if let Ok(replaced) = Uri::from_parts(parts) {
            *uri = replaced;
        }
    }
}

impl RouteAlias {
    fn new(route: &str, target: &str) -> Result<Self, String> {
        let invalid = |reason: &str| format!("the route {route:?} {reason}");
        if !route.starts_with('/') || !target.starts_with('/') {
            return Err(invalid("and its target must begin with a slash"));
        }

        let mut pattern = String::new();
        let mut variables = Vec::new();
        let mut rest = route;
        while let Some((literal, after)) = rest.split_once('{') {
            let end = find_closing_brace(after)
                .ok_or_else(|| invalid("has a brace that is not closed"))?;

            let (name, expression) = after[..end]
                .split_once(':')
                .unwrap_or((&after[..end], "[^/]+"));
            pattern.push_str(&format!(
                "{}(?P<v{}>{expression})",
                regex::escape(literal),
                variables.len()
            ));
            variables.push(utf8_percent_encode(name, QUERY_ESCAPES).to_string());
            rest = &after[end + 1..];
        }

        let pattern = Regex::new(&format!("^{pattern}{}$", regex::escape(rest)))
            .map_err(|_| invalid("has a regular expression that is not valid"))?;
        Ok(Self {
            pattern,
            variables,
            target: utf8_percent_encode(target, PATH_ESCAPES).to_string(),
        })
    }

    /// Returns the rewritten path and query, or `None` if the route does not match.
    fn rewrite(&self, path: &str, query: Option<&str>) -> Option<String> {
        let captures = self.pattern.captures(path)?;
        let mut pairs: Vec<String> = query
            .filter(|query| !query.is_empty())
            .map(str::to_owned)
            .into_iter()
            .collect();
        for (index, name) in self.variables.iter().enumerate() {
            let value = captures.name(&format!("v{index}"))?.as_str();
            pairs.push(format!(
                "{name}={}",
                utf8_percent_encode(value, QUERY_ESCAPES)
            ));
        }

        Some(if pairs.is_empty() {
            self.target.clone()
        } else {
            format!("{}?{}", self.target, pairs.join("&"))
        })
    }
}

/// Finds the brace that closes a variable. `text` follows the opening brace, and may have nested
/// braces in the variable's expression.
fn find_closing_brace(text: &str) -> Option<usize> {
    let mut depth = 1;
    for (index, character) in text.char_indices() {
        if character == '{' {
            depth += 1;
        } else if character == '}' {
            depth -= 1;
        }
        if depth == 0 {
            return Some(index);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::settings;
    use super::*;

    #[test]
    fn a_path_is_replaced_and_its_variables_go_into_the_query() {
        let routes = [
            ("/a.b", "/v1.0/one"),
            ("/cats/{id}/info", "/v1.0/two"),
            ("/n/{n:[0-9]{2}}", "/a b"),
        ];
        let yaml = routes.map(|(route, target)| format!("{route:?}: {target:?}"));
        let (json, yaml) = (format!("{{{}}}", yaml.join(",")), yaml.join("\n"));
        for given in [
            settings(&routes),
            settings(&[("routes", json.as_str())]),
            settings(&[("Routes", &*yaml)]),
        ] {
            let aliases = RouteAliases::new(&given).unwrap();
            for (sent, expected) in [
                ("/a.b?x=1", "/v1.0/one?x=1"),
                ("http://host/%61.b", "http://host/v1.0/one"),
                ("/cats/a%26b/info?x=1", "/v1.0/two?x=1&id=a%26b"),
                ("/n/42", "/a%20b?n=42"),
                ("/n/421", "/n/421"),
                ("/aXb", "/aXb"),
                ("/cats/a/b/info", "/cats/a/b/info"),
            ] {
                let mut uri = Uri::from_static(sent);
                aliases.apply(&mut uri);
                assert_eq!(uri.to_string(), expected);
            }
        }
    }

    #[test]
    fn a_route_with_a_mistake_is_refused() {
        for setting in [
            ("routes", "[a]"),
            ("route", "{}"),
            ("/a", ""),
            ("/{a", "/b"),
            ("/{a:(}", "/b"),
        ] {
            assert!(
                RouteAliases::new(&settings(&[setting])).is_err(),
                "{setting:?}"
            );
        }
    }
}
