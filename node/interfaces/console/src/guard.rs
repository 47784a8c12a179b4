//! Refuses requests that a page of a different origin may have sent.
//!
//! On a laptop the console requires no login, so these rules are all that keeps other pages out.
//! They are stricter than those of the API port: `--allowed-origins` is ignored, a reverse proxy
//! must be listed in `--allowed-hosts`, and a page on a different port of this machine cannot make
//! changes.

use std::net::IpAddr;

use callboard_http::sites::{CrossSiteLinks, SiteRefusal, SiteRules};
use http::header::FORWARDED;
use http::request::Parts;
use http::{HeaderMap, HeaderName};
use subtle::ConstantTimeEq;

/// Protects the console against cross-site request forgery (CSRF) and DNS rebinding.
pub struct OriginGuard {
    sites: SiteRules,
    /// The CSRF token embedded in every form. A page of a different origin cannot read it.
    page_token: String,
}

impl OriginGuard {
    pub fn new(allowed_hosts: &[String], page_token: String) -> Self {
        Self {
            sites: SiteRules::new(&[], allowed_hosts, Vec::new()),
            page_token,
        }
    }

    pub fn page_token(&self) -> &str {
        &self.page_token
    }

    /// Strips the proxy headers from a request, and returns the reason to refuse it, if any. This
    /// applies to every route.
    pub fn refusal(&self, client: IpAddr, head: &mut Parts) -> Option<SiteRefusal> {
        // The proxy headers cannot be trusted: with DNS rebinding, a page can add them itself.
        let is_proxy_header =
            |name: &&HeaderName| **name == FORWARDED || name.as_str().starts_with("x-forwarded-");
        let proxy_headers: Vec<HeaderName> = head
            .headers
            .keys()
            .filter(is_proxy_header)
            .cloned()
            .collect();
        for name in proxy_headers {
            head.headers.remove(name);
        }

        self.sites.refusal(client, head, CrossSiteLinks::Allowed)
    }

    /// Whether a POST comes from a page of this console. `token` is the page token in its form.
    pub fn admits_change(&self, headers: &HeaderMap, token: &str) -> bool {
        let has_token = bool::from(token.as_bytes().ct_eq(self.page_token.as_bytes()));
        has_token && is_same_origin(headers)
    }
}

/// Returns `false` if `Sec-Fetch-Site` or, failing that, `Origin` indicates a different origin.
///
/// Browsers send `Sec-Fetch-Site` only over TLS and to this machine. Other programs send neither
/// header.
fn is_same_origin(headers: &HeaderMap) -> bool {
    let header = |name: &str| {
        headers
            .get(name)
            .map(|value| value.to_str().unwrap_or_default())
    };

    match (header("sec-fetch-site"), header("origin")) {
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => origin
            .split_once("://")
            .is_some_and(|(_, host)| Some(host) == header("host")),
        (None, None) => true,
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn head(headers: &[(&str, &str)]) -> Parts {
        let request = headers
            .iter()
            .fold(Request::builder(), |request, (name, value)| {
                request.header(*name, *value)
            });
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn a_change_needs_the_page_token_and_the_own_origin() {
        let guard = OriginGuard::new(&[], "secret".to_owned());
        let host = ("host", "localhost:9640");
        for (headers, token, is_admitted) in [
            (&[host][..], "secret", true),
            (&[host], "", false),
            (&[host], "secreT", false),
            (&[host], "secrets", false),
            (&[host, ("sec-fetch-site", "same-origin")], "secret", true),
            (&[host, ("sec-fetch-site", "same-site")], "secret", false),
            (&[host, ("origin", "http://localhost:9640")], "secret", true),
            (
                &[host, ("origin", "http://localhost:8080")],
                "secret",
                false,
            ),
            (&[host, ("origin", "null")], "secret", false),
        ] {
            assert_eq!(
                guard.admits_change(&head(headers).headers, token),
                is_admitted,
                "{headers:?} {token}"
            );
        }
    }

    #[test]
    fn a_foreign_name_is_refused_even_with_the_headers_of_a_proxy() {
        let guard = OriginGuard::new(&["console.example".to_owned()], String::new());
        for (headers, is_refused) in [
            (&[("host", "localhost:9640")][..], false),
            (
                &[
                    ("host", "console.example"),
                    ("x-forwarded-for", "192.0.2.7"),
                ],
                false,
            ),
            (&[("host", "evil.example:9640")], true),
            (
                &[
                    ("host", "evil.example:1234"),
                    ("x-forwarded-for", "192.0.2.7"),
                ],
                true,
            ),
            (
                &[
                    ("host", "localhost:9640"),
                    ("origin", "https://evil.example"),
                ],
                true,
            ),
        ] {
            let refusal = guard.refusal(IpAddr::from([127, 0, 0, 1]), &mut head(headers));
            assert_eq!(refusal.is_some(), is_refused, "{headers:?}");
        }
    }
}
