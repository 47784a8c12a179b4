//! The entities that operators create through the management API besides bundles: products,
//! developers, apps, target servers, hooks and maps. The cluster stores all of it as one document,
//! and this module handles requests by changing a copy.
//!
//! The environment file can have the same things. Its products, developers, keys and servers cannot
//! be changed here.
//!
//! `call` has the request and the response, and `documents` converts their JSON and XML. Each other
//! module handles one part of the API.
//!
//! Source: the reference of Apigee's management API. Where Apigee Edge and Apigee X differ in the
//! shape of a list, it is Edge's.

mod apps;
mod call;
pub(crate) mod documents;
mod hooks;
mod maps;
mod products;
mod servers;

use serde::{Deserialize, Serialize};

pub use self::call::{OrganizationCall, OrganizationError, OrganizationResponse, WrittenEntries};
use crate::directory::ClientDirectory;
use crate::entity::{ApiProduct, AppDeveloper, DeveloperApp};
use crate::environment::IngressEnvironment;
use crate::flow_hook::AttachedHook;

/// Everything that was made through the API. It has secrets.
#[derive(Debug, Clone, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Organization {
    /// The number of changes so far.
    pub revision: u64,
    api_products: Vec<ApiProduct>,
    developers: Vec<AppDeveloper>,
    apps: Vec<DeveloperApp>,
    target_servers: Vec<servers::ManagedServer>,
    maps: Vec<maps::ManagedMap>,
    /// The flow hooks of all environments.
    pub flow_hooks: Vec<AttachedHook>,
}

/// The parts of the API, each with the rest of its path.
enum OrganizationPart<'a> {
    Products(&'a [&'a str]),
    Developers(&'a [&'a str]),
    Apps(&'a [&'a str]),
    Servers {
        environment: &'a str,
        rest: &'a [&'a str],
    },
    Hooks {
        environment: &'a str,
        rest: &'a [&'a str],
    },
    Maps {
        environment: &'a str,
        proxy: Option<&'a str>,
        rest: &'a [&'a str],
    },
}

fn parse_path<'a>(path: &'a [&'a str]) -> Option<OrganizationPart<'a>> {
    Some(match path {
        ["apiproducts", rest @ ..] => OrganizationPart::Products(rest),
        ["developers", rest @ ..] => OrganizationPart::Developers(rest),
        ["apps", rest @ ..] => OrganizationPart::Apps(rest),
        [
            "environments" | "e",
            environment,
            "targetservers",
            rest @ ..,
        ] => OrganizationPart::Servers { environment, rest },
        ["environments" | "e", environment, "keyvaluemaps", rest @ ..] => OrganizationPart::Maps {
            environment,
            proxy: None,
            rest,
        },
        ["environments" | "e", environment, "flowhooks", rest @ ..] => {
            OrganizationPart::Hooks { environment, rest }
        }
        ["apis", proxy, "keyvaluemaps", rest @ ..] => OrganizationPart::Maps {
            environment: "",
            proxy: Some(*proxy),
            rest,
        },
        ["keyvaluemaps", rest @ ..] => OrganizationPart::Maps {
            environment: "",
            proxy: None,
            rest,
        },
        _ => return None,
    })
}

/// Whether [`Organization::handle`] is responsible for this [`OrganizationCall::path`].
pub fn is_organization_path(path: &[&str]) -> bool {
    parse_path(path).is_some()
}

impl Organization {
    /// Handles a management request, applying its change to the organization.
    ///
    /// # Errors
    ///
    /// 400 for a wrong body, 404 for an unknown name or path, 409 for a name that is taken. The
    /// organization may then have a part of the change, and must not be stored.
    pub fn handle(
        &mut self,
        call: &OrganizationCall<'_>,
    ) -> Result<OrganizationResponse, OrganizationError> {
        if call.verb != "GET" {
            self.revision += 1;
        }

        match parse_path(call.path).ok_or_else(|| call.unknown_route())? {
            OrganizationPart::Products(rest) => products::handle(self, call, rest),
            OrganizationPart::Developers(rest) => apps::handle_developers(self, call, rest),
            OrganizationPart::Apps(rest) => apps::handle_all_apps(self, call, rest),
            OrganizationPart::Servers { environment, rest } => servers::handle(
                &mut self.target_servers,
                call,
                call.storage_environment(environment),
                rest,
            ),
            OrganizationPart::Hooks { environment, rest } => {
                hooks::handle(&mut self.flow_hooks, call, environment, rest)
            }
            OrganizationPart::Maps {
                environment,
                proxy,
                rest,
            } => maps::handle(
                &mut self.maps,
                call,
                (
                    call.storage_environment(environment),
                    &maps::scope_for(proxy),
                ),
                rest,
            ),
        }
    }

    /// Builds the client directory from the environment file and this organization. The file takes
    /// precedence.
    pub fn directory(&self, file: &IngressEnvironment) -> ClientDirectory {
        let mut directory = ClientDirectory::default();
        for product in file.api_products.iter().chain(&self.api_products) {
            directory.add_product(product);
        }
        for developer in file.developers.iter().chain(&self.developers) {
            directory.add_developer(developer);
        }

        for app in &file.apps {
            // The file need not list the developers of its apps.
            directory.add_developer(&AppDeveloper {
                email: app.developer.clone(),
                ..AppDeveloper::default()
            });
            directory.add_app(app);
        }
        for app in &self.apps {
            directory.add_app(app);
        }
        directory
    }
}
