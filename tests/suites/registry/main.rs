//! The service registry: what it answers, compared with recorded answers of real servers, and how
//! nodes share it.
//!
//! `tests/registry` has the recordings and the program that plays them. Section "Registry" of
//! `CONFORMANCE.md` lists the responses that differ on purpose, and the tests read it there.

mod accepted;
mod accounts;
mod contracts;
mod engines;
mod invoke;
mod nacos;
mod operated;
mod parallel;
mod ports;
mod recorded;
mod scope;
mod shared;
mod sockets;
