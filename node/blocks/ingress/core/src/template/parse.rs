//! Splits a template into texts, variables and calls of functions.

use super::expression::FunctionExpression;
use super::functions::TemplateFunction;
use super::{FunctionArgument, MessageTemplate, TemplatePart, TemplateVariable};

/// How a template marks its variables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TemplateSyntax {
    pub(crate) prefix: String,
    pub(crate) suffix: String,
    /// In a URL, `${x}` is the value of `x`, without the `$`.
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
    /// Then the budget of the request pays for it.
    WhenUsed,
}

type FindVariable<'a> = &'a mut dyn FnMut(&str) -> TemplateVariable;

struct TemplateParser<'a> {
    parts: Vec<TemplatePart>,
    plain: String,
    problems: Vec<String>,
    compiles: ExpressionTime,
    find: FindVariable<'a>,
}

pub fn parse(
    text: &str,
    syntax: &TemplateSyntax,
    compiles: ExpressionTime,
    find: FindVariable<'_>,
) -> (MessageTemplate, Vec<String>) {
    let mut parser = TemplateParser {
        parts: Vec::new(),
        plain: String::new(),
        problems: Vec::new(),
        compiles,
        find,
    };
    match syntax.has_braces() {
        true => parser.braces(text, syntax.is_url),
        false => parser.marks(text, &syntax.prefix, &syntax.suffix),
    }
    parser.end_plain();
    (
        MessageTemplate {
            parts: parser.parts,
        },
        parser.problems,
    )
}

impl TemplateParser<'_> {
    fn end_plain(&mut self) {
        if !self.plain.is_empty() {
            self.parts
                .push(TemplatePart::Text(std::mem::take(&mut self.plain)));
        }
    }

    fn braces(&mut self, text: &str, is_url: bool) {
        let mut rest = text;
        while let Some(at) = rest.find('{') {
            let (before, behind) = (&rest[..at], &rest[at + 1..]);
            if let Some(before) = before.strip_suffix('\\') {
                self.plain.push_str(before);
                self.plain.push('{');
                rest = behind;
                continue;
            }
            self.plain.push_str(before);
            rest = match self.expression(behind, is_url) {
                Some(length) => &behind[length..],
                None => {
                    self.plain.push('{');
                    behind
                }
            };
        }
        self.plain.push_str(rest);
    }

    /// Parses the expression at the beginning of the text, and returns its length with the closing
    /// brace. `None`: there is no expression, so the brace before it is plain text.
    fn expression(&mut self, text: &str, is_url: bool) -> Option<usize> {
        let begins = |letter: char| letter.is_ascii_alphabetic() || letter == '_';
        if !text.starts_with(begins) {
            return None;
        }
        let part = match end_of_expression(text) {
            Some(end) => self.parse_expression(&text[..end]).map(|part| (part, end)),
            None => Err("the brace does not end".to_owned()),
        };
        match part {
            Ok((part, end)) => {
                if is_url && self.plain.ends_with('$') {
                    self.plain.pop();
                }
                self.end_plain();
                self.parts.push(part);
                Some(end + 1)
            }
            Err(problem) => {
                let shown: String = text.chars().take(40).collect();
                self.problems
                    .push(format!("{{{shown}: {problem}, so it stays as it is"));
                None
            }
        }
    }

    fn parse_expression(&mut self, text: &str) -> Result<TemplatePart, String> {
        let is_inner = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
        let name_end = text.find(|letter| !is_inner(letter)).unwrap_or(text.len());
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
        let function =
            TemplateFunction::named(name).ok_or_else(|| format!("there is no function {name}"))?;
        let arguments = self.arguments(arguments)?;
        if !function.accepts(arguments.len()) {
            return Err(format!("{name} has another number of arguments"));
        }
        let expression = self.compiled(name, function, &arguments);
        Ok(TemplatePart::Function {
            function,
            arguments,
            expression,
        })
    }

    /// Compiles the expression of a function, if no variable is a part of it.
    fn compiled(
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
        if self.compiles == ExpressionTime::WhenUsed
            || literals
                .iter()
                .enumerate()
                .any(|(at, literal)| literal.is_none() && kind.has(at))
        {
            return None;
        }
        match kind.compile(&literals) {
            Ok(compiled) => Some(compiled),
            Err(why) => {
                self.problems
                    .push(format!("{name}: {why}, so the result is empty"));
                None
            }
        }
    }

    fn variable(&mut self, name: &str, default: Option<String>) -> TemplatePart {
        TemplatePart::Variable {
            variable: (self.find)(name),
            default,
        }
    }

    fn arguments(&mut self, text: &str) -> Result<Vec<FunctionArgument>, String> {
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
                arguments.push(self.bare_argument(rest[..end].trim())?);
            }
            let behind = rest[end..].trim_start();
            rest = match behind.strip_prefix(',').map(str::trim_start) {
                Some("") => return Err("an argument is missing".to_owned()),
                Some(more) => more,
                None if behind.is_empty() => "",
                None => return Err("write a comma between arguments".to_owned()),
            };
        }
        Ok(arguments)
    }

    /// A number, `true`, `false` or the name of a variable.
    fn bare_argument(&mut self, text: &str) -> Result<FunctionArgument, String> {
        let is_inner = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
        if text.is_empty() || !text.chars().all(is_inner) {
            return Err(format!("'{text}' is no argument"));
        }
        if text.parse::<f64>().is_ok() || text == "true" || text == "false" {
            return Ok(FunctionArgument::Text(text.to_owned()));
        }
        Ok(FunctionArgument::Variable((self.find)(text)))
    }

    /// Variables between marks that the author has chosen, such as `@name#`.
    fn marks(&mut self, text: &str, prefix: &str, suffix: &str) {
        let mut rest = text;
        while let Some(at) = rest
            .find(prefix)
            .filter(|_| !prefix.is_empty() && !suffix.is_empty())
        {
            let behind = &rest[at + prefix.len()..];
            self.plain.push_str(&rest[..at]);
            let is_inner = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
            let name = behind.find(suffix).map(|end| &behind[..end]);
            match name.filter(|name| !name.is_empty() && name.chars().all(is_inner)) {
                Some(name) => {
                    self.end_plain();
                    let part = self.variable(name, None);
                    self.parts.push(part);
                    rest = &behind[name.len() + suffix.len()..];
                }
                None => {
                    self.plain.push_str(prefix);
                    rest = behind;
                }
            }
        }
        self.plain.push_str(rest);
    }
}

/// The position of the closing brace. Braces in quoted arguments do not count.
fn end_of_expression(text: &str) -> Option<usize> {
    let mut is_quoted = false;
    let has_arguments = text
        .find(['(', '}', ':'])
        .is_some_and(|at| text[at..].starts_with('('));
    for (at, letter) in text.char_indices() {
        match letter {
            '\'' if has_arguments => is_quoted = !is_quoted,
            '}' if !is_quoted => return Some(at),
            _ => {}
        }
    }
    None
}
