//! Resolves the seeds, through which a node first finds its cluster, to socket addresses. Some are
//! IP addresses; others are host names, which are resolved periodically.
//!
//! A host name may stand for several nodes, and its addresses may change. If resolving fails, the
//! last response stays in use. Only a few names are resolved at a time, and none is resolved again
//! before its response has come, because each look-up occupies a thread until the system's resolver
//! gives up.
//!
//! A gateway uses its seeds only while it has no home node (a storage node that gossips on its
//! behalf). At other times it resolves them only when they change, because a cluster may have
//! thousands of gateways, and in Kubernetes each look-up is about ten DNS queries.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::tasks::Tasks;
use futures_util::StreamExt;
use futures_util::stream;
use tokio::net::lookup_host;
use tokio::sync::watch;

/// The maximum number of seeds that are used.
pub const MAX_SEEDS: usize = 64;
/// The maximum number of addresses of one host name.
const MAX_ADDRESSES: usize = 32;
/// The maximum number of concurrent look-ups.
const MAX_LOOKUPS: usize = 4;

/// Keeps `addresses` equal to the addresses of `seeds` until `tasks` stop. It repeats look-ups only
/// while `needed`.
pub async fn keep_resolved(
    mut seeds: watch::Receiver<Vec<String>>,
    addresses: watch::Sender<Arc<BTreeSet<SocketAddr>>>,
    mut needed: watch::Receiver<bool>,
    interval: Duration,
    tasks: Tasks,
) {
    let mut book = SeedBook::default();
    // If the sender of `seeds` is dropped, the seeds cannot change any more, but their names must
    // still be resolved.
    let mut no_publisher = false;

    'seeds: loop {
        book.set_seeds(&seeds.borrow_and_update().clone());
        publish(&book, &addresses);

        let names: Vec<_> = book.names.keys().cloned().collect();
        let mut lookups = stream::iter(names)
            .map(look_up)
            .buffer_unordered(MAX_LOOKUPS);
        loop {
            tokio::select! {
                biased;
                () = tasks.stopping() => return,
                changed = seeds.changed(), if !no_publisher => match changed {
                    Ok(()) => continue 'seeds,
                    Err(_) => no_publisher = true,
                },
                result = lookups.next() => match result {
                    Some((name, result)) => {
                        book.record_lookup(&name, result);
                        publish(&book, &addresses);
                    }
                    None => break,
                },
            }
        }

        tokio::select! {
            biased;
            () = tasks.stopping() => return,
            changed = seeds.changed(), if !no_publisher => no_publisher = changed.is_err(),
            () = next_refresh(interval, &mut needed) => {}
        }
    }
}

async fn next_refresh(interval: Duration, needed: &mut watch::Receiver<bool>) {
    tokio::time::sleep(interval).await;
    // The sender is dropped only when the node stops.
    let _ = needed.wait_for(|is_needed| *is_needed).await;
}

type SeedLookup = Result<Vec<SocketAddr>, String>;

async fn look_up(name: String) -> (String, SeedLookup) {
    let result = match lookup_host(name.as_str()).await {
        Ok(resolved) => Ok(resolved.take(MAX_ADDRESSES).collect()),
        Err(error) => Err(error.to_string()),
    };
    (name, result)
}

fn publish(book: &SeedBook, addresses: &watch::Sender<Arc<BTreeSet<SocketAddr>>>) {
    let resolved = book.addresses();
    addresses.send_if_modified(|current| {
        let changed = **current != resolved;
        if changed {
            *current = Arc::new(resolved);
        }
        changed
    });
}

/// The seeds and their addresses.
#[derive(Debug, Default)]
struct SeedBook {
    fixed: BTreeSet<SocketAddr>,
    names: BTreeMap<String, SeedName>,
}

#[derive(Debug, Default)]
struct SeedName {
    addresses: Vec<SocketAddr>,
    /// Whether the current failure to resolve the name has been logged.
    warned: bool,
}

impl SeedBook {
    /// Replaces the seeds. Host names that remain keep their resolved addresses.
    fn set_seeds(&mut self, seeds: &[String]) {
        if seeds.len() > MAX_SEEDS {
            tracing::warn!(
                given = seeds.len(),
                "only the first {MAX_SEEDS} seeds are used"
            );
        }

        let mut fixed = BTreeSet::new();
        let mut names = BTreeMap::new();
        for seed in seeds.iter().take(MAX_SEEDS) {
            match seed.parse() {
                Ok(address) => {
                    fixed.insert(address);
                }
                Err(_) => {
                    names.insert(seed.clone(), self.names.remove(seed).unwrap_or_default());
                }
            }
        }

        self.fixed = fixed;
        self.names = names;
    }

    fn record_lookup(&mut self, name: &str, result: SeedLookup) {
        let Some(entry) = self.names.get_mut(name) else {
            return;
        };

        match result {
            Ok(addresses) => {
                if entry.warned {
                    tracing::info!(name, "the host name of the seed can be resolved again");
                }
                *entry = SeedName {
                    addresses,
                    warned: false,
                };
            }
            Err(error) if !entry.warned => {
                tracing::warn!(
                    name,
                    error,
                    "the host name of the seed cannot be resolved; it is tried again"
                );
                entry.warned = true;
            }
            Err(_) => {}
        }
    }

    fn addresses(&self) -> BTreeSet<SocketAddr> {
        self.names
            .values()
            .flat_map(|name| &name.addresses)
            .chain(&self.fixed)
            .copied()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    fn book(seeds: &[&str]) -> SeedBook {
        let mut book = SeedBook::default();
        book.set_seeds(
            &seeds
                .iter()
                .map(|seed| (*seed).to_owned())
                .collect::<Vec<_>>(),
        );
        book
    }

    #[test]
    fn addresses_are_used_at_once_and_names_from_their_first_answer() {
        let mut book = book(&["10.0.0.1:5", "[::1]:5", "cats:5", "no port"]);
        assert_eq!(
            book.addresses(),
            BTreeSet::from([at("10.0.0.1:5"), at("[::1]:5")])
        );
        book.record_lookup("cats:5", Ok(vec![at("10.0.0.2:5"), at("10.0.0.1:5")]));
        book.record_lookup("no port", Err("invalid".into()));
        assert_eq!(
            book.addresses(),
            BTreeSet::from([at("10.0.0.1:5"), at("10.0.0.2:5"), at("[::1]:5")])
        );
    }

    #[test]
    fn a_failed_look_up_keeps_the_last_answer_and_a_new_answer_replaces_it() {
        let mut book = book(&["cats:5"]);
        book.record_lookup("cats:5", Ok(vec![at("10.0.0.2:5")]));
        book.record_lookup("cats:5", Err("no network".into()));
        assert_eq!(book.addresses(), BTreeSet::from([at("10.0.0.2:5")]));
        book.record_lookup("cats:5", Ok(vec![at("10.0.0.3:5")]));
        assert_eq!(book.addresses(), BTreeSet::from([at("10.0.0.3:5")]));
    }

    #[test]
    fn a_removed_seed_is_forgotten_with_its_addresses() {
        let mut book = book(&["cats:5", "dogs:5", "10.0.0.1:5"]);
        book.record_lookup("cats:5", Ok(vec![at("10.0.0.2:5")]));
        book.record_lookup("dogs:5", Ok(vec![at("10.0.0.3:5")]));
        book.set_seeds(&["dogs:5".to_owned()]);
        book.record_lookup("cats:5", Ok(vec![at("10.0.0.4:5")]));
        assert_eq!(book.addresses(), BTreeSet::from([at("10.0.0.3:5")]));
    }

    #[test]
    fn the_number_of_seeds_is_limited() {
        let mut book = SeedBook::default();
        book.set_seeds(
            &(0..MAX_SEEDS + 5)
                .map(|n| format!("10.0.0.1:{}", n + 1))
                .collect::<Vec<_>>(),
        );
        assert_eq!(book.addresses().len(), MAX_SEEDS);
    }

    #[tokio::test(start_paused = true)]
    async fn names_are_resolved_again_only_when_they_are_needed() {
        let (sender, mut needed) = watch::channel(false);
        let mut refresh = std::pin::pin!(next_refresh(Duration::from_secs(3), &mut needed));
        assert!(
            tokio::time::timeout(Duration::from_secs(3_600), &mut refresh)
                .await
                .is_err()
        );

        sender.send_replace(true);
        assert!(tokio::time::timeout(Duration::ZERO, refresh).await.is_ok());
    }

    #[tokio::test]
    async fn the_addresses_follow_changes_of_the_seeds() {
        let (sender, seeds) = watch::channel(vec!["localhost:7".to_owned()]);
        let (found, mut addresses) = watch::channel(Arc::default());
        let tasks = Tasks::new();
        let following = keep_resolved(
            seeds,
            found,
            watch::channel(true).1,
            Duration::from_millis(5),
            tasks.clone(),
        );
        let checks = async {
            addresses
                .wait_for(|all| all.contains(&at("127.0.0.1:7")))
                .await
                .unwrap();
            sender.send_replace(vec!["10.0.0.1:8".to_owned()]);
            addresses
                .wait_for(|all| **all == BTreeSet::from([at("10.0.0.1:8")]))
                .await
                .unwrap();
            drop(sender);
            tasks.stop();
        };
        let both = async { tokio::join!(following, checks) };
        tokio::time::timeout(Duration::from_secs(20), both)
            .await
            .unwrap();
    }
}
