//! Fuzzes the body that `FUZZ_BODY` names. All bodies share one program, because each program links
//! the whole product.

#![no_main]

use std::sync::LazyLock;

#[macro_use]
#[path = "../bodies/all.rs"]
mod bodies;

macro_rules! chosen {
    ($($body:ident,)*) => {
        match std::env::var("FUZZ_BODY").as_deref() {
            $(Ok(stringify!($body)) => bodies::$body,)*
            other => panic!("FUZZ_BODY is {other:?} and names no body"),
        }
    };
}

static BODY: LazyLock<fn(&[u8])> = LazyLock::new(|| with_every_body!(chosen));

libfuzzer_sys::fuzz_target!(|data: &[u8]| BODY(data));
