//! What a script may use, by its text.
//!
//! The node decides before a request whether it reads a body or streams it, and which hosts the
//! bundle itself names. So it reads the words and literals of a script. In doubt, it expects more
//! than the script uses.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::str::CharIndices;

/// The methods of `context` whose first argument is the name of a variable.
const NAMING: [&str; 3] = ["getVariable", "setVariable", "removeVariable"];
/// After these words, a slash begins a regular expression.
const BEFORE_VALUE: [&str; 8] = [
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
    /// The literals that may begin the URL of a call. One that is compared, or is in a list, may
    /// name a forbidden host.
    pub addresses: BTreeSet<String>,
    /// The names of variables that are given as literals.
    pub variables: BTreeSet<String>,
    /// How the computed names of variables begin. An empty text: a name may be anything.
    pub prefixes: BTreeSet<String>,
    /// The `variables` that it sets or removes.
    pub written: BTreeSet<String>,
    /// The `prefixes` of the variables that it sets or removes.
    pub written_prefixes: BTreeSet<String>,
    /// It may use the `content` or `body` of a message.
    pub uses_content: bool,
    /// It may use the object of the request.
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
    Mark(char),
}

impl ScriptSurvey {
    pub(crate) fn add(&mut self, tokens: &[(usize, ScriptToken<'_>)]) {
        use ScriptToken::{Mark, Pattern, Text, Word};
        for (at, (_, token)) in tokens.iter().enumerate() {
            let word = match token {
                Word(word) => *word,
                Text(text) => {
                    self.literals.insert(text.clone());
                    if text.contains("://") && is_passed_on(&tokens[..at], &tokens[at + 1..]) {
                        self.addresses.insert(text.clone());
                    }
                    text.as_str()
                }
                Pattern | Mark(_) => continue,
            };
            self.uses_content |= ["content", "body"].contains(&word);
            self.uses_request |= ["request", "proxyRequest", "targetRequest"].contains(&word);
            if !NAMING.contains(&word) {
                continue;
            }
            let (text, named, written) = match &tokens[at + 1..] {
                [(_, Mark('(')), (_, Text(name)), (_, Mark(',' | ')')), ..] => {
                    (name.as_str(), &mut self.variables, &mut self.written)
                }
                [(_, Mark('(')), (_, Text(start)), (_, Mark('+')), ..] => (
                    start.as_str(),
                    &mut self.prefixes,
                    &mut self.written_prefixes,
                ),
                _ => ("", &mut self.prefixes, &mut self.written_prefixes),
            };
            named.insert(text.to_owned());
            if word != "getVariable" {
                written.insert(text.to_owned());
            }
        }
    }
}

/// Whether the literal between these tokens is assigned, returned, or given to a function that may
/// call it.
fn is_passed_on(before: &[(usize, ScriptToken<'_>)], behind: &[(usize, ScriptToken<'_>)]) -> bool {
    use ScriptToken::{Mark, Text, Word};
    let is_examined = matches!(behind, [(_, Mark('=' | '!' | '.')), ..]);
    let is_value = match before {
        [.., (_, Mark('=' | '!' | '<' | '>')), (_, Mark('='))] => false,
        [.., (_, Mark('.')), (_, Word(method)), (_, Mark('('))] => ["get", "send"].contains(method),
        [.., (_, Word("RegExp")), (_, Mark('('))] => false,
        [
            ..,
            (_, Word("setVariable")),
            (_, Mark('(')),
            (_, Text(_)),
            (_, Mark(',')),
        ] => true,
        [.., (_, Mark('=' | '(' | ':' | '?' | '|') | Word("return"))] => true,
        _ => false,
    };
    is_value && !is_examined
}

/// The line and the name of the first thing that only the vendor's engine has.
pub(crate) fn first_foreign(tokens: &[(usize, ScriptToken<'_>)]) -> Option<(usize, String)> {
    use ScriptToken::{Mark, Word};
    (0..tokens.len()).find_map(|at| {
        let is_member = at > 0 && tokens[at - 1].1 == Mark('.');
        let what = match &tokens[at..] {
            [(_, Mark('.')), (_, Word("asXML")), ..] => "asXML is E4X".to_owned(),
            [(_, Mark('.')), (_, Mark('@')), ..] => "@ is E4X".to_owned(),
            [(_, Mark('=')), (_, Mark('<')), (_, Word(_)), ..] => {
                "an XML literal is E4X".to_owned()
            }
            [(_, Word("for")), (_, Word("each")), ..] => "for each is E4X".to_owned(),
            [
                (_, Word("new")),
                (_, Word(class @ ("XML" | "XMLList"))),
                (_, Mark('(')),
                ..,
            ] => format!("{class} is E4X"),
            _ if is_member => return None,
            [(_, Word("java")), (_, Mark('.')), (_, Word(name)), ..]
                if JAVA_PACKAGES.contains(name) =>
            {
                format!("java.{name} is Java")
            }
            [
                (_, Word(root @ ("Packages" | "javax"))),
                (_, Mark('.')),
                (_, Word(name)),
                ..,
            ] => {
                format!("{root}.{name} is Java")
            }
            [
                (_, Word(name @ ("importPackage" | "importClass" | "JavaImporter"))),
                (_, Mark('(')),
                ..,
            ] => {
                format!("{name} is Java")
            }
            _ => return None,
        };
        Some((tokens[at].0, what))
    })
}

/// The tokens of a text, each with its line. Any text has tokens: the engine finds the syntax
/// errors.
pub(crate) fn tokens(text: &str) -> Vec<(usize, ScriptToken<'_>)> {
    let is_word = |letter: char| letter.is_alphanumeric() || letter == '_' || letter == '$';
    let mut found = Vec::new();
    let mut letters = text.char_indices().peekable();
    // For each open brace: whether it is the `${` of a template.
    let mut braces: Vec<bool> = Vec::new();
    let (mut line, mut counted) = (1, 0);
    while let Some((at, letter)) = letters.next() {
        line += text[counted..at].matches('\n').count();
        counted = at;
        let resumes_template = letter == '}' && braces.pop() == Some(true);
        let token = match letter {
            _ if letter.is_whitespace() => continue,
            _ if is_word(letter) => {
                while letters.next_if(|(_, next)| is_word(*next)).is_some() {}
                ScriptToken::Word(&text[at..letters.peek().map_or(text.len(), |(end, _)| *end)])
            }
            '/' if text[at..].starts_with("//") || text[at..].starts_with("/*") => {
                let close = if text[at..].starts_with("//") {
                    "\n"
                } else {
                    "*/"
                };
                let end = text[at + 2..]
                    .find(close)
                    .map_or(text.len(), |length| at + 2 + length + close.len());
                while letters.next_if(|(next, _)| *next < end).is_some() {}
                continue;
            }
            '/' if expects_value(found.last()) => {
                skip_pattern(&mut letters);
                ScriptToken::Pattern
            }
            '\'' | '"' => ScriptToken::Text(literal(&mut letters, letter).0),
            _ if letter == '`' || resumes_template => {
                let (part, goes_on) = literal(&mut letters, '`');
                found.push((line, ScriptToken::Text(part)));
                if !goes_on {
                    continue;
                }
                braces.push(true);
                ScriptToken::Mark('+')
            }
            '{' => {
                braces.push(false);
                ScriptToken::Mark('{')
            }
            _ => ScriptToken::Mark(letter),
        };
        found.push((line, token));
    }
    found
}

fn expects_value(before: Option<&(usize, ScriptToken<'_>)>) -> bool {
    match before.map(|(_, token)| token) {
        None => true,
        Some(ScriptToken::Word(word)) => BEFORE_VALUE.contains(word),
        Some(ScriptToken::Mark(mark)) => !")]+-".contains(*mark),
        Some(ScriptToken::Text(_) | ScriptToken::Pattern) => false,
    }
}

/// Reads up to the closing quote. `true`: a `${` has ended this part of a template.
fn literal(letters: &mut Peekable<CharIndices<'_>>, quote: char) -> (String, bool) {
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
        survey.add(&tokens(text));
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
