//! The rows and cells of the table that `callboard bench scaling` prints. Times are given in round
//! trips of the emulated network, so that they depend little on the machine.

use std::fmt;

/// One row. The table shows them in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum ScalingRow {
    /// Round trips from the start of a second node until it has current copies
    Join,
    /// Round trips of a write at its owner, with 32 connections
    Commit,
    /// Round trips of a turn at its owner, after 3 s without a write
    Rested,
    /// Round trips of a turn that reads and writes state, with the apps beside gateways
    GatewayTurn,
    /// The same with --commit-at-turn-end
    GatewayTurnEnd,
    /// The busiest node's share of all writes, at 9 storage nodes grown from 1
    Share,
    /// The longest wait of a turn while three nodes double their partitions
    Split,
    /// Turns of 9 storage nodes to those of 3, when the bandwidth is the limit
    Bandwidth,
    /// Idle traffic of a gateway among many, to that among 10
    IdleGateway,
    /// Turns per second on three nodes without a relay: `turn-three` of `callboard bench table`
    Loopback,
}

/// The result of one row for one binary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScalingCell {
    /// The value that the row's title describes.
    pub figure: String,
    /// The context that a reader needs to judge the figure.
    pub details: String,
}

impl fmt::Display for ScalingCell {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} ({})", self.figure, self.details)
    }
}
