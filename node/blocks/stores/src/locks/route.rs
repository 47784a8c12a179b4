//! The HTTP routes and the gRPC methods of the lock API.

use callboard_handler::large_requests::ParsedPart;
use callboard_handler::path::{ApiVersion, RouteError, unescape};
use callboard_handler::{DaprMethod, DaprRoute, MethodLookup, RequestClass};
use http::Method;

const LOCK: RequestClass = RequestClass::new("lock", "v1alpha1");
/// As in Dapr, a Configuration allows or denies unlocking separately.
const UNLOCK: RequestClass = RequestClass::new("unlock", "v1alpha1");

/// A call of the lock API, below `/v1.0-alpha1`, with the name of the lock store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LockRoute {
    /// `POST lock/{store}`
    Lock {
        /// The name of the lock store.
        store: String,
    },
    /// `POST prolong/{store}`, which Dapr does not have
    Prolong {
        /// The name of the lock store.
        store: String,
    },
    /// `POST unlock/{store}`
    Unlock {
        /// The name of the lock store.
        store: String,
    },
}

impl DaprRoute for LockRoute {
    fn find(method: &Method, version: ApiVersion, path: &str) -> Result<Option<Self>, RouteError> {
        match version {
            ApiVersion::Alpha1 => match_lock(method, path),
            ApiVersion::Stable | ApiVersion::Alpha2 | ApiVersion::Beta1 => Ok(None),
        }
    }

    fn class(&self) -> &'static RequestClass {
        match self {
            Self::Lock { .. } | Self::Prolong { .. } => &LOCK,
            Self::Unlock { .. } => &UNLOCK,
        }
    }

    fn parsed_part(&self) -> Option<ParsedPart> {
        Some(ParsedPart::Few)
    }

    fn operation(&self) -> String {
        match self {
            Self::Lock { store } => format!("/v1.0-alpha1/lock/{store}"),
            Self::Prolong { store } => format!("/v1.0-alpha1/prolong/{store}"),
            Self::Unlock { store } => format!("/v1.0-alpha1/unlock/{store}"),
        }
    }
}

/// A gRPC method of the lock API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockRpc {
    /// Takes a lock if it is free.
    TryLock,
    /// Prolongs a lock, with the messages of `TryLock`. Dapr has no such method, so it is in a
    /// separate service.
    ProlongLock,
    /// Releases a lock.
    Unlock,
}

impl DaprMethod for LockRpc {
    fn find(name: &str) -> Option<Self> {
        Some(match name {
            "TryLockAlpha1" => Self::TryLock,
            "UnlockAlpha1" => Self::Unlock,
            _ => return None,
        })
    }

    fn find_in_own_service(path: &str) -> MethodLookup<Self> {
        match path {
            "/callboard.v1.Locks/Prolong" => MethodLookup::Found(Self::ProlongLock),
            _ => MethodLookup::OtherService,
        }
    }

    fn class(&self) -> &'static RequestClass {
        match self {
            Self::TryLock | Self::ProlongLock => &LOCK,
            Self::Unlock => &UNLOCK,
        }
    }
}

fn match_lock(method: &Method, rest: &str) -> Result<Option<LockRoute>, RouteError> {
    let Some((verb, store)) = rest.split_once('/') else {
        return Ok(None);
    };
    if *method != Method::POST || store.is_empty() || store.contains('/') {
        return Ok(None);
    }

    let store = unescape("storeName", store)?.into_owned();
    Ok(match verb {
        "lock" => Some(LockRoute::Lock { store }),
        "prolong" => Some(LockRoute::Prolong { store }),
        "unlock" => Some(LockRoute::Unlock { store }),
        _ => None,
    })
}
