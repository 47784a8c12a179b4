//! `Javascript`: runs scripts of a proxy bundle on the variables of the flow.
//!
//! The node runs a script on another thread. The flow lends its variables to that thread, and takes
//! them back when the script has ended. `host` is what the script can call. At deployment, a survey
//! of the source text tells the compiler which variables, bodies and hosts the scripts may use.

mod host;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use callboard_ingress_script::{
    ScriptEngine, ScriptFailure, ScriptFile, ScriptProgram, ScriptSurvey,
};
use http::StatusCode;
use parking_lot::Mutex;

use self::host::FlowHost;
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::outside::Outside;
use crate::outside::scripts::{ScriptRunner, ScriptStep};
use crate::target::TargetUrl;
use crate::variable::context::FlowFacts;
use crate::variable::names::FLOW_MANAGED_VARIABLES;
use crate::variable::{FlowState, VariableId};

/// The time limit of a policy whose `timeLimit` is missing or 0.
const DEFAULT_TIME_LIMIT: Duration = Duration::from_secs(30);
const MAX_TIME_LIMIT: Duration = Duration::from_secs(300);
/// The maximum number of string literals in a policy's scripts that are declared in advance as
/// possible variable names or URLs. Further variables are looked up by name at run time.
const MAX_DECLARED_LITERALS: usize = 1_000;

/// A compiled `Javascript` policy.
#[derive(Debug, Clone)]
pub struct JavascriptPolicy {
    program: Arc<ScriptProgram>,
    time_limit: Duration,
}

impl JavascriptPolicy {
    /// Parses the policy and its scripts. Reports a problem and returns `None` if it is invalid.
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let mut survey = ScriptSurvey::default();
        let mut files = Vec::new();
        for url in element
            .children_named("IncludeURL")
            .map(XmlElement::trimmed_text)
            .filter(|url| !url.is_empty())
        {
            files.push(load_script(url, &mut survey, compiler));
        }

        let source = element.child("Source").filter(|source| source.has_text());
        files.push(match (element.child_text("ResourceURL"), source) {
            (Some(url), _) => load_script(url, &mut survey, compiler),
            (None, Some(source)) => parse_script(
                &format!("{}.js", compiler.policy_name),
                &source.text,
                &mut survey,
                compiler,
            ),
            (None, None) => {
                compiler.problems.error_with_code(
                    "InvalidResourceUrlFormat",
                    "the policy needs a ResourceURL or a Source",
                );
                None
            }
        });

        if element.child("SSLInfo").is_some_and(has_custom_tls) {
            compiler.problems.error(
                "the <SSLInfo> of a script can only turn on TLS; use a ServiceCallout for more",
            );
        }

        let property_elements = element
            .children_named("Properties")
            .flat_map(|list| list.children_named("Property"));
        let properties: Vec<(String, String)> = property_elements
            .filter_map(|property| {
                Some((
                    property.attribute("name")?.to_owned(),
                    property.trimmed_text().to_owned(),
                ))
            })
            .collect();
        // A script may use the value of a property as a variable name or as a URL.
        survey
            .literals
            .extend(properties.iter().map(|(_, value)| value.clone()));
        survey
            .addresses
            .extend(properties.iter().map(|(_, value)| value.clone()));
        declare_script_usage(&survey, compiler);

        let time_limit = parse_time_limit(element, compiler)?;
        let program = Arc::new(ScriptProgram {
            files: files.into_iter().collect::<Option<Vec<_>>>()?,
            properties,
        });
        Some(Self {
            program,
            time_limit,
        })
    }

    /// Runs the scripts within the policy's time limit and the request's deadline.
    pub async fn run(
        &self,
        step: &str,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        let remaining_ms = state
            .facts
            .deadline
            .map(|deadline| deadline.saturating_sub(state.clock.now()).max(0) as u64);
        let time_limit = remaining_ms.map_or(self.time_limit, |remaining_ms| {
            self.time_limit.min(Duration::from_millis(remaining_ms))
        });

        let is_traced = false;
        // The script runs on another thread, so a placeholder stands in for the state meanwhile.
        let placeholder = FlowState::new(
            state.shared_names(),
            FlowFacts::default(),
            state.clock.clone(),
            state.budget.clone(),
            is_traced,
        );
        let shared_state = Arc::new(Mutex::new(std::mem::replace(state, placeholder)));

        let program = self.program.clone();
        let variables = shared_state.clone();
        let work = Box::new(
            move |engine: &mut dyn ScriptEngine, runner: Rc<dyn ScriptRunner>| {
                engine.run(&program, Rc::new(FlowHost::new(variables, runner)))
            },
        );
        let result = outside.run_script(ScriptStep { time_limit, work }).await;
        std::mem::swap(state, &mut *shared_state.lock());

        result.map_err(|failure| {
            let text = format!("Execution of {step} failed with error: {failure}");
            let mut fault = FlowFault::for_step("javascript", "ScriptExecutionFailed", text);
            if matches!(failure, ScriptFailure::Busy | ScriptFailure::NoMemory) {
                fault.status = StatusCode::SERVICE_UNAVAILABLE;
            }
            fault
        })
    }
}

/// Loads the script at `jsc://name`. Reports a problem and returns `None` if it is missing or
/// invalid.
fn load_script(
    url: &str,
    survey: &mut ScriptSurvey,
    compiler: &mut BundleCompiler<'_>,
) -> Option<ScriptFile> {
    let Some(name) = url.strip_prefix("jsc://").filter(|name| !name.is_empty()) else {
        let code = if url.contains("://") {
            "WrongResourceType"
        } else {
            "InvalidResourceUrlFormat"
        };
        compiler
            .problems
            .error_with_code(code, format!("{url} must have the form jsc://FILE"));
        return None;
    };

    let Some(bytes) = compiler
        .files
        .files
        .get(&format!("resources/jsc/{name}"))
        .cloned()
    else {
        compiler.problems.error_with_code(
            "InvalidResourceUrlReference",
            format!("the bundle has no file resources/jsc/{name}"),
        );
        return None;
    };

    let text = compiler.resource_text(name, &bytes)?;
    parse_script(name, &text, survey, compiler)
}

fn parse_script(
    name: &str,
    text: &str,
    survey: &mut ScriptSurvey,
    compiler: &mut BundleCompiler<'_>,
) -> Option<ScriptFile> {
    ScriptFile::new(name, text, survey)
        .map_err(|error| compiler.problems.error(error.to_string()))
        .ok()
}

/// Returns whether the settings require more than verifying the server's certificate against the
/// default authorities.
fn has_custom_tls(settings: &XmlElement) -> bool {
    let is_default = |child: &XmlElement| {
        ["Enabled", "Enforce"].contains(&child.name.as_str())
            || child.trimmed_text().eq_ignore_ascii_case("false")
    };
    settings
        .children
        .iter()
        .any(|child| child.has_text() && !is_default(child))
}

/// Parses `timeLimit`, which older bundles call `timeout`.
///
/// Reports a problem and returns `None` if it is invalid.
fn parse_time_limit(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Duration> {
    let text = ["timeLimit", "timelimit", "timeout"]
        .into_iter()
        .find_map(|name| element.attribute(name));
    match text
        .filter(|text| !text.is_empty())
        .map_or(Ok(0), str::parse::<u64>)
    {
        Ok(0) => Some(DEFAULT_TIME_LIMIT),
        Ok(milliseconds) => Some(Duration::from_millis(milliseconds).min(MAX_TIME_LIMIT)),
        Err(_) => {
            compiler.problems.error(format!(
                "line {}: timeLimit must be a number of milliseconds",
                element.line
            ));
            None
        }
    }
}

/// Declares to the compiler which variables, bodies and hosts the scripts may use.
fn declare_script_usage(survey: &ScriptSurvey, compiler: &mut BundleCompiler<'_>) {
    let is_name = |text: &&String| {
        let is_name_char = |letter: char| letter.is_alphanumeric() || "._-".contains(letter);
        text.len() < 256 && text.contains('.') && text.chars().all(is_name_char)
    };

    // A script that computes variable names may take them from any of its string literals.
    if !survey.prefixes.is_empty() {
        let may_write_any_name = survey.written_prefixes.contains("");
        let possible_names = survey.literals.iter().filter(is_name);
        for name in possible_names.take(MAX_DECLARED_LITERALS) {
            compiler.names.id(name);
            if may_write_any_name && !survey.variables.contains(name) {
                compiler.output(name);
            }
        }
    }

    for name in &survey.variables {
        if survey.written.contains(name) {
            compiler.output(name)
        } else {
            compiler.variable(name)
        };
    }
    for prefix in survey
        .written_prefixes
        .iter()
        .filter(|prefix| !prefix.is_empty())
    {
        compiler.names.sources.write_family(prefix);
    }

    if !survey.prefixes.is_empty() {
        compiler.names.computes_names = true;
        for name in FLOW_MANAGED_VARIABLES.split_whitespace() {
            compiler.names.id(name);
        }
    }
    if survey
        .prefixes
        .iter()
        .any(|prefix| may_name_content(prefix))
    {
        compiler.expect_any_variable();
    }

    if survey.uses_request {
        // `request.url` is this variable in the flows of a target.
        compiler.names.id("target.url");
    }
    if survey.uses_content {
        compiler.names.read_body(VariableId::MESSAGE);
    }
    if survey.uses_content && survey.uses_request {
        compiler.names.read_body(VariableId::REQUEST);
    }

    // `callboard://actor/Cart/` is not a URL until the script adds an id.
    let urls = survey
        .addresses
        .iter()
        .map(|text| text.trim_end_matches('/'));
    let is_trusted = true;
    let urls = urls
        .filter(|text| TargetUrl::parse(text, is_trusted, None).is_ok())
        .take(MAX_DECLARED_LITERALS);
    compiler.names.literal_urls.extend(urls.map(str::to_owned));
}

/// Returns whether a variable name with this prefix may refer to a body or a property, both of
/// which the node must load in advance.
fn may_name_content(prefix: &str) -> bool {
    let is_in_head = prefix.contains(".header.") || prefix.contains(".queryparam.");
    let content_roots = [
        "request.",
        "response.",
        "message.",
        "error.",
        "propertyset.",
    ];
    !is_in_head
        && content_roots
            .iter()
            .any(|root| root.starts_with(prefix) || prefix.starts_with(*root))
}

#[cfg(test)]
mod tests;
