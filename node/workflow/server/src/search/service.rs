//! The search at the owner of a partition.

use std::sync::Arc;

use bytes::Bytes;
use callboard_actors::owner::{EpochService, Error, OwnedEpoch, OwnerService};
use callboard_machine::partition::PartitionEffect;
use callboard_proto::calls::{WorkflowMatches, WorkflowSearch};
use futures_util::future::BoxFuture;
use prost::Message;
use tokio::sync::Notify;

use super::problems::WorkflowProblems;
use super::scan::scan;

pub struct SearchService(pub Arc<WorkflowProblems>);

struct PartitionSearch {
    epoch: OwnedEpoch,
    problems: Arc<WorkflowProblems>,
    /// Notified when an instance gets work for a worker.
    new_work: Notify,
}

impl OwnerService for SearchService {
    fn begin(self: Arc<Self>, epoch: OwnedEpoch) -> Arc<dyn EpochService> {
        Arc::new(PartitionSearch { epoch, problems: self.0.clone(), new_work: Notify::new() })
    }
}

impl EpochService for PartitionSearch {
    fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move { self.problems.watch(&self.epoch, &self.new_work).await })
    }

    fn applied(&self, effects: &[PartitionEffect]) {
        if effects
            .iter()
            .any(|effect| matches!(effect, PartitionEffect::ReminderSet { actor, .. } if actor.is_companion()))
        {
            self.new_work.notify_one();
        }
    }

    fn answer(self: Arc<Self>, body: Bytes) -> BoxFuture<'static, Result<Bytes, Error>> {
        Box::pin(async move {
            let search = WorkflowSearch::decode(body).map_err(|error| Error::Storage(error.to_string()))?;
            let matches = scan(&self.epoch, move |scan| scan.answer(&search)).await?;
            Ok(WorkflowMatches { matches }.encode_to_vec().into())
        })
    }
}
