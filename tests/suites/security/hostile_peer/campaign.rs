//! The attacker at work: what he sends, and how each request must end.

mod garbage;
mod invocation;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_proto::calls::{self as wire, actor_request::Request};
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_types::{ActorKey, NodeId};
use futures_util::future::join_all;
use prost::Message;

use super::attacks::{self, Attack, Cast, Target, wire_key};
use super::disguise::{Announcement, Disguise, FALSE_ALARM, LIES};
use super::inbox::INVOCATION;
use super::peer::{Applicant, Outcome, Peer};
use super::production::{PARTITIONS, Production};
use super::table::{self, UNSERVED_KINDS, find_kind, kind_name};

pub struct Campaign {
    applicant: Applicant,
    attacker: Peer,
}

impl Campaign {
    /// Enrols the attacker, and waits until the storage node has asked for his details.
    pub async fn begin(production: &Production) -> Self {
        let member = Peer::with_join_token(&production.storage).await;
        let disguise = Arc::new(Disguise::copy_bank(&member).await);
        let applicant = Applicant::enrol(&production.storage).await;

        let liar = disguise.clone();
        let respond = Arc::new(move |call: &str, request| liar.respond(call, request));
        let attacker = Peer::enrolled(&production.storage, &applicant, respond).await;
        let announcer = attacker.clone();
        tokio::spawn(async move { disguise.announce(&announcer).await });

        let campaign = Self {
            applicant,
            attacker,
        };
        campaign.wait_for_calls(&["Hosted"]).await;
        campaign
    }

    pub async fn renew_certificate(&self) {
        self.applicant.renew().await;
        self.attacker.links.renew();
    }

    pub fn received(&self) -> Vec<u8> {
        self.attacker.inbox.bytes()
    }

    /// Sends each call that no sidecar may send, by all routes. Every handler must forbid it, and
    /// there must be one.
    pub async fn send_closed_calls(&self) {
        let mut wrong = Vec::new();
        for call in table::read().into_iter().filter(|call| !call.is_open) {
            let mut outcomes = self.send_everywhere(&call.name, Bytes::new()).await;
            outcomes.retain(|outcome| *outcome != Outcome::NotServed);
            outcomes.dedup();
            if outcomes != [Outcome::Forbidden] {
                wrong.push(format!("{}: {outcomes:?}", call.name));
            }
        }

        for name in UNSERVED_KINDS.map(kind_name) {
            let outcomes = self.send_everywhere(&name, Bytes::new()).await;
            if outcomes.iter().any(|it| *it != Outcome::NotServed) {
                wrong.push(format!("{name} is served: {outcomes:?}"));
            }
        }
        assert!(wrong.is_empty(), "not forbidden: {wrong:#?}");
    }

    /// Sends each attack and its twin.
    pub async fn send_attacks(&self) {
        let mut wrong = Vec::new();
        for attack in self.attacks() {
            let Attack {
                call,
                intent,
                target,
                ..
            } = attack;
            let outcomes = send(&self.attacker, target, call, &attack.body, TIMEOUT).await;
            if let Some(outcome) = outcomes.iter().find(|outcome| !attack.expects(outcome)) {
                wrong.push(format!("{call}, to {intent}: {outcome:?}"));
            }

            let Some(twin) = &attack.twin else { continue };
            let outcomes = send(&self.attacker, target, call, twin, TIMEOUT).await;
            if !outcomes.iter().any(|it| matches!(it, Outcome::Answered(_))) {
                wrong.push(format!("{call}, the twin of `{intent}`: {:?}", outcomes[0]));
            }
        }
        assert!(wrong.is_empty(), "unexpected outcomes: {wrong:#?}");
    }

    /// Sends the attacks that only read from another node.
    pub async fn send_reads_from(&self, member: &Peer) {
        for attack in self.attacks().iter().filter(|attack| attack.is_read) {
            let outcomes = send(member, attack.target, attack.call, &attack.body, TIMEOUT).await;
            assert!(!outcomes.contains(&Outcome::Forbidden), "{}", attack.intent);
        }
    }

    /// Waits until the attacker has been asked everything about which he lies.
    pub async fn wait_until_all_lies_are_told(&self) {
        self.wait_for_calls(&LIES).await;
    }

    /// Asserts that the cluster sees the attacker as what he is, and ignores his alarms.
    pub async fn assert_unmasked(&self, production: &Production) {
        let member = Peer::with_join_token(&production.storage).await;
        let seen = Announcement::read(&member, self.attacker.node()).await;
        let seen = seen.expect("the attacker is in the view");
        let me = seen.me();

        let identity = [
            &me["role"],
            &me["namespace"],
            &me["app_id"],
            &me["app"]["id"],
        ];
        assert_eq!(identity, ["gateway", "dev", "blog", "blog"]);
        assert!(me["topics_at_limit"].is_null(), "{me}");
        assert!(seen.0.get("own").is_none_or(String::is_empty));

        let status = production
            .storage
            .get("/cluster/v1/status")
            .send()
            .await
            .json();
        let problems = status["problems"].as_array().expect("a list");
        assert!(
            problems.iter().all(|it| it["kind"] != FALSE_ALARM),
            "{status}"
        );
    }

    pub fn assert_audited(&self, production: &Production) {
        let attacker = self.attacker.node().to_string();
        let is_refusal = |line: &str| {
            let parts = ["audit", "refused a message", &attacker];
            parts.iter().all(|part| line.contains(part))
        };

        for node in [&production.storage, &production.bank] {
            assert!(node.log().lines().any(is_refusal), "{}", node.app_id());
        }
    }

    /// Asserts that the attacker has got no turn, event, work, invocation or query for `prod`.
    pub fn assert_no_request_names_prod(&self) {
        let mut requests = self.attacker.inbox.requests();
        requests.retain(|(call, body)| {
            call == INVOCATION || memchr::memmem::find(body, b"prod").is_some()
        });
        assert!(requests.is_empty(), "{requests:#?}");
    }

    fn attacks(&self) -> Vec<Attack> {
        attacks::all(Cast {
            attacker: self.attacker.node(),
            attacker_start: self.attacker.node_start,
            attacker_address: self.attacker.address,
            storage: self.attacker.storage,
            bank: self.attacker.bank(),
        })
    }

    async fn wait_for_calls(&self, calls: &[&str]) {
        for wanted in calls {
            eventually(
                TIMEOUT,
                &format!("the attacker gets {wanted}"),
                async || {
                    let requests = self.attacker.inbox.requests();
                    requests
                        .iter()
                        .any(|(call, _)| call == wanted)
                        .then_some(())
                },
            )
            .await;
        }
    }

    async fn send_everywhere(&self, call: &str, body: Bytes) -> Vec<Outcome> {
        let targets = all_targets(call).iter();
        let sent = targets.map(|target| send(&self.attacker, *target, call, &body, TIMEOUT));
        join_all(sent).await.concat()
    }
}

/// Returns where a handler of the call can be. The services of owners have only calls with names.
fn all_targets(call: &str) -> &'static [Target] {
    match find_kind(call) {
        Some(_) => &[Target::Storage, Target::Bank],
        None => &[Target::Storage, Target::Bank, Target::Owners],
    }
}

/// Sends a request, and returns its outcome at the node, or at the owner of each partition.
async fn send(
    from: &Peer,
    target: Target,
    call: &str,
    body: &Bytes,
    timeout: Duration,
) -> Vec<Outcome> {
    let to_node = |node: NodeId| from.send(node, call, body.clone(), timeout);
    let to_owner = |partition| {
        let request = service_call(call, partition, body.clone());
        from.send(from.storage, "ActorRequest", request, timeout)
    };

    match target {
        Target::Storage => vec![to_node(from.storage).await],
        Target::Bank => vec![to_node(from.bank()).await],
        Target::Owners => join_all((0..PARTITIONS).map(to_owner)).await,
    }
}

fn service_call(service: &str, partition: u32, body: Bytes) -> Bytes {
    let request = wire::ActorRequest {
        actor: Some(wire_key(&ActorKey::new("dev", service, "0"))),
        request: Some(Request::Service(wire::ServiceCall {
            service: service.to_owned(),
            partition,
            modulus: PARTITIONS,
            body,
        })),
        app_node: None,
    };
    request.encode_to_vec().into()
}
