//! `KeyValueMapOperations`: reads and changes named maps of the environment.

use std::collections::HashMap;
use std::pin::pin;
use std::time::Duration;

use callboard_util::work::{OverBudget, WorkBudget};
use futures_util::future::{Either, select};

use super::caches::GivenText;
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::outside::{MapEntry, Outside, ScopedKey};
use crate::variable::{FlowState, VariableId};

#[derive(Debug, Clone)]
enum MapUse {
    Get {
        target: VariableId,
        index: Option<usize>,
    },
    /// Several values are stored as a list. A `Get` can read one of them.
    Put {
        values: Vec<GivenText>,
        replaces: bool,
    },
    Delete,
}

#[derive(Debug, Clone)]
pub struct KeyValueMapPolicy {
    store: GivenText,
    scope: String,
    operations: Vec<(Vec<GivenText>, MapUse)>,
    /// The initial entries of the map. A flow can replace them.
    initial: HashMap<String, String>,
}

impl KeyValueMapPolicy {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        let name = element
            .attribute("mapIdentifier")
            .unwrap_or("kvmap")
            .to_owned();
        let named = XmlElement {
            text: name,
            ..XmlElement::default()
        };
        let store = GivenText::parse(element.child("MapName").unwrap_or(&named), compiler);
        let scope = match element.text_of("Scope").unwrap_or("environment") {
            "apiproxy" => compiler.owner.clone(),
            "policy" => format!("{}{}", compiler.owner, compiler.step),
            _ => String::new(),
        };
        let mut operations = Vec::new();
        for child in &element.children {
            let action = match &*child.name {
                "Get" => MapUse::Get {
                    target: compiler.output(child.attribute("assignTo").unwrap_or_default()),
                    index: child
                        .attribute("index")
                        .and_then(|index| index.parse().ok())
                        .filter(|index| *index > 0),
                },
                "Put" => {
                    let values = child
                        .all("Value")
                        .map(|value| GivenText::parse(value, compiler))
                        .collect();
                    MapUse::Put {
                        values,
                        replaces: child.flag("override", true),
                    }
                }
                "Delete" => MapUse::Delete,
                _ => continue,
            };
            let keys = child.all("Key").flat_map(|key| key.all("Parameter"));
            operations.push((
                keys.map(|key| GivenText::parse(key, compiler)).collect(),
                action,
            ));
        }
        let entries = element
            .child("InitialEntries")
            .into_iter()
            .flat_map(|entries| entries.all("Entry"));
        let initial = entries.filter_map(|entry| {
            let keys = entry
                .child("Key")?
                .all("Parameter")
                .map(XmlElement::trimmed)
                .collect::<Vec<_>>()
                .join("__");
            let values = entry
                .all("Value")
                .map(XmlElement::trimmed)
                .collect::<Vec<_>>()
                .join(",");
            Some((keys, values))
        });
        Self {
            store,
            scope,
            operations,
            initial: initial.collect(),
        }
    }

    pub async fn run(
        &self,
        step: &str,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        let left = state
            .facts
            .deadline
            .map(|deadline| deadline.saturating_sub(state.clock.now()));
        let work = self.work(step, state, outside);
        let Some(left) = left else { return work.await };
        let end = outside.pause(Duration::from_millis(u64::try_from(left).unwrap_or(0)));
        match select(pin!(work), pin!(end)).await {
            Either::Left((ended, _)) => ended,
            Either::Right(((), _)) => Err(FlowFault::timed_out()),
        }
    }

    async fn work(
        &self,
        step: &str,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        let failed = |code, why: String| {
            FlowFault::of_step(
                "keyvaluemapoperations",
                code,
                format!("KeyValueMapOperations[{step}]: {why}"),
            )
        };
        for (parts, action) in &self.operations {
            let parts: Vec<String> = parts.iter().map(|part| part.read(state)).collect();
            check_size(&parts, &state.budget)?;
            let key = ScopedKey {
                store: self.store.read(state),
                scope: self.scope.clone(),
                key: parts.join("__"),
            };
            let entry = MapEntry {
                initial: self.initial.get(&key.key).cloned(),
                key,
            };
            let value = match action {
                MapUse::Get { target, index } => {
                    let known = outside
                        .map_value(&entry)
                        .await
                        .map_err(|why| failed("GetVariableFailed", why))?;
                    let value = known.and_then(|value| match index {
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
                MapUse::Put { values, replaces } => {
                    let values: Vec<String> =
                        values.iter().map(|value| value.read(state)).collect();
                    check_size(&values, &state.budget)?;
                    let known = if *replaces {
                        Ok(None)
                    } else {
                        outside.map_value(&entry).await
                    };
                    if known
                        .map_err(|why| failed("GetVariableFailed", why))?
                        .is_some()
                    {
                        continue;
                    }
                    Some(values.join(","))
                }
                MapUse::Delete => None,
            };
            outside
                .set_map_value(entry, value)
                .await
                .map_err(|why| failed("SetVariableFailed", why))?;
        }
        Ok(())
    }
}

/// The node stores an entry as JSON, which can be six times larger.
fn check_size(parts: &[String], budget: &WorkBudget) -> Result<(), OverBudget> {
    budget.at_most(
        parts.iter().map(|part| part.len() as u64).sum(),
        1 << 20,
        "bytes in an entry of a map",
    )
}
