//! Derives the methods of a service from its contracts: Swagger 2, OpenAPI 3 or Dubbo definitions.
//!
//! This happens when a contract is stored (`derived_rows`), and the result is a row of its own: a
//! query parses no contract. Contracts are user input, so everything is bounded: the document
//! by `crate::document`, and what is derived from it by `ContractReader::spend`, because many
//! methods can refer to the same long text. What cannot be derived is left out, with a warning.
//!
//! A service may have no contract, or a poor one. So a node also queries an instance
//! ([`LearnedContract`]).
//!
//! `derive` chooses the format: `operations`, `parameters` and `java_types` read Swagger and
//! OpenAPI, and `dubbo` reads Dubbo, all through `reader`. `methods` and `rows` are the stored
//! result. `learned`, `documents` and `spring` read a running instance, and `names` merges both
//! sources. `chassis` rewrites a contract for Java Chassis.

mod chassis;
mod derive;
mod documents;
mod dubbo;
mod java_types;
mod learned;
mod methods;
mod names;
mod operations;
mod parameters;
mod reader;
mod rows;
mod spring;
#[cfg(test)]
mod tests;

pub use derive::derive;
pub(crate) use documents::context_path;
pub use documents::{ContractDocument, DocumentLocations};
pub(crate) use dubbo::parse_dubbo_metadata;
pub(crate) use learned::LearnedMethods;
pub use learned::{ContractQuery, ContractSource, LearnedContract, MAX_LEARNED_BYTES};
pub(crate) use methods::{ContractMethods, DubboService, MethodParameter, ServiceMethod};
pub(crate) use names::{clear_generated_names, pair_methods};
pub(crate) use operations::VERBS;
pub(crate) use rows::{delete_derived_rows, derived_rows, dubbo_key, methods_key};
