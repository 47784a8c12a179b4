//! The HTTP ingress: API proxies with real servers behind them.

mod background;
mod bundles;
mod caches;
mod cluster;
mod files;
mod following;
mod handshakes;
mod hooks;
mod messages;
mod network;
mod products;
mod samples;
mod scripts;
mod serving;
mod streaming;
