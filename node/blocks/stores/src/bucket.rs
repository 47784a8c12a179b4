//! Maps a state, configuration or lock store to its buckets in the built-in store. A bucket is the
//! set of keys with the same store, key prefix and partition key, and is stored like the state of
//! one actor.

use callboard_actors::Actors;
use callboard_resources::StateComponent;
use callboard_types::ActorKey;
use callboard_types::bucket::StateBucket;

/// Returns the bucket with this app's keys in a store. `partition_key` is not checked, so it must
/// not come from a request.
pub fn bucket_key_unchecked(
    actors: &Actors,
    store: &StateComponent,
    partition_key: &str,
) -> ActorKey {
    bucket_unchecked(actors, store, partition_key).storage_key()
}

/// Returns the parts of the key that [`bucket_key_unchecked`] returns.
pub fn bucket_unchecked(
    actors: &Actors,
    store: &StateComponent,
    partition_key: &str,
) -> StateBucket {
    StateBucket {
        namespace: actors.namespace().to_owned(),
        store: store.name.clone(),
        prefix: store.prefix.clone(),
        partition_key: partition_key.to_owned(),
    }
}
