//! The HTTP routes and the gRPC methods of the state API.

use std::borrow::Cow;

use callboard_handler::large_requests::ParsedPart;
use callboard_handler::path::{ApiVersion, RouteError, RouteVerb, strip_keyed_prefix, unescape};
use callboard_handler::span_tags::tag_store;
use callboard_handler::{DaprMethod, DaprRoute, RequestClass};
use callboard_http::body::Body;
use callboard_telemetry::traces::span::Span;
use http::{Method, Request};

const CLASS: RequestClass = RequestClass::new("state", "v1");
/// As in Dapr, a Configuration allows or denies queries separately.
const QUERY: RequestClass = RequestClass::new("state", "v1alpha1");

/// A call of the state API: the store and the operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateRoute {
    /// The name of the store.
    pub store: String,
    /// The operation.
    pub call: StateCall,
}

/// The operation of a [`StateRoute`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StateCall {
    /// `GET state/{store}/{key}`
    Get {
        /// The key, which may contain slashes.
        key: String,
    },
    /// `POST|PUT state/{store}`
    Save,
    /// `DELETE state/{store}/{key}`
    Delete {
        /// The key, which may contain slashes.
        key: String,
    },
    /// `POST|PUT state/{store}/bulk`
    GetBulk,
    /// `POST|PUT state/{store}/transaction`
    Transact,
    /// `POST|PUT state/{store}/query`, below `/v1.0-alpha1`
    Query,
}

impl DaprRoute for StateRoute {
    fn find(method: &Method, version: ApiVersion, path: &str) -> Result<Option<Self>, RouteError> {
        let Some(rest) = path.strip_prefix("state/") else {
            return Ok(None);
        };

        match version {
            ApiVersion::Stable => match_state(method, rest),
            ApiVersion::Alpha1 => match_query(method, rest),
            ApiVersion::Alpha2 | ApiVersion::Beta1 => Ok(None),
        }
    }

    fn find_verbatim(method: &Method, path: &str) -> Result<Option<Self>, RouteError> {
        match strip_keyed_prefix(path, "state/", 1) {
            Some(rest) => match_state(method, rest),
            None => Ok(None),
        }
    }

    fn class(&self) -> &'static RequestClass {
        if self.call == StateCall::Query {
            &QUERY
        } else {
            &CLASS
        }
    }

    fn parsed_part(&self) -> Option<ParsedPart> {
        Some(ParsedPart::Outline)
    }

    fn operation(&self) -> String {
        let store = &self.store;
        match self.call {
            StateCall::Get { .. } | StateCall::Save | StateCall::Delete { .. } => {
                format!("/v1.0/state/{store}")
            }
            StateCall::GetBulk => format!("/v1.0/state/{store}/bulk"),
            StateCall::Transact => format!("/v1.0/state/{store}/transaction"),
            StateCall::Query => format!("/v1.0-alpha1/state/{store}/query"),
        }
    }

    fn tag_span(&self, span: &mut Span, request: &Request<Body>) {
        let statement = format!("{} {}", request.method(), request.uri().path());
        tag_store(span, "state", &self.store, statement);
    }
}

/// A gRPC method of the state API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateRpc {
    /// Reads one key.
    GetState,
    /// Reads several keys.
    GetBulkState,
    /// Writes one or more keys.
    SaveState,
    /// Deletes one key.
    DeleteState,
    /// Deletes several keys.
    DeleteBulkState,
    /// Writes and deletes keys atomically.
    ExecuteStateTransaction,
    /// Always fails, because the built-in store has no queries.
    QueryState,
}

impl DaprMethod for StateRpc {
    fn find(name: &str) -> Option<Self> {
        Some(match name {
            "GetState" => Self::GetState,
            "GetBulkState" => Self::GetBulkState,
            "SaveState" => Self::SaveState,
            "DeleteState" => Self::DeleteState,
            "DeleteBulkState" => Self::DeleteBulkState,
            "ExecuteStateTransaction" => Self::ExecuteStateTransaction,
            "QueryStateAlpha1" => Self::QueryState,
            _ => return None,
        })
    }

    fn class(&self) -> &'static RequestClass {
        if *self == Self::QueryState {
            &QUERY
        } else {
            &CLASS
        }
    }
}

fn match_state(method: &Method, rest: &str) -> Result<Option<StateRoute>, RouteError> {
    let (store, key) = rest
        .split_once('/')
        .map_or((rest, None), |(store, key)| (store, Some(key)));
    if store.is_empty() || key.is_some_and(str::is_empty) {
        return Ok(None);
    }

    let decode_key = |key| unescape("key", key).map(Cow::into_owned);
    let call = match (RouteVerb::from_method(method), key) {
        (RouteVerb::Get, Some(key)) => StateCall::Get {
            key: decode_key(key)?,
        },
        (RouteVerb::Delete, Some(key)) => StateCall::Delete {
            key: decode_key(key)?,
        },
        (RouteVerb::Write, None) => StateCall::Save,
        (RouteVerb::Write, Some("bulk")) => StateCall::GetBulk,
        (RouteVerb::Write, Some("transaction")) => StateCall::Transact,
        _ => return Ok(None),
    };

    Ok(Some(StateRoute {
        store: unescape("storeName", store)?.into_owned(),
        call,
    }))
}

fn match_query(method: &Method, rest: &str) -> Result<Option<StateRoute>, RouteError> {
    let store = rest.strip_suffix("/query");
    let Some(store) = store.filter(|store| !store.is_empty() && !store.contains('/')) else {
        return Ok(None);
    };

    let route = StateRoute {
        store: unescape("storeName", store)?.into_owned(),
        call: StateCall::Query,
    };
    Ok((RouteVerb::from_method(method) == RouteVerb::Write).then_some(route))
}
