//! The operations on registers as their callers saw them, and a check whether a single register
//! could answer like that.
//!
//! The check is for linearizability, and uses nothing of Callboard. Its work grows fast with the
//! number of operations that overlap, so each register is used only for a window of operations
//! ([`load`](crate::load)).
//!
//! An operation without a response may have happened at any time since, or never. Every written
//! value is unique. So a write without a response has no effect on the others if no response
//! contains its value, and the check leaves it out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Doing {
    /// Writes this value; the response is the value before.
    Swap(u64),
    Read,
}

/// One operation, as its caller saw it.
#[derive(Debug, Clone)]
pub struct Operation {
    pub caller: usize,
    pub register: String,
    pub doing: Doing,
    pub begun: Instant,
    /// The time of its response, and the value in it.
    pub told: Option<(Instant, u64)>,
}

#[derive(Debug, Clone, Default)]
struct Register(u64);

impl SequentialSpec for Register {
    type Op = Doing;
    type Ret = u64;

    fn invoke(&mut self, doing: &Doing) -> u64 {
        match doing {
            Doing::Swap(value) => std::mem::replace(&mut self.0, *value),
            Doing::Read => self.0,
        }
    }
}

/// Registers with contradictory answers, each with its history.
pub fn wrong(operations: &[Operation]) -> Vec<String> {
    let mut registers: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        registers
            .entry(&operation.register)
            .or_default()
            .push(operation);
    }
    let broken = registers
        .into_iter()
        .filter(|(_, operations)| !is_linearizable(operations));
    broken
        .map(|(register, operations)| format!("{register}:\n{}", told(&operations)))
        .collect()
}

fn is_linearizable(operations: &[&Operation]) -> bool {
    let known: BTreeSet<u64> = operations
        .iter()
        .filter_map(|operation| Some(operation.told?.1))
        .collect();
    let mut in_order = operations.to_vec();
    in_order.sort_by_key(|operation| operation.begun);
    // The checker expects threads that do one thing at a time. After an operation without an
    // answer, the caller counts as another thread.
    let mut lives: BTreeMap<usize, usize> = BTreeMap::new();
    let mut events = Vec::new();
    for Operation {
        caller,
        doing,
        begun,
        told,
        ..
    } in in_order
    {
        let life = lives.entry(*caller).or_default();
        let thread = (*caller, *life);
        match (told, doing) {
            (Some((when, value)), _) => {
                events.push((*begun, Event::Begins(*doing), thread));
                events.push((*when, Event::Ends(*value), thread));
            }
            (None, Doing::Swap(value)) if known.contains(value) => {
                events.push((*begun, Event::Begins(*doing), thread));
                *life += 1;
            }
            (None, Doing::Swap(_) | Doing::Read) => {}
        }
    }
    // If an operation ends at the same instant as another one begins, it comes first.
    events.sort_by_key(|(when, event, _)| (*when, matches!(event, Event::Begins(_))));
    let mut tester = LinearizabilityTester::new(Register::default());
    for (_, event, thread) in events {
        let taken = match event {
            Event::Begins(doing) => tester.on_invoke(thread, doing).map(drop),
            Event::Ends(value) => tester.on_return(thread, value).map(drop),
        };
        taken.expect("a thread does one thing at a time");
    }
    tester.is_consistent()
}

enum Event {
    Begins(Doing),
    Ends(u64),
}

fn told(operations: &[&Operation]) -> String {
    let first = operations
        .iter()
        .map(|operation| operation.begun)
        .min()
        .expect("a history has operations");
    let mut operations = operations.to_vec();
    operations.sort_by_key(|operation| operation.begun);
    let line = |operation: &&Operation| {
        let Operation {
            caller,
            doing,
            begun,
            told,
            ..
        } = operation;
        let end = told.map_or("no answer".to_owned(), |(when, value)| {
            format!("{:?}: {value}", when - first)
        });
        format!("  {:?} caller {caller} {doing:?} -> {end}", *begun - first)
    };
    operations.iter().map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The operation, its begin, and its end with the response. Times are in milliseconds.
    type Done = (Doing, u64, Option<(u64, u64)>);

    fn holds(operations: &[Done]) -> bool {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let operations: Vec<_> = operations
            .iter()
            .enumerate()
            .map(|(caller, (doing, begun, told))| Operation {
                caller,
                register: "r".to_owned(),
                doing: *doing,
                begun: at(*begun),
                told: told.map(|(when, value)| (at(when), value)),
            })
            .collect();
        wrong(&operations).is_empty()
    }

    use Doing::{Read, Swap};

    #[test]
    fn a_linearizable_history_of_swaps_and_reads_is_accepted() {
        assert!(holds(&[
            (Swap(1), 0, Some((10, 0))),
            (Swap(2), 5, Some((20, 1))),
            (Read, 8, Some((9, 0)))
        ]));
        assert!(holds(&[
            (Swap(1), 0, Some((10, 2))),
            (Swap(2), 5, Some((20, 0))),
            (Read, 21, Some((22, 1)))
        ]));
    }

    #[test]
    fn a_lost_write_a_stale_read_and_two_swaps_from_one_value_are_rejected() {
        assert!(
            !holds(&[(Swap(1), 0, Some((10, 0))), (Read, 11, Some((12, 0)))]),
            "lost"
        );
        assert!(
            !holds(&[(Swap(1), 0, Some((10, 0))), (Swap(2), 11, Some((12, 0)))]),
            "from the same value"
        );
        let stale = [
            (Swap(1), 0, Some((1, 0))),
            (Read, 2, Some((3, 1))),
            (Read, 4, Some((5, 0))),
        ];
        assert!(!holds(&stale), "stale");
    }

    #[test]
    fn a_write_without_an_answer_may_be_there_at_any_time_or_never() {
        for seen in [0, 1] {
            assert!(holds(&[(Swap(1), 0, None), (Read, 50, Some((51, seen)))]));
        }
        assert!(
            holds(&[
                (Swap(1), 0, None),
                (Read, 50, Some((51, 0))),
                (Read, 60, Some((61, 1)))
            ]),
            "late"
        );
        assert!(
            !holds(&[
                (Swap(1), 0, None),
                (Read, 50, Some((51, 1))),
                (Read, 60, Some((61, 0)))
            ]),
            "taken back"
        );
        assert!(
            !holds(&[(Swap(1), 9, None), (Read, 5, Some((6, 1)))]),
            "before it began"
        );
    }
}
