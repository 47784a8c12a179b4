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

mod component_rules;
mod publish_terms;
mod subscription_terms;
mod table;
mod values;

pub use component_rules::PubsubRules;
pub(crate) use component_rules::{is_setting, is_setting_for};
pub(crate) use publish_terms::PublishTerms;
pub use subscription_terms::{BindingKey, SubscriptionTerms};
pub use table::ROUTING_KEY;
pub use values::RuleError;

#[cfg(test)]
mod rules_test;
