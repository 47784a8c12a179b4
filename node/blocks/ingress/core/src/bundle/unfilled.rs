//! Finds template placeholders in an Apigee bundle that its build tool has not filled in. A
//! placeholder may stand for steps or rules, so such a bundle would deploy without its checks.

use std::sync::LazyLock;

use regex::Regex;

use super::problems::ProblemList;
use super::xml::XmlElement;

/// Matches `#name#`, `@name@`, `{{ name }}` or `${NAME}`. A lower-case `${name}` does not match,
/// because it may be a dollar sign followed by a flow variable.
static PLACEHOLDER: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"(?-u)# ?[\w.-]+ ?#|@[\w.-]+@|\{\{ *[\w.-]+ *\}\}|\$\{[A-Z][A-Z0-9_]*\}")
        .expect("a constant pattern")
});
/// The minimum number of letters and digits in a word. A text with fewer is a typo, such as a
/// second `>`. But `%s`, `$1` and `{0}` are placeholders, not typos.
const MIN_WORD_CHARS: usize = 3;
/// The elements of policies that check or remove nothing if they have a text in place of their
/// children.
const POLICY_LISTS: &str = "IPRules MatchRule NameLimits StructureLimits ValueLimits \
                            AdditionalClaims AdditionalHeaders JSONPayload XMLPayload Options \
                            CacheKey Set Remove Headers QueryParams FormParams";

/// Checks the text of an element of an endpoint, of a shared flow or of a connection.
pub(super) fn check_text(element: &XmlElement, problems: &mut ProblemList) {
    let XmlElement { line, name, .. } = element;
    let text = element.trimmed_text();
    let placeholder = match &**name {
        "BasePath" | "URL" | "Path" => PLACEHOLDER.find(text),
        // A condition may compare with any text in quotes, so only the parts outside of quotes are
        // searched.
        "Condition" => text
            .split('"')
            .step_by(2)
            .find_map(|part| PLACEHOLDER.find(part)),
        _ => None,
    };

    if let Some(found) = placeholder {
        problems.error(format!(
            "line {line}: <{name}> has the unfilled placeholder {:.40}",
            found.as_str()
        ));
    }
}

/// Checks an element that may have only other elements.
pub(super) fn check_container(element: &XmlElement, problems: &mut ProblemList) {
    let XmlElement { line, name, .. } = element;
    let text = element.trimmed_text();
    let has_word = text
        .chars()
        .filter(|letter| letter.is_alphanumeric())
        .count()
        >= MIN_WORD_CHARS;
    // Real bundles have comments in the syntax of other languages, and stray words in connections.
    // Neither stands for a step.
    let is_comment = ["# ", "## ", "//", "/*"]
        .iter()
        .any(|mark| text.starts_with(mark));
    let is_typo = !has_word && !text.contains(['%', '$', '{']);
    let is_harmless = is_typo || is_comment || name.ends_with("Connection") || name == "SSLInfo";

    if PLACEHOLDER.is_match(text) || !is_harmless {
        refuse_text(element, problems);
    } else if !text.is_empty() {
        problems.warn(format!(
            "line {line}: the text `{text:.40}` has no effect in <{name}>"
        ));
    }
}

/// Checks a policy and its lists. Its values may have any text.
pub(crate) fn check_placeholders(policy: &XmlElement, problems: &mut ProblemList) {
    if PLACEHOLDER.is_match(policy.trimmed_text()) {
        refuse_text(policy, problems);
    }
    for list in POLICY_LISTS
        .split_whitespace()
        .flat_map(|name| policy.children_named(name))
    {
        check_placeholders(list, problems);
    }
}

fn refuse_text(element: &XmlElement, problems: &mut ProblemList) {
    let XmlElement { line, name, .. } = element;
    let text = element.trimmed_text();
    problems.error(format!(
        "line {line}: <{name}> needs elements, not `{text:.40}`; is it an unfilled template?"
    ));
}
