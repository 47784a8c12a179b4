//! Takes the JWT of a route from the query or a cookie, because a browser's WebSocket can send no
//! header.
//!
//! The token moves to `Authorization` before the flow begins. So one policy checks all tokens, the
//! target finds the checked one in one place, and neither a trace nor the target's log gets a URL
//! with a token.
//!
//! A browser adds cookies to the requests of any page, and CORS does not apply to WebSockets. So a
//! cookie counts only if the page is the route's own, or one that the route names (cross-site
//! request forgery, CWE-352 and CWE-1385).

use http::HeaderMap;
use http::header::{AUTHORIZATION, COOKIE, HeaderName, HeaderValue};

use crate::message::{HttpMessage, pairs};
use crate::route_settings::{RouteSettings, ShortOrFull};

/// Where a request may have its token, besides `Authorization`. The default is nowhere.
#[derive(Debug, Clone, Default)]
pub struct TokenSources {
    query: Option<String>,
    cookie: Option<String>,
    /// The other origins whose pages may use the cookie.
    origins: Vec<String>,
}

impl TokenSources {
    /// Reads the token sources from a route's settings.
    ///
    /// # Errors
    ///
    /// The name of the cookie or the parameter is invalid.
    pub fn for_route(route: &RouteSettings) -> Result<Self, String> {
        let Some(jwt) = &route.jwt else {
            return Ok(Self::default());
        };

        let mut names = jwt.query.iter().chain(&jwt.cookie);
        if let Some(invalid) = names.find(|name| HeaderName::from_bytes(name.as_bytes()).is_err()) {
            return Err(format!(
                "jwt: {invalid:?} is no name of a cookie or a parameter"
            ));
        }

        let origins = match &route.cors {
            Some(ShortOrFull::Full(cors)) if cors.credentials => cors.origins.clone(),
            Some(ShortOrFull::Full(_) | ShortOrFull::Short(_)) | None => Vec::new(),
        };
        Ok(Self {
            query: jwt.query.clone(),
            cookie: jwt.cookie.clone(),
            origins,
        })
    }

    /// Leaves one token in the request: that of the header, or else of the query, or else of the
    /// cookie.
    pub fn move_to_header(&self, request: &mut HttpMessage) {
        if let Some(name) = &self.query {
            let token = pairs::values(&request.query, name).next();
            if let Some(token) = token {
                pairs::remove(&mut request.query, name, None);
                set_token_if_absent(&mut request.headers, token.as_bytes());
            }
        }

        if let Some(name) = &self.cookie {
            self.take_cookie(name, &mut request.headers);
        }
    }

    /// Uses the cookie's token if the page is trusted and the request has no other token.
    ///
    /// The target may read the cookie too, so it is kept, but only if it holds the token that the
    /// route checks.
    fn take_cookie(&self, name: &str, headers: &mut HeaderMap) {
        let lines: Vec<HeaderValue> = headers.get_all(COOKIE).iter().cloned().collect();
        let cookies = lines
            .iter()
            .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'))
            .map(<[u8]>::trim_ascii);
        let Some(token) = cookies
            .clone()
            .find_map(|cookie| cookie_value(cookie, name))
        else {
            return;
        };

        if self.trusts_page(headers) {
            set_token_if_absent(headers, token);
        }

        let bearer_token = headers
            .get(AUTHORIZATION)
            .and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
        let retained: Vec<&[u8]> = cookies
            .filter(|cookie| {
                cookie_value(cookie, name).is_none_or(|token| Some(token) == bearer_token)
            })
            .collect();
        match HeaderValue::from_bytes(&retained.join(&b"; "[..])) {
            Ok(line) if !line.is_empty() => headers.insert(COOKIE, line),
            Ok(_) | Err(_) => headers.remove(COOKIE),
        };
    }

    /// Returns whether the page that caused the request may use the cookie. Clients other than
    /// browsers name no page.
    fn trusts_page(&self, headers: &HeaderMap) -> bool {
        let text = |name: &str| {
            headers
                .get(name)
                .map(|value| value.to_str().unwrap_or_default())
        };

        let page = text("origin").or_else(|| text("referer")).map(url_origin);
        if page.is_some_and(|page| {
            self.origins
                .iter()
                .any(|origin| origin.eq_ignore_ascii_case(page))
        }) {
            return true;
        }

        if let Some(site) = text("sec-fetch-site") {
            return matches!(site, "same-origin" | "none");
        }
        let Some(page) = page else { return true };

        // A proxy may have terminated TLS without saying so, so an `https` page also counts for a
        // plain request. But a page without TLS never counts for a request with TLS.
        let is_plain = text("x-forwarded-proto") != Some("https");
        let page_host = match page.split_once("://") {
            Some(("https", host)) => host,
            Some(("http", host)) if is_plain => host,
            Some(_) | None => return false,
        };
        text("x-forwarded-host")
            .is_some_and(|request_host| page_host.eq_ignore_ascii_case(request_host))
    }
}

/// Makes this the token of the request, unless it has one.
fn set_token_if_absent(headers: &mut HeaderMap, token: &[u8]) {
    if let Ok(bearer) = HeaderValue::from_bytes(&[&b"Bearer "[..], token].concat()) {
        headers.entry(AUTHORIZATION).or_insert(bearer);
    }
}

/// The value of a cookie with this name, without its quotes.
fn cookie_value<'a>(cookie: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let value = cookie
        .strip_prefix(name.as_bytes())?
        .trim_ascii_start()
        .strip_prefix(b"=")?;
    Some(
        value
            .strip_prefix(b"\"")
            .and_then(|inner| inner.strip_suffix(b"\""))
            .unwrap_or(value),
    )
}

/// Returns the URL without its path.
fn url_origin(url: &str) -> &str {
    url.match_indices('/')
        .nth(2)
        .map_or(url, |(path_start, _)| &url[..path_start])
}
