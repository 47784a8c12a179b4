//! A request of Apigee's management API and its response, as all parts of the API use them.

use std::collections::BTreeMap;

use http::StatusCode;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::documents;
use crate::bundle::xml::parse_bool;
use crate::entity::{EntityAttribute, EntityAttributes};
use crate::environment::IngressEnvironment;
use crate::variable::context::FlowClock;

/// What flows have written into a key value map, by key. `None`: a flow has deleted the value.
pub type WrittenEntries = BTreeMap<String, Option<String>>;

/// A request of the management API.
pub struct OrganizationCall<'a> {
    /// The HTTP method. Every verb but `GET` changes the organization.
    pub verb: &'a str,
    /// The decoded path segments after the name of the organization.
    pub path: &'a [&'a str],
    /// The decoded parameters.
    pub query: &'a [(String, String)],
    /// The body: JSON, XML, or empty.
    pub body: &'a [u8],
    /// The environment file.
    pub file: &'a IngressEnvironment,
    /// The source of time, and of the random numbers that become keys and secrets.
    pub clock: &'a dyn FlowClock,
    /// The entries that flows have written to the map that [`OrganizationCall::target_map`] names.
    pub written: &'a WrittenEntries,
}

/// The response to an [`OrganizationCall`] that has succeeded.
#[derive(Debug)]
pub struct OrganizationResponse {
    /// The status: 200, or 201 if an entity was created.
    pub status: StatusCode,
    /// The body, in the shape of Apigee's API.
    pub body: Value,
    /// Keys of [`OrganizationCall::written`] that the node must remove. Otherwise they would hide
    /// the change.
    pub replaced: Vec<String>,
}

/// The status and the text with which a request is refused.
#[derive(Debug, PartialEq, Eq)]
pub struct OrganizationError(pub StatusCode, pub String);

pub(super) type OrganizationResult = Result<OrganizationResponse, OrganizationError>;

impl OrganizationCall<'_> {
    /// The environment under which servers and maps are stored. Empty: they are for all
    /// environments. A file without a name serves all environments as one, so two of them cannot
    /// have different servers with the same name.
    pub(super) fn storage_environment<'p>(&self, environment: &'p str) -> &'p str {
        if self.file.name.is_empty() {
            ""
        } else {
            environment
        }
    }

    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.query
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    pub(super) fn parse_body(&self) -> Result<Value, OrganizationError> {
        documents::parse_fields(self.body).map_err(invalid)
    }

    /// Returns the 404 error for an unknown route. Its text omits the path, which may contain a
    /// key.
    pub(super) fn unknown_route(&self) -> OrganizationError {
        OrganizationError(
            StatusCode::NOT_FOUND,
            format!("the API has no {} for this path", self.verb),
        )
    }

    /// Responds with the `name_key` of each entity, or with `expand=true` the entities themselves
    /// in the field `title`.
    pub(super) fn list_response(
        &self,
        title: &str,
        name_key: &str,
        entities: impl Iterator<Item = Value>,
    ) -> OrganizationResult {
        if self.parameter("expand") == Some("true") {
            return ok(json!({ title: entities.collect::<Vec<_>>() }));
        }
        ok(Value::Array(
            entities.map(|entity| entity[name_key].clone()).collect(),
        ))
    }

    /// Handles the `attributes` of a product, a developer or an app.
    pub(super) fn handle_attributes(
        &self,
        attributes: &mut EntityAttributes,
        rest: &[&str],
    ) -> OrganizationResult {
        let position = rest.first().and_then(|name| {
            attributes
                .0
                .iter()
                .position(|attribute| attribute.name == *name)
        });

        match (self.verb, rest, position) {
            ("GET", [], _) => ok(json!({ "attribute": attributes })),
            ("POST" | "PUT", [], _) => {
                *attributes = field(&self.parse_body()?, "attribute")?;
                ok(json!({ "attribute": attributes }))
            }
            ("POST" | "PUT", [name], _) => {
                let attribute = EntityAttribute {
                    name: (*name).to_owned(),
                    value: field(&self.parse_body()?, "value")?,
                };
                attributes
                    .0
                    .retain(|existing| existing.name != attribute.name);
                attributes.0.push(attribute.clone());
                ok(json!(attribute))
            }
            ("GET", [_], Some(index)) => ok(json!(attributes.0[index])),
            ("DELETE", [_], Some(index)) => ok(json!(attributes.0.remove(index))),
            (_, [name], None) => Err(not_found("attribute", name)),
            _ => Err(self.unknown_route()),
        }
    }
}

/// Deserializes a field of a body, or returns its default if it is missing.
pub(super) fn field<T: DeserializeOwned + Default>(
    body: &Value,
    name: &str,
) -> Result<T, OrganizationError> {
    let Some(value) = body.get(name) else {
        return Ok(T::default());
    };
    T::deserialize(value).map_err(|error| invalid(format!("{name}: {error}")))
}

/// Reads and validates a field that is used as a path segment.
pub(super) fn name_field(body: &Value, name: &str) -> Result<String, OrganizationError> {
    let text: String = field(body, name)?;
    if text.is_empty() || text.len() > 255 || text.contains(char::is_control) {
        return Err(invalid(format!(
            "{name} needs 1 to 255 printable characters"
        )));
    }
    Ok(text)
}

pub(super) fn bool_field(
    body: &Value,
    name: &str,
    default: bool,
) -> Result<bool, OrganizationError> {
    let Some(text) = field::<Option<String>>(body, name)? else {
        return Ok(default);
    };
    parse_bool(&text).ok_or_else(|| invalid(format!("{name} must be true or false")))
}

pub(super) fn ok(body: Value) -> OrganizationResult {
    Ok(OrganizationResponse {
        status: StatusCode::OK,
        body,
        replaced: Vec::new(),
    })
}

pub(super) fn created(body: Value) -> OrganizationResult {
    Ok(OrganizationResponse {
        status: StatusCode::CREATED,
        body,
        replaced: Vec::new(),
    })
}

pub(super) fn invalid(message: impl Into<String>) -> OrganizationError {
    OrganizationError(StatusCode::BAD_REQUEST, message.into())
}

pub(super) fn not_found(kind: &str, name: &str) -> OrganizationError {
    OrganizationError(StatusCode::NOT_FOUND, format!("there is no {kind} {name}"))
}

pub(super) fn already_exists(kind: &str, name: &str) -> OrganizationError {
    OrganizationError(
        StatusCode::CONFLICT,
        format!("the {kind} {name} already exists"),
    )
}
