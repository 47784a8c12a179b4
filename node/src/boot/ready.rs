//! Announces the node when it is ready, and logs what the start waits for if it takes long.

use std::sync::Arc;
use std::time::Duration;

use callboard_api::NodeContext;
use callboard_base::clock;
use callboard_handler::NodePhase;
use callboard_os::testing;
use callboard_util::Instant;
use tokio::sync::watch;

use super::announcer::StartupAnnouncer;

/// The time after which a startup step counts as late. It is longer than a step takes on a slow
/// disk.
pub const SLOW_START_THRESHOLD: Duration = Duration::from_secs(10);
/// A node waits this long for all partitions, which is longer than an election. Then it serves
/// those that have an owner.
const ALL_PARTITIONS_TIMEOUT: Duration = Duration::from_secs(5);

/// Awaits `waiting`, and periodically logs what the start waits for, so that an operator can see
/// why a node does not become ready.
pub async fn warn_when_late<T>(dependency: &str, waiting: impl Future<Output = T>) -> T {
    tokio::pin!(waiting);
    loop {
        match tokio::time::timeout(SLOW_START_THRESHOLD, &mut waiting).await {
            Ok(output) => return output,
            Err(_) => tracing::warn!("the node is not ready: it waits for {dependency}"),
        }
    }
}

/// Announces the node when the partitions have owners and the app has been reached. A node without
/// an app waits for the partitions only.
pub async fn announce_when_ready(
    node: Arc<NodeContext>,
    mut are_cron_jobs_checked: watch::Receiver<bool>,
    announcer: StartupAnnouncer,
    started_at: Instant,
) {
    tokio::select! {
        biased;
        () = node.tasks().stopping() => return,
        () = warn_when_late(
            "an owner of a partition",
            node.blocks.actors.wait_for_owners(ALL_PARTITIONS_TIMEOUT),
        ) => {}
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

    // A test may move the clock at once, and expects the ticks of all the time that it skips.
    if testing::is_member() {
        let _ = are_cron_jobs_checked.wait_for(|checked| *checked).await;
    }

    // An event that is published from here on reaches the subscriptions of this app.
    node.blocks.pubsub.subscriber.wait_until_started().await;
    let became_ready = node.phase.send_if_modified(|phase| {
        let starting = *phase < NodePhase::Ready;
        if starting {
            *phase = NodePhase::Ready;
        }
        starting
    });
    // The node is already stopping, for example because its app has ended.
    if !became_ready {
        return;
    }

    if node.config.app.is_none() {
        announcer.wait_for_app_start().await;
    }
    announcer.print_blocks_started(&node);
    announcer.print_ready(
        &node.config,
        &node.ports,
        clock::monotonic().saturating_since(started_at),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_warning_about_a_late_start_does_not_end_the_wait() {
        let began = tokio::time::Instant::now();
        let done = warn_when_late("nothing", async {
            tokio::time::sleep(SLOW_START_THRESHOLD * 3).await;
            7
        });
        assert_eq!((done.await, began.elapsed()), (7, SLOW_START_THRESHOLD * 3));
    }
}
