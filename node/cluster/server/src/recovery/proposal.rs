//! A node's part in the two phases of a recovery from permanently lost nodes. A recovery is
//! identified by its *generation*.
//!
//! A recovery is proposed to every surviving node, and begins only when all of them have written it
//! to disk. So no node is left behind when the coordinator fails halfway: a node that has the
//! proposal, and sees its generation on another node, takes part by itself. At most one of two
//! concurrent recoveries begins, because a node accepts one proposal at a time.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use callboard_base::blocking::spawn_blocking;
use callboard_base::clock;
use callboard_base::tasks::ShutdownSignal;
use callboard_network::peer::{PeerFailure, PeerHandlers, PeerId};
use callboard_proto::calls as wire;
use callboard_util::Instant;
use tokio::sync::Mutex;

use super::error::Error;
use super::marks::{RECOVERY_FILE, read_recovery, write_recovery};

/// The file of a proposal, which may have begun on other nodes.
const PROPOSAL_FILE: &str = "recovery-proposed";
/// How long a node accepts no other proposal. That is longer than it takes to notify all nodes
/// twice.
const PROPOSAL_TTL: Duration = Duration::from_secs(15);

/// A node's part in a recovery: it persists the proposal, and restarts when the recovery
/// begins. Clones share it.
#[derive(Clone)]
pub struct RecoveryParticipant {
    pub(super) dir: PathBuf,
    shutdown: ShutdownSignal,
    /// The generation that was proposed last, and until when no other one is accepted.
    accepted: Arc<Mutex<Option<(u64, Instant)>>>,
}

impl RecoveryParticipant {
    pub fn new(dir: &Path, shutdown: ShutdownSignal) -> Self {
        Self {
            dir: dir.to_owned(),
            shutdown,
            accepted: Arc::default(),
        }
    }

    /// Whether this node is about to start again, as part of a recovery.
    pub fn has_begun(&self) -> bool {
        self.shutdown.is_restart()
    }

    pub fn restart(&self) {
        self.shutdown.restart();
    }

    /// Accepts and persists a proposal, unless another recovery is in progress.
    pub(super) async fn accept_proposal(&self, recovery: &wire::Recovery) -> Result<(), Error> {
        let mut accepted = self.accepted.lock().await;
        let now = clock::monotonic();
        let is_other =
            |(generation, until): (u64, Instant)| generation != recovery.generation && now < until;
        if self.has_begun() || accepted.is_some_and(is_other) {
            return Err(Error::InProgress);
        }

        let (file, proposal) = (self.dir.join(PROPOSAL_FILE), recovery.clone());
        run_blocking(move || write_recovery(&file, &proposal))
            .await
            .map_err(|error| Error::Disk(error.to_string()))?;
        *accepted = Some((recovery.generation, now.saturating_add(PROPOSAL_TTL)));
        Ok(())
    }

    /// Makes the node take part in the recovery from its next start on. Returns `false` if it has
    /// no such proposal.
    pub(super) async fn begin(&self, generation: u64) -> io::Result<bool> {
        let _one_at_a_time = self.accepted.lock().await;
        let dir = self.dir.clone();
        run_blocking(move || match read_recovery(&dir.join(PROPOSAL_FILE))? {
            Some(recovery) if recovery.generation == generation => {
                let recovery = wire::Recovery {
                    proposed: false,
                    ..recovery
                };
                write_recovery(&dir.join(RECOVERY_FILE), &recovery)?;
                std::fs::remove_file(dir.join(PROPOSAL_FILE))?;
                Ok(true)
            }
            // The message may come twice, or late.
            Some(_) | None => Ok(read_recovery(&dir.join(RECOVERY_FILE))?
                .is_some_and(|begun| begun.generation == generation)),
        })
        .await
    }

    /// Registers the handler for the messages of a recovery.
    pub fn serve(&self, handlers: PeerHandlers) -> PeerHandlers {
        handlers.serve_from(self, Self::handle)
    }

    async fn handle(
        self,
        from: Arc<PeerId>,
        recovery: wire::Recovery,
    ) -> Result<wire::Nothing, PeerFailure> {
        if recovery.proposed {
            self.accept_proposal(&recovery)
                .await
                .map_err(PeerFailure::busy)?;
            return Ok(wire::Nothing {});
        }

        let has_begun = self
            .begin(recovery.generation)
            .await
            .map_err(PeerFailure::busy)?;
        if !has_begun {
            return Err(PeerFailure::rejected("the recovery was not proposed here"));
        }

        tracing::warn!(by = %from, "nodes are given up for good: this one continues without them");
        self.restart();
        Ok(wire::Nothing {})
    }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}
