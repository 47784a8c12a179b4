//! The HTTP routes and the gRPC methods of the configuration API.

use callboard_handler::large_requests::ParsedPart;
use callboard_handler::path::{ApiVersion, RouteError, unescape};
use callboard_handler::{DaprMethod, DaprRoute, RequestClass};
use http::Method;

const CLASS: RequestClass = RequestClass::new("configuration", "v1");

/// A call of the configuration API, below `/v1.0` or `/v1.0-alpha1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigurationRoute {
    /// The name of the store.
    pub store: String,
    /// The operation.
    pub call: ConfigurationCall,
}

/// The operation of a [`ConfigurationRoute`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigurationCall {
    /// `GET configuration/{store}`
    Get,
    /// `GET configuration/{store}/subscribe`
    Subscribe,
    /// `GET configuration/{store}/{id}/unsubscribe`
    Unsubscribe {
        /// The id of the subscription.
        id: String,
    },
}

impl DaprRoute for ConfigurationRoute {
    fn find(method: &Method, version: ApiVersion, path: &str) -> Result<Option<Self>, RouteError> {
        match version {
            ApiVersion::Stable | ApiVersion::Alpha1 => match_configuration(method, path),
            ApiVersion::Alpha2 | ApiVersion::Beta1 => Ok(None),
        }
    }

    fn class(&self) -> &'static RequestClass {
        &CLASS
    }

    fn parsed_part(&self) -> Option<ParsedPart> {
        None
    }

    fn operation(&self) -> String {
        format!("/v1.0/configuration/{}", self.store)
    }
}

/// A gRPC method of the configuration API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigurationRpc {
    /// Reads items.
    GetConfiguration,
    /// Opens a stream of changes.
    SubscribeConfiguration,
    /// Ends a subscription.
    UnsubscribeConfiguration,
}

impl DaprMethod for ConfigurationRpc {
    fn find(name: &str) -> Option<Self> {
        Some(match name {
            "GetConfiguration" | "GetConfigurationAlpha1" => Self::GetConfiguration,
            "SubscribeConfiguration" | "SubscribeConfigurationAlpha1" => {
                Self::SubscribeConfiguration
            }
            "UnsubscribeConfiguration" | "UnsubscribeConfigurationAlpha1" => {
                Self::UnsubscribeConfiguration
            }
            _ => return None,
        })
    }

    fn class(&self) -> &'static RequestClass {
        &CLASS
    }

    fn is_subscription(&self) -> bool {
        *self == Self::SubscribeConfiguration
    }
}

fn match_configuration(
    method: &Method,
    rest: &str,
) -> Result<Option<ConfigurationRoute>, RouteError> {
    if *method != Method::GET {
        return Ok(None);
    }
    let Some(rest) = rest.strip_prefix("configuration/") else {
        return Ok(None);
    };

    let (store, call) = match *rest.split('/').collect::<Vec<_>>() {
        [store] => (store, ConfigurationCall::Get),
        [store, "subscribe"] => (store, ConfigurationCall::Subscribe),
        [store, id, "unsubscribe"] => (
            store,
            ConfigurationCall::Unsubscribe {
                id: unescape("configurationSubscribeID", id)?.into_owned(),
            },
        ),
        _ => return Ok(None),
    };
    if store.is_empty() {
        return Ok(None);
    }

    Ok(Some(ConfigurationRoute {
        store: unescape("storeName", store)?.into_owned(),
        call,
    }))
}
