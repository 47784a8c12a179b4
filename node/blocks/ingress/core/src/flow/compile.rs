//! Compiles an Apigee bundle into a proxy, together with the shared flows that it calls. It
//! continues after a problem, so that it finds all of them.
//!
//! The variable `message` means the request or the response, depending on the flow in which a step
//! runs. So a policy or shared flow, which is compiled only once, remembers its `MessageUse`, and
//! that is added again wherever it is used.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::endpoint::ProxyEndpoint;
use super::hooks::HookSteps;
use super::steps::{FlowStep, SharedFlowCall, SharedFlowParameter, StepAction, step_elements};
use crate::bundle::misplaced::{correct_flows, correct_policy};
use crate::bundle::unfilled::check_placeholders;
use crate::bundle::unread::{check_elements, check_flags, refuse_steps};
use crate::bundle::{BundleFiles, BundleKind, ProblemList, XmlElement, document_stem};
use crate::compile::BundleCompiler;
use crate::environment::IngressEnvironment;
use crate::flow_hook::HookPoint;
use crate::policy::{CompiledPolicy, PolicyAction, TextOrRef};
use crate::target::connection::MonitoredServers;
use crate::variable::{MessageUse, VariableId, VariableNames};

/// The inputs from which a proxy is compiled.
#[derive(Clone, Copy)]
pub struct ProxySource<'a> {
    /// The variable `apiproxy.name`, and the first part of the keys of callout options.
    pub name: &'a str,
    /// The variable `apiproxy.revision`.
    pub revision: u32,
    /// The bundle itself.
    pub files: &'a Arc<BundleFiles>,
    /// All deployed shared flows, by name.
    pub shared_flows: &'a BTreeMap<String, Arc<BundleFiles>>,
    /// The environment settings. Target servers, properties and options are read from it once,
    /// while the proxy is compiled.
    pub environment: &'a IngressEnvironment,
    /// The environment in which the proxy is deployed: the variable `environment.name`.
    pub environment_name: &'a str,
}

/// A proxy that is ready to take requests. All requests share it, with its load balancers and
/// circuit breakers.
#[derive(Debug)]
pub struct CompiledProxy {
    /// The name of the proxy, from [`ProxySource::name`].
    pub name: String,
    /// The revision of the proxy, from [`ProxySource::revision`].
    pub revision: u32,
    /// The target of a route, as its settings name it. `None` for the proxy of a bundle.
    pub route_target: Option<String>,
    /// All variables that its steps use, and which bodies they read.
    pub names: Arc<VariableNames>,
    /// The proxy endpoints of the bundle.
    pub endpoints: Vec<ProxyEndpoint>,
    pub(super) hooks: HookSteps,
    /// Load balancers whose servers are probed.
    pub monitored: Vec<MonitoredServers>,
}

/// A policy of the bundle that is being compiled.
struct PolicyEntry {
    file: String,
    element: XmlElement,
    /// The action, and what it reads of `message`. `None`: no step has used it yet.
    action: Option<(Option<StepAction>, MessageUse)>,
}

/// Compiles flows. The policies are those of the proxy, or of the shared flow that is being
/// compiled.
pub(super) struct FlowCompiler<'a> {
    pub base: BundleCompiler<'a>,
    pub source: ProxySource<'a>,
    policies: HashMap<String, PolicyEntry>,
    compiled_shared_flows: HashMap<String, (Arc<[FlowStep]>, MessageUse)>,
    /// The shared flows that are being compiled, the outermost first.
    call_stack: Vec<String>,
    pub monitored: Vec<MonitoredServers>,
}

/// Compiles a proxy. Returns `None` if the bundle has errors, which are added to `problems`.
pub fn compile(source: ProxySource<'_>, problems: &mut ProblemList) -> Option<CompiledProxy> {
    let base = BundleCompiler {
        names: VariableNames::default(),
        problems,
        environment: source.environment,
        files: source.files.clone(),
        policy_name: String::new(),
        proxy_prefix: format!("{}/", source.name),
    };
    let mut compiler = FlowCompiler {
        base,
        source,
        policies: HashMap::new(),
        compiled_shared_flows: HashMap::new(),
        call_stack: Vec::new(),
        monitored: Vec::new(),
    };
    compiler.base.names.sources.has_unknown_steps = source.files.kind == BundleKind::SharedFlow;

    compiler.read_policies("");
    let endpoints = compiler.compile_endpoints();
    let hooks = compiler.compile_hooks();
    compiler.warn_of_unused();
    compiler.base.warn_of_unset();
    compiler.base.set_properties();

    let FlowCompiler {
        base: BundleCompiler {
            names, problems, ..
        },
        monitored,
        ..
    } = compiler;
    let names = Arc::new(names);
    let is_valid = problems.errors.is_empty();
    is_valid.then(|| CompiledProxy {
        name: source.name.to_owned(),
        revision: source.revision,
        route_target: None,
        names,
        endpoints,
        hooks,
        monitored,
    })
}

impl FlowCompiler<'_> {
    /// Parses the documents of a directory that have the expected `root` element, or all if that is
    /// `None`. Other documents are reported. `prefix` precedes their paths in problems.
    pub fn documents(
        &mut self,
        prefix: &str,
        directory: &str,
        root: Option<&str>,
    ) -> Vec<(String, XmlElement)> {
        let files = self.base.files.clone();
        let mut documents = Vec::new();
        for (path, content) in files.documents(directory) {
            let path = format!("{prefix}{path}");
            self.base.problems.enter_file(&path);
            match XmlElement::parse_bundle_file(content) {
                // A policy is checked when a step uses it.
                Ok(element) if root.is_none() => documents.push((path, element)),
                Ok(mut element) if root == Some(element.name.as_str()) => {
                    correct_flows(&mut element, self.base.problems);
                    check_elements(&element, self.base.problems);
                    check_flags(&element, self.base.problems);
                    documents.push((path, element));
                }
                Ok(element) => {
                    self.base
                        .problems
                        .warn(format!("<{}> is not expected here", element.name));
                    refuse_steps(&element, self.base.problems);
                }
                Err(error) => self.base.problems.error(error.to_string()),
            }
        }

        documents
    }

    fn read_policies(&mut self, prefix: &str) {
        self.policies.clear();
        for (file, mut element) in self.documents(prefix, "policies", None) {
            self.base.problems.enter_file(&file);
            correct_policy(&mut element, self.base.problems);

            let name = element.attribute("name").unwrap_or_default().to_owned();
            let is_name_char = |letter: char| letter.is_alphanumeric() || " -_.$%".contains(letter);
            if name.is_empty() || name.len() > 255 || !name.chars().all(is_name_char) {
                self.base
                    .problems
                    .error(format!("the policy needs a name, and {name:?} is none"));
            }

            let entry = PolicyEntry {
                file,
                element,
                action: None,
            };
            if let Some(other) = self.policies.insert(name.clone(), entry) {
                self.base
                    .problems
                    .error(format!("{} has a policy {name:?}, too", other.file));
            }
        }
    }

    /// Compiles the steps below an element, such as the `Request` of a flow.
    pub(crate) fn compile_steps(
        &mut self,
        file: &str,
        element: Option<&XmlElement>,
    ) -> Vec<FlowStep> {
        let mut steps = Vec::new();
        for step in element.into_iter().flat_map(step_elements) {
            self.base.problems.enter_file(file);
            let errors_before = self.base.problems.errors.len();
            let condition = self.base.condition(step);
            let name = step
                .child_text("Name")
                .unwrap_or_else(|| step.trimmed_text());
            if name.is_empty() {
                self.base.problems.error(format!(
                    "line {}: the <{}> names no policy",
                    step.line, step.name
                ));
                continue;
            }
            let Some(name) = self.resolve_policy_name(name, step.line) else {
                continue;
            };

            let has_valid_condition = self.base.problems.errors.len() == errors_before;
            // The policy is compiled in any case, so that its problems are reported too.
            if let Some(action) = self.compile_action(&name)
                && has_valid_condition
            {
                steps.push(FlowStep { condition, action });
            }
        }
        steps
    }

    /// Resolves the policy that a step refers to. Apigee's own samples also name policies by
    /// their files.
    fn resolve_policy_name(&mut self, reference: &str, line: usize) -> Option<String> {
        if self.policies.contains_key(reference) {
            return Some(reference.to_owned());
        }

        let stem = format!("policies/{}", document_stem(reference).unwrap_or(reference));
        let found = self
            .policies
            .iter()
            .filter(|(_, entry)| {
                document_stem(&entry.file).is_some_and(|file| file.ends_with(&stem))
            })
            .map(|(name, _)| name)
            .min();

        match found {
            Some(name) => self.base.problems.warn(format!(
                "line {line}: {reference:?} is the file of the policy {name:?}"
            )),
            None => self
                .base
                .problems
                .error(format!("line {line}: there is no policy {reference:?}")),
        }
        found.cloned()
    }

    /// Compiles the policy `name` on first use, and returns its action.
    fn compile_action(&mut self, name: &str) -> Option<StepAction> {
        let entry = self.policies.get(name)?;
        if let Some((action, used)) = &entry.action {
            self.base.names.message_use.include(*used);
            return action.clone();
        }

        let file = entry.file.clone();
        let element = entry.element.clone();
        self.base.problems.enter_file(&file);
        name.clone_into(&mut self.base.policy_name);
        if element.attribute_flag("enabled", true) {
            check_flags(&element, self.base.problems);
            check_placeholders(&element, self.base.problems);
            for rules in element.children_named("FaultRules") {
                refuse_steps(rules, self.base.problems);
            }
        }

        let used_before = std::mem::take(&mut self.base.names.message_use);
        let action = match &*element.name {
            "FlowCallout" => self
                .compile_flow_callout(&element)
                .map(|call| StepAction::SharedFlow(Arc::new(call))),
            _ => CompiledPolicy::parse(&element, &mut self.base)
                .map(|policy| StepAction::Policy(Arc::new(policy))),
        };
        if let Some(StepAction::Policy(policy)) = &action
            && let PolicyAction::ServiceCallout(callout) = &policy.action
        {
            self.monitored.extend(callout.monitored());
        }

        let used = self.base.names.message_use;
        self.base.names.message_use.include(used_before);
        if let Some(entry) = self.policies.get_mut(name) {
            entry.action = Some((action.clone(), used));
        }
        action
    }

    fn compile_flow_callout(&mut self, element: &XmlElement) -> Option<SharedFlowCall> {
        let Some(bundle) = element.child_text("SharedFlowBundle").map(str::to_owned) else {
            self.base
                .problems
                .error("a FlowCallout needs a SharedFlowBundle");
            return None;
        };

        let name = self.base.policy_name.clone();
        let mut parameters = Vec::new();
        for parameter in element
            .child("Parameters")
            .into_iter()
            .flat_map(|list| list.children_named("Parameter"))
        {
            let variable = self
                .base
                .output(parameter.attribute("name").unwrap_or_default());
            let value = match (parameter.attribute("value"), parameter.attribute("ref")) {
                (None, None) => {
                    SharedFlowParameter::Template(self.base.template(parameter.trimmed_text()))
                }
                (value, _) => {
                    let text = value.unwrap_or_default().to_owned();
                    let value_element = XmlElement {
                        text,
                        ..parameter.clone()
                    };
                    SharedFlowParameter::Given(TextOrRef::parse(&value_element, &mut self.base))
                }
            };
            parameters.push((variable, value));
        }

        let failed = self.base.policy_variable("flowcallout", "failed");
        let steps = self.compile_shared_flow(&bundle);
        Some(SharedFlowCall {
            name,
            is_enabled: element.attribute_flag("enabled", true),
            continues_on_error: element.attribute_flag("continueOnError", false),
            parameters,
            steps,
            failed,
        })
    }

    fn compile_hooks(&mut self) -> HookSteps {
        let mut hooks = HookSteps::default();
        for (point, hook) in self
            .source
            .environment
            .hooks_in(self.source.environment_name)
        {
            self.base.problems.enter_file(point.name());
            let call = SharedFlowCall {
                name: point.name().to_owned(),
                is_enabled: true,
                continues_on_error: hook.continue_on_error,
                parameters: Vec::new(),
                steps: self.compile_shared_flow(&hook.shared_flow),
                failed: self
                    .base
                    .variable(&format!("flowcallout.{}.failed", point.name())),
            };
            self.base.names.end_flow(match point {
                HookPoint::PreProxy | HookPoint::PreTarget => VariableId::REQUEST,
                HookPoint::PostTarget | HookPoint::PostProxy => VariableId::RESPONSE,
            });

            // A hook without its shared flow fails every request. It runs first, so that this
            // happens before the target acts.
            let point = if call.steps.is_none() {
                HookPoint::PreProxy
            } else {
                point
            };
            hooks.add(
                point,
                FlowStep {
                    condition: None,
                    action: StepAction::SharedFlow(Arc::new(call)),
                },
            );
        }
        hooks
    }

    /// Compiles a shared flow on first use. Returns `None` if it is not deployed, or calls itself.
    fn compile_shared_flow(&mut self, bundle: &str) -> Option<Arc<[FlowStep]>> {
        if let Some((steps, used)) = self.compiled_shared_flows.get(bundle) {
            self.base.names.message_use.include(*used);
            return Some(steps.clone());
        }
        if self.call_stack.iter().any(|call| call == bundle) {
            self.base
                .problems
                .error(format!("the shared flow {bundle} calls itself"));
            return None;
        }
        let Some(files) = self.source.shared_flows.get(bundle) else {
            self.base.problems.warn(format!(
                "no shared flow {bundle} is deployed, so the step will fail"
            ));
            self.base.names.sources.has_unknown_steps = true;
            return None;
        };

        self.call_stack.push(bundle.to_owned());
        let used_before = std::mem::take(&mut self.base.names.message_use);
        // The shared flow has policies and resources of its own.
        let outer_files = std::mem::replace(&mut self.base.files, files.clone());
        let outer_policies = std::mem::take(&mut self.policies);

        let prefix = format!("{bundle}: ");
        self.read_policies(&prefix);
        let flows = self.documents(&prefix, "sharedflows", Some("SharedFlow"));
        let entry = flows
            .iter()
            .find(|(_, flow)| flow.attribute("name") == Some("default"))
            .or(flows.first());
        let steps: Arc<[FlowStep]> = match entry {
            Some((file, flow)) => {
                for (other, unused) in flows.iter().filter(|(other, _)| other != file) {
                    self.base.problems.enter_file(other);
                    refuse_steps(unused, self.base.problems);
                }
                self.compile_steps(file, Some(flow)).into()
            }
            None => {
                self.base
                    .problems
                    .enter_file(&format!("{prefix}sharedflows"));
                self.base
                    .problems
                    .error("this folder has no XML file with a <SharedFlow>");
                Arc::default()
            }
        };

        self.base.set_properties();
        self.base.files = outer_files;
        self.policies = outer_policies;
        self.call_stack.pop();
        let used = self.base.names.message_use;
        self.base.names.message_use.include(used_before);
        self.compiled_shared_flows
            .insert(bundle.to_owned(), (steps.clone(), used));
        Some(steps)
    }

    fn warn_of_unused(&mut self) {
        let mut unused: Vec<_> = self
            .policies
            .values()
            .filter(|entry| entry.action.is_none())
            .collect();
        unused.sort_by(|left, right| left.file.cmp(&right.file));

        for PolicyEntry { file, element, .. } in unused {
            self.base.problems.enter_file(file);
            self.base.problems.warn("no step uses this policy");
            if element.name != "FlowCallout" {
                CompiledPolicy::warn_of_errors(element, &mut self.base);
            }
        }
    }
}
