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
    /// Keys refer to the product by it.
    pub name: String,
    /// The name for people.
    pub display_name: String,
    /// A text for people.
    pub description: String,
    /// Whether a new key gets the product at once.
    pub approval_type: ApprovalType,
    /// Empty: all environments.
    pub environments: Vec<String>,
    /// Empty: all proxies.
    pub proxies: Vec<String>,
    /// Patterns for the path behind the base path. Empty: all paths.
    pub api_resources: Vec<String>,
    /// Takes the place of `proxies` and `api_resources`, and can name verbs.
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
    /// `second`, `minute`, `hour`, `day`, `week` or `month`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub quota_time_unit: String,
    /// The variables `apiproduct.<name>`.
    pub attributes: EntityAttributes,
    /// 0 for a product of the environment file.
    pub created_at: i64,
    /// 0 for a product of the environment file.
    pub last_modified_at: i64,
}

/// How a key gets a product.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub enum ApprovalType {
    /// At once.
    #[default]
    Auto,
    /// When an operator approves it.
    Manual,
}

/// What a product allows, proxy by proxy.
#[derive(Debug, Clone, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct OperationGroup {
    /// A request must match one of them.
    pub operation_configs: Vec<ProductOperations>,
    /// It has no effect.
    pub operation_config_type: String,
}

/// Operations of one proxy that share a quota and attributes.
#[derive(Debug, Clone, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ProductOperations {
    /// The name of the proxy.
    pub api_source: String,
    /// Empty: all paths and verbs.
    pub operations: Vec<ProductOperation>,
    /// With a limit, it has priority over the quota of the product.
    pub quota: OperationQuota,
    /// The variables `apiproduct.operation.attributes.<name>`.
    pub attributes: EntityAttributes,
}

/// A path with its verbs.
#[derive(Debug, Clone, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ProductOperation {
    /// A pattern for the path behind the base path.
    pub resource: String,
    /// Empty: all verbs.
    pub methods: Vec<String>,
}

/// The quota of some operations.
#[derive(Debug, Clone, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct OperationQuota {
    /// As [`ApiProduct::quota`].
    #[serde(skip_serializing_if = "String::is_empty")]
    pub limit: String,
    /// As [`ApiProduct::quota_interval`].
    #[serde(skip_serializing_if = "String::is_empty")]
    pub interval: String,
    /// As [`ApiProduct::quota_time_unit`].
    #[serde(skip_serializing_if = "String::is_empty")]
    pub time_unit: String,
}

/// The owner of apps.
#[derive(Debug, Clone, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct AppDeveloper {
    /// Unique, in any case of letters.
    pub email: String,
    /// The node chooses it.
    pub developer_id: String,
    /// The variable `developer.firstName`.
    pub first_name: String,
    /// The variable `developer.lastName`.
    pub last_name: String,
    /// The variable `developer.userName`.
    pub user_name: String,
    /// Only the keys of an active developer are valid.
    pub status: DeveloperStatus,
    /// The variables `developer.<name>`.
    pub attributes: EntityAttributes,
    /// 0 for a developer of the environment file.
    pub created_at: i64,
    /// 0 for a developer of the environment file.
    pub last_modified_at: i64,
}

/// Whether the keys of a developer are valid.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub enum DeveloperStatus {
    /// They are.
    #[default]
    Active,
    /// They are not.
    Inactive,
}

/// A program that calls proxies.
#[derive(Debug, Clone, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct DeveloperApp {
    /// Unique among the apps of its developer.
    pub name: String,
    /// The node chooses it.
    pub app_id: String,
    /// The email of its developer.
    pub developer: String,
    /// Where OAuth sends the user back to. It may be empty.
    pub callback_url: String,
    /// Only the keys of an approved app are valid.
    pub status: ApprovalStatus,
    /// Flows can read them. Tokens get their scopes from products.
    pub scopes: Vec<String>,
    /// The variables `app.<name>`.
    pub attributes: EntityAttributes,
    /// Its keys.
    pub credentials: Vec<AppCredential>,
    /// 0 for an app of the environment file.
    pub created_at: i64,
    /// 0 for an app of the environment file.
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
    /// The client secret of OAuth. `None`: no secret is right, and only a code with PKCE gives
    /// tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consumer_secret: Option<EnvironmentValue>,
    /// The first one that allows a request counts.
    #[serde(default)]
    pub api_products: Vec<KeyProduct>,
    /// Only an approved key is valid.
    #[serde(default)]
    pub status: ApprovalStatus,
    /// If it has any, its tokens get only these of the scopes of its products.
    #[serde(default)]
    pub scopes: Vec<String>,
    /// `AccessEntity` shows them.
    #[serde(default)]
    pub attributes: EntityAttributes,
    /// 0 for a key of the environment file.
    #[serde(default)]
    pub issued_at: i64,
    /// Negative: the key never expires.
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
    /// Only an approved product allows requests.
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
    /// `None`: there is no attribute with this name.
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
    /// Its groups of operations. Empty: `proxies` and `api_resources` say what it allows.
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

/// The length of a quota's time unit. `None`: there is no such unit.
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
    /// As the API writes it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Approved => "approved",
            Self::Pending => "pending",
            Self::Revoked => "revoked",
        }
    }
}
