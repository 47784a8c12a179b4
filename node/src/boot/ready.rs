//! Announces the node when it is ready, and logs what the start waits for if it takes long.

use std::sync::Arc;
use std::time::Duration;

use callboard_api::{NodeContext, NodePhase};
use callboard_base::clock;
use callboard_util::Instant;

use super::announcer::StartupAnnouncer;

/// Longer than a step of the start takes on a slow disk.
pub const LATE: Duration = Duration::from_secs(10);
/// A node waits this long for all partitions, which is longer than an election. Then it serves
/// those that have an owner.
const FOR_ALL_PARTITIONS: Duration = Duration::from_secs(5);

/// Logs again and again what the start waits for, so that an operator can see why a node does not
/// become ready.
pub async fn warn_when_late<T>(what: &str, waiting: impl Future<Output = T>) -> T {
    tokio::pin!(waiting);
    loop {
        match tokio::time::timeout(LATE, &mut waiting).await {
            Ok(done) => return done,
            Err(_) => tracing::warn!("the node is not ready: it waits for {what}"),
        }
    }
}

/// Announces the node when the partitions have owners and the app has been reached. A node without
/// an app waits for the partitions only.
pub async fn announce_when_ready(
    node: Arc<NodeContext>,
    announce: StartupAnnouncer,
    began: Instant,
) {
    tokio::select! {
        biased;
        () = node.tasks().stopping() => return,
        () = warn_when_late("an owner of a partition", node.actors.served(FOR_ALL_PARTITIONS)) => {}
    }
    tokio::select! {
        biased;
        () = node.tasks().stopping() => return,
        () = node.cluster.operator_tokens.wait_for_files() => {}
    }
    if node.config.app.is_some() {
        let mut app = node.app().watch();
        tokio::select! {
            biased;
            () = node.tasks().stopping() => return,
            reached = app.wait_for(|view| view.config_read) => if reached.is_err() { return },
        }
    }
    // An event that is published from here on reaches the subscriptions of this app.
    node.subscriber.started().await;
    let is_ready = node.phase.send_if_modified(|phase| {
        let starting = *phase < NodePhase::Ready;
        if starting {
            *phase = NodePhase::Ready;
        }
        starting
    });
    // The node is already stopping, for example because its app has ended.
    if !is_ready {
        return;
    }
    if node.config.app.is_none() {
        announce.until_app_runs().await;
    }
    announce.ready(
        &node.config,
        &node.ports,
        clock::monotonic().saturating_since(began),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_warning_about_a_late_start_does_not_end_the_wait() {
        let began = tokio::time::Instant::now();
        let done = warn_when_late("nothing", async {
            tokio::time::sleep(LATE * 3).await;
            7
        });
        assert_eq!((done.await, began.elapsed()), (7, LATE * 3));
    }
}
