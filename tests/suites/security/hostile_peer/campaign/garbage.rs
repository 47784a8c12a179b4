//! Requests that are not well-formed, or only nearly.

use std::time::Duration;

use bytes::Bytes;
use callboard_network::peer::PeerError;
use futures_util::{StreamExt, stream};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Campaign, all_targets, send};
use crate::hostile_peer::attacks::Target;
use crate::hostile_peer::peer::Outcome;
use crate::hostile_peer::table;

/// How many mutations of each attack and each twin are sent.
const MUTATIONS: usize = 12;
/// The timeout of a mutated request, which may have become a long poll.
const GARBAGE_TIMEOUT: Duration = Duration::from_secs(2);
const CONCURRENT_GARBAGE: usize = 8;

impl Campaign {
    /// Sends garbage as every call, and mutations of each attack and twin. No link may break.
    pub async fn send_garbage(&self) {
        let mut random = StdRng::seed_from_u64(71);
        let mut requests = Vec::new();
        for call in table::read() {
            for body in garbage(&mut random) {
                let targets = all_targets(&call.name).iter();
                requests.extend(targets.map(|target| (*target, call.name.clone(), body.clone())));
            }
        }
        for attack in self.attacks() {
            for body in attack.twin.iter().chain([&attack.body]) {
                let mutations = (0..MUTATIONS).map(|_| mutate(body, &mut random));
                requests.extend(mutations.map(|it| (attack.target, attack.call.to_owned(), it)));
            }
        }

        let send_one = async |(target, call, body): (Target, String, Bytes)| {
            for outcome in send(&self.attacker, target, &call, &body, GARBAGE_TIMEOUT).await {
                let is_lost = matches!(outcome, Outcome::Unanswered(PeerError::Lost(_)));
                assert!(!is_lost, "{call} at {target:?}, with {body:?}: {outcome:?}");
            }
        };
        let requests = stream::iter(requests);
        requests
            .for_each_concurrent(CONCURRENT_GARBAGE, send_one)
            .await;
    }
}

fn garbage(random: &mut StdRng) -> [Bytes; 5] {
    [
        Bytes::new(),
        "null".into(),
        "[".repeat(10_000).into(),
        vec![0xff; 64].into(),
        (0..256).map(|_| random.random::<u8>()).collect(),
    ]
}

/// Truncates the body, or changes one of its bytes.
fn mutate(body: &[u8], random: &mut StdRng) -> Bytes {
    let mut body = body.to_vec();
    if !body.is_empty() {
        let position = random.random_range(0..body.len());
        match random.random_range(0..4) {
            0 => body.truncate(position),
            1 => body[position] = random.random(),
            _ => body[position] ^= 1 << random.random_range(0..8),
        }
    }
    body.into()
}
