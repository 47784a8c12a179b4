//! The runtime facilities that every part of a node uses. Nothing here knows how actors, apps or
//! clusters work.
//!
//! | module | what it decides or hands out |
//! |---|---|
//! | [`clock`] | the time. No other code of the node reads a clock |
//! | [`movable_clock`] | how far a test has moved the time of its cluster |
//! | [`tasks`] | named tasks, which the node stops and joins. No other code of the node spawns one |
//! | [`compute`] | threads beside Tokio's workers, for work whose amount a client or an app chooses |
//! | [`blocking`] | threads for work that blocks, such as file I/O |
//! | [`sockets`] | TCP and UDP |
//! | [`simulated`] | where the simulation replaces the clock and the sockets |
//! | [`descriptors`] | how many connections and files each part of the node may have open |
//! | [`shares`] | how much of a common limit one actor type, app or client gets |
//! | [`held`] | how much memory all bodies and their parsed forms may hold |
//! | [`problems`] | the list to which each part reports what an operator must know |
//!
//! # Guarantees
//!
//! - Connections never take the descriptors of the store; no actor type, app or client takes all of
//!   a shared limit (`descriptors.rs`, `shares`).

pub mod blocking;
pub mod clock;
pub mod compute;
pub mod descriptors;
pub mod held;
pub mod movable_clock;
pub mod problems;
pub mod shares;
pub mod simulated;
pub mod sockets;
pub mod tasks;
