//! Nodes that start together, with a network that loses and delays messages, and nodes that crash.

use proptest::prelude::*;

use super::*;

const CLUSTER: ClusterId = ClusterId(7);

fn granted(cluster: u128, proposer: u64) -> BootstrapPromise {
    BootstrapPromise::Granted {
        cluster: ClusterId(cluster),
        proposer: NodeId(proposer),
    }
}

fn word(node: u64, expect: usize, promise: BootstrapPromise) -> BootstrapMessage {
    BootstrapMessage {
        node: NodeId(node),
        expect,
        promise,
    }
}

fn node(me: u64, promise: BootstrapPromise) -> BootstrapDecision {
    BootstrapDecision::new(NodeId(me), 3, promise)
}

#[test]
fn the_lowest_node_proposes_when_all_are_up() {
    let (mut low, mut high) = (
        node(1, BootstrapPromise::Free),
        node(3, BootstrapPromise::Free),
    );
    assert_eq!(low.next_step(), BootstrapStep::Poll(MissingNodes::Nodes(2)));
    low.on_response(BootstrapPromise::Free, word(2, 3, BootstrapPromise::Free));
    assert_eq!(low.next_step(), BootstrapStep::Poll(MissingNodes::Nodes(1)));
    low.on_response(BootstrapPromise::Free, word(3, 3, BootstrapPromise::Free));
    assert_eq!(low.next_step(), BootstrapStep::Propose);
    for other in [1, 2] {
        high.on_response(
            BootstrapPromise::Free,
            word(other, 3, BootstrapPromise::Free),
        );
    }
    assert_eq!(
        high.next_step(),
        BootstrapStep::Poll(MissingNodes::Proposal)
    );
}

#[test]
fn a_node_that_expects_another_number_is_not_counted_and_grants_nothing() {
    let mut one = node(1, BootstrapPromise::Free);
    one.on_response(BootstrapPromise::Free, word(2, 3, BootstrapPromise::Free));
    one.on_response(BootstrapPromise::Free, word(3, 5, BootstrapPromise::Free));
    assert_eq!(one.next_step(), BootstrapStep::Poll(MissingNodes::Nodes(1)));
    one.on_request(word(3, 5, granted(9, 3)));
    assert_eq!(one.promise(), BootstrapPromise::Free);
}

#[test]
fn the_cluster_is_formed_with_the_last_grant_and_not_before() {
    let mut one = node(1, BootstrapPromise::Free);
    one.propose(CLUSTER);
    let own = one.promise();
    one.on_response(own, word(2, 3, granted(7, 1)));
    one.on_response(own, word(2, 3, granted(7, 1)));
    assert_eq!(
        one.next_step(),
        BootstrapStep::Poll(MissingNodes::Grants(1))
    );
    one.on_response(own, word(3, 3, granted(7, 1)));
    assert_eq!(one.next_step(), BootstrapStep::Form(CLUSTER));
}

#[test]
fn a_grant_binds_until_its_proposer_reports_that_it_has_given_up() {
    let mut one = node(2, BootstrapPromise::Free);
    one.on_request(word(1, 3, granted(7, 1)));
    let bound = one.promise();
    assert_eq!(bound, granted(7, 1));
    one.on_request(word(0, 3, granted(8, 0)));
    one.on_response(bound, word(3, 3, BootstrapPromise::Free));
    one.on_response(bound, word(1, 3, granted(7, 1)));
    one.on_response(bound, word(1, 3, BootstrapPromise::Making(CLUSTER)));
    // A response to a question from before the grant does not count.
    one.on_response(BootstrapPromise::Free, word(1, 3, BootstrapPromise::Free));
    assert_eq!(one.promise(), bound);
    one.on_response(bound, word(1, 3, granted(8, 0)));
    assert_eq!(one.promise(), BootstrapPromise::Free);
}

#[test]
fn a_node_that_has_granted_a_proposal_joins_no_other_cluster() {
    let mut one = node(2, granted(7, 1));
    one.on_response(
        one.promise(),
        word(5, 3, BootstrapPromise::Member(ClusterId(8))),
    );
    assert_eq!(
        one.next_step(),
        BootstrapStep::Poll(MissingNodes::Proposer(NodeId(1)))
    );
    one.on_response(one.promise(), word(3, 3, BootstrapPromise::Member(CLUSTER)));
    assert_eq!(
        one.next_step(),
        BootstrapStep::Join(BTreeSet::from([NodeId(3)]))
    );
}

#[test]
fn of_two_proposers_the_higher_gives_up() {
    let (mut low, mut high) = (node(1, granted(7, 1)), node(2, granted(8, 2)));
    low.on_request(high.message());
    assert_eq!(low.promise(), granted(7, 1));
    high.on_request(low.message());
    assert_eq!(high.promise(), granted(7, 1));
}

#[derive(Debug, Clone)]
enum FormingEvent {
    /// A node queries another one; the response has not arrived yet.
    Ask(usize, usize),
    /// The response arrives, or is lost.
    Arrive(usize),
    Lose(usize),
    /// A node does what it has to do next.
    Act(usize),
    /// It proposes although others may have proposed: even then there must be only one cluster.
    Propose(usize),
    /// A node starts or restarts, with what its disk has.
    Start(usize),
    Silence(usize, usize),
}

fn event(nodes: usize) -> impl Strategy<Value = FormingEvent> {
    let one = 0..nodes;
    prop_oneof![
        8 => (one.clone(), one.clone()).prop_map(|(a, b)| FormingEvent::Ask(a, b)),
        8 => (0..64_usize).prop_map(FormingEvent::Arrive),
        2 => (0..64_usize).prop_map(FormingEvent::Lose),
        5 => one.clone().prop_map(FormingEvent::Act),
        3 => one.clone().prop_map(FormingEvent::Propose),
        1 => one.clone().prop_map(FormingEvent::Start),
        1 => (one.clone(), one).prop_map(|(a, b)| FormingEvent::Silence(a, b)),
    ]
}

/// A response that has not arrived: the node that asked, which of its starts that was, and its
/// promise at that time.
struct DelayedResponse {
    to: usize,
    life: u32,
    asked: BootstrapPromise,
    word: BootstrapMessage,
}

struct FormingNodes {
    expect: usize,
    /// `None`: it has not started yet.
    nodes: Vec<Option<BootstrapDecision>>,
    lives: Vec<u32>,
    responses: Vec<DelayedResponse>,
    made: BTreeSet<ClusterId>,
    proposed: u128,
}

impl FormingNodes {
    fn new(nodes: usize, expect: usize) -> Self {
        let (nodes, lives) = (vec![None; nodes], vec![0; nodes]);
        Self {
            expect,
            nodes,
            lives,
            responses: Vec::new(),
            made: BTreeSet::new(),
            proposed: 0,
        }
    }

    fn start(&mut self, at: usize) {
        let promise = self.nodes[at]
            .as_ref()
            .map_or(BootstrapPromise::Free, BootstrapDecision::promise);
        self.nodes[at] = Some(BootstrapDecision::new(
            NodeId(at as u64),
            self.expect,
            promise,
        ));
        self.lives[at] += 1;
    }

    fn ask(&mut self, from: usize, to: usize) {
        let Some(asker) = self.nodes[from]
            .as_ref()
            .filter(|_| from != to)
            .map(BootstrapDecision::message)
        else {
            return;
        };
        let Some(asked) = &mut self.nodes[to] else {
            return;
        };
        asked.on_request(asker);
        let word = asked.message();
        self.responses.push(DelayedResponse {
            to: from,
            life: self.lives[from],
            asked: asker.promise,
            word,
        });
    }

    fn arrive(&mut self, at: usize) {
        if self.responses.is_empty() {
            return;
        }
        let DelayedResponse {
            to,
            life,
            asked,
            word,
        } = self.responses.remove(at % self.responses.len());
        if let Some(node) = self.nodes[to].as_mut().filter(|_| self.lives[to] == life) {
            node.on_response(asked, word);
        }
    }

    fn act(&mut self, at: usize) {
        let Some(node) = &mut self.nodes[at] else {
            return;
        };
        match node.next_step() {
            BootstrapStep::Poll(_) => {}
            BootstrapStep::Propose => self.propose(at),
            BootstrapStep::Form(cluster) => {
                self.made.insert(cluster);
                node.on_joined(cluster);
            }
            BootstrapStep::Join(members) => {
                let Some(Some(member)) =
                    members.first().map(|member| &self.nodes[member.0 as usize])
                else {
                    return;
                };
                let BootstrapPromise::Member(cluster) = member.promise() else {
                    return;
                };
                self.nodes[at].as_mut().expect("it runs").on_joined(cluster);
            }
        }
    }

    fn propose(&mut self, at: usize) {
        if let Some(node) = self.nodes[at]
            .as_mut()
            .filter(|node| node.promise() == BootstrapPromise::Free)
        {
            self.proposed += 1;
            node.propose(ClusterId(self.proposed));
        }
    }

    fn on(&mut self, event: &FormingEvent) {
        match *event {
            FormingEvent::Ask(from, to) => self.ask(from, to),
            FormingEvent::Arrive(at) => self.arrive(at),
            FormingEvent::Lose(at) if !self.responses.is_empty() => {
                self.responses.remove(at % self.responses.len());
            }
            FormingEvent::Lose(_) => {}
            FormingEvent::Act(at) => self.act(at),
            FormingEvent::Propose(at) => self.propose(at),
            FormingEvent::Start(at) => self.start(at),
            FormingEvent::Silence(at, silent) => {
                if let Some(node) = &mut self.nodes[at] {
                    node.on_unresponsive(NodeId(silent as u64));
                }
            }
        }
    }

    /// All nodes run and reach each other.
    fn heal(&mut self) {
        for at in 0..self.nodes.len() {
            if self.nodes[at].is_none() {
                self.start(at);
            }
        }
        for _ in 0..10 {
            for from in 0..self.nodes.len() {
                for to in 0..self.nodes.len() {
                    self.ask(from, to);
                }
                while !self.responses.is_empty() {
                    self.arrive(0);
                }
                self.act(from);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, ..ProptestConfig::default() })]

    /// Even if nodes crash, start late or cannot be reached, there is at most one cluster, and one
    /// in the end.
    #[test]
    fn there_is_never_a_second_cluster_and_always_one_in_the_end(
        (expect, nodes, events) in (1..=4_usize).prop_flat_map(|expect| {
            (Just(expect), expect..2 * expect).prop_flat_map(|(expect, nodes)| {
                (Just(expect), Just(nodes), prop::collection::vec(event(nodes), 0..250))
            })
        })
    ) {
        let mut world = FormingNodes::new(nodes, expect);
        for event in &events {
            world.on(event);
            prop_assert!(world.made.len() <= 1, "{:?}", world.made);
        }
        world.heal();
        prop_assert_eq!(world.made.len(), 1);
        let cluster = *world.made.first().expect("one");
        for node in world.nodes.iter().flatten() {
            prop_assert_eq!(node.promise(), BootstrapPromise::Member(cluster));
        }
    }
}
