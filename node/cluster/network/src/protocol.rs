//! The latest protocol that this node offers: in the hello of a link, and in its row of the meta
//! group.

use std::sync::LazyLock;

use callboard_machine::meta::LATEST_PROTOCOL;

/// The environment variable that, if `true`, makes a node act as the next version. So the upgrade
/// test needs no second binary.
const NEXT_PROTOCOL_ENV: &str = "CALLBOARD_TEST_NEXT_PROTOCOL";

/// Returns [`LATEST_PROTOCOL`], or the next protocol in the upgrade test.
pub fn latest_protocol() -> u32 {
    static IS_NEXT: LazyLock<bool> =
        LazyLock::new(|| std::env::var(NEXT_PROTOCOL_ENV).is_ok_and(|value| value == "true"));
    LATEST_PROTOCOL + u32::from(*IS_NEXT)
}
