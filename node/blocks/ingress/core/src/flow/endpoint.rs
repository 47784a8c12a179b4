//! The compiled endpoints of an Apigee proxy. A request enters at a proxy endpoint, whose route
//! rules choose the target endpoint that calls a server.
//!
//! A *reading* is one way in which a server may interpret a request, and a *standard* reading is
//! one that all servers share (`condition/readings.rs`).

use std::sync::Arc;
use std::time::Duration;

use callboard_policy::path_readings::fold_case;

use super::faults::FaultRules;
use super::segment::FlowSegment;
use super::steps::FlowStep;
use crate::concurrency::ConcurrencyCap;
use crate::condition::{FlowCondition, UndecidedCondition, first_applying};
use crate::fault::FlowFault;
use crate::route_redirects::RouteRedirects;
use crate::route_tokens::TokenSources;
use crate::target::TargetConnection;
use crate::variable::FlowState;
use crate::variable::context::ProxyIdentity;

/// A path whose segments may be `*`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BasePath {
    /// The segments, with `None` for a `*`.
    segments: Vec<Option<String>>,
}

impl BasePath {
    /// Parses a base path.
    ///
    /// # Errors
    ///
    /// It does not begin with a slash, or has a star where none is allowed.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let rest = text.strip_prefix('/').ok_or("it must begin with a slash")?;
        let parts = rest.split('/').filter(|part| !part.is_empty());
        let segments: Vec<_> = parts
            .map(|part| (part != "*").then(|| part.to_owned()))
            .collect();

        if segments.first() == Some(&None) {
            return Err("the first part cannot be *");
        }
        if segments.iter().flatten().any(|part| part.contains('*')) {
            return Err("a star must be a whole part");
        }
        Ok(Self { segments })
    }

    /// Returns the rest of `path` after the base path, or `None` if it does not begin with the base
    /// path.
    pub fn path_suffix<'a>(&self, path: &'a str) -> Option<&'a str> {
        self.path_suffix_by(path, |segment, part| segment == part)
    }

    /// Whether the path begins with the base path for a server that ignores case.
    pub fn covers_in_any_case(&self, path: &str) -> bool {
        self.path_suffix_by(path, |segment, part| fold_case(segment) == fold_case(part))
            .is_some()
    }

    fn path_suffix_by<'a>(
        &self,
        path: &'a str,
        is_same: impl Fn(&str, &str) -> bool,
    ) -> Option<&'a str> {
        let mut rest = path;
        for segment in &self.segments {
            let inner = rest.strip_prefix('/')?;
            let (part, after) = inner.split_at(inner.find('/').unwrap_or(inner.len()));
            if part.is_empty()
                || segment
                    .as_ref()
                    .is_some_and(|segment| !is_same(segment, part))
            {
                return None;
            }
            rest = after;
        }
        Some(rest)
    }

    /// Returns the number of segments, and of those that are not `*`. If several base paths match a
    /// request, the one with the highest value is used.
    pub fn specificity(&self) -> (usize, usize) {
        (self.segments.len(), self.segments.iter().flatten().count())
    }
}

#[derive(Debug, Clone, Default)]
pub struct EndpointFlows {
    pub request: FlowSegment,
    pub response: FlowSegment,
    pub faults: FaultRules,
}

/// Where requests enter a proxy: a base path, the flows, and the routes to targets.
#[derive(Debug, Clone)]
pub struct ProxyEndpoint {
    /// Its names and its base path, as flow variables show them.
    pub identity: Arc<ProxyIdentity>,
    /// The only host for which the endpoint takes requests. `None` means any host.
    pub(crate) host: Option<String>,
    pub(crate) base_path: BasePath,
    pub(crate) flows: EndpointFlows,
    /// The steps that run after the client has its response.
    pub(crate) post_client: Vec<FlowStep>,
    pub(crate) routes: Vec<RouteRule>,
    /// The timeout of the whole request.
    pub(crate) timeout: Option<Duration>,
    /// The largest body that policies read. `None`: the node's own limit.
    pub request_bytes: Option<u64>,
    /// Whether requests must not cross a network unencrypted. This is set if the bundle names
    /// virtual hosts, but not the one for plain HTTP.
    pub needs_tls: bool,
    /// Whether the node compresses its responses for clients that accept this.
    pub compresses: bool,
    pub(crate) token_sources: TokenSources,
    /// How the `Location` of a response is rewritten. `None` leaves it unchanged.
    pub(crate) redirects: Option<RouteRedirects>,
}

impl ProxyEndpoint {
    /// Converts a fault that occurs before the flow to the form that the clients of this endpoint
    /// expect.
    pub fn refusal(&self, fault: FlowFault) -> FlowFault {
        if self.flows.faults.is_plain {
            fault.with_plain_response()
        } else {
            fault
        }
    }

    /// Whether a load balancer may send the request to a second server. For this, the node must
    /// keep the body.
    pub fn may_repeat(&self) -> bool {
        self.routes.iter().any(|route| match &route.target {
            RouteDestination::None { .. } => false,
            RouteDestination::Endpoint(target) => target.connection.may_retry(),
        })
    }
}

#[derive(Debug, Clone)]
pub struct RouteRule {
    pub name: String,
    pub condition: Option<FlowCondition>,
    pub target: RouteDestination,
}

impl RouteRule {
    /// Chooses the first rule that applies. If `HEAD` or the port of the host leads to a further
    /// one, the rule with checks is chosen.
    ///
    /// # Errors
    ///
    /// Another reading of the request leads to checks that the chosen rule does not have, or a
    /// condition cannot decide.
    pub(crate) fn choose<'a>(
        rules: &'a [Self],
        state: &FlowState,
    ) -> Result<Option<&'a Self>, UndecidedCondition> {
        let found = first_applying(rules, |rule| rule.condition.as_ref(), state)?;
        let standard_rules = || {
            found
                .iter()
                .filter(|(_, readings)| readings.has_standard())
                .map(|(rule, _)| *rule)
        };
        let covers_all = |rule: &&Self| found.iter().all(|(other, _)| rule.covers(other));

        match standard_rules().find(covers_all) {
            None if standard_rules().next().is_some() => Err(UndecidedCondition::Readings),
            chosen => Ok(chosen),
        }
    }

    /// Whether a request that takes this rule skips no check of the other one. A rule without a
    /// target is the strictest, since it keeps requests from all servers. A target that is another
    /// proxy may have any check.
    fn covers(&self, other: &Self) -> bool {
        match (&self.target, &other.target) {
            (RouteDestination::None { .. }, _) => true,
            (RouteDestination::Endpoint(_), RouteDestination::None { .. }) => false,
            (RouteDestination::Endpoint(target), RouteDestination::Endpoint(other)) => {
                let has_steps = other.flows.request.has_steps() || other.flows.response.has_steps();
                Arc::ptr_eq(target, other)
                    || (!has_steps && matches!(other.connection, TargetConnection::Http(_)))
            }
        }
    }
}

#[derive(Debug, Clone)]
pub enum RouteDestination {
    /// The proxy responds itself. If `echoes` is set, the response begins with the headers of the
    /// request.
    None {
        echoes: bool,
    },
    Endpoint(Arc<TargetEndpoint>),
}

#[derive(Debug, Clone)]
pub struct TargetEndpoint {
    pub name: String,
    pub flows: EndpointFlows,
    pub connection: TargetConnection,
    pub(crate) concurrency_cap: Option<ConcurrencyCap>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_paths_match_whole_segments() {
        for (base, path, suffix) in [
            ("/p", "/p", Some("")),
            ("/p", "/p/a/b", Some("/a/b")),
            ("/p", "/pa", None),
            ("/", "/a", Some("/a")),
            ("/team/*/members", "/team/7/members/2", Some("/2")),
            ("/team/*/members", "/team/members", None),
            ("/p/", "/p//a", Some("//a")),
        ] {
            assert_eq!(
                BasePath::parse(base).unwrap().path_suffix(path),
                suffix,
                "{base} {path}"
            );
        }
        for wrong in ["", "p", "/*/a", "/a/**"] {
            assert!(BasePath::parse(wrong).is_err(), "{wrong}");
        }
    }
}
