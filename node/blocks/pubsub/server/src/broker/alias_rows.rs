//! Stores the [`AliasTable`] of a namespace in a row, and lists topics under all their names.
//! Pub/sub components that point to the same broker are *aliases*, and keep their topics under one
//! *stored name*.
//!
//! A change is a compare-and-set, so nodes that start together agree.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use callboard_actors::Error;
use callboard_actors::owner::Error as OwnerError;
use callboard_actors::protocol::ALIASES_KEY;
use callboard_admin::topics::{TopicLine, TopicList};
use callboard_base::clock;
use callboard_dapr::pubsub::aliases::{AliasTable, UsedNames};
use callboard_dapr::pubsub::component::PubsubComponent;
use callboard_machine::partition::ActorOp;
use callboard_types::{ActorKey, ShardKey};
use futures_util::FutureExt;

use super::context::BrokerContext;
use super::operators::{self, TopicFilter};

/// The largest table, in bytes. That is enough for thousands of names.
const MAX_TABLE_BYTES: usize = 1 << 20;
/// How many times a change is tried while other nodes change the table.
const MAX_ATTEMPTS: usize = 32;

/// Reads and changes the tables.
pub(crate) struct AliasRows<'a>(pub(super) &'a BrokerContext);

impl AliasRows<'_> {
    /// Returns the table and the revision of its row. The read is linearizable.
    pub(crate) async fn read(&self, namespace: &str) -> Result<(AliasTable, Option<u64>), Error> {
        let storage_key = table_key(namespace);
        let Some(row) = self
            .0
            .actors
            .state(&storage_key, ALIASES_KEY)
            .boxed()
            .await?
        else {
            return Ok(Default::default());
        };

        let table = serde_json::from_slice(&row.value).map_err(|_| {
            Error::Invalid(format!(
                "cannot read the pub/sub names of the namespace {namespace}"
            ))
        })?;
        Ok((table, Some(row.revision)))
    }

    /// Reads like [`Self::read`], but takes a corrupt table for an empty one. The sidecars of a
    /// namespace write its table, and must not make work on all namespaces fail.
    async fn read_lenient(&self, namespace: &str) -> Result<(AliasTable, Option<u64>), Error> {
        match self.read(namespace).await {
            Err(Error::Invalid(_)) => Ok(Default::default()),
            result => result,
        }
    }

    /// Records the components of an app, and returns the table that has them.
    pub(crate) async fn declare(
        &self,
        namespace: &str,
        app_id: &str,
        components: &[Arc<PubsubComponent>],
    ) -> Result<AliasTable, Error> {
        for _ in 0..MAX_ATTEMPTS {
            let (current, revision) = self.read(namespace).await?;
            let mut used = UsedNames::new();
            for name in current.names_to_inspect(components) {
                let filter = TopicFilter {
                    namespace: Some(namespace.to_owned()),
                    pubsub: Some(name),
                    ..TopicFilter::default()
                };
                for line in self.stored_topics(filter).await?.topics {
                    add_use(&mut used, line);
                }
            }

            let mut table = current.clone();
            table.declare(app_id, components, &used);
            if table == current || self.compare_and_set(namespace, revision, &table).await? {
                return Ok(table);
            }
        }
        Err(contention_error())
    }

    /// Applies [`AliasTable::separate`] to all namespaces: after a restore, an alias that has
    /// events of its own stops being one.
    pub(crate) async fn separate(&self) -> Result<(), Error> {
        let mut namespaces = BTreeMap::<String, UsedNames>::new();
        for line in self.stored_topics(TopicFilter::default()).await?.topics {
            add_use(namespaces.entry(line.namespace.clone()).or_default(), line);
        }

        for (namespace, used) in namespaces {
            self.separate_in(&namespace, &used).await?;
        }
        Ok(())
    }

    async fn separate_in(&self, namespace: &str, used: &UsedNames) -> Result<(), Error> {
        for _ in 0..MAX_ATTEMPTS {
            let (current, revision) = self.read_lenient(namespace).await?;
            let mut table = current.clone();
            table.separate(used);
            if table == current || self.compare_and_set(namespace, revision, &table).await? {
                return Ok(());
            }
        }
        Err(contention_error())
    }

    /// Lists topics with their aliases. The filter may have any name of a broker.
    pub(super) async fn topics(&self, filter: TopicFilter) -> Result<TopicList, Error> {
        let all = self
            .stored_topics(TopicFilter {
                pubsub: None,
                ..filter.clone()
            })
            .await?;
        let mut namespaces: BTreeSet<String> = all
            .topics
            .iter()
            .map(|line| line.namespace.clone())
            .collect();
        if all.is_partial && filter.pubsub.is_some() {
            let matching = self.stored_topics(filter.clone()).await?;
            namespaces.extend(matching.topics.into_iter().map(|line| line.namespace));
        }

        let mut list = TopicList::default();
        for namespace in namespaces {
            let (table, _) = self.read_lenient(&namespace).await?;
            let pubsub = filter
                .pubsub
                .as_deref()
                .map(|name| table.stored_name(name).to_owned());
            let exact = TopicFilter {
                namespace: Some(namespace),
                pubsub,
                ..filter.clone()
            };

            // A truncated list may miss topics of this component, so query it by its stored name.
            let is_truncated = all.is_partial && exact.pubsub.is_some();
            let narrowed = if is_truncated {
                Some(self.stored_topics(exact.clone()).await?)
            } else {
                None
            };
            let found = narrowed.as_ref().unwrap_or(&all);

            list.is_partial |= found.is_partial;
            for line in found
                .topics
                .iter()
                .filter(|line| exact.matches(&line.namespace, &line.pubsub, &line.topic))
            {
                // Skip groups that a restore has left under a name that is now an alias.
                if table.stored_name(&line.pubsub) == line.pubsub {
                    list.topics.push(TopicLine {
                        aliases: table.aliases(&line.pubsub),
                        ..line.clone()
                    });
                }
            }
        }
        Ok(list)
    }

    async fn stored_topics(&self, filter: TopicFilter) -> Result<TopicList, Error> {
        operators::topics(self.0, filter).boxed().await
    }

    /// Writes the table if its row still has this revision, and returns whether it did.
    async fn compare_and_set(
        &self,
        namespace: &str,
        revision: Option<u64>,
        table: &AliasTable,
    ) -> Result<bool, Error> {
        let value = serde_json::to_vec(table).map_err(|error| Error::Invalid(error.to_string()))?;
        if value.len() > MAX_TABLE_BYTES {
            return Err(Error::Invalid(format!(
                "the namespace {namespace} has too many pub/sub names or protected topics"
            )));
        }

        let ops = vec![
            ActorOp::Expect {
                key: ALIASES_KEY.to_owned(),
                revision,
            },
            ActorOp::Upsert {
                key: ALIASES_KEY.to_owned(),
                value: value.into(),
                expires_at: None,
            },
        ];

        let storage_key = table_key(namespace);
        let result = self
            .0
            .actors
            .write(&storage_key, ops, clock::wall())
            .boxed()
            .await;
        match result {
            Ok(()) => Ok(true),
            Err(error) if error.is_conflict() => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Returns the key under which the table is stored. It uses the empty name, which no component has.
fn table_key(namespace: &str) -> ActorKey {
    ShardKey::for_groups(namespace, "").storage_key()
}

/// Records that the line's component is in use, and also its topic if that has events.
fn add_use(used: &mut UsedNames, line: TopicLine) {
    let has_events =
        line.events + line.delayed > 0 || line.groups.iter().any(|group| group.parked > 0);
    let topics = used.entry(line.pubsub).or_default();
    if has_events {
        topics.insert(line.topic);
    }
}

fn contention_error() -> Error {
    OwnerError::Unknown("other nodes keep changing the pub/sub names".into()).into()
}
