//! When a host pings an owner.

use bytes::Bytes;
use callboard_actors_core::fence::FenceLimits;
use callboard_app::metrics::AppCalls;
use callboard_app::{AppChannel, ChannelLimits};
use callboard_network::node_client::LinkError;
use callboard_network::peer::Kind;
use callboard_os::app_dir::DirectoryAge;
use futures_util::future::BoxFuture;
use prost::Message;

use super::*;
use crate::host::{HostLimits, LeftoverActors};

const OWNER: NodeId = NodeId(1);
const TIMEOUT: Duration = Duration::from_secs(5);

/// An owner without partitions. It counts the pings.
struct CountingOwner(watch::Sender<usize>);

impl NodeClient for CountingOwner {
    fn send(
        &self,
        _: NodeId,
        _: Kind,
        _: Bytes,
        _: Duration,
    ) -> BoxFuture<'_, Result<Bytes, LinkError>> {
        self.0.send_modify(|pings| *pings += 1);
        std::future::ready(Ok(wire::Pong::default().encode_to_vec().into())).boxed()
    }
}

#[tokio::test(start_paused = true)]
async fn a_host_without_actors_pings_after_a_request_but_only_once_if_its_node_stops() {
    let (tasks, directory) = (Tasks::new(), tempfile::tempdir().unwrap());
    let limits = ChannelLimits {
        head: 4_096,
        metadata: 4_096,
        body: 4_096,
        message: 4_096,
        response: TIMEOUT,
    };
    let app = AppChannel::start(None, "own", None, &tasks, limits, AppCalls::default());
    let left = LeftoverActors::read(
        directory.path(),
        DirectoryAge::New,
        None,
        FenceLimits { activations: 1 },
    )
    .unwrap();
    let limits = HostLimits {
        timers: 1,
        timer_bytes: usize::MAX,
        turn: TIMEOUT,
        orphan_timeout: TIMEOUT,
    };
    let host = ActorHost::start(app.clone(), left, NodeId(2), limits, tasks.clone());
    let (counter, mut pings) = watch::channel(0);
    let config = SessionConfig {
        host_lease: 3 * PING_INTERVAL,
        drift_ppm: 0,
    };
    let (_gossip, owners) = watch::channel(Arc::new([OWNER].into()));
    let sessions = HostSessions::start(
        host,
        Arc::new(CountingOwner(counter)),
        config,
        owners,
        &tasks,
    );
    let mut is_pinged = async || tokio::time::timeout(TIMEOUT, pings.changed()).await.is_ok();

    assert_eq!(
        [is_pinged().await, is_pinged().await],
        [true, false],
        "a new session"
    );
    sessions.wake(OWNER);
    assert_eq!(
        [is_pinged().await, is_pinged().await],
        [true, true],
        "after a request"
    );
    app.drain();
    assert!(!is_pinged().await, "the node stops");
    sessions.wake(OWNER);
    assert_eq!(
        [is_pinged().await, is_pinged().await],
        [true, false],
        "after a request to a node that stops"
    );
}
