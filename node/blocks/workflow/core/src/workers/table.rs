//! The items (workflow turns and activities) that are in flight at the workers of one node.
//!
//! Some SDKs return no completion token. Their responses name only a [`ResponseKey`]. That of an
//! activity is masked, and the connection never has two different turns with one key. An item given
//! up, after a timeout or with its stream, may still get a response. It therefore stays here for a
//! while as *abandoned*, and absorbs that late response.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use callboard_util::Instant;
use serde::{Deserialize, Serialize};

use super::identity::{ResponseKey, WorkDemand, WorkId, WorkKind, WorkerTraits};
use super::isolation::SuspectGate;
use super::window::ActivityWindow;

/// A turn without a response is given out again after this time. An activity may take days.
pub const TURN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an abandoned item waits for its late response. It outlasts the timeout of the next
/// attempt, which renews it.
const LATE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(65);
/// How long a turn whose stream has ended waits for its late response. A replay is quick, and its
/// instance waits meanwhile.
pub const LATE_REPLAY_TIMEOUT: Duration = Duration::from_secs(2);
/// With more keys, or more items of one key, abandoned items are not kept.
const MAX_KEYS: usize = 65_536;
const MAX_ITEMS_PER_KEY: usize = 16;

/// The streams of a node, and their items. `T` is what the node keeps with an open item.
#[derive(Debug)]
pub struct WorkTable<T> {
    streams: BTreeMap<u64, StreamLoad>,
    /// The items of each key, oldest first. No list is empty.
    items: BTreeMap<ResponseKey, Vec<DispatchedItem<T>>>,
}

#[derive(Debug)]
struct StreamLoad {
    traits: WorkerTraits,
    /// The number of items in flight, indexed by [`WorkKind`].
    in_flight: [usize; 2],
    total_activities: u64,
    window: ActivityWindow,
    isolation: SuspectGate,
}

#[derive(Debug)]
struct DispatchedItem<T> {
    id: WorkId,
    token: String,
    stream: u64,
    /// The number of an activity among those of its stream.
    sequence: u64,
    client: Option<SocketAddr>,
    /// When an open item is abandoned, or an abandoned one is forgotten.
    deadline: Instant,
    /// The node's data for the item, or `None` once it is abandoned.
    open: Option<T>,
}

/// The item that a response belongs to.
#[derive(Debug, PartialEq, Eq)]
pub enum ResponseMatch<T> {
    /// An open item of this stream. It keeps its slot until [`WorkTable::release`].
    Open(WorkId, u64, T),
    /// A dispatch that has been given up. The result of an activity is still of use.
    Late(WorkId),
    /// Nothing that the response names beyond doubt.
    Ignored,
}

/// What [`WorkTable::find`] says about an item.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundItem {
    /// The work.
    pub id: WorkId,
    /// The completion token of its dispatch.
    pub token: String,
    /// Whether the node still waits for its response.
    pub is_open: bool,
}

impl StreamLoad {
    fn has_capacity(&self, demand: &WorkDemand, now: Instant) -> bool {
        let kind = demand.id.key.kind();
        let admits_activity = || {
            let latest_begin = self.window.latest_begin();
            !self.window.is_full() && self.isolation.admits(demand.losses, latest_begin, now)
        };

        self.in_flight[kind as usize] < self.traits.capacity(kind)
            && (kind == WorkKind::Turn || admits_activity())
    }
}

impl<T> Default for WorkTable<T> {
    fn default() -> Self {
        Self {
            streams: BTreeMap::new(),
            items: BTreeMap::new(),
        }
    }
}

impl<T> WorkTable<T> {
    /// Adds a stream.
    pub fn open(&mut self, stream: u64, traits: WorkerTraits) {
        debug_assert!(
            !self.streams.contains_key(&stream),
            "a stream is opened once"
        );

        self.streams.insert(
            stream,
            StreamLoad {
                traits,
                in_flight: [0; 2],
                total_activities: 0,
                window: ActivityWindow::new(traits.window),
                isolation: SuspectGate::default(),
            },
        );
    }

    /// Removes a stream, and returns its open items.
    pub fn close(&mut self, stream: u64, now: Instant) -> Vec<T> {
        self.streams.remove(&stream);
        self.abandon(now, |item| {
            (item.stream == stream).then_some(match item.id.key.kind() {
                WorkKind::Turn => LATE_REPLAY_TIMEOUT,
                WorkKind::Activity => LATE_RESPONSE_TIMEOUT,
            })
        })
    }

    /// Returns the turns whose time is over, forgets old abandoned items, and grows the windows of
    /// workers that finish nothing. Call it once per second.
    pub fn expire(&mut self, now: Instant) -> Vec<T> {
        for load in self.streams.values_mut() {
            load.window.grow_if_silent(now);
        }

        self.abandon(now, |item| {
            (item.deadline <= now).then_some(LATE_RESPONSE_TIMEOUT)
        })
    }

    /// Chooses the least loaded of the `candidates` that can take the item now.
    pub fn choose(
        &self,
        demand: &WorkDemand,
        candidates: impl Iterator<Item = u64>,
        now: Instant,
    ) -> Option<u64> {
        let id = &demand.id;
        let kind = id.key.kind();
        // Different items with the same key, whose responses only a token can tell apart.
        let rivals = || {
            self.items
                .get(&id.key)
                .into_iter()
                .flatten()
                .filter(|item| item.id != *id)
        };

        candidates
            .filter(|stream| demand.allows(*stream))
            .filter_map(|stream| Some((stream, self.streams.get(&stream)?)))
            .filter(|(_, load)| load.has_capacity(demand, now))
            .filter(|(_, load)| {
                load.traits.returns_tokens || rivals().all(|item| item.client != load.traits.client)
            })
            .min_by_key(|(_, load)| (load.in_flight[kind as usize], load.total_activities))
            .map(|(stream, _)| stream)
    }

    /// Records that an item waits for capacity. If it must run alone, one stream is kept free for
    /// it.
    pub fn reserve(&mut self, demand: &WorkDemand, now: Instant) {
        let mut streams = self.streams.iter_mut();
        if let Some((_, load)) = streams.find(|(stream, _)| demand.allows(**stream)) {
            load.isolation.reserve(demand.losses, now);
        }
    }

    /// The key by which the worker of a stream knows an item.
    pub fn key_for(&self, stream: u64, id: &WorkId) -> ResponseKey {
        let load = self.streams.get(&stream);
        load.map_or_else(|| id.key.clone(), |load| load.traits.key_for(id))
    }

    /// Records that a stream from [`choose`](Self::choose) has got the item.
    pub fn hand_out(
        &mut self,
        stream: u64,
        demand: WorkDemand,
        token: String,
        data: T,
        now: Instant,
    ) {
        let WorkDemand {
            id, name, losses, ..
        } = demand;
        let Some(load) = self.streams.get_mut(&stream) else {
            return;
        };

        let kind = id.key.kind();
        debug_assert!(
            load.in_flight[kind as usize] < load.traits.capacity(kind),
            "a stream gets an item only if it has a free slot"
        );
        load.in_flight[kind as usize] += 1;
        if kind == WorkKind::Activity {
            load.total_activities += 1;
            load.window.begin(load.total_activities, &name, now);
            load.isolation.begin(load.total_activities, losses, now);
        }

        let deadline = if kind == WorkKind::Turn {
            now.saturating_add(TURN_TIMEOUT)
        } else {
            Instant::MAX
        };
        let items = self.items.entry(load.traits.key_for(&id)).or_default();
        items.push(DispatchedItem {
            id,
            token,
            stream,
            sequence: load.total_activities,
            client: load.traits.client,
            deadline,
            open: Some(data),
        });
    }

    /// Returns the item to which a response without a token would belong if it came over a
    /// connection that has no stream here.
    pub fn find(&self, key: &ResponseKey) -> Option<FoundItem> {
        let items = self.items.get(key)?;
        let item = &items[position_without_token(items, None)?];
        Some(FoundItem {
            id: item.id.clone(),
            token: item.token.clone(),
            is_open: item.open.is_some(),
        })
    }

    /// Takes the item of a response that has come from `client`, or from another node.
    pub fn match_response(
        &mut self,
        key: ResponseKey,
        token: &str,
        client: Option<SocketAddr>,
        now: Instant,
    ) -> ResponseMatch<T> {
        let mut items = self.items.remove(&key).unwrap_or_default();
        let position = match token {
            "" => position_without_token(&items, client),
            token => items.iter().position(|item| item.token == token),
        };
        let item = position.map(|position| items.remove(position));

        if let Some(item) = &item
            && let Some(load) = self.streams.get_mut(&item.stream)
        {
            // Another node may have added the token of a response that it has forwarded.
            load.traits.returns_tokens |= !token.is_empty() && client.is_some();
            if key.kind() == WorkKind::Activity {
                load.window.finish(item.sequence, now);
                load.isolation.finish(item.sequence, now);
            }
        }

        // Without a token, a response for work that is open again belongs to that dispatch.
        let late = |id: WorkId| {
            let is_open_again = items
                .iter()
                .any(|item| item.id == id && item.open.is_some());
            if is_open_again && token.is_empty() {
                ResponseMatch::Ignored
            } else {
                ResponseMatch::Late(id)
            }
        };
        let found = match item {
            Some(DispatchedItem {
                id,
                stream,
                open: Some(data),
                ..
            }) => ResponseMatch::Open(id, stream, data),
            Some(DispatchedItem { id, open: None, .. }) => late(id),
            None => WorkId::from_token(key.clone(), token).map_or(ResponseMatch::Ignored, late),
        };

        if !items.is_empty() {
            self.items.insert(key, items);
        }
        found
    }

    /// The instance for which `client` runs this task, if there is exactly one.
    pub fn only_instance(&self, task: i32, client: Option<SocketAddr>) -> Option<String> {
        let first = ResponseKey {
            task: Some(task),
            instance: String::new(),
        };
        let task_items = self
            .items
            .range(first..)
            .take_while(|(key, _)| key.task == Some(task));

        let mut found =
            task_items.filter(|(_, items)| items.iter().any(|item| item.client == client));
        let (key, _) = found.next()?;
        let is_unique = found.next().is_none();
        is_unique.then(|| key.instance.clone())
    }

    /// The streams on the connection of `client`.
    pub fn streams_for(&self, client: Option<SocketAddr>) -> Vec<u64> {
        self.streams
            .iter()
            .filter(|(_, load)| load.traits.client == client)
            .map(|(stream, _)| *stream)
            .collect()
    }

    /// Frees the slot of an item that has got its response.
    pub fn release(&mut self, stream: u64, kind: WorkKind) {
        if let Some(load) = self.streams.get_mut(&stream) {
            debug_assert!(load.in_flight[kind as usize] > 0, "a slot is released once");
            load.in_flight[kind as usize] -= 1;
        }
    }

    /// Whether there is no stream and no item, not even an abandoned one.
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty() && self.items.is_empty()
    }

    /// Whether all slots are free.
    pub fn is_idle(&self) -> bool {
        self.streams.values().all(|load| load.in_flight == [0; 2])
    }

    /// Abandons each open item for which `wait` says how long its response may still come.
    fn abandon(
        &mut self,
        now: Instant,
        wait: impl Fn(&DispatchedItem<T>) -> Option<Duration>,
    ) -> Vec<T> {
        let is_full = self.items.len() > MAX_KEYS;
        let mut abandoned = Vec::new();

        self.items.retain(|key, items| {
            debug_assert!(!items.is_empty(), "a key without items is removed");
            let mut renewed_deadline = Instant::ZERO;
            for item in items.iter_mut().filter(|item| item.open.is_some()) {
                let Some(wait) = wait(item) else { continue };
                item.deadline = now.saturating_add(wait);
                renewed_deadline = item.deadline;
                if let Some(data) = item.open.take() {
                    abandoned.push((item.stream, key.kind(), data));
                }
            }
            for item in items.iter_mut().filter(|item| item.open.is_none()) {
                item.deadline = item.deadline.max(renewed_deadline);
            }

            let has_capacity = !is_full && items.len() <= MAX_ITEMS_PER_KEY;
            items.retain(|item| item.open.is_some() || (has_capacity && item.deadline > now));
            !items.is_empty()
        });

        for (stream, kind, _) in &abandoned {
            self.release(*stream, *kind);
        }
        abandoned.into_iter().map(|(_, _, data)| data).collect()
    }
}

/// Finds the item for a response without a token: that of the response's connection, or the oldest
/// one if the worker responds over a different connection.
fn position_without_token<T>(
    items: &[DispatchedItem<T>],
    client: Option<SocketAddr>,
) -> Option<usize> {
    let is_known = items.iter().any(|item| item.client == client);
    let is_candidate = |item: &DispatchedItem<T>| !is_known || item.client == client;
    let oldest = items.iter().position(is_candidate)?;
    let open = items
        .iter()
        .position(|item| is_candidate(item) && item.id == items[oldest].id && item.open.is_some());
    open.or(Some(oldest))
}
