//! The kinds of problems that the platform, the cluster or several building blocks report.
//!
//! `make pages` generates `deploy/docs/reference/problems.md` from their doc comments.

problem_kinds! {
    /// A Raft group has lost its quorum.
    NO_MAJORITY = critical("no-majority", 10);
    /// A partition has no owner. During a split, this is listed only if the split stalls or a node
    /// fails.
    NO_OWNER = critical("no-owner", 20);
    /// A node is missing acknowledged writes, has started without some, or is the only one that
    /// still has some.
    WRITES_LOST = critical("writes-lost", 30);
    /// A node has found corruption in its data.
    DAMAGED_COPY = critical("damaged-copy", 40);
    /// Writes are refused for lack of disk space.
    DISK_FULL = critical("disk-full", 50);
    /// Syncing a node's log to disk takes a second or longer.
    DISK_SLOW = critical("disk-slow", 60);
    /// A registered node has not been heard from recently.
    NODE_DOWN = warning("node-down", 120);
    /// A node is up, but has not sent its status report.
    NODE_SILENT = warning("node-silent", 130);
    /// An app's port stays closed, its health checks fail, or it is frozen. Without health checks,
    /// the node probes an app that has responded to nothing for four seconds. If five more seconds
    /// bring no response (404 will do), the app counts as frozen, but still gets calls. A handler
    /// that blocks a single-threaded server has the same effect.
    APP_DOWN = warning("app-down", 140);
    /// A Raft group has a quorum, but no leader has reported.
    NO_LEADER = warning("no-leader", 170);
    /// The cluster has several storage nodes, but fewer than three replicas.
    FEW_COPIES = warning("few-copies", 180);
    /// Replicas on a running node lag behind their leaders, or may not vote.
    COPIES_BEHIND = warning("copies-behind", 190);
    /// A replica needed another snapshot before it had caught up.
    TRANSFER_RESTARTED = warning("transfer-restarted", 200);
    /// The disk of a storage node is nearly full.
    DISK_SHORT = warning("disk-short", 210);
    /// Topics have used up their storage budget, so publishes are refused.
    TOPIC_BUDGET_FULL = warning("topic-budget-full", 220);
    /// A state store, a shard of a topic or an actor is larger than `--split-size`, and no split
    /// can divide it.
    PARTITION_OUTGROWN = warning("partition-outgrown", 230);
    /// The cluster wants more partitions, and no split has begun or ended for a minute.
    SPLIT_STALLED = warning("split-stalled", 240).cluster_wide();
    /// The clock of a node differs from the others, or was set forward.
    CLOCK_OFF = warning("clock-off", 250);
    /// A node cannot reach a port of another node.
    LINK_BLOCKED = warning("link-blocked", 260);
    /// An enrolled gateway cannot renew its certificate, or its enrolment token expires soon.
    CERTIFICATE_EXPIRING = warning("certificate-expiring", 262);
    /// A node is the only one of its cluster, although its Components name a store or a broker on
    /// another host.
    SIDECAR_ALONE = warning("sidecar-alone", 265);
    /// A resource file has an error, or the files cannot be used together.
    RESOURCE_INVALID = warning("resource-invalid", 310).mergeable();
    /// A Component names a store or a broker on another host, so its calls fail until you import it,
    /// forward it, or give `--built-in`.
    COMPONENT_UNCHOSEN = warning("component-unchosen", 330).mergeable();
    /// A node has refused requests, connections or streams at one of its limits, or has dropped
    /// slow clients.
    OVERLOADED = warning("overloaded", 335);
    /// An app's response to `GET /dapr/config` has an error, so the app hosts no actors.
    ACTOR_CONFIG_REFUSED = warning("actor-config-refused", 340);
    /// An app has reached its limit of subscriptions, services, instances or configuration values
    /// in the registry, or the cache of an API proxy is full.
    APP_LIMIT_REACHED = warning("app-limit-reached", 390);
    /// Due reminders wait for the turns of earlier ones.
    REMINDERS_WAITING = warning("reminders-waiting", 470);
    /// A setting gives up a guarantee.
    UNSAFE_SETTING = warning("unsafe-setting", 570);
    /// Nodes have a later version than the cluster uses.
    UPGRADE_UNFINISHED = warning("upgrade-unfinished", 580);
    /// A node of a later version has reported a kind that this one does not know, or an enrolled
    /// gateway has reported a critical one.
    OTHER = warning("other", 590);
}
