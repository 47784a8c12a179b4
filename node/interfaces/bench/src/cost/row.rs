//! The rows of `callboard bench cost`, and the nodes that each needs.

use clap::ValueEnum;

use crate::scenario::Scenario;

/// The connections of a row under full load.
const CONNECTIONS: usize = 64;

/// One row. They are measured and shown in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum CostRow {
    /// An actor call without state
    Call,
    /// The same over gRPC
    GrpcCall,
    /// A turn that reads and writes state
    Turn,
    /// The same on three nodes
    TurnThree,
    /// The same on three nodes, with one connection
    LoneTurnThree,
    /// One second of an enrolled gateway that gets no requests
    IdleSidecar,
    /// A turn whose client and app are beside an enrolled gateway
    SidecarTurn,
}

/// The nodes of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CostTopology {
    /// One storage node with an app.
    OneNode,
    /// Three storage nodes, each with an app.
    ThreeNodes,
    /// A storage node, and an enrolled gateway with an app. Their link has mTLS.
    Sidecar,
}

impl CostRow {
    /// The text in the first column.
    pub const fn title(self) -> &'static str {
        match self {
            Self::Call => "actor call without state",
            Self::GrpcCall => "actor call over gRPC",
            Self::Turn => "turn that reads and writes state",
            Self::TurnThree => "turn on three nodes",
            Self::LoneTurnThree => "turn on three nodes, one connection",
            Self::IdleSidecar => "one second of an idle sidecar",
            Self::SidecarTurn => "turn through a sidecar with mTLS",
        }
    }

    /// The name on the command line.
    pub fn name(self) -> String {
        self.to_possible_value()
            .map(|value| value.get_name().to_owned())
            .unwrap_or_default()
    }

    pub const fn topology(self) -> CostTopology {
        match self {
            Self::Call | Self::GrpcCall | Self::Turn => CostTopology::OneNode,
            Self::TurnThree | Self::LoneTurnThree => CostTopology::ThreeNodes,
            Self::IdleSidecar | Self::SidecarTurn => CostTopology::Sidecar,
        }
    }

    /// The requests and the number of connections, or `None` if the row has no requests.
    pub const fn load(self) -> Option<(Scenario, usize)> {
        match self {
            Self::Call => Some((Scenario::Noop, CONNECTIONS)),
            Self::GrpcCall => Some((Scenario::GrpcNoop, CONNECTIONS)),
            Self::Turn | Self::TurnThree | Self::SidecarTurn => {
                Some((Scenario::ReadWrite, CONNECTIONS))
            }
            Self::LoneTurnThree => Some((Scenario::ReadWrite, 1)),
            Self::IdleSidecar => None,
        }
    }
}
