//! Callers that feed their cats during the whole story and record every answer.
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
/// Between an answer and the next call.
const PAUSE: Duration = Duration::from_millis(50);
/// A caller counts as delayed when it waits longer than this.
const NOTICED: Duration = Duration::from_millis(250);
/// The longest wait until every cat has answered.
const SERVED_TIMEOUT: Duration = Duration::from_secs(30);

/// An answer, and how long its caller waited for it: from the first attempt after the previous
/// answer.
struct MealAnswer {
    cat: usize,
    asked: Instant,
    sent: Instant,
    at: Instant,
}

#[derive(Default)]
struct Notes {
    answers: Vec<MealAnswer>,
    failures: Vec<Instant>,
    /// The acknowledged meals of each cat.
    meals: [BTreeSet<u64>; CATS],
}

/// What the callers saw since a given instant.
pub struct CallSummary {
    pub answered: usize,
    pub failed: usize,
    /// Callers that waited longer than [`NOTICED`].
    pub waited: usize,
    pub longest: Duration,
    pub during: Duration,
}

/// The stored meals, compared with those that were acknowledged before.
#[derive(Default)]
pub struct MealCheck {
    pub acknowledged: usize,
    pub lost: usize,
    pub twice: usize,
}

pub struct Audience {
    over: Arc<AtomicBool>,
    notes: Arc<Mutex<Notes>>,
    callers: Vec<JoinHandle<()>>,
}

impl MealAnswer {
    fn waited(&self, begun: Instant) -> Duration {
        self.at - self.asked.max(begun)
    }
}

impl Audience {
    pub fn enter(doors: &[SocketAddr]) -> Self {
        let (over, notes) = (
            Arc::new(AtomicBool::new(false)),
            Arc::new(Mutex::new(Notes::default())),
        );
        let callers = (0..CATS)
            .map(|cat| tokio::spawn(call(cat, doors.to_vec(), over.clone(), notes.clone())));
        Self {
            callers: callers.collect(),
            over,
            notes,
        }
    }

    /// Waits until every cat has been fed by a call that was sent after `since`.
    pub async fn all_served(&self, since: Instant) {
        eventually(SERVED_TIMEOUT, "every cat is served", async || {
            let notes = self.notes.lock();
            let fresh = notes
                .answers
                .iter()
                .rev()
                .take_while(|answer| answer.at > since);
            let cats: BTreeSet<_> = fresh
                .filter(|answer| answer.sent > since)
                .map(|answer| answer.cat)
                .collect();
            (cats.len() == CATS).then_some(())
        })
        .await;
    }

    pub fn since(&self, begun: Instant) -> CallSummary {
        let notes = self.notes.lock();
        let answers: Vec<_> = notes
            .answers
            .iter()
            .filter(|answer| answer.at > begun)
            .collect();
        let waited = answers
            .iter()
            .filter(|answer| answer.waited(begun) > NOTICED)
            .map(|answer| answer.cat);
        CallSummary {
            answered: answers.len(),
            failed: notes.failures.iter().filter(|at| **at > begun).count(),
            waited: waited.collect::<BTreeSet<_>>().len(),
            longest: answers
                .iter()
                .map(|answer| answer.waited(begun))
                .max()
                .unwrap_or_default(),
            during: begun.elapsed(),
        }
    }

    /// Compares the stored meals with the acknowledged ones, while the calls continue.
    pub async fn check(&self, door: SocketAddr) -> anyhow::Result<MealCheck> {
        let acknowledged = self.notes.lock().meals.clone();
        let mut verdict = MealCheck::default();
        for (cat, acknowledged) in acknowledged.iter().enumerate() {
            let answer = request(
                door,
                "GET",
                &format!("/v1.0/actors/cat/cat-{cat}/state/meals"),
            )
            .send()
            .await;
            let stored: Vec<u64> = serde_json::from_value(answer.expect(200).json())?;
            let distinct: BTreeSet<_> = stored.iter().copied().collect();
            verdict.acknowledged += acknowledged.len();
            verdict.lost += acknowledged.difference(&distinct).count();
            verdict.twice += stored.len() - distinct.len();
        }
        Ok(verdict)
    }

    /// Lets each caller finish its last call.
    pub async fn leave(&mut self) -> anyhow::Result<()> {
        self.over.store(true, Ordering::Relaxed);
        for caller in self.callers.drain(..) {
            caller.await?;
        }
        Ok(())
    }
}

async fn call(cat: usize, doors: Vec<SocketAddr>, over: Arc<AtomicBool>, notes: Arc<Mutex<Notes>>) {
    let path = format!("/v1.0/actors/cat/cat-{cat}/method/feed");
    let mut door = cat % doors.len();
    let session = Session::default();
    let mut asked = None;
    for meal in 1_u64.. {
        if over.load(Ordering::Relaxed) {
            return;
        }
        let sent = Instant::now();
        let waiting_since = *asked.get_or_insert(sent);
        let answer = session
            .send(request(doors[door], "POST", &path).json(&meal))
            .await;
        if answer.is_ok_and(|answer| answer.status == 200) {
            let mut notes = notes.lock();
            notes.meals[cat].insert(meal);
            notes.answers.push(MealAnswer {
                cat,
                asked: waiting_since,
                sent,
                at: Instant::now(),
            });
            asked = None;
        } else {
            notes.lock().failures.push(Instant::now());
            door = (door + 1) % doors.len();
        }
        tokio::time::sleep(PAUSE).await;
    }
}
