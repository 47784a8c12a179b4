//! Arranges the steps (timed parts of calls) of a trace, from all nodes, as a tree for display.
//!
//! Steps do not name their parents: that would need a new header at each hop, for every call. The
//! steps of one call have the same name. A call that an app makes comes in at the app's node while
//! the turn runs there, and its span has the same *mark*, the upper half of its id, as the turn's
//! span. Times of two nodes are compared only to choose among steps that fit equally well.

use std::collections::BTreeSet;

use callboard_types::NodeId;

use super::reports::ReportedStep;
use super::steps::CallStepKind;

use super::watch::INGRESS_STEP_PREFIX;

/// A step, and the node that has done it.
pub type NodeStep = (NodeId, ReportedStep);

/// Returns the index and depth of each step, in drawing order. A step is followed by its
/// descendants.
pub fn arrange(steps: &[NodeStep]) -> Vec<(usize, usize)> {
    let mut by_time: Vec<usize> = (0..steps.len()).collect();
    // The wait comes before the turn, whatever the clocks of their nodes say.
    by_time.sort_by_key(|index| {
        let (_node, step) = &steps[*index];
        (step.kind != CallStepKind::Mailbox, step.began)
    });
    let parents: Vec<Option<usize>> = steps.iter().map(|step| find_parent(steps, step)).collect();

    let mut order = Vec::new();
    let mut is_drawn = vec![false; steps.len()];
    // Wrong clocks may make a cycle, which has no root. So all steps follow the real roots as
    // candidates.
    let roots = by_time
        .iter()
        .filter(|index| parents[**index].is_none())
        .chain(&by_time);
    for root in roots {
        let mut stack = vec![(*root, 0)];
        while let Some((index, depth)) = stack.pop() {
            if !is_drawn[index] {
                is_drawn[index] = true;
                order.push((index, depth));
                let children = by_time
                    .iter()
                    .rev()
                    .filter(|child| parents[**child] == Some(index));
                stack.extend(children.map(|child| (*child, depth + 1)));
            }
        }
    }

    order
}

/// Whether a step of `trace`, or of a call that it has certainly made, has failed. A guessed call
/// may be that of another client.
pub fn has_failed(steps: &[NodeStep], trace: u128) -> bool {
    let mut pending = vec![trace];
    let mut seen = BTreeSet::from([trace]);
    while let Some(trace) = pending.pop() {
        let certain = steps
            .iter()
            .map(|(_, step)| step)
            .filter(|step| step.trace == trace && step.link.is_none_or(|link| !link.is_guess));
        for step in certain {
            if step.error.is_some() {
                return true;
            }
            pending.extend(
                step.link
                    .map(|link| link.trace)
                    .filter(|linked| seen.insert(*linked)),
            );
        }
    }
    false
}

/// Returns the index of the step that caused `child`.
fn find_parent(steps: &[NodeStep], child: &NodeStep) -> Option<usize> {
    let (_node, step) = child;
    let span = step.link.map_or(step.span, |link| link.turn);
    let end_time = |step: &ReportedStep| step.began.saturating_add_unsigned(step.took);
    let candidates = steps
        .iter()
        .enumerate()
        .filter(|(_, other)| may_cause(other, child));

    let distance = |other: &ReportedStep| match step.kind {
        // Compare the ends: a turn may begin long after its call, but the two end together.
        CallStepKind::Turn | CallStepKind::App => end_time(other).abs_diff(end_time(step)),
        CallStepKind::Call
        | CallStepKind::Mailbox
        | CallStepKind::Write
        | CallStepKind::Invoke
        | CallStepKind::Delivery(_) => other.began.abs_diff(step.began),
    };

    // Prefer a step with the same span, then the closest in time.
    candidates
        .min_by_key(|(_, (_, other))| (other.span != span, distance(other)))
        .map(|(index, _)| index)
}

/// Whether `parent` could have caused `step`.
fn may_cause((parent_node, parent): &NodeStep, (node, step): &NodeStep) -> bool {
    let is_ingress = |step: &ReportedStep| {
        step.kind == CallStepKind::Invoke && step.name.starts_with(INGRESS_STEP_PREFIX)
    };

    match step.kind {
        CallStepKind::Invoke if is_ingress(step) => false,
        CallStepKind::Mailbox | CallStepKind::Turn => {
            parent.kind == CallStepKind::Call && parent.name == step.name
        }
        CallStepKind::App => parent.kind == CallStepKind::Invoke && !is_ingress(parent),
        // A delivery is always a root, because the publisher does not wait for it.
        CallStepKind::Delivery(_) => false,
        CallStepKind::Write => parent.kind == CallStepKind::Turn && parent.span == step.span,
        CallStepKind::Call | CallStepKind::Invoke => {
            let was_running = (parent.began..=parent.began.saturating_add_unsigned(parent.took))
                .contains(&step.began);
            let has_mark = parent.span >> 32 == step.span >> 32 && parent.span != step.span;
            let is_cause = step
                .link
                .map_or(was_running && has_mark, |link| link.turn == parent.span);
            let is_in_app = matches!(
                parent.kind,
                CallStepKind::Turn | CallStepKind::App | CallStepKind::Delivery(_)
            );
            let is_from_ingress = is_ingress(parent) && was_running && step.link.is_none();
            parent_node == node && ((is_in_app && is_cause) || is_from_ingress)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::CallStepKind::{Call, Mailbox, Turn, Write};
    use super::*;

    /// Each step is its node, kind, name, span, beginning and duration.
    fn drawn(steps: &[(u64, CallStepKind, &str, u64, i64, u64)]) -> Vec<String> {
        let steps: Vec<NodeStep> = steps
            .iter()
            .map(|&(node, kind, name, span, began, took)| {
                let name = name.to_owned();
                (
                    NodeId(node),
                    ReportedStep {
                        trace: 1,
                        span,
                        kind,
                        name,
                        began,
                        took,
                        error: None,
                        link: None,
                    },
                )
            })
            .collect();
        let line = |(at, depth): (usize, usize)| {
            format!("{depth} {} {}", steps[at].1.kind.name(), steps[at].1.name)
        };
        arrange(&steps).into_iter().map(line).collect()
    }

    #[test]
    fn each_step_is_below_its_cause_even_if_the_clock_of_a_node_is_behind() {
        let steps = [
            (1, Turn, "b.pay", 2, 1_050, 10),
            (3, Write, "a", 1, 30, 5),
            (2, Mailbox, "a.buy", 1, 1_001, 19),
            (3, Call, "b.pay", 2, 40, 30),
            (3, Turn, "a.buy", 1, 21, 70),
            (1, Call, "a.buy", 1, 1_000, 100),
            (1, Call, "a.buy", 3, 2_000, 100),
        ];
        let expected = [
            "0 call a.buy",
            "1 mailbox a.buy",
            "1 turn a.buy",
            "2 write a",
            "2 call b.pay",
            "3 turn b.pay",
            "0 call a.buy",
        ];
        assert_eq!(drawn(&steps), expected);
    }

    #[test]
    fn steps_that_seem_to_cause_each_other_are_drawn_once() {
        let steps = [(1, Call, "a.buy", 1, 10, 5), (1, Turn, "a.buy", 2, 0, 20)];
        assert_eq!(drawn(&steps), ["0 turn a.buy", "1 call a.buy"]);
    }
}
