//! The values and ids that the attacker does not know.

pub const ACTOR_ID: &str = "planted-id-of-an-actor";
pub const ACTOR_STATE: &str = "planted-state-of-an-actor";
pub const REMINDER: &str = "planted-data-of-a-reminder";
pub const STORE_VALUE: &str = "planted-value-of-a-store";
pub const EVENT: &str = "planted-data-of-an-event";
pub const INSTANCE_ID: &str = "planted-id-of-an-instance";
pub const INSTANCE_INPUT: &str = "planted-input-of-an-instance";
pub const KIE_VALUE: &str = "planted-value-of-kie";
pub const SERVICE: &str = "planted-name-of-a-service";
pub const ENVIRONMENT: &str = "planted-host-of-the-environment";
/// The body of the calls, events and workflows that `prod` runs during the attack.
pub const IN_TRANSIT: &str = "planted-body-of-a-request";
pub const ROOT_PASSWORD: &str = "Planted_root_pwd_2026";

pub const IN_PARTITIONS: [&str; 7] = [
    ACTOR_ID,
    ACTOR_STATE,
    REMINDER,
    STORE_VALUE,
    EVENT,
    INSTANCE_ID,
    INSTANCE_INPUT,
];
pub const IN_REGISTRY: [&str; 2] = [KIE_VALUE, SERVICE];
