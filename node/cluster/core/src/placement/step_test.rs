//! The steps of one group, state by state. Nodes are letters; in a row, a voter is an upper-case
//! letter and a learner a lower-case one.

use callboard_types::NodeId;
use callboard_util::Instant;

use super::*;

fn node(letter: char) -> NodeId {
    NodeId(u64::from(letter.to_ascii_lowercase() as u32 - 'a' as u32) + 1)
}

fn nodes(letters: &str) -> Vec<NodeId> {
    letters.chars().map(node).collect()
}

/// The first one leads.
fn row(text: &str) -> TargetRow {
    let role = |letter: char| {
        if letter.is_ascii_uppercase() {
            VotingRole::Voter
        } else {
            VotingRole::Learner
        }
    };
    let replicas = text
        .chars()
        .map(|letter| Replica {
            node: node(letter),
            role: role(letter),
        })
        .collect();
    TargetRow {
        replicas,
        leader: node(text.chars().next().expect("not empty")),
    }
}

/// All members have caught up, and exactly the members hold replicas.
fn group(leader: char, voters: &str, learners: &str) -> ObservedGroup {
    let members = format!("{voters}{learners}");
    ObservedGroup {
        voters: nodes(voters),
        incoming: None,
        learners: nodes(learners),
        leader: Some(node(leader)),
        lag: nodes(&members).into_iter().map(|node| (node, 0)).collect(),
        holders: nodes(&members),
        uncommitted: false,
        in_flight: None,
    }
}

fn lagging(mut group: ObservedGroup, letters: &str) -> ObservedGroup {
    group
        .lag
        .extend(nodes(letters).into_iter().map(|node| (node, 257)));
    group
}

fn held_by(mut group: ObservedGroup, letters: &str) -> ObservedGroup {
    group.holders = nodes(letters);
    group
}

fn joint(leader: char, voters: &str, incoming: &str, learners: &str) -> ObservedGroup {
    ObservedGroup {
        incoming: Some(nodes(incoming)),
        ..group(leader, voters, learners)
    }
}

/// All nodes from a to j are up, except these.
fn without(silent: &str) -> LivenessTracker {
    let mut liveness = LivenessTracker::new(LivenessConfig::default());
    let silent = nodes(silent);
    liveness.observe(Instant(0), nodes("abcdefghij"), |node| {
        !silent.contains(&node)
    });
    liveness
}

fn next_with(wanted: &str, group: &ObservedGroup, silent: &str) -> StepDecision {
    step::next(
        &row(wanted),
        group,
        CatchUpLimits {
            liveness: &without(silent),
            max_lag: 256,
            now: Instant(1),
        },
    )
}

fn next(wanted: &str, group: &ObservedGroup) -> StepDecision {
    next_with(wanted, group, "")
}

fn voters(letters: &str) -> StepDecision {
    StepDecision::Step(PlacementStep::ChangeVoters(nodes(letters)))
}

fn add(letter: char) -> StepDecision {
    StepDecision::Step(PlacementStep::AddLearner(node(letter)))
}

fn transfer(letter: char) -> StepDecision {
    StepDecision::Step(PlacementStep::TransferLeader(node(letter)))
}

fn remove(letter: char) -> StepDecision {
    StepDecision::Step(PlacementStep::RemoveLearner(node(letter)))
}

fn drop_replica(letter: char) -> StepDecision {
    StepDecision::Step(PlacementStep::DropReplica(node(letter)))
}

#[test]
fn a_replica_moves_step_by_step() {
    assert_eq!(next("DBC", &group('a', "abc", "")), add('d'));
    assert_eq!(
        next("DBC", &lagging(group('a', "abc", "d"), "d")),
        StepDecision::Waiting
    );
    assert_eq!(
        next("DBC", &group('a', "abc", "d")),
        transfer('b'),
        "before its vote goes"
    );
    assert_eq!(next("DBC", &group('b', "abc", "d")), voters("bcd"));
    assert_eq!(next("DBC", &group('b', "bcd", "a")), remove('a'));
    assert_eq!(
        next("DBC", &held_by(group('b', "bcd", ""), "abcd")),
        drop_replica('a')
    );
    assert_eq!(
        next("DBC", &group('b', "bcd", "")),
        StepDecision::Prefer(node('d'))
    );
    assert_eq!(next("DBC", &group('d', "bcd", "")), StepDecision::Settled);
}

#[test]
fn a_group_grows_from_one_voter_to_three_in_one_change() {
    assert_eq!(
        next("ABC", &group('a', "a", "b")),
        add('c'),
        "with two voters, one must not fail"
    );
    assert_eq!(
        next("ABC", &lagging(group('a', "a", "bc"), "c")),
        StepDecision::Waiting
    );
    assert_eq!(next("ABC", &group('a', "a", "bc")), voters("abc"));
    assert_eq!(next("ABCDE", &group('a', "abc", "de")), voters("abcde"));
    assert_eq!(
        next("ABCDE", &lagging(group('a', "abc", "de"), "e")),
        StepDecision::Waiting
    );
}

#[test]
fn an_even_group_only_becomes_odd() {
    assert_eq!(next("ABC", &group('a', "ab", "c")), voters("abc"));
    assert_eq!(next("A", &group('a', "ab", "")), voters("a"));
    assert_eq!(
        next_with("CDE", &group('a', "ab", "c"), "de"),
        StepDecision::Blocked
    );
}

#[test]
fn a_group_shrinks_by_two_and_keeps_its_learner() {
    assert_eq!(next("Ab", &group('c', "abc", "")), transfer('a'));
    assert_eq!(next("Ab", &group('a', "abc", "")), voters("a"));
    assert_eq!(next("Ab", &group('a', "a", "bc")), remove('c'));
    assert_eq!(next("Ab", &group('a', "a", "b")), StepDecision::Settled);
    assert_eq!(next("A", &group('a', "abcde", "")), voters("a"));
}

#[test]
fn a_sole_voter_gives_its_vote_to_another_node() {
    assert_eq!(next("B", &group('a', "a", "")), add('b'));
    assert_eq!(
        next("B", &lagging(group('a', "a", "b"), "b")),
        StepDecision::Waiting
    );
    assert_eq!(next("B", &group('a', "a", "b")), voters("b"));
    assert_eq!(next("B", &joint('a', "a", "b", "")), voters("b"));
    assert_eq!(next("B", &group('b', "b", "a")), remove('a'));
    assert_eq!(
        next_with("B", &group('a', "a", "b"), "b"),
        StepDecision::Blocked
    );
    // On the way to three voters, the sole voter does not give its vote to one other node.
    assert_eq!(
        next_with("BCD", &group('a', "a", "b"), "cd"),
        StepDecision::Blocked
    );
    assert_eq!(next("BCD", &group('a', "a", "bc")), voters("abc"));
}

#[test]
fn all_voters_are_replaced_without_taking_the_leaders_vote() {
    assert_eq!(next("DEF", &group('a', "abc", "def")), voters("ade"));
    assert_eq!(next("DEF", &group('a', "ade", "bcf")), transfer('d'));
    assert_eq!(next("DEF", &group('d', "ade", "bcf")), voters("def"));
}

#[test]
fn a_voter_that_does_not_answer_loses_its_vote_first() {
    assert_eq!(
        next_with("ADE", &group('a', "abc", "d"), "c"),
        voters("abd")
    );
    assert_eq!(
        next_with("ADE", &group('a', "abc", "d"), "b"),
        voters("acd")
    );
    assert_eq!(next_with("ABD", &group('a', "abc", ""), "c"), add('d'));
}

#[test]
fn the_leader_loses_its_vote_last() {
    assert_eq!(
        next_with("DBE", &group('a', "abc", "d"), "e"),
        voters("abd")
    );
    assert_eq!(
        next_with("DBE", &group('c', "abc", "d"), "e"),
        voters("bcd")
    );
}

#[test]
fn one_learner_gets_the_log_after_the_other() {
    assert_eq!(
        next("ADE", &lagging(group('a', "abc", "d"), "d")),
        StepDecision::Waiting
    );
    assert_eq!(
        next("ADE", &group('a', "abc", "d")),
        voters("acd"),
        "and it votes before the next one is added"
    );
}

#[test]
fn voters_do_not_change_without_a_majority_that_is_up() {
    // b and c are down: nothing can be committed.
    assert_eq!(
        next_with("ADE", &group('a', "abc", "de"), "bc"),
        StepDecision::Blocked
    );
    // After the change only one of three voters would be up.
    assert_eq!(
        next_with("ABCDE", &group('a', "abc", "de"), "bde"),
        StepDecision::Blocked
    );
    assert_eq!(
        next_with("ABC", &group('a', "abcde", ""), "bc"),
        StepDecision::Blocked,
        "the remaining voters are down"
    );
    assert_eq!(next_with("A", &group('a', "abc", ""), "b"), voters("a"));
}

#[test]
fn only_a_node_that_has_caught_up_gets_a_vote_or_the_leadership() {
    let mut unknown = group('a', "abc", "d");
    unknown.lag.remove(&node('d'));
    assert_eq!(next("ABD", &unknown), StepDecision::Waiting);
    assert_eq!(
        next("DBC", &lagging(group('a', "abc", "d"), "b")),
        transfer('c')
    );
    assert_eq!(
        next("DBC", &lagging(group('a', "abc", "d"), "bc")),
        StepDecision::Blocked
    );
    assert_eq!(
        next("BAC", &lagging(group('a', "abc", ""), "b")),
        StepDecision::Settled
    );
}

#[test]
fn a_joint_membership_is_finished_as_it_was_begun() {
    assert_eq!(next("ABE", &joint('a', "abc", "abd", "")), voters("abd"));
    assert_eq!(next("ABE", &joint('c', "abc", "abd", "")), transfer('a'));
    assert_eq!(
        next_with("ABE", &joint('c', "abc", "abd", ""), "ab"),
        voters("abd"),
        "no other voter can lead"
    );
}

#[test]
fn no_step_begins_while_a_change_is_under_way() {
    for base in [
        group('a', "abc", "d"),
        joint('a', "abc", "abd", ""),
        held_by(group('a', "abc", ""), "abcd"),
    ] {
        assert_eq!(
            next(
                "ABD",
                &ObservedGroup {
                    uncommitted: true,
                    ..base.clone()
                }
            ),
            StepDecision::Waiting
        );
        let begun = Some(PlacementStep::ChangeVoters(nodes("abd")));
        assert_eq!(
            next(
                "ABD",
                &ObservedGroup {
                    in_flight: begun,
                    ..base
                }
            ),
            StepDecision::Waiting
        );
    }
}

#[test]
fn without_a_leader_that_is_up_there_is_no_step() {
    assert_eq!(
        next(
            "ABD",
            &ObservedGroup {
                leader: None,
                ..group('a', "abc", "")
            }
        ),
        StepDecision::Blocked
    );
    assert_eq!(
        next_with("ABD", &group('a', "abc", ""), "a"),
        StepDecision::Blocked
    );
}

#[test]
fn replicas_of_a_replaced_row_are_removed() {
    assert_eq!(next("ABC", &group('a', "abc", "d")), remove('d'));
    assert_eq!(
        next("ABC", &held_by(group('a', "abc", ""), "abcd")),
        drop_replica('d')
    );
    assert_eq!(
        next_with("ABC", &held_by(group('a', "abc", ""), "abcd"), "d"),
        drop_replica('d'),
        "whether or not it answers"
    );
}

#[test]
fn a_replica_that_is_named_by_a_membership_or_the_table_is_not_dropped() {
    assert_eq!(
        next("ABD", &held_by(group('a', "abc", ""), "abcd")),
        add('d'),
        "it is added again"
    );
    assert_eq!(next("ABD", &group('a', "abd", "c")), remove('c'));
}

#[test]
fn a_group_does_not_wait_for_a_learner_that_does_not_answer() {
    assert_eq!(
        next_with("ADE", &lagging(group('a', "abc", "d"), "d"), "d"),
        add('e')
    );
    assert_eq!(
        next_with("ABD", &lagging(group('a', "abc", "d"), "d"), "d"),
        StepDecision::Blocked
    );
}

#[test]
fn a_node_that_has_just_come_back_is_not_preferred_yet() {
    let mut liveness = without("b");
    liveness.observe(Instant(1_000_000), nodes("abc"), |_| true);
    let at = |second: u64| {
        let limits = CatchUpLimits {
            liveness: &liveness,
            max_lag: 0,
            now: Instant(second * 1_000_000),
        };
        step::next(&row("BAC"), &group('a', "abc", ""), limits)
    };
    assert_eq!(at(10), StepDecision::Settled);
    assert_eq!(at(11), StepDecision::Prefer(node('b')));
}
