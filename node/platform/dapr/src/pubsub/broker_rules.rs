//! Settings and metadata of other brokers that decide when, in which order or to whom an event
//! goes.
//!
//! ```text
//!   table             all names, and the effect of each; `deploy/docs/brokers.md` shows it
//!   values            finds the names that are given, and reads their values
//!   of_component      what the settings of a Component ask for
//!   of_publish        what the metadata of a publish asks for
//!   of_subscription   what the topic and the metadata of a subscription ask for
//! ```

mod of_component;
mod of_publish;
mod of_subscription;
mod table;
mod values;

pub use of_component::PubsubRules;
pub(crate) use of_component::{is_setting, is_setting_of};
pub(crate) use of_publish::PublishTerms;
pub use of_subscription::{BindingKey, SubscriptionTerms};
pub use table::ROUTING_KEY;
pub use values::RuleError;

#[cfg(test)]
mod rules_test;
