//! A publish with an idempotency key: each of its events is stored once, however often the request
//! comes.
//!
//! The events of one request may go to shards in several partitions, and no commit covers them all.
//! So each shard commits its events together with a key of its own, and a repetition adds only the
//! parts that are missing.
//!
//! A different request with the same key may have different shards. So the topic's *home shard*,
//! that of events without a partition key, commits first, even if it gets no event: it binds the
//! key to one request before any other shard stores something.
//!
//! These commands bypass the batcher, because one used key would reject the whole batch.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_actors::owner::Error as OwnerError;
use callboard_actors::{Actors, Error};
use callboard_base::clock;
use callboard_dapr::pubsub::component::BrokerSettings;
use callboard_dapr::pubsub::envelope::OutgoingEvent;
use callboard_machine::limits::MAX_IDEMPOTENCY_KEYS;
use callboard_machine::partition::idempotency::{IdempotencyKey, KeyOp, KeyRefusal};
use callboard_machine::partition::{ActorOp, CommandRejection};
use callboard_pubsub_core::shard::publish::{choose_shard, publish_op};
use callboard_types::{ShardKey, TopicKey};
use futures_util::future::join_all;

/// Publishes the events idempotently. Returns the indexes of those that may not be stored, with the
/// error.
pub(super) async fn publish(
    actors: &Actors,
    topic: &TopicKey,
    settings: &BrokerSettings,
    events: Vec<OutgoingEvent>,
    key: &IdempotencyKey,
) -> Vec<(Vec<usize>, Arc<Error>)> {
    // A retry must choose the same shards, so the choice depends neither on randomness nor on the
    // component's settings.
    let unspread = BrokerSettings::default();
    let count = events.len();
    let mut shards = BTreeMap::<u32, (Vec<usize>, Vec<OutgoingEvent>)>::new();
    for (index, event) in events.into_iter().enumerate() {
        let (indexes, events) = shards
            .entry(choose_shard(topic, event.key.as_deref(), &unspread, 0))
            .or_default();
        indexes.push(index);
        events.push(event);
    }

    let home = choose_shard(topic, None, &unspread, 0);
    let (_, home_events) = shards.remove(&home).unwrap_or_default();
    if let Err(error) = commit_once(actors, topic.shard(home), settings, home_events, key).await {
        return vec![((0..count).collect(), Arc::new(error))];
    }

    // The keys of the other shards expire later than that of the home shard. With the fingerprint
    // in their id, they cannot refuse a different request that the home shard has accepted since.
    let key = &IdempotencyKey {
        id: format!("{}{}", key.id, key.fingerprint),
        fingerprint: String::new(),
        ..*key
    };
    let commits = shards
        .into_iter()
        .map(|(number, (indexes, events))| async move {
            let outcome = commit_once(actors, topic.shard(number), settings, events, key).await;
            outcome.err().map(|error| (indexes, Arc::new(error)))
        });
    join_all(commits).await.into_iter().flatten().collect()
}

/// Commits the events of one shard together with the key. A repeated key counts as success.
async fn commit_once(
    actors: &Actors,
    shard: ShardKey,
    settings: &BrokerSettings,
    events: Vec<OutgoingEvent>,
    key: &IdempotencyKey,
) -> Result<(), Error> {
    let now = clock::wall();
    let storage_key = shard.storage_key();
    // The key comes first, so that a repetition succeeds even if the backlog is full by now.
    let mut ops = vec![ActorOp::Key(KeyOp::Use {
        key: Box::new(key.clone()),
        response: None,
        max_keys: MAX_IDEMPOTENCY_KEYS,
    })];
    if !events.is_empty() {
        ops.push(publish_op(shard, settings, events, now));
    }

    match Box::pin(actors.write(&storage_key, ops, now)).await {
        Err(Error::Owner(OwnerError::Rejected(CommandRejection::Key(KeyRefusal::Repeated)))) => {
            Ok(())
        }
        outcome => outcome,
    }
}
