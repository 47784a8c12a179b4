//! Tracks which event stream serves which actor type, and at which stream each actor's instance
//! lives. An app opens such gRPC streams to its node to receive actor calls over them.
//!
//! The newest stream that declares a type serves it. When that stream ends, the newest of the
//! others takes over. In both cases the host ends each instance of the type before it opens the
//! actor again, so that no old instance is used. Until its instance has ended, an actor gets its
//! requests over the stream where the instance lives.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use callboard_dapr::actor_config::HostedTypes;

pub use crate::view::{ServedTypes, StreamId};

/// An actor's type and id.
pub(crate) type ActorName = (String, String);

/// The open streams, with the types and actor instances that each one serves.
#[derive(Debug, Default)]
pub(crate) struct StreamTable {
    last_id: StreamId,
    open: BTreeMap<StreamId, HostedTypes>,
    serving: Arc<ServedTypes>,
    /// The stream of each actor's instance. Only open streams are in it.
    instances: HashMap<ActorName, StreamId>,
}

impl StreamTable {
    /// Registers a stream, which takes over all the types that it declares.
    pub fn open(&mut self, types: HostedTypes) -> StreamId {
        self.last_id += 1;
        let served = types.types.keys().map(|name| (name.clone(), self.last_id));
        Arc::make_mut(&mut self.serving).extend(served);
        self.open.insert(self.last_id, types);
        self.last_id
    }

    /// Removes a stream. Each of its types passes to the newest other stream that declares it.
    pub fn close(&mut self, stream: StreamId) {
        self.open.remove(&stream);

        let open = &self.open;
        let successor = |name: &Arc<str>| {
            open.iter()
                .rev()
                .find(|(_, hosted)| hosted.types.contains_key(name))
                .map(|(successor, _)| *successor)
        };
        Arc::make_mut(&mut self.serving).retain(|name, serving_stream| {
            if *serving_stream == stream {
                let Some(successor) = successor(name) else {
                    return false;
                };
                *serving_stream = successor;
            }
            true
        });

        self.instances
            .retain(|_, instance_stream| *instance_stream != stream);
    }

    /// Which stream serves each type. The `Arc` is a new one after each change.
    pub fn serving(&self) -> &Arc<ServedTypes> {
        &self.serving
    }

    /// Returns the types of all streams together. `None` without a stream.
    pub fn hosted(&self) -> Option<HostedTypes> {
        if self.open.is_empty() {
            return None;
        }

        let configs = self.serving.iter().filter_map(|(name, stream)| {
            let config = self.open.get(stream)?.types.get(name)?;
            Some((name.clone(), *config))
        });
        Some(HostedTypes::new(configs.collect(), Vec::new()))
    }

    /// Returns the stream for requests to the actor, and whether its instance certainly lives
    /// there. If the instance's own stream has ended, this is the stream that serves the type: the
    /// same process may have opened it, and may still have the instance.
    pub fn locate(&self, actor: &ActorName) -> Option<(StreamId, InstancePresence)> {
        let (actor_type, _) = actor;
        match self.instances.get(actor) {
            Some(stream) => Some((*stream, InstancePresence::Known)),
            None => self
                .serving
                .get(actor_type.as_str())
                .map(|stream| (*stream, InstancePresence::Possible)),
        }
    }

    /// Records that the actor's instance lives at this stream.
    pub fn insert_instance(&mut self, actor: ActorName, stream: StreamId) {
        self.instances.insert(actor, stream);
    }

    /// Records that the actor's instance at this stream has ended.
    pub fn remove_instance(&mut self, actor: &ActorName, stream: StreamId) {
        if self.instances.get(actor) == Some(&stream) {
            self.instances.remove(actor);
        }
    }
}

/// Whether an actor's instance lives at a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InstancePresence {
    Known,
    Possible,
}

#[cfg(test)]
mod tests {
    use callboard_dapr::actor_config::ActorTypeConfig;

    use super::*;

    fn types(names: &[&str]) -> HostedTypes {
        HostedTypes::new(
            names
                .iter()
                .map(|name| ((*name).into(), ActorTypeConfig::default()))
                .collect(),
            Vec::new(),
        )
    }

    fn names(table: &StreamTable) -> Vec<String> {
        table
            .hosted()
            .map(|hosted| hosted.types.keys().map(ToString::to_string).collect())
            .unwrap_or_default()
    }

    /// Sends a request to an actor, whose instance then lives at the returned stream.
    fn turn(table: &mut StreamTable, actor_type: &str, id: &str) -> Option<StreamId> {
        let actor = (actor_type.to_owned(), id.to_owned());
        let (stream, _) = table.locate(&actor)?;
        table.insert_instance(actor, stream);
        Some(stream)
    }

    #[test]
    fn the_newest_stream_that_names_a_type_serves_it() {
        let mut table = StreamTable::default();
        assert!(table.hosted().is_none());
        let first = table.open(types(&["cat", "dog"]));
        let second = table.open(types(&["dog", "cow"]));
        assert_eq!(names(&table), ["cat", "cow", "dog"]);
        assert_eq!(
            (turn(&mut table, "cat", "1"), turn(&mut table, "dog", "1")),
            (Some(first), Some(second))
        );
        assert_eq!(turn(&mut table, "pig", "1"), None);
    }

    #[test]
    fn a_type_goes_to_the_newest_of_the_streams_that_are_left() {
        let mut table = StreamTable::default();
        let streams = [&["cat", "dog"][..], &["cat"], &["dog"], &["cat"]]
            .map(|names| table.open(types(names)));
        table.close(streams[3]);
        assert_eq!(turn(&mut table, "cat", "1"), Some(streams[1]));
        table.close(streams[1]);
        assert_eq!(
            (turn(&mut table, "cat", "1"), turn(&mut table, "dog", "1")),
            (Some(streams[0]), Some(streams[2]))
        );
        table.close(streams[0]);
        assert_eq!(names(&table), ["dog"]);
    }

    #[test]
    fn an_actor_stays_at_its_stream_until_its_instance_has_ended() {
        let mut table = StreamTable::default();
        let first = table.open(types(&["cat"]));
        let cat = |id: &str| ("cat".to_owned(), id.to_owned());
        for id in ["1", "2"] {
            turn(&mut table, "cat", id);
        }
        let second = table.open(types(&["cat"]));
        assert_eq!(
            table.locate(&cat("1")),
            Some((first, InstancePresence::Known))
        );
        table.remove_instance(&cat("1"), second);
        assert_eq!(
            table.locate(&cat("1")),
            Some((first, InstancePresence::Known)),
            "only the instance at the other stream has ended"
        );
        table.remove_instance(&cat("1"), first);
        assert_eq!(
            table.locate(&cat("1")),
            Some((second, InstancePresence::Possible))
        );
        table.close(first);
        assert_eq!(
            table.locate(&cat("2")),
            Some((second, InstancePresence::Possible))
        );
        table.close(second);
        assert_eq!(table.locate(&cat("2")), None);
    }

    #[test]
    fn a_stream_without_types_still_counts_as_a_stream() {
        let mut table = StreamTable::default();
        let stream = table.open(types(&[]));
        assert_eq!(table.hosted().map(|hosted| hosted.types.len()), Some(0));
        table.close(stream);
        assert!(table.hosted().is_none());
    }
}
