//! The subscriber's side of a node: which subscriptions it has, and how an event reaches its app.
//!
//! ```text
//!   mod        follows the files, the app and its streams, and takes deliveries
//!   table      the subscriptions that the node knows and serves
//!   offer      what the node announces for a subscription
//!   parts      the state that all handlers share
//!   listing    fetches the list of subscriptions from each process of the app
//!   local      `pubsub.in-memory`: a queue for each subscription, instead of the broker
//!   running    the deliveries in flight, so that a slow handler does not get its event twice
//!   handler    one attempt: expiry, route, policies, and what follows from the app's response
//!   isolation  after a crash of the app, the events that were in flight are tried one at a time
//!   calls      the request to an app over HTTP or gRPC, to a stream, or to an actor
//!   streams    matches the responses of a stream with its events
//!   metrics    counts the deliveries
//! ```
//!
//! This side stores nothing. An event for which it has no subscription, or no healthy app, is
//! *given back*: the owner of its shard delivers it again, and counts no attempt. Owners learn
//! where to deliver from the node's *offers*, which describe its subscriptions.

mod calls;
mod handler;
mod isolation;
mod listing;
mod local;
mod metrics;
mod offer;
mod parts;
mod running;
mod streams;
mod table;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use callboard_actors::Actors;
use callboard_app::AppChannel;
use callboard_base::clock;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_config::Config;
use callboard_dapr::pubsub::component::PubsubComponent;
use callboard_dapr::pubsub::envelope::OutgoingEvent;
use callboard_dapr::pubsub::subscription::TopicSubscription;
use callboard_http::server::OpenCounter;
use callboard_proto::dapr::runtime::{
    SubscribeTopicEventsRequestProcessedAlpha1, TopicEventRequest,
};
use callboard_pubsub_core::dead_letter;
use callboard_pubsub_core::shard::directory::{MAX_SUBSCRIPTIONS, SubscriberOffer};
use callboard_pubsub_core::shard::outcome::{DeliveryOutcome, DeliveryRequest};
use callboard_resources::remote::RemoteComponent;
use callboard_resources::{FORWARDED_ACTOR_ADVICE, LiveResources};
use callboard_types::covers;
use callboard_util::Instant;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::alias_resolver::AliasResolver;
use crate::broker::EventReceiver;
use crate::problems::SUBSCRIPTION_REFUSED;
use calls::PendingEvent;
use handler::TopicHandler;
use listing::{ListRequests, ListedEntries};
use local::LocalQueue;
pub use metrics::DeliveryCounts;
use parts::SubscriberParts;
use running::{DeliveryClaim, RunningDeliveries};
use streams::{StreamEnds, TopicStream};
use table::{RejectionCause, ServedSubscription, SubscriptionTable, refusal};

/// The most payload bytes that are parsed and routed without first yielding to other calls.
const MAX_INLINE_BYTES: usize = 16 << 10;
/// The longest wait for subscriptions that are starting.
const START_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest time that the app's list of subscriptions adds to the start of a node.
const FIRST_LIST_TIMEOUT: Duration = Duration::from_millis(500);

/// Why the node refuses a stream, or an event for `pubsub.in-memory`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A subscriber is too slow. Other subscribers may have got the event.
    #[error("the queue of the subscription to topic {0} is full")]
    QueueFull(String),
    /// The node has reached its limit of streams.
    #[error("the node has {MAX_SUBSCRIPTIONS} streaming subscriptions")]
    TooManyStreams,
    /// The node takes no more events.
    #[error("the node is stopping")]
    Stopping,
}

/// The subscriptions that this node announces to the cluster. Those of `pubsub.in-memory` are not
/// among them.
#[derive(Debug, Default)]
pub struct LocalOffers {
    /// A number that rises with each change.
    pub version: u64,
    /// All subscriptions. Their groups must be registered, so that events are kept while the app is
    /// away.
    pub all: Vec<SubscriberOffer>,
    /// The subscriptions that take events at the moment: one for each topic and group.
    pub healthy: Vec<SubscriberOffer>,
}

/// The subscriptions of a node. Clones share them.
#[derive(Clone)]
pub struct Subscriber(Arc<SubscriberInner>);

struct SubscriberInner {
    parts: Arc<SubscriberParts>,
    aliases: Arc<AliasResolver>,
    tasks: Tasks,
    table: Mutex<SubscriptionTable>,
    running: Arc<RunningDeliveries>,
    offers: watch::Sender<Arc<LocalOffers>>,
    /// The last version of the offers that the node has tried to register.
    announced: watch::Sender<u64>,
    /// Whether the component of every subscription is resolved to the name under which the cluster
    /// stores its topics (see `alias_resolver`).
    is_resolved: watch::Sender<bool>,
    /// Whether the first request for the app's subscriptions has ended, or none is made.
    has_queried_app: watch::Sender<bool>,
    /// After this time, publishers of `pubsub.in-memory` do not wait for that request.
    publishers_wait_until: OnceLock<Instant>,
    /// Cancelled to end all streams.
    streams_end: CancellationToken,
    ended_streams: Arc<StreamEnds>,
}

/// A streaming subscription. It ends when this is dropped, and its open events are given back.
pub struct StreamingSubscription {
    subscriber: Subscriber,
    stream: Arc<TopicStream>,
}

impl Subscriber {
    /// Starts a subscriber that follows the files and the app until the tasks stop.
    pub(crate) fn start(
        config: &Config,
        app: AppChannel,
        actors: Actors,
        resources: Arc<LiveResources>,
        aliases: Arc<AliasResolver>,
        tasks: &Tasks,
    ) -> Self {
        let reads_list = app.is_initialized()
            && config
                .app
                .as_ref()
                .is_some_and(|app| app.read_subscriptions);
        let parts = SubscriberParts {
            tasks: tasks.clone(),
            app_id: config.app_id.clone(),
            namespace: config.namespace.clone(),
            problems: tasks.problems().clone(),
            app,
            actors,
            resources,
            counts: DeliveryCounts::new(&config.metrics, &config.namespace),
            in_flight: OpenCounter::new(usize::MAX),
            draining: tasks.stop_token(),
            isolation: Arc::default(),
            list_requests: reads_list.then(ListRequests::default),
            dropped_in_memory: AtomicU64::new(0),
        };

        let subscriber = Self(Arc::new(SubscriberInner {
            parts: Arc::new(parts),
            aliases,
            tasks: tasks.clone(),
            table: Mutex::default(),
            running: Arc::default(),
            offers: watch::Sender::new(Arc::default()),
            announced: watch::Sender::new(0),
            is_resolved: watch::Sender::new(true),
            has_queried_app: watch::Sender::new(!reads_list),
            publishers_wait_until: OnceLock::new(),
            streams_end: tasks.stop_token(),
            ended_streams: Arc::default(),
        }));

        subscriber.refresh();
        tasks.spawn(
            TaskKind::Service,
            "subscriptions",
            subscriber.clone().watch_sources(),
        );
        subscriber
    }

    /// The subscriptions from files, from the app's list and from streams, including those that
    /// cannot be served.
    pub fn subscriptions(&self) -> Vec<Arc<TopicSubscription>> {
        self.0.table.lock().listed.clone()
    }

    /// The resolver of this node's component names, which publishers use too.
    pub fn aliases(&self) -> &Arc<AliasResolver> {
        &self.0.aliases
    }

    /// Dapr's metrics of the deliveries.
    pub fn counts(&self) -> &DeliveryCounts {
        &self.0.parts.counts
    }

    /// How many events of `pubsub.in-memory` are gone although their subscription has not handled
    /// them.
    pub(crate) fn dropped_in_memory(&self) -> u64 {
        self.0.parts.dropped_in_memory.load(Ordering::Relaxed)
    }

    /// Subscribes to the offers that the node must announce to the cluster. The reader calls
    /// `mark_announced` for each version.
    pub fn offers(&self) -> watch::Receiver<Arc<LocalOffers>> {
        self.0.offers.subscribe()
    }

    /// Reports that the groups of this version of the offers are registered, or that the attempt
    /// has failed.
    pub fn mark_announced(&self, version: u64) {
        self.0.announced.send_replace(version);
    }

    /// Waits up to half a second for the app's list. If there are subscriptions, it then waits up
    /// to three seconds until the cluster knows their groups. A list that comes later still counts.
    pub async fn wait_until_started(&self) {
        let _ = tokio::time::timeout(FIRST_LIST_TIMEOUT, self.wait_until_queried()).await;
        let _ = tokio::time::timeout(START_TIMEOUT, self.wait_until_registered()).await;
    }

    async fn wait_until_queried(&self) {
        let _ = self
            .0
            .has_queried_app
            .subscribe()
            .wait_for(|has_queried_app| *has_queried_app)
            .await;
    }

    /// Waits briefly for the app's list of subscriptions. `pubsub.in-memory` has no history, so
    /// events that are published before it would be lost.
    async fn wait_for_list(&self) {
        let has_queried_app = *self.0.has_queried_app.borrow();
        let should_wait = !has_queried_app && self.0.parts.app.watch().borrow().healthy;
        if should_wait {
            let now = clock::monotonic();
            let deadline = *self
                .0
                .publishers_wait_until
                .get_or_init(|| now.saturating_add(START_TIMEOUT));
            let _ = tokio::time::timeout(deadline.saturating_since(now), self.wait_until_queried())
                .await;
        }
    }

    async fn wait_until_registered(&self) {
        let _ = self
            .0
            .is_resolved
            .subscribe()
            .wait_for(|is_resolved| *is_resolved)
            .await;

        let version = self.0.offers.borrow().version;
        let _ = self
            .0
            .announced
            .subscribe()
            .wait_for(|announced| *announced >= version)
            .await;
    }

    /// Gives events of `pubsub.in-memory` to each subscription of this node that covers the topic.
    ///
    /// # Errors
    ///
    /// [`Error::QueueFull`] if a queue has been full for ten seconds.
    pub async fn publish(
        &self,
        component: &PubsubComponent,
        topic: &str,
        mut events: Vec<OutgoingEvent>,
    ) -> Result<(), Error> {
        // Remove dead-letter metadata, so that a publisher cannot forge it.
        for event in &mut events {
            dead_letter::label(&mut event.metadata, None);
        }
        self.enqueue(component, topic, events).await
    }

    async fn enqueue(
        &self,
        component: &PubsubComponent,
        topic: &str,
        events: Vec<OutgoingEvent>,
    ) -> Result<(), Error> {
        self.wait_for_list().await;

        let shard = self.0.parts.topic_key(component, topic).shard(0);
        for (served, queue) in self.queues_for(component, topic) {
            for event in &events {
                let (shard, event) = (shard.clone(), event.clone());
                // In-memory events have no log, so the position only tells them apart.
                let pending = PendingEvent {
                    shard,
                    position: rand::random(),
                    revision: 0,
                    marks_name: None,
                    attempt: 1,
                    is_isolated: false,
                    event,
                };
                // Publishers do not wait for an app that is away.
                let is_queued = queue.push(pending, served.is_healthy).await;
                if !is_queued {
                    if served.is_healthy {
                        return Err(Error::QueueFull(served.handler.subscription.topic.clone()));
                    }
                    served.handler.count_dropped(1);
                }
            }
        }
        Ok(())
    }

    /// Returns the in-memory subscriptions that cover the topic, with their queues.
    fn queues_for(
        &self,
        component: &PubsubComponent,
        topic: &str,
    ) -> Vec<(ServedSubscription, LocalQueue)> {
        // The publisher may have found a component that the table does not have yet.
        let is_current = self.0.table.lock().resources.as_ptr()
            == Arc::as_ptr(&self.0.parts.resources.current());
        if !is_current {
            self.refresh();
        }

        // As in Dapr, an app whose health checks fail has no subscriptions. One that restarts still
        // has them.
        let checks_fail = {
            let views = self.0.parts.app.watch();
            let view = views.borrow();
            view.port_open && !view.healthy
        };
        let wants_event = |served: &&ServedSubscription| {
            let subscription = &served.handler.subscription;
            served.queue.is_some()
                && subscription.pubsub == component.name
                && covers(&subscription.topic, topic)
                && (served.is_healthy || !checks_fail)
        };

        let table = self.0.table.lock();
        table
            .served
            .iter()
            .filter(wants_event)
            .filter_map(|served| Some((served.clone(), served.queue.clone()?)))
            .collect()
    }

    /// Begins a streaming subscription, and returns the events for it. It waits up to three seconds
    /// until the cluster knows its group.
    ///
    /// # Errors
    ///
    /// [`Error::Stopping`] or [`Error::TooManyStreams`].
    pub async fn open_stream(
        &self,
        subscription: TopicSubscription,
    ) -> Result<(StreamingSubscription, mpsc::Receiver<TopicEventRequest>), Error> {
        if self.0.parts.draining.is_cancelled() {
            return Err(Error::Stopping);
        }

        let (stream, events) = TopicStream::new(
            self.0.streams_end.child_token(),
            self.0.ended_streams.clone(),
        );
        {
            let mut table = self.0.table.lock();
            if table.streams.len() >= MAX_SUBSCRIPTIONS {
                return Err(Error::TooManyStreams);
            }
            table.streams.push((Arc::new(subscription), stream.clone()));
        }

        let opened = StreamingSubscription {
            subscriber: self.clone(),
            stream,
        };
        self.refresh();
        let _ = tokio::time::timeout(START_TIMEOUT, self.wait_until_registered()).await;
        Ok((opened, events))
    }

    /// Takes no more events, because the node stops. Events that wait for the app are given back.
    pub fn drain(&self) {
        if self.0.parts.draining.is_cancelled() {
            return;
        }

        self.0.parts.draining.cancel();
        self.refresh();
        if !self.0.table.lock().served.is_empty() {
            tracing::info!("the subscriptions take no more events");
        }
    }

    /// Waits up to `limit` for the responses to the events in flight, and ends all streams. Call it
    /// after [`drain`](Self::drain).
    pub async fn finish(&self, limit: Duration) {
        let _ = tokio::time::timeout(limit, self.0.parts.in_flight.wait_for_zero()).await;
        self.0.streams_end.cancel();
    }

    /// Rebuilds the table whenever the files, the aliases or the app change.
    async fn watch_sources(self) {
        let parts = &self.0.parts;
        let mut files = parts.resources.changes();
        let mut views = parts.app.watch();
        let mut aliases = self.0.aliases.changes();

        let changes = async {
            loop {
                self.refresh();
                tokio::select! {
                    biased;
                    _ = files.changed() => {}
                    _ = aliases.changed() => {}
                    _ = views.changed() => {}
                }
            }
        };

        let lists = async {
            match &parts.list_requests {
                Some(requests) => {
                    listing::follow(&parts.app, &parts.tasks, requests, |list| {
                        self.apply_list(list)
                    })
                    .await
                }
                None => std::future::pending().await,
            }
        };

        tokio::select! {
            biased;
            () = self.0.tasks.stopping() => {}
            () = changes => {}
            () = lists => {}
        }
    }

    /// Replaces the programmatic subscriptions by the app's list. With `None`, the previous ones
    /// stay.
    fn apply_list(&self, list: Option<ListedEntries>) {
        let mut table = self.0.table.lock();
        if let Some(list) = list {
            table.programmatic.clear();
            table.invalid.clear();
            for entry in list {
                match entry {
                    Ok(subscription) => table.programmatic.push(Arc::new(subscription)),
                    Err(refused) => {
                        tracing::error!("{refused}");
                        if table.invalid.len() < MAX_SUBSCRIPTIONS {
                            let advice = "read its mistake in the log of that node, correct it, \
                                 and restart the app";
                            table
                                .invalid
                                .push(refusal(&refused.pubsub, &refused.topic, advice));
                        }
                    }
                }
            }
        }

        let has_queried_app = true;
        self.rebuild(&mut table, has_queried_app);
        self.0.has_queried_app.send_replace(true);
    }

    fn refresh(&self) {
        let mut table = self.0.table.lock();
        let has_queried_app = *self.0.has_queried_app.borrow();
        self.rebuild(&mut table, has_queried_app);
    }

    /// Makes the table agree with the files, the app's list and the streams. A subscription that
    /// has not changed keeps its handler. Until the app has been queried, subscriptions from files
    /// get no events: the app's list may replace them.
    fn rebuild(&self, table: &mut SubscriptionTable, has_queried_app: bool) {
        let parts = &self.0.parts;
        let resources = parts.resources.current();
        table.resources = Arc::downgrade(&resources);
        let takes_events = !parts.draining.is_cancelled();
        let is_app_healthy = has_queried_app && parts.app.watch().borrow().healthy;

        let mut refused = table.invalid.clone();
        let all = table.collect_subscriptions(&resources, &mut refused);
        table.listed = all
            .iter()
            .map(|(subscription, _)| subscription.clone())
            .collect();

        let mut previous = std::mem::take(&mut table.served);
        let already_logged = std::mem::take(&mut table.rejected);
        let mut is_resolved = true;
        for (subscription, stream) in all {
            // daprd subscribes for a forwarded Component, and delivers its events itself.
            if resources.forwarded.contains_key(&subscription.pubsub) {
                if subscription.actor.is_some() {
                    refused.push(refusal(
                        &subscription.pubsub,
                        &subscription.topic,
                        FORWARDED_ACTOR_ADVICE,
                    ));
                }
                continue;
            }

            let has_target = stream.is_some()
                || parts.app.is_initialized()
                || subscription.actor.is_some() && parts.app.may_host();
            // A Component that waits for the user's choice is listed as a problem of its own.
            let is_used = |remote: &RemoteComponent| remote.name == subscription.pubsub;
            if !has_target || parts.resources.check_chosen(is_used).is_err() {
                continue;
            }

            let found = resources
                .pubsubs
                .iter()
                .find(|component| component.name == subscription.pubsub);
            let Some(component) = found else {
                let cause = RejectionCause::UnknownComponent(&resources);
                refused.push(table.reject(subscription, cause, &already_logged));
                continue;
            };
            let Some(component) = &self.0.aliases.last_known(component) else {
                is_resolved = false;
                continue;
            };

            if !component.may_subscribe(&subscription.topic) {
                let cause = RejectionCause::OutOfScope;
                refused.push(table.reject(subscription, cause, &already_logged));
                continue;
            }

            let terms = match subscription.terms(component) {
                Ok(terms) => terms,
                Err(reason) => {
                    refused.push(refusal(
                        &subscription.pubsub,
                        &subscription.topic,
                        &format!("correct it: {reason}"),
                    ));
                    continue;
                }
            };

            let subscription = subscription.with_component_defaults(component);
            let is_healthy = takes_events && (stream.is_some() || is_app_healthy);
            let unchanged = previous
                .iter()
                .position(|entry| entry.handler.is_for(&subscription, component, &stream));
            let served = match unchanged {
                Some(index) => previous.remove(index),
                None => self.serve(TopicHandler::new(
                    parts.clone(),
                    subscription,
                    component.clone(),
                    terms,
                    stream,
                )),
            };
            table.served.push(ServedSubscription {
                is_healthy,
                ..served
            });
        }

        for ended in previous {
            ended.handler.closed.cancel();
        }
        parts.problems.set(SUBSCRIPTION_REFUSED, refused);
        self.update_offers(&table.served);
        self.0.is_resolved.send_replace(is_resolved);
    }

    /// Starts serving a new subscription. One of `pubsub.in-memory` gets a queue and a task.
    fn serve(&self, handler: TopicHandler) -> ServedSubscription {
        let handler = Arc::new(handler);
        let (pubsub, topic) = (&handler.subscription.pubsub, &handler.subscription.topic);
        tracing::info!("app is subscribed to topic {topic} through pubsub {pubsub}");
        if let Some(dead_letter_topic) = &handler.subscription.dead_letter_topic
            && (dead_letter_topic == topic || !handler.component.may_publish(dead_letter_topic))
        {
            tracing::error!(
                "the deadLetterTopic {dead_letter_topic} of topic {topic} is not used: it is that topic, or \
                 the scopes forbid it"
            );
        }

        let queue = handler.component.is_local.then(|| {
            let (queue, waiting) = LocalQueue::new();
            self.0.tasks.spawn(
                TaskKind::Work,
                "in-memory",
                self.clone().run_local(handler.clone(), waiting),
            );
            queue
        });
        ServedSubscription {
            handler,
            queue,
            is_healthy: false,
        }
    }

    /// Delivers the queue of an in-memory subscription until it ends, and then passes the remaining
    /// events to its successor.
    async fn run_local(self, handler: Arc<TopicHandler>, mut waiting: local::QueuedEvents) {
        let run = async {
            while let Some(dead_letters) = waiting.deliver_next(&handler).await {
                let topic = handler.subscription.dead_letter_topic.as_deref();
                let count = dead_letters.len();
                if count > 0
                    && let Some(topic) = topic
                    && let Err(error) = self.enqueue(&handler.component, topic, dead_letters).await
                {
                    tracing::warn!(%error, "dead letters are lost");
                    handler.count_dropped(count);
                }
            }
            waiting
                .hand_over(&handler, self.successor_queue(&handler))
                .await;
        };

        tokio::select! {
            biased;
            () = self.0.tasks.stopping() => {}
            () = run => {}
        }
    }

    /// Returns the queue of the subscription that has replaced `ended`.
    fn successor_queue(&self, ended: &TopicHandler) -> Option<LocalQueue> {
        let table = self.0.table.lock();
        let next = table
            .served
            .iter()
            .find(|entry| !entry.handler.closed.is_cancelled() && entry.handler.replaces(ended))?;
        next.queue.clone()
    }

    /// Publishes the node's offers. Healthy subscriptions of the same topic and group share one.
    fn update_offers(&self, served: &[ServedSubscription]) {
        let mut all = Vec::new();
        let mut healthy = Vec::<SubscriberOffer>::new();
        for entry in served.iter().filter(|entry| entry.queue.is_none()) {
            let offer = &entry.handler.offer;
            all.push(offer.clone());
            if entry.is_healthy {
                match healthy.iter().position(|first| is_same_group(first, offer)) {
                    Some(index) if can_share_requests(&healthy[index], offer) => {
                        healthy[index].window += offer.window;
                        healthy[index].add_bindings(offer);
                    }
                    Some(_) => {}
                    None => healthy.push(offer.clone()),
                }
            }
        }

        self.0.offers.send_if_modified(|offers| {
            let changed = offers.all != all || offers.healthy != healthy;
            if changed {
                *offers = Arc::new(LocalOffers {
                    version: offers.version + 1,
                    all,
                    healthy,
                });
            }
            changed
        });
    }

    /// Chooses the handler with the most free slots, among those of the offer that the owner has
    /// used.
    fn choose_handler(&self, request: &DeliveryRequest) -> Option<Arc<TopicHandler>> {
        let table = self.0.table.lock();
        let topic = &request.shard.topic;
        let offers = self.0.offers.borrow().clone();
        let covering = offers.healthy.iter().filter(|offer| {
            (offer.namespace.as_str(), offer.pubsub.as_str()) == (&*topic.namespace, &*topic.pubsub)
                && offer.group == request.group
                && offer.covers(&topic.name)
        });
        // An offer for the exact topic wins over a wildcard.
        let offer = covering.max_by_key(|offer| *offer.topic == *topic.name)?;
        // The owner has ordered the events by an outdated rule for actor ids, so those of one actor
        // could overtake each other. Give them back.
        if offer.actor_id != request.actor_id {
            return None;
        }

        let handlers = table
            .served
            .iter()
            .filter(|entry| entry.is_healthy && entry.queue.is_none())
            .map(|entry| &entry.handler);
        let sharing = handlers.filter(|handler| can_share_requests(offer, &handler.offer));
        let sharing = sharing.filter(|handler| self.0.aliases.is_current(&handler.component));
        sharing.max_by_key(|handler| handler.free_slots()).cloned()
    }

    /// Delivers the events that are not in flight already, and waits for the outcomes of all.
    async fn deliver(self, request: DeliveryRequest) -> Vec<DeliveryOutcome> {
        let handler = self.choose_handler(&request);

        let mut claims = Vec::new();
        let mut events = Vec::new();
        let mut awaited = Vec::new();
        for delivered in request.events {
            let (claim, outcome) =
                self.0
                    .running
                    .claim(&request.shard, &request.group, delivered.position);
            awaited.push(outcome);
            if let Some(claim) = claim {
                claims.push(claim);
                let shard = request.shard.clone();
                events.push(PendingEvent {
                    shard,
                    position: delivered.position,
                    revision: delivered.revision,
                    marks_name: request.marks.clone(),
                    attempt: delivered.attempt,
                    is_isolated: request.is_isolated,
                    event: delivered.event,
                });
            }
        }
        self.run_claimed(handler, claims, events).await;

        let mut outcomes = Vec::with_capacity(awaited.len());
        for outcome in awaited {
            outcomes.push(outcome.wait().await);
        }
        outcomes
    }

    /// Waits for a slot, and makes one attempt for the claimed events.
    ///
    /// An event that still waits for its slot is cancelled with the owner's request. One that is in
    /// flight outlives it.
    async fn run_claimed(
        &self,
        handler: Option<Arc<TopicHandler>>,
        claims: Vec<DeliveryClaim>,
        events: Vec<PendingEvent>,
    ) {
        let Some(handler) = handler else {
            return;
        };
        if events.is_empty() {
            return;
        }
        let Some(slot) = handler.acquire_slot().await else {
            return;
        };

        // The first poll runs on the task of the peer link. Yield before parsing large events, so
        // that they do not hold up the link's other calls.
        let bytes: usize = events
            .iter()
            .map(|pending| pending.event.payload.len())
            .sum();
        if bytes > MAX_INLINE_BYTES {
            tokio::task::yield_now().await;
        }

        let work = async move {
            let outcomes = handler.attempt(&events).await;
            for (claim, outcome) in claims.into_iter().zip(outcomes) {
                claim.end(outcome);
            }
            drop(slot);
        };
        self.0
            .tasks
            .run_to_completion("delivery", Box::pin(work))
            .until_stop()
            .await;
    }

    /// Returns the receiver for the broker's deliveries. It works while a clone of this subscriber
    /// exists.
    pub(crate) fn receiver(&self) -> Weak<dyn EventReceiver> {
        Arc::<SubscriberInner>::downgrade(&self.0)
    }
}

impl EventReceiver for SubscriberInner {
    fn receive(
        self: Arc<Self>,
        request: DeliveryRequest,
    ) -> BoxFuture<'static, Vec<DeliveryOutcome>> {
        Box::pin(Subscriber(self).deliver(request))
    }
}

impl StreamingSubscription {
    /// Takes the app's response to an event. It is ignored if that event is not in flight.
    pub fn handle_response(&self, response: &SubscribeTopicEventsRequestProcessedAlpha1) {
        self.stream.complete(
            &response.id,
            calls::verdict_for_status(response.status.as_ref().map_or(0, |status| status.status)),
        );
    }

    /// Resolves when the node ends the stream.
    pub async fn ended(&self) {
        self.stream.ended.cancelled().await;
    }
}

impl Drop for StreamingSubscription {
    fn drop(&mut self) {
        self.subscriber
            .0
            .table
            .lock()
            .streams
            .retain(|(_, stream)| !Arc::ptr_eq(stream, &self.stream));
        self.subscriber.refresh();
        self.stream.ended.cancel();
    }
}

fn is_same_group(first: &SubscriberOffer, other: &SubscriberOffer) -> bool {
    (&first.pubsub, &first.topic, &first.group) == (&other.pubsub, &other.topic, &other.group)
}

/// Whether a subscription can take the requests that owners make for the `first` one of its topic
/// and group.
fn can_share_requests(first: &SubscriberOffer, other: &SubscriberOffer) -> bool {
    is_same_group(first, other) && first.has_same_ordering(other)
}
