//! How a node finds other nodes, calls them, and proves its identity.
//!
//! | module | what it decides or hands out |
//! |---|---|
//! | [`gossip`] | which nodes are alive, and what each of them offers now |
//! | [`peer`] | links to other nodes: calls with a response, and whether a failed call may have had an effect |
//! | [`declare_calls!`] | the identity, request and response of a call, in the crate that serves it |
//! | [`protocol`] | the latest protocol that this node offers |
//! | [`foreign`] | whether another cluster of this name sends to this node's address |
//! | [`mtls`] | the certificates of links, and join tokens |
//! | [`meta`] | commands for the meta group and a copy of its state, on any node |
//! | [`known_cluster`] | gossip, the meta state and the links at one moment |
//! | [`node_client`] | the small interface through which the building blocks call other nodes |
//! | [`queries`] | queries all nodes for what they have in memory, and gathers their responses |
//! | [`block_context`] | the handles from which a building block assembles itself |
//!
//! Each call is a [`PeerRequest`](peer::PeerRequest). Only the messages of Raft and the streamed
//! invocations of apps have formats of their own.
//!
//! Addresses and gossip are hints. The replicated logs decide which nodes are members, and which
//! node owns a partition.
//!
//! A *link* is the connection to one other node. It is opened by its first call, and closes when it
//! is idle, unless it carries Raft.
//!
//! **Closed ports:** if a node cannot be dialled, its link uses a tunnel: a byte stream over the
//! links that exist, in either direction and through up to three members (`peer/tunnels.rs`). TLS
//! and the handshake pass through the tunnel. Gossip uses the links where UDP does not arrive.
//!
//! **Encryption:** every node derives the same certificate authority from a secret in the meta
//! group, and issues its own certificate (`mtls.rs`). Nodes in permissive mode also accept
//! unencrypted links, until all nodes encrypt and the cluster creates its keys
//! (`node/cluster/server/src/keyring.rs`).
//!
//! # How a gateway is a member
//!
//! Only storage nodes gossip. A gateway, which holds no replicas, gets the same view from one
//! storage node, its *home node*. A gateway that becomes a storage node starts to gossip.
//!
//! Every 400 ms, and at each change:
//!
//! 1. `gossip/follower.rs`: calls its home node; looks for another one if that fails or sees no
//!    majority.
//! 2. `gossip/feed.rs`: on the home node: takes the announcement, and responds with the members
//!    that have changed.
//! 3. `gossip/gateways.rs`: repeats the announcement in gossip, and says there when the gateway
//!    becomes unresponsive.
//!
//! Gossip carries only a digest of actor types and subscriptions. The details are fetched from one
//! of the nodes that announce the same digest (`digest_cache.rs`). A host renews leases only at the
//! owners of its actors (`node/blocks/actors/server/src/host/sessions.rs`).
//!
//! # Guarantees
//!
//! - Gossip from outside the cluster is ignored; with encryption, only members get a link; only
//!   members get a tunnel (`gossip/wire.rs`, `peer/{handshake,paths}.rs`).
//! - Unauthenticated clients get tiny limits at the peer port; no port decodes a flood of
//!   compressed headers for them (`peer/http2.rs`;
//!   `node/platform/http/src/server/header_guard.rs`).

pub mod block_context;
mod declarations;
pub mod digest_cache;
pub mod foreign;
pub mod gossip;
pub mod known_cluster;
pub mod meta;
pub mod mtls;
pub mod node_client;
pub mod peer;
pub mod protocol;
pub mod queries;
