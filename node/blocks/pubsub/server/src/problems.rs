//! The kinds of problems of topics and subscriptions. Each has a row in `deploy/docs/problems.md`.
//!
//! The number after each name is its rank, which orders the list of problems.

callboard_base::problem_kinds! {
    /// A subscription of an app gets no events.
    SUBSCRIPTION_REFUSED = warning("subscription-refused", 360).mergeable();
    /// An app does not list its subscriptions, so the ingress blocks outside requests only to the
    /// subscription routes that were last known.
    SUBSCRIPTIONS_UNKNOWN = warning("subscriptions-unknown", 370);
    /// Events were removed before every consumer group had handled them.
    EVENTS_DROPPED = warning("events-dropped", 400);
    /// Events wait for a consumer group that has no subscriber. They are deleted with the group
    /// after seven days.
    GROUP_ABSENT = warning("group-absent", 410).cluster_wide();
    /// A consumer group has given up on events, which wait for an operator.
    EVENTS_PARKED = warning("events-parked", 430).cluster_wide();
    /// Events wait for a consumer group, and it does not catch up.
    LAG_GROWING = warning("lag-growing", 440).cluster_wide();
}
