//! Scans the source of a script for the variables, bodies and hosts that it may use.
//!
//! The node decides before a request whether it reads a body or streams it, and which hosts the
//! bundle itself names. So it reads the words and literals of a script. When in doubt, it
//! overestimates.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::str::CharIndices;

/// The methods of `context` whose first argument is the name of a variable.
const VARIABLE_METHODS: [&str; 3] = ["getVariable", "setVariable", "removeVariable"];
/// The keywords after which a slash begins a regular expression.
const KEYWORDS_BEFORE_VALUE: [&str; 8] = [
    "return", "typeof", "case", "in", "of", "else", "void", "throw",
];
const JAVA_PACKAGES: [&str; 9] = [
    "lang", "util", "io", "nio", "net", "math", "text", "time", "security",
];

/// What the scripts of a policy mention.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScriptSurvey {
    /// All string literals.
    pub literals: BTreeSet<String>,
    /// The literals that may begin the URL of a call. Literals in comparisons and lists are
    /// excluded, because they may name a forbidden host.
    pub addresses: BTreeSet<String>,
    /// The names of variables that are given as literals.
    pub variables: BTreeSet<String>,
    /// The prefixes of computed variable names. An empty prefix means that a name may be anything.
    pub prefixes: BTreeSet<String>,
    /// The `variables` that a script sets or removes.
    pub written: BTreeSet<String>,
    /// The `prefixes` of the variables that a script sets or removes.
    pub written_prefixes: BTreeSet<String>,
    /// Whether a script may use the `content` or `body` of a message.
    pub uses_content: bool,
    /// Whether a script may use the request object.
    pub uses_request: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ScriptToken<'a> {
    /// A name, a keyword or a number.
    Word(&'a str),
    /// A string literal, or the part of a template before a `${`.
    Text(String),
    /// A regular expression.
    Pattern,
    /// An operator or punctuation character.
    Punct(char),
}

impl ScriptSurvey {
    /// Adds what the tokens of one script mention.
    pub(crate) fn add(&mut self, tokens: &[(usize, ScriptToken<'_>)]) {
        use ScriptToken::{Pattern, Punct, Text, Word};

        for (index, (_, token)) in tokens.iter().enumerate() {
            let word = match token {
                Word(word) => *word,
                Text(text) => {
                    self.literals.insert(text.clone());
                    if text.contains("://")
                        && may_be_called_url(&tokens[..index], &tokens[index + 1..])
                    {
                        self.addresses.insert(text.clone());
                    }
                    text.as_str()
                }
                Pattern | Punct(_) => continue,
            };

            self.uses_content |= ["content", "body"].contains(&word);
            self.uses_request |= ["request", "proxyRequest", "targetRequest"].contains(&word);
            if !VARIABLE_METHODS.contains(&word) {
                continue;
            }

            let (text, mentioned, written) = match &tokens[index + 1..] {
                [(_, Punct('(')), (_, Text(name)), (_, Punct(',' | ')')), ..] => {
                    (name.as_str(), &mut self.variables, &mut self.written)
                }
                [(_, Punct('(')), (_, Text(start)), (_, Punct('+')), ..] => (
                    start.as_str(),
                    &mut self.prefixes,
                    &mut self.written_prefixes,
                ),
                _ => ("", &mut self.prefixes, &mut self.written_prefixes),
            };
            mentioned.insert(text.to_owned());
            if word != "getVariable" {
                written.insert(text.to_owned());
            }
        }
    }
}

/// Whether the literal between these tokens is assigned, returned, or given to a function that may
/// call it as a URL.
fn may_be_called_url(
    before: &[(usize, ScriptToken<'_>)],
    after: &[(usize, ScriptToken<'_>)],
) -> bool {
    use ScriptToken::{Punct, Text, Word};
    let is_examined = matches!(after, [(_, Punct('=' | '!' | '.')), ..]);
    let is_value = match before {
        [.., (_, Punct('=' | '!' | '<' | '>')), (_, Punct('='))] => false,
        [.., (_, Punct('.')), (_, Word(method)), (_, Punct('('))] => {
            ["get", "send"].contains(method)
        }
        [.., (_, Word("RegExp")), (_, Punct('('))] => false,
        [
            ..,
            (_, Word("setVariable")),
            (_, Punct('(')),
            (_, Text(_)),
            (_, Punct(',')),
        ] => true,
        [.., (_, Punct('=' | '(' | ':' | '?' | '|') | Word("return"))] => true,
        _ => false,
    };

    is_value && !is_examined
}

/// Returns the line and a description of the first use of E4X or Java, which only Apigee's
/// engine supports.
pub(crate) fn find_unsupported_feature(
    tokens: &[(usize, ScriptToken<'_>)],
) -> Option<(usize, String)> {
    use ScriptToken::{Punct, Word};
    (0..tokens.len()).find_map(|index| {
        let is_member = matches!(&tokens[..index], [.., (_, Punct('.'))]);
        let feature = match &tokens[index..] {
            [(_, Punct('.')), (_, Word("asXML")), ..] => "asXML is E4X".to_owned(),
            [(_, Punct('.')), (_, Punct('@')), ..] => "@ is E4X".to_owned(),
            [(_, Punct('=')), (_, Punct('<')), (_, Word(_)), ..] => {
                "an XML literal is E4X".to_owned()
            }
            [(_, Word("for")), (_, Word("each")), ..] => "for each is E4X".to_owned(),
            [
                (_, Word("new")),
                (_, Word(class @ ("XML" | "XMLList"))),
                (_, Punct('(')),
                ..,
            ] => format!("{class} is E4X"),
            _ if is_member => return None,
            [(_, Word("java")), (_, Punct('.')), (_, Word(name)), ..]
                if JAVA_PACKAGES.contains(name) =>
            {
                format!("java.{name} is Java")
            }
            [
                (_, Word(root @ ("Packages" | "javax"))),
                (_, Punct('.')),
                (_, Word(name)),
                ..,
            ] => {
                format!("{root}.{name} is Java")
            }
            [
                (_, Word(name @ ("importPackage" | "importClass" | "JavaImporter"))),
                (_, Punct('(')),
                ..,
            ] => {
                format!("{name} is Java")
            }
            _ => return None,
        };
        let (line, _) = &tokens[index];
        Some((*line, feature))
    })
}

/// Splits a script into tokens, each with its line. Never fails: the engine reports syntax errors.
pub(crate) fn tokenize(text: &str) -> Vec<(usize, ScriptToken<'_>)> {
    let is_word = |letter: char| letter.is_alphanumeric() || letter == '_' || letter == '$';
    let mut tokens = Vec::new();
    let mut letters = text.char_indices().peekable();
    // For each open brace: whether it is the `${` of a template.
    let mut braces: Vec<bool> = Vec::new();
    let mut line = 1;
    let mut counted_until = 0;

    while let Some((index, letter)) = letters.next() {
        line += text[counted_until..index].matches('\n').count();
        counted_until = index;

        let closed_brace = if letter == '}' { braces.pop() } else { None };
        let resumes_template = closed_brace == Some(true);
        let token = match letter {
            _ if letter.is_whitespace() => continue,
            _ if is_word(letter) => {
                while letters.next_if(|(_, next)| is_word(*next)).is_some() {}
                ScriptToken::Word(&text[index..letters.peek().map_or(text.len(), |(end, _)| *end)])
            }
            '/' if text[index..].starts_with("//") || text[index..].starts_with("/*") => {
                let close = if text[index..].starts_with("//") {
                    "\n"
                } else {
                    "*/"
                };
                let end = text[index + 2..]
                    .find(close)
                    .map_or(text.len(), |length| index + 2 + length + close.len());
                while letters.next_if(|(next, _)| *next < end).is_some() {}
                continue;
            }
            '/' if expects_value(tokens.last()) => {
                skip_pattern(&mut letters);
                ScriptToken::Pattern
            }
            '\'' | '"' => {
                let (literal, _has_substitution) = read_literal(&mut letters, letter);
                ScriptToken::Text(literal)
            }
            _ if letter == '`' || resumes_template => {
                let (part, has_substitution) = read_literal(&mut letters, '`');
                tokens.push((line, ScriptToken::Text(part)));
                if !has_substitution {
                    continue;
                }
                // A substitution is reported like a concatenation.
                braces.push(true);
                ScriptToken::Punct('+')
            }
            '{' => {
                braces.push(false);
                ScriptToken::Punct('{')
            }
            _ => ScriptToken::Punct(letter),
        };
        tokens.push((line, token));
    }
    tokens
}

/// Returns whether a value may follow this token, so that a slash is not a division.
fn expects_value(before: Option<&(usize, ScriptToken<'_>)>) -> bool {
    match before.map(|(_, token)| token) {
        None => true,
        Some(ScriptToken::Word(word)) => KEYWORDS_BEFORE_VALUE.contains(word),
        Some(ScriptToken::Punct(mark)) => !")]+-".contains(*mark),
        Some(ScriptToken::Text(_) | ScriptToken::Pattern) => false,
    }
}

/// Reads a string literal up to its closing quote. Also returns whether it stopped at the `${` of a
/// template.
fn read_literal(letters: &mut Peekable<CharIndices<'_>>, quote: char) -> (String, bool) {
    let mut text = String::new();
    while let Some((_, letter)) = letters.next() {
        match letter {
            '\\' => text.extend(letters.next().map(|(_, escaped)| escaped)),
            '$' if quote == '`' && letters.next_if(|(_, next)| *next == '{').is_some() => {
                return (text, true);
            }
            '\n' if quote != '`' => break,
            _ if letter == quote => break,
            _ => text.push(letter),
        }
    }
    (text, false)
}

fn skip_pattern(letters: &mut Peekable<CharIndices<'_>>) {
    let mut is_in_class = false;
    while let Some((_, letter)) = letters.next() {
        match letter {
            '\\' => {
                letters.next();
            }
            '[' | ']' => is_in_class = letter == '[',
            '/' if !is_in_class => break,
            '\n' => break,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survey(text: &str) -> ScriptSurvey {
        let mut survey = ScriptSurvey::default();
        survey.add(&tokenize(text));
        survey
    }

    #[test]
    fn names_of_variables_are_literal_or_computed() {
        let cases: [(&str, &[&str], &[&str]); 6] = [
            (
                "context.getVariable('a.b'); context.setVariable(\"c\", 1)",
                &["a.b", "c"],
                &[],
            ),
            (
                "context.getVariable('jwt.' + name); context.getVariable(name)",
                &[],
                &["", "jwt."],
            ),
            (
                "context.getVariable(`a.${ {b: 1}.b }.c`); context.getVariable(`d`)",
                &["d"],
                &["a."],
            ),
            (
                "// context.getVariable(a)\n/* context.getVariable('b') */",
                &[],
                &[],
            ),
            (
                "a.replace(/['/]/, b / 2); context.getVariable('ü')",
                &["ü"],
                &[],
            ),
            ("var get = context.getVariable.bind(context)", &[], &[""]),
        ];
        for (text, variables, prefixes) in cases {
            let found = survey(text);
            assert_eq!(
                found
                    .variables
                    .iter()
                    .map(String::as_str)
                    .collect::<Vec<_>>(),
                variables,
                "{text}"
            );
            assert_eq!(
                found
                    .prefixes
                    .iter()
                    .map(String::as_str)
                    .collect::<Vec<_>>(),
                prefixes,
                "{text}"
            );
        }
    }

    #[test]
    fn a_url_that_is_only_compared_is_no_address() {
        for (text, count) in [
            (
                "var base = 'http://a'; httpClient.get(`http://b/${path}`); new \
                 Request('http://c' + path)",
                3,
            ),
            (
                "context.setVariable('target.url', 'http://a'); url = { one: 'http://b' }[key] \
                 || 'http://c'",
                3,
            ),
            (
                "var forbidden = ['http://a', 'http://b']; url.startsWith('http://c'); new \
                 RegExp('http://d')",
                0,
            ),
            (
                "if (url === 'http://a' || 'http://b' != url) throw 'not http://c'",
                0,
            ),
        ] {
            assert_eq!(survey(text).addresses.len(), count, "{text}");
        }
    }

    #[test]
    fn a_body_counts_if_the_code_mentions_it() {
        for (text, content, request) in [
            ("JSON.parse(response.content)", true, false),
            ("context.proxyRequest['body']", true, true),
            (
                "request.headers['Content-Type'] // the content",
                false,
                true,
            ),
        ] {
            let found = survey(text);
            assert_eq!(
                (found.uses_content, found.uses_request),
                (content, request),
                "{text}"
            );
        }
    }
}
