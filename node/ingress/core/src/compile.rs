//! What every part of a bundle needs while it is read: names of variables, the environment, a list for problems.

use std::sync::Arc;

use crate::bundle::{BundleFiles, ProblemList, XmlElement};
use crate::condition::{self, FlowCondition};
use crate::environment::IngressEnvironment;
use crate::template::{MessageTemplate, TemplateSyntax};
use crate::variable::{VariableId, VariableNames, context, spellings};

/// How the names of the vendor's variables about a client's connection begin. The node sets only some of them.
const OF_CONNECTION: [&str; 3] = ["client.", "virtualhost.", "tls."];

pub struct BundleCompiler<'a> {
    pub names: VariableNames,
    pub problems: &'a mut ProblemList,
    pub environment: &'a IngressEnvironment,
    /// The files of the bundle that is being compiled: the proxy, or a shared flow that it calls.
    pub files: Arc<BundleFiles>,
    /// The name of the policy that is being compiled.
    pub step: String,
    /// The name of the proxy and a slash: the prefix of its policies in the environment's `callouts`.
    pub owner: String,
}

impl BundleCompiler<'_> {
    pub fn template(&mut self, text: &str) -> MessageTemplate {
        self.template_with(text, &TemplateSyntax::default())
    }

    pub fn template_with(&mut self, text: &str, syntax: &TemplateSyntax) -> MessageTemplate {
        let (template, problems) = MessageTemplate::parse(text, syntax, &mut self.names);
        for problem in problems {
            self.problems.warn(problem);
        }
        template
    }

    /// A variable that a policy names.
    pub fn variable(&mut self, name: &str) -> VariableId {
        self.names.id(name.trim())
    }

    /// A message that a policy uses as a whole, with its body.
    pub fn message(&mut self, name: &str) -> VariableId {
        let id = self.variable(name);
        self.names.read_body(id);
        id
    }

    /// A variable of this policy, such as `servicecallout.SC.failed`.
    pub fn own_variable(&mut self, kind: &str, name: &str) -> VariableId {
        let full = format!("{kind}.{}.{name}", self.step);
        self.names.id(&full)
    }

    /// A template that a variable holds may have any variable and any function.
    pub fn expect_any_template(&mut self) {
        self.names.is_costly = true;
        self.expect_any_variable();
    }

    /// A name that a request computes may be that of any property or body, so all of them are registered.
    pub fn expect_any_variable(&mut self) {
        for message in [VariableId::REQUEST, VariableId::MESSAGE] {
            self.names.read_body(message);
        }
        let of_environment = self.environment.property_sets.iter();
        let mut known: Vec<String> = of_environment
            .flat_map(|(set, pairs)| pairs.keys().map(move |key| format!("propertyset.{set}.{key}")))
            .collect();
        for (path, text) in &self.files.files {
            let set = path.strip_prefix("resources/properties/").and_then(|name| name.strip_suffix(".properties"));
            let text = String::from_utf8_lossy(text);
            let named = set.into_iter().flat_map(|set| properties(&text).map(move |(key, _)| (set, key)));
            known.extend(named.map(|(set, key)| format!("propertyset.{set}.{key}")));
        }
        for name in known {
            self.names.id(&name);
        }
    }

    /// The condition of an element. `None`: it has no condition, or an invalid one, which is reported.
    pub fn condition(&mut self, element: &XmlElement) -> Option<FlowCondition> {
        let text = element.text_of("Condition")?;
        match condition::parse(text, self.environment.condition_precedence.into(), &mut self.names) {
            Ok(parsed) => {
                if parsed.is_mixed {
                    self.problems
                        .warn(format!("line {}: put parentheses around `and` or `or` in: {text}", element.line));
                }
                for name in &parsed.variables {
                    self.report_unset(name, element.line);
                }
                Some(parsed.condition)
            }
            Err(error) => {
                self.problems.error(format!("line {}: the condition {text:?} cannot be read: {error}", element.line));
                None
            }
        }
    }

    /// Reports a variable of a condition that the vendor sets and this node does not. It is an error if it is about the
    /// client's certificate. A bundle may set others, such as `client.id`, by itself.
    fn report_unset(&mut self, name: &str, line: usize) {
        if name == "client.cn" || name.starts_with("tls.client.") {
            self.problems.error(format!("line {line}: <Condition> reads {name}, but clients show no certificate here"));
        } else if OF_CONNECTION.iter().any(|start| name.starts_with(*start)) && context::reader(name).is_none() {
            self.problems.warn(format!("line {line}: <Condition> reads {name}, which the node does not set"));
        }
    }

    /// A property of the environment, or of a file `resources/properties/<set>.properties` of the bundle.
    pub fn property(&self, set: &str, key: &str) -> Option<String> {
        if let Some(value) = self.environment.property_sets.get(set).and_then(|set| set.get(key)) {
            return value.text().map(str::to_owned);
        }
        let file = self.files.files.get(&format!("resources/properties/{set}.properties"))?;
        let text = String::from_utf8_lossy(file);
        properties(&text).find(|(name, _)| *name == key).map(|(_, value)| value.to_owned())
    }

    /// Gives all variables `propertyset.*` that the bundle uses their values, and notes the named secrets.
    /// `private.propertyset.*` has the same values: policies that take a key demand such a name.
    pub fn set_properties(&mut self) {
        self.names.secrets = spellings(self.environment.secrets_of_flows());
        let mentioned = self.names.below("propertyset.").chain(self.names.below("private.propertyset."));
        let mentioned: Vec<String> = mentioned.map(str::to_owned).collect();
        for name in mentioned {
            let property = name.split_once("propertyset.").and_then(|(_, rest)| rest.split_once('.'));
            if let Some(value) = property.and_then(|(set, key)| self.property(set, key)) {
                self.names.set_constant(&name, &value);
            } else if let Some((set, key)) = property {
                let sets = &self.environment.property_sets;
                self.names.lacks_secret |= sets.get(set).is_some_and(|set| set.contains_key(key));
            }
        }
    }
}

/// The keys and values of a file of properties.
fn properties(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', '!']));
    lines.filter_map(|line| line.split_once(['=', ':'])).map(|(name, value)| (name.trim(), value.trim()))
}
