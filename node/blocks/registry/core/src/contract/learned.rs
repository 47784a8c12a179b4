//! Contracts that a node fetches from running instances.
//!
//! They are never stored in the registry. The catalogue reads one like a *large row*, which the
//! node must fetch before the handler can finish. Its key names the instances to query
//! ([`ContractQuery`]). The node then fetches the documents of common frameworks from them
//! ([`ContractDocument`]), and parses the responses ([`LearnedContract`]).

use std::collections::BTreeMap;

use bytes::Bytes;
use callboard_util::work::WorkBudget;
use serde::{Deserialize, Serialize};

use super::derive::derive;
use super::documents::{ContractDocument, DocumentLocations};
use super::methods::{ContractMethods, ServiceMethod};
use super::names::{PairedMethods, clear_generated_names, pair_methods};
use super::operations::name_stem;
use super::reader::ContractReader;
use crate::document::{self, MAX_DOCUMENT};
use crate::draft::encode;
use crate::keys::{self, RegistryTable, RowKey};

/// The maximum size of a response from an instance, in bytes.
pub const MAX_LEARNED_BYTES: usize = 4 * MAX_DOCUMENT;
/// The maximum number of contracts read from one instance.
const MAX_CONTRACTS: usize = 200;

/// A request for a service's contract, with the instances to fetch it from. The first instance that
/// reports methods is used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContractQuery {
    /// Domain, project, environment, application and name.
    pub service: [String; 5],
    /// The instances to query, newest first.
    pub sources: Vec<ContractSource>,
}

/// An instance from which a contract can be fetched.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContractSource {
    /// The app of the node with this id. That node fetches the contract.
    Node(String),
    /// A program that has registered itself.
    Instance {
        /// Where it serves its documents.
        places: DocumentLocations,
        /// Its id and the time of its registration, which change when it is deployed again.
        start: String,
    },
}

impl ContractQuery {
    pub(crate) fn key(&self) -> RowKey<LearnedMethods> {
        RowKey::new(
            RegistryTable::LearnedMethods,
            &[&String::from_utf8_lossy(&encode(self))],
        )
    }

    /// Decodes the query from the key of a large row. Returns `None` for the key of an ordinary
    /// stored row.
    pub fn from_key(key: &[u8]) -> Option<Self> {
        if key.first() != Some(&(RegistryTable::LearnedMethods as u8)) {
            return None;
        }
        serde_json::from_str(keys::decode_parts(key).first()?).ok()
    }
}

/// The row that holds the result of a [`ContractQuery`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct LearnedMethods {
    /// The methods from Spring's mappings. Their paths omit the context path.
    pub handlers: Vec<ServiceMethod>,
    /// The methods that only other documents describe.
    pub described: Vec<ServiceMethod>,
    pub warnings: Vec<String>,
}

/// The methods collected from one instance so far. Parsing is as slow as for an uploaded contract.
#[derive(Debug, Default)]
pub struct LearnedContract {
    handlers: Vec<ServiceMethod>,
    described: Vec<ServiceMethod>,
    warnings: Vec<String>,
    /// The document that has the described methods.
    description: Option<(ContractDocument, Bytes)>,
}

impl LearnedContract {
    /// Parses the body of a successful response. A body that is not the expected document is
    /// ignored, because some apps respond to every path.
    pub fn read(&mut self, kind: ContractDocument, body: Bytes, budget: &WorkBudget) {
        let Ok(text) = std::str::from_utf8(&body) else {
            return;
        };

        match kind {
            ContractDocument::SpringMappings => return self.read_mappings(text, budget),
            ContractDocument::SpringDoc | ContractDocument::OpenApi => {
                self.read_contract(kind, text, budget)
            }
            ContractDocument::ChassisSchemas => {
                let Ok(_memory) = budget.hold_json(&body) else {
                    return;
                };
                let contracts: BTreeMap<String, String> =
                    serde_json::from_str(text).unwrap_or_default();
                // The chassis adds contracts of its own to those of the app.
                for (_, text) in contracts
                    .iter()
                    .filter(|(id, _)| !id.starts_with("scb-"))
                    .take(MAX_CONTRACTS)
                {
                    self.read_contract(kind, text, budget);
                }
            }
        }

        if !self.described.is_empty() {
            self.description = Some((kind, body));
        }
    }

    fn read_mappings(&mut self, text: &str, budget: &WorkBudget) {
        let Ok(tree) = document::read(text, budget) else {
            return;
        };
        let mut reader = ContractReader::new(&tree.root, text.len());
        self.handlers = reader.spring_methods();
        self.warnings.extend(reader.warnings);
    }

    fn read_contract(&mut self, kind: ContractDocument, text: &str, budget: &WorkBudget) {
        let ContractMethods {
            methods, warnings, ..
        } = derive(text, budget);
        if methods.is_empty() {
            return;
        }

        self.warnings.extend(warnings);
        if kind == ContractDocument::SpringDoc && self.handlers.is_empty() {
            self.warnings.push(
                "the classes are unknown: the app does not expose /actuator/mappings".to_owned(),
            );
        }

        for mut method in methods {
            clear_generated_names(&mut method);
            // A name without a package is a tag, not a class.
            if !method.controller.contains('.') {
                method.controller.clear();
            }
            if kind == ContractDocument::SpringDoc {
                method.name = name_stem(&method.name).to_owned();
            }
            self.described.push(method);
        }
    }

    /// Whether further documents would add nothing.
    pub const fn is_complete(&self) -> bool {
        self.description.is_some()
    }

    /// Builds the [`ContractDocument::ChassisSchemas`] response for the app with this name.
    ///
    /// Returns `None` if the app has no OpenAPI document. Spring's mappings are not enough: they do
    /// not say where a request carries its parameters.
    pub fn for_chassis(&self, name: &str, budget: &WorkBudget) -> Option<Bytes> {
        let (kind, body) = self.description.as_ref()?;
        if *kind == ContractDocument::ChassisSchemas {
            return Some(body.clone());
        }

        let tree = document::read(std::str::from_utf8(body).ok()?, budget).ok()?;
        let contract = ContractReader::new(&tree.root, body.len()).chassis_contract(name);
        Some(encode(&BTreeMap::from([(name, contract.to_string())])))
    }

    /// Encodes the result row of a [`ContractQuery`]. Returns `None` if the instance reported no
    /// methods.
    pub fn into_row(self) -> Option<Bytes> {
        let PairedMethods {
            paired: mut handlers,
            only_named,
            only_described: mut described,
        } = pair_methods(self.described, self.handlers);
        handlers.extend(only_named);
        // Spring lists all its handlers. So an unpaired method without a class only duplicates one
        // of them under a different path, and is dropped.
        described.retain(|method| handlers.is_empty() || !method.controller.is_empty());

        let has_methods = !handlers.is_empty() || !described.is_empty();
        has_methods.then(|| {
            encode(&LearnedMethods {
                handlers,
                described,
                warnings: self.warnings,
            })
        })
    }
}

#[cfg(test)]
mod tests;
