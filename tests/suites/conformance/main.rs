//! What one node does: conformance with the Dapr HTTP API, its own endpoints, bad input, restarts,
//! and the rules of the source. It is one binary, because linking takes long on a small machine.
//!
//! `CONFORMANCE.md` maps each line of the conformance list to a test here. Each such test names the
//! path of its line.

mod actors;
mod bindings;
mod configuration;
mod cycles;
mod develop;
mod docs;
mod forwarding;
mod grpc;
mod invoke;
mod jobs;
mod malformed;
mod node;
mod operated;
mod own;
mod publish;
mod resources;
mod restart;
mod stage;
mod state;
mod subscribe;
mod tidy;
mod topics;
