//! Derives the ordering key and the delivery time from the metadata of a publish.

use callboard_types::Timestamp;

use super::component_rules::PubsubRules;
use super::table::{PUBLISH, PublishEffect};
use super::values::{RuleError, configured_rules};
use crate::pubsub::broker_kind::BrokerKind;

/// The longest routing key of AMQP, in bytes.
const MAX_ROUTING_KEY: usize = 255;

/// The ordering key and delivery time of one event.
pub(crate) struct PublishTerms {
    pub key: Option<String>,
    /// The delivery time. A time in the past is kept, too: the event must not overtake one with
    /// that time which still waits for its release.
    pub due_at: Option<Timestamp>,
}

impl PubsubRules {
    /// Reads the terms of one event. `find` returns a value of the event's metadata.
    pub(crate) fn publish_terms<'a>(
        &self,
        now: Timestamp,
        find: impl Fn(&'static str) -> Option<&'a str>,
    ) -> Result<PublishTerms, RuleError> {
        let common_key = || {
            if self.is_ordered {
                self.common_key.clone()
            } else {
                None
            }
        };
        // With `fifo` of SNS/SQS, the common key takes precedence over an event's own. For other
        // brokers it is only the fallback.
        let mut key = if self.kind == BrokerKind::SnsSqs {
            common_key()
        } else {
            None
        };
        let mut due_at = None;

        for (effect, value) in configured_rules(PUBLISH, self.kind, &find) {
            match effect {
                PublishEffect::Key => key = key.or_else(|| Some(value.text.to_owned())),
                PublishEffect::Partition => {
                    key = Some(value.count::<u32>()?.unwrap_or(0).to_string())
                }
                PublishEffect::Session => {
                    let agrees = find("partitionKey").is_none_or(|other| other == value.text);
                    value.require(agrees, "equal to partitionKey, if both are given")?;
                    key = Some(value.text.to_owned());
                }
                PublishEffect::DueAt => {
                    value.require(
                        self.kind != BrokerKind::InMemory,
                        "left out: pubsub.in-memory keeps no events",
                    )?;
                    due_at = due_at.or(Some(value.time()?));
                }
                PublishEffect::DueAfter => {
                    due_at = due_at.or(value.duration()?.map(|span| now.saturating_add(span)))
                }
                PublishEffect::RoutingKey => {
                    value.require(value.text.len() <= MAX_ROUTING_KEY, "at most 255 bytes")?
                }
                PublishEffect::Retain => value.refuse_retain()?,
            }
        }

        Ok(PublishTerms {
            key: key.or_else(common_key),
            due_at,
        })
    }
}
