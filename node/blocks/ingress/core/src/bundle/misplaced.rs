//! Moves misplaced XML elements of an Apigee bundle to their place, with a warning, if they can
//! mean only one thing. Otherwise their steps would not run.
//!
//! A move never replaces an element that has content, never guesses an order or a direction, and
//! never gives a step a condition. So the proxy loses no check. `unread` reports what stays
//! misplaced.

use super::problems::ProblemList;
use super::unread::{ChildSchema, first_step, is_step};
use super::xml::XmlElement;

/// The children of an endpoint that have steps. It has each of them once.
const SECTIONS: [&str; 6] = [
    "PreFlow",
    "Flows",
    "PostFlow",
    "PostClientFlow",
    "FaultRules",
    "DefaultFaultRule",
];
/// The lists of an endpoint, each with the name of its items.
const LISTS: [(&str, &str); 2] = [("Flows", "Flow"), ("FaultRules", "FaultRule")];

/// Corrects an endpoint or a shared flow.
pub(crate) fn correct_flows(root: &mut XmlElement, problems: &mut ProblemList) {
    correct_case(root, problems);
    lift_sections(root, problems);
    for (list, item) in LISTS {
        wrap_items(root, list, item, problems);
    }
    drop_empty_duplicates(root, problems);
}

/// Corrects a policy: a header or parameter that is directly in `Set` or `Remove` is wrapped in its
/// list element.
pub(crate) fn correct_policy(element: &mut XmlElement, problems: &mut ProblemList) {
    let is_change = matches!(&*element.name, "Set" | "Remove");
    for child in &mut element.children {
        let is_pair = matches!(&*child.name, "Header" | "QueryParam" | "FormParam");
        if is_change && is_pair && child.attribute("name").is_some() {
            let name = format!("{}s", child.name);
            warn_of_move(child, &name, problems);
            *child = XmlElement {
                name,
                line: child.line,
                children: vec![child.clone()],
                ..XmlElement::default()
            };
        } else {
            correct_policy(child, problems);
        }
    }
}

/// Corrects the case of the names of elements that have steps: `<Postflow>` becomes `<PostFlow>`.
fn correct_case(element: &mut XmlElement, problems: &mut ProblemList) {
    let Some(schema) = ChildSchema::for_element(element) else {
        return;
    };

    for child in element
        .children
        .iter_mut()
        .filter(|child| first_step(child).is_some())
    {
        // Only the first matching flow or fault rule runs. Their names are not corrected, because
        // one that suddenly counts could hide another.
        let is_safe_to_correct = |name: &&str| LISTS.iter().all(|(_, item)| item != name);
        if let Some(name) = schema
            .canonical_name(&child.name)
            .filter(|name| *name != child.name)
            .filter(is_safe_to_correct)
        {
            problems.warn(format!(
                "line {}: <{}> is read as <{name}>",
                child.line, child.name
            ));
            name.clone_into(&mut child.name);
        }
        correct_case(child, problems);
    }
}

/// Moves a section inside a list, such as `DefaultFaultRule` in `FaultRules`, up to the endpoint.
fn lift_sections(root: &mut XmlElement, problems: &mut ProblemList) {
    let mut lifted = Vec::new();
    for list in root
        .children
        .iter_mut()
        .filter(|child| LISTS.iter().any(|(list, _)| *list == child.name))
    {
        lifted.extend(list.children.extract_if(.., |child| {
            SECTIONS.contains(&&*child.name) && has_content(child)
        }));
    }

    for section in lifted {
        warn_of_move(&section, &root.name, problems);
        root.children.push(section);
    }
}

/// Wraps items that are outside their list in a new list, unless the list has items of its own.
fn wrap_items(root: &mut XmlElement, list: &str, item: &str, problems: &mut ProblemList) {
    if root.children_named(list).any(has_content) || !root.children_named(item).any(has_content) {
        return;
    }

    let children: Vec<_> = root
        .children
        .extract_if(.., |child| child.name == item)
        .collect();
    for child in &children {
        warn_of_move(child, list, problems);
    }
    root.children.push(XmlElement {
        name: list.to_owned(),
        line: root.line,
        children,
        ..XmlElement::default()
    });
}

/// Removes empty duplicates of an element. Editors generate an empty `<Request/>`, and authors add
/// their own after it.
fn drop_empty_duplicates(element: &mut XmlElement, problems: &mut ProblemList) {
    for name in SECTIONS
        .into_iter()
        .chain(["Request", "Response", "Properties"])
    {
        if element.children_named(name).any(has_content) {
            for empty in element
                .children
                .extract_if(.., |child| child.name == name && !has_content(child))
            {
                problems.warn(format!(
                    "line {}: this <{name}> is empty, so the other one counts",
                    empty.line
                ));
            }
        }
    }

    for child in &mut element.children {
        drop_empty_duplicates(child, problems);
    }
}

/// Whether the element contains text or steps. Any element in a `Request` or a `Response` may be
/// meant as a step.
fn has_content(element: &XmlElement) -> bool {
    let has_steps =
        matches!(&*element.name, "Request" | "Response") && !element.children.is_empty();
    has_steps
        || is_step(element)
        || !element.trimmed_text().is_empty()
        || element.children.iter().any(has_content)
}

fn warn_of_move(element: &XmlElement, parent: &str, problems: &mut ProblemList) {
    problems.warn(format!(
        "line {}: <{}> belongs directly in <{parent}>, and is read so",
        element.line, element.name
    ));
}
