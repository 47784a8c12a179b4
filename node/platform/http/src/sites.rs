//! Refuses requests that a web page of another site sends from a browser on this machine.
//!
//! Such a page can reach a node on this machine even if the node's port is closed to other
//! machines. Browsers say where the page comes from. If the page's own name resolves to this
//! machine (DNS rebinding), the `Host` header shows it.
//!
//! Requests from a reverse proxy are allowed: the proxy must check them. A page of another site
//! cannot add `X-Forwarded-` headers without a preflight request. With DNS rebinding it can, but
//! `Host` then has the node's port.
//!
//! Sources: RFC 6454 (`Origin`), and W3C's "Fetch Metadata Request Headers" (`Sec-Fetch-*`).

use std::net::IpAddr;

use http::header::{ACCESS_CONTROL_REQUEST_METHOD, FORWARDED, HOST, ORIGIN, USER_AGENT};
use http::request::Parts;
use http::{HeaderName, Method, Uri};

use crate::rare_headers::RareHeaders;

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
/// The names by which containers reach their host machine.
const CONTAINER_HOST_NAMES: [&str; 4] = [
    "host.docker.internal",
    "gateway.docker.internal",
    "host.containers.internal",
    "kubernetes.docker.internal",
];

/// Whether a page of another site may link to the requested resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrossSiteLinks {
    /// The request is read-only.
    Allowed,
    /// The request may have an effect, even if the page cannot read the response.
    Refused,
}

/// Why [`SiteRules`] refuse a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SiteRefusal {
    /// The request comes from a page of this origin, which is not allowed.
    #[error("a web page of {0} may not use this node; --allowed-origins can allow it")]
    Origin(String),
    /// The request has no `Origin`, but the browser marks it as cross-site.
    #[error("a web page of another site may not use this node")]
    CrossSite,
    /// A local client uses this foreign host name.
    #[error("{0} is no name of this machine; --allowed-hosts can allow it")]
    Host(String),
}

/// The pages and host names that may use this node, apart from those of this machine.
pub struct SiteRules {
    /// `--allowed-origins`, in lower case.
    origins: Vec<String>,
    /// `--allowed-hosts`, in lower case.
    hosts: Vec<String>,
    /// The ports on which the node listens.
    ports: Vec<u16>,
}

impl SiteRules {
    /// Creates the rules from `--allowed-origins`, `--allowed-hosts` and the node's own ports. `*`
    /// in a list allows all.
    pub fn new(origins: &[String], hosts: &[String], ports: Vec<u16>) -> Self {
        let normalize = |texts: &[String]| {
            texts
                .iter()
                .map(|text| text.trim().to_ascii_lowercase())
                .collect()
        };
        Self {
            origins: normalize(origins),
            hosts: normalize(hosts),
            ports,
        }
    }

    /// Returns the reason for refusing the request, or `None` if it is allowed.
    pub fn refusal(
        &self,
        client: IpAddr,
        head: &Parts,
        link: CrossSiteLinks,
    ) -> Option<SiteRefusal> {
        let headers = &head.headers;
        let is_preflight =
            head.method == Method::OPTIONS && headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD);
        if is_preflight && link == CrossSiteLinks::Allowed {
            // The node's own CORS rules handle this preflight request. A preflight request for an
            // app is checked below, because the app would handle it, and might allow every page.
            return None;
        }

        let target = host_and_port(head);
        let foreign_target = target
            .as_ref()
            .filter(|(host, _)| !self.admits_host(host, head));
        let is_forwarded = headers
            .keys()
            .any(|name| *name == FORWARDED || name.as_str().starts_with("x-forwarded-"));
        if is_forwarded && foreign_target.is_none_or(|(_, port)| !self.ports.contains(port)) {
            return None;
        }

        let host = target.as_ref().map(|(host, _)| *host);
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let site = headers
            .get_rare(&FETCH_SITE)
            .and_then(|value| value.to_str().ok());
        // The browser sent the request to a server of the page's own site, and that server has
        // forwarded it.
        let is_passed_on =
            foreign_target.is_none() && matches!(site, Some("same-origin" | "same-site"));
        if !is_passed_on && let Some(origin) = headers.get(ORIGIN) {
            let origin = origin.to_str().unwrap_or_default();
            if !self.admits_origin(origin, host) {
                return Some(SiteRefusal::Origin(origin.to_owned()));
            }
        } else if site == Some("cross-site") {
            // If the user follows a link, the other site cannot read the response.
            let is_link = link == CrossSiteLinks::Allowed
                && head.method == Method::GET
                && header("sec-fetch-dest") == Some("document")
                && header("sec-fetch-user") == Some("?1");
            // Requests for images and scripts name their page only in `Referer`.
            if !is_link && !self.admits_origin(header("referer").unwrap_or_default(), host) {
                return Some(SiteRefusal::CrossSite);
            }
        }

        // A local client that uses a foreign host name points to DNS rebinding.
        if client.is_loopback()
            && let Some((host, _port)) = foreign_target
        {
            return Some(SiteRefusal::Host((*host).to_owned()));
        }
        None
    }

    /// Whether pages of `origin` may use this node. Pages of `target_host`, to which the request is
    /// addressed, always may.
    fn admits_origin(&self, origin: &str, target_host: Option<&str>) -> bool {
        let origin = origin.to_ascii_lowercase();
        if is_listed(&self.origins, &origin) {
            return true;
        }

        let Ok(url) = origin.parse::<Uri>() else {
            return false;
        };
        let origin = format!(
            "{}://{}",
            url.scheme_str().unwrap_or_default(),
            url.authority().map_or("", |authority| authority.as_str())
        );
        let host = url.host().unwrap_or_default();

        is_listed(&self.origins, &origin)
            || target_host.is_some_and(|target_host| target_host.eq_ignore_ascii_case(host))
            || is_this_machine(trim_host(host))
            || address_in_hosts_file(trim_host(host)).is_some_and(|address| address.is_loopback())
    }

    /// Whether `host` is an acceptable name for this node.
    fn admits_host(&self, host: &str, head: &Parts) -> bool {
        // Nearly all requests have one of these.
        if matches!(host, "127.0.0.1" | "localhost") {
            return true;
        }

        let host = host.to_ascii_lowercase();
        let name = trim_host(&host);
        if let Ok(address) = name.parse::<IpAddr>() {
            // Refuse 0.0.0.0 from browsers: it reaches this machine too, but they may omit the
            // headers that say which page sends the request.
            let agent = head.headers.get(USER_AGENT);
            return !address.is_unspecified()
                || agent.is_none_or(|agent| !agent.as_bytes().starts_with(b"Mozilla/"));
        }

        // A name without a dot is not a public site: it belongs to this machine or its network.
        !name.contains('.')
            || CONTAINER_HOST_NAMES.contains(&name)
            || is_listed(&self.hosts, name)
            || is_this_machine(name)
            || address_in_hosts_file(name).is_some()
    }
}

fn is_listed(allowed: &[String], name: &str) -> bool {
    allowed
        .iter()
        .any(|allowed| allowed == "*" || allowed == name)
}

/// The host and port that the request is for.
fn host_and_port(head: &Parts) -> Option<(&str, u16)> {
    let host_port = match head.uri.authority() {
        Some(authority) => authority.as_str(),
        None => head.headers.get(HOST)?.to_str().ok()?,
    };

    let parsed = host_port
        .rsplit_once(':')
        .map(|(name, port)| (name, port.parse()));
    let (name, port) = match parsed {
        Some((name, Ok(port))) => (name, port),
        Some((_, Err(_))) | None => (host_port, 80),
    };
    (!name.is_empty()).then_some((name, port))
}

/// Strips the brackets of an IPv6 address and the trailing dot of a fully qualified name.
fn trim_host(host: &str) -> &str {
    host.trim_start_matches('[')
        .trim_end_matches(']')
        .trim_end_matches('.')
}

fn is_this_machine(name: &str) -> bool {
    name.parse::<IpAddr>()
        .is_ok_and(|address| address.is_loopback())
        || name == "localhost"
        || name.ends_with(".localhost")
        || rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .eq_ignore_ascii_case(name)
}

fn address_in_hosts_file(name: &str) -> Option<IpAddr> {
    let text = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
    text.lines().find_map(|line| {
        let mut fields = line.split('#').next()?.split_whitespace();
        let address = fields.next()?.parse().ok()?;
        fields
            .any(|alias| alias.eq_ignore_ascii_case(name))
            .then_some(address)
    })
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn refused(rules: &SiteRules, method: &str, headers: &[(&str, &str)]) -> bool {
        refusal(rules, method, headers, CrossSiteLinks::Allowed).is_some()
    }

    fn refusal(
        rules: &SiteRules,
        method: &str,
        headers: &[(&str, &str)],
        link: CrossSiteLinks,
    ) -> Option<SiteRefusal> {
        let mut request = Request::builder().method(method).uri("/v1.0/state/s");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let (head, ()) = request.body(()).unwrap().into_parts();
        rules.refusal(IpAddr::from([127, 0, 0, 1]), &head, link)
    }

    const LINK: [(&str, &str); 3] = [
        ("sec-fetch-site", "cross-site"),
        ("sec-fetch-dest", "document"),
        ("sec-fetch-user", "?1"),
    ];

    #[test]
    fn pages_of_other_sites_are_refused_and_programs_notice_nothing() {
        let usual = SiteRules::new(&[], &[], vec![3_500]);
        let allowing = SiteRules::new(
            &["https://shop.example".to_owned()],
            &["node.example".to_owned()],
            vec![3_500],
        );
        for (headers, is_refused) in [
            (&[("host", "localhost:3500")][..], false),
            (&[("host", "127.0.0.1:3500")], false),
            (&[("host", "[::1]:3500")], false),
            (&[("host", "sidecar:3500")], false),
            (&[("host", "host.docker.internal:3500")], false),
            (&[("host", "evil.example:3500")], true),
            (
                &[("host", "shop.example"), ("x-forwarded-for", "1.2.3.4")],
                false,
            ),
            (
                &[
                    ("host", "localhost:3500"),
                    ("origin", "https://shop.example"),
                    ("x-forwarded-for", "1.2.3.4"),
                ],
                false,
            ),
            (
                &[
                    ("host", "evil.example:3500"),
                    ("x-forwarded-for", "1.2.3.4"),
                ],
                true,
            ),
            (&[("host", "0.0.0.0:3500")], false),
            (
                &[("host", "0.0.0.0:3500"), ("user-agent", "Mozilla/5.0")],
                true,
            ),
            (
                &[("host", "localhost"), ("origin", "http://localhost:8080")],
                false,
            ),
            (
                &[("host", "localhost"), ("origin", "https://evil.example")],
                true,
            ),
            (
                &[
                    ("host", "localhost"),
                    ("origin", "https://shop.example"),
                    ("sec-fetch-site", "same-origin"),
                ],
                false,
            ),
            (
                &[
                    ("host", "shop.example"),
                    ("origin", "https://shop.example"),
                    ("sec-fetch-site", "same-origin"),
                ],
                true,
            ),
            (&[("host", "localhost"), ("origin", "null")], true),
            (
                &[("host", "localhost"), ("origin", "http://192.0.2.7")],
                true,
            ),
            (
                &[
                    ("host", "192.0.2.7:3500"),
                    ("origin", "http://192.0.2.7:3500"),
                ],
                false,
            ),
            (
                &[("host", "evil.example"), ("origin", "http://evil.example")],
                true,
            ),
            (
                &[("host", "localhost"), ("sec-fetch-site", "cross-site")],
                true,
            ),
            (
                &[
                    ("host", "localhost"),
                    ("sec-fetch-site", "cross-site"),
                    ("referer", "http://127.0.0.1:5173/a"),
                ],
                false,
            ),
            (
                &[
                    ("host", "localhost"),
                    ("sec-fetch-site", "cross-site"),
                    ("referer", "http://evil.example/a"),
                ],
                true,
            ),
            (
                &[
                    ("host", "localhost"),
                    ("sec-fetch-site", "cross-site"),
                    ("sec-fetch-dest", "iframe"),
                ],
                true,
            ),
            (&LINK, false),
            (
                &[("host", "localhost"), ("sec-fetch-site", "same-origin")],
                false,
            ),
        ] {
            assert_eq!(refused(&usual, "GET", headers), is_refused, "{headers:?}");
        }
        assert!(refused(&usual, "POST", &LINK));
        // Otherwise an app that allows every page would answer the preflight request.
        let preflight = [
            ("host", "localhost"),
            ("origin", "https://evil.example"),
            ("access-control-request-method", "POST"),
        ];
        let of_app = |rules: &SiteRules| {
            refusal(rules, "OPTIONS", &preflight, CrossSiteLinks::Refused).is_some()
        };
        assert!(of_app(&usual) && of_app(&allowing) && !refused(&usual, "OPTIONS", &preflight));
        let allows_files = SiteRules::new(&["null".to_owned()], &[], vec![3_500]);
        assert!(!refused(
            &allows_files,
            "POST",
            &[("host", "localhost"), ("origin", "null")]
        ));
        assert!(!refused(
            &allowing,
            "POST",
            &[("host", "node.example"), ("origin", "https://shop.example")]
        ));
    }
}
