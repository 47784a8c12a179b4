//! The parts of a node that the handlers of every block use.

use std::sync::Arc;

use callboard_app::AppChannel;
use callboard_base::tasks::Tasks;
use callboard_config::Config;
use callboard_resources::LiveResources;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The node, as the handlers of a block see it. Clones share it.
#[derive(Clone)]
pub struct HandlerContext {
    /// The settings from flags and environment. They do not change while the node runs.
    pub config: Arc<Config>,
    /// Components, policies and the Configuration. They change when their files do.
    pub resources: Arc<LiveResources>,
    /// The connection to the user's app. A node without an app has one, too.
    pub app: AppChannel,
    /// Spawns tasks that the node waits for when it stops.
    pub tasks: Tasks,
    /// The lifecycle phase of the node.
    pub phase: watch::Receiver<NodePhase>,
    /// Cancelled when the node closes its servers, which ends all subscriptions.
    ///
    /// Subscriptions outlast [`NodePhase::Draining`], because Dapr's SDK for .NET subscribes again
    /// as soon as its stream ends.
    pub closing: CancellationToken,
}

/// The phase of the node between its start and its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodePhase {
    /// The listeners are open, and the node opens its partitions.
    Starting,
    /// Apps can use the API: `healthz/outbound` returns 204. This does not depend on this node's
    /// app.
    Outbound,
    /// The app, if there is one, has responded and its types are hosted: `healthz` returns 204.
    Ready,
    /// The node is stopping. It finishes running requests and accepts no new ones.
    Draining,
}
