//! The kinds of problems of topics and subscriptions.
//!
//! `make pages` generates `deploy/docs/reference/problems.md` from their doc comments.
//!
//! The number after each name is its rank, which orders the list of problems.

callboard_base::problem_kinds! {
    /// A subscription gets no events: it has an error, its pub/sub Component is missing, or scopes
    /// forbid it.
    SUBSCRIPTION_REFUSED = warning("subscription-refused", 360).mergeable();
    /// An app keeps failing `GET /dapr/subscribe`, so the ingress blocks outside requests only to
    /// the subscription routes that were last known.
    SUBSCRIPTIONS_UNKNOWN = warning("subscriptions-unknown", 370);
    /// Events were removed before every consumer group had handled them.
    EVENTS_DROPPED = warning("events-dropped", 400);
    /// Events have waited an hour (for actors, 15 seconds) for a consumer group that has no
    /// subscriber. After seven days, they are deleted with the group if space gets short.
    GROUP_ABSENT = warning("group-absent", 410).cluster_wide();
    /// A consumer group has given up on events. They are parked until an operator redelivers or
    /// discards them.
    EVENTS_PARKED = warning("events-parked", 430).cluster_wide();
    /// The lag of a consumer group has grown or been stuck for a minute. At least ten events wait
    /// on one node, the oldest for 15 seconds or more.
    LAG_GROWING = warning("lag-growing", 440).cluster_wide();
}
