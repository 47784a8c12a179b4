//! The handlers of the cluster API for actors, reminders and jobs.
//!
//! [`calls`] reports what runs, [`lists`] and [`stored`] what is stored, and [`schedules`] what
//! fires. Other blocks keep their rows in the same partitions, so their handlers use [`errors`],
//! [`namespaces`] and [`pages`], too.

pub mod calls;
mod context;
mod dropped;
pub mod errors;
pub mod lists;
pub mod namespaces;
pub mod pages;
pub mod schedules;
pub mod stored;

pub use context::ActorAdmin;
