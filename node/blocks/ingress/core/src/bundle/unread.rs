//! Finds the parts of an XML file in an Apigee bundle that the compiler does not read, or cannot
//! understand.
//!
//! Real bundles have many elements without a meaning, so such an element is only a warning. It is
//! an error if the proxy would check less without it: it has a step, it may be a condition, or it
//! is a different spelling or a second copy of an element that is read. The tables below follow
//! `flow/compile_endpoint.rs` and `target/connection.rs`.

use super::problems::ProblemList;
use super::unfilled;
use super::xml::{XmlElement, parse_bool};

/// Elements that editors generate in many places, without content.
const EDITOR_BOILERPLATE: &str = "FaultRules Properties Request";
/// Attributes that are `true` or `false`.
const FLAG_ATTRIBUTES: &str = "enabled continueOnError createNew clearPayload ignoreCase \
     override includeComment includeElement includeProcessingInstruction includeText";
/// Elements that are `true` or `false`. Those of `SSLInfo` may have variables, and are checked
/// where they are read.
const FLAG_ELEMENTS: &str = "AllowCredentials ExcludeErrorResponse GeneratePreflightResponse \
                             UseAcceptHeader UseResponseCacheHeaders AlwaysEnforce CountOnly \
                             Distributed EnforceOnly IgnoreUnresolvedVariables IsEnabled Cascade \
                             ExternalAuthorization IgnoreAccessTokenStatus ReuseRefreshToken \
                             RFCCompliantRequestResponse StoreToken IsFallback IsSSL \
                             PurgeChildEntries RetryEnabled ShortFaultReason UseEffectiveCount \
                             FailOnEmptyXml";

/// The children of an element that the compiler reads, as space-separated lists of names.
pub(super) struct ChildSchema {
    /// The names of which only the first child is read.
    once: &'static str,
    /// The names of which all children are read.
    many: &'static str,
    /// Whether any other child that has content is an error, because it may be a condition or a
    /// check with a wrong name.
    is_closed: bool,
}

impl ChildSchema {
    /// Returns the schema of `element`, or `None` if it has no steps and this module does not know
    /// its children.
    pub fn for_element(element: &XmlElement) -> Option<Self> {
        const STEPS: &str = "Step Policy";
        const OPEN: bool = false;
        const CLOSED: bool = true;

        let (once, many, is_closed) = match &*element.name {
            "ProxyEndpoint" => (
                "PreFlow Flows PostFlow PostClientFlow FaultRules DefaultFaultRule \
                 HTTPProxyConnection",
                "RouteRule",
                OPEN,
            ),
            // In a route, it is only the name of a target.
            "TargetEndpoint" if element.children.is_empty() => return None,
            "TargetEndpoint" => (
                "PreFlow Flows PostFlow FaultRules DefaultFaultRule HTTPTargetConnection \
                 LocalTargetConnection",
                "",
                OPEN,
            ),
            "PreFlow" | "PostFlow" => ("Request Response", "", OPEN),
            "PostClientFlow" if element.child("Response").is_some() => ("Response", "", OPEN),
            "PostClientFlow" => ("", STEPS, OPEN),
            "Flows" => ("", "Flow", OPEN),
            "FaultRules" => ("", "FaultRule", OPEN),
            "Flow" => ("Condition Request Response", "", CLOSED),
            "Request" | "Response" | "SharedFlow" => ("", STEPS, CLOSED),
            "FaultRule" | "DefaultFaultRule" => ("Condition AlwaysEnforce", STEPS, CLOSED),
            "Step" | "Policy" => ("Name Condition", "", CLOSED),
            "Condition" => ("", "", CLOSED),
            "RouteRule"
                if element.child("URL").is_some()
                    && element.child_text("TargetEndpoint").is_none() =>
            {
                (
                    "Condition URL LoadBalancer Path SSLInfo Properties HealthMonitor \
                     Authentication",
                    "",
                    CLOSED,
                )
            }
            "RouteRule" => ("Condition TargetEndpoint IntegrationEndpoint", "", CLOSED),
            "HTTPProxyConnection" => ("BasePath Properties", "VirtualHost VirtualHosts", OPEN),
            "HTTPTargetConnection" => (
                "URL LoadBalancer Path SSLInfo Properties HealthMonitor Authentication",
                "",
                OPEN,
            ),
            "SSLInfo" => (
                "Enabled Enforce ClientAuthEnabled KeyStore KeyAlias TrustStore CommonName \
                 IgnoreValidationErrors Ciphers Protocols CRLStore",
                "",
                CLOSED,
            ),
            _ => return None,
        };

        Some(Self {
            once,
            many,
            is_closed,
        })
    }

    /// Returns the compiler's spelling of a child name, ignoring case, or `None` if it reads no
    /// such child.
    pub fn canonical_name(&self, name: &str) -> Option<&'static str> {
        self.once
            .split_whitespace()
            .chain(self.many.split_whitespace())
            .find(|known| known.eq_ignore_ascii_case(name))
    }
}

/// Reports the parts of an endpoint, a shared flow or a connection that the compiler does not read.
pub(crate) fn check_elements(element: &XmlElement, problems: &mut ProblemList) {
    unfilled::check_text(element, problems);
    let Some(schema) = ChildSchema::for_element(element) else {
        return refuse_steps(element, problems);
    };

    let text_is_policy_name =
        matches!(&*element.name, "Step" | "Policy") && element.child_text("Name").is_none();
    if !text_is_policy_name && element.name != "Condition" {
        unfilled::check_container(element, problems);
    }
    if element
        .attributes
        .iter()
        .any(|(name, _)| name.eq_ignore_ascii_case("condition"))
    {
        let XmlElement { line, name, .. } = element;
        problems.error(format!(
            "line {line}: the condition of <{name}> must be an element <Condition>"
        ));
    }

    for child in &element.children {
        let XmlElement { line, name, .. } = child;
        let is_first = || {
            element
                .child(name)
                .is_some_and(|first| std::ptr::eq(first, child))
        };
        if list_contains(schema.many, name) || (list_contains(schema.once, name) && is_first()) {
            check_elements(child, problems);
            continue;
        }

        let qualifier = if list_contains(schema.once, name) {
            "a second "
        } else {
            ""
        };
        let text = format!(
            "line {line}: {qualifier}<{name}> has no effect in <{}>",
            element.name
        );
        let may_matter = schema.is_closed || schema.canonical_name(name).is_some();
        match first_step(child) {
            Some(step) => problems.error(format!(
                "{text}, so the step in line {} would never run",
                step.line
            )),
            None if list_contains(EDITOR_BOILERPLATE, name) && !child.has_text() => {}
            None if name == "Description" || name == "DisplayName" => {}
            // Real bundles have a second `Properties`, so that is only a warning.
            None if may_matter && name != "Properties" && child.has_text() => problems.error(text),
            None => problems.warn(text),
        }
    }
}

/// Reports the properties of an element that reads none.
pub(crate) fn warn_of_properties(element: &XmlElement, problems: &mut ProblemList) {
    for property in element
        .children_named("Properties")
        .flat_map(|properties| &properties.children)
        .filter(|child| child.has_text())
    {
        let name = property.attribute("name").unwrap_or_default();
        problems.warn(format!(
            "line {}: the property {name} has no effect in <{}>",
            property.line, element.name
        ));
    }
}

/// Reports a step in an element whose steps never run.
pub(crate) fn refuse_steps(element: &XmlElement, problems: &mut ProblemList) {
    if let Some(step) = first_step(element) {
        let XmlElement { line, name, .. } = element;
        problems.error(format!(
            "line {line}: the step in line {} would never run in this <{name}>",
            step.line
        ));
    }
}

/// Reports switches that are neither `true` nor `false`, in the element and below it.
pub(crate) fn check_flags(element: &XmlElement, problems: &mut ProblemList) {
    let attributes = element
        .attributes
        .iter()
        .filter(|(name, _)| list_contains(FLAG_ATTRIBUTES, name));
    let element_flag = list_contains(FLAG_ELEMENTS, &element.name)
        .then_some((&element.name, element.trimmed_text()));
    for (name, value) in attributes
        .map(|(name, value)| (name, value.trim()))
        .chain(element_flag)
    {
        if !value.is_empty() && parse_bool(value).is_none() {
            problems.error(format!(
                "line {}: {name} must be true or false, not {value:?}",
                element.line
            ));
        }
    }

    for child in &element.children {
        check_flags(child, problems);
    }
}

fn list_contains(list: &str, name: &str) -> bool {
    list.split_whitespace().any(|known| known == name)
}

pub(super) fn is_step(element: &XmlElement) -> bool {
    element.name.eq_ignore_ascii_case("Step") || element.name.eq_ignore_ascii_case("Policy")
}

/// Finds the element itself or its first descendant that is a step, in any spelling.
pub(super) fn first_step(element: &XmlElement) -> Option<&XmlElement> {
    if is_step(element) {
        return Some(element);
    }
    element.children.iter().find_map(first_step)
}
