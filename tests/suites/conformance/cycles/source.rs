//! Reads the paths that a Rust file names. It works on tokens and does not parse the grammar.

use std::collections::BTreeMap;

/// A path such as `crate::owner::Owner`, as its segments.
pub type Segments<'a> = Vec<&'a str>;

/// The paths of one file, as they are written there.
#[derive(Default)]
pub struct Mentions<'a> {
    /// What each `use` brings in, by its name in this file.
    pub imports: BTreeMap<&'a str, Segments<'a>>,
    /// The paths in the code and in each private `use`. A `pub use` only passes a name on.
    pub used: Vec<Segments<'a>>,
    /// The `T` of each `impl T` and `impl Trait for T`.
    pub impl_types: Vec<Segments<'a>>,
}

impl<'a> Mentions<'a> {
    pub fn read(text: &'a str) -> Self {
        let tokens = tokenize(text);
        let mut mentions = Self::default();
        let mut rest = &tokens[..];

        loop {
            match rest {
                [] => return mentions,
                ["pub", "use", tree @ ..] | ["pub", "(", _, ")", "use", tree @ ..] => {
                    rest = tree;
                    mentions.imports.extend(take_use_tree(&mut rest, &[]));
                }
                ["use", tree @ ..] => {
                    rest = tree;
                    let imports = take_use_tree(&mut rest, &[]);
                    mentions
                        .used
                        .extend(imports.iter().map(|(_, path)| path.clone()));
                    mentions.imports.extend(imports);
                }
                ["}" | ";" | "]", "impl", header @ ..] => {
                    rest = header;
                    mentions.impl_types.push(self_type(header));
                }
                // Neither a field, a method nor a new name is a path.
                ["." | "mod" | "fn", name, after @ ..]
                    if is_word(name) && after.first() != Some(&"::") =>
                {
                    rest = after
                }
                [_label, ":", after @ ..] => rest = after,
                [word, ..] if is_word(word) => {
                    let path = take_path(&mut rest);
                    // A single word in lower case is a variable, unless it is called.
                    if path.len() > 1
                        || word.starts_with(char::is_uppercase)
                        || rest.first() == Some(&"(")
                    {
                        mentions.used.push(path);
                    }
                }
                [_, after @ ..] => rest = after,
            }
        }
    }
}

/// Takes `a::b::C` from the front.
fn take_path<'a>(tokens: &mut &[&'a str]) -> Segments<'a> {
    let mut path = Vec::new();
    while let [word, after @ ..] = *tokens
        && (is_word(word) || *word == "*")
    {
        path.push(*word);
        *tokens = after;
        let ["::", after @ ..] = after else { break };
        *tokens = after;
    }
    path
}

/// Takes `a::{self, b::{C, D as E}}` from the front. Returns each name with its whole path.
fn take_use_tree<'a>(tokens: &mut &[&'a str], prefix: &[&'a str]) -> Vec<(&'a str, Segments<'a>)> {
    let mut path = [prefix, &take_path(tokens)].concat();
    path.pop_if(|last| *last == "self");

    match *tokens {
        ["{", ..] => {
            let mut names = Vec::new();
            while tokens
                .split_off_first()
                .is_some_and(|separator| *separator != "}")
            {
                if tokens.first() != Some(&"}") {
                    names.extend(take_use_tree(tokens, &path));
                }
            }
            names
        }
        ["as", name, after @ ..] => {
            *tokens = after;
            vec![(*name, path)]
        }
        _ => vec![(path.last().copied().unwrap_or_default(), path)],
    }
}

/// Returns the type that an `impl` is for, given the tokens after the keyword.
fn self_type<'a>(header: &[&'a str]) -> Segments<'a> {
    let mut depth = 0;
    let mut outside_generics = Vec::new();
    for &token in header {
        match token {
            "{" | "where" => break,
            "<" => depth += 1,
            ">" => depth -= 1,
            "for" if depth == 0 => outside_generics.clear(),
            _ if depth == 0 => outside_generics.push(token),
            _ => {}
        }
    }

    take_path(&mut &outside_generics[..])
}

fn is_word_character(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

fn is_word(token: &str) -> bool {
    token.chars().all(is_word_character)
}

/// Splits a text into words, literals and punctuation, and drops its comments.
fn tokenize(mut text: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    loop {
        text = text.trim_start();
        if text.is_empty() {
            return tokens;
        }

        let (token, rest) = text.split_at(token_length(text).unwrap_or(text.len()));
        if !token.starts_with("//") {
            tokens.push(token);
        }
        text = rest;
    }
}

/// Returns the length of the first token in bytes, or `None` if it does not end before the text
/// does.
fn token_length(text: &str) -> Option<usize> {
    let offset_after = |start: usize, end: &str| Some(start + text[start..].find(end)? + end.len());
    match text.as_bytes() {
        [b'/', b'/', ..] => text.find('\n'),
        [b':', b':', ..] | [b'-', b'>', ..] => Some(2),
        [b'\'', b'\\', ..] => offset_after(3, "'"),
        [b'\'', _, b'\'', ..] => Some(3),
        [b'"', ..] => {
            let mut offset = 1;
            loop {
                match text.as_bytes().get(offset)? {
                    b'"' => return Some(offset + 1),
                    b'\\' => offset += 2,
                    _ => offset += 1,
                }
            }
        }
        _ if text.starts_with(is_word_character) => {
            let (word, rest) = text.split_at(text.find(|next| !is_word_character(next))?);
            let (hashes, rest) = rest.split_at(rest.find(|next| next != '#')?);
            let is_raw_string = ["r", "br"].contains(&word) && rest.starts_with('"');
            if is_raw_string {
                offset_after(word.len() + hashes.len() + 1, &format!("\"{hashes}"))
            } else {
                Some(word.len())
            }
        }
        _ => text.chars().next().map(char::len_utf8),
    }
}
