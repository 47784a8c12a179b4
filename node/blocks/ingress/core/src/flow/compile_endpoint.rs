//! Compiles the XML of an Apigee bundle's endpoints: proxy endpoints, where requests enter, and
//! target endpoints, which call a server.
//!
//! After each flow, `end_flow` tells the compiler whether the variable `message` meant the request,
//! the response or the error there. That decides which bodies the node must buffer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::compile::FlowCompiler;
use super::endpoint::{
    BasePath, EndpointFlows, ProxyEndpoint, RouteDestination, RouteRule, TargetEndpoint,
};
use super::faults::{FaultRule, FaultRules};
use super::segment::{ConditionalFlow, FlowSegment};
use super::steps::step_elements;
use crate::bundle::XmlElement;
use crate::route_tokens::TokenSources;
use crate::target::connection::parse_limit;
use crate::target::{HttpConnection, TargetConnection};
use crate::variable::VariableId;
use crate::variable::context::ProxyIdentity;

/// The maximum timeout of a whole request.
const MAX_TIMEOUT_MILLIS: u64 = 300_000;

/// Targets that routes can name. `None`: the target has errors.
type KnownTargets = BTreeMap<String, Option<Arc<TargetEndpoint>>>;

impl FlowCompiler<'_> {
    /// Compiles the target endpoints, and then the proxy endpoints that route to them.
    pub fn compile_endpoints(&mut self) -> Vec<ProxyEndpoint> {
        let mut targets = KnownTargets::new();
        for (file, element) in self.documents("", "targets", Some("TargetEndpoint")) {
            let name = element.attribute("name").unwrap_or("default").to_owned();
            let target = self.compile_target(&file, &name, &element).map(Arc::new);
            if targets.insert(name.clone(), target).is_some() {
                self.base.problems.enter_file(&file);
                let text = format!(
                    "line {}: another <TargetEndpoint> has the name {name:?}, too",
                    element.line
                );
                self.base.problems.error(text);
            }
        }

        let documents = self.documents("", "proxies", Some("ProxyEndpoint"));
        if documents.is_empty() {
            self.base.problems.enter_file("proxies");
            self.base.problems.error("the bundle has no proxy endpoint");
        }
        documents
            .iter()
            .filter_map(|(file, element)| self.compile_proxy_endpoint(file, element, &targets))
            .collect()
    }

    fn compile_proxy_endpoint(
        &mut self,
        file: &str,
        element: &XmlElement,
        targets: &KnownTargets,
    ) -> Option<ProxyEndpoint> {
        let is_proxy = true;
        let flows = self.compile_flows(file, element, is_proxy);
        let post_client_flow = element
            .child("PostClientFlow")
            .map(|flow| flow.child("Response").unwrap_or(flow));
        let post_client = self.compile_steps(file, post_client_flow);
        self.base.names.end_flow(VariableId::RESPONSE);
        let routes = element
            .children_named("RouteRule")
            .filter_map(|route| self.compile_route(file, route, targets))
            .collect();
        self.base.names.end_flow(VariableId::REQUEST);

        self.base.problems.enter_file(file);
        let connection = element.child("HTTPProxyConnection");
        let path = connection.and_then(|connection| connection.child_text("BasePath"));
        if path.is_none() {
            self.base.problems.warn(
                "the endpoint has no BasePath, so it gets every path that no other proxy has",
            );
        }
        let path = path.unwrap_or("/").to_owned();
        let base_path = match BasePath::parse(&path) {
            Ok(parsed) => parsed,
            Err(reason) => {
                self.base
                    .problems
                    .error(format!("the base path {path:?} is not valid: {reason}"));
                return None;
            }
        };
        let (timeout_millis, request_bytes) = self.read_connection_properties(connection);

        let identity = ProxyIdentity {
            organization: self.source.environment.organization.clone(),
            environment: self.source.environment_name.to_owned(),
            proxy: self.source.name.to_owned(),
            revision: self.source.revision,
            endpoint: element.attribute("name").unwrap_or("default").to_owned(),
            base_path: path,
        };
        Some(ProxyEndpoint {
            identity: Arc::new(identity),
            host: None,
            base_path,
            flows,
            post_client,
            routes,
            timeout: timeout_millis
                .map(|millis: u64| Duration::from_millis(millis.min(MAX_TIMEOUT_MILLIS))),
            request_bytes,
            needs_tls: connection.is_some_and(needs_tls),
            compresses: false,
            token_sources: TokenSources::default(),
            redirects: None,
        })
    }

    /// Reads the timeout in milliseconds and the body limit in bytes from the properties of an
    /// `HTTPProxyConnection`.
    fn read_connection_properties(
        &mut self,
        connection: Option<&XmlElement>,
    ) -> (Option<u64>, Option<u64>) {
        let mut timeout: Option<u64> = None;
        let mut request_bytes = None;

        let properties = connection.and_then(|connection| connection.child("Properties"));
        for property in properties.into_iter().flat_map(|list| &list.children) {
            let (name, value) = (
                property.attribute("name").unwrap_or_default(),
                property.trimmed_text(),
            );
            let has_effect = match name {
                "api.timeout" => {
                    timeout = value.parse().ok().filter(|time| *time > 0);
                    timeout.is_some()
                }
                "request.payload.parse.limit" => {
                    request_bytes = parse_limit(value);
                    if request_bytes.is_none() {
                        let text = format!(
                            "line {}: the property {name} cannot be {value:?}",
                            property.line
                        );
                        self.base.problems.error(text);
                    }
                    true
                }
                _ => false,
            };
            if !has_effect {
                self.base.problems.warn(format!(
                    "line {}: the property {name} has no effect",
                    property.line
                ));
            }
        }

        (timeout, request_bytes)
    }

    fn compile_target(
        &mut self,
        file: &str,
        name: &str,
        element: &XmlElement,
    ) -> Option<TargetEndpoint> {
        let is_proxy = false;
        let flows = self.compile_flows(file, element, is_proxy);
        self.base.problems.enter_file(file);
        format!("TargetEndpoint {name}").clone_into(&mut self.base.policy_name);
        let connection = TargetConnection::parse(element, &mut self.base);
        self.base.names.end_flow(VariableId::REQUEST);

        let connection = connection?;
        self.monitored.extend(connection.monitored());
        Some(TargetEndpoint {
            name: name.to_owned(),
            flows,
            connection,
            concurrency_cap: None,
        })
    }

    fn compile_route(
        &mut self,
        file: &str,
        element: &XmlElement,
        targets: &KnownTargets,
    ) -> Option<RouteRule> {
        self.base.problems.enter_file(file);
        let errors_before = self.base.problems.errors.len();
        let condition = self.base.condition(element);
        let name = element.attribute("name").unwrap_or_default().to_owned();

        let target = if let Some(target) = element.child_text("TargetEndpoint") {
            match targets.get(target) {
                Some(endpoint) => RouteDestination::Endpoint(endpoint.clone()?),
                None => {
                    self.base.problems.error(format!(
                        "line {}: there is no target {target:?}",
                        element.line
                    ));
                    return None;
                }
            }
        } else if element.child("URL").is_some() {
            format!("RouteRule {name}").clone_into(&mut self.base.policy_name);
            let connection =
                TargetConnection::Http(Box::new(HttpConnection::parse(element, &mut self.base)?));
            self.monitored.extend(connection.monitored());
            let target = TargetEndpoint {
                name: name.clone(),
                flows: EndpointFlows::default(),
                connection,
                concurrency_cap: None,
            };
            RouteDestination::Endpoint(Arc::new(target))
        } else if element.child("IntegrationEndpoint").is_some() {
            self.base.problems.error(format!(
                "line {}: there are no integration endpoints here",
                element.line
            ));
            return None;
        } else {
            RouteDestination::None {
                echoes: self.base.environment.choices.null_route_echoes,
            }
        };

        // A route whose condition cannot be read must not take all requests.
        (self.base.problems.errors.len() == errors_before).then_some(RouteRule {
            name,
            condition,
            target,
        })
    }

    fn compile_flows(&mut self, file: &str, element: &XmlElement, is_proxy: bool) -> EndpointFlows {
        EndpointFlows {
            request: self.compile_segment(file, element, "Request", VariableId::REQUEST),
            response: self.compile_segment(file, element, "Response", VariableId::RESPONSE),
            faults: self.compile_fault_rules(file, element, is_proxy),
        }
    }

    /// Compiles the flows of one direction. `message` is what the variable `message` refers to in
    /// that direction.
    fn compile_segment(
        &mut self,
        file: &str,
        element: &XmlElement,
        direction: &str,
        message: VariableId,
    ) -> FlowSegment {
        let mut compile_flow = |name: &str| {
            let steps = element.child(name).and_then(|flow| flow.child(direction));
            self.compile_steps(file, steps)
        };
        let pre = compile_flow("PreFlow");
        let post = compile_flow("PostFlow");

        let mut flows = Vec::new();
        let elements: Vec<&XmlElement> = element
            .child("Flows")
            .into_iter()
            .flat_map(|flows| flows.children_named("Flow"))
            .collect();
        for (index, flow) in elements.iter().enumerate() {
            self.base.problems.enter_file(file);
            let condition = self.base.condition(flow);
            if condition.is_none() && index + 1 < elements.len() {
                let name = flow.attribute("name").unwrap_or_default();
                self.base.problems.warn(format!(
                    "line {}: the flows behind {name:?} never run",
                    flow.line
                ));
            }
            let steps = self.compile_steps(file, flow.child(direction));
            flows.push(ConditionalFlow {
                name: flow.attribute("name").unwrap_or_default().to_owned(),
                description: flow
                    .child_text("Description")
                    .unwrap_or_default()
                    .to_owned(),
                condition,
                steps,
                written_steps: written_steps(flow),
            });
        }

        self.base.names.end_flow(message);
        FlowSegment { pre, flows, post }
    }

    fn compile_fault_rules(
        &mut self,
        file: &str,
        element: &XmlElement,
        is_proxy: bool,
    ) -> FaultRules {
        let elements = element
            .child("FaultRules")
            .into_iter()
            .flat_map(|rules| rules.children_named("FaultRule"));
        let mut rules: Vec<FaultRule> = elements
            .map(|rule| self.compile_fault_rule(file, rule))
            .collect();
        if is_proxy {
            // A proxy endpoint tries the last rule of the file first.
            rules.reverse();
        }

        let default = element.child("DefaultFaultRule");
        FaultRules {
            rules,
            default: default.map(|rule| self.compile_fault_rule(file, rule)),
            always_runs_default: default
                .is_some_and(|rule| rule.child_flag("AlwaysEnforce", false)),
            is_plain: false,
        }
    }

    fn compile_fault_rule(&mut self, file: &str, element: &XmlElement) -> FaultRule {
        self.base.problems.enter_file(file);
        let condition = self.base.condition(element);
        let steps = self.compile_steps(file, Some(element));
        self.base.names.end_flow(VariableId::ERROR);
        FaultRule { condition, steps }
    }
}

/// Collects the direction, policy name and condition of each step. See
/// [`ConditionalFlow::written_steps`].
fn written_steps(flow: &XmlElement) -> BTreeSet<[String; 3]> {
    let mut written = BTreeSet::new();
    for direction in ["Request", "Response"] {
        for step in flow.child(direction).into_iter().flat_map(step_elements) {
            let name = step.child_text("Name").unwrap_or(step.trimmed_text());
            written.insert(
                [
                    direction,
                    name,
                    step.child_text("Condition").unwrap_or_default(),
                ]
                .map(str::to_owned),
            );
        }
    }
    written
}

/// Whether the virtual hosts of a connection require TLS.
///
/// Apigee's virtual host `default` speaks plain HTTP, and `secure` TLS. Any other one may have been
/// secure as well, so only `default` allows plain HTTP.
fn needs_tls(connection: &XmlElement) -> bool {
    let listed = connection
        .children_named("VirtualHosts")
        .flat_map(|list| list.children_named("VirtualHost"));
    let hosts: Vec<&str> = connection
        .children_named("VirtualHost")
        .chain(listed)
        .map(XmlElement::trimmed_text)
        .filter(|name| !name.is_empty())
        .collect();
    !hosts.is_empty() && !hosts.contains(&"default")
}
