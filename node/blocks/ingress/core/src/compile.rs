//! The context in which all parts of an Apigee bundle are compiled: variable names, the
//! environment, and the list of problems.
//!
//! Policies register each flow variable that they read or write. So a name becomes an id before any
//! request runs, and the proxy knows which message bodies it needs.

use std::sync::Arc;

use crate::bundle::{BundleFiles, ProblemList, XmlElement, file_text};
use crate::condition::{self, FlowCondition};
use crate::environment::IngressEnvironment;
use crate::template::{MessageTemplate, TemplateSyntax};
use crate::variable::{VariableId, VariableNames, spellings};

/// The state shared by the parts of a bundle during compilation.
pub struct BundleCompiler<'a> {
    pub names: VariableNames,
    pub problems: &'a mut ProblemList,
    pub environment: &'a IngressEnvironment,
    /// The files of the bundle that is being compiled: the proxy, or a shared flow that it calls.
    pub files: Arc<BundleFiles>,
    /// The name of the policy that is being compiled.
    pub policy_name: String,
    /// The name of the proxy and a slash: the prefix of its policies in the environment's
    /// `callouts`.
    pub proxy_prefix: String,
}

impl BundleCompiler<'_> {
    pub fn template(&mut self, text: &str) -> MessageTemplate {
        self.template_with(text, &TemplateSyntax::default())
    }

    /// Parses a template in `syntax`, and reports its problems as warnings.
    pub fn template_with(&mut self, text: &str, syntax: &TemplateSyntax) -> MessageTemplate {
        let (template, problems) = MessageTemplate::parse(text, syntax, &mut self.names);
        self.names.sources.locate(self.problems.file());
        for problem in problems {
            self.problems.warn(problem);
        }
        template
    }

    /// Registers a variable that a policy reads.
    pub fn variable(&mut self, name: &str) -> VariableId {
        let id = self.names.input(name.trim());
        self.names.sources.locate(self.problems.file());
        id
    }

    /// Registers a variable that a policy writes.
    pub fn output(&mut self, name: &str) -> VariableId {
        self.names.output(name.trim())
    }

    /// Registers a message that a policy uses as a whole, with its body.
    pub fn message(&mut self, name: &str) -> VariableId {
        let id = self.variable(name);
        self.names.read_body(id);
        id
    }

    /// Registers a message that a policy uses as a whole and may also create.
    pub fn output_message(&mut self, name: &str) -> VariableId {
        self.output(name);
        self.message(name)
    }

    /// Registers an output variable of this policy, such as `servicecallout.SC.failed`.
    pub fn policy_variable(&mut self, kind: &str, name: &str) -> VariableId {
        let full_name = format!("{kind}.{}.{name}", self.policy_name);
        self.names.output(&full_name)
    }

    /// Prepares for a template that comes from a variable, and so may use any variable or function.
    pub fn expect_any_template(&mut self) {
        self.names.is_costly = true;
        self.expect_any_variable();
    }

    /// Registers all properties and bodies, because a name that is computed at run time may refer
    /// to any of them.
    pub fn expect_any_variable(&mut self) {
        for message in [VariableId::REQUEST, VariableId::MESSAGE] {
            self.names.read_body(message);
        }

        let environment_sets = self.environment.property_sets.iter();
        let mut property_names: Vec<String> = environment_sets
            .flat_map(|(set, pairs)| {
                pairs
                    .keys()
                    .map(move |key| format!("propertyset.{set}.{key}"))
            })
            .collect();
        for (path, text) in &self.files.files {
            let set = path
                .strip_prefix("resources/properties/")
                .and_then(|name| name.strip_suffix(".properties"));
            let Some(set) = set else { continue };

            let text = file_text(text).unwrap_or_default();
            for (key, _) in parse_properties(&text) {
                property_names.push(format!("propertyset.{set}.{key}"));
            }
        }

        for name in property_names {
            self.names.id(&name);
        }
    }

    /// Compiles the condition of an element. Returns `None` if it has no condition, or an invalid
    /// one, which is reported.
    pub fn condition(&mut self, element: &XmlElement) -> Option<FlowCondition> {
        let text = element.child_text("Condition")?;
        let precedence = self.environment.condition_precedence.into();
        match condition::parse(text, precedence, &mut self.names) {
            Ok(parsed) => {
                if parsed.is_mixed {
                    self.problems.warn(format!(
                        "line {}: put parentheses around `and` or `or` in: {text}",
                        element.line
                    ));
                }

                self.names.sources.locate(self.problems.file());
                for name in &parsed.variables {
                    self.refuse_certificate(name, element.line);
                }
                Some(parsed.condition)
            }
            Err(error) => {
                self.problems.error(format!(
                    "line {}: the condition {text:?} cannot be read: {error}",
                    element.line
                ));
                None
            }
        }
    }

    /// Reports an error if a condition reads the client's certificate, because clients present none
    /// here, so the condition would protect nothing.
    fn refuse_certificate(&mut self, name: &str, line: usize) {
        if name == "client.cn" || name.starts_with("tls.client.") {
            self.problems.error(format!(
                "line {line}: <Condition> reads {name}, but clients show no certificate here"
            ));
        }
    }

    /// Warns of Apigee's built-in variables that are read, but that nothing sets. All steps must be
    /// compiled before.
    pub fn warn_of_unset(&mut self) {
        // A policy with an error has not named what it sets, so the warnings could be false.
        if !self.problems.errors.is_empty() {
            return;
        }
        for (name, file) in self.names.never_set() {
            self.problems.enter_file(file);
            self.problems.warn(format!(
                "it reads {name}, which neither the node nor a step sets"
            ));
        }
    }

    /// Decodes the resource that a policy refers to by `name`, or reports why that is not possible.
    pub fn resource_text(&mut self, name: &str, content: &[u8]) -> Option<String> {
        let text =
            file_text(content).map_err(|error| self.problems.error(format!("{name}: {error}")));
        Some(text.ok()?.into_owned())
    }

    /// Looks up a property of the environment, or of a file `resources/properties/<set>.properties`
    /// of the bundle.
    pub fn property(&self, set: &str, key: &str) -> Option<String> {
        if let Some(value) = self
            .environment
            .property_sets
            .get(set)
            .and_then(|set| set.get(key))
        {
            return value.text().map(str::to_owned);
        }

        let file = self
            .files
            .files
            .get(&format!("resources/properties/{set}.properties"))?;
        let text = file_text(file).ok()?;
        parse_properties(&text)
            .find(|(name, _)| *name == key)
            .map(|(_, value)| value.to_owned())
    }

    /// Gives all variables `propertyset.*` that the bundle uses their values, and records the named
    /// secrets. `private.propertyset.*` has the same values: policies that take a key demand such a
    /// name.
    pub fn set_properties(&mut self) {
        self.names.secrets = spellings(self.environment.flow_secrets());
        for (path, content) in &self.files.files {
            if path.starts_with("resources/properties/")
                && path.ends_with(".properties")
                && let Err(error) = file_text(content)
            {
                self.problems.enter_file(path);
                self.problems.error(error.to_string());
            }
        }

        let mentioned = self
            .names
            .with_prefix("propertyset.")
            .chain(self.names.with_prefix("private.propertyset."));
        let mentioned: Vec<String> = mentioned.map(str::to_owned).collect();
        for name in mentioned {
            let property = name
                .split_once("propertyset.")
                .and_then(|(_, rest)| rest.split_once('.'));
            if let Some(value) = property.and_then(|(set, key)| self.property(set, key)) {
                self.names.set_constant(&name, &value);
            } else if let Some((set, key)) = property {
                // The environment has the property, but no value: it names a secret that this node
                // lacks.
                let sets = &self.environment.property_sets;
                self.names.has_missing_secret |=
                    sets.get(set).is_some_and(|set| set.contains_key(key));
            }
        }
    }
}

/// Parses the keys and values of a `.properties` file.
fn parse_properties(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.starts_with(['#', '!']));
    lines
        .filter_map(|line| line.split_once(['=', ':']))
        .map(|(name, value)| (name.trim(), value.trim()))
}
