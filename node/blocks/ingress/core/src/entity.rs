//! API products, developers and their apps: who may call which proxy.
//!
//! The fields are those of Apigee's management API (`organizations.apiproducts`,
//! `organizations.developers` and `organizations.developers.apps`). The environment file uses the
//! same ones. Times are milliseconds since 1970.

use std::fmt;

use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::secret::EnvironmentValue;

/// Proxies and paths that a key can be allowed to call, with a quota.
#[derive(Debug, Clone, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ApiProduct {
    /// The name by which keys refer to the product.
    pub name: String,
    /// The human-readable name.
    pub display_name: String,
    /// A human-readable description.
    pub description: String,
    /// Whether a new key is approved for the product automatically.
    pub approval_type: ApprovalType,
    /// The allowed environments. Empty allows all.
    pub environments: Vec<String>,
    /// The allowed proxies. Empty allows all.
    pub proxies: Vec<String>,
    /// Patterns for the path after the base path. Empty allows all paths.
    pub api_resources: Vec<String>,
    /// The allowed operations. They replace `proxies` and `api_resources`, and can restrict verbs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation_group: Option<OperationGroup>,
    /// The OAuth scopes that its tokens can have.
    pub scopes: Vec<String>,
    /// The number of requests in a window. Only a `Quota` policy counts them. Empty: there is no
    /// quota.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub quota: String,
    /// The length of the window, in `quota_time_unit`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub quota_interval: String,
    /// The unit of the window: `second`, `minute`, `hour`, `day`, `week` or `month`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub quota_time_unit: String,
    /// The variables `apiproduct.<name>`.
    pub attributes: EntityAttributes,
    /// The creation time, or 0 for a product of the environment file.
    pub created_at: i64,
    /// The time of the last change, or 0 for a product of the environment file.
    pub last_modified_at: i64,
}

/// How a key gets a product.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub enum ApprovalType {
    /// The key is approved immediately.
    #[default]
    Auto,
    /// An operator must approve the key.
    Manual,
}

/// The operations that a product allows, by proxy.
#[derive(Debug, Clone, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct OperationGroup {
    /// The groups of operations. A request must match one of them.
    pub operation_configs: Vec<ProductOperations>,
    /// Accepted for compatibility, and ignored.
    pub operation_config_type: String,
}

/// Operations of one proxy that share a quota and attributes.
#[derive(Debug, Clone, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ProductOperations {
    /// The name of the proxy.
    pub api_source: String,
    /// The allowed operations. Empty allows all paths and verbs.
    pub operations: Vec<ProductOperation>,
    /// The quota of these operations. If it has a limit, it overrides the quota of the product.
    pub quota: OperationQuota,
    /// The variables `apiproduct.operation.attributes.<name>`.
    pub attributes: EntityAttributes,
}

/// A path with its verbs.
#[derive(Debug, Clone, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ProductOperation {
    /// A pattern for the path after the base path.
    pub resource: String,
    /// The allowed verbs. Empty allows all.
    pub methods: Vec<String>,
}

/// The quota of some operations.
#[derive(Debug, Clone, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct OperationQuota {
    /// The number of requests in a window, like [`ApiProduct::quota`].
    #[serde(skip_serializing_if = "String::is_empty")]
    pub limit: String,
    /// The length of the window, like [`ApiProduct::quota_interval`].
    #[serde(skip_serializing_if = "String::is_empty")]
    pub interval: String,
    /// The unit of the window, like [`ApiProduct::quota_time_unit`].
    #[serde(skip_serializing_if = "String::is_empty")]
    pub time_unit: String,
}

/// The owner of apps.
#[derive(Debug, Clone, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct AppDeveloper {
    /// The email address, which is unique regardless of case.
    pub email: String,
    /// The id, which the node assigns.
    pub developer_id: String,
    /// The variable `developer.firstName`.
    pub first_name: String,
    /// The variable `developer.lastName`.
    pub last_name: String,
    /// The variable `developer.userName`.
    pub user_name: String,
    /// The status. Only the keys of an active developer are valid.
    pub status: DeveloperStatus,
    /// The variables `developer.<name>`.
    pub attributes: EntityAttributes,
    /// The creation time, or 0 for a developer of the environment file.
    pub created_at: i64,
    /// The time of the last change, or 0 for a developer of the environment file.
    pub last_modified_at: i64,
}

/// Whether the keys of a developer are valid.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub enum DeveloperStatus {
    /// The developer's keys are valid.
    #[default]
    Active,
    /// The developer's keys are refused.
    Inactive,
}

/// A program that calls proxies.
#[derive(Debug, Clone, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct DeveloperApp {
    /// The name, which is unique among the apps of its developer.
    pub name: String,
    /// The id, which the node assigns.
    pub app_id: String,
    /// The email of its developer.
    pub developer: String,
    /// The OAuth redirect URL. It may be empty.
    pub callback_url: String,
    /// The approval status. Only the keys of an approved app are valid.
    pub status: ApprovalStatus,
    /// Scopes that flows can read. Tokens get their scopes from products.
    pub scopes: Vec<String>,
    /// The variables `app.<name>`.
    pub attributes: EntityAttributes,
    /// The keys of the app.
    pub credentials: Vec<AppCredential>,
    /// The creation time, or 0 for an app of the environment file.
    pub created_at: i64,
    /// The time of the last change, or 0 for an app of the environment file.
    pub last_modified_at: i64,
}

/// The state of an app, of a key, or of a product of a key.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub enum ApprovalStatus {
    /// It can be used.
    #[default]
    Approved,
    /// It waits for an operator.
    Pending,
    /// An operator has blocked it.
    Revoked,
}

/// A key of an app.
#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AppCredential {
    /// The API key, which is also the client id of OAuth.
    pub consumer_key: EnvironmentValue,
    /// The OAuth client secret. If it is `None`, no secret is accepted, and only a code with PKCE
    /// yields tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consumer_secret: Option<EnvironmentValue>,
    /// The products of the key. The first one that allows a request is used.
    #[serde(default)]
    pub api_products: Vec<KeyProduct>,
    /// The approval status. Only an approved key is valid.
    #[serde(default)]
    pub status: ApprovalStatus,
    /// Restricts the key's tokens to these of its products' scopes. Empty means no restriction.
    #[serde(default)]
    pub scopes: Vec<String>,
    /// Custom attributes, which `AccessEntity` exposes.
    #[serde(default)]
    pub attributes: EntityAttributes,
    /// The time of issue, or 0 for a key of the environment file.
    #[serde(default)]
    pub issued_at: i64,
    /// The expiry time. Negative if the key never expires.
    #[serde(default = "never")]
    pub expires_at: i64,
}

const fn never() -> i64 {
    -1
}

/// A product of a key. A file may give only its name, which means that it is approved.
#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
#[serde(from = "WrittenKeyProduct")]
pub struct KeyProduct {
    /// The name of the product.
    pub apiproduct: String,
    /// The approval status. Only an approved product allows requests.
    pub status: ApprovalStatus,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum WrittenKeyProduct {
    Name(String),
    WithStatus {
        apiproduct: String,
        status: ApprovalStatus,
    },
}

impl From<WrittenKeyProduct> for KeyProduct {
    fn from(written: WrittenKeyProduct) -> Self {
        match written {
            WrittenKeyProduct::Name(apiproduct) => Self {
                apiproduct,
                status: ApprovalStatus::Approved,
            },
            WrittenKeyProduct::WithStatus { apiproduct, status } => Self { apiproduct, status },
        }
    }
}

/// Names with values. They are written as a list of `{name, value}`, and can also be read from a
/// mapping.
#[derive(Debug, Clone, Default, Serialize, PartialEq, Eq)]
pub struct EntityAttributes(pub Vec<EntityAttribute>);

/// One of [`EntityAttributes`].
#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
pub struct EntityAttribute {
    /// The last part of the name of its variable.
    pub name: String,
    /// Any text.
    #[serde(default)]
    pub value: String,
}

impl EntityAttributes {
    /// Returns the value of the attribute with this name.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|attribute| attribute.name == name)
            .map(|attribute| attribute.value.as_str())
    }
}

impl<'de> Deserialize<'de> for EntityAttributes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(AttributesVisitor)
    }
}

struct AttributesVisitor;

impl<'de> Visitor<'de> for AttributesVisitor {
    type Value = EntityAttributes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a mapping, or a list of {name, value}")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let mut attributes = Vec::new();
        while let Some(attribute) = list.next_element::<EntityAttribute>()? {
            attributes.push(attribute);
        }
        Ok(EntityAttributes(attributes))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut attributes = Vec::new();
        while let Some((name, value)) = map.next_entry::<String, String>()? {
            attributes.push(EntityAttribute { name, value });
        }
        Ok(EntityAttributes(attributes))
    }
}

impl ApiProduct {
    /// The product's groups of operations. If there are none, `proxies` and `api_resources` define
    /// what it allows.
    pub(crate) fn operations(&self) -> &[ProductOperations] {
        self.operation_group
            .as_ref()
            .map(|group| group.operation_configs.as_slice())
            .unwrap_or_default()
    }

    /// Refuses a product that would allow more than its author expects.
    pub(crate) fn check(&self) -> Result<(), String> {
        let invalid = |reason: &str| Err(format!("the API product {:?} {reason}", self.name));
        if self.name.is_empty() {
            return invalid("needs a name");
        }
        if !self.operations().is_empty()
            && (!self.proxies.is_empty() || !self.api_resources.is_empty())
        {
            return invalid("has an operationGroup, so it cannot have proxies or apiResources");
        }

        let quotas = self.operations().iter().map(|group| &group.quota);
        let quotas = quotas.map(|quota| (&quota.limit, &quota.interval, &quota.time_unit));
        for (limit, interval, unit) in
            quotas.chain([(&self.quota, &self.quota_interval, &self.quota_time_unit)])
        {
            if [limit, interval]
                .iter()
                .any(|number| !number.is_empty() && number.parse::<u64>().is_err())
            {
                return invalid("needs whole numbers for its quota and its interval");
            }
            if !unit.is_empty() && time_unit_seconds(unit).is_none() {
                return invalid(
                    "needs second, minute, hour, day, week or month as the time unit of its quota",
                );
            }
        }

        Ok(())
    }
}

/// Returns the length of a quota's time unit in seconds, or `None` for an unknown unit.
pub(crate) fn time_unit_seconds(unit: &str) -> Option<u64> {
    Some(match unit.trim().to_ascii_lowercase().as_str() {
        "second" => 1,
        "minute" => 60,
        "hour" => 3_600,
        "day" => 86_400,
        "week" => 604_800,
        "month" => 2_592_000,
        _ => return None,
    })
}

impl DeveloperApp {
    /// Its keys and their secrets.
    pub(crate) fn secrets(&self) -> impl Iterator<Item = &EnvironmentValue> {
        self.credentials
            .iter()
            .flat_map(|key| std::iter::once(&key.consumer_key).chain(&key.consumer_secret))
    }

    pub(crate) fn secrets_mut(&mut self) -> impl Iterator<Item = &mut EnvironmentValue> {
        let keys = self.credentials.iter_mut();
        keys.flat_map(|key| std::iter::once(&mut key.consumer_key).chain(&mut key.consumer_secret))
    }
}

impl ApprovalStatus {
    /// The name of the status in the API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Approved => "approved",
            Self::Pending => "pending",
            Self::Revoked => "revoked",
        }
    }
}
