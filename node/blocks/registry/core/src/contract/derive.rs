//! The entry point for deriving methods from a contract. It detects whether the text is a Dubbo
//! URL, a Dubbo definition, or Swagger or OpenAPI.

use callboard_util::work::WorkBudget;

use super::dubbo;
use super::methods::ContractMethods;
use super::reader::ContractReader;
use crate::document;

/// Derives the methods of a contract.
///
/// The same text always gives the same methods. A text that cannot be read has none, and a warning
/// says why. The result is complete only if [`WorkBudget::check`] passes afterwards.
pub fn derive(text: &str, budget: &WorkBudget) -> ContractMethods {
    if let Some(provided) = dubbo::parse_url(text) {
        return provided;
    }

    let tree = match document::read(text, budget) {
        Ok(tree) => tree,
        Err(reason) => {
            let warnings = vec![format!("the contract is not read: {reason}")];
            return ContractMethods {
                warnings,
                ..ContractMethods::default()
            };
        }
    };

    let mut reader = ContractReader::new(&tree.root, text.len());
    let dubbo = dubbo::parse_service(&tree.root);
    let methods = if dubbo.is_some() {
        reader.dubbo_methods()
    } else {
        reader.operation_methods()
    };

    reader.charge_references(budget);
    reader.finish(methods, dubbo)
}
