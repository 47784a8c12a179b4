//! Tracks which Component names of a namespace refer to one broker, and so share their topics. With
//! a real broker, two Components with the same address see the same events, and the built-in broker
//! imitates that.
//!
//! The topics of a name are kept under its *stored name*. A new name gets that of a known name with
//! the same [`ServerIdentity`], and keeps it. The table also has the protected topics of each name
//! (those that only listed apps may use), because the nodes that use the other names may not have
//! its file. The table is stored as JSON, so its fields are part of the disk format.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::pubsub::component::PubsubComponent;
use crate::pubsub::server_identity::ServerIdentity;
use crate::pubsub::sharing::{ProtectedTopics, TopicSharing};

/// The stored names that have topics or consumer groups. Each maps to the names of its topics that
/// have events.
pub type UsedNames = BTreeMap<String, BTreeSet<String>>;

/// The names of one namespace that have had the address of a broker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AliasTable {
    names: BTreeMap<String, AliasEntry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct AliasEntry {
    /// The name under which this name's topics are kept.
    stored: String,
    /// The declarations by app id. Apps may have different files for one name, and no app lifts the
    /// protection of another.
    apps: BTreeMap<String, BrokerDeclaration>,
}

/// One app's declaration of a name, from its Component file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct BrokerDeclaration {
    server: Option<ServerIdentity>,
    protected: ProtectedTopics,
}

impl AliasEntry {
    fn has_same_server(&self, component: &PubsubComponent) -> bool {
        component.server.is_some()
            && self
                .apps
                .values()
                .any(|declared| declared.server == component.server)
    }

    fn protects(&self, topic: &str) -> bool {
        self.apps
            .values()
            .any(|declared| declared.protected.contains_key(topic))
    }
}

impl AliasTable {
    /// Returns the name under which the topics of this name are kept.
    pub fn stored_name<'a>(&'a self, name: &'a str) -> &'a str {
        self.names
            .get(name)
            .map_or(name, |entry| entry.stored.as_str())
    }

    /// Returns the other names that share the topics of this one, in order.
    pub fn aliases(&self, name: &str) -> Vec<String> {
        let stored = self.stored_name(name);
        let others = self
            .names
            .iter()
            .filter(|(other, entry)| other.as_str() != name && entry.stored == stored);
        others.map(|(other, _)| other.clone()).collect()
    }

    /// Returns the stored names that have the broker of this component, but not its topics.
    pub fn unshared_names(&self, component: &PubsubComponent) -> BTreeSet<String> {
        let stored = self.stored_name(&component.name);
        let unshared = self
            .names
            .values()
            .filter(|entry| entry.has_same_server(component) && entry.stored != stored);
        unshared.map(|entry| entry.stored.clone()).collect()
    }

    /// Returns the names whose usage [`declare`](Self::declare) must know. There are none unless a
    /// component is new.
    pub fn names_to_inspect(&self, components: &[Arc<PubsubComponent>]) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for new in components.iter().filter(|component| {
            component.server.is_some() && !self.names.contains_key(&component.name)
        }) {
            names.insert(new.name.clone());
            names.extend(self.unshared_names(new));
        }

        if !names.is_empty() {
            // A known name may get the address of a new one at the same time.
            names.extend(
                components
                    .iter()
                    .map(|component| self.stored_name(&component.name).to_owned()),
            );
        }
        names
    }

    /// Records the components of an app.
    pub fn declare(&mut self, app_id: &str, components: &[Arc<PubsubComponent>], used: &UsedNames) {
        let mut components = components.to_vec();
        // New names come last, so that they find the others.
        components.sort_by_key(|component| {
            !self.names.contains_key(&component.name) && !used.contains_key(&component.name)
        });

        for component in &components {
            if component.server.is_some() && !self.names.contains_key(&component.name) {
                let stored = self
                    .name_to_join(component, used)
                    .unwrap_or_else(|| component.name.clone());
                self.names.insert(
                    component.name.clone(),
                    AliasEntry {
                        stored,
                        apps: BTreeMap::new(),
                    },
                );
            }

            let Some(entry) = self.names.get_mut(&component.name) else {
                continue;
            };
            // Record an app only if it adds a server or protections, or is recorded already, so
            // that the table does not grow with every app.
            let adds_server = component.server.is_some() && !entry.has_same_server(component);
            if adds_server || !component.protected.is_empty() || entry.apps.contains_key(app_id) {
                let declared = BrokerDeclaration {
                    server: component.server.clone(),
                    protected: component.protected.clone(),
                };
                entry.apps.insert(app_id.to_owned(), declared);
            }
        }

        debug_assert!(
            self.names
                .values()
                .all(|entry| self.stored_name(&entry.stored) == entry.stored),
            "a stored name is no alias"
        );
    }

    /// Finds the stored name whose topics a new component may share. A name that is already in use
    /// keeps its own topics.
    fn name_to_join(&self, new: &PubsubComponent, used: &UsedNames) -> Option<String> {
        if used.contains_key(&new.name) {
            return None;
        }
        self.unshared_names(new).into_iter().find(|stored| {
            // Any app may have published the events of an unprotected topic. So do not join if that
            // would put such events into a topic that the new component protects.
            let is_open = |topic: &str| {
                !self
                    .names
                    .values()
                    .any(|entry| entry.stored == *stored && entry.protects(topic))
            };
            let mut topics_with_events = used.get(stored).into_iter().flatten();
            !topics_with_events.any(|topic| new.protected.contains_key(topic) && is_open(topic))
        })
    }

    /// Ends the aliasing of each name that has events of its own. Only a restore creates such
    /// events.
    pub fn separate(&mut self, used: &UsedNames) {
        for (name, entry) in &mut self.names {
            if used.get(name).is_some_and(|topics| !topics.is_empty()) {
                entry.stored.clone_from(name);
            }
        }
    }

    /// Returns the component as this app may use it. This enforces that an alias never opens a
    /// protected topic.
    pub fn resolve(&self, app_id: &str, component: &PubsubComponent) -> PubsubComponent {
        let stored = self.stored_name(&component.name);
        let stored_name = (stored != component.name).then(|| stored.to_owned());
        let mut sharing = TopicSharing {
            stored_name,
            ..TopicSharing::default()
        };

        let others = self.aliases(&component.name);
        let declarations = others
            .iter()
            .filter_map(|name| self.names.get(name))
            .flat_map(|entry| entry.apps.values());
        for (topic, grants) in declarations.flat_map(|declared| &declared.protected) {
            if !grants.publishers.contains(app_id) {
                sharing.no_publishing.insert(topic.clone());
            }
            if !grants.subscribers.contains(app_id) {
                sharing.no_subscribing.insert(topic.clone());
            }
        }

        let mut resolved = component.clone();
        resolved.sharing = sharing;
        resolved
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pubsub::component::ComponentUser;

    const PAY: &[(&str, &str)] = &[
        ("protectedTopics", "pay"),
        ("publishingScopes", "shop=pay"),
        ("subscriptionScopes", "bank=pay;spy=news"),
    ];

    fn redis(name: &str, host: &str, settings: &[(&str, &str)]) -> Arc<PubsubComponent> {
        let settings: Vec<_> = settings
            .iter()
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect();
        let user = ComponentUser {
            app_id: "shop",
            ..ComponentUser::default()
        };
        let mut component =
            PubsubComponent::read(name, "pubsub.redis", "v1", &settings, user).unwrap();
        component.server = ServerIdentity::from_settings("pubsub.redis", |name| {
            (name == "redisHost").then(|| host.to_owned())
        });
        Arc::new(component)
    }

    fn with_events(name: &str, topic: &str) -> UsedNames {
        UsedNames::from([(name.to_owned(), BTreeSet::from([topic.to_owned()]))])
    }

    #[test]
    fn a_name_keeps_its_topics_when_its_address_changes() {
        let mut table = AliasTable::default();
        for (name, host) in [
            ("out", "a"),
            ("in", "a"),
            ("far", "b"),
            ("far", "a"),
            ("in", "c"),
            ("new", "c"),
            ("in", ""),
        ] {
            table.declare("shop", &[redis(name, host, &[])], &UsedNames::new());
        }
        assert_eq!(
            ["out", "in", "far", "new"].map(|name| table.stored_name(name)),
            ["out", "out", "far", "out"]
        );
        assert_eq!(
            table.resolve("shop", &redis("in", "", &[])).stored_name(),
            "out"
        );
    }

    #[test]
    fn a_name_with_data_of_its_own_keeps_it() {
        let mut table = AliasTable::default();
        table.declare(
            "shop",
            &[redis("in", "a", &[]), redis("out", "a", &[])],
            &with_events("out", "news"),
        );
        table.declare(
            "shop",
            &[redis("old", "a", &[])],
            &with_events("old", "news"),
        );
        assert_eq!(
            ["in", "out", "old"].map(|name| table.stored_name(name)),
            ["out", "out", "old"]
        );
        table.separate(&with_events("in", "news"));
        assert_eq!(table.stored_name("in"), "in");
    }

    #[test]
    fn a_second_name_opens_no_protected_topic_in_either_order() {
        let open = redis("in", "a", &[]);
        let mut files = [
            ("spy", open.clone()),
            ("shop", redis("out", "a", PAY)),
            ("spy", redis("out", "a", &[])),
        ];
        for _ in 0..2 {
            files.reverse();
            let mut table = AliasTable::default();
            for (app, component) in &files {
                table.declare(app, std::slice::from_ref(component), &UsedNames::new());
            }
            let rights = ["spy", "shop", "bank"].map(|app| {
                let open = table.resolve(app, &open);
                assert!(open.may_publish("news") && open.may_subscribe("n*"));
                [
                    open.may_publish("pay"),
                    open.may_subscribe("pay"),
                    open.may_subscribe("p*"),
                ]
            });
            assert_eq!(
                rights,
                [
                    [false, false, false],
                    [true, false, false],
                    [false, true, true]
                ]
            );
            table.declare("shop", &[redis("out", "a", &[])], &UsedNames::new());
            assert!(
                table.resolve("spy", &open).may_publish("pay"),
                "the app that has protected it can open it"
            );
        }
    }

    #[test]
    fn earlier_events_of_an_open_topic_do_not_reach_a_protected_one() {
        for (first, topic, stored) in [
            (&PAY[..0], "pay", "out"),
            (&PAY[..0], "news", "in"),
            (PAY, "pay", "in"),
        ] {
            let mut table = AliasTable::default();
            table.declare("spy", &[redis("in", "a", first)], &UsedNames::new());
            table.declare("shop", &[redis("out", "a", PAY)], &with_events("in", topic));
            assert_eq!(table.stored_name("out"), stored);
        }
    }
}
