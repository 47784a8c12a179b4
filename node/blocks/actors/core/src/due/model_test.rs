//! The due table against a model that has the whole index, under any interleaving of changes, late
//! effects, scans, firings, failures, restarts, and types that lose and get hosts. No firing is
//! early, none is taken twice at a time, none that could be taken is held back, and none is lost.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use proptest::prelude::*;
use proptest::sample::Index;

use super::*;

const REMINDERS: u8 = 40;
const TYPES: u8 = 3;

#[derive(Debug, Clone)]
enum DueOp {
    /// Creates or overwrites a reminder that is due `after` the present and fires `total` times.
    Put {
        id: u8,
        after: i64,
        total: u64,
        period: i64,
    },
    Delete {
        id: u8,
    },
    /// Delivers some of the effects that have not arrived yet.
    Effects(usize),
    Advance(i64),
    Take(usize),
    /// The app responded: the outcome goes through the log, and its effect comes back.
    Answer(Index),
    Fail(Index, i64),
    Lose(Index, i64),
    /// The app begins or stops to host the type.
    Host {
        actor_type: u8,
        hosted: bool,
    },
    /// The table learns of that.
    NoticeHosts,
    /// A firing found no host for its type.
    FindNoHost(Index),
    AskScan,
    /// The running scan reads the index at this moment.
    ReadIndex,
    Rows,
    ScanFails,
    Restart,
}

#[derive(Debug, Clone)]
struct Row {
    entry: DueEntry,
    left: u64,
    period: i64,
}

#[derive(Debug)]
enum Effect {
    Set(DueEntry),
    Gone(ReminderId, u64),
}

/// A firing that the shell has taken.
#[derive(Debug)]
struct Out {
    firing: ReminderFiring,
    /// Its type had no host at some time since it was taken.
    no_host: bool,
}

/// A partition: its rows, the effects that the table has not seen yet, and the table.
struct DueTableModel {
    limits: DueLimits,
    table: DueTable,
    rows: BTreeMap<ReminderId, Row>,
    effects: VecDeque<Effect>,
    log_index: u64,
    now: i64,
    out: Vec<Out>,
    unhosted: BTreeSet<Arc<str>>,
    /// The table does not know the last change of hosts yet.
    unnoticed: bool,
    scan: Option<IndexScan>,
    read: Option<(Vec<DueEntry>, bool)>,
    fired: usize,
}

fn actor_type(n: u8) -> Arc<str> {
    format!("T{n}").into()
}

/// Five actors of three types have two reminders each, and one has thirty.
fn id(n: u8) -> ReminderId {
    let actor = if n < 10 { n / 2 } else { 5 };
    ReminderId {
        actor: ActorKey::new("ns", actor_type(actor % 3), actor.to_string()),
        name: n.to_string().into(),
    }
}

impl DueTableModel {
    fn new(limits: DueLimits) -> Self {
        Self {
            limits,
            table: DueTable::new(limits),
            rows: BTreeMap::new(),
            effects: VecDeque::new(),
            log_index: 0,
            now: 0,
            out: Vec::new(),
            unhosted: BTreeSet::new(),
            unnoticed: false,
            scan: None,
            read: None,
            fired: 0,
        }
    }

    fn apply(&mut self, op: DueOp) {
        match op {
            DueOp::Put {
                id: n,
                after,
                total,
                period,
            } => {
                self.log_index += 1;
                let key = DueKey {
                    due: Timestamp(self.now + after),
                    id: id(n),
                };
                let entry = DueEntry {
                    key,
                    reminder_version: self.log_index,
                    occurrence: 1,
                };
                self.effects.push_back(Effect::Set(entry.clone()));
                self.rows.insert(
                    id(n),
                    Row {
                        entry,
                        left: total,
                        period,
                    },
                );
            }
            DueOp::Delete { id: n } => {
                if let Some(row) = self.rows.remove(&id(n)) {
                    self.effects
                        .push_back(Effect::Gone(id(n), row.entry.reminder_version));
                }
            }
            DueOp::Effects(count) => self.deliver(count),
            DueOp::Advance(by) => self.now += by,
            DueOp::Take(max) => self.take(max),
            DueOp::Answer(which) => self.with_one_out(which, DueTableModel::answer),
            DueOp::Fail(which, after) => self.with_one_out(which, |world, firing| {
                world.table.retry_at(&firing, Timestamp(world.now + after));
            }),
            DueOp::Lose(which, after) => self.with_one_out(which, |world, firing| {
                world.table.postpone(&firing, Timestamp(world.now + after));
            }),
            DueOp::Host {
                actor_type: n,
                hosted,
            } => self.host(actor_type(n), hosted),
            DueOp::NoticeHosts => self.notice_hosts(),
            DueOp::FindNoHost(which) => self.find_no_host(which),
            DueOp::AskScan => {
                if let Some(scan) = self.table.begin_refill() {
                    assert!(self.scan.is_none(), "one scan at a time");
                    self.scan = Some(scan);
                }
            }
            DueOp::ReadIndex => self.read_index(),
            DueOp::Rows => self.rows_arrive(),
            DueOp::ScanFails => {
                if self.scan.take().is_some() {
                    self.read = None;
                    self.table.refill_failed();
                }
            }
            DueOp::Restart => {
                let DueTableModel {
                    limits,
                    rows,
                    log_index,
                    now,
                    fired,
                    unhosted,
                    ..
                } = std::mem::replace(self, DueTableModel::new(self.limits));
                *self = DueTableModel {
                    rows,
                    log_index,
                    now,
                    fired,
                    unhosted,
                    ..DueTableModel::new(limits)
                };
            }
        }
        self.table.check();
        let wrongly_parked = self
            .table
            .parked
            .iter()
            .find(|(_, actor_type)| !self.unhosted.contains(actor_type));
        assert!(
            self.unnoticed || wrongly_parked.is_none(),
            "a type that has a host is not parked"
        );
    }

    fn host(&mut self, actor_type: Arc<str>, hosted: bool) {
        if hosted {
            self.unnoticed |= self.unhosted.remove(&actor_type);
            return;
        }
        let of_type = |out: &&mut Out| out.firing.id.actor.actor_type == actor_type;
        self.out
            .iter_mut()
            .filter(of_type)
            .for_each(|out| out.no_host = true);
        self.unnoticed |= self.unhosted.insert(actor_type);
    }

    fn notice_hosts(&mut self) {
        if std::mem::take(&mut self.unnoticed) {
            self.table.unpark(|namespace, actor_type| {
                assert_eq!(namespace, "ns");
                !self.unhosted.contains(actor_type)
            });
        }
    }

    fn find_no_host(&mut self, which: Index) {
        if self.out.is_empty() {
            return;
        }
        let at = which.index(self.out.len());
        if self.out[at].no_host {
            let Out { firing, .. } = self.out.swap_remove(at);
            if !self.table.park(&firing) {
                self.table.postpone(&firing, Timestamp(self.now));
            }
        }
    }

    fn deliver(&mut self, count: usize) {
        for _ in 0..count {
            match self.effects.pop_front() {
                Some(Effect::Set(entry)) => self.table.put(entry),
                Some(Effect::Gone(id, generation)) => self.table.remove(&id, generation),
                None => return,
            }
        }
    }

    fn take(&mut self, max: usize) {
        let firings = self.table.take_due(Timestamp(self.now), max);
        let all_taken = firings.len() < max;
        for firing in firings {
            assert!(firing.due.0 <= self.now, "no firing is early");
            assert!(
                self.out.iter().all(|other| other.firing.id != firing.id),
                "one occurrence at a time"
            );
            assert!(
                !self.table.is_parked(&firing.id.actor),
                "no firing of a parked type"
            );
            if let Some(row) = self.rows.get(&firing.id)
                && row.entry.version() == firing.version()
            {
                assert_eq!(row.entry.key.due, firing.due);
            }
            let no_host = self.unhosted.contains(&firing.id.actor.actor_type);
            self.out.push(Out { firing, no_host });
        }
        if all_taken {
            assert!(
                self.table.next_due().is_none_or(|at| at.0 > self.now),
                "every due firing was taken"
            );
        }
    }

    /// As the shell does: compare with the row, run the turn, propose the outcome, resolve.
    fn answer(&mut self, firing: ReminderFiring) {
        let row = self
            .rows
            .get_mut(&firing.id)
            .filter(|row| row.entry.version() == firing.version());
        if let Some(row) = row {
            self.fired += 1;
            row.left -= 1;
            if row.left == 0 {
                self.rows.remove(&firing.id);
                self.effects
                    .push_back(Effect::Gone(firing.id.clone(), firing.reminder_version));
            } else {
                row.entry.occurrence += 1;
                row.entry.key.due = Timestamp(firing.due.0 + row.period);
                self.effects.push_back(Effect::Set(row.entry.clone()));
            }
        }
        self.table.resolve(&firing);
    }

    fn with_one_out(&mut self, which: Index, act: impl FnOnce(&mut DueTableModel, ReminderFiring)) {
        if !self.out.is_empty() {
            let out = self.out.swap_remove(which.index(self.out.len()));
            act(self, out.firing);
        }
    }

    fn read_index(&mut self) {
        let (Some(scan), None) = (&self.scan, &self.read) else {
            return;
        };
        let index: BTreeMap<DueKey, DueEntry> = self
            .rows
            .values()
            .map(|row| (row.entry.key.clone(), row.entry.clone()))
            .collect();
        let from = scan.after.as_ref().map_or(Unbounded, Excluded);
        let beyond = index.range((from, Unbounded));
        let rows: Vec<_> = beyond
            .take(scan.limit)
            .map(|(_, entry)| entry.clone())
            .collect();
        let exhausted = rows.len() < scan.limit;
        self.read = Some((rows, exhausted));
    }

    fn rows_arrive(&mut self) {
        if let Some((rows, exhausted)) = self.read.take() {
            self.scan = None;
            self.table.refill(rows, exhausted);
        }
    }

    /// All effects arrive, every type gets a host, time passes beyond every due instant, and every
    /// firing is answered.
    fn finish(&mut self) {
        self.now = i64::MAX / 2;
        (0..TYPES).for_each(|n| self.host(actor_type(n), true));
        self.notice_hosts();
        for _ in 0..10_000 {
            self.deliver(usize::MAX);
            self.apply(DueOp::AskScan);
            self.read_index();
            self.rows_arrive();
            self.take(3);
            for out in std::mem::take(&mut self.out) {
                self.answer(out.firing);
            }
            self.table.check();
            if self.rows.is_empty() && self.effects.is_empty() {
                break;
            }
        }
        assert!(
            self.rows.is_empty(),
            "reminders that never fired: {:?}",
            self.rows
        );
        self.take(usize::MAX);
        assert_eq!(
            (self.table.pending(), self.table.loaded()),
            (self.out.len(), 0)
        );
    }
}

impl DueTable {
    /// The invariants that hold between any two calls.
    fn check(&self) {
        let queue = &self.queue;
        assert!(
            self.pending.len() <= 11 * self.limits.pending
                && self.parked.len() <= self.limits.parked_types
        );
        self.check_slow();
        assert!(queue.len() <= 2 * self.limits.window);
        let under_way = || {
            self.pending
                .iter()
                .filter(|(_, one)| one.waits_until.is_none())
                .map(|(id, _)| id)
        };
        let mut queued: BTreeMap<ReminderId, Timestamp> = queue
            .ready
            .keys()
            .map(|key| (key.id.clone(), key.due))
            .collect();
        for (actor, line) in &queue.lines {
            let pending = self.pending.keys().filter(|id| id.actor == *actor).count();
            let running = under_way().filter(|id| id.actor == *actor).count();
            assert_eq!((line.running, line.waiting), (running, pending - running));
            assert!(
                pending <= self.limits.pending_per_actor,
                "an actor keeps to its share"
            );
            assert!(
                pending > 0 || !line.aside.is_empty(),
                "a line is removed with its last firing"
            );
            assert!(
                line.aside
                    .last_key_value()
                    .is_none_or(|(last, _)| line.left_out_from.iter().all(|from| last < from))
            );
            if let Some((first, _)) = line.aside.first_key_value() {
                let of_actor = queue.ready.keys().filter(|key| key.id.actor == *actor);
                let earlier = of_actor
                    .filter(|key| (&key.due, &key.id.name) < (&first.0, &first.1))
                    .count();
                assert!(
                    earlier >= line.free_slots(&self.limits),
                    "no actor is passed over"
                );
            }
            for (due, name) in line.aside.keys() {
                queued.insert(
                    ReminderId {
                        actor: actor.clone(),
                        name: name.clone(),
                    },
                    *due,
                );
            }
        }
        assert!(
            self.pending
                .keys()
                .all(|id| queue.lines.contains_key(&id.actor))
        );
        assert!(
            queue.len() - queue.ready_len() <= self.limits.window / 2,
            "reminders set aside leave room for others"
        );
        assert_eq!(queued.len(), queue.len());
        for (id, due) in &queued {
            let key = DueKey {
                due: *due,
                id: id.clone(),
            };
            assert_eq!(queue.due_times.get(id), Some(due));
            assert!(self.cursor.covers(&key) && !self.pending.contains_key(id));
            assert!(!self.is_parked(&id.actor) && !self.slow.contains(&id.actor));
        }
        if let Some((first, _)) = queue.ready.first_key_value() {
            assert!(
                queue
                    .lines
                    .get(&first.id.actor)
                    .is_none_or(|line| line.free_slots(&self.limits) > 0),
                "the first reminder can be taken"
            );
            assert!(!queue.leaves_out(first));
        }
        let waits: BTreeSet<_> = self
            .pending
            .values()
            .filter_map(|p| Some((p.waits_until?, p.firing.id.clone())))
            .collect();
        assert_eq!(waits, self.waiting);
        assert!(
            self.waiting
                .iter()
                .all(|(_, id)| !self.is_parked(&id.actor))
        );
    }
}

fn ops() -> impl Strategy<Value = Vec<DueOp>> {
    let op = prop_oneof![
        12 => (0..REMINDERS, 0i64..12, 1u64..4, 0i64..6)
            .prop_map(|(id, after, total, period)| DueOp::Put { id, after, total, period }),
        4 => (0..REMINDERS).prop_map(|id| DueOp::Delete { id }),
        6 => (1usize..8).prop_map(DueOp::Effects),
        4 => (0i64..5).prop_map(DueOp::Advance),
        6 => (1usize..4).prop_map(DueOp::Take),
        5 => any::<Index>().prop_map(DueOp::Answer),
        2 => (any::<Index>(), 0i64..4).prop_map(|(which, after)| DueOp::Fail(which, after)),
        1 => (any::<Index>(), 0i64..4).prop_map(|(which, after)| DueOp::Lose(which, after)),
        2 => (0..TYPES, prop::bool::weighted(0.7)).prop_map(|(actor_type, hosted)| DueOp::Host { actor_type, hosted }),
        2 => Just(DueOp::NoticeHosts),
        3 => any::<Index>().prop_map(DueOp::FindNoHost),
        4 => Just(DueOp::AskScan),
        4 => Just(DueOp::ReadIndex),
        4 => Just(DueOp::Rows),
        1 => Just(DueOp::ScanFails),
        1 => Just(DueOp::Restart),
    ];
    prop::collection::vec(op, 0..250)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(600))]

    #[test]
    fn no_interleaving_loses_an_occurrence_or_fires_it_early(
        ops in ops(),
        window in prop_oneof![1usize..6, 16usize..24],
        pending in 1usize..8,
        slow_after in (1u64..40).prop_map(Duration::from_micros),
        running_per_actor in 1usize..4,
        pending_per_actor in 1usize..6,
        parked_types in 0usize..4,
    ) {
        let mut world = DueTableModel::new(DueLimits {
            window,
            pending,
            slow_after,
            running_per_actor,
            pending_per_actor,
            parked_types,
        });
        for op in ops {
            world.apply(op);
        }
        world.finish();
    }
}
