//! Assembles a node's part in backups, in the two phases of its start: handlers are registered
//! before the node accepts links from other nodes, and the continuous backup starts after that.

use callboard_base::tasks::TaskKind;
use callboard_network::block_context::BlockContext;
use callboard_network::gossip::GossipHandle;
use callboard_network::peer::PeerHandlers;
use callboard_network::queries::NodeQueryClient;

use crate::capture::{self, ClusterSource};
use crate::continuous_backup::{BackupStatusQuery, ContinuousBackup};
use crate::error::Error;
use crate::forwarded::ForwardedQuery;

/// A running node's part in backups.
pub struct NodeBackup {
    /// The continuous backup, if the node has `--backup-to`.
    pub continuous: Option<ContinuousBackup>,
    /// Reads the whole cluster for a backup.
    pub source: ClusterSource,
}

/// The backups of a node that does not accept links yet.
pub struct StartingBackup<'a> {
    context: &'a BlockContext,
    continuous: Option<ContinuousBackup>,
}

impl<'a> StartingBackup<'a> {
    /// Opens the continuous backup, if the node has `--backup-to`.
    ///
    /// # Errors
    ///
    /// The URL or the encryption key is invalid.
    pub fn new(context: &'a BlockContext) -> Result<Self, Error> {
        let config = context.config.backup.as_ref();
        let continuous = config.map(ContinuousBackup::open).transpose()?;
        Ok(Self {
            context,
            continuous,
        })
    }

    /// Prepares the directory of the continuous backup, if there is one. The node calls this right
    /// after `new`, so that an unusable directory fails its start.
    ///
    /// # Errors
    ///
    /// The directory cannot be used.
    pub fn prepare_directory(&self) -> Result<(), Error> {
        match &self.continuous {
            Some(backup) => backup.prepare_directory(),
            None => Ok(()),
        }
    }

    /// Adds the handlers for reads of this node's replicas, and for the queries of backups.
    pub fn serve_peers(&self, handlers: PeerHandlers) -> PeerHandlers {
        let backup = self.continuous.clone();
        let forwarded = self.context.config.forwarded_components().to_vec();
        capture::serve(handlers, &self.context.groups)
            .serve_query(move |_: ForwardedQuery| forwarded.clone())
            .serve_query(move |_: BackupStatusQuery| backup.as_ref().map(ContinuousBackup::report))
    }

    /// Starts the continuous backup, if there is one.
    pub fn start(self, gossip: &GossipHandle, queries: &NodeQueryClient) -> NodeBackup {
        let Self {
            context,
            continuous,
        } = self;
        let source = ClusterSource::new(context, gossip.view());

        if let Some(backup) = continuous.clone() {
            let task = backup.run(
                context.node,
                context.cluster,
                queries.clone(),
                source.clone(),
                context.tasks.clone(),
            );
            context.tasks.spawn(TaskKind::Service, "backup", task);
        }
        NodeBackup { continuous, source }
    }
}
