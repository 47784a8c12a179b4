//! The kinds of problems. Each has one line here, and one in `deploy/docs/problems.md`.

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal, critical: $is_critical:literal;)*) => {
        /// The category of a problem. Ordered as in the status: the most severe comes first.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum ProblemKind {
            $($(#[$doc])* $kind,)*
        }

        impl ProblemKind {
            /// All kinds, in their order.
            pub const ALL: &'static [Self] = &[$(Self::$kind,)*];

            /// The name in the cluster API, in metrics and between nodes. A name never changes.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }

            /// Whether calls fail or data is in danger, so that an operator must act at once.
            pub const fn is_critical(self) -> bool {
                match self {
                    $(Self::$kind => $is_critical,)*
                }
            }
        }
    };
}

kinds! {
    /// A group has lost the majority of its voters.
    NoMajority = "no-majority", critical: true;
    /// A partition has no owner.
    NoOwner = "no-owner", critical: true;
    /// A node is missing acknowledged writes, has started without some, or is the only one that
    /// still has some.
    WritesLost = "writes-lost", critical: true;
    /// A node has found corruption in its data.
    DamagedCopy = "damaged-copy", critical: true;
    /// Writes are refused for lack of disk space.
    DiskFull = "disk-full", critical: true;
    /// A sync of a node's log takes a second or longer.
    DiskSlow = "disk-slow", critical: true;
    /// A restore has begun, and has neither ended nor been abandoned.
    RestoreUnfinished = "restore-unfinished", critical: true;
    /// A continuous backup fails, or its last good state is old.
    BackupFailing = "backup-failing", critical: true;
    /// Calls of actors wait for each other.
    Deadlock = "deadlock", critical: true;
    /// An ingress refuses all requests.
    IngressDown = "ingress-down", critical: true;
    /// The rows of a workflow instance cannot be decoded, or do not fit together.
    WorkflowDamaged = "workflow-damaged", critical: true;
    /// There is no recent sign of a registered node.
    NodeDown = "node-down", critical: false;
    /// A node is up, but has not sent its report.
    NodeSilent = "node-silent", critical: false;
    /// An app does not respond to its node.
    AppDown = "app-down", critical: false;
    /// Reminders, jobs or events are due, and no app can take them.
    NoHost = "no-host", critical: false;
    /// A turn has run for so long that calls of its actor fail.
    TurnStuck = "turn-stuck", critical: false;
    /// A group has its majority, but no leader has reported.
    NoLeader = "no-leader", critical: false;
    /// The cluster has several storage nodes, but fewer than three replicas.
    FewCopies = "few-copies", critical: false;
    /// Replicas on a running node lag, or may not vote.
    CopiesBehind = "copies-behind", critical: false;
    /// A replica has needed another snapshot before it has caught up.
    TransferRestarted = "transfer-restarted", critical: false;
    /// The disk of a storage node is nearly full.
    DiskShort = "disk-short", critical: false;
    /// Topics have used up their storage budget, so publishes are refused.
    TopicBudgetFull = "topic-budget-full", critical: false;
    /// A bucket, a shard or an actor is larger than a partition should be, and no split divides it.
    PartitionOutgrown = "partition-outgrown", critical: false;
    /// The cluster wants more partitions, and no split has begun or ended for a minute.
    SplitStalled = "split-stalled", critical: false;
    /// The clock of a node differs from the others.
    ClockOff = "clock-off", critical: false;
    /// A node cannot reach a port of another node.
    LinkBlocked = "link-blocked", critical: false;
    /// An object that a backup needs is gone.
    BackupChainBroken = "backup-chain-broken", critical: false;
    /// A continuous backup was interrupted, so some points in time cannot be restored.
    BackupGap = "backup-gap", critical: false;
    /// Only some of the nodes that back up to one URL have a key.
    BackupKeysDiffer = "backup-keys-differ", critical: false;
    /// An ingress cannot serve a bundle, a route or a change, or lacks a secret or a certificate.
    IngressDegraded = "ingress-degraded", critical: false;
    /// A resource file has an error, or the files cannot be used together.
    ResourceInvalid = "resource-invalid", critical: false;
    /// Requests were refused, because the `partitionBy` of a state store does not fit its values.
    StoreRefused = "store-refused", critical: false;
    /// A Component names a broker on another host, and the user has not said that the built-in one
    /// is meant.
    BrokerNotReached = "broker-not-reached", critical: false;
    /// The `/dapr/config` of an app has an error, so the app hosts no actors.
    ActorConfigRefused = "actor-config-refused", critical: false;
    /// A node cannot open the port of an engine of the registry.
    EnginePortClosed = "engine-port-closed", critical: false;
    /// A subscription of an app gets no events.
    SubscriptionRefused = "subscription-refused", critical: false;
    /// An app does not list its subscriptions, so only the routes last known are closed to the
    /// ingress.
    SubscriptionsUnknown = "subscriptions-unknown", critical: false;
    /// An app may not use an actor type, a consumer group or the name of a service.
    NameRefused = "name-refused", critical: false;
    /// An app has as many subscriptions, services or instances as one app may have, or the cache of
    /// a proxy is full.
    AppLimitReached = "app-limit-reached", critical: false;
    /// Events were removed before every consumer group had handled them.
    EventsDropped = "events-dropped", critical: false;
    /// Events wait for a consumer group that has no subscriber. They are deleted with the group
    /// after seven days.
    GroupAbsent = "group-absent", critical: false;
    /// Actors get the same events under two subscriptions.
    EventsRepeated = "events-repeated", critical: false;
    /// A consumer group has given up events, which wait for an operator.
    EventsParked = "events-parked", critical: false;
    /// Events wait for a consumer group, and it does not catch up.
    LagGrowing = "lag-growing", critical: false;
    /// A worker of workflows has not read or responded to its work.
    WorkerFailing = "worker-failing", critical: false;
    /// Reminders, jobs or their firings were given up.
    RemindersDropped = "reminders-dropped", critical: false;
    /// Due reminders wait for the turns of earlier ones.
    RemindersWaiting = "reminders-waiting", critical: false;
    /// Workflow instances cannot continue with the code or the limits that their workers have.
    WorkflowsStalled = "workflows-stalled", critical: false;
    /// The workflow instances of an app fill its share of a node's memory, so further ones wait.
    WorkflowsWithoutMemory = "workflows-without-memory", critical: false;
    /// Workflow instances have work for an app that has no worker.
    WorkflowsWithoutWorker = "workflows-without-worker", critical: false;
    /// Acknowledged writes were discarded with a turn that failed.
    WritesDiscarded = "writes-discarded", critical: false;
    /// Writes were accepted that may come from a handler that the app had given up.
    WritesInDoubt = "writes-in-doubt", critical: false;
    /// A planned change has cut turns off, so their callers do not know the outcome.
    TurnsCut = "turns-cut", critical: false;
    /// Actors are kept away from an app process that may still run their handlers.
    ActorsQuarantined = "actors-quarantined", critical: false;
    /// The hosts of an actor type disagree on `--commit-at-turn-end`.
    CommitModesDiffer = "commit-modes-differ", critical: false;
    /// Calls of actors seem to wait for each other.
    DeadlockSuspected = "deadlock-suspected", critical: false;
    /// A setting gives up a guarantee.
    UnsafeSetting = "unsafe-setting", critical: false;
    /// Nodes have a later version than the cluster uses.
    UpgradeUnfinished = "upgrade-unfinished", critical: false;
    /// A node of a later version has reported a kind that this one does not know.
    Other = "other", critical: false;
}

impl ProblemKind {
    /// Returns `critical` or `warning`, as the cluster API and the metrics name it.
    pub const fn severity(self) -> &'static str {
        if self.is_critical() {
            "critical"
        } else {
            "warning"
        }
    }

    /// Returns the kind with this [name](Self::name), or [`Self::Other`].
    pub fn from_name(name: &str) -> Self {
        Self::ALL
            .iter()
            .copied()
            .find(|kind| kind.name() == name)
            .unwrap_or(Self::Other)
    }
}
