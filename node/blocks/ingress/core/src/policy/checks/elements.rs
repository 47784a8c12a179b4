//! Parses the XML elements that several checking policies (JWT, HMAC, threat protection, OpenAPI)
//! share: values, limits, secrets, source messages and encodings.

use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD;

use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::message::HttpMessage;
use crate::policy::TextOrRef;
use crate::variable::state::HeldKind;
use crate::variable::{FlowState, VariableId};

/// Elements that editors write, and that have no effect in Apigee either.
const WITHOUT_EFFECT: [&str; 5] = [
    "DisplayName",
    "Description",
    "Properties",
    "FaultRules",
    "CustomClaims",
];

/// Reports each non-empty child that the policy would not read, so that a check is never skipped
/// silently.
///
/// Both lists are names separated by spaces. Of the children with a name in `single_names`, only
/// the first is read.
pub(super) fn refuse_unknown_children(
    element: &XmlElement,
    single_names: &str,
    repeatable_names: &str,
    compiler: &mut BundleCompiler<'_>,
) {
    for child in &element.children {
        let XmlElement { line, name, .. } = child;
        let is_in = |list: &str| list.split_whitespace().any(|known| known == name);
        let is_first = element
            .child(name)
            .is_some_and(|first| std::ptr::eq(first, child));
        let is_read = is_in(repeatable_names) || (is_in(single_names) && is_first);
        let is_empty = child.is_blank() && child.attributes.is_empty();

        if !is_read && !is_empty && !WITHOUT_EFFECT.contains(&name.as_str()) {
            let qualifier = if is_in(single_names) { "a second " } else { "" };
            compiler.problems.error(format!(
                "line {line}: {qualifier}<{name}> has no effect in <{}>",
                element.name
            ));
        }
    }
}

/// Parses a child with a text or a `ref`. Returns `None` if the child is missing or has neither.
pub(super) fn optional_setting(
    element: &XmlElement,
    name: &str,
    compiler: &mut BundleCompiler<'_>,
) -> Option<TextOrRef> {
    let child = element
        .child(name)
        .filter(|child| !child.trimmed_text().is_empty() || reference(child).is_some())?;
    Some(TextOrRef::parse(child, compiler))
}

/// Parses the highest value that a child allows. There is no limit without the child, or with a
/// negative number.
pub(super) fn parse_limit(
    element: &XmlElement,
    name: &str,
    compiler: &mut BundleCompiler<'_>,
) -> usize {
    let number = element.child_text(name).unwrap_or("-1").parse::<i64>();
    if number.is_err() {
        compiler
            .problems
            .error(format!("line {}: <{name}> must be a number", element.line));
    }
    number
        .ok()
        .and_then(|number| usize::try_from(number).ok())
        .unwrap_or(usize::MAX)
}

/// Returns the variable name in the attribute `ref`, unless it is missing or empty.
pub(super) fn reference(element: &XmlElement) -> Option<&str> {
    element.attribute("ref").filter(|name| !name.is_empty())
}

/// Returns the variable that holds a secret. Reports the problem and returns `None` if the element
/// has no `ref`, or contains the secret itself.
pub(super) fn secret_variable(
    element: &XmlElement,
    compiler: &mut BundleCompiler<'_>,
) -> Option<VariableId> {
    let XmlElement { line, name, .. } = element;
    if !element.trimmed_text().is_empty() {
        let text = format!(
            "line {line}: <{name}> may not have the secret itself; name a variable with `ref`"
        );
        compiler
            .problems
            .error_with_code("InvalidSecretInConfig", text);
        return None;
    }

    let Some(variable) = reference(element) else {
        compiler.problems.error_with_code(
            "EmptyElementForKeyConfiguration",
            format!("line {line}: <{name}> needs a `ref`"),
        );
        return None;
    };
    Some(compiler.variable(variable))
}

/// Returns the message of a `<Source>`. `kind` is the part of the fault's code after `steps.`.
pub(super) fn source_message<'a>(
    source: VariableId,
    kind: &str,
    step: &str,
    state: &'a FlowState,
) -> Result<&'a HttpMessage, FlowFault> {
    state.message(source).ok_or_else(|| {
        let name = state.names().name(source);
        if state.held_kind(source) == HeldKind::Scalar {
            let text = format!("Variable {name} does not resolve to a Message");
            return FlowFault::for_step(kind, "NonMessageVariable", text);
        }

        let code = if kind.ends_with("threatprotection") {
            "SourceUnavailable"
        } else {
            "SourceMessageNotAvailable"
        };
        FlowFault::for_step(
            kind,
            code,
            format!("{name} message is not available for {step}"),
        )
    })
}

/// The encoding of bytes as text, from the attribute `encoding`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ByteEncoding {
    Utf8,
    Hex,
    Base64,
    Base64Url,
}

impl ByteEncoding {
    /// Reads the attribute `encoding`, falling back to `default`. An unknown value is reported.
    pub(super) fn from_attribute(
        element: &XmlElement,
        default: Self,
        compiler: &mut BundleCompiler<'_>,
    ) -> Self {
        match &*element
            .attribute("encoding")
            .unwrap_or_default()
            .to_ascii_lowercase()
            .replace('-', "")
        {
            "" => default,
            "utf8" => Self::Utf8,
            "hex" | "base16" => Self::Hex,
            "base64" => Self::Base64,
            "base64url" => Self::Base64Url,
            other => {
                let text = format!("line {}: there is no encoding {other:?}", element.line);
                compiler
                    .problems
                    .error_with_code("InvalidValueForElement", text);
                default
            }
        }
    }

    /// Decodes `text`. Base64 may have either alphabet, and needs no padding.
    pub(super) fn decode(self, text: &str) -> Option<Vec<u8>> {
        match self {
            Self::Utf8 => Some(text.as_bytes().to_vec()),
            Self::Hex => hex::decode(text.split_whitespace().collect::<String>()).ok(),
            Self::Base64 | Self::Base64Url => {
                let standard = text
                    .trim()
                    .trim_end_matches('=')
                    .replace('-', "+")
                    .replace('_', "/");
                BASE64_STANDARD_NO_PAD.decode(standard).ok()
            }
        }
    }
}
