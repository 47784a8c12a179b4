//! Logic shared by all contract formats: the memory limit, warnings, and references within the
//! document (JSON Pointer, RFC 6901, section 6).
//!
//! Contracts are user input, and references let a small one expand enormously, so everything that
//! is derived is counted.

use std::collections::BTreeSet;

use callboard_util::work::WorkBudget;
use percent_encoding::percent_decode_str;
use serde::Serialize;
use serde_json::Value;

use super::methods::{ContractMethods, DubboService, ServiceMethod};

/// The maximum number of warnings for one contract.
const MAX_WARNINGS: usize = 10;
/// The maximum length of a name. A longer reference counts as broken, and a longer title is not
/// used as a class name.
pub const MAX_NAME: usize = 1024;
/// How many references are followed in a row. A longer chain counts as a cycle.
const MAX_REFERENCE_CHAIN: usize = 8;
/// The maximum number of references followed in one contract. Further references count as broken,
/// because many methods can share a long list.
const MAX_REFERENCES: usize = 100_000;
/// The budget cost of following one reference of any length.
const REFERENCE_STEPS: u64 = 4 * MAX_NAME as u64;

/// The methods would take more memory than a contract of this length may.
pub struct MethodsTooLarge;

/// The state for deriving methods from one contract.
pub struct ContractReader<'a> {
    pub root: &'a Value,
    /// The maximum size of the methods as JSON, in bytes.
    limit: usize,
    spent: usize,
    /// The number of references followed so far.
    followed: usize,
    /// What is left out so far, and why.
    pub warnings: BTreeSet<String>,
}

impl<'a> ContractReader<'a> {
    /// Creates a reader for a contract whose text is `length` bytes long.
    pub fn new(root: &'a Value, length: usize) -> Self {
        Self {
            root,
            limit: 32 * 1024 + 3 * length,
            spent: 0,
            followed: 0,
            warnings: BTreeSet::new(),
        }
    }

    /// Charges `budget` for the references that were followed. The error is ignored here because
    /// the budget remembers it, so no further contract is read.
    pub fn charge_references(&self, budget: &WorkBudget) {
        let _ = budget.spend(self.followed.min(MAX_REFERENCES) as u64 * REFERENCE_STEPS);
    }

    /// Builds the result, with the warnings that were collected.
    pub fn finish(
        self,
        methods: Vec<ServiceMethod>,
        dubbo: Option<DubboService>,
    ) -> ContractMethods {
        let warnings = self.warnings.into_iter().take(MAX_WARNINGS).collect();
        ContractMethods {
            methods,
            dubbo,
            warnings,
            size: self.spent,
        }
    }

    /// Counts `part` towards the size of the methods, and fails if that would exceed the limit.
    pub fn spend(&mut self, part: &impl Serialize) -> Result<(), MethodsTooLarge> {
        // The parts are structs of strings, so serialization cannot fail.
        let size = serde_json::to_vec(part).expect("methods are JSON").len();
        if size > self.limit - self.spent {
            self.warn(format!(
                "methods are left out: together they take more than {} bytes",
                self.limit
            ));
            return Err(MethodsTooLarge);
        }

        self.spent += size;
        Ok(())
    }

    pub fn warn(&mut self, warning: String) {
        if self.warnings.len() < MAX_WARNINGS {
            self.warnings.insert(warning);
        }
    }

    /// Follows `value` if it is a reference, and otherwise returns it. Returns `None` for a broken
    /// reference.
    pub fn resolve(&mut self, value: &'a Value) -> Option<&'a Value> {
        let mut current = value;
        for _ in 0..MAX_REFERENCE_CHAIN {
            let Some(reference) = text(current, "$ref") else {
                return Some(current);
            };
            self.followed += 1;
            if self.followed > MAX_REFERENCES {
                self.warn(format!(
                    "references are not followed any more: there are more than {MAX_REFERENCES}"
                ));
                return None;
            }
            match self.target(reference) {
                Some(target) => current = target,
                None => break,
            }
        }

        let reference: String = text(value, "$ref")
            .unwrap_or_default()
            .chars()
            .take(100)
            .collect();
        self.warn(format!(
            "the reference '{reference}' leads to nothing in this contract"
        ));
        None
    }

    pub fn target(&self, reference: &str) -> Option<&'a Value> {
        let pointer = reference
            .strip_prefix('#')
            .filter(|pointer| pointer.len() <= MAX_NAME)?;
        self.root
            .pointer(&percent_decode_str(pointer).decode_utf8_lossy())
    }
}

/// Returns a string field of an object, or `None` if it is absent, empty or not a string.
pub fn text<'v>(value: &'v Value, field: &str) -> Option<&'v str> {
    value.get(field)?.as_str().filter(|text| !text.is_empty())
}

/// Returns a copy of a string field, or an empty string if there is none.
pub fn text_or_empty(value: &Value, field: &str) -> String {
    text(value, field).unwrap_or_default().to_owned()
}
