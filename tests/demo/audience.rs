//! The background load of the demo: callers that feed their cats (actors that store a list of
//! meals) all the time, and record every response.
//!
//! Each caller has one cat and gives every call a new meal number. A caller never repeats a failed
//! call, because the call may have taken effect; it continues with the next meal at the next node.
//! So in the end every acknowledged meal must be stored, and a meal can be stored twice only if the
//! cluster ran one call twice.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use callboard_tests::http::{Session, request};
use callboard_tests::wait::eventually;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

pub const CATS: usize = 24;
/// The delay between a response and the next call.
const CALL_INTERVAL: Duration = Duration::from_millis(50);
/// A caller counts as delayed when it waits longer than this.
const DELAY_THRESHOLD: Duration = Duration::from_millis(250);
/// The maximum time to wait until every cat has responded.
const SERVED_TIMEOUT: Duration = Duration::from_secs(30);

/// The timing of one successful call.
struct MealResponse {
    cat: usize,
    /// When the caller made its first attempt after its previous successful call.
    first_attempt_at: Instant,
    sent_at: Instant,
    received_at: Instant,
}

#[derive(Default)]
struct MealLog {
    responses: Vec<MealResponse>,
    failures: Vec<Instant>,
    /// The acknowledged meals of each cat.
    meals: [BTreeSet<u64>; CATS],
}

/// What the callers saw since a given instant.
pub struct CallSummary {
    pub succeeded: usize,
    pub failed: usize,
    /// The number of callers that waited longer than [`DELAY_THRESHOLD`].
    pub delayed: usize,
    pub max_wait: Duration,
    pub duration: Duration,
}

/// The stored meals, compared with those that were acknowledged before.
#[derive(Default)]
pub struct MealCheck {
    pub acknowledged: usize,
    pub lost: usize,
    pub duplicated: usize,
}

/// The background callers, one for each cat.
pub struct Audience {
    is_stopping: Arc<AtomicBool>,
    log: Arc<Mutex<MealLog>>,
    callers: Vec<JoinHandle<()>>,
}

impl MealResponse {
    /// Returns how long the caller waited, including failed attempts but no time before `start`.
    fn wait_time(&self, start: Instant) -> Duration {
        self.received_at - self.first_attempt_at.max(start)
    }
}

impl Audience {
    pub fn start(endpoints: &[SocketAddr]) -> Self {
        let is_stopping = Arc::new(AtomicBool::new(false));
        let log = Arc::new(Mutex::new(MealLog::default()));
        let callers = (0..CATS).map(|cat| {
            tokio::spawn(run_caller(
                cat,
                endpoints.to_vec(),
                is_stopping.clone(),
                log.clone(),
            ))
        });
        Self {
            callers: callers.collect(),
            is_stopping,
            log,
        }
    }

    /// Waits until every cat has been fed by a call that was sent after `since`.
    pub async fn wait_all_served(&self, since: Instant) {
        eventually(SERVED_TIMEOUT, "every cat is served", async || {
            let log = self.log.lock();
            let fresh = log
                .responses
                .iter()
                .rev()
                .take_while(|response| response.received_at > since);
            let cats: BTreeSet<_> = fresh
                .filter(|response| response.sent_at > since)
                .map(|response| response.cat)
                .collect();
            (cats.len() == CATS).then_some(())
        })
        .await;
    }

    pub fn summary_since(&self, start: Instant) -> CallSummary {
        let log = self.log.lock();
        let responses: Vec<_> = log
            .responses
            .iter()
            .filter(|response| response.received_at > start)
            .collect();
        let delayed = responses
            .iter()
            .filter(|response| response.wait_time(start) > DELAY_THRESHOLD)
            .map(|response| response.cat);

        CallSummary {
            succeeded: responses.len(),
            failed: log
                .failures
                .iter()
                .filter(|failed_at| **failed_at > start)
                .count(),
            delayed: delayed.collect::<BTreeSet<_>>().len(),
            max_wait: responses
                .iter()
                .map(|response| response.wait_time(start))
                .max()
                .unwrap_or_default(),
            duration: start.elapsed(),
        }
    }

    /// Compares the stored meals with the acknowledged ones, while the calls continue.
    pub async fn check(&self, endpoint: SocketAddr) -> anyhow::Result<MealCheck> {
        let acknowledged = self.log.lock().meals.clone();
        let mut verdict = MealCheck::default();
        for (cat, acknowledged) in acknowledged.iter().enumerate() {
            let response = request(
                endpoint,
                "GET",
                &format!("/v1.0/actors/cat/cat-{cat}/state/meals"),
            )
            .send()
            .await;
            let stored: Vec<u64> = serde_json::from_value(response.expect(200).json())?;
            let distinct: BTreeSet<_> = stored.iter().copied().collect();

            verdict.acknowledged += acknowledged.len();
            verdict.lost += acknowledged.difference(&distinct).count();
            verdict.duplicated += stored.len() - distinct.len();
        }
        Ok(verdict)
    }

    /// Stops the callers, and waits until each has finished its last call.
    pub async fn stop(&mut self) -> anyhow::Result<()> {
        self.is_stopping.store(true, Ordering::Relaxed);
        for caller in self.callers.drain(..) {
            caller.await?;
        }
        Ok(())
    }
}

/// Feeds one cat until `is_stopping` is set, switching to the next endpoint after each failure.
async fn run_caller(
    cat: usize,
    endpoints: Vec<SocketAddr>,
    is_stopping: Arc<AtomicBool>,
    log: Arc<Mutex<MealLog>>,
) {
    let path = format!("/v1.0/actors/cat/cat-{cat}/method/feed");
    let mut endpoint_index = cat % endpoints.len();
    let session = Session::default();
    let mut first_attempt_at = None;

    for meal in 1_u64.. {
        if is_stopping.load(Ordering::Relaxed) {
            return;
        }

        let sent_at = Instant::now();
        let waiting_since = *first_attempt_at.get_or_insert(sent_at);
        let response = session
            .send(request(endpoints[endpoint_index], "POST", &path).json(&meal))
            .await;
        if response.is_ok_and(|response| response.status == 200) {
            let mut log = log.lock();
            log.meals[cat].insert(meal);
            log.responses.push(MealResponse {
                cat,
                first_attempt_at: waiting_since,
                sent_at,
                received_at: Instant::now(),
            });
            first_attempt_at = None;
        } else {
            log.lock().failures.push(Instant::now());
            endpoint_index = (endpoint_index + 1) % endpoints.len();
        }

        tokio::time::sleep(CALL_INTERVAL).await;
    }
}
