//! Splits the text of an Apigee `<Condition>` into words, values and operators, for the parser.

use super::CompareOperator;
use super::error::InvalidCondition;

#[derive(Debug, Clone, PartialEq)]
pub enum ConditionToken {
    Open,
    Close,
    And,
    Or,
    Not,
    Operator(CompareOperator),
    /// The name of a variable, or `null`, `true`, `false`.
    Word(String),
    Text(String),
    Number(f64),
}

/// The symbolic tokens, longest first.
const SYMBOLS: [(&str, ConditionToken); 18] = [
    ("&&", ConditionToken::And),
    ("||", ConditionToken::Or),
    ("==", ConditionToken::Operator(CompareOperator::Equal)),
    ("=|", ConditionToken::Operator(CompareOperator::StartsWith)),
    (
        ":=",
        ConditionToken::Operator(CompareOperator::EqualIgnoringCase),
    ),
    ("!=", ConditionToken::Operator(CompareOperator::NotEqual)),
    (
        ">=",
        ConditionToken::Operator(CompareOperator::GreaterOrEqual),
    ),
    ("<=", ConditionToken::Operator(CompareOperator::LessOrEqual)),
    ("~~", ConditionToken::Operator(CompareOperator::JavaRegex)),
    ("~/", ConditionToken::Operator(CompareOperator::MatchesPath)),
    ("/~", ConditionToken::Operator(CompareOperator::MatchesPath)),
    ("=", ConditionToken::Operator(CompareOperator::Equal)),
    (">", ConditionToken::Operator(CompareOperator::Greater)),
    ("<", ConditionToken::Operator(CompareOperator::Less)),
    ("~", ConditionToken::Operator(CompareOperator::Matches)),
    ("!", ConditionToken::Not),
    ("(", ConditionToken::Open),
    (")", ConditionToken::Close),
];

fn keyword_or_word(text: &str) -> ConditionToken {
    use CompareOperator as Is;
    ConditionToken::Operator(match text.to_ascii_lowercase().as_str() {
        "and" => return ConditionToken::And,
        "or" => return ConditionToken::Or,
        "not" => return ConditionToken::Not,
        "equals" | "is" => Is::Equal,
        "notequals" | "isnot" => Is::NotEqual,
        "equalscaseinsensitive" => Is::EqualIgnoringCase,
        "greaterthan" => Is::Greater,
        "greaterthanorequals" => Is::GreaterOrEqual,
        "lesserthan" | "lessthan" => Is::Less,
        "lesserthanorequals" | "lessthanorequals" => Is::LessOrEqual,
        "startswith" => Is::StartsWith,
        "matches" | "like" => Is::Matches,
        "javaregex" => Is::JavaRegex,
        "matchespath" | "likepath" => Is::MatchesPath,
        _ => return ConditionToken::Word(text.to_owned()),
    })
}

/// Splits a condition into tokens.
///
/// # Errors
///
/// A quote is unterminated, or a character is unexpected.
pub fn tokenize(text: &str) -> Result<Vec<ConditionToken>, InvalidCondition> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        if matches!(tokens.last(), Some(ConditionToken::Operator(_)))
            && let Some(text) = unquoted_text(rest)
        {
            tokens.push(ConditionToken::Text(text.to_owned()));
            rest = rest[text.len()..].trim_start();
            continue;
        }

        let length = match first {
            '"' | '\'' => {
                let end = end_of_quote(rest, first).ok_or(InvalidCondition::UnclosedQuote)?;
                let inner = rest[1..end].to_owned();
                tokens.push(match first {
                    '"' => ConditionToken::Text(inner),
                    // Single quotes enclose the name of a variable.
                    _ => ConditionToken::Word(inner),
                });
                end + 1
            }
            first if first.is_ascii_alphabetic() || first == '_' => {
                let is_word_char =
                    |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
                let end = rest
                    .find(|letter| !is_word_char(letter))
                    .unwrap_or(rest.len());
                tokens.push(keyword_or_word(&rest[..end]));
                end
            }
            first if first.is_ascii_digit() || first == '-' => {
                let end = rest[1..].find(|letter: char| !letter.is_ascii_digit() && letter != '.');
                let end = end.map_or(rest.len(), |end| end + 1);
                let number = rest[..end]
                    .parse()
                    .map_err(|_| InvalidCondition::InvalidNumber(rest[..end].to_owned()))?;
                tokens.push(ConditionToken::Number(number));
                // Skip Java's suffixes for number types, as in `5L`.
                let has_suffix = rest[end..].starts_with(['f', 'F', 'd', 'D', 'l', 'L']);
                if has_suffix { end + 1 } else { end }
            }
            _ => {
                let symbol = SYMBOLS.iter().find(|(symbol, _)| rest.starts_with(symbol));
                let (symbol, token) = symbol.ok_or(InvalidCondition::UnexpectedCharacter(first))?;
                tokens.push(token.clone());
                symbol.len()
            }
        };
        rest = rest[length..].trim_start();
    }

    Ok(tokens)
}

/// Reads a leading path, a pattern or a content type without quotes, as in
/// `request.path MatchesPath /a/*`.
fn unquoted_text(text: &str) -> Option<&str> {
    let is_word_char =
        |letter: char| letter.is_ascii_alphanumeric() || "-_./*+%{}".contains(letter);
    let end = text
        .find(|letter| !is_word_char(letter))
        .unwrap_or(text.len());
    Some(&text[..end]).filter(|text| text.contains(['/', '*']))
}

/// The position of the closing quote. The text begins with the opening one.
fn end_of_quote(text: &str, quote: char) -> Option<usize> {
    text.char_indices()
        .skip(1)
        .find(|(_, letter)| *letter == quote)
        .map(|(index, _)| index)
}
