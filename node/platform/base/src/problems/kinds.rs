//! The kinds of problems that the platform, the cluster or several building blocks report.
//!
//! Each has a row in `deploy/docs/problems.md`.

problem_kinds! {
    /// A group has lost the majority of its voters.
    NO_MAJORITY = critical("no-majority", 10);
    /// A partition has no owner.
    NO_OWNER = critical("no-owner", 20);
    /// A node is missing acknowledged writes, has started without some, or is the only one that
    /// still has some.
    WRITES_LOST = critical("writes-lost", 30);
    /// A node has found corruption in its data.
    DAMAGED_COPY = critical("damaged-copy", 40);
    /// Writes are refused for lack of disk space.
    DISK_FULL = critical("disk-full", 50);
    /// A sync of a node's log takes a second or longer.
    DISK_SLOW = critical("disk-slow", 60);
    /// There is no recent sign of a registered node.
    NODE_DOWN = warning("node-down", 120);
    /// A node is up, but has not sent its report.
    NODE_SILENT = warning("node-silent", 130);
    /// An app does not respond to its node.
    APP_DOWN = warning("app-down", 140);
    /// A group has its majority, but no leader has reported.
    NO_LEADER = warning("no-leader", 170);
    /// The cluster has several storage nodes, but fewer than three replicas.
    FEW_COPIES = warning("few-copies", 180);
    /// Replicas on a running node lag, or may not vote.
    COPIES_BEHIND = warning("copies-behind", 190);
    /// A replica has needed another snapshot before it has caught up.
    TRANSFER_RESTARTED = warning("transfer-restarted", 200);
    /// The disk of a storage node is nearly full.
    DISK_SHORT = warning("disk-short", 210);
    /// Topics have used up their storage budget, so publishes are refused.
    TOPIC_BUDGET_FULL = warning("topic-budget-full", 220);
    /// A bucket, a shard or an actor is larger than a partition should be, and no split divides it.
    PARTITION_OUTGROWN = warning("partition-outgrown", 230);
    /// The cluster wants more partitions, and no split has begun or ended for a minute.
    SPLIT_STALLED = warning("split-stalled", 240).cluster_wide();
    /// The clock of a node differs from the others.
    CLOCK_OFF = warning("clock-off", 250);
    /// A node cannot reach a port of another node.
    LINK_BLOCKED = warning("link-blocked", 260);
    /// An enrolled gateway cannot renew its certificate, or its enrolment token expires soon.
    CERTIFICATE_EXPIRING = warning("certificate-expiring", 262);
    /// A node is the only one of its cluster, although its Components name a server on another host.
    SIDECAR_ALONE = warning("sidecar-alone", 265);
    /// A resource file has an error, or the files cannot be used together.
    RESOURCE_INVALID = warning("resource-invalid", 310).mergeable();
    /// A Component names a broker on another host, and the user has not said that the built-in one
    /// is meant.
    BROKER_NOT_REACHED = warning("broker-not-reached", 330).mergeable();
    /// The `/dapr/config` of an app has an error, so the app hosts no actors.
    ACTOR_CONFIG_REFUSED = warning("actor-config-refused", 340);
    /// An app has as many subscriptions, services or instances as one app may have, or the cache of
    /// a proxy is full.
    APP_LIMIT_REACHED = warning("app-limit-reached", 390);
    /// Due reminders wait for the turns of earlier ones.
    REMINDERS_WAITING = warning("reminders-waiting", 470);
    /// A setting gives up a guarantee.
    UNSAFE_SETTING = warning("unsafe-setting", 570);
    /// Nodes have a later version than the cluster uses.
    UPGRADE_UNFINISHED = warning("upgrade-unfinished", 580);
    /// A node of a later version has reported a kind that this one does not know.
    OTHER = warning("other", 590);
}
