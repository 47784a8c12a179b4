//! What a shard remembers beside events and cursors: seeks, the names of a subscription for actors,
//! and the origin of copies and dead letters.

use callboard_types::Timestamp;

/// What seeks and renames have made of a group in one shard.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupHistory {
    /// The revision of its last seek; 0 without one. Outcomes of an earlier generation do not
    /// count.
    pub generation: u64,
    /// Of the last seek that has reset its acknowledgements.
    pub replay: Option<GroupReplay>,
    /// Set if its events go to actors.
    pub actors: Option<ActorBinding>,
}

/// The events that a seek gives to a group again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupReplay {
    /// The first position.
    pub from: u64,
    /// The first position that was given out after the seek.
    pub end: u64,
    /// Wall clock of the proposer.
    pub began_at: Timestamp,
    /// Set if actors apply these events again: the revision of the seek, which names their new
    /// marks.
    pub marks: Option<u64>,
}

/// A subscription for actors. All groups that are bound to it have the same acknowledgements and
/// the same marks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActorBinding {
    /// The hash of the actors' type, their method, and the expression for their id.
    pub target: u64,
    /// Stands for the group in the name of the marks. Mostly it is the name of the first group.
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
    /// Set if the event is a dead letter.
    pub letter: Option<DeadLetterRecord>,
    /// When an operator has sent the dead letter back.
    pub sent_back_at: Option<Timestamp>,
}

/// Where and why an event has failed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeadLetterRecord {
    /// The stored name of its topic. The component and the number of the shard are those of the
    /// dead letter.
    pub topic: String,
    /// The group that has given it up.
    pub group: String,
    /// Its position in that topic's shard.
    pub position: u64,
    /// How many attempts have failed.
    pub attempts: u32,
    /// Why the last one has failed; at most 1 KiB in a row.
    pub reason: String,
}

impl ActorBinding {
    /// The end of a group that has not left.
    pub const STILL_BOUND: u64 = u64::MAX;

    /// Whether several groups are bound to it.
    pub fn is_shared(&self) -> bool {
        self.groups
            .iter()
            .filter(|(_, end)| *end == Self::STILL_BOUND)
            .count()
            > 1
    }

    /// A name for marks that no actor has yet, because no revision is given out twice.
    pub(crate) fn new_marks(name: &str, revision: u64) -> String {
        format!("{name}\0{revision:x}")
    }
}

impl GroupHistory {
    /// See [`ActorBinding::target`].
    pub fn target(&self) -> Option<u64> {
        self.actors.as_ref().map(|actors| actors.target)
    }

    /// Whether `group` was a name of the same subscription for actors when this position was given
    /// out.
    pub fn had_name(&self, group: &str, position: u64) -> bool {
        self.actors
            .iter()
            .flat_map(|actors| &actors.groups)
            .any(|(name, end)| name == group && position < *end)
    }

    /// What stands for the group in the name of this event's mark. `None`: its events do not go to
    /// actors.
    ///
    /// Only the events of a replay get new marks. So a later event has one mark, also in a window
    /// from before the seek.
    pub fn marks_at(&self, position: u64) -> Option<String> {
        let marks = &self.actors.as_ref()?.marks;
        let replay_revision = self
            .replay
            .filter(|replay| position < replay.end)
            .and_then(|replay| replay.marks);
        Some(replay_revision.map_or_else(
            || marks.clone(),
            |revision| ActorBinding::new_marks(marks, revision),
        ))
    }

    /// Whether the last seek came after the entry with this revision, and gives the group this
    /// event again.
    pub fn replays_after(&self, revision: u64, position: u64) -> bool {
        // A group of actors keeps its replay when a later seek moves it forward.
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
