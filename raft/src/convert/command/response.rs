//! Protobuf conversions for a partition's response to a command.

use callboard_machine::partition::idempotency::KeyRefusal;
use callboard_machine::partition::topic::TopicRejection;
use callboard_machine::partition::{CommandRejection, PartitionResponse};
use callboard_proto::disk;
use callboard_types::Epoch;

use crate::convert::{FromDisk, Invalid, ToDisk, required};

impl ToDisk<disk::Response> for PartitionResponse {
    fn to_disk(&self) -> disk::Response {
        use disk::response::Response as Stored;

        let response = match self {
            PartitionResponse::Claimed { epoch } => {
                Stored::Claimed(disk::Claimed { epoch: epoch.0 })
            }
            PartitionResponse::Done => Stored::Done(disk::Done {}),
            PartitionResponse::Fenced { current } => {
                Stored::Fenced(disk::Fenced { current: current.0 })
            }
            PartitionResponse::Rejected(CommandRejection::ReminderExists { name }) => {
                Stored::ReminderExists(disk::ReminderExists { name: name.clone() })
            }
            PartitionResponse::Rejected(CommandRejection::Restoring) => {
                Stored::Restoring(disk::Restoring {})
            }
            PartitionResponse::Rejected(CommandRejection::StaleWrite { given, last }) => {
                Stored::StaleWrite(disk::StaleWrite {
                    given: *given,
                    last: *last,
                })
            }
            PartitionResponse::Rejected(CommandRejection::Unexpected { key, revision }) => {
                Stored::Unexpected(disk::Unexpected {
                    key: key.clone(),
                    revision: *revision,
                })
            }
            PartitionResponse::Rejected(CommandRejection::Key(refusal)) => {
                Stored::KeyRefused(*refusal as u64)
            }
            PartitionResponse::Rejected(CommandRejection::Topic(rejection)) => match rejection {
                TopicRejection::BacklogFull { topic } => Stored::BacklogFull(topic.clone()),
                TopicRejection::AlreadySeen => Stored::AlreadySeen(disk::AlreadySeen {}),
                TopicRejection::TooManyGroups => Stored::TooManyGroups(disk::TooManyGroups {}),
            },
        };

        disk::Response {
            response: Some(response),
        }
    }
}

impl FromDisk<disk::Response> for PartitionResponse {
    fn from_disk(response: disk::Response) -> Result<Self, Invalid> {
        use disk::response::Response as Stored;

        let topic_rejection =
            |rejection| PartitionResponse::Rejected(CommandRejection::Topic(rejection));
        Ok(match required("response", response.response)? {
            Stored::Claimed(claimed) => PartitionResponse::Claimed {
                epoch: Epoch(claimed.epoch),
            },
            Stored::Done(disk::Done {}) => PartitionResponse::Done,
            Stored::Fenced(fenced) => PartitionResponse::Fenced {
                current: Epoch(fenced.current),
            },
            Stored::ReminderExists(exists) => {
                PartitionResponse::Rejected(CommandRejection::ReminderExists { name: exists.name })
            }
            Stored::Restoring(disk::Restoring {}) => {
                PartitionResponse::Rejected(CommandRejection::Restoring)
            }
            Stored::StaleWrite(stale) => {
                PartitionResponse::Rejected(CommandRejection::StaleWrite {
                    given: stale.given,
                    last: stale.last,
                })
            }
            Stored::Unexpected(unexpected) => {
                PartitionResponse::Rejected(CommandRejection::Unexpected {
                    key: unexpected.key,
                    revision: unexpected.revision,
                })
            }
            Stored::KeyRefused(number) => {
                let refusal = required("refusal", KeyRefusal::from_number(number))?;
                PartitionResponse::Rejected(CommandRejection::Key(refusal))
            }
            Stored::BacklogFull(topic) => topic_rejection(TopicRejection::BacklogFull { topic }),
            Stored::AlreadySeen(disk::AlreadySeen {}) => {
                topic_rejection(TopicRejection::AlreadySeen)
            }
            Stored::TooManyGroups(disk::TooManyGroups {}) => {
                topic_rejection(TopicRejection::TooManyGroups)
            }
        })
    }
}
