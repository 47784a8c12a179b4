//! `CORS`: lets pages of other origins read the answers of a proxy.
//!
//! The policy runs early, but its headers are added at the very end. So a page can read faults,
//! too.
//!
//! Sources: Apigee's reference, "CORS policy"; WHATWG, Fetch Standard, "CORS protocol".

use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, HeaderName, HeaderValue, ORIGIN,
    VARY,
};
use http::{HeaderMap, Method, StatusCode};

use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::message::{HttpMessage, header_value};
use crate::template::MessageTemplate;
use crate::variable::context::FlowShortcut;
use crate::variable::{FlowState, VariableId};

/// The variables below `cross_origin_resource_sharing.`, in the order in which the policy sets
/// them.
const VARIABLES: [&str; 12] = [
    "allow.credentials",
    "allow.headers",
    "allow.methods",
    "allow.origin",
    "allow.origins.list",
    "expose.headers",
    "max.age",
    "preflight.accepted",
    "request.headers",
    "request.method",
    "request.origin",
    "request.type",
];
/// The longest list of headers, in bytes.
const LONGEST_LIST: usize = 8 << 10;

#[derive(Debug, Clone)]
pub struct CorsStep {
    origins: MessageTemplate,
    methods: MessageTemplate,
    headers: MessageTemplate,
    exposed: MessageTemplate,
    max_age: MessageTemplate,
    allows_credentials: bool,
    answers_preflight: bool,
    ignores_unresolved: bool,
    variables: [VariableId; VARIABLES.len()],
}

impl CorsStep {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        check(element, compiler);
        let mut template =
            |name: &str, usual: &str| compiler.template(element.text_of(name).unwrap_or(usual));
        Self {
            origins: template("AllowOrigins", ""),
            methods: template("AllowMethods", "GET, POST, HEAD, OPTIONS"),
            headers: template("AllowHeaders", ""),
            exposed: template("ExposeHeaders", ""),
            max_age: template("MaxAge", "1800"),
            // Of several elements, the careful one counts.
            allows_credentials: element.flag_of("AllowCredentials", false)
                && element
                    .all("AllowCredentials")
                    .all(|given| !given.trimmed().eq_ignore_ascii_case("false")),
            answers_preflight: element.flag_of("GeneratePreflightResponse", true),
            ignores_unresolved: element.flag_of("IgnoreUnresolvedVariables", true),
            variables: VARIABLES
                .map(|name| compiler.output(&format!("cross_origin_resource_sharing.{name}"))),
        }
    }

    pub fn run(&self, step: &str, state: &mut FlowState) -> Result<(), FlowFault> {
        let Some(request) = state.message(VariableId::REQUEST) else {
            return Ok(());
        };
        let sent = |name: HeaderName| {
            request
                .headers
                .get(name)
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default()
                .to_owned()
        };
        let (origin, wanted_method) = (sent(ORIGIN), sent(ACCESS_CONTROL_REQUEST_METHOD));
        let (wanted_headers, is_preflight) = (
            sent(ACCESS_CONTROL_REQUEST_HEADERS),
            request.verb == "OPTIONS",
        );
        let mut added = HeaderMap::new();
        if origin.is_empty() {
            state.facts.cors = Some(Box::new(added));
            return Ok(());
        }
        // A list may have a line for each entry.
        let list =
            |template: &MessageTemplate| match template.render(state, self.ignores_unresolved) {
                Ok(text) => Ok(text.split_whitespace().collect::<Vec<_>>().join(" ")),
                Err(error) => Err(FlowFault::of_step(
                    "cors",
                    "UnresolvedVariable",
                    format!("CORS[{step}]: {error}"),
                )),
            };
        let (origins, methods, headers) = (
            list(&self.origins)?,
            list(&self.methods)?,
            list(&self.headers)?,
        );
        let (exposed, max_age) = (list(&self.exposed)?, list(&self.max_age)?);
        let allowed = allowed_origin(&origins, &origin);
        let of_kind = match is_preflight {
            true => vec![
                (ACCESS_CONTROL_ALLOW_METHODS, methods.as_str()),
                (ACCESS_CONTROL_ALLOW_HEADERS, headers.as_str()),
                (ACCESS_CONTROL_MAX_AGE, max_age.as_str()),
            ],
            false => vec![(ACCESS_CONTROL_EXPOSE_HEADERS, exposed.as_str())],
        };
        if let Some(allowed) = allowed {
            let credentials = if self.allows_credentials { "true" } else { "" };
            let of_all = [
                (ACCESS_CONTROL_ALLOW_ORIGIN, allowed),
                (ACCESS_CONTROL_ALLOW_CREDENTIALS, credentials),
            ];
            let given = of_all
                .into_iter()
                .chain(of_kind)
                .filter(|(_, text)| !text.is_empty());
            added.extend(given.filter_map(|(name, text)| Some((name, header_value(text).ok()?))));
        }
        let values = [
            self.allows_credentials.to_string(),
            headers,
            methods,
            allowed.unwrap_or_default().to_owned(),
            origins,
            exposed,
            max_age,
            (is_preflight && allowed.is_some()).to_string(),
            wanted_headers,
            wanted_method,
            origin,
            if is_preflight { "PRE_FLIGHT" } else { "ACTUAL" }.to_owned(),
        ];
        for (variable, value) in self.variables.into_iter().zip(values) {
            state.set(variable, value);
        }
        if is_preflight && !self.answers_preflight {
            return Ok(());
        }
        state.facts.cors = Some(Box::new(added));
        // A preflight request has no credentials, so it must not reach the steps that ask for them.
        if is_preflight && state.resolve(VariableId::MESSAGE) == VariableId::REQUEST {
            state.set_message(VariableId::RESPONSE, HttpMessage::response(StatusCode::OK));
            state.facts.shortcut = Some(FlowShortcut::ToResponse);
        }
        Ok(())
    }
}

/// Gives the answer the headers of the policy. A target cannot allow an origin that the policy does
/// not allow.
pub fn add_headers(headers: HeaderMap, answer: &mut HttpMessage) {
    answer.headers.remove(ACCESS_CONTROL_ALLOW_ORIGIN);
    answer.headers.remove(ACCESS_CONTROL_ALLOW_CREDENTIALS);
    answer.headers.extend(headers);
    answer
        .headers
        .append(VARY, HeaderValue::from_static("Origin"));
}

/// The value of `Access-Control-Allow-Origin`. `None`: the list does not allow this origin.
fn allowed_origin<'a>(list: &str, origin: &'a str) -> Option<&'a str> {
    let mut entries = list
        .split(',')
        .map(|entry| entry.trim().trim_end_matches('/'));
    if entries
        .clone()
        .any(|entry| entry.eq_ignore_ascii_case(origin))
    {
        return Some(origin);
    }
    entries.any(|entry| entry == "*").then_some("*")
}

/// Reports the vendor's errors of deployment. A text with variables is known only in a request.
fn check(element: &XmlElement, compiler: &mut BundleCompiler<'_>) {
    let plain = |name: &str| element.text_of(name).filter(|text| !text.contains('{'));
    let is_method = |name: &str| Method::from_bytes(name.trim().as_bytes()).is_ok();
    let has_methods = plain("AllowMethods")
        .is_none_or(|list| list.trim_end_matches(',').split(',').all(is_method));
    let has_age = plain("MaxAge").is_none_or(|age| age.parse::<i64>().is_ok_and(|age| age >= -1));
    let is_short = |name: &str| {
        element
            .text_of(name)
            .is_none_or(|list| list.len() <= LONGEST_LIST)
    };
    for (is_valid, code, text) in [
        (
            element.text_of("AllowOrigins").is_some(),
            "MissingAllowOrigins",
            "it needs AllowOrigins",
        ),
        (
            has_methods,
            "InvalidHTTPMethods",
            "AllowMethods needs methods with commas between them",
        ),
        (
            has_age,
            "InvalidMaxAge",
            "MaxAge needs a number of seconds, or -1",
        ),
        (
            is_short("AllowHeaders"),
            "AllowHeadersSizeTooLarge",
            "AllowHeaders is too long",
        ),
        (
            is_short("ExposeHeaders"),
            "ExposeHeadersSizeTooLarge",
            "ExposeHeaders is too long",
        ),
    ] {
        if !is_valid {
            compiler
                .problems
                .named(code, format!("line {}: {text}", element.line));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestBundle, TestIngress, usual_answer};

    const TARGET: &str = "<HTTPTargetConnection><URL>http://stub/</URL></HTTPTargetConnection>";

    fn policy(origins: &str) -> String {
        format!(
            "<CORS name='C'><AllowOrigins>{origins}</AllowOrigins><AllowHeaders>x-a</AllowHeaders></CORS>"
        )
    }

    fn header(answer: &HttpMessage, name: HeaderName) -> Option<&str> {
        answer
            .headers
            .get(name)
            .map(|value| value.to_str().unwrap())
    }

    #[test]
    fn only_the_origins_of_the_policy_may_read_whatever_the_target_says() {
        let ingress = TestIngress::new(|_| {
            let mut answer = usual_answer();
            answer
                .headers
                .insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
            Ok(answer)
        });
        for (origins, origin, allowed) in [
            (
                "https://a.example, https://b.example",
                "https://b.example",
                Some("https://b.example"),
            ),
            ("https://a.example", "https://a.example.evil.example", None),
            ("https://a.example", "null", None),
            ("*", "https://c.example", Some("*")),
            (
                "{request.header.origin}",
                "https://c.example",
                Some("https://c.example"),
            ),
        ] {
            let proxy = TestBundle::of(&[&policy(origins)])
                .with_target(TARGET)
                .compile();
            let answer = ingress.get(&proxy, "/p", &[("origin", origin)]);
            assert_eq!(
                header(&answer, ACCESS_CONTROL_ALLOW_ORIGIN),
                allowed,
                "{origins} {origin}"
            );
            assert_eq!(header(&answer, VARY), Some("Origin"));
        }
    }

    #[test]
    fn a_preflight_request_passes_no_check_and_reaches_no_target_and_a_fault_has_the_headers() {
        let proxy = TestBundle::of(&[&policy("*"), "<RaiseFault name='No'/>"])
            .with_target(TARGET)
            .compile();
        let (ingress, origin) = (TestIngress::default(), [("origin", "https://a.example")]);
        let preflight = ingress.send(&proxy, "OPTIONS", "/p", &origin, None);
        assert_eq!(
            (
                preflight.status.as_u16(),
                header(&preflight, ACCESS_CONTROL_ALLOW_HEADERS)
            ),
            (200, Some("x-a"))
        );
        let refused = ingress.get(&proxy, "/p", &origin);
        assert_eq!(
            (
                refused.status.as_u16(),
                header(&refused, ACCESS_CONTROL_ALLOW_ORIGIN)
            ),
            (500, Some("*"))
        );
        assert_eq!(
            ingress
                .send(&proxy, "OPTIONS", "/p", &[], None)
                .status
                .as_u16(),
            500
        );
        assert!(ingress.lines().is_empty());
        assert!(
            TestBundle::of(&[&policy("")])
                .try_compile()
                .1
                .to_string()
                .contains("MissingAllowOrigins")
        );
    }
}
