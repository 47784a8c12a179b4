//! Message templates: strings with variables and functions in braces, as in
//! `{"user":"{request.queryparam.u}"}`.
//!
//! A template is parsed when a proxy is deployed. Values that are inserted are not parsed again.
//! The syntax and the functions are those of Apigee's reference, "Message templates".
//!
//! This file renders templates, within the request's budget of CPU work and memory. `parse` splits
//! the text, `functions` and `expression` evaluate calls, and `java_time` formats times.

mod expression;
mod functions;
pub(crate) mod java_time;
mod parse;

use std::borrow::Cow;

use expression::FunctionExpression;
use functions::TemplateFunction;
pub(crate) use functions::{HashKind, escape_xml, parse_hash_kind};
use parse::ExpressionTime;
pub use parse::TemplateSyntax;
use percent_encoding::{AsciiSet, utf8_percent_encode};

use crate::extract::ResultMeter;
use crate::message::pairs::{PATH_VALUE, QUERY_VALUE};
use crate::variable::{FlowState, VariableId, VariableNames};

/// The longest template that a variable may hold, in bytes.
const MAX_RUNTIME_TEMPLATE_BYTES: u64 = 1 << 20;
/// Characters that are escaped in the id of an actor and in a claim, so that it stays one segment
/// of a path.
const ID_VALUE: &AsciiSet = &PATH_VALUE.add(b'/').add(b'%').add(b';').add(b'\\');
/// Characters that are escaped in the value of one query parameter, so that it cannot add another
/// parameter.
const PARAMETER_VALUE: &AsciiSet = &QUERY_VALUE.add(b'&').add(b';');

#[derive(Debug, Clone)]
enum TemplatePart {
    Text(String),
    Variable {
        variable: TemplateVariable,
        default: Option<String>,
    },
    Function {
        function: TemplateFunction,
        arguments: Vec<FunctionArgument>,
        /// The precompiled expression, or `None` if the function has none or it depends on a
        /// variable.
        expression: Option<FunctionExpression>,
    },
}

#[derive(Debug, Clone)]
enum FunctionArgument {
    Text(String),
    Variable(TemplateVariable),
}

#[derive(Debug, Clone)]
enum TemplateVariable {
    Known(VariableId),
    /// A name that the proxy uses nowhere else, so it has no id.
    Named(String),
}

/// A parsed template: plain text, variables and calls of functions.
#[derive(Debug, Clone, Default)]
pub struct MessageTemplate {
    parts: Vec<TemplatePart>,
}

/// The template names a variable that has no value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unable to resolve variable {0}")]
pub(crate) struct UnresolvedVariable(pub String);

impl MessageTemplate {
    /// Parses a template, and returns it with its problems. Invalid expressions stay in the text as
    /// they are.
    pub fn parse(
        text: &str,
        syntax: &TemplateSyntax,
        names: &mut VariableNames,
    ) -> (Self, Vec<String>) {
        let (template, problems) = parse::parse(text, syntax, ExpressionTime::Now, &mut |name| {
            TemplateVariable::Known(names.input(name))
        });
        names.is_costly |= template.parts.iter().any(TemplatePart::is_costly);
        (template, problems)
    }

    /// Parses a template that a variable holds, while a request runs. The result is empty if
    /// parsing would exceed the request's budget.
    pub(crate) fn parse_at_runtime(text: &str, state: &FlowState) -> Self {
        // The parser may read the rest of the text for each brace before a name, so the cost is the
        // number of such braces times the length.
        let opens_placeholder =
            |pair: &&[u8]| pair[0] == b'{' && (pair[1].is_ascii_alphabetic() || pair[1] == b'_');
        let braces = text.as_bytes().windows(2).filter(opens_placeholder).count() as u64;
        let bytes = text.len() as u64;
        let size_check =
            state
                .budget
                .check_limit(bytes, MAX_RUNTIME_TEMPLATE_BYTES, "bytes in a template");
        if size_check
            .and_then(|()| state.budget.spend(braces * bytes))
            .is_err()
        {
            return Self::default();
        }

        let names = state.names();
        let lookup = |name: &str| names.find(name).map(TemplateVariable::Known);
        let mut resolve =
            |name: &str| lookup(name).unwrap_or_else(|| TemplateVariable::Named(name.to_owned()));
        let (template, _problems) = parse::parse(
            text,
            &TemplateSyntax::default(),
            ExpressionTime::WhenUsed,
            &mut resolve,
        );
        template
    }

    /// Creates a template without variables.
    pub fn plain(text: &str) -> Self {
        Self {
            parts: vec![TemplatePart::Text(text.to_owned())],
        }
    }

    /// The text, if it has no variables.
    pub fn as_plain(&self) -> Option<&str> {
        match &*self.parts {
            [] => Some(""),
            [TemplatePart::Text(text)] => Some(text),
            _ => None,
        }
    }

    /// The text before the first variable or function.
    pub(crate) fn first_text(&self) -> &str {
        match self.parts.first() {
            Some(TemplatePart::Text(text)) => text,
            Some(TemplatePart::Variable { .. } | TemplatePart::Function { .. }) | None => "",
        }
    }

    /// Renders a URL or a path, escaping the values.
    ///
    /// A value in the path cannot start a query or a fragment, and a parameter's value cannot add
    /// another parameter.
    pub(crate) fn render_url(
        &self,
        state: &FlowState,
        ignores_unresolved: bool,
    ) -> Result<String, UnresolvedVariable> {
        self.render_with(state, ignores_unresolved, |before, value, path_escapes| {
            let after_scheme = before.split_once("://").map_or(before, |(_, rest)| rest);
            let is_path = after_scheme.contains('/') && !before.contains('?');
            // A variable that stands for whole parameters, as in `?{request.querystring}`, has no
            // `=` before it.
            let parameter = before
                .split_once('?')
                .and_then(|(_, query)| query.rsplit('&').next());

            let escapes = match is_path {
                true if before.starts_with("callboard://actor/") => ID_VALUE,
                true => path_escapes,
                false if parameter.is_some_and(|parameter| parameter.contains('=')) => {
                    PARAMETER_VALUE
                }
                false => QUERY_VALUE,
            };
            utf8_percent_encode(value, escapes).to_string()
        })
    }

    /// Renders a path, escaping the values.
    pub(crate) fn render_path(
        &self,
        state: &FlowState,
        ignores_unresolved: bool,
    ) -> Result<String, UnresolvedVariable> {
        self.render_with(state, ignores_unresolved, |_, value, path_escapes| {
            utf8_percent_encode(value, path_escapes).to_string()
        })
    }

    /// Renders the template with the flow's variables.
    ///
    /// # Errors
    ///
    /// A variable has neither a value nor a default. With `ignores_unresolved`, it renders as empty
    /// instead.
    pub(crate) fn render(
        &self,
        state: &FlowState,
        ignores_unresolved: bool,
    ) -> Result<String, UnresolvedVariable> {
        self.render_with(state, ignores_unresolved, |_, value, _| value.to_owned())
    }

    /// Renders the template, passing each value through `escape`.
    ///
    /// `escape` receives the output so far, the value, and the characters to escape if the value is
    /// in a path.
    fn render_with(
        &self,
        state: &FlowState,
        ignores_unresolved: bool,
        escape: impl Fn(&str, &str, &'static AsciiSet) -> String,
    ) -> Result<String, UnresolvedVariable> {
        if let Some(text) = self.as_plain() {
            return Ok(text.to_owned());
        }

        let mut rendered = String::new();
        let mut meter = ResultMeter::new(&state.budget);
        for part in &self.parts {
            let text: Cow<'_, str> = match part {
                TemplatePart::Text(text) => text.into(),
                TemplatePart::Variable { variable, default } => {
                    match (variable.text(state), default) {
                        (Some(text), _) => {
                            escape(&rendered, &text, variable.path_escapes(state)).into()
                        }
                        (None, Some(default)) => default.into(),
                        (None, None) if ignores_unresolved => continue,
                        (None, None) => {
                            return Err(UnresolvedVariable(variable.name(state).to_owned()));
                        }
                    }
                }
                TemplatePart::Function {
                    function,
                    arguments,
                    expression,
                } => {
                    let text = FunctionArgument::values(arguments, state).and_then(|arguments| {
                        match expression {
                            Some(expression) => expression.apply(&arguments, state),
                            None => function.call(&arguments, state),
                        }
                    });
                    escape(&rendered, &text.unwrap_or_default(), PATH_VALUE).into()
                }
            };

            // Fail, so that no policy uses a partial result. The flow replaces this fault with the
            // budget's.
            let charged = meter.add(text.len()).and_then(|()| state.budget.check());
            charged.map_err(|error| UnresolvedVariable(format!("({error})")))?;
            rendered.push_str(&text);
        }
        Ok(rendered)
    }
}

impl TemplatePart {
    /// Whether it can take long even for short values.
    fn is_costly(&self) -> bool {
        let Self::Function {
            function: TemplateFunction::Expression(_),
            expression,
            ..
        } = self
        else {
            return false;
        };
        expression
            .as_ref()
            .is_none_or(FunctionExpression::is_costly)
    }
}

impl FunctionArgument {
    /// Returns the text, unless the argument is a variable.
    fn literal(&self) -> Option<String> {
        match self {
            Self::Text(text) => Some(text.clone()),
            Self::Variable(_) => None,
        }
    }

    /// Evaluates the arguments. Returns `None` if the budget is exhausted.
    fn values(arguments: &[Self], state: &FlowState) -> Option<Vec<Option<String>>> {
        let mut meter = ResultMeter::new(&state.budget);
        let mut values = Vec::new();
        for argument in arguments {
            let value = argument.value(state);
            meter.add(value.as_ref().map_or(0, String::len)).ok()?;
            values.push(value);
        }
        Some(values)
    }

    fn value(&self, state: &FlowState) -> Option<String> {
        match self {
            Self::Text(text) => Some(text.clone()),
            Self::Variable(variable) => variable.text(state),
        }
    }
}

impl TemplateVariable {
    /// Returns the characters to escape when the value is part of a path.
    ///
    /// A claim of a token is an id: the user `%61nn` must not get the path of `ann`. Other
    /// variables may hold a path.
    fn path_escapes(&self, state: &FlowState) -> &'static AsciiSet {
        if self.name(state).starts_with("jwt.") {
            ID_VALUE
        } else {
            PATH_VALUE
        }
    }

    fn text(&self, state: &FlowState) -> Option<String> {
        match self {
            Self::Known(variable) => state.text(*variable),
            Self::Named(name) => state.text_named(name),
        }
    }

    fn name<'a>(&'a self, state: &'a FlowState) -> &'a str {
        match self {
            Self::Known(variable) => state.names().name(*variable),
            Self::Named(name) => name,
        }
    }
}

#[cfg(test)]
mod tests;
