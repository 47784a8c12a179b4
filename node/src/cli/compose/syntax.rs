//! The syntax inside the values of a Compose file: variables and command lines.
//!
//! Source: the Compose Specification, "Interpolation".

use std::collections::BTreeMap;

/// Variables by name.
pub type ComposeVariables = BTreeMap<String, String>;

/// Replaces `$NAME`, `${NAME}` and the forms with `-`, `+` and `?`. An unset variable is empty,
/// even a required one: Compose reports that.
pub fn interpolate(text: &str, variables: &ComposeVariables) -> String {
    let mut output = String::new();
    // For each `${` that is still open, where its content begins in `output`.
    let mut open = Vec::new();
    let mut chars = text.chars().peekable();

    while let Some(c) = chars.next() {
        if c == '}'
            && let Some(start) = open.pop()
        {
            let expression = output.split_off(start);
            output += evaluate(&expression, variables);
        } else if c != '$' || chars.next_if_eq(&'$').is_some() {
            output.push(c);
        } else if chars.next_if_eq(&'{').is_some() {
            open.push(output.len());
        } else {
            let name: String = std::iter::from_fn(|| chars.next_if(|c| is_name_char(*c))).collect();
            output += evaluate(&name, variables);
        }
    }
    output
}

/// Evaluates the content of `${...}`.
fn evaluate<'a>(expression: &'a str, variables: &'a ComposeVariables) -> &'a str {
    let operation = expression.trim_start_matches(is_name_char);
    let name = &expression[..expression.len() - operation.len()];
    // After a colon, an empty variable counts as unset.
    let value = variables
        .get(name)
        .map(String::as_str)
        .filter(|value| !value.is_empty() || !operation.starts_with(':'));

    match operation.trim_start_matches(':').split_at_checked(1) {
        Some(("-", default)) => value.unwrap_or(default),
        Some(("+", replacement)) => value.map_or("", |_| replacement),
        Some(_) | None => value.unwrap_or_default(),
    }
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Splits a command line into words, with the quotes and backslashes of a shell.
pub fn split_words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut chars = line.chars();

    while let Some(c) = chars.next() {
        match (quote, c) {
            (Some(open), _) if c == open => quote = None,
            (None, '"' | '\'') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None, _) if c.is_whitespace() => words.extend(word.take()),
            (None | Some('"'), '\\') => word.get_or_insert_default().extend(chars.next()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}

/// Returns the words of a script, without quotes and operators.
pub fn tokens(script: &str) -> impl Iterator<Item = &str> {
    script
        .split(|c: char| c.is_whitespace() || "\"'`;&|()<>".contains(c))
        .filter(|word| !word.is_empty())
}

/// Returns the words of a script as names of programs, that is without their directories.
pub fn programs(script: &str) -> impl Iterator<Item = &str> {
    tokens(script).filter_map(|word| word.rsplit('/').next())
}

/// Returns the name of a program or an image, without directory, tag and digest.
pub fn base_name(path: &str) -> &str {
    let name = path.rsplit('/').next().unwrap_or(path);
    name.split([':', '@']).next().unwrap_or(name)
}
