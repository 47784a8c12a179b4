//! Lines in which work waits in the order of its age.
//!
//! Only the *front* of a line may act: the oldest few, as many as the line's *width*. The width
//! follows the rate at which the front is served. So a slow line sends few requests, and sends them
//! in order, while a fast one is not held up by round trips.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_types::Timestamp;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::timeout;

/// After this time, the first place behind the front joins it. Work that hangs at the front
/// therefore blocks no line.
const WIDEN_INTERVAL: Duration = Duration::from_secs(1);

/// When work became due, and the number of its arrival.
type PlaceRank = (Timestamp, u64);

/// One line.
pub(crate) struct WorkLine {
    state: Mutex<LineState>,
    max_width: usize,
    shortened: Notify,
}

struct LineState {
    /// Each place is notified when it enters or leaves the front.
    places: BTreeMap<PlaceRank, Arc<Notify>>,
    width: usize,
    last_number: u64,
    bytes: usize,
    in_service: usize,
}

/// The size of a [`WorkLine`] at one moment.
pub(crate) struct LineSize {
    /// The number of places that wait.
    pub waiting: usize,
    /// Their total weight.
    pub bytes: usize,
    /// When the work of the oldest one and of the newest one became due.
    pub oldest: Option<Timestamp>,
    pub newest: Option<Timestamp>,
    /// The number of places that have been served, and are not dropped yet.
    pub in_service: usize,
}

/// The position of one piece of work in a [`WorkLine`]. Dropping it leaves the line.
pub(crate) struct Place {
    line: Arc<WorkLine>,
    rank: PlaceRank,
    moved: Arc<Notify>,
    bytes: usize,
    is_served: bool,
}

impl WorkLine {
    pub fn new(max_width: usize) -> Self {
        let state = LineState {
            places: BTreeMap::new(),
            width: max_width,
            last_number: 0,
            bytes: 0,
            in_service: 0,
        };
        Self {
            state: Mutex::new(state),
            max_width,
            shortened: Notify::new(),
        }
    }

    /// Adds work that became due at `since`. It goes ahead of all younger work.
    pub fn join(self: &Arc<Self>, since: Timestamp) -> Place {
        let mut state = self.state.lock();
        state.last_number += 1;
        let rank = (since, state.last_number);
        let moved = Arc::new(Notify::new());
        state.places.insert(rank, Arc::clone(&moved));
        state.notify(state.width);

        Place {
            line: self.clone(),
            rank,
            moved,
            bytes: 0,
            is_served: false,
        }
    }

    pub fn size(&self) -> LineSize {
        let state = self.state.lock();
        LineSize {
            waiting: state.places.len(),
            bytes: state.bytes,
            oldest: state.places.keys().next().map(|(since, _)| *since),
            newest: state.places.keys().next_back().map(|(since, _)| *since),
            in_service: state.in_service,
        }
    }

    /// Completes when a place has left the line.
    pub fn shortened(&self) -> Notified<'_> {
        self.shortened.notified()
    }

    fn widen(&self, state: &mut LineState) {
        if state.width < self.max_width {
            state.notify(state.width);
            state.width += 1;
        }
    }
}

impl LineState {
    fn position(&self, rank: PlaceRank) -> usize {
        self.places.range(..rank).count()
    }

    fn notify(&self, position: usize) {
        if position < self.places.len()
            && let Some(moved) = self.places.values().nth(position)
        {
            moved.notify_one();
        }
    }
}

impl Place {
    /// When its work became due.
    pub fn since(&self) -> Timestamp {
        self.rank.0
    }

    /// Adds the memory of its work to the weight of the line.
    pub fn add_bytes(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.line.state.lock().bytes += bytes;
    }

    pub fn is_at_front(&self) -> bool {
        let state = self.line.state.lock();
        state.places.len() <= state.width || state.position(self.rank) < state.width
    }

    /// Waits until this place is at the front.
    pub async fn reach_front(&self) {
        while !self.is_at_front() {
            let is_overdue = timeout(WIDEN_INTERVAL, self.moved.notified())
                .await
                .is_err();

            let mut state = self.line.state.lock();
            if is_overdue && state.position(self.rank) == state.width {
                self.line.widen(&mut state);
            }
        }
    }

    /// Waits until older work has pushed this place out of the front.
    pub async fn leave_front(&self) {
        while self.is_at_front() {
            self.moved.notified().await;
        }
    }

    /// Records that the work has found no capacity. The front then ends before this place, unless
    /// it is the first one.
    pub fn narrow_front(&self) {
        let mut state = self.line.state.lock();
        state.width = state.width.min(state.position(self.rank)).max(1);
    }

    /// Records that the work has found capacity. It leaves the line, and the front grows by one.
    pub fn serve(&mut self) {
        if !self.is_served {
            let mut state = self.line.state.lock();
            self.leave(&mut state);
            self.line.widen(&mut state);
            state.in_service += 1;
            self.is_served = true;
        }
    }

    fn leave(&self, state: &mut LineState) {
        state.places.remove(&self.rank);
        state.bytes -= self.bytes;
        state.notify(state.width - 1);
        self.line.shortened.notify_waiters();
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut state = self.line.state.lock();
        if self.is_served {
            state.in_service -= 1;
        } else {
            self.leave(&mut state);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::Instant;

    use super::*;

    fn front(places: &[Place]) -> Vec<i64> {
        let at_front = places.iter().filter(|place| place.is_at_front());
        at_front.map(|place| place.since().0).collect()
    }

    #[test]
    fn the_front_has_the_oldest_work_and_follows_the_rate_of_service() {
        let line = Arc::new(WorkLine::new(3));
        let mut places = Vec::from([50, 40, 30, 20, 10].map(|since| line.join(Timestamp(since))));
        assert_eq!(front(&places), [30, 20, 10]);

        places[3].narrow_front();
        assert_eq!(front(&places), [10]);

        let mut oldest = places.pop().unwrap();
        oldest.serve();
        assert_eq!(front(&places), [30, 20]);
        assert_eq!([line.size().waiting, line.size().in_service], [4, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_place_is_woken_when_it_enters_or_leaves_the_front() {
        let line = Arc::new(WorkLine::new(1));
        let young = line.join(Timestamp(2));
        let mut displaced = Box::pin(young.leave_front());
        assert_eq!((&mut displaced).now_or_never(), None);

        let old = line.join(Timestamp(1));
        displaced.await;

        let start = Instant::now();
        let mut readmitted = Box::pin(young.reach_front());
        assert_eq!((&mut readmitted).now_or_never(), None);
        drop(old);
        readmitted.await;
        assert_eq!(start.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn work_that_hangs_at_the_front_delays_the_next_only_briefly() {
        let line = Arc::new(WorkLine::new(8));
        let [hanging, next] = [1, 2].map(|since| line.join(Timestamp(since)));
        hanging.narrow_front();

        let start = Instant::now();
        next.reach_front().await;
        assert_eq!(start.elapsed(), WIDEN_INTERVAL);
    }
}
