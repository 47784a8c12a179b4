//! The callbacks of an app that a route or a connection opens to clients by name.
//!
//! A callback is a path on which the app expects calls from its own node, such as events and jobs.
//! A client could forge these, so the app's node refuses ingress calls to callbacks that are not
//! opened.

use callboard_policy::path_readings;

use crate::message::HttpMessage;

/// The entry that opens all job paths, for an app whose own API has paths such as `/job/42`.
const ALL_JOBS: &str = "/job/*";

/// The callbacks that clients may call.
///
/// Paths must match exactly, because a different spelling could be another callback.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OpenCallbacks(Vec<NamedCallback>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct NamedCallback {
    /// The HTTP method, or `None` for all. `GET` includes `HEAD`.
    verb: Option<String>,
    /// The path as the app receives it.
    path: String,
}

impl OpenCallbacks {
    /// Parses entries such as `/paid` or `GET /orders`. Returns `None` if any is malformed.
    pub fn parse<'a>(entries: impl IntoIterator<Item = &'a str>) -> Option<Self> {
        entries
            .into_iter()
            .map(NamedCallback::parse)
            .collect::<Option<_>>()
            .map(Self)
    }

    /// Opens a method of actors for all verbs.
    pub fn add_actor_method(&mut self, name: &str) {
        self.0.push(NamedCallback {
            verb: None,
            path: format!("/{name}"),
        });
    }

    /// Whether the path of the request is open for each verb that a server may read in it.
    pub fn contains(&self, request: &HttpMessage) -> bool {
        let is_open = |verb: &String| {
            self.0
                .iter()
                .any(|callback| callback.matches_path(&request.path) && callback.matches_verb(verb))
        };
        is_open(&request.verb) && request.other_verbs().iter().all(is_open)
    }
}

impl NamedCallback {
    fn parse(entry: &str) -> Option<Self> {
        let (verb, path) = entry.trim().rsplit_once(' ').unwrap_or(("", entry.trim()));
        let is_path = path == ALL_JOBS || (path.starts_with('/') && !path.contains(['*', '?']));
        let is_valid = is_path && verb.bytes().all(|letter| letter.is_ascii_uppercase());
        if !is_valid {
            return None;
        }
        Some(Self {
            verb: (!verb.is_empty()).then(|| verb.to_owned()),
            path: path.to_owned(),
        })
    }

    fn matches_path(&self, path: &str) -> bool {
        self.path == path
            || (self.path == ALL_JOBS && path.starts_with("/job/") && path_readings::is_plain(path))
    }

    fn matches_verb(&self, verb: &str) -> bool {
        self.verb
            .as_deref()
            .is_none_or(|allowed| allowed == verb || (allowed == "GET" && verb == "HEAD"))
    }
}
