//! The stored form of the methods derived from a contract.

use serde::{Deserialize, Serialize};

/// The methods and metadata derived from one contract.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContractMethods {
    pub methods: Vec<ServiceMethod>,
    /// The Dubbo service, if the contract is a Dubbo definition.
    pub dubbo: Option<DubboService>,
    /// What is missing in the methods, and why.
    pub warnings: Vec<String>,
    /// The size of the methods as JSON, in bytes.
    pub size: usize,
}

/// The identity of a service in a Dubbo definition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DubboService {
    /// The name of the Java interface, or `None` if it is too long.
    pub interface: Option<String>,
    pub application: Option<String>,
    pub group: Option<String>,
    pub version: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceMethod {
    /// The class or interface. If the contract names none, this is empty and the schema id is used.
    pub controller: String,
    /// The method's name, or empty if the contract has none.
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
