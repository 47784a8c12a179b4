//! `AccessEntity`: gives a flow the profile of an app, a key, a developer or an API product.
//!
//! Source: Apigee, "AccessEntity policy". It has no faults: if no entity matches, its variable has
//! no value.

use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderValue};
use serde_json::{Value, json};

use super::caches::TextOrRef;
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::directory::ClientDirectory;
use crate::entity::{AppCredential, DeveloperApp};
use crate::message::HttpMessage;
use crate::organization::documents::{app_json, developer_json, is_list_element, to_xml};
use crate::template::escape_xml;
use crate::variable::{FlowState, VariableId};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EntityKind {
    Product,
    App,
    Key,
    Developer,
}

/// The property by which an identifier selects an entity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EntityLookup {
    ProductName,
    Resource,
    AppId,
    AppName,
    Key,
    /// An email or an id.
    Developer,
}

#[derive(Debug, Clone)]
pub struct AccessEntity {
    kind: EntityKind,
    /// The identifiers, all of which the entity must match.
    identifiers: Vec<(EntityLookup, TextOrRef)>,
    is_json: bool,
    target: VariableId,
}

impl AccessEntity {
    /// Compiles the policy. Reports the problem and returns `None` if it is invalid.
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let entity_type = element
            .child("EntityType")
            .map(|kind| kind.attribute("value").unwrap_or(kind.trimmed_text()));
        let (kind, default_lookup) = match entity_type
            .unwrap_or_default()
            .to_ascii_lowercase()
            .as_str()
        {
            "apiproduct" => (EntityKind::Product, "apiproductname"),
            "app" => (EntityKind::App, "appid"),
            "consumerkey" => (EntityKind::Key, "consumerkey"),
            "developer" => (EntityKind::Developer, "developeremail"),
            other => {
                let text = format!(
                    "line {}: there are no entities of the type {other:?} here",
                    element.line
                );
                compiler.problems.error_with_code("InvalidEntityType", text);
                return None;
            }
        };

        let secondary = element
            .children_named("SecondaryIdentifiers")
            .flat_map(|list| list.children_named("SecondaryIdentifier"));
        let mut identifiers = Vec::new();
        for identifier in element
            .children_named("EntityIdentifier")
            .chain(element.children_named("SecondaryIdentifier"))
            .chain(secondary)
        {
            let lookup = match identifier
                .attribute("type")
                .unwrap_or(default_lookup)
                .to_ascii_lowercase()
                .as_str()
            {
                "apiproductname" => EntityLookup::ProductName,
                "apiresource" => EntityLookup::Resource,
                "appid" => EntityLookup::AppId,
                "appname" => EntityLookup::AppName,
                "consumerkey" => EntityLookup::Key,
                "developeremail" | "developerid" => EntityLookup::Developer,
                other => {
                    compiler.problems.error(format!(
                        "line {}: no entity is found by {other:?} here",
                        identifier.line
                    ));
                    return None;
                }
            };
            identifiers.push((lookup, TextOrRef::parse(identifier, compiler)));
        }
        if element.child("EntityIdentifier").is_none() {
            compiler.problems.error(format!(
                "line {}: it needs an EntityIdentifier",
                element.line
            ));
            return None;
        }

        let is_json = element
            .child_text("OutputFormat")
            .is_some_and(|format| format.eq_ignore_ascii_case("json"));
        let target = format!("AccessEntity.{}", compiler.policy_name);
        Some(Self {
            kind,
            identifiers,
            is_json,
            target: compiler.output(&target),
        })
    }

    pub fn run(&self, step: &str, state: &mut FlowState, directory: &ClientDirectory) {
        let query = EntityQuery(
            self.identifiers
                .iter()
                .map(|(lookup, text)| (*lookup, text.read(state)))
                .collect(),
        );
        let Some((root, entity)) = query.find(self.kind, directory) else {
            state.unset(self.target);
            return;
        };

        // Keys and secrets must not appear in a trace.
        for key in entity["credentials"]
            .as_array()
            .into_iter()
            .flatten()
            .chain([&entity])
        {
            for secret in ["consumerKey", "consumerSecret"]
                .into_iter()
                .filter_map(|name| key[name].as_str())
            {
                state.mask_in_trace(secret);
                state.mask_in_trace(&escape_xml(secret));
            }
        }

        let mut element = to_xml(root, &entity);
        if let Some(name) = entity["name"].as_str() {
            element
                .attributes
                .push(("name".to_owned(), name.to_owned()));
        }
        set_children(
            &format!("AccessEntity.ChildNodes.{step}.{root}"),
            &element,
            state,
        );

        let (content_type, text) = if self.is_json {
            ("application/json", entity.to_string())
        } else {
            ("application/xml", render_xml(&element))
        };
        let mut message = HttpMessage::response(StatusCode::OK);
        message.set_content(text);
        message
            .headers
            .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        state.set_message(self.target, message);
    }
}

/// The identifiers of one request.
struct EntityQuery(Vec<(EntityLookup, String)>);

impl EntityQuery {
    fn get(&self, wanted: EntityLookup) -> Option<&str> {
        self.0
            .iter()
            .find(|(lookup, _)| *lookup == wanted)
            .map(|(_, text)| text.as_str())
    }

    /// Finds the entity, and returns it with the name of its XML element.
    fn find(&self, kind: EntityKind, directory: &ClientDirectory) -> Option<(&'static str, Value)> {
        let is_primary =
            |wanted: EntityLookup| self.0.first().is_some_and(|(lookup, _)| *lookup == wanted);
        Some(match kind {
            EntityKind::App => ("App", app_json(self.find_app(directory)?, directory)),
            EntityKind::Key => (
                "Credential",
                json!(directory.find(self.get(EntityLookup::Key)?)?.credential),
            ),
            EntityKind::Developer => {
                let name = if is_primary(EntityLookup::Developer) {
                    self.get(EntityLookup::Developer)?
                } else {
                    self.find_app(directory)?.developer.as_str()
                };
                (
                    "Developer",
                    developer_json(directory.developer(name)?, directory),
                )
            }
            EntityKind::Product if is_primary(EntityLookup::ProductName) => (
                "ApiProduct",
                json!(directory.product(self.get(EntityLookup::ProductName)?)?),
            ),
            EntityKind::Product => {
                let key = self.get(EntityLookup::Key);
                let resource = self.get(EntityLookup::Resource);
                let is_selected = |candidate: &&AppCredential| {
                    key.is_none() || candidate.consumer_key.text() == key
                };
                let keys = self
                    .find_app(directory)?
                    .credentials
                    .iter()
                    .filter(is_selected);
                let product = keys
                    .flat_map(|candidate| &candidate.api_products)
                    .filter_map(|candidate| directory.product(&candidate.apiproduct))
                    .find(|candidate| {
                        resource.is_none_or(|wanted| {
                            candidate
                                .api_resources
                                .iter()
                                .any(|listed| listed == wanted)
                        })
                    })?;
                ("ApiProduct", json!(product))
            }
        })
    }

    fn find_app<'a>(&self, directory: &'a ClientDirectory) -> Option<&'a DeveloperApp> {
        let id = self.get(EntityLookup::AppId);
        let name = self.get(EntityLookup::AppName);
        let apps = match self.get(EntityLookup::Key) {
            Some(key) => std::slice::from_ref(directory.find(key)?.app),
            None if id.is_some() || name.is_some() => directory.apps(),
            None => return None,
        };
        let owner = match self.get(EntityLookup::Developer) {
            Some(developer) => Some(directory.developer(developer)?),
            None => None,
        };

        apps.iter().find(|app| {
            id.is_none_or(|id| app.app_id == id)
                && name.is_none_or(|name| app.name == name)
                && owner.is_none_or(|owner| owner.email.eq_ignore_ascii_case(&app.developer))
        })
    }
}

/// Sets a variable for the element and each descendant: the text of a leaf, or the XML of an inner
/// node. Elements with the same name get numbers, from 0.
fn set_children(name: &str, element: &XmlElement, state: &mut FlowState) {
    if element.children.is_empty() && !is_list_element(&element.name) {
        state.set_named(name, element.text.as_str());
    } else if state.may_be_read(name) {
        state.set_named(name, render_xml(element));
    }

    let mut sibling_index = 0;
    for (index, child) in element.children.iter().enumerate() {
        let has_same_name = |other: usize| {
            element
                .children
                .get(other)
                .is_some_and(|other| other.name == child.name)
        };
        sibling_index = if index > 0 && has_same_name(index - 1) {
            sibling_index + 1
        } else {
            0
        };
        let number = if sibling_index > 0 || has_same_name(index + 1) {
            format!(".{sibling_index}")
        } else {
            String::new()
        };
        set_children(&format!("{name}.{}{number}", child.name), child, state);
    }
}

fn render_xml(element: &XmlElement) -> String {
    let attribute = |(name, value): &(String, String)| format!(" {name}=\"{}\"", escape_xml(value));
    let attributes: String = element.attributes.iter().map(attribute).collect();
    let children: String = element.children.iter().map(render_xml).collect();
    format!(
        "<{0}{attributes}>{1}{children}</{0}>",
        element.name,
        escape_xml(&element.text)
    )
}
