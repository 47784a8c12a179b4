//! Decides which subscriptions the app of this node may have, if *names have owners*: a mode of the
//! cluster in which a name belongs to the app that has claimed it. The app must then own its
//! consumer groups, and stay within its share of each Component, so that it cannot take the events
//! or the capacity of other apps.
//!
//! A Component stores one record for each topic and group, at least seven days after its last use. So
//! the share counts the stored records, and not the subscriptions that run. Instances that register
//! at the same moment can exceed it slightly.
//!
//! A record counts for the apps that had its group at its last registration. So an app that loses a
//! group does not fill the share of the next owner.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use callboard_actors::Error;
use callboard_base::clock;
use callboard_base::problems::{NodeProblems, Problem, kinds};
use callboard_machine::limits::MAX_GROUPS;
use callboard_machine::partition::topic::GroupRecord;
use callboard_pubsub_core::registration::GroupSettings;
use callboard_pubsub_core::shard::retention::GROUP_TTL;
use callboard_registry_core::names::{
    ClaimPreview, ClaimVerdict, NameClaim, OwnedKind, OwnedName, OwnedPeriod,
};
use callboard_resources::LiveResources;
use callboard_types::{Timestamp, TopicKey};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use crate::alias_resolver::AliasResolver;
use crate::broker::Broker;

/// The maximum number of records of one app in one Component.
const MAX_APP_RECORDS: usize = 1_000;
/// The lower limit for each app once a Component is three quarters full.
const MAX_APP_RECORDS_NEARLY_FULL: usize = 32;
/// The subject of the problem of an app that has used its share.
const SUBJECT: &str = "subscriptions";

/// A consumer group of a topic.
pub(crate) type RegisteredGroup = (TopicKey, String);
/// The groups of a node's subscriptions, with their settings.
pub(crate) type WantedGroups = BTreeMap<RegisteredGroup, GroupSettings>;

/// Knows which apps own which consumer groups.
pub trait GroupOwners: Send + Sync {
    /// Whether names have owners.
    fn is_enabled(&self) -> bool;

    /// Returns a receiver that is notified whenever a claim may get a different verdict.
    fn changes(&self) -> watch::Receiver<()>;

    /// The groups that this node's app has or has had.
    fn owned(&self) -> BTreeMap<String, OwnedPeriod>;

    /// Claims groups for this node's app. `None`: names have no owners.
    fn claim<'a>(&'a self, claims: &'a BTreeSet<NameClaim>) -> BoxFuture<'a, Option<ClaimPreview>>;
}

/// Removes the subscriptions that the app may not have.
pub struct GroupClaims {
    /// The id of this node's app.
    pub app_id: String,
    /// The node's resources, whose Components may name groups.
    pub resources: Arc<LiveResources>,
    /// Knows the stored names of those Components.
    pub aliases: Arc<AliasResolver>,
    /// Decides the claims.
    pub names: Box<dyn GroupOwners>,
    /// Reads and removes the records of groups.
    pub broker: Broker,
    /// Lists an app that has used its share.
    pub problems: NodeProblems,
}

impl GroupClaims {
    /// Keeps the groups that the app owns. Returns `false` if the leader has not stored all claims,
    /// in which case the caller must retry.
    pub(crate) async fn retain_owned(&self, groups: &mut WantedGroups) -> bool {
        let resources = self.resources.current();
        let claim = |(topic, group): &RegisteredGroup| {
            let mut files = resources
                .pubsubs
                .iter()
                .filter_map(|file| self.aliases.last_known(file));
            let is_in_file =
                files.any(|file| *file.stored_name() == *topic.pubsub && file.group == *group);
            // A Component without a `consumerID` has the app id as its group.
            let is_of_component = is_in_file && *group != self.app_id;
            NameClaim {
                name: OwnedName::new(OwnedKind::ConsumerGroup, group),
                is_of_component,
            }
        };

        let claims = groups.keys().map(claim).collect();
        let Some(preview) = self.names.claim(&claims).await else {
            return true;
        };
        groups
            .retain(|group, _| preview.verdicts.get(&claim(group)) == Some(&ClaimVerdict::Granted));
        preview.is_stored
    }

    /// Takes up to `limit` groups out of `due` that fit into the app's share. Those that do not
    /// fit go to `refused`.
    pub(crate) async fn next_within_share(
        &self,
        due: &mut WantedGroups,
        limit: usize,
        refused: &mut Vec<RegisteredGroup>,
    ) -> Result<WantedGroups, Error> {
        let mut shares = BTreeMap::new();
        let mut next = WantedGroups::new();
        while next.len() < limit
            && let Some(((topic, group), settings)) = due.pop_first()
        {
            if self.names.is_enabled() && !shares.contains_key(&topic.pubsub) {
                let records = self.broker.registered_groups(&topic).boxed().await?;
                shares.insert(
                    topic.pubsub.clone(),
                    ComponentShare::new(records, self.names.owned()),
                );
            }

            let fits = match shares.get_mut(&topic.pubsub) {
                Some(share) => share.try_reserve(&topic.name, &group),
                None => true,
            };
            if fits {
                next.insert((topic, group), settings);
            } else {
                refused.push((topic, group));
            }
        }
        Ok(next)
    }

    /// Frees capacity for a refused subscription: removes the app's expired records in the
    /// Component of `topic`. The broker does this only for topics that have events.
    pub(crate) async fn remove_expired(&self, topic: &TopicKey) -> Result<(), Error> {
        let records = self.broker.registered_groups(topic).boxed().await?;
        let owned = self.names.owned();
        for record in expired_records(records, &owned, clock::wall()) {
            let topic = TopicKey::new(&*topic.namespace, &*topic.pubsub, record.topic.as_str());
            self.broker
                .unregister(&topic, &record.group)
                .boxed()
                .await?;
            tracing::warn!(
                topic = %record.topic,
                group = %record.group,
                "a consumer group is removed: it was unused for seven days"
            );
        }
        Ok(())
    }

    /// Reports the subscriptions that do not fit as one problem. Without any, it clears that
    /// problem.
    pub(crate) fn report_refused(&self, refused: &[RegisteredGroup]) {
        let problems = &self.problems;
        let Some((topic, _)) = refused.first() else {
            return problems.clear(kinds::APP_LIMIT_REACHED, SUBJECT);
        };

        let app_id = &self.app_id;
        let description = format!(
            "the app {app_id} has used its share of the subscriptions of {:?}, so it gets no \
             events of {:?}",
            topic.pubsub, topic.name
        );
        let advice = "remove groups that it does not need, with `callboard topics remove-group`";
        problems.raise(
            Problem::new(kinds::APP_LIMIT_REACHED, description, advice).with_subject(SUBJECT),
        );
    }
}

/// Whether the app owned the record's group when the record was last registered.
fn is_owned(record: &GroupRecord, owned: &BTreeMap<String, OwnedPeriod>) -> bool {
    owned
        .get(&record.group)
        .is_some_and(|period| period.contains(&record.seen_at.as_secs()))
}

fn expired_records(
    mut records: Vec<GroupRecord>,
    owned: &BTreeMap<String, OwnedPeriod>,
    now: Timestamp,
) -> Vec<GroupRecord> {
    records.retain(|record| {
        is_owned(record, owned) && now.saturating_since(record.seen_at) >= GROUP_TTL
    });
    records
}

/// The records of a Component, and how many of them one app has.
struct ComponentShare {
    /// The topics of each group.
    topics: BTreeMap<String, BTreeSet<String>>,
    own_groups: BTreeSet<String>,
    app_records: usize,
    total_records: usize,
}

impl ComponentShare {
    fn new(records: Vec<GroupRecord>, owned: BTreeMap<String, OwnedPeriod>) -> Self {
        let app_records = records
            .iter()
            .filter(|record| is_owned(record, &owned))
            .count();
        // A period without an end means that the app still owns the group.
        let own_groups = owned
            .into_iter()
            .filter(|(_, period)| period.end == i64::MAX)
            .map(|(group, _)| group)
            .collect();

        let mut share = Self {
            topics: BTreeMap::new(),
            own_groups,
            app_records,
            total_records: records.len(),
        };
        for GroupRecord { topic, group, .. } in records {
            share.topics.entry(group).or_default().insert(topic);
        }
        share
    }

    /// Whether the app may register this record. A new one is counted.
    fn try_reserve(&mut self, topic: &str, group: &str) -> bool {
        let topics = self.topics.entry(group.to_owned()).or_default();
        // A Component file may give the app a group of another app. Its existing records then count
        // for this app too.
        if self.own_groups.insert(group.to_owned()) {
            self.app_records += topics.len();
        }

        let limit = if self.total_records < MAX_GROUPS / 4 * 3 {
            MAX_APP_RECORDS
        } else {
            MAX_APP_RECORDS_NEARLY_FULL
        };
        if self.app_records < limit && topics.insert(topic.to_owned()) {
            self.app_records += 1;
            self.total_records += 1;
        }
        topics.contains(topic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn apps_that_subscribe_without_end_leave_room_for_others() {
        let mut records = Vec::new();
        let mut subscribe = |group: &str, owned: &[&str]| {
            let mut share = ComponentShare::new(
                records.clone(),
                owned
                    .iter()
                    .map(|group| (group.to_string(), 0..i64::MAX))
                    .collect(),
            );
            let topics: Vec<_> = (0..4_100)
                .map(|n| n.to_string())
                .filter(|topic| share.try_reserve(topic, group))
                .collect();
            let record = |topic| GroupRecord {
                topic,
                group: group.to_owned(),
                ..GroupRecord::default()
            };
            records.extend(topics.iter().cloned().map(record));
            topics.len()
        };
        assert_eq!(subscribe("a", &[]), MAX_APP_RECORDS);
        assert_eq!(
            subscribe("second-of-a", &["a"]),
            0,
            "the records of its earlier groups count"
        );
        assert_eq!(
            ["b", "c", "d", "e"].map(|app| subscribe(app, &[])),
            [
                MAX_APP_RECORDS,
                MAX_APP_RECORDS,
                72,
                MAX_APP_RECORDS_NEARLY_FULL
            ]
        );
        assert_eq!(
            subscribe("a", &["a"]),
            MAX_APP_RECORDS,
            "an app keeps what it has"
        );
    }

    #[test]
    fn records_count_and_expire_for_the_app_that_had_their_group() {
        let record = |n: usize| GroupRecord {
            topic: n.to_string(),
            group: "shop".to_owned(),
            ..GroupRecord::default()
        };
        let records: Vec<_> = (0..MAX_APP_RECORDS).map(record).collect();
        let of_thief = BTreeMap::from([("shop".to_owned(), i64::MIN..1)]);
        let of_shop = BTreeMap::from([("shop".to_owned(), 1..i64::MAX)]);
        let end = Timestamp(0).saturating_add(GROUP_TTL);
        for (owned, now, count) in [
            (&of_thief, Timestamp(1), 0),
            (&of_thief, end, MAX_APP_RECORDS),
            (&of_shop, end, 0),
        ] {
            assert_eq!(expired_records(records.clone(), owned, now).len(), count);
        }
        assert!(ComponentShare::new(records.clone(), of_shop).try_reserve("orders", "shop"));
        assert!(!ComponentShare::new(records, of_thief).try_reserve("orders", "thief"));
    }
}
