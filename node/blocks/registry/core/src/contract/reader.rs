//! What all formats of contracts share: the limit of memory, warnings, and references within the
//! document (JSON Pointer, RFC 6901, section 6).

use std::collections::BTreeSet;

use callboard_util::work::WorkBudget;
use percent_encoding::percent_decode_str;
use serde::Serialize;
use serde_json::Value;

use super::methods::{ContractMethods, DubboService, ServiceMethod};

/// More warnings of one contract are left out.
const MAX_WARNINGS: usize = 10;
/// Longer references count as broken, and longer titles do not count as names of classes.
pub const MAX_NAME: usize = 1024;
/// How many references are followed in a row. A longer chain counts as a cycle.
const MAX_REFERENCE_CHAIN: usize = 8;
/// The limit for one contract. Further references count as broken, because many methods can share a
/// long list.
const MAX_REFERENCES: usize = 100_000;
/// The steps to follow a reference of any length.
const REFERENCE_STEPS: u64 = 4 * MAX_NAME as u64;

/// The methods would take more memory than a contract of this length may.
pub struct MethodsTooLarge;

/// A contract while its methods are derived.
pub struct ContractReader<'a> {
    pub root: &'a Value,
    /// Bytes that the methods may take as JSON.
    limit: usize,
    spent: usize,
    /// References that were followed.
    followed: usize,
    /// What is left out so far, and why.
    pub warnings: BTreeSet<String>,
}

impl<'a> ContractReader<'a> {
    /// `length`: of the contract's text, in bytes.
    pub fn new(root: &'a Value, length: usize) -> Self {
        Self {
            root,
            limit: 32 * 1024 + 3 * length,
            spent: 0,
            followed: 0,
            warnings: BTreeSet::new(),
        }
    }

    /// Pays for the references that were followed. The budget keeps its error, so no further
    /// contract is read.
    pub fn charge_references(&self, budget: &WorkBudget) {
        let _ = budget.spend(self.followed.min(MAX_REFERENCES) as u64 * REFERENCE_STEPS);
    }

    /// The result, with the warnings that were collected.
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

    /// Adds a part to the size of the methods.
    pub fn spend(&mut self, part: &impl Serialize) -> Result<(), MethodsTooLarge> {
        // The parts are structs of texts, which JSON can always hold.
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

    /// The value itself or, if it is a reference, what it refers to. `None`: the reference is
    /// broken.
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

/// The text in a field of an object. `None`: it is absent, empty, or something else than a text.
pub fn text<'v>(value: &'v Value, field: &str) -> Option<&'v str> {
    value.get(field)?.as_str().filter(|text| !text.is_empty())
}

/// As [`text`], or an empty one.
pub fn text_or_empty(value: &Value, field: &str) -> String {
    text(value, field).unwrap_or_default().to_owned()
}
