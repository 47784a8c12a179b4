//! Reduces the report of an enrolled gateway, which may be hostile, to what it may say.
//!
//! Such a gateway has no replicas, and so no say in health, removal, recovery or the check of data.
//! It reports its version, its keys, its links and its own problems.

use callboard_base::problems::{Problem, ProblemKind, kinds};
use callboard_types::GatewayRole;
use callboard_util::human::ellipsize;

use super::StatusReport;

/// The maximum number of problems, and of blocked links, of one gateway. It is below the number
/// that the status lists of one kind, so one gateway cannot hide those of all other nodes.
const MAX_ENTRIES: usize = 8;
/// The maximum number of characters in a text.
const MAX_TEXT_CHARS: usize = 1_000;

impl StatusReport {
    /// Keeps what an enrolled gateway with this role may say about itself.
    #[must_use]
    pub fn restrict_to_gateway(self, role: GatewayRole) -> Self {
        let problems = self.problems.into_iter().take(MAX_ENTRIES);
        Self {
            version: one_line(&self.version),
            keys_version: self.keys_version,
            routes: self.routes.into_iter().take(MAX_ENTRIES).collect(),
            problems: problems
                .map(|problem| restrict_problem(problem, role))
                .collect(),
            ..Self::default()
        }
    }
}

fn restrict_problem(problem: Problem, role: GatewayRole) -> Problem {
    let (kind, subject) = if may_report(problem.kind, role) {
        (problem.kind, problem.subject)
    } else {
        (
            kinds::OTHER,
            format!("{} {}", problem.kind.name(), problem.subject),
        )
    };

    Problem {
        kind,
        subject: one_line(&subject),
        what: one_line(&problem.what),
        advice: one_line(&problem.advice),
        ..problem
    }
}

/// Whether a gateway may report a problem under this kind.
///
/// Alarms fire for critical kinds. Those of the base catalog and the cluster-wide ones concern the
/// stored data, which no gateway has. An ingress may still report that it is down.
fn may_report(kind: ProblemKind, role: GatewayRole) -> bool {
    if !kind.is_critical() {
        return kind != kinds::SPLIT_STALLED;
    }

    match role {
        GatewayRole::Sidecar => false,
        GatewayRole::Ingress => !kind.is_cluster_wide() && !kinds::ALL.contains(&kind),
    }
}

/// Makes a text safe for a line of the log.
fn one_line(text: &str) -> String {
    ellipsize(text, MAX_TEXT_CHARS).replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use callboard_raft::{DataAlarms, ReplicaRole};
    use callboard_types::{Epoch, GroupId, NodeId, ReplicaId};

    use super::*;
    use crate::status_report::GroupReport;

    #[test]
    fn a_gateway_reports_no_replicas_and_no_alarms() {
        let leader = GroupReport {
            group: GroupId::Meta,
            replica: ReplicaId(1),
            role: ReplicaRole::Leader,
            term: u64::MAX,
            last_log: u64::MAX,
            last_term: u64::MAX,
            applied: u64::MAX,
            epoch: Some(Epoch(9)),
            quorum_ack: None,
            members: Vec::new(),
            is_joint: false,
            expected_index: None,
            restricted: false,
            modulus: Some(0),
        };
        let honest = StatusReport {
            version: "1".to_owned(),
            keys_version: 2,
            ..StatusReport::default()
        };
        let hostile = StatusReport {
            groups: vec![leader],
            waiting_reminders: [("Account".to_owned(), 1)].into(),
            slowest_sync: Duration::MAX,
            unheard_by_udp: [NodeId(1)].into(),
            alarms: DataAlarms {
                lacks_writes: true,
                has_dropped_writes: true,
                kept_stores: vec!["/".to_owned()],
            },
            neighbour: Some(NodeId(1)),
            ..honest.clone()
        };

        for role in [GatewayRole::Sidecar, GatewayRole::Ingress] {
            assert_eq!(hostile.clone().restrict_to_gateway(role), honest);
        }
    }

    #[test]
    fn the_problems_of_a_gateway_are_few_single_lines_and_raise_no_alarm_about_data() {
        use GatewayRole::{Ingress, Sidecar};
        let ingress_down = ProblemKind::critical("ingress-down", 1);
        let backup_failing = ProblemKind::critical("backup-failing", 2).cluster_wide();

        for (role, kind, listed_kind) in [
            (Sidecar, kinds::APP_DOWN, kinds::APP_DOWN),
            (Sidecar, kinds::NO_MAJORITY, kinds::OTHER),
            (Sidecar, kinds::SPLIT_STALLED, kinds::OTHER),
            (Sidecar, ingress_down, kinds::OTHER),
            (Ingress, ingress_down, ingress_down),
            (Ingress, kinds::DAMAGED_COPY, kinds::OTHER),
            (Ingress, backup_failing, kinds::OTHER),
        ] {
            let report = StatusReport {
                problems: vec![Problem::new(kind, "one\ntwo", ""); 100],
                ..StatusReport::default()
            };

            let problems = report.restrict_to_gateway(role).problems;
            assert_eq!(problems.len(), MAX_ENTRIES);
            assert_eq!(problems[0].kind, listed_kind, "{role} {kind:?}");
            assert_eq!(problems[0].what, "one two");
        }
    }
}
