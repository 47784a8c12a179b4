//! The binary: everything is in the library.

use std::process::ExitCode;

/// The same allocator as in the node, so that the plain proxy is a fair comparison.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    callboard_bench::main()
}
