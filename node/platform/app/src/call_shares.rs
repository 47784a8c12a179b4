//! Limits the calls of the API that are in flight, and lets each callee use only a share of that
//! limit. If one actor type, app or server hangs, calls of others still get permits.

use callboard_base::descriptors;
use callboard_base::problems::NodeProblems;
use callboard_base::shares::{RequestPermit, RequestShares};
use callboard_http::error::ApiError;
use callboard_http::rare_headers::RareHeaders;
use http::{HeaderMap, Version};

use crate::call::REENTRANCY_ID;

/// The calls in progress that came through the HTTP API or the gRPC API. The ingress has limits of
/// its own.
pub struct CallShares {
    shares: RequestShares,
    problems: NodeProblems,
}

impl CallShares {
    /// Creates the shares, with at most `requests` calls in flight.
    pub fn new(requests: usize, problems: &NodeProblems) -> Self {
        // Calls leave some of the connections that the API always has. With those, the app reads and
        // writes state in the turns that the calls begin.
        Self {
            shares: RequestShares::new(requests, descriptors::budget().api / 16 * 15),
            problems: problems.clone(),
        }
    }

    /// Acquires a permit for a call of an actor. `version` is that of the caller's request.
    ///
    /// # Errors
    ///
    /// The actor type has used up its share.
    pub fn acquire_for_actor_type(
        &self,
        version: Version,
        actor_type: &str,
    ) -> Result<RequestPermit, ApiError> {
        self.acquire(version, ("actor type", actor_type), "")
    }

    /// Acquires a permit for a call of an actor's method.
    ///
    /// A reentrant call needs none, because the turn that waits for it has one. For other nested
    /// calls, each method leaves some of the type's share.
    ///
    /// # Errors
    ///
    /// The actor type has used up its share.
    pub fn acquire_for_actor_call(
        &self,
        version: Version,
        headers: &HeaderMap,
        actor_type: &str,
        method: &str,
    ) -> Result<Option<RequestPermit>, ApiError> {
        if headers.has_rare(&REENTRANCY_ID) {
            return Ok(None);
        }
        self.acquire(version, ("actor type", actor_type), method)
            .map(Some)
    }

    /// Acquires a permit for an invocation of an app, a service or a URL.
    ///
    /// # Errors
    ///
    /// The target has used up its share.
    pub fn acquire_for_target(
        &self,
        version: Version,
        target: &str,
    ) -> Result<RequestPermit, ApiError> {
        self.acquire(version, ("target", canonical_name(target)), "")
    }

    fn acquire(
        &self,
        version: Version,
        (kind, name): (&str, &str),
        method: &str,
    ) -> Result<RequestPermit, ApiError> {
        let permit = self
            .shares
            .try_acquire_in_group(version, (kind, name), method);
        permit.ok_or_else(|| {
            let message =
                format!("too many calls of the {kind} {name} are in progress on this node");
            ApiError::overloaded(&self.problems, "calls", message)
        })
    }
}

/// Returns the canonical name of a target: the server of a URL, or an app without its
/// namespace.
fn canonical_name(target: &str) -> &str {
    let name = match target.split_once("://") {
        Some((_, rest)) => rest
            .split(['/', '?'])
            .next()
            .and_then(|authority| authority.rsplit('@').next()),
        None => target.split('.').next(),
    };
    name.unwrap_or(target)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_actor_type_that_hangs_leaves_places_for_other_types_and_for_invocations() {
        let calls = CallShares::new(8, &NodeProblems::default());
        let held: Vec<_> = (0..8)
            .filter_map(|_| calls.acquire_for_actor_type(Version::HTTP_2, "Hangs").ok())
            .collect();
        assert_eq!(held.len(), 6);
        assert!(
            calls
                .acquire_for_actor_type(Version::HTTP_11, "Works")
                .is_ok()
        );
        assert!(calls.acquire_for_target(Version::HTTP_11, "Hangs").is_ok());
    }

    #[test]
    fn another_spelling_of_a_target_gets_no_further_share() {
        assert_eq!(["shop", "shop.default"].map(canonical_name), ["shop"; 2]);
        assert_eq!(
            ["http://a.test:81", "http://me@a.test:81/v1"].map(canonical_name),
            ["a.test:81"; 2]
        );
    }
}
