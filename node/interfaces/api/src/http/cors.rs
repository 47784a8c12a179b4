//! Cross-origin requests: the origins whose web pages may call the API.
//!
//! Without configured origins, no headers are added, and OPTIONS is a request like any other. With
//! them, a preflight is answered here, before the token is checked. The status is always 200; the
//! headers say what is allowed.
//!
//! Source: WHATWG, Fetch Standard, "CORS protocol".

use callboard_http::body::Body;
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, HeaderValue, ORIGIN, VARY,
};
use http::{HeaderMap, Method, Request, Response};

#[derive(Debug, Clone)]
pub struct CorsPolicy {
    allows_any: bool,
    origins: Vec<String>,
}

/// The origin of a request, if it is allowed.
pub struct CorsVerdict(Option<HeaderValue>);

impl CorsVerdict {
    /// Adds the CORS headers to a response.
    pub fn add_headers(self, headers: &mut HeaderMap) {
        headers.append(VARY, HeaderValue::from_static("Origin"));
        if let Some(origin) = self.0 {
            headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        }
    }
}

impl CorsPolicy {
    /// Creates the policy, or returns `None` if no origins are configured.
    pub fn new(origins: &[String]) -> Option<Self> {
        let origins: Vec<String> = origins
            .iter()
            .map(|origin| origin.trim().to_ascii_lowercase())
            .filter(|origin| !origin.is_empty())
            .collect();

        if origins.is_empty() {
            return None;
        }
        Some(Self {
            allows_any: origins.iter().any(|origin| origin == "*"),
            origins,
        })
    }

    /// Responds to a preflight, and passes other requests to `next`. `policy` is `None` if no
    /// origins are configured.
    pub async fn handle<F>(
        policy: Option<&Self>,
        request: Request<Body>,
        next: impl FnOnce(Request<Body>) -> F,
    ) -> Response<Body>
    where
        F: Future<Output = Response<Body>>,
    {
        let Some(policy) = policy else {
            return next(request).await;
        };
        match policy.check(&request) {
            Err(preflight) => *preflight,
            Ok(verdict) => {
                let mut response = next(request).await;
                verdict.add_headers(response.headers_mut());
                response
            }
        }
    }

    /// Decides which CORS headers the response to this request gets. The error is the whole
    /// response to a preflight.
    pub fn check(&self, request: &Request<Body>) -> Result<CorsVerdict, Box<Response<Body>>> {
        match self.preflight(request.method(), request.headers()) {
            Some(preflight) => Err(Box::new(preflight)),
            None => Ok(CorsVerdict(self.allowed_origin(request.headers()))),
        }
    }

    /// Returns the response to a preflight, or `None` for all other requests.
    fn preflight(&self, method: &Method, headers: &HeaderMap) -> Option<Response<Body>> {
        let requested_method = headers.get(ACCESS_CONTROL_REQUEST_METHOD)?;
        if method != Method::OPTIONS {
            return None;
        }

        let mut response = Response::new(Body::empty());
        let response_headers = response.headers_mut();
        for name in [
            "Origin",
            "Access-Control-Request-Method",
            "Access-Control-Request-Headers",
        ] {
            response_headers.append(VARY, HeaderValue::from_static(name));
        }

        if let (Some(origin), Some(method)) = (
            self.allowed_origin(headers),
            allowed_method(requested_method),
        ) {
            response_headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
            response_headers.insert(ACCESS_CONTROL_ALLOW_METHODS, method);
            if let Some(names) = headers.get(ACCESS_CONTROL_REQUEST_HEADERS) {
                response_headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
            }
        }
        Some(response)
    }

    /// Returns the `Access-Control-Allow-Origin` for this caller, or `None` if its origin is not
    /// allowed.
    fn allowed_origin(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        let origin = headers.get(ORIGIN)?;
        if self.allows_any {
            return Some(HeaderValue::from_static("*"));
        }
        let text = origin.to_str().ok()?.to_ascii_lowercase();
        self.origins.contains(&text).then(|| origin.clone())
    }
}

fn allowed_method(requested_method: &HeaderValue) -> Option<HeaderValue> {
    let requested_method = requested_method.to_str().ok()?.to_ascii_uppercase();
    let supported = ["HEAD", "GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];
    if supported.contains(&requested_method.as_str()) {
        HeaderValue::try_from(requested_method).ok()
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cors(origins: &[&str]) -> Option<CorsPolicy> {
        CorsPolicy::new(
            &origins
                .iter()
                .map(|origin| (*origin).to_owned())
                .collect::<Vec<_>>(),
        )
    }

    fn from(origin: &str, asked: Option<&str>) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(ORIGIN, origin.parse().unwrap());
        if let Some(asked) = asked {
            headers.insert(ACCESS_CONTROL_REQUEST_METHOD, asked.parse().unwrap());
        }
        headers
    }

    #[test]
    fn without_origins_there_is_no_policy() {
        assert!(cors(&[]).is_none());
        assert!(cors(&["", " "]).is_none());
    }

    #[test]
    fn a_preflight_shows_only_allowed_origins_and_verbs() {
        let cors = cors(&["http://a.example", "http://B.example"]).unwrap();
        for (origin, asked, allowed) in [
            ("http://a.example", "put", true),
            ("http://b.example", "DELETE", true),
            ("http://c.example", "GET", false),
            ("http://a.example", "BREW", false),
        ] {
            let response = cors
                .preflight(&Method::OPTIONS, &from(origin, Some(asked)))
                .unwrap();
            assert_eq!(response.status(), 200);
            assert!(response.headers().contains_key(VARY));
            let shown = response.headers().get(ACCESS_CONTROL_ALLOW_ORIGIN);
            assert_eq!(
                shown.map(|value| value == origin),
                allowed.then_some(true),
                "{origin} {asked}"
            );
        }
    }

    #[test]
    fn only_options_with_a_requested_method_is_a_preflight() {
        let cors = cors(&["*"]).unwrap();
        assert!(
            cors.preflight(&Method::OPTIONS, &from("http://a", None))
                .is_none()
        );
        assert!(
            cors.preflight(&Method::GET, &from("http://a", Some("GET")))
                .is_none()
        );
        let response = cors
            .preflight(&Method::OPTIONS, &from("http://a", Some("GET")))
            .unwrap();
        assert_eq!(response.headers()[ACCESS_CONTROL_ALLOW_ORIGIN], "*");
    }

    #[tokio::test]
    async fn answers_vary_by_origin_whether_or_not_it_is_allowed() {
        let cors = cors(&["http://a"]);
        let response = async |origin| {
            let mut request = Request::new(Body::empty());
            *request.headers_mut() = from(origin, None);
            let answered = CorsPolicy::handle(cors.as_ref(), request, async |_| {
                Response::new(Body::empty())
            })
            .await;
            answered.into_parts().0.headers
        };
        let (good, bad) = (response("http://a").await, response("http://b").await);
        assert_eq!(good[ACCESS_CONTROL_ALLOW_ORIGIN], "http://a");
        assert!(
            good.contains_key(VARY)
                && bad.contains_key(VARY)
                && !bad.contains_key(ACCESS_CONTROL_ALLOW_ORIGIN)
        );
    }
}
