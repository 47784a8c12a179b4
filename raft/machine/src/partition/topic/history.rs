//! The history that a topic's shard stores besides events and cursors: seeks, the names of a
//! subscription for actors, and the origin of copies and dead letters.
//!
//! A *seek* moves a consumer group's cursor, and may replay events. An actor's *mark* records the
//! latest event of a subscription that it has handled, so that it skips repeats. Marks are stored
//! under a name: keeping that name lets a renamed group continue, and changing it makes actors
//! handle events again.

use callboard_types::Timestamp;

/// The state that seeks and renames have left for a group in one shard.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupHistory {
    /// The revision of the group's last seek, or 0 if there was none. Outcomes of an earlier
    /// generation are ignored.
    pub generation: u64,
    /// The replay of the last seek that reset the group's acknowledgements.
    pub replay: Option<GroupReplay>,
    /// The group's binding, if its events go to actors.
    pub actors: Option<ActorBinding>,
}

/// The range of events that a seek redelivers to a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupReplay {
    /// The first position.
    pub from: u64,
    /// The first position that was assigned after the seek.
    pub end: u64,
    /// Wall clock of the proposer.
    pub began_at: Timestamp,
    /// The revision of the seek, if actors apply these events again. It names their new marks.
    pub marks: Option<u64>,
}

/// A subscription for actors. All groups that are bound to it have the same acknowledgements and
/// the same marks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActorBinding {
    /// The hash of the actors' type, their method, and the expression for their id.
    pub target: u64,
    /// The name that replaces the group's name in the keys of marks. Usually the name of the first
    /// group.
    pub marks: String,
    /// Each group that is or was bound to it, with the end of the shard when it left, or
    /// [`Self::STILL_BOUND`].
    pub groups: Vec<(String, u64)>,
}

/// Where an event comes from, if not from a publisher. No publish can set this.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StoredOrigin {
    /// The position and the expiry of the event of the same shard that an operator has sent again.
    pub copy_of: Option<(u64, Option<Timestamp>)>,
    /// The failure details, if the event is a dead letter.
    pub letter: Option<DeadLetterRecord>,
    /// When an operator sent the dead letter back.
    pub sent_back_at: Option<Timestamp>,
}

/// Where and why an event has failed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeadLetterRecord {
    /// The stored name of its topic. The component and the number of the shard are those of the
    /// dead letter.
    pub topic: String,
    /// The group that gave up on the event.
    pub group: String,
    /// The event's position in that topic's shard.
    pub position: u64,
    /// How many attempts have failed.
    pub attempts: u32,
    /// Why the last attempt failed. At most 1 KiB is stored.
    pub reason: String,
}

impl ActorBinding {
    /// The end position of a group that has not left.
    pub const STILL_BOUND: u64 = u64::MAX;

    /// Whether several groups are bound to it.
    pub fn is_shared(&self) -> bool {
        self.groups
            .iter()
            .filter(|(_, end)| *end == Self::STILL_BOUND)
            .count()
            > 1
    }

    /// Returns a name for marks that no actor has yet, because revisions are never reused.
    pub(crate) fn fresh_marks_name(name: &str, revision: u64) -> String {
        format!("{name}\0{revision:x}")
    }
}

impl GroupHistory {
    /// Returns the [`ActorBinding::target`], if the group is bound to actors.
    pub fn target(&self) -> Option<u64> {
        self.actors.as_ref().map(|actors| actors.target)
    }

    /// Whether `group` was a name of the same subscription for actors when this position was
    /// assigned.
    pub fn had_name(&self, group: &str, position: u64) -> bool {
        self.actors
            .iter()
            .flat_map(|actors| &actors.groups)
            .any(|(name, end)| name == group && position < *end)
    }

    /// Returns the name that replaces the group's name in the key of this event's mark, or `None`
    /// if the group's events do not go to actors.
    ///
    /// Only the events of a replay get new marks. So a later event has the same mark even if it is
    /// delivered by state that the owner loaded before the seek.
    pub fn marks_name_at(&self, position: u64) -> Option<String> {
        let marks = &self.actors.as_ref()?.marks;
        let replay_revision = self
            .replay
            .filter(|replay| position < replay.end)
            .and_then(|replay| replay.marks);
        Some(replay_revision.map_or_else(
            || marks.clone(),
            |revision| ActorBinding::fresh_marks_name(marks, revision),
        ))
    }

    /// Whether the last seek came after the entry with this revision, and gives the group this
    /// event again.
    pub fn replays_after(&self, revision: u64, position: u64) -> bool {
        // A group of actors keeps its replay when a later seek moves it forward, so check that the
        // replay is that of the last seek.
        let last_replay = self
            .replay
            .filter(|replay| self.actors.is_none() || replay.marks == Some(self.generation));
        revision < self.generation
            && last_replay.is_some_and(|replay| (replay.from..replay.end).contains(&position))
    }

    /// Whether the event at this position is a copy, and the replay has both it and its original.
    pub fn replays_original(&self, position: u64, origin: Option<&StoredOrigin>) -> bool {
        let Some((original, expires_at)) = origin.and_then(|origin| origin.copy_of) else {
            return false;
        };

        self.replay.is_some_and(|replay| {
            replay.from <= original
                && position < replay.end
                && expires_at.is_none_or(|end| replay.began_at < end)
        })
    }
}
