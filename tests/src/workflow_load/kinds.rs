//! The workflows that `WorkflowLoad` runs during faults, and their expected outputs. Each instance
//! gets a unique number as its input, so no instance can use the result of another.

use std::time::Duration;

use serde_json::{Value, json};

use crate::workflows::{Halt, Program, Replay, Step, Work};

/// The name of all external events.
pub const EVENT: &str = "item";
/// The payload of the last event.
pub const LAST: &str = "last";
/// The activity that always fails.
pub const FAILING_ACTIVITY: &str = "refuse";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkflowKind {
    Chain,
    FanOut,
    /// Has a scheduled start, and sleeps before its activity.
    Timer,
    /// Returns the events that it gets. Each wait has a timeout.
    Events,
    Children,
    /// An activity fails twice, and another one compensates.
    Compensation,
    /// Returns the events that it gets, and continues as new after each.
    Continued,
    /// Starts a child and a grandchild, which all run until the client terminates them.
    Terminated,
}

impl WorkflowKind {
    pub const ALL: [Self; 8] = {
        use WorkflowKind::*;
        [
            Chain,
            FanOut,
            Timer,
            Events,
            Children,
            Compensation,
            Continued,
            Terminated,
        ]
    };

    /// Returns the kind of the instance with this number.
    pub fn for_instance(number: u64) -> Self {
        Self::ALL[number as usize % Self::ALL.len()]
    }

    pub fn name(self) -> String {
        format!("{self:?}")
    }

    /// Returns the expected output, or `None` if the input does not determine it.
    pub fn expected_output(self, input: u64) -> Option<Value> {
        match self {
            Self::Chain => Some(json!(input + 4)),
            Self::FanOut => Some((1..=5).map(|branch| input + branch).collect()),
            Self::Timer => Some(json!(input + 1)),
            Self::Children => Some(json!([input + 4, input + 1])),
            Self::Compensation => Some(json!({ "compensated": input + 2 })),
            Self::Events | Self::Continued | Self::Terminated => None,
        }
    }

    fn run(self, flow: &mut Replay, input: Value, partner: &str) -> Step {
        let number = input.as_u64().unwrap_or_default();
        match self {
            Self::Chain => (0..4).try_fold(input, |sum, _| increment(flow, sum)),
            Self::FanOut => {
                let branches = (0..5).map(|branch| {
                    Work::activity("increment", json!(number + branch)).on_app(partner)
                });
                let results = flow.all(branches)?;
                let results = results.as_array().into_iter().flatten();
                Ok(results.map(|result| result["value"].clone()).collect())
            }
            Self::Timer => {
                flow.sleep(Duration::from_millis([1, 300, 3_000][number as usize % 3]))?;
                increment(flow, input)
            }
            Self::Events => collect_events(flow),
            Self::Children => flow.all(
                [Self::Chain, Self::Timer].map(|kind| Work::child(&kind.name(), input.clone())),
            ),
            Self::Compensation => {
                let booked = increment(flow, input)?;
                let failing = Work::activity(FAILING_ACTIVITY, booked.clone());
                match flow.retry(failing, 2, Duration::from_millis(50)) {
                    Err(Halt::Failed(_)) => Ok(json!({ "compensated": increment(flow, booked)? })),
                    other => other,
                }
            }
            Self::Continued => collect_one(flow, input.as_array().cloned().unwrap_or_default()),
            Self::Terminated => {
                // Each generation of children adds one `:` to the id.
                let depth = flow.id().matches(':').count();
                if depth < 2 {
                    flow.begin(Work::child(&self.name(), input.clone()));
                }
                increment(flow, input)?;
                flow.sleep(Duration::from_secs(86_400))
            }
        }
    }
}

/// Builds a program with all workflow kinds. The activities of a fan-out run at the app `partner`.
pub fn program(partner: &'static str) -> Program {
    WorkflowKind::ALL
        .into_iter()
        .fold(Program::default(), |program, kind| {
            program.workflow(&kind.name(), move |flow, input| {
                kind.run(flow, input, partner)
            })
        })
}

fn increment(flow: &mut Replay, number: Value) -> Step {
    Ok(flow.call("increment", number)?["value"].take())
}

fn collect_events(flow: &mut Replay) -> Step {
    let mut items = Vec::new();
    loop {
        match flow.event_within(EVENT, Duration::from_secs(2))? {
            Some(item) if item == LAST => return Ok(items.into()),
            item => items.extend(item),
        }
    }
}

/// Adds one event to `items` and continues as new, or returns `items` at the last event.
///
/// The activity has the same id in each execution, so a result meant for an earlier execution would
/// show up as a wrong item.
fn collect_one(flow: &mut Replay, mut items: Vec<Value>) -> Step {
    let Some(item) = flow.event(EVENT)?.as_u64() else {
        return Ok(items.into());
    };
    items.push(increment(flow, json!(item - 1))?);
    flow.continue_as_new(items.into())
}
