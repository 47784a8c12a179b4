//! Services of one user on one machine, started in the usual way. Any set of them shares one store.

mod apart;
mod counter;
mod ends;
mod local_work;
mod million;
mod registry;
mod rot;
mod service;
mod soak;
mod together;
