//! The latest protocol that this node offers: in the hello of a link, and in its row of the meta
//! group.

use std::sync::LazyLock;

use callboard_machine::meta::LATEST_PROTOCOL;

/// With the value `true`, a node acts as the next version. So the test of upgrades needs no second
/// binary.
const NEXT_PROTOCOL_ENV: &str = "CALLBOARD_TEST_NEXT_PROTOCOL";

/// [`LATEST_PROTOCOL`], or the next one in the test of upgrades.
pub fn latest_protocol() -> u32 {
    static IS_NEXT: LazyLock<bool> =
        LazyLock::new(|| std::env::var(NEXT_PROTOCOL_ENV).is_ok_and(|value| value == "true"));
    LATEST_PROTOCOL + u32::from(*IS_NEXT)
}
