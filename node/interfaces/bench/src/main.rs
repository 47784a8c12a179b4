//! The binary: everything is in the library.

use std::process::ExitCode;

/// The allocator of the node.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    callboard_bench::main()
}
