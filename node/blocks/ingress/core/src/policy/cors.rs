//! `CORS`: lets pages of other origins read the responses of a proxy.
//!
//! The policy runs early, but only stores its headers in the flow's state. `add_headers` puts them
//! on the response at the very end, so that a page can read fault responses too.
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
const MAX_LIST_BYTES: usize = 8 << 10;

#[derive(Debug, Clone)]
pub struct CorsStep {
    origins: MessageTemplate,
    methods: MessageTemplate,
    headers: MessageTemplate,
    exposed: MessageTemplate,
    max_age: MessageTemplate,
    allows_credentials: bool,
    responds_to_preflight: bool,
    ignores_unresolved: bool,
    variables: [VariableId; VARIABLES.len()],
}

impl CorsStep {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        validate_settings(element, compiler);
        let mut template = |name: &str, default: &str| {
            compiler.template(element.child_text(name).unwrap_or(default))
        };
        Self {
            origins: template("AllowOrigins", ""),
            methods: template("AllowMethods", "GET, POST, HEAD, OPTIONS"),
            headers: template("AllowHeaders", ""),
            exposed: template("ExposeHeaders", ""),
            max_age: template("MaxAge", "1800"),
            // If there are several elements, the most restrictive one wins.
            allows_credentials: element.child_flag("AllowCredentials", false)
                && element
                    .children_named("AllowCredentials")
                    .all(|child| !child.trimmed_text().eq_ignore_ascii_case("false")),
            responds_to_preflight: element.child_flag("GeneratePreflightResponse", true),
            ignores_unresolved: element.child_flag("IgnoreUnresolvedVariables", true),
            variables: VARIABLES
                .map(|name| compiler.output(&format!("cross_origin_resource_sharing.{name}"))),
        }
    }

    pub fn run(&self, step: &str, state: &mut FlowState) -> Result<(), FlowFault> {
        let Some(request) = state.message(VariableId::REQUEST) else {
            return Ok(());
        };
        let origin = header_text(request, ORIGIN);
        let requested_method = header_text(request, ACCESS_CONTROL_REQUEST_METHOD);
        let requested_headers = header_text(request, ACCESS_CONTROL_REQUEST_HEADERS);
        let is_preflight = request.verb == "OPTIONS";

        let mut response_headers = HeaderMap::new();
        if origin.is_empty() {
            // Even an empty set makes `add_headers` remove the permissions that a target grants.
            state.facts.cors = Some(Box::new(response_headers));
            return Ok(());
        }

        let origins = self.render_list(&self.origins, step, state)?;
        let methods = self.render_list(&self.methods, step, state)?;
        let headers = self.render_list(&self.headers, step, state)?;
        let exposed = self.render_list(&self.exposed, step, state)?;
        let max_age = self.render_list(&self.max_age, step, state)?;

        let allowed = allowed_origin(&origins, &origin);
        let specific_headers = if is_preflight {
            vec![
                (ACCESS_CONTROL_ALLOW_METHODS, methods.as_str()),
                (ACCESS_CONTROL_ALLOW_HEADERS, headers.as_str()),
                (ACCESS_CONTROL_MAX_AGE, max_age.as_str()),
            ]
        } else {
            vec![(ACCESS_CONTROL_EXPOSE_HEADERS, exposed.as_str())]
        };
        if let Some(allowed) = allowed {
            let credentials = if self.allows_credentials { "true" } else { "" };
            let common_headers = [
                (ACCESS_CONTROL_ALLOW_ORIGIN, allowed),
                (ACCESS_CONTROL_ALLOW_CREDENTIALS, credentials),
            ];
            let non_empty = common_headers
                .into_iter()
                .chain(specific_headers)
                .filter(|(_, text)| !text.is_empty());
            response_headers.extend(
                non_empty.filter_map(|(name, text)| Some((name, header_value(text).ok()?))),
            );
        }

        // In the order of `VARIABLES`.
        let values = [
            self.allows_credentials.to_string(),
            headers,
            methods,
            allowed.unwrap_or_default().to_owned(),
            origins,
            exposed,
            max_age,
            (is_preflight && allowed.is_some()).to_string(),
            requested_headers,
            requested_method,
            origin,
            if is_preflight { "PRE_FLIGHT" } else { "ACTUAL" }.to_owned(),
        ];
        for (variable, value) in self.variables.into_iter().zip(values) {
            state.set(variable, value);
        }

        if is_preflight && !self.responds_to_preflight {
            return Ok(());
        }
        state.facts.cors = Some(Box::new(response_headers));
        // A preflight request has no credentials, so it is answered here, before the steps that ask
        // for them. This applies only while the current message is still the request.
        if is_preflight && state.resolve(VariableId::MESSAGE) == VariableId::REQUEST {
            state.set_message(VariableId::RESPONSE, HttpMessage::response(StatusCode::OK));
            state.facts.shortcut = Some(FlowShortcut::ToResponse);
        }
        Ok(())
    }

    /// Renders a list on one line. The bundle may have a line for each entry.
    fn render_list(
        &self,
        template: &MessageTemplate,
        step: &str,
        state: &FlowState,
    ) -> Result<String, FlowFault> {
        match template.render(state, self.ignores_unresolved) {
            Ok(text) => Ok(text.split_whitespace().collect::<Vec<_>>().join(" ")),
            Err(error) => Err(FlowFault::for_step(
                "cors",
                "UnresolvedVariable",
                format!("CORS[{step}]: {error}"),
            )),
        }
    }
}

/// Returns a header as text, which is empty if the header is missing or not visible ASCII.
fn header_text(request: &HttpMessage, name: HeaderName) -> String {
    request
        .headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
        .to_owned()
}

/// Adds the policy's headers to the response. The target's own permissions are removed first, so
/// that it cannot allow an origin that the policy does not.
pub fn add_headers(headers: HeaderMap, response: &mut HttpMessage) {
    response.headers.remove(ACCESS_CONTROL_ALLOW_ORIGIN);
    response.headers.remove(ACCESS_CONTROL_ALLOW_CREDENTIALS);
    response.headers.extend(headers);
    response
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

/// Reports the errors that Apigee reports at deployment. The syntax of a text with variables is not
/// checked, because its value is known only during a request.
fn validate_settings(element: &XmlElement, compiler: &mut BundleCompiler<'_>) {
    let literal_text = |name: &str| element.child_text(name).filter(|text| !text.contains('{'));
    let is_method = |name: &str| Method::from_bytes(name.trim().as_bytes()).is_ok();
    let are_methods_valid = literal_text("AllowMethods")
        .is_none_or(|list| list.trim_end_matches(',').split(',').all(is_method));
    let is_max_age_valid =
        literal_text("MaxAge").is_none_or(|age| age.parse::<i64>().is_ok_and(|age| age >= -1));
    let is_short = |name: &str| {
        element
            .child_text(name)
            .is_none_or(|list| list.len() <= MAX_LIST_BYTES)
    };

    for (is_valid, code, text) in [
        (
            element.child_text("AllowOrigins").is_some(),
            "MissingAllowOrigins",
            "it needs AllowOrigins",
        ),
        (
            are_methods_valid,
            "InvalidHTTPMethods",
            "AllowMethods needs methods with commas between them",
        ),
        (
            is_max_age_valid,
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
                .error_with_code(code, format!("line {}: {text}", element.line));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestBundle, TestIngress, default_response};

    const TARGET: &str = "<HTTPTargetConnection><URL>http://stub/</URL></HTTPTargetConnection>";

    fn policy(origins: &str) -> String {
        format!(
            "<CORS name='C'><AllowOrigins>{origins}</AllowOrigins><AllowHeaders>x-a</AllowHeaders></CORS>"
        )
    }

    fn header(response: &HttpMessage, name: HeaderName) -> Option<&str> {
        response
            .headers
            .get(name)
            .map(|value| value.to_str().unwrap())
    }

    #[test]
    fn only_the_origins_of_the_policy_may_read_whatever_the_target_says() {
        let ingress = TestIngress::new(|_| {
            let mut response = default_response();
            response
                .headers
                .insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
            Ok(response)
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
            let proxy = TestBundle::new(&[&policy(origins)])
                .with_target(TARGET)
                .compile();
            let response = ingress.get(&proxy, "/p", &[("origin", origin)]);
            assert_eq!(
                header(&response, ACCESS_CONTROL_ALLOW_ORIGIN),
                allowed,
                "{origins} {origin}"
            );
            assert_eq!(header(&response, VARY), Some("Origin"));
        }
    }

    #[test]
    fn a_preflight_request_passes_no_check_and_reaches_no_target_and_a_fault_has_the_headers() {
        let proxy = TestBundle::new(&[&policy("*"), "<RaiseFault name='No'/>"])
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
        assert!(ingress.request_lines().is_empty());
        assert!(
            TestBundle::new(&[&policy("")])
                .try_compile()
                .1
                .to_string()
                .contains("MissingAllowOrigins")
        );
    }
}
