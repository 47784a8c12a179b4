//! Compiles the elements `Copy`, `Remove`, `Add`, `Set` and `AssignVariable` of an Apigee policy,
//! when its proxy is deployed.

use http::header::HeaderName;

use super::parts::ChangedPart;
use super::{AssignedValue, MessageChange};
use crate::bundle::XmlElement;
use crate::bundle::xml::parse_bool;
use crate::compile::BundleCompiler;
use crate::target::TargetUrl;
use crate::template::{MessageTemplate, TemplateSyntax};

/// Parses the parts that `Copy` or `Remove` selects. `None` means the whole message.
pub fn parse_selected_parts(
    element: &XmlElement,
    compiler: &mut BundleCompiler<'_>,
) -> Option<Vec<ChangedPart>> {
    let mut parts = Vec::new();
    for child in &element.children {
        let simple = match &*child.name {
            "Headers" | "QueryParams" | "FormParams" => {
                parts.extend(
                    parse_list_parts(element, child, compiler)
                        .into_iter()
                        .map(|(part, _)| part),
                );
                continue;
            }
            "Payload" => ChangedPart::Payload,
            "Verb" => ChangedPart::Verb,
            "Version" => ChangedPart::Version,
            "Path" => ChangedPart::Path,
            "StatusCode" => ChangedPart::Status,
            "ReasonPhrase" => ChangedPart::Reason,
            _ => {
                report_unread(element, child, compiler);
                continue;
            }
        };

        // An empty element means `true`, except `Payload` in `Remove`: editors write this one
        // everywhere.
        let is_chosen = match (&*element.name, &simple) {
            ("Remove", ChangedPart::Payload) => {
                let (line, text) = (child.line, child.trimmed_text());
                if !text.is_empty() && parse_bool(text).is_none() {
                    compiler.problems.error(format!(
                        "line {line}: <Payload> must be true or false, not {text:?}"
                    ));
                }
                parse_bool(text) == Some(true)
            }
            ("Copy", _) if child.trimmed_text().is_empty() => {
                compiler.environment.choices.empty_copy_counts
            }
            _ => parse_bool(child.trimmed_text()) != Some(false),
        };
        if is_chosen {
            parts.push(simple);
        }
    }

    (!element.children.is_empty()).then_some(parts)
}

/// Reports an element of a change that names no part. It is an error if the message would keep what
/// the client has sent although the bundle removes or replaces it.
fn report_unread(change: &XmlElement, unread: &XmlElement, compiler: &mut BundleCompiler<'_>) {
    let text = format!(
        "line {}: <{}> has no effect at this place in <{}>",
        unread.line, unread.name, change.name
    );

    let name = unread.name.to_ascii_lowercase();
    let is_pair = ["header", "queryparam", "formparam"]
        .iter()
        .any(|kind| name.starts_with(*kind));
    let is_empty = unread.is_blank() && unread.attributes.is_empty();
    let is_error = match &*change.name {
        // Editors write an empty `<Header/>`. But an empty `<headers/>` is meant to remove all.
        "Remove" => !is_empty || name.ends_with('s'),
        "Set" => is_pair && !is_empty,
        _ => false,
    };

    if is_error {
        compiler.problems.error(text);
    } else {
        compiler.problems.warn(text);
    }
}

/// Parses the parts that the children of `Headers`, `QueryParams` or `FormParams` name. A list
/// without children yields one part that stands for all.
fn parse_list_parts<'a>(
    change: &XmlElement,
    list: &'a XmlElement,
    compiler: &mut BundleCompiler<'_>,
) -> Vec<(ChangedPart, &'a XmlElement)> {
    for nameless in list
        .children
        .iter()
        .filter(|child| child.attribute("name").is_none())
    {
        report_unread(change, nameless, compiler);
    }

    if list.children.is_empty() {
        return parse_list_part(list, None, compiler)
            .into_iter()
            .map(|part| (part, list))
            .collect();
    }
    let children = list
        .children
        .iter()
        .filter(|child| child.attribute("name").is_some());
    children
        .filter_map(|child| {
            Some((
                parse_list_part(list, child.attribute("name"), compiler)?,
                child,
            ))
        })
        .collect()
}

/// Parses the name of one item of `list`. A suffix such as `.2` selects one of several values.
fn parse_list_part(
    list: &XmlElement,
    name: Option<&str>,
    compiler: &mut BundleCompiler<'_>,
) -> Option<ChangedPart> {
    let (name, nth) = match name.and_then(|name| Some((name, name.rsplit_once('.')?))) {
        Some((whole, (name, nth))) => match nth.parse::<usize>() {
            Ok(0) => {
                compiler.problems.error_with_code(
                    "InvalidIndex",
                    format!("line {}: {whole}: numbers begin at 1", list.line),
                );
                (Some(name), None)
            }
            Ok(nth) => (Some(name), Some(nth)),
            Err(_) => (Some(whole), None),
        },
        None => (name, None),
    };

    match &*list.name {
        "QueryParams" => Some(ChangedPart::Query(name.map(str::to_owned), nth)),
        "FormParams" => Some(ChangedPart::Form(name.map(str::to_owned), nth)),
        _ => match name
            .map(|name| HeaderName::from_bytes(name.as_bytes()))
            .transpose()
        {
            Ok(name) => Some(ChangedPart::Header(name, nth)),
            Err(_) => {
                let name = name.unwrap_or_default();
                compiler.problems.error(format!(
                    "line {}: {name:?} is no name of a header",
                    list.line
                ));
                None
            }
        },
    }
}

/// Parses the parts of `Set` or `Add` with their texts. Content types of payloads go to `types`.
pub fn parse_written_parts(
    element: &XmlElement,
    compiler: &mut BundleCompiler<'_>,
    types: &mut Vec<MessageTemplate>,
) -> Vec<(ChangedPart, MessageTemplate)> {
    let mut parts = Vec::new();
    for child in &element.children {
        let simple = match &*child.name {
            "Headers" | "QueryParams" | "FormParams" => {
                if !child.children.is_empty() {
                    for (part, value) in parse_list_parts(element, child, compiler) {
                        parts.push((part, compiler.template(value.trimmed_text())));
                    }
                }
                continue;
            }
            "Payload" => {
                if let Some(text) = child.attribute("contentType") {
                    types.push(compiler.template(text));
                }
                if child.trimmed_text().is_empty() {
                    continue;
                }

                let mark =
                    |name: &str, default: &str| child.attribute(name).unwrap_or(default).to_owned();
                let syntax = TemplateSyntax {
                    prefix: mark("variablePrefix", "{"),
                    suffix: mark("variableSuffix", "}"),
                    is_url: false,
                };
                parts.push((
                    ChangedPart::Payload,
                    compiler.template_with(&child.text, &syntax),
                ));
                continue;
            }
            "Verb" => ChangedPart::Verb,
            "Version" => ChangedPart::Version,
            "Path" => ChangedPart::Path,
            "StatusCode" => ChangedPart::Status,
            "ReasonPhrase" => ChangedPart::Reason,
            _ => {
                report_unread(element, child, compiler);
                continue;
            }
        };
        if !child.trimmed_text().is_empty() {
            parts.push((simple, compiler.template(child.trimmed_text())));
        }
    }

    parts
}

/// Parses an `AssignVariable`. Reports the problem and returns `None` if it is invalid.
pub fn parse_assignment(
    element: &XmlElement,
    compiler: &mut BundleCompiler<'_>,
) -> Option<MessageChange> {
    let Some(name) = element
        .child_text("Name")
        .filter(|name| !name.contains(char::is_whitespace))
    else {
        let text = format!("line {}: an AssignVariable needs a Name", element.line);
        compiler
            .problems
            .error_with_code("InvalidVariableName", text);
        return None;
    };
    let variable = compiler.output(name);
    // A URL that the bundle itself spells out is trusted, unlike one that a client may choose.
    if name.ends_with("target.url") {
        let texts = ["Value", "Template"]
            .into_iter()
            .filter_map(|child| element.child_text(child));
        let urls = texts
            .filter(|text| TargetUrl::parse(text, true, None).is_ok())
            .map(str::to_owned);
        compiler.names.literal_urls.extend(urls);
    }

    let template = element.child("Template");
    let value = if let Some(url) = element.child_text("ResourceURL") {
        let path = url.replacen("://", "/", 1);
        match compiler
            .files
            .files
            .get(&format!("resources/{path}"))
            .cloned()
        {
            // The file is not a template: an OpenAPI file has paths such as `/pets/{id}`.
            Some(file) => AssignedValue::Text(compiler.resource_text(url, &file)?),
            None => {
                compiler.problems.error(format!(
                    "line {}: the bundle has no resource {url}",
                    element.line
                ));
                return None;
            }
        }
    } else if let Some(reference) = template.and_then(|template| template.attribute("ref")) {
        compiler.expect_any_template();
        AssignedValue::TemplateIn(compiler.variable(reference))
    } else if let Some(template) = template.filter(|template| !template.trimmed_text().is_empty()) {
        AssignedValue::Template(compiler.template(template.trimmed_text()))
    } else if let Some(reference) = element.child_text("Ref") {
        AssignedValue::Copy(
            compiler.variable(reference),
            element.child_text("Value").map(str::to_owned),
        )
    } else if let Some(text) = element.child("Value") {
        AssignedValue::Text(text.trimmed_text().to_owned())
    } else if let Some(property) = element.child_text("PropertySetRef") {
        AssignedValue::Copy(compiler.variable(&format!("propertyset.{property}")), None)
    } else {
        // The variable gets its own value, so it stays as it is.
        AssignedValue::Copy(variable, None)
    };

    Some(MessageChange::Assign { variable, value })
}
