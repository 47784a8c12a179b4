//! Parses the URL of an outbound call, and joins it with the path and query of the message that is
//! sent.
//!
//! Besides `http` and `https`, the scheme `callboard` names an app, a service or an actor of this
//! cluster.

use crate::message::{HttpMessage, PathSuffix, split_actor_path};
use crate::outside::{CallDestination, ProxyChoice, TlsChoice};

/// The URL of a target or a callout, split into destination, path and query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TargetUrl {
    /// The destination that the scheme and the authority name.
    pub destination: CallDestination,
    /// Whether the bundle itself names the host, or the app, service or type of actors.
    pub is_trusted: bool,
    /// The path without the query. May be empty.
    pub path: String,
    /// The query without `?`. May be empty.
    pub query: String,
    /// The whole URL, as flow variables report it.
    pub text: String,
}

/// An invalid URL and the reason. The URL may contain keys, so clients get only the reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is no URL of a target: {1}")]
pub struct InvalidTarget(pub String, pub &'static str);

impl InvalidTarget {
    /// The reason without the URL, which is safe to show to a client.
    pub(crate) fn reason(&self) -> &'static str {
        let Self(_url, reason) = self;
        reason
    }
}

impl TargetUrl {
    /// Parses a URL. `is_trusted` says whether the bundle itself names the host.
    ///
    /// # Errors
    ///
    /// The text is not a URL with `http`, `https` or `callboard`.
    pub fn parse(
        text: &str,
        is_trusted: bool,
        tls: Option<&TlsChoice>,
    ) -> Result<Self, InvalidTarget> {
        let invalid = |reason| InvalidTarget(text.to_owned(), reason);
        let text = text.trim();
        let (scheme, rest) = text.split_once("://").ok_or(invalid("it has no scheme"))?;
        let rest = rest.split('#').next().unwrap_or_default();
        let (before_query, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = match before_query.find('/') {
            Some(slash) => before_query.split_at(slash),
            None => (before_query, ""),
        };
        let authority = authority.rsplit('@').next().unwrap_or(authority);

        let (destination, path) = match scheme.to_ascii_lowercase().as_str() {
            "callboard" => parse_cluster_target(authority, path)
                .ok_or(invalid("write app, service or actor, and its name"))?,
            "http" | "https" => {
                let is_tls = scheme.eq_ignore_ascii_case("https");
                let (host, port) =
                    host_and_port(authority, is_tls).ok_or(invalid("it has no host"))?;
                let tls = if is_tls {
                    tls.cloned().map(Box::new)
                } else {
                    None
                };
                (
                    CallDestination::Http {
                        is_tls,
                        host,
                        port,
                        tls,
                    },
                    path.to_owned(),
                )
            }
            _ => return Err(invalid("its scheme is neither http nor https")),
        };

        Ok(Self {
            destination,
            is_trusted,
            path,
            query: query.to_owned(),
            text: text.to_owned(),
        })
    }

    /// Creates the URL of another proxy on this node.
    pub fn for_proxy(choice: ProxyChoice, target: &str) -> Self {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        Self {
            destination: CallDestination::Proxy(choice),
            is_trusted: true,
            path: path.to_owned(),
            query: query.to_owned(),
            text: format!("local:{target}"),
        }
    }

    /// The path and query of the request line. `copies_suffix` and `copies_query` add the client's
    /// path and query. Parts that policies have set are always added.
    pub(crate) fn request_line(
        &self,
        message: &HttpMessage,
        copies_suffix: bool,
        copies_query: bool,
    ) -> (String, String) {
        let suffix = match &message.suffix {
            PathSuffix::Own(path) => path,
            PathSuffix::OfClient(path) if copies_suffix => path,
            PathSuffix::OfClient(_) | PathSuffix::None => "",
        };
        let (suffix, suffix_query) = suffix.split_once('?').unwrap_or((suffix, ""));

        let query = if copies_query {
            &message.query
        } else {
            &message.own_query
        };
        let queries: Vec<&str> = [&*self.query, suffix_query, query]
            .into_iter()
            .filter(|query| !query.is_empty())
            .collect();
        (join(&self.path, suffix), queries.join("&"))
    }
}

/// Joins `path` and `suffix` with exactly one slash into an absolute path.
fn join(path: &str, suffix: &str) -> String {
    let joined = match (path, suffix) {
        (path, "") => path.to_owned(),
        (path, suffix) => format!(
            "{}/{}",
            path.trim_end_matches('/'),
            suffix.trim_start_matches('/')
        ),
    };
    if joined.starts_with('/') {
        joined
    } else {
        format!("/{joined}")
    }
}

fn host_and_port(authority: &str, is_tls: bool) -> Option<(String, u16)> {
    let default_port = if is_tls { 443 } else { 80 };
    let (host, port) = match authority.strip_prefix('[') {
        Some(rest) => {
            let (host, after_host) = rest.split_once(']')?;
            (host, after_host.strip_prefix(':'))
        }
        None => match authority.rsplit_once(':') {
            Some((host, port)) => (host, Some(port)),
            None => (authority, None),
        },
    };

    let is_host_char = |letter: char| letter.is_ascii_alphanumeric() || "-._:%".contains(letter);
    let is_valid = !host.is_empty() && host.chars().all(is_host_char);
    let port = match port {
        None | Some("") => default_port,
        Some(port) => port.parse().ok()?,
    };
    is_valid.then(|| (host.to_ascii_lowercase(), port))
}

/// Parses the destination and the path of a `callboard://` URL.
///
/// The forms are `app/shop/path`, `service/stock/path`, `actor/Cart/alice/add`, and `actor/Cart`
/// for all actors of a type.
fn parse_cluster_target(kind: &str, path: &str) -> Option<(CallDestination, String)> {
    let mut parts = path.trim_start_matches('/').splitn(2, '/');
    let name = parts.next().filter(|name| !name.is_empty())?.to_owned();
    let tail = parts.next();
    let rest = tail.unwrap_or_default();

    match kind {
        "app" => Some((CallDestination::App(name), format!("/{rest}"))),
        "service" => Some((CallDestination::Service(name), format!("/{rest}"))),
        "actor" if tail.is_none() => Some((
            CallDestination::Actor {
                kind: name,
                id: String::new(),
            },
            String::new(),
        )),
        "actor" => split_actor_path(rest)
            .map(|(id, method)| (CallDestination::Actor { kind: name, id }, method)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(url: &str, message: &HttpMessage, copies: bool) -> String {
        let (path, query) = TargetUrl::parse(url, true, None)
            .unwrap()
            .request_line(message, copies, copies);
        format!("{path}?{query}")
    }

    #[test]
    fn a_message_adds_its_path_and_query() {
        let mut message = HttpMessage::request();
        assert_eq!(line("http://stub", &message, true), "/?");
        message.change_query(|query| "x=2&y=3".clone_into(query));
        assert_eq!(
            line("http://stub/a?fixed=1", &message, true),
            "/a?fixed=1&x=2&y=3"
        );
        message.set_path("/delay".to_owned());
        assert_eq!(line("http://stub2/z/", &message, false), "/z/delay?x=2&y=3");
        message.set_path("/search?q=x".to_owned());
        assert_eq!(
            line("http://stub/a?b=1", &message, true),
            "/a/search?b=1&q=x&x=2&y=3"
        );
        message.suffix = PathSuffix::OfClient("/s".to_owned());
        message.query = "q=1&x=2&y=3".to_owned();
        assert_eq!(line("http://stub/a", &message, true), "/a/s?q=1&x=2&y=3");
        assert_eq!(line("http://stub/a", &message, false), "/a?x=2&y=3");
    }

    #[test]
    fn urls_name_a_server_or_something_in_the_cluster() {
        let parse =
            |text| TargetUrl::parse(text, true, None).map(|url| (url.destination, url.path));
        let http = |is_tls, host: &str, port| CallDestination::Http {
            is_tls,
            host: host.to_owned(),
            port,
            tls: None,
        };
        assert_eq!(
            parse("HTTPS://me:pw@Host/a#b").unwrap(),
            (http(true, "host", 443), "/a".to_owned())
        );
        assert_eq!(
            parse("http://[::1]:81").unwrap(),
            (http(false, "::1", 81), String::new())
        );
        let actor = CallDestination::Actor {
            kind: "Cart".to_owned(),
            id: "alice".to_owned(),
        };
        assert_eq!(
            parse("callboard://actor/Cart/alice/add").unwrap(),
            (actor, "/add".to_owned())
        );
        let any = CallDestination::Actor {
            kind: "Cart".to_owned(),
            id: String::new(),
        };
        assert_eq!(
            parse("callboard://actor/Cart").unwrap(),
            (any, String::new())
        );
        let app = CallDestination::App("shop".to_owned());
        assert_eq!(
            parse("callboard://app/shop").unwrap(),
            (app, "/".to_owned())
        );
        for wrong in [
            "",
            "a",
            "ftp://a",
            "http://",
            "http:///x",
            "http://a b/",
            "http://a:99999",
            "callboard://app",
            "callboard://actor",
            "callboard://actor/a/",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
