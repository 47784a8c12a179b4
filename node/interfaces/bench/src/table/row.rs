//! The rows of `callboard bench table`, the nodes that they need, and the order in which they are
//! measured.

use BenchRow::{
    Call, CallP99, GrpcCall, Hot, HotTurnEnd, Idle, IdleAfter, Ingress, Nginx, Proxy, Turn,
    TurnP99, TurnThree, TurnThreeP50,
};

/// One row. The table shows them in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum BenchRow {
    /// The plain proxy. It is measured in every round with load.
    #[value(skip)]
    Proxy,
    /// An actor call without state
    Call,
    /// The same over gRPC
    GrpcCall,
    /// A turn that reads and writes state
    Turn,
    /// The same on three nodes
    TurnThree,
    /// The same on three nodes, with one connection
    TurnThreeP50,
    /// One hot actor with state
    Hot,
    /// The same with --commit-at-turn-end
    HotTurnEnd,
    /// An idle node of three, before any load
    Idle,
    /// The same after `turn-three`
    IdleAfter,
    /// nginx as a plain proxy. It is measured in every round of the ingress.
    #[value(skip)]
    Nginx,
    /// The ingress without policies, beside nginx
    Ingress,
    /// `call` at half of its highest rate
    CallP99,
    /// `turn` at half of its highest rate
    TurnP99,
}

/// The nodes that run for each binary while some rows are measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeSetup {
    Standalone,
    ThreeNodes,
    CommitAtTurnEnd,
    WithIngress,
}

/// The setups and their phases, in the order in which they run.
///
/// Setups run one at a time, so that idle nodes take no CPU time from the measured ones. The rows
/// of a phase are interleaved, and complete all their rounds before the next phase begins.
const ORDER: [(NodeSetup, &[&[BenchRow]]); 4] = [
    (
        NodeSetup::Standalone,
        &[&[Call, GrpcCall, Turn, Hot], &[CallP99, TurnP99]],
    ),
    (NodeSetup::CommitAtTurnEnd, &[&[HotTurnEnd]]),
    (
        NodeSetup::ThreeNodes,
        &[&[Idle], &[TurnThree, TurnThreeP50], &[IdleAfter]],
    ),
    (NodeSetup::WithIngress, &[&[Ingress]]),
];

/// Returns the setups and phases for the selected rows and their prerequisites. An empty selection
/// means all rows.
pub fn schedule(selection: &[BenchRow]) -> Vec<(NodeSetup, Vec<Vec<BenchRow>>)> {
    let is_selected = |row: &BenchRow| {
        selection.is_empty()
            || selection
                .iter()
                .any(|selected| selected == row || selected.prerequisite() == Some(*row))
    };
    let phases = |setup_phases: &[&[BenchRow]]| -> Vec<Vec<BenchRow>> {
        let phases = setup_phases
            .iter()
            .map(|rows| rows.iter().copied().filter(is_selected).collect::<Vec<_>>());
        phases.filter(|rows| !rows.is_empty()).collect()
    };

    ORDER
        .into_iter()
        .map(|(setup, setup_phases)| (setup, phases(setup_phases)))
        .filter(|(_, phases)| !phases.is_empty())
        .collect()
}

impl BenchRow {
    /// The text in the first column.
    pub const fn title(self) -> &'static str {
        match self {
            Proxy => "plain hyper proxy",
            Call => "actor call without state",
            GrpcCall => "actor call over gRPC",
            Turn => "turn that reads and writes state",
            TurnThree => "turn on three nodes (all three summed)",
            TurnThreeP50 => "turn on three nodes, one connection",
            Hot => "one hot actor with state",
            HotTurnEnd => "one hot actor, commit at the turn's end",
            Idle => "idle node of three, before load",
            IdleAfter => "idle node of three, after load",
            Nginx => "nginx",
            Ingress => "ingress without policies",
            CallP99 => "actor call at half of the highest rate",
            TurnP99 => "turn at half of the highest rate",
        }
    }

    /// The row that must be measured before this one.
    pub const fn prerequisite(self) -> Option<Self> {
        match self {
            CallP99 => Some(Call),
            TurnP99 => Some(Turn),
            IdleAfter => Some(TurnThree),
            Proxy | Call | GrpcCall | Turn | TurnThree | TurnThreeP50 | Hot | HotTurnEnd | Idle
            | Nginx | Ingress => None,
        }
    }

    /// Whether the nodes get no requests.
    pub const fn is_idle(self) -> bool {
        matches!(self, Idle | IdleAfter)
    }

    /// Whether the row measures a program other than a node. Such a row has only the first column.
    pub const fn is_reference(self) -> bool {
        matches!(self, Proxy | Nginx)
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn every_row_is_measured_once_by_default() {
        let mut rows: Vec<_> = schedule(&[])
            .into_iter()
            .flat_map(|(_, phases)| phases)
            .flatten()
            .collect();
        rows.sort_unstable();
        assert_eq!(rows, BenchRow::value_variants());
    }

    #[test]
    fn a_row_follows_the_row_that_it_needs() {
        assert_eq!(
            schedule(&[TurnP99]),
            [(NodeSetup::Standalone, vec![vec![Turn], vec![TurnP99]])]
        );
        assert_eq!(
            schedule(&[IdleAfter]),
            [(
                NodeSetup::ThreeNodes,
                vec![vec![TurnThree], vec![IdleAfter]]
            )]
        );
    }
}
