//! The classes by which the node admits requests. Each route names its class, which says whether a
//! Configuration can deny it, and which limit on requests in flight applies.

use callboard_resources::api::EndpointGroup;

/// The admission rules of a kind of request. They are the same over HTTP and gRPC.
#[derive(Debug, Clone, Copy)]
pub struct RequestClass {
    /// The name under which `spec.api` of a Configuration allows or denies such requests, or `None`
    /// if they cannot be denied.
    pub group: Option<EndpointGroup>,
    /// The limit that such a request counts against while it is in flight.
    pub pool: RequestPool,
    /// Whether a successful response shows that an app does its work through this node. Probes and
    /// idle streams do not.
    pub is_app_traffic: bool,
}

impl RequestClass {
    /// Returns the class of app traffic in the endpoint group `name` at `version`, in
    /// [`RequestPool::General`].
    pub const fn new(name: &'static str, version: &'static str) -> Self {
        Self {
            group: Some(EndpointGroup { name, version }),
            pool: RequestPool::General,
            is_app_traffic: true,
        }
    }

    /// Returns this class with a different pool.
    pub const fn in_pool(self, pool: RequestPool) -> Self {
        Self { pool, ..self }
    }

    /// Returns this class, but not counted as app traffic.
    pub const fn auxiliary(self) -> Self {
        Self {
            is_app_traffic: false,
            ..self
        }
    }
}

/// A limit on requests in flight.
///
/// The pools are separate so that a full one cannot deadlock: a request never waits for one of the
/// same pool that the node itself serves. For example, an actor can save its state while calls that
/// wait for the actor have exhausted [`Self::Calls`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestPool {
    /// Requests that wait for the code of an app or for an external service.
    Calls,
    /// Requests that belong to no other pool.
    General,
    /// Requests that may wait for minutes until a value changes, as those to the registry do.
    LongPolls,
    /// Requests that start, read or control work that is queued for workers.
    WorkControl,
    /// Requests with which a worker fetches or completes such work.
    Workers,
    /// Requests that wait for such work. They may last for days, so a node that stops does not wait
    /// for them.
    WorkWaits,
}
