//! The gRPC API, apps that speak gRPC, and apps that host actors over a stream.

mod actors;
mod errors;
mod events;
mod invoke;
mod node;
mod proxy;
