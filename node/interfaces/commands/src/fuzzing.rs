//! Private decoders for the fuzz tests in `tests/fuzz/bodies/node.rs`. No other code may import
//! them from here.

pub use callboard_admin::AdminRequest;
pub use callboard_admin::requests::{GetState, ListActors, ListReminders};

pub use crate::cluster::{PageProgress, show_actors, show_reminders};
pub use crate::import::importable_rows;
