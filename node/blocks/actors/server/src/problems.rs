//! The kinds of problems that the actor runtime reports to operators. Each has a severity, a name
//! and a rank by which lists are ordered.
//!
//! `make pages` generates `deploy/docs/reference/problems.md` from their doc comments.

callboard_base::problem_kinds! {
    /// Calls of actors wait for each other.
    DEADLOCK = critical("deadlock", 90).cluster_wide();
    /// Reminders, jobs or events have waited ten seconds for an app that can take them.
    NO_HOST = warning("no-host", 150).cluster_wide();
    /// A turn has run for 55 seconds, and has blocked another call or lost its caller.
    TURN_STUCK = warning("turn-stuck", 160);
    /// Actors get the same events under two subscriptions.
    EVENTS_REPEATED = warning("events-repeated", 420);
    /// The last firing of a reminder or job has failed for minutes, and waits for an operator.
    REMINDERS_PARKED = warning("reminders-parked", 455).cluster_wide();
    /// Reminders, jobs or their firings were abandoned.
    REMINDERS_DROPPED = warning("reminders-dropped", 460);
    /// Acknowledged writes were discarded with a turn that failed.
    WRITES_DISCARDED = warning("writes-discarded", 510);
    /// Writes were accepted that may come from a handler that the app's server had abandoned.
    WRITES_IN_DOUBT = warning("writes-in-doubt", 520);
    /// A shutdown or a drain timeout has cut turns off, so their callers do not know the outcome.
    TURNS_CUT = warning("turns-cut", 530);
    /// An app has answered the deactivation of actors with an error, so they run elsewhere or wait.
    DEACTIVATION_REFUSED = warning("deactivation-refused", 535);
    /// Actors are kept away from an app process that may still run their handlers.
    ACTORS_QUARANTINED = warning("actors-quarantined", 540);
    /// The hosts of an actor type disagree on `--commit-at-turn-end`.
    COMMIT_MODES_DIFFER = warning("commit-modes-differ", 550);
    /// Calls of actors seem to wait for each other.
    DEADLOCK_SUSPECTED = warning("deadlock-suspected", 560).cluster_wide();
}
