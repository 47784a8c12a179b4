//! Apigee's `KeyValueMapOperations` policy, which reads and changes named maps. Proxies keep
//! settings and other values there that outlive a request.

use std::collections::HashMap;
use std::pin::pin;
use std::time::Duration;

use callboard_util::work::{OverBudget, WorkBudget};
use futures_util::future::{Either, select};

use super::caches::TextOrRef;
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::outside::{KeyValueMapError, MapEntry, Outside, ScopedKey};
use crate::variable::{FlowState, VariableId};

#[derive(Debug, Clone)]
enum MapOperation {
    Get {
        target: VariableId,
        index: Option<usize>,
    },
    /// Stores the values as a list, from which a `Get` can read one by its index.
    Put {
        values: Vec<TextOrRef>,
        replaces: bool,
    },
    Delete,
}

/// A compiled `KeyValueMapOperations` policy.
#[derive(Debug, Clone)]
pub struct KeyValueMapPolicy {
    map_name: TextOrRef,
    /// The proxy or policy that owns the entries. It is empty if the whole environment shares them.
    scope: String,
    /// The operations, each with the parts of its key.
    operations: Vec<(Vec<TextOrRef>, MapOperation)>,
    /// The initial entries of the map. A flow can replace them.
    initial: HashMap<String, String>,
}

impl KeyValueMapPolicy {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        let name = element
            .attribute("mapIdentifier")
            .unwrap_or("kvmap")
            .to_owned();
        let default_name = XmlElement {
            text: name,
            ..XmlElement::default()
        };
        let store = TextOrRef::parse(element.child("MapName").unwrap_or(&default_name), compiler);
        let scope = match element.child_text("Scope").unwrap_or("environment") {
            "apiproxy" => compiler.proxy_prefix.clone(),
            "policy" => format!("{}{}", compiler.proxy_prefix, compiler.policy_name),
            _ => String::new(),
        };

        let mut operations = Vec::new();
        for child in &element.children {
            let operation = match &*child.name {
                "Get" => MapOperation::Get {
                    target: compiler.output(child.attribute("assignTo").unwrap_or_default()),
                    index: child
                        .attribute("index")
                        .and_then(|index| index.parse().ok())
                        .filter(|index| *index > 0),
                },
                "Put" => {
                    let values = child
                        .children_named("Value")
                        .map(|value| TextOrRef::parse(value, compiler))
                        .collect();
                    MapOperation::Put {
                        values,
                        replaces: child.attribute_flag("override", true),
                    }
                }
                "Delete" => MapOperation::Delete,
                _ => continue,
            };

            let keys = child
                .children_named("Key")
                .flat_map(|key| key.children_named("Parameter"));
            operations.push((
                keys.map(|key| TextOrRef::parse(key, compiler)).collect(),
                operation,
            ));
        }

        let entries = element
            .child("InitialEntries")
            .into_iter()
            .flat_map(|entries| entries.children_named("Entry"));
        let initial = entries.filter_map(|entry| {
            let keys = entry
                .child("Key")?
                .children_named("Parameter")
                .map(XmlElement::trimmed_text)
                .collect::<Vec<_>>()
                .join("__");
            let values = entry
                .children_named("Value")
                .map(XmlElement::trimmed_text)
                .collect::<Vec<_>>()
                .join(",");
            Some((keys, values))
        });

        Self {
            map_name: store,
            scope,
            operations,
            initial: initial.collect(),
        }
    }

    /// Runs the operations. Fails with a timeout if the request's deadline passes first.
    pub async fn run(
        &self,
        step: &str,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        let remaining_ms = state
            .facts
            .deadline
            .map(|deadline| deadline.saturating_sub(state.clock.now()));
        let work = self.run_operations(step, state, outside);
        let Some(remaining_ms) = remaining_ms else {
            return work.await;
        };

        let timeout = outside.sleep(Duration::from_millis(
            u64::try_from(remaining_ms).unwrap_or(0),
        ));
        match select(pin!(work), pin!(timeout)).await {
            Either::Left((result, _)) => result,
            Either::Right(((), _)) => Err(FlowFault::timed_out()),
        }
    }

    async fn run_operations(
        &self,
        step: &str,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        let fault = |code, reason: KeyValueMapError| {
            FlowFault::for_step(
                "keyvaluemapoperations",
                code,
                format!("KeyValueMapOperations[{step}]: {reason}"),
            )
        };

        for (parts, operation) in &self.operations {
            let parts: Vec<String> = parts.iter().map(|part| part.read(state)).collect();
            check_size(&parts, &state.budget)?;
            let key = ScopedKey {
                store: self.map_name.read(state),
                scope: self.scope.clone(),
                key: parts.join("__"),
            };
            let entry = MapEntry {
                initial: self.initial.get(&key.key).cloned(),
                key,
            };

            let value = match operation {
                MapOperation::Get { target, index } => {
                    let stored = outside
                        .map_value(&entry)
                        .await
                        .map_err(|reason| fault("GetVariableFailed", reason))?;
                    let value = stored.and_then(|value| match index {
                        Some(index) => value
                            .split(',')
                            .nth(index - 1)
                            .map(|part| part.trim().to_owned()),
                        None => Some(value),
                    });
                    // If the map has no value, the variable stays as it is.
                    if let Some(value) = value {
                        state.set(*target, value);
                    }
                    continue;
                }
                MapOperation::Put { values, replaces } => {
                    let values: Vec<String> =
                        values.iter().map(|value| value.read(state)).collect();
                    check_size(&values, &state.budget)?;

                    if !*replaces {
                        let stored = outside
                            .map_value(&entry)
                            .await
                            .map_err(|reason| fault("GetVariableFailed", reason))?;
                        if stored.is_some() {
                            continue;
                        }
                    }
                    Some(values.join(","))
                }
                MapOperation::Delete => None,
            };

            outside
                .set_map_value(entry, value)
                .await
                .map_err(|reason| fault("SetVariableFailed", reason))?;
        }
        Ok(())
    }
}

/// Limits the size of a key or a value. The node stores an entry as JSON, which can be six times
/// larger.
fn check_size(parts: &[String], budget: &WorkBudget) -> Result<(), OverBudget> {
    budget.check_limit(
        parts.iter().map(|part| part.len() as u64).sum(),
        1 << 20,
        "bytes in an entry of a map",
    )
}
