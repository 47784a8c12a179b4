//! The latest version of the protocol between nodes that this node offers: in the first message of
//! a link, and in its record in the meta group.

use std::sync::LazyLock;

use callboard_machine::meta::LATEST_PROTOCOL;

/// The environment variable that, if `true`, makes a debug build act as the next version. So the
/// upgrade test needs no second binary.
const NEXT_PROTOCOL_ENV: &str = "CALLBOARD_TEST_NEXT_PROTOCOL";

/// Returns [`LATEST_PROTOCOL`], or the next protocol in the upgrade test.
pub fn latest_protocol() -> u32 {
    static IS_NEXT: LazyLock<bool> =
        LazyLock::new(|| std::env::var(NEXT_PROTOCOL_ENV).is_ok_and(|value| value == "true"));
    if cfg!(debug_assertions) && *IS_NEXT {
        LATEST_PROTOCOL + 1
    } else {
        LATEST_PROTOCOL
    }
}
