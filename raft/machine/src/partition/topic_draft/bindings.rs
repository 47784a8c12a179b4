//! Binds groups to subscriptions for actors, so that a subscription keeps its position and its
//! marks when its group is renamed. Marks record, for each actor, the latest event that it has
//! handled.
//!
//! Groups with the same [`ActorBinding::target`] (a hash of the actor type, the method and the id
//! expression) are names of one subscription. Each has a cursor and its own parked events, but an
//! acknowledgement or a seek of one counts for all. When the last one leaves, the shard keeps the
//! subscription's position.
//!
//! Two subscriptions of a shard never have the same marks: the faster one would hide events of the
//! other.

use super::ShardEdit;
use crate::partition::table::PartitionRows;
use crate::partition::topic::{ActorBinding, GROUPS_KEY, GroupProgress, GroupRecord};

/// The key of the subscriptions that have no group, oldest first.
const UNBOUND_KEY: &str = "a";
/// The maximum number of entries in the `UNBOUND_KEY` row.
const MAX_UNBOUND: usize = 64;
/// The maximum number of former groups that a subscription remembers.
const MAX_FORMER_GROUPS: usize = 16;

impl<T: PartitionRows> ShardEdit<'_, T> {
    /// Returns the group, and all others that are bound to its target.
    pub(super) fn subscription_names(&mut self, group: &str) -> Result<Vec<String>, T::Error> {
        let binding = self
            .progress_mut(group)?
            .and_then(|progress| progress.history.actors.as_ref());
        Ok(binding.map_or_else(|| vec![group.to_owned()], bound_groups))
    }

    /// Binds `group` to `target`, so that a renamed group continues where its former name left off.
    pub(super) fn bind(&mut self, group: &str, target: Option<u64>) -> Result<(), T::Error> {
        if self
            .progress_mut(group)?
            .is_none_or(|progress| progress.history.target() == target)
        {
            return Ok(());
        }

        let former_binding = self
            .read_progress(group)?
            .history
            .actors
            .filter(|binding| !binding.is_shared());
        self.unbind(group)?;
        let Some(target) = target else { return Ok(()) };

        let current = self.read_progress(group)?;
        let joined: Vec<GroupProgress> = self
            .joined_groups()?
            .iter()
            .map(|name| self.read_progress(name))
            .collect::<Result<_, _>>()?;
        let mut unbound = self
            .get::<Vec<GroupProgress>>(UNBOUND_KEY)?
            .unwrap_or_default();

        let has_target = |other: &GroupProgress| other.history.target() == Some(target);
        let vacated = unbound
            .iter()
            .position(has_target)
            .map(|index| unbound.remove(index));
        // A group may return to a target that it had before, as after a rollback of the app. Its
        // own progress is then more recent than what it saved when it left.
        let is_outdated = |vacated: &GroupProgress| {
            former_binding.is_some()
                && vacated.cursor <= current.cursor
                && vacated.history.had_name(group, 0)
        };

        let mut progress = current.clone();
        if let Some(index) = joined.iter().position(has_target) {
            // Another group has the target: share its progress.
            progress.clone_from(&joined[index]);
        } else if let Some(vacated) = vacated.filter(|vacated| !is_outdated(vacated)) {
            // No group has the target now: resume where its last group stopped.
            progress = vacated;
            // The group may have handled later events under a different target.
            progress.skip_to(current.cursor);
            self.put(UNBOUND_KEY.to_owned(), &unbound);
        } else if let Some(former_binding) = former_binding {
            // The group keeps its marks, because a crash may have lost acknowledgements. Its old
            // target gets new ones.
            if let Some(old) = unbound
                .last_mut()
                .and_then(|vacated| vacated.history.actors.as_mut())
            {
                debug_assert_eq!(
                    old.target, former_binding.target,
                    "the group has just left this target"
                );
                old.marks = ActorBinding::fresh_marks_name(group, self.revision);
            }
            progress.history.actors = Some(ActorBinding {
                target,
                ..former_binding
            });
            self.put(UNBOUND_KEY.to_owned(), &unbound);
        }

        let mut binding = progress
            .history
            .actors
            .take()
            .unwrap_or_else(|| self.new_binding(group, target, &joined, &unbound));
        binding.groups.retain(|(name, _)| name != group);
        binding
            .groups
            .push((group.to_owned(), ActorBinding::STILL_BOUND));

        let progress = GroupProgress {
            terms: current.terms,
            parked: current.parked,
            parked_bytes: current.parked_bytes,
            ..progress
        };
        self.writes.groups.insert(group.to_owned(), progress);
        self.put_binding(&binding)
    }

    /// Creates a binding whose marks no other subscription of the shard uses.
    fn new_binding(
        &self,
        group: &str,
        target: u64,
        joined: &[GroupProgress],
        unbound: &[GroupProgress],
    ) -> ActorBinding {
        // The marks of early backups have the name of the group, so that is the first choice.
        let mut others = joined
            .iter()
            .chain(unbound)
            .filter_map(|other| other.history.actors.as_ref());
        let is_taken = others.any(|other| other.marks == group);
        let marks = if is_taken {
            ActorBinding::fresh_marks_name(group, self.revision)
        } else {
            group.to_owned()
        };

        ActorBinding {
            target,
            marks,
            groups: Vec::new(),
        }
    }

    /// Removes `group` from its subscription. If it was the last group, saves the subscription's
    /// progress for a later one.
    pub(super) fn unbind(&mut self, group: &str) -> Result<(), T::Error> {
        let binding = self
            .progress_mut(group)?
            .and_then(|progress| progress.history.actors.take());
        let Some(mut binding) = binding else {
            return Ok(());
        };

        // Record where the group has left. Keep all bound groups, and the latest former ones.
        binding.groups.retain(|(name, _)| name != group);
        let bound_count = bound_groups(&binding).len();
        binding
            .groups
            .push((group.to_owned(), self.writes.head.next));
        binding
            .groups
            .sort_by_key(|(_, end)| std::cmp::Reverse(*end));
        binding.groups.truncate(bound_count + MAX_FORMER_GROUPS);
        if bound_count > 0 {
            return self.put_binding(&binding);
        }

        let mut vacated = self.read_progress(group)?;
        vacated.attempts.clear();
        vacated.history.actors = Some(binding);

        let mut unbound = self
            .get::<Vec<GroupProgress>>(UNBOUND_KEY)?
            .unwrap_or_default();
        if unbound.len() >= MAX_UNBOUND {
            unbound.remove(0);
        }
        unbound.push(vacated);
        self.put(UNBOUND_KEY.to_owned(), &unbound);
        Ok(())
    }

    /// Gives `group` the start of the first group that had this target.
    ///
    /// Events may wait in a shard where the former name was never bound. The new name must not
    /// begin after them.
    pub(super) fn share_start(
        &mut self,
        topic: &str,
        group: &str,
        target: u64,
    ) -> Result<(), T::Error> {
        let mut records = self
            .get::<Vec<GroupRecord>>(GROUPS_KEY)?
            .unwrap_or_default();
        let record = records
            .iter_mut()
            .find(|entry| entry.topic == topic && entry.group == group);
        let Some(record) = record else { return Ok(()) };

        let key = format!("a{target:016x}{topic}");
        match self.get::<GroupRecord>(&key)? {
            None => self.put(key, &*record),
            Some(first) => {
                record.since = first.since;
                record.order = first.order;
                record.terms.gets_all_if_first = first.terms.gets_all_if_first;
                self.put(GROUPS_KEY.to_owned(), &records);
            }
        }
        Ok(())
    }

    /// Stores the binding in every group that is bound to it.
    fn put_binding(&mut self, binding: &ActorBinding) -> Result<(), T::Error> {
        self.writes.groups_changed = true;
        for name in bound_groups(binding) {
            if let Some(progress) = self.progress_mut(&name)? {
                progress.history.actors = Some(binding.clone());
            }
        }
        Ok(())
    }
}

fn bound_groups(binding: &ActorBinding) -> Vec<String> {
    let bound = binding
        .groups
        .iter()
        .filter(|(_, end)| *end == ActorBinding::STILL_BOUND);
    bound.map(|(name, _)| name.clone()).collect()
}
