//! Splits a message template into literal text, variables and function calls.
//!
//! Parsing never fails. Templates often hold JSON, so a brace that does not begin a valid
//! expression stays literal text.

use super::expression::FunctionExpression;
use super::functions::TemplateFunction;
use super::{FunctionArgument, MessageTemplate, TemplatePart, TemplateVariable};

/// How a template marks its variables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TemplateSyntax {
    pub(crate) prefix: String,
    pub(crate) suffix: String,
    /// Whether the template is a URL, in which `${x}` is the value of `x` without the `$`.
    pub(crate) is_url: bool,
}

impl Default for TemplateSyntax {
    fn default() -> Self {
        Self {
            prefix: "{".to_owned(),
            suffix: "}".to_owned(),
            is_url: false,
        }
    }
}

impl TemplateSyntax {
    /// The syntax for the URL of a target: braces, and a `$` before them is dropped.
    pub fn url() -> Self {
        Self {
            is_url: true,
            ..Self::default()
        }
    }

    fn has_braces(&self) -> bool {
        (&*self.prefix, &*self.suffix) == ("{", "}")
    }
}

/// When the expressions of functions are compiled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpressionTime {
    Now,
    /// On each use, at the expense of the request's budget.
    WhenUsed,
}

type FindVariable<'a> = &'a mut dyn FnMut(&str) -> TemplateVariable;

struct TemplateParser<'a> {
    parts: Vec<TemplatePart>,
    pending_text: String,
    problems: Vec<String>,
    compile_time: ExpressionTime,
    find_variable: FindVariable<'a>,
}

/// Parses a template, and returns it with the problems that were found.
pub fn parse(
    text: &str,
    syntax: &TemplateSyntax,
    compile_time: ExpressionTime,
    find_variable: FindVariable<'_>,
) -> (MessageTemplate, Vec<String>) {
    let mut parser = TemplateParser {
        parts: Vec::new(),
        pending_text: String::new(),
        problems: Vec::new(),
        compile_time,
        find_variable,
    };

    match syntax.has_braces() {
        true => parser.parse_braces(text, syntax.is_url),
        false => parser.parse_delimited(text, &syntax.prefix, &syntax.suffix),
    }
    parser.flush_text();

    (
        MessageTemplate {
            parts: parser.parts,
        },
        parser.problems,
    )
}

impl TemplateParser<'_> {
    fn flush_text(&mut self) {
        if !self.pending_text.is_empty() {
            self.parts
                .push(TemplatePart::Text(std::mem::take(&mut self.pending_text)));
        }
    }

    /// Parses a template in the default syntax. A backslash escapes an opening brace.
    fn parse_braces(&mut self, text: &str, is_url: bool) {
        let mut rest = text;
        while let Some(index) = rest.find('{') {
            let before = &rest[..index];
            let after = &rest[index + 1..];
            if let Some(before) = before.strip_suffix('\\') {
                self.pending_text.push_str(before);
                self.pending_text.push('{');
                rest = after;
                continue;
            }

            self.pending_text.push_str(before);
            rest = match self.push_expression(after, is_url) {
                Some(length) => &after[length..],
                None => {
                    self.pending_text.push('{');
                    after
                }
            };
        }
        self.pending_text.push_str(rest);
    }

    /// Parses the expression at the beginning of the text, and returns its length with the closing
    /// brace. Returns `None` if there is no expression, so the brace before it is plain text.
    fn push_expression(&mut self, text: &str, is_url: bool) -> Option<usize> {
        let is_name_start = |letter: char| letter.is_ascii_alphabetic() || letter == '_';
        if !text.starts_with(is_name_start) {
            return None;
        }

        let part = match end_of_expression(text) {
            Some(end) => self.parse_expression(&text[..end]).map(|part| (part, end)),
            None => Err("the brace does not end".to_owned()),
        };
        match part {
            Ok((part, end)) => {
                if is_url && self.pending_text.ends_with('$') {
                    self.pending_text.pop();
                }
                self.flush_text();
                self.parts.push(part);
                Some(end + 1)
            }
            Err(problem) => {
                let excerpt: String = text.chars().take(40).collect();
                self.problems
                    .push(format!("{{{excerpt}: {problem}, so it stays as it is"));
                None
            }
        }
    }

    fn parse_expression(&mut self, text: &str) -> Result<TemplatePart, String> {
        let name_end = text
            .find(|letter| !is_name_char(letter))
            .unwrap_or(text.len());
        let (name, rest) = text.split_at(name_end);
        if rest.is_empty() {
            return Ok(self.variable(name, None));
        }
        if let Some(default) = rest.strip_prefix(':') {
            return Ok(self.variable(name, Some(default.to_owned())));
        }

        let arguments = rest
            .strip_prefix('(')
            .and_then(|rest| rest.strip_suffix(')'));
        let arguments = arguments.ok_or("it is neither a variable nor a function")?;
        let function = TemplateFunction::from_name(name)
            .ok_or_else(|| format!("there is no function {name}"))?;
        let arguments = self.parse_arguments(arguments)?;
        if !function.accepts_arity(arguments.len()) {
            return Err(format!("{name} has another number of arguments"));
        }

        let expression = self.precompile(name, function, &arguments);
        Ok(TemplatePart::Function {
            function,
            arguments,
            expression,
        })
    }

    /// Compiles the expression of a function, if no variable is a part of it.
    fn precompile(
        &mut self,
        name: &str,
        function: TemplateFunction,
        arguments: &[FunctionArgument],
    ) -> Option<FunctionExpression> {
        let TemplateFunction::Expression(kind) = function else {
            return None;
        };

        let literals: Vec<Option<String>> =
            arguments.iter().map(FunctionArgument::literal).collect();
        if self.compile_time == ExpressionTime::WhenUsed
            || literals
                .iter()
                .enumerate()
                .any(|(index, literal)| literal.is_none() && kind.includes_argument(index))
        {
            return None;
        }

        match kind.compile(&literals) {
            Ok(compiled) => Some(compiled),
            Err(reason) => {
                self.problems
                    .push(format!("{name}: {reason}, so the result is empty"));
                None
            }
        }
    }

    fn variable(&mut self, name: &str, default: Option<String>) -> TemplatePart {
        TemplatePart::Variable {
            variable: (self.find_variable)(name),
            default,
        }
    }

    fn parse_arguments(&mut self, text: &str) -> Result<Vec<FunctionArgument>, String> {
        let mut arguments = Vec::new();
        let mut rest = text;
        while !rest.is_empty() {
            let end;
            if let Some(quoted) = rest.strip_prefix('\'') {
                let close = quoted.find('\'').ok_or("a quote does not end")?;
                arguments.push(FunctionArgument::Text(quoted[..close].to_owned()));
                end = close + 2;
            } else {
                end = rest.find(',').unwrap_or(rest.len());
                arguments.push(self.parse_bare_argument(rest[..end].trim())?);
            }

            let after = rest[end..].trim_start();
            rest = match after.strip_prefix(',').map(str::trim_start) {
                Some("") => return Err("an argument is missing".to_owned()),
                Some(more) => more,
                None if after.is_empty() => "",
                None => return Err("write a comma between arguments".to_owned()),
            };
        }
        Ok(arguments)
    }

    /// Parses an unquoted argument: a number, `true`, `false` or the name of a variable.
    fn parse_bare_argument(&mut self, text: &str) -> Result<FunctionArgument, String> {
        if text.is_empty() || !text.chars().all(is_name_char) {
            return Err(format!("'{text}' is no argument"));
        }
        if text.parse::<f64>().is_ok() || text == "true" || text == "false" {
            return Ok(FunctionArgument::Text(text.to_owned()));
        }
        Ok(FunctionArgument::Variable((self.find_variable)(text)))
    }

    /// Parses a template whose variables have custom delimiters, such as `@name#`.
    fn parse_delimited(&mut self, text: &str, prefix: &str, suffix: &str) {
        if prefix.is_empty() || suffix.is_empty() {
            self.pending_text.push_str(text);
            return;
        }

        let mut rest = text;
        while let Some(index) = rest.find(prefix) {
            let after = &rest[index + prefix.len()..];
            self.pending_text.push_str(&rest[..index]);

            let name = after.find(suffix).map(|end| &after[..end]);
            match name.filter(|name| !name.is_empty() && name.chars().all(is_name_char)) {
                Some(name) => {
                    self.flush_text();
                    let part = self.variable(name, None);
                    self.parts.push(part);
                    rest = &after[name.len() + suffix.len()..];
                }
                None => {
                    self.pending_text.push_str(prefix);
                    rest = after;
                }
            }
        }
        self.pending_text.push_str(rest);
    }
}

fn is_name_char(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "._-".contains(letter)
}

/// The position of the closing brace. Braces in quoted arguments do not count.
fn end_of_expression(text: &str) -> Option<usize> {
    let mut is_quoted = false;
    let has_arguments = text
        .find(['(', '}', ':'])
        .is_some_and(|index| text[index..].starts_with('('));

    for (index, letter) in text.char_indices() {
        match letter {
            '\'' if has_arguments => is_quoted = !is_quoted,
            '}' if !is_quoted => return Some(index),
            _ => {}
        }
    }
    None
}
