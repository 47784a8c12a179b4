//! The kinds of problems of the registry. Each has a row in `deploy/docs/problems.md`.

callboard_base::problem_kinds! {
    /// A restore has begun, and has neither ended nor been abandoned.
    RESTORE_UNFINISHED = critical("restore-unfinished", 70).cluster_wide();
    /// A node cannot open the port of an engine of the registry.
    ENGINE_PORT_CLOSED = warning("engine-port-closed", 350);
    /// An app may not use an actor type, a consumer group or the name of a service.
    NAME_REFUSED = warning("name-refused", 380);
}
