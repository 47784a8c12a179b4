//! Checks the activation fence against a model of the app, with random events: dispatches of
//! several owners (some of them superseded), lapses, `DELETE`s with and without a response, and
//! restarts.

use callboard_types::{Activation, ClusterId, NodeId, ReentrancyId};
use callboard_util::Instant;
use proptest::prelude::*;
use proptest::sample::Index;

use super::*;

const ACTORS: usize = 3;

#[derive(Debug, Clone)]
enum FenceEvent {
    Open {
        actor: usize,
        epoch: u64,
        activation: u64,
        opens: bool,
        session: usize,
        chain: Option<usize>,
    },
    Deliver {
        which: Index,
    },
    End {
        which: Index,
    },
    Close {
        actor: usize,
        epoch: u64,
        activation: u64,
    },
    Cut {
        actor: usize,
    },
    Carry {
        which: Index,
        response: DeleteResponse,
    },
    Background,
    Write {
        actor: usize,
    },
    Lapse {
        session: usize,
    },
    Claim {
        epoch: u64,
        superseded: bool,
    },
    AppGone,
}

fn event() -> impl Strategy<Value = FenceEvent> {
    let response =
        prop_oneof![3 => Just(DeleteResponse::Received), 1 => Just(DeleteResponse::Missing)];
    let actor = 0..ACTORS;
    prop_oneof![
        20 => (actor.clone(), 1..4_u64, 1..5_u64, prop::bool::weighted(0.6), 0..3_usize, prop::option::of(0..2_usize)).prop_map(
            |(actor, epoch, activation, opens, session, chain)| FenceEvent::Open { actor, epoch, activation, opens, session, chain }
        ),
        12 => any::<Index>().prop_map(|which| FenceEvent::Deliver { which }),
        14 => any::<Index>().prop_map(|which| FenceEvent::End { which }),
        5 => (actor.clone(), 1..4_u64, 1..5_u64).prop_map(|(actor, epoch, activation)| FenceEvent::Close { actor, epoch, activation }),
        3 => actor.clone().prop_map(|actor| FenceEvent::Cut { actor }),
        12 => (any::<Index>(), response).prop_map(|(which, response)| FenceEvent::Carry { which, response }),
        2 => Just(FenceEvent::Background),
        8 => actor.prop_map(|actor| FenceEvent::Write { actor }),
        1 => (0..3_usize).prop_map(|session| FenceEvent::Lapse { session }),
        1 => (1..4_u64, any::<bool>()).prop_map(|(epoch, superseded)| FenceEvent::Claim { epoch, superseded }),
        1 => Just(FenceEvent::AppGone),
    ]
}

#[derive(Debug, Clone)]
struct Sent {
    actor: usize,
    pass: TurnPass,
    token: FencingToken,
    chain: Option<usize>,
    delivered: bool,
    cut: bool,
    /// The app's process that got it.
    process: u32,
}

/// What is true of one actor, in the app and outside it.
#[derive(Debug, Default, Clone)]
struct Known {
    /// The token whose state the instance in the app may have cached.
    cached: Option<FencingToken>,
    /// The highest token seen since the fence knows the actor.
    highest: Option<FencingToken>,
    /// The instance was put in doubt, and no `DELETE` was answered since.
    doubt: bool,
}

struct FencedApp {
    fence: ActivationFence,
    keys: Vec<ActorKey>,
    known: Vec<Known>,
    flights: Vec<Sent>,
    carriers: Vec<(usize, InstanceRemoval)>,
    /// The session that each actor's last dispatch came in.
    sessions: Vec<Option<SessionId>>,
    floor: u64,
    last_write: u64,
    process: u32,
}

fn token(epoch: u64, activation: u64) -> FencingToken {
    FencingToken {
        cluster: ClusterId(1),
        recovery_generation: 0,
        partition: PartitionId(0),
        epoch: Epoch(epoch),
        activation: Activation(activation),
    }
}

/// 0 stands for an owner on the same node.
fn session(number: usize) -> Option<SessionId> {
    (number > 0).then_some(SessionId {
        owner: NodeId(number as u64),
        number: 1,
    })
}

impl FencedApp {
    fn new(listed: &[usize]) -> Self {
        let keys: Vec<ActorKey> = (0..ACTORS)
            .map(|actor| ActorKey::new("n", "t", actor.to_string()))
            .collect();
        let mut known = vec![Known::default(); ACTORS];
        let mut fence = ActivationFence::new(FenceLimits::default());
        for &actor in listed {
            fence.add_leftover(keys[actor].clone());
            known[actor] = Known {
                cached: Some(token(0, 0)),
                highest: None,
                doubt: true,
            };
        }
        Self {
            fence,
            keys,
            known,
            flights: Vec::new(),
            carriers: Vec::new(),
            sessions: vec![None; ACTORS],
            floor: 0,
            last_write: 0,
            process: 0,
        }
    }

    fn apply(&mut self, event: &FenceEvent) {
        match *event {
            FenceEvent::Open {
                actor,
                epoch,
                activation,
                opens,
                session: number,
                chain,
            } => {
                self.open(
                    actor,
                    token(epoch, activation),
                    opens,
                    session(number),
                    chain,
                );
            }
            FenceEvent::Deliver { which } => self.deliver(which),
            FenceEvent::Cut { actor } => self.cut(actor),
            FenceEvent::End { which } if !self.flights.is_empty() => {
                self.end(which.index(self.flights.len()))
            }
            FenceEvent::Close {
                actor,
                epoch,
                activation,
            } => self.close(actor, token(epoch, activation)),
            FenceEvent::Carry { which, response } if !self.carriers.is_empty() => {
                self.carry(which.index(self.carriers.len()), response);
            }
            FenceEvent::End { .. } | FenceEvent::Carry { .. } => {}
            FenceEvent::Background => {
                for key in self.fence.pending_removals(1, |_| true) {
                    let actor = self
                        .keys
                        .iter()
                        .position(|other| *other == key)
                        .expect("known");
                    let removal = self
                        .fence
                        .begin_removal(&key)
                        .expect("no removal of a listed actor is under way");
                    assert!(self.known[actor].doubt);
                    self.carriers.push((actor, removal));
                }
            }
            FenceEvent::Write { actor } => self.write(actor),
            FenceEvent::Lapse { session: number } => {
                if let Some(session) = session(number) {
                    self.fence.mark_lapsed(session, None);
                    for actor in 0..ACTORS {
                        self.known[actor].doubt |=
                            self.sessions[actor] == Some(session) && self.lives(actor).is_some();
                    }
                }
            }
            FenceEvent::Claim { epoch, superseded } => {
                self.fence.seal(PartitionId(0), 0, Epoch(epoch));
                self.floor = self.floor.max(epoch);
                if superseded {
                    self.fence.supersede(PartitionId(0));
                    for actor in 0..ACTORS {
                        let lives = self.lives(actor);
                        self.known[actor].doubt |=
                            lives.is_some_and(|token| token.epoch.0 < self.floor);
                    }
                }
            }
            FenceEvent::AppGone => {
                self.fence.on_app_gone();
                self.process += 1;
                self.known.fill(Known::default());
                assert!(self.fence.is_empty());
            }
        }
        self.check();
    }

    fn check(&mut self) {
        let running = self
            .fence
            .instances
            .iter()
            .map(|(_, instance)| instance.running().count())
            .sum::<usize>();
        assert_eq!(self.fence.running, running);
        for actor in 0..ACTORS {
            if !self.knows(actor) {
                // An actor that the fence has forgotten is not in the app.
                assert_eq!(
                    self.known[actor].cached, None,
                    "actor {actor} is in the app, and the fence does not know it"
                );
                self.known[actor] = Known::default();
            }
        }
    }

    fn knows(&self, actor: usize) -> bool {
        self.fence.instances.find(&self.keys[actor]).is_some()
    }

    /// The token of the actor's instance, in the app or on the way to it. A turn that was cut off
    /// proves neither.
    fn lives(&self, actor: usize) -> Option<FencingToken> {
        let flying = self
            .flights
            .iter()
            .find(|sent| sent.actor == actor && sent.process == self.process && !sent.cut);
        self.known[actor].cached.or(flying.map(|sent| sent.token))
    }

    fn in_flight(&self, actor: usize) -> usize {
        let runs = |sent: &&Sent| sent.actor == actor && sent.process == self.process && !sent.cut;
        self.flights.iter().filter(runs).count()
    }

    /// As the host does: only for an instance that is being removed or is in doubt.
    fn cut(&mut self, actor: usize) {
        if self.knows(actor) && self.fence.current_token(&self.keys[actor]).is_none() {
            self.fence.cut_off(&self.keys[actor]);
            let process = self.process;
            let ours = self
                .flights
                .iter_mut()
                .filter(|sent| sent.actor == actor && sent.process == process);
            let mut still_runs = false;
            for sent in ours {
                sent.cut = true;
                still_runs |= sent.delivered;
            }
            // A turn that was never sent leaves nothing behind.
            self.known[actor].doubt &= self.known[actor].cached.is_some();
            self.known[actor].doubt |= still_runs;
        }
    }

    /// Whether a turn of the token is in the app and was not cut off; of the chain, if one is
    /// named.
    fn is_in_turn(&self, actor: usize, token: FencingToken, chain: Option<usize>) -> bool {
        self.flights.iter().any(|sent| {
            (sent.actor, sent.token, sent.process) == (actor, token, self.process)
                && (sent.delivered && !sent.cut)
                && (chain.is_none() || sent.chain == chain)
        })
    }

    fn open(
        &mut self,
        actor: usize,
        token: FencingToken,
        opens: bool,
        session: Option<SessionId>,
        chain: Option<usize>,
    ) {
        let name = chain.map(|number| ReentrancyId::from(number.to_string()));
        let dispatch = DispatchHeader {
            token,
            opens,
            session,
            chain: name.as_ref(),
            idle_deadline: Instant(1),
        };
        let verdict = self.fence.open(&self.keys[actor], dispatch);
        let fenced = token.epoch.0 < self.floor
            || self.known[actor]
                .highest
                .is_some_and(|highest| token.rank() < highest.rank());
        assert_eq!(
            verdict == DispatchVerdict::Fenced,
            fenced,
            "a token is fenced if it is below the floor or the highest seen"
        );
        if fenced {
            return;
        }
        self.floor = self.floor.max(token.epoch.0);
        let continues = chain.is_some() && self.is_in_turn(actor, token, chain);
        let known = &mut self.known[actor];
        if verdict != DispatchVerdict::NotActive || known.highest.is_some() {
            known.highest = Some(token);
        }
        match verdict {
            DispatchVerdict::Go { pass, record } => {
                assert!(
                    !known.doubt || continues,
                    "an instance in doubt gets no other turn"
                );
                assert!(
                    known.cached.is_none_or(|cached| cached == token),
                    "a turn would see state of another token"
                );
                assert!(opens || !record);
                let beside = self.flights.iter().find(|sent| {
                    sent.actor == actor
                        && sent.process == self.process
                        && sent.delivered
                        && sent.token != token
                });
                assert!(beside.is_none(), "a turn runs beside one of another token");
                self.sessions[actor] = session;
                self.flights.push(Sent {
                    actor,
                    pass,
                    token,
                    chain,
                    delivered: false,
                    cut: false,
                    process: self.process,
                });
            }
            DispatchVerdict::Seal(removal) => {
                known.doubt = true;
                self.carriers.push((actor, removal));
                assert_eq!(removal.in_flight, self.in_flight(actor));
            }
            DispatchVerdict::Sealed => assert!(
                self.carriers.iter().any(|&(other, _)| other == actor)
                    || self
                        .flights
                        .iter()
                        .any(|sent| sent.actor == actor && sent.cut && sent.delivered)
            ),
            DispatchVerdict::NotActive => assert!(!opens),
            DispatchVerdict::Fenced | DispatchVerdict::Full => {
                unreachable!("excluded above, and below the limit")
            }
        }
    }

    fn deliver(&mut self, which: Index) {
        if self.flights.is_empty() {
            return;
        }
        let at = which.index(self.flights.len());
        let sent = &mut self.flights[at];
        if self.fence.may_send(&self.keys[sent.actor], sent.pass) {
            assert_eq!(
                sent.process, self.process,
                "a pass does not survive the app"
            );
            sent.delivered = true;
            self.known[sent.actor].cached = Some(sent.token);
        }
    }

    fn end(&mut self, at: usize) {
        let sent = self.flights.swap_remove(at);
        if sent.delivered && sent.process == self.process {
            // A handler may create the instance at any time before its end.
            self.known[sent.actor].cached = Some(sent.token);
        }
        let key = &self.keys[sent.actor];
        let left = if sent.delivered {
            self.fence.end_turn(key, sent.pass)
        } else {
            self.fence.cancel_turn(key, sent.pass)
        };
        let running = self.in_flight(sent.actor);
        match left {
            RemovalProgress::Running(count) => {
                assert_eq!((count, sent.process), (running, self.process))
            }
            RemovalProgress::Quiet => assert_eq!((running, sent.process), (0, self.process)),
            RemovalProgress::Gone if sent.process == self.process => {
                assert!(sent.cut || (!sent.delivered && running == 0));
                self.known[sent.actor].doubt &= sent.cut;
            }
            RemovalProgress::Gone => {}
        }
    }

    fn close(&mut self, actor: usize, token: FencingToken) {
        match self.fence.close(&self.keys[actor], token) {
            CloseVerdict::Delete(removal) => {
                assert_eq!(removal.previous, Some(token));
                self.carriers.push((actor, removal));
            }
            CloseVerdict::Sealed => assert!(self.carriers.iter().any(|&(other, _)| other == actor)),
            CloseVerdict::Fenced => assert!(
                token.epoch.0 < self.floor
                    || self.known[actor]
                        .highest
                        .is_some_and(|highest| token.rank() < highest.rank())
            ),
            CloseVerdict::NotActive => {
                let is_left = |sent: &Sent| {
                    sent.actor == actor && sent.process == self.process && sent.delivered
                };
                let cut_off = self.flights.iter().any(|sent| is_left(sent) && sent.cut);
                assert!(
                    cut_off || self.known[actor].cached != Some(token),
                    "the instance gets no DELETE"
                );
            }
        }
    }

    fn carry(&mut self, at: usize, response: DeleteResponse) {
        let (actor, removal) = self.carriers[at];
        let wanted = self.fence.is_removing(&self.keys[actor], removal.id);
        if wanted && self.in_flight(actor) > 0 {
            return;
        }
        self.carriers.swap_remove(at);
        if wanted {
            let known = &mut self.known[actor];
            assert!(
                known.cached.is_some(),
                "a DELETE of an actor that the app was not given"
            );
            let is_there =
                |sent: &Sent| sent.actor == actor && sent.process == self.process && sent.delivered;
            assert!(
                !self.flights.iter().any(is_there),
                "a DELETE of an instance that a handler may be making"
            );
            match response {
                DeleteResponse::Received => {
                    known.cached = None;
                    known.doubt = false;
                }
                DeleteResponse::Refused | DeleteResponse::Missing => known.doubt = true,
            }
        }
        self.fence
            .finish_removal(&self.keys[actor], removal.id, response);
    }

    fn write(&mut self, actor: usize) {
        let known = &self.known[actor];
        let response = self.fence.token_for_write(&self.keys[actor]);
        match response {
            WriteToken::Token(token, number) => {
                assert!(
                    !known.doubt || self.is_in_turn(actor, token, None),
                    "an instance in doubt writes at rest"
                );
                assert!(token.epoch.0 >= self.floor);
                assert_eq!(known.highest, Some(token), "a superseded instance writes");
                assert!(number.0 > self.last_write);
                self.last_write = number.0;
            }
            WriteToken::Sealed => assert!(self.knows(actor)),
            WriteToken::Missing => assert_eq!(known.cached, None, "the app has it"),
        }
        let counts = self.fence.current_token(&self.keys[actor]).is_some();
        assert!(!counts || matches!(response, WriteToken::Token(..)));
    }

    /// Turns end, deletes are answered: then every actor can be activated by the highest epoch.
    fn heal(&mut self) {
        while !self.flights.is_empty() {
            self.end(0);
            self.check();
        }
        for actor in 0..ACTORS {
            let top = token(self.floor.max(3), 100);
            for _ in 0..3 {
                while !self.carriers.is_empty() {
                    self.carry(0, DeleteResponse::Received);
                    self.check();
                }
                if self.in_flight(actor) == 0 {
                    self.open(actor, top, true, None, None);
                }
            }
            assert!(
                self.in_flight(actor) > 0,
                "actor {actor} cannot be activated"
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_turn_sees_the_state_of_another_token_and_superseded_tokens_are_refused(
        listed in prop::sample::subsequence(vec![0, 1, 2], 0..=ACTORS),
        events in prop::collection::vec(event(), 1..200),
    ) {
        let mut world = FencedApp::new(&listed);
        for event in &events {
            world.apply(event);
        }
        world.heal();
    }
}
