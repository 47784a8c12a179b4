//! What an earlier release has stored opens whole in this build, and its cluster upgrades while it
//! serves.
//!
//! `records` writes every kind of record through the public interfaces, and checks it later.
//! `pinned` does that with the data in this repository, and `rolling` with a running cluster of an
//! earlier commit. `README.md` beside this file says how to use them.

mod apps;
mod archive;
mod installation;
mod load;
mod notes;
mod pinned;
mod records;
mod rolling;

use std::env;
use std::path::PathBuf;

/// Returns the binary of the commit that `make upgrade-test` or `make pin` has built.
fn earlier_binary() -> PathBuf {
    env::var_os("CALLBOARD_EARLIER_BIN")
        .expect("run this with `make upgrade-test FROM=commit` or `make pin FROM=commit`")
        .into()
}
