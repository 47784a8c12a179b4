//! Extracts values with the `<Pattern>` elements of a path, header, parameter or variable.
//!
//! Access checks may depend on these values. So a request is refused if they differ between the
//! readings of its path: the ways in which a server might interpret it (see `path_readings`). The
//! same holds for the lines of a repeated header.

use std::borrow::Cow;

use callboard_policy::path_readings::{self, AmbiguousPath};
use http::header::HeaderName;

use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::condition::{AmbiguousPart, UndecidedCondition, other_lines};
use crate::extract::pattern::TextPattern;
use crate::message::{HttpMessage, pairs};
use crate::variable::part::{MessagePart, ValuePick};
use crate::variable::{FlowState, VariableId, VariableUse};

/// The text that patterns are matched against. The indexes of repeated fields start at 1.
#[derive(Debug, Clone)]
enum TextSource {
    /// The client's path after the base path.
    Path,
    Header(HeaderName, Option<usize>),
    /// `X.values`: all values of the header, with commas between them.
    HeaderValues(HeaderName),
    Query(String, Option<usize>),
    Form(String, Option<usize>),
    Variable(VariableId),
}

/// The patterns of one element, which are all tried.
#[derive(Debug, Clone)]
pub(super) struct TextPatterns {
    source: TextSource,
    patterns: Vec<TextPattern>,
}

impl TextPatterns {
    /// Matches the patterns against the source, and returns the captured values.
    ///
    /// Fails if a server could interpret the client's path or a repeated header so that a variable
    /// gets a different value. A value that is itself ambiguous is checked where it is used.
    pub(super) fn find(
        &self,
        message: VariableId,
        state: &FlowState,
    ) -> Result<Vec<(VariableId, String)>, UndecidedCondition> {
        let text = self.source.text(message, state);
        let captured = text
            .as_ref()
            .map(|text| self.captures(text))
            .unwrap_or_default();
        if self.differs_in_other_line(&captured, message, state) {
            return Err(UndecidedCondition::Readings);
        }
        let Some(text) = text else {
            return Ok(captured);
        };

        if let Some(path) = &state.facts.unclear_path {
            let matches_captured = |(variable, value): &(VariableId, String)| {
                captured.iter().any(|(captured_variable, sent)| {
                    captured_variable == variable
                        && (sent == value || !path_readings::is_plain(sent))
                })
            };
            path.check(&text, |reading| {
                self.captures(reading).iter().all(matches_captured)
            })?;
        }

        if self.source.is_path(&text, state) && !state.facts.is_error {
            if self.misses_variable(&text, &captured, state) {
                return Err(AmbiguousPath.into());
            }
            if let Some(path) = &state.facts.unclear_path {
                path.check(&text, |reading| {
                    self.misses_variable(reading, &captured, state)
                })?;
            }
        }

        Ok(captured)
    }

    /// Returns whether another line of a repeated header would change a variable that a check may
    /// depend on. A condition cannot see this, because a captured part does not show its source.
    fn differs_in_other_line(
        &self,
        captured: &[(VariableId, String)],
        message: VariableId,
        state: &FlowState,
    ) -> bool {
        let is_checked = |(variable, _): &&(VariableId, String)| state.names().may_check(*variable);
        self.source.other_lines(message, state).iter().any(|line| {
            let other = self.captures(line);
            other
                .iter()
                .filter(is_checked)
                .ne(captured.iter().filter(is_checked))
        })
    }

    /// Returns whether a variable that a check may depend on stays unset only because of the path's
    /// letter case or trailing slash.
    fn misses_variable(
        &self,
        path: &str,
        captured: &[(VariableId, String)],
        state: &FlowState,
    ) -> bool {
        let unmatched = self
            .patterns
            .iter()
            .filter(|pattern| pattern.captures(path).is_none());
        let mut loose_captures = unmatched
            .filter_map(|pattern| pattern.loose_captures(path))
            .flatten();
        loose_captures.any(|(variable, _)| {
            state.names().may_check(variable)
                && captured.iter().all(|(other, _)| *other != variable)
        })
    }

    /// Returns the values that the patterns capture from `text`.
    ///
    /// For a path, only the matching pattern with the most segments is used.
    fn captures(&self, text: &str) -> Vec<(VariableId, String)> {
        let matches = self
            .patterns
            .iter()
            .filter_map(|pattern| Some((pattern.segment_count(), pattern.captures(text)?)));
        match self.source {
            TextSource::Path => {
                // Of patterns with equally many segments, the first one is used.
                let best = matches.reduce(|best, next| {
                    let (best_segments, _) = best;
                    let (next_segments, _) = next;
                    if next_segments > best_segments {
                        next
                    } else {
                        best
                    }
                });
                best.map(|(_, captures)| captures).unwrap_or_default()
            }
            TextSource::Header(..)
            | TextSource::HeaderValues(_)
            | TextSource::Query(..)
            | TextSource::Form(..)
            | TextSource::Variable(_) => matches.flat_map(|(_, captures)| captures).collect(),
        }
    }
}

impl TextSource {
    fn is_path(&self, text: &str, state: &FlowState) -> bool {
        match self {
            Self::Path => true,
            Self::Variable(variable) => AmbiguousPart::Path.matches(*variable, text, state),
            Self::Header(..) | Self::HeaderValues(_) | Self::Query(..) | Self::Form(..) => false,
        }
    }

    /// Returns the further lines of the header, if this is its first line or its first value.
    fn other_lines<'a>(&self, message: VariableId, state: &'a FlowState) -> Vec<Cow<'a, str>> {
        match self {
            Self::Header(name, None) => other_lines(message, name, state),
            Self::Variable(variable) => match &state.names().entry(*variable).part {
                Some((message, MessagePart::Header(name, ValuePick::First))) => {
                    other_lines(*message, name, state)
                }
                Some(_) | None => Vec::new(),
            },
            Self::Path
            | Self::Header(_, Some(_))
            | Self::HeaderValues(_)
            | Self::Query(..)
            | Self::Form(..) => Vec::new(),
        }
    }

    fn text(&self, message: VariableId, state: &FlowState) -> Option<String> {
        let message = || state.message(message);
        let zero_based = |index: &Option<usize>| index.unwrap_or(1) - 1;
        match self {
            Self::Path => Some(state.facts.path_suffix.clone()),
            // The whole header, because patterns may contain commas.
            Self::Header(name, None) => message()?
                .headers
                .get(name)
                .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()),
            Self::Header(name, index) => message()?.header_values(name).nth(zero_based(index)),
            Self::HeaderValues(name) => {
                Some(message()?.header_values(name).collect::<Vec<_>>().join(","))
            }
            Self::Query(name, index) => {
                pairs::values(&message()?.query, name).nth(zero_based(index))
            }
            Self::Form(name, index) => message()
                .and_then(HttpMessage::form)
                .and_then(|form| pairs::values(form, name).nth(zero_based(index))),
            Self::Variable(variable) => state.text(*variable),
        }
    }
}

/// Parses the patterns of an element such as `<URIPath>` or `<Header>`.
///
/// Returns `None` if the element is not a valid text source.
pub(super) fn parse_patterns(
    element: &XmlElement,
    prefix: &str,
    compiler: &mut BundleCompiler<'_>,
) -> Option<TextPatterns> {
    let name = element.attribute("name").unwrap_or_default();
    // `name.2` selects the second value of a repeated field.
    let numbered = name
        .rsplit_once('.')
        .and_then(|(name, nth)| Some((name, nth.parse().ok().filter(|nth| *nth > 0)?)));
    let (name, nth) = numbered.map_or((name, None), |(name, nth)| (name, Some(nth)));

    let source = match &*element.name {
        "URIPath" => TextSource::Path,
        "Header" => {
            match HeaderName::from_bytes(name.strip_suffix(".values").unwrap_or(name).as_bytes()) {
                Ok(header) if name.ends_with(".values") => TextSource::HeaderValues(header),
                Ok(header) => TextSource::Header(header, nth),
                Err(_) => {
                    compiler.problems.error_with_code(
                        "MissingName",
                        format!("line {}: {name:?} is no header", element.line),
                    );
                    return None;
                }
            }
        }
        "QueryParam" => TextSource::Query(name.to_owned(), nth),
        "FormParam" => TextSource::Form(name.to_owned(), nth),
        "Variable" => {
            TextSource::Variable(compiler.variable(element.attribute("name").unwrap_or_default()))
        }
        _ => return None,
    };

    let mut patterns = Vec::new();
    for pattern in element.children_named("Pattern") {
        let is_path = matches!(source, TextSource::Path);
        let ignores_case = pattern.attribute_flag("ignoreCase", false);
        let mut declare_variable = |name: &str| {
            let name = format!("{prefix}{name}");
            compiler.names.sources.write(&name);
            compiler.names.id_for(&name, VariableUse::Unread)
        };
        match TextPattern::parse(
            pattern.trimmed_text(),
            is_path,
            ignores_case,
            &mut declare_variable,
        ) {
            Ok(parsed) => patterns.push(parsed),
            Err(reason) => compiler
                .problems
                .error_with_code("InvalidPattern", format!("line {}: {reason}", pattern.line)),
        }
    }

    if !patterns.is_empty() && !patterns.iter().any(TextPattern::has_capture) {
        let text = format!("line {}: no pattern has a variable", element.line);
        compiler
            .problems
            .error_with_code("PatternWithoutVariable", text);
    }
    Some(TextPatterns { source, patterns })
}
