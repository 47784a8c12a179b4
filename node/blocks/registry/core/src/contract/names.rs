//! Detects class and method names that a contract generator invented, and replaces them with the
//! true ones. An unknown name stays empty.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use super::methods::{MethodParameter, ServiceMethod};
use super::operations::{ANY_VERB, name_stem};
use super::parameters::UNNAMED_BODY;

/// How many methods with the same path are compared.
const MAX_METHODS_PER_PATH: usize = 16;
/// How many segments a context path may have.
const MAX_CONTEXT_DEPTH: usize = 4;

/// Removes names that a generator invented. Returns whether the method now lacks its own name or
/// that of its class.
///
/// Spring Cloud Huawei writes the path in place of the method's name. springdoc writes the tag
/// `stock-controller` in place of the class, and numbers methods of the same name.
pub fn clear_generated_names(method: &mut ServiceMethod) -> bool {
    if method.name.is_empty() || method.name.starts_with('/') {
        method.name.clear();
        // Without a package, the controller is only an OpenAPI tag and not a class.
        if !method.controller.contains('.') {
            method.controller.clear();
        }
        return true;
    }

    let is_tag = method.controller.contains(['-', ' ']);
    if method.controller.ends_with("-controller") {
        method.name = name_stem(&method.name).to_owned();
    }
    if is_tag {
        method.controller.clear();
    }
    is_tag
}

/// Two lists of the same methods, paired by path and verb.
#[derive(Debug, Default)]
pub struct PairedMethods {
    /// The methods in both lists, with their true names and their descriptions.
    pub paired: Vec<ServiceMethod>,
    /// The methods that have true names, but no described counterpart.
    pub only_named: Vec<ServiceMethod>,
    /// The described methods that have no named counterpart.
    pub only_described: Vec<ServiceMethod>,
}

/// Pairs the `described` methods of a contract with the `named` ones, which have the true names.
///
/// Strings are moved rather than copied, so the result is no larger than the two lists.
pub fn pair_methods(described: Vec<ServiceMethod>, named: Vec<ServiceMethod>) -> PairedMethods {
    // Each described method, and whether it has been paired.
    let mut by_path: BTreeMap<String, Vec<(ServiceMethod, bool)>> = BTreeMap::new();
    let context_path = infer_context_path(&described, &named).to_owned();
    for method in described {
        let path = first_path(&method);
        by_path
            .entry(path.strip_prefix(&context_path).unwrap_or(path).to_owned())
            .or_default()
            .push((method, false));
    }

    let mut result = PairedMethods::default();
    for mut method in named {
        let mut is_paired = false;
        for path in method.paths.clone() {
            let candidates = by_path.get_mut(&path).into_iter().flatten();
            for (other, is_used) in candidates.take(MAX_METHODS_PER_PATH) {
                let shares_verb = other
                    .verbs
                    .iter()
                    .any(|verb| verb == ANY_VERB || accepts(&method, verb));
                if shares_verb {
                    if !is_paired && !*is_used {
                        take_descriptions(&mut method, other);
                    }
                    is_paired = true;
                    *is_used = true;
                }
            }
        }

        let list = if is_paired {
            &mut result.paired
        } else {
            &mut result.only_named
        };
        list.push(method);
    }

    result.only_described = by_path
        .into_values()
        .flatten()
        .filter(|(_, used)| !used)
        .map(|(unpaired, _)| unpaired)
        .collect();
    result
}

/// Infers the context path, which contracts include and Spring's mappings omit.
///
/// It is the common prefix of all described paths whose removal gives the most of them a
/// counterpart.
fn infer_context_path<'d>(described: &'d [ServiceMethod], named: &[ServiceMethod]) -> &'d str {
    let named_paths: BTreeSet<&str> = named
        .iter()
        .flat_map(|method| &method.paths)
        .map(String::as_str)
        .collect();
    // Gives `None` if a described path lacks the prefix.
    let count_matches = |context: &str| -> Option<usize> {
        let mut count = 0;
        for method in described {
            let suffix = first_path(method).strip_prefix(context)?;
            if named_paths.contains(suffix) {
                count += 1;
            }
        }
        Some(count)
    };

    let first = described.first().map_or("", first_path);
    let prefixes = first
        .match_indices('/')
        .take(MAX_CONTEXT_DEPTH + 1)
        .filter_map(|(index, _)| first.get(..index));
    // Unlike `max_by_key`, this takes the first, and so the shortest, of equally good prefixes.
    prefixes
        .min_by_key(|context| Reverse(count_matches(context)))
        .unwrap_or_default()
}

fn first_path(method: &ServiceMethod) -> &str {
    method.paths.first().map_or("", String::as_str)
}

fn accepts(method: &ServiceMethod, verb: &str) -> bool {
    method
        .verbs
        .iter()
        .any(|accepted| accepted == verb || accepted == ANY_VERB)
}

/// Moves descriptions, type arguments and parameter names from `described` into `method`.
///
/// A contract leaves out some parameters, and lists the body last. So a parameter gets a name only
/// if both lists have equally many of its type, and the body is not among them.
fn take_descriptions(method: &mut ServiceMethod, described: &mut ServiceMethod) {
    if method.detail.is_empty() {
        method.detail = take(&mut described.detail);
    }
    if method.return_detail.is_empty() {
        method.return_detail = take(&mut described.return_detail);
    }

    // A contract that knows the class also knows the true type arguments.
    let has_true_types = described.controller == method.controller;
    let add_type_arguments = |target: &mut String, other: &mut String| {
        if has_true_types
            && other
                .split_once('<')
                .is_some_and(|(class, _)| class == target)
        {
            *target = take(other);
        }
    };
    add_type_arguments(&mut method.return_type, &mut described.return_type);

    let mut others = group_by_type(&mut described.parameters);
    for (java_type, target) in group_by_type(&mut method.parameters) {
        let others = others.remove(&java_type).unwrap_or_default();
        if target.len() != others.len() || others.iter().any(|other| other.name == UNNAMED_BODY) {
            continue;
        }
        for (target, other) in target.into_iter().zip(others) {
            add_type_arguments(&mut target.java_type, &mut other.java_type);
            if is_numbered(&target.name) {
                target.name = take(&mut other.name);
            }
            if target.detail.is_empty() {
                target.detail = take(&mut other.detail);
            }
        }
    }
}

/// Whether this is `arg0`, `arg1` and so on.
fn is_numbered(name: &str) -> bool {
    name.strip_prefix("arg")
        .is_some_and(|number| number.parse::<u8>().is_ok())
}

/// Groups parameters by the simple name of their type. A primitive type counts as its class.
fn group_by_type(
    parameters: &mut [MethodParameter],
) -> BTreeMap<String, Vec<&mut MethodParameter>> {
    let mut groups: BTreeMap<String, Vec<&mut MethodParameter>> = BTreeMap::new();
    for parameter in parameters {
        let class = parameter.java_type.split('<').next().unwrap_or_default();
        let simple = class
            .rsplit(['.', '$'])
            .next()
            .unwrap_or_default()
            .to_lowercase();
        groups
            .entry(if simple == "int" {
                "integer".to_owned()
            } else {
                simple
            })
            .or_default()
            .push(parameter);
    }
    groups
}
