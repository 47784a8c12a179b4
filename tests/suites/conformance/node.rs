//! The node itself: health, metadata, tokens, ports, flags, commands, shutdown, tracing, and the
//! files in `deploy`.

mod commands;
mod cors;
mod dapr;
mod deploy;
mod edges;
mod flags;
mod health;
mod launch;
mod metadata;
mod metrics;
mod neighbours;
mod protocol;
mod saving;
mod secured_app;
mod shutdown;
mod tracing;
