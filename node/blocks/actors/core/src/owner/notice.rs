//! The notice by which an owner hands its running turns to the next one.
//!
//! `G` is the driver's copy of an output gate, with the writes that a turn has buffered so far.

use callboard_types::{ActorKey, Epoch, FencingToken, NodeId, ReentrancyId};

use crate::deadlock::LiveCall;
use crate::fence::ExpiredHosts;
use crate::mailbox::{ActivationStatus, TurnKind};

/// A former owner's notice to the next one about the end of its epoch.
#[derive(Debug, Clone, PartialEq)]
pub struct HandoverNotice<G> {
    /// The epoch that ends. Only the owner of the very next epoch uses the notice.
    pub epoch: Epoch,
    /// Hosts without a lease of this epoch, so that the next owner need not wait for them.
    pub expired: ExpiredHosts,
    /// The turns whose requests are still running in apps.
    pub turns: Vec<HandedTurn<G>>,
}

/// One running call of a turn, as the next owner gets it. A reentrant turn may have several.
#[derive(Debug, Clone, PartialEq)]
pub struct HandedTurn<G> {
    /// The actor whose lock it has.
    pub actor: ActorKey,
    /// The kind of the turn, never [`TurnKind::Exclusive`].
    pub kind: TurnKind,
    /// The reentrancy chain whose calls may join the turn.
    pub chain: Option<ReentrancyId>,
    /// The node whose app runs it.
    pub host: NodeId,
    /// The token that the instance has at that host.
    pub token: FencingToken,
    /// The lifecycle status of the activation.
    pub status: ActivationStatus,
    /// `None` for a deactivation: it has no caller, and the next owner sends its own request to the
    /// host.
    pub origin: Option<TurnOrigin>,
    /// The turn's output gate, or `None` if each of its writes commits by itself.
    pub gate: Option<G>,
    /// The description of the turn for operators and for deadlock detection.
    pub description: Option<Box<LiveCall>>,
}

/// The node that has dispatched a turn. It gets the app's response, and has the connection to the
/// caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TurnOrigin {
    /// The dispatching node, which stays the same through all further hand-overs.
    pub node: NodeId,
    /// Names the turn at that node.
    pub number: u64,
}

/// The latest notice of a partition that a node has given or received.
#[derive(Debug, Clone)]
pub struct NoticeInbox<G>(Option<HandoverNotice<G>>);

impl<G> NoticeInbox<G> {
    /// Creates an inbox, which may have a notice already.
    pub const fn new(notice: Option<HandoverNotice<G>>) -> Self {
        Self(notice)
    }

    /// Keeps the notice, unless it has been overtaken by one of a later epoch.
    pub fn receive(&mut self, notice: HandoverNotice<G>) {
        if self.latest().is_none_or(|kept| kept.epoch <= notice.epoch) {
            self.0 = Some(notice);
        }
    }

    /// The notice that the node would pass on.
    pub const fn latest(&self) -> Option<&HandoverNotice<G>> {
        self.0.as_ref()
    }

    /// Takes the notice for a [`Takeover`](super::Takeover).
    pub const fn take(&mut self) -> Option<HandoverNotice<G>> {
        self.0.take()
    }
}
