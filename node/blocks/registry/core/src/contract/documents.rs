//! The documents in which frameworks describe their apps, and where an instance serves them. A node
//! fetches them to learn a service's methods.
//!
//! The properties of an instance can move the documents, with the names that Spring Cloud Alibaba
//! and Spring Boot Admin use. Clients control these properties, so they must not steer the node to
//! an arbitrary URL: they can change neither the host nor the end of a path.

use std::collections::BTreeMap;

use http::{Method, Uri};
use serde::{Deserialize, Serialize};

/// The properties that may have the context path. No client library sends one by itself.
const CONTEXT_PATH_PROPERTIES: [&str; 3] =
    ["context-path", "contextPath", "server.servlet.context-path"];
/// The maximum length of a path in a property. Longer ones are ignored.
const MAX_PATH: usize = 128;

/// A document in which a framework describes its app.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContractDocument {
    /// The handlers of Spring Boot.
    SpringMappings,
    /// OpenAPI, as springdoc serves it.
    SpringDoc,
    /// OpenAPI, as FastAPI and others serve it.
    OpenApi,
    /// The contracts of Java Chassis 3: a JSON object with a text for each schema id.
    ChassisSchemas,
}

impl ContractDocument {
    /// All documents, in the order in which a node fetches them until one describes the methods.
    pub const ALL: [Self; 4] = [
        Self::SpringMappings,
        Self::SpringDoc,
        Self::OpenApi,
        Self::ChassisSchemas,
    ];

    /// Returns the method and default path of the request for this document. The request has no
    /// body.
    pub const fn request(self) -> (Method, &'static str) {
        match self {
            Self::SpringMappings => (Method::GET, "/actuator/mappings"),
            Self::SpringDoc => (Method::GET, "/v3/api-docs"),
            Self::OpenApi => (Method::GET, "/openapi.json"),
            Self::ChassisSchemas => (Method::POST, "/scb/management/schema/contents"),
        }
    }
}

/// Where one instance serves its documents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DocumentLocations {
    /// Scheme, host and port of the app.
    origin: String,
    context_path: String,
    /// The origin of Spring's mappings, if it has a different port.
    management: Option<String>,
    mappings_path: String,
}

impl DocumentLocations {
    /// Derives the locations for the instance at `url`, whose path is the default context path.
    /// Returns `None` if the URL is invalid.
    pub fn from_url(url: &str, properties: &BTreeMap<String, String>) -> Option<Self> {
        let url: Uri = url.parse().ok()?;
        let scheme = url.scheme_str()?;
        let host = url.host()?;
        let context_path =
            context_path(properties).unwrap_or_else(|| url.path().trim_end_matches('/').to_owned());

        let port = properties
            .get("management.port")
            .and_then(|port| port.parse::<u16>().ok());
        let management = port
            .filter(|port| Some(*port) != url.port_u16())
            .map(|port| format!("{scheme}://{host}:{port}"));

        let default_root = if management.is_some() {
            ""
        } else {
            &context_path
        };
        let root = path_property(properties, "management.context-path")
            .unwrap_or_else(|| default_root.to_owned());
        let base = path_property(properties, "management.endpoints.web.base-path")
            .unwrap_or_else(|| "/actuator".to_owned());
        // For Spring Boot Admin, the root includes the base path.
        let mappings_path = format!(
            "{}{base}/mappings",
            root.strip_suffix(&base).unwrap_or(&root)
        );

        Some(Self {
            origin: format!("{scheme}://{}", url.authority()?),
            context_path,
            management,
            mappings_path,
        })
    }

    /// Whether the document is at a different port than the app.
    pub fn is_at_management_port(&self, kind: ContractDocument) -> bool {
        kind == ContractDocument::SpringMappings && self.management.is_some()
    }

    /// The path of the document at its port.
    pub fn path(&self, kind: ContractDocument) -> String {
        if kind == ContractDocument::SpringMappings {
            return self.mappings_path.clone();
        }
        let (_, path) = kind.request();
        format!("{}{path}", self.context_path)
    }

    /// The URL of the document.
    pub fn url(&self, kind: ContractDocument) -> String {
        let origin = match &self.management {
            Some(management) if self.is_at_management_port(kind) => management,
            Some(_) | None => &self.origin,
        };
        format!("{}{}", origin, self.path(kind))
    }
}

/// Returns the path under which an instance with these properties serves everything.
pub fn context_path(properties: &BTreeMap<String, String>) -> Option<String> {
    CONTEXT_PATH_PROPERTIES
        .iter()
        .find_map(|name| path_property(properties, name))
}

/// Returns the path in a property, normalized to one slash before each segment.
///
/// Returns `None` if it is missing, too long, or has characters that could cut off what is appended
/// to it.
fn path_property(properties: &BTreeMap<String, String>, name: &str) -> Option<String> {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "/-_.~".contains(letter);
    let path = properties
        .get(name)
        .filter(|path| path.len() <= MAX_PATH && path.chars().all(is_plain))?;
    Some(
        path.split('/')
            .filter(|segment| !segment.is_empty())
            .flat_map(|segment| ["/", segment])
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_move_documents_within_the_host() {
        for (prefix, properties, mappings, context) in [
            ("", "", "1/actuator", ""),
            ("/api", "", "1/api/actuator", "/api"),
            ("", "contextPath=shop/", "1/shop/actuator", "/shop"),
            (
                "/shop",
                "context-path=/shop management.port=1",
                "1/shop/actuator",
                "/shop",
            ),
            (
                "",
                "context-path=/shop management.port=2",
                "2/actuator",
                "/shop",
            ),
            (
                "",
                "management.port=2 management.context-path=/m management.endpoints.web.base-path=/",
                "2/m",
                "",
            ),
            (
                "",
                "management.context-path=/shop/actuator",
                "1/shop/actuator",
                "",
            ),
            (
                "",
                "context-path=/stop? management.context-path=/stop; management.port=2@other",
                "1/actuator",
                "",
            ),
            (
                "",
                "context-path=@other management.endpoints.web.base-path=/stop#",
                "1/actuator",
                "",
            ),
        ] {
            let pairs = properties
                .split(' ')
                .filter_map(|pair| pair.split_once('='));
            let properties = pairs
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect();
            let places =
                DocumentLocations::from_url(&format!("http://[::1]:1{prefix}"), &properties)
                    .unwrap();
            assert_eq!(
                places.url(ContractDocument::SpringMappings),
                format!("http://[::1]:{mappings}/mappings")
            );
            assert_eq!(
                places.url(ContractDocument::SpringDoc),
                format!("http://[::1]:1{context}/v3/api-docs")
            );
        }
    }
}
