//! What is derived from a contract, as its row holds it.

use serde::{Deserialize, Serialize};

/// What is derived from one contract.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContractMethods {
    pub methods: Vec<ServiceMethod>,
    /// If the contract is a Dubbo definition.
    pub dubbo: Option<DubboService>,
    /// What is missing in the methods, and why.
    pub warnings: Vec<String>,
    /// Bytes that the methods take as JSON.
    pub size: usize,
}

/// What a Dubbo definition says of its service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DubboService {
    /// The name of the Java interface. `None`: it is too long.
    pub interface: Option<String>,
    pub application: Option<String>,
    pub group: Option<String>,
    pub version: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceMethod {
    /// The class or interface. Empty: the contract names none, and the schema id is used.
    pub controller: String,
    /// Empty: the contract names none.
    pub name: String,
    pub detail: String,
    pub parameters: Vec<MethodParameter>,
    pub return_type: String,
    pub return_detail: String,
    pub paths: Vec<String>,
    pub verbs: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MethodParameter {
    pub name: String,
    pub java_type: String,
    pub detail: String,
}
