//! `ResponseCache`: answers a request with the response to an earlier one.
//!
//! A bundle has the policy twice. In a request flow it looks for an entry, and in a response flow
//! it stores one. After a hit, the flow resumes after the second occurrence, because the steps
//! before it had already processed the response when it was stored.
//!
//! Sources: Apigee's reference, "ResponseCache policy" and "Support for HTTP response headers".

use std::time::Duration;

use chrono::DateTime;
use http::StatusCode;
use http::header::{
    ACCEPT, ACCEPT_CHARSET, ACCEPT_ENCODING, ACCEPT_LANGUAGE, CACHE_CONTROL, CONTENT_TYPE, ETAG,
    EXPIRES, IF_NONE_MATCH, SET_COOKIE,
};

use super::caches::{CacheExpiry, CacheKey, default_ttl};
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::condition::FlowCondition;
use crate::fault::FlowFault;
use crate::message::{HttpMessage, MessageContent, MessageKind};
use crate::outside::{Outside, ScopedKey};
use crate::variable::context::FlowShortcut;
use crate::variable::{FlowState, FlowValue, VariableId};

const KIND: &str = "responsecache";
/// The largest body that is stored, in bytes.
const MAX_BODY_BYTES: usize = 512 << 10;

/// A compiled `ResponseCache` policy.
#[derive(Debug, Clone)]
pub struct ResponseCache {
    key: CacheKey,
    expiry: Option<CacheExpiry>,
    default_ttl: Duration,
    skip_lookup_condition: Option<FlowCondition>,
    skip_population_condition: Option<FlowCondition>,
    excludes_errors: bool,
    uses_accept: bool,
    uses_cache_headers: bool,
    /// Remembers the key of the look-up, because steps may change the request before its response
    /// is stored.
    lookup_key: VariableId,
    /// Remembers the scope of the look-up, because a step of a different endpoint may store the
    /// response.
    lookup_scope: VariableId,
    display_key: VariableId,
    cache_name: VariableId,
    has_hit: VariableId,
    is_invalid: VariableId,
}

impl ResponseCache {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        compiler.names.read_body(VariableId::RESPONSE);

        let settings = element.child("ExpirySettings");
        let seconds = settings.and_then(|expiry| {
            expiry
                .child_text("TimeoutInSec")
                .or_else(|| expiry.child_text("TimeoutInSeconds"))
        });
        if seconds.is_some_and(|seconds| seconds.starts_with('-')) {
            compiler.problems.error_with_code(
                "InvalidTimeout",
                format!("line {}: the timeout is negative", element.line),
            );
        }

        // The compiler reads a condition from a `<Condition>` child, so the element is wrapped as
        // one.
        let mut parse_condition = |name: &str| {
            let child = XmlElement {
                name: "Condition".to_owned(),
                ..element.child(name)?.clone()
            };
            compiler.condition(&XmlElement {
                line: child.line,
                children: vec![child],
                ..XmlElement::default()
            })
        };
        let skip_lookup_condition = parse_condition("SkipCacheLookup");
        let skip_population_condition = parse_condition("SkipCachePopulation");

        Self {
            key: CacheKey::parse(element, compiler),
            expiry: settings.and_then(|settings| CacheExpiry::parse(settings, compiler)),
            default_ttl: default_ttl(element, compiler),
            skip_lookup_condition,
            skip_population_condition,
            excludes_errors: element.child_flag("ExcludeErrorResponse", true),
            uses_accept: element.child_flag("UseAcceptHeader", false),
            uses_cache_headers: element.child_flag("UseResponseCacheHeaders", false),
            lookup_key: compiler.policy_variable(KIND, "key"),
            lookup_scope: compiler.policy_variable(KIND, "scope"),
            display_key: compiler.policy_variable(KIND, "cachekey"),
            cache_name: compiler.policy_variable(KIND, "cachename"),
            has_hit: compiler.policy_variable(KIND, "cachehit"),
            is_invalid: compiler.policy_variable(KIND, "invalidentry"),
        }
    }

    /// Looks up the response in a request flow, and stores it in a response flow.
    pub fn run(
        &self,
        step: &str,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        let is_request = state.resolve(VariableId::MESSAGE) == VariableId::REQUEST;
        let skip_condition = if is_request {
            &self.skip_lookup_condition
        } else {
            &self.skip_population_condition
        };
        let is_skipped = match skip_condition {
            Some(condition) => condition.may_hold(state)?,
            None => false,
        };

        let key = self.cache_key(state);
        if is_request {
            let cached = if is_skipped {
                None
            } else {
                outside.cached(&key)
            };
            self.apply_lookup(step, key, cached, state);
        } else if !is_skipped && let Some((entry, ttl)) = self.cacheable_entry(state) {
            let scope = state.written_text(self.lookup_scope).unwrap_or(key.scope);
            let key = ScopedKey {
                key: state.written_text(self.lookup_key).unwrap_or(key.key),
                scope,
                ..key
            };
            outside.put_in_cache(key, FlowValue::Message(Box::new(entry)), ttl);
        }
        Ok(())
    }

    fn cache_key(&self, state: &FlowState) -> ScopedKey {
        let mut key = self.key.read(state);
        if self.uses_accept
            && let Some(request) = state.message(VariableId::REQUEST)
        {
            for name in [ACCEPT, ACCEPT_ENCODING, ACCEPT_LANGUAGE, ACCEPT_CHARSET] {
                key.key.push_str("__");
                key.key
                    .push_str(&request.header_values(&name).collect::<Vec<_>>().join(","));
            }
        }
        key
    }

    /// Returns the revision and the endpoint that an entry belongs to, or an empty string if it is
    /// shared.
    ///
    /// This is kept in the entry's `path`, which a response does not use, so that `InvalidateCache`
    /// can still name the key.
    fn entry_origin(&self, state: &FlowState) -> String {
        let proxy = &state.facts.proxy;
        if self.key.is_endpoint_scoped() {
            format!("{} {}", proxy.revision, proxy.endpoint)
        } else {
            String::new()
        }
    }

    /// Records the result of a look-up in variables and, on a hit, uses the entry as the response.
    fn apply_lookup(
        &self,
        step: &str,
        key: ScopedKey,
        cached: Option<FlowValue>,
        state: &mut FlowState,
    ) {
        let (entry, is_invalid) = match cached {
            Some(FlowValue::Message(entry)) if entry.kind == MessageKind::Response => {
                (Some(*entry), false)
            }
            other => (None, other.is_some()),
        };
        let entry = entry.filter(|entry| entry.path == self.entry_origin(state));

        state.set(self.has_hit, entry.is_some());
        state.set(self.is_invalid, is_invalid);
        state.set(self.display_key, CacheKey::display_key(&key));
        state.set(self.cache_name, key.store);
        state.set(self.lookup_key, key.key);
        state.set(self.lookup_scope, key.scope);

        let Some(mut entry) = entry else { return };
        entry.path.clear();
        if state
            .message(VariableId::REQUEST)
            .is_some_and(|request| is_not_modified(request, &entry))
        {
            entry.status = StatusCode::NOT_MODIFIED;
            entry.reason.clear();
        }

        state.set_message(VariableId::RESPONSE, entry);
        state.facts.shortcut = Some(FlowShortcut::AfterStep(step.to_owned()));
    }

    /// Returns the entry to store and its time to live, or `None` if the response is not cacheable.
    fn cacheable_entry(&self, state: &FlowState) -> Option<(HttpMessage, Duration)> {
        let request = state.message(VariableId::REQUEST)?;
        let response = state.message(VariableId::MESSAGE)?;

        let status = response.status.as_u16();
        // These responses do not have the full body that the next client needs.
        let is_partial = request.verb == "HEAD" || [206, 304].contains(&status);
        let is_large = response.content == MessageContent::Streamed
            || response
                .bytes()
                .is_some_and(|body| body.len() > MAX_BODY_BYTES);
        let is_hit = state
            .written_text(self.has_hit)
            .is_some_and(|hit| hit == "true");
        if is_partial
            || is_large
            || is_hit
            || (self.excludes_errors && !(200..=205).contains(&status))
        {
            return None;
        }

        let policy_ttl = self.expiry.as_ref().and_then(|expiry| expiry.read(state));
        let header_ttl = if self.uses_cache_headers {
            ttl_from_headers(response, state.clock.now())
        } else {
            None
        };
        let ttl = match (policy_ttl, header_ttl) {
            (Some(policy_ttl), Some(header_ttl)) => policy_ttl.min(header_ttl),
            (Some(ttl), None) | (None, Some(ttl)) => ttl,
            (None, None) => self.default_ttl,
        };

        let mut entry = HttpMessage {
            path: self.entry_origin(state),
            ..response.clone()
        };
        // Other clients must get neither the session of this one, nor the headers that a route
        // without a target echoes.
        entry.headers.remove(SET_COOKIE);
        if state.facts.target.is_none() {
            for (name, value) in request
                .headers
                .iter()
                .filter(|(name, _)| **name != CONTENT_TYPE)
            {
                if entry.headers.get(name) == Some(value) {
                    entry.headers.remove(name);
                }
            }
        }

        (!ttl.is_zero()).then_some((entry, ttl))
    }
}

/// Whether the client says that it has this version of the response (RFC 9110, section 13.1.2).
fn is_not_modified(request: &HttpMessage, response: &HttpMessage) -> bool {
    let Some(tag) = response.headers.get(ETAG).and_then(|tag| tag.to_str().ok()) else {
        return false;
    };
    let is_same =
        |client_tag: String| client_tag.trim_start_matches("W/") == tag.trim_start_matches("W/");
    request.verb == "GET" && request.header_values(&IF_NONE_MATCH).any(is_same)
}

/// Returns how long a shared cache may keep the response, if its headers say so (RFC 9111, section
/// 4.2.1).
fn ttl_from_headers(response: &HttpMessage, now: i64) -> Option<Duration> {
    let directives: Vec<String> = response
        .header_values(&CACHE_CONTROL)
        .map(|directive| directive.to_ascii_lowercase())
        .collect();
    if directives.iter().any(|directive| {
        ["no-store", "no-cache", "private"]
            .iter()
            .any(|name| directive.starts_with(*name))
    }) {
        return Some(Duration::ZERO);
    }

    let seconds = |name: &str| {
        directives
            .iter()
            .find_map(|directive| directive.strip_prefix(name)?.parse::<u32>().ok())
    };
    if let Some(seconds) = seconds("s-maxage=").or_else(|| seconds("max-age=")) {
        return Some(Duration::from_secs(seconds.into()));
    }

    let expires =
        DateTime::parse_from_rfc2822(response.headers.get(EXPIRES)?.to_str().unwrap_or_default());
    let remaining_ms = expires.map_or(0, |time| time.timestamp_millis().saturating_sub(now));
    Some(Duration::from_millis(
        u64::try_from(remaining_ms).unwrap_or(0),
    ))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;
    use crate::testing::{TestBundle, TestIngress, default_response};

    const TARGET: &str = "<HTTPTargetConnection><URL>http://stub/</URL></HTTPTargetConnection>";

    /// `steps`: the response flow. `A` and `B` add their names to the header `x-steps`.
    fn bundle(settings: &str, steps: &[&str]) -> TestBundle {
        let key = "<CacheKey><KeyFragment ref='request.uri'/></CacheKey>";
        let adds = |name: &str| {
            let header = format!("<Headers><Header name='x-steps'>{name}</Header></Headers>");
            format!("<AssignMessage name='{name}'><Add>{header}</Add></AssignMessage>")
        };
        let steps: String = steps
            .iter()
            .map(|name| format!("<Step><Name>{name}</Name></Step>"))
            .collect();
        TestBundle::new(&[&format!(
            "<ResponseCache name='RC'>{key}{settings}</ResponseCache>"
        )])
        .with_policies(&[&adds("A"), &adds("B")])
        .with_endpoint(&format!(
            "<PostFlow><Response>{steps}</Response></PostFlow>"
        ))
    }

    fn steps_of(response: &HttpMessage) -> String {
        response
            .headers
            .get_all("x-steps")
            .iter()
            .map(|value| value.to_str().unwrap())
            .collect()
    }

    #[test]
    fn after_a_hit_the_flow_goes_on_behind_the_step_that_has_stored_the_response() {
        let (proxy, ingress) = (
            bundle("", &["A", "RC", "B"]).with_target(TARGET).compile(),
            TestIngress::default(),
        );
        for path in ["/p/a", "/p/a", "/p/b"] {
            let response = ingress.get(&proxy, path, &[]);
            assert_eq!(
                (steps_of(&response), response.text()),
                ("AB".to_owned(), default_response().text())
            );
        }
        // This one never stores, so all of its steps run.
        assert_eq!(
            steps_of(&ingress.get(
                &bundle("", &["B"]).with_target(TARGET).compile(),
                "/p/a",
                &[]
            )),
            "AB"
        );
        assert_eq!(ingress.request_lines(), ["GET /a", "GET /b"]);
    }

    #[test]
    fn settings_and_headers_decide_what_is_kept() {
        let of_headers = "<UseResponseCacheHeaders>true</UseResponseCacheHeaders>";
        for (settings, verb, status, control, calls) in [
            ("", "GET", 200, "private", 1),
            ("", "HEAD", 200, "", 2),
            ("", "GET", 302, "", 2),
            (
                "<ExcludeErrorResponse>false</ExcludeErrorResponse>",
                "GET",
                302,
                "",
                1,
            ),
            (
                "<SkipCacheLookup>request.header.accept = \"b\"</SkipCacheLookup>",
                "GET",
                200,
                "",
                2,
            ),
            (
                "<SkipCachePopulation>response.status.code = 201</SkipCachePopulation>",
                "GET",
                201,
                "",
                2,
            ),
            ("<UseAcceptHeader>true</UseAcceptHeader>", "GET", 200, "", 2),
            (of_headers, "GET", 200, "private", 2),
            (of_headers, "GET", 200, "max-age=0, s-maxage=9", 1),
        ] {
            let ingress = TestIngress::new(move |_| {
                let mut response = HttpMessage {
                    status: StatusCode::from_u16(status).unwrap(),
                    ..default_response()
                };
                response
                    .headers
                    .insert(CACHE_CONTROL, HeaderValue::from_static(control));
                Ok(response)
            });
            let proxy = bundle(settings, &["RC"]).with_target(TARGET).compile();
            ingress.send(&proxy, verb, "/p", &[("accept", "a")], None);
            ingress.get(&proxy, "/p", &[("accept", "b")]);
            assert_eq!(
                ingress.request_lines().len(),
                calls,
                "{settings} {verb} {status} {control}"
            );
        }
    }

    #[test]
    fn a_client_gets_neither_the_cookie_nor_the_key_of_another() {
        let ingress = TestIngress::new(|_| {
            let mut response = default_response();
            response
                .headers
                .insert(SET_COOKIE, HeaderValue::from_static("session=1"));
            Ok(response)
        });
        for (target, path, header) in [(TARGET, "/p/a", "set-cookie"), ("", "/p/b", "x-key")] {
            let proxy = bundle("", &["RC"]).with_target(target).compile();
            assert!(
                ingress
                    .get(&proxy, path, &[("x-key", "mine")])
                    .headers
                    .contains_key(header)
            );
            assert!(!ingress.get(&proxy, path, &[]).headers.contains_key(header));
        }
    }
}
