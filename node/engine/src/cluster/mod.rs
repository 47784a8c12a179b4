//! What the nodes of a cluster agree on: members, voters, whose clock is right, and what happens when nodes are lost.

pub mod bootstrap;
pub mod clocks;
pub mod recovery;
pub mod restarting;
pub mod seek;
pub mod view;
pub mod voters;
