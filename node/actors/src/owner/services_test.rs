//! Services of an owner: they begin with an epoch or later, hear of entries, hold a hand-over, and end with the epoch.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use callboard_base::clock;
use callboard_engine::actor::drain::DrainCause;
use callboard_machine::partition::PartitionEffect;
use callboard_types::{HashRange, PartitionId};
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;

use super::stage_test::{Stage, TIMEOUT, answered, cat, upsert};
use super::{DrainOutcome, EpochService, Error, OwnedEpoch, OwnerService, OwnerServices};
use crate::protocol::{ActorRequest, ServiceRequest};

/// Gives each epoch to the test, counts effects, and answers a request with its body.
struct MirrorService {
    epochs: mpsc::UnboundedSender<OwnedEpoch>,
    effects: AtomicUsize,
}

impl OwnerService for MirrorService {
    fn begin(self: Arc<Self>, epoch: OwnedEpoch) -> Arc<dyn EpochService> {
        assert!(self.epochs.send(epoch).is_ok());
        self
    }
}

impl EpochService for MirrorService {
    fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }

    fn applied(&self, effects: &[PartitionEffect]) {
        self.effects.fetch_add(effects.len(), Ordering::Relaxed);
    }

    fn answer(self: Arc<Self>, body: Bytes) -> BoxFuture<'static, Result<Bytes, Error>> {
        Box::pin(async move { Ok(body) })
    }
}

async fn ask(stage: &Stage) -> Result<Bytes, Error> {
    let (service, range) = ("mirror".into(), HashRange { partition: PartitionId(0), modulus: 1 });
    let request = ServiceRequest { service, range, body: "ping".into(), is_idempotent: true };
    let request = ActorRequest::Service(Box::new(request));
    Bytes::try_from(answered(stage.owner.requests.answer(&cat("any"), &request)).await?)
}

/// Adds the service while the epoch runs.
async fn added(stage: &Stage) -> (Arc<MirrorService>, OwnedEpoch) {
    let (epochs, mut begun) = mpsc::unbounded_channel();
    let service = Arc::new(MirrorService { epochs, effects: AtomicUsize::new(0) });
    let services = OwnerServices::default();
    let adding = async {
        let weak = Arc::<MirrorService>::downgrade(&service);
        services.add("mirror", weak);
        answered(begun.recv()).await.expect("the service begins")
    };
    let epoch = tokio::select! {
        biased;
        () = stage.owner.services.run(&services) => panic!("the services end"),
        epoch = adding => epoch,
    };
    (service, epoch)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_answers_hears_and_commits_only_during_its_epoch() {
    let stage = Stage::open().await;
    assert!(matches!(ask(&stage).await, Err(Error::NotServing(_))));
    let (service, epoch) = added(&stage).await;
    assert_eq!(ask(&stage).await.expect("an answer"), "ping");
    stage.partition.applied(&[PartitionEffect::ClockLowered { by_micros: 1 }]);
    assert_eq!(service.effects.load(Ordering::Relaxed), 1);
    answered(epoch.commit(cat("felix"), vec![upsert("food", "fish")])).await.expect("a commit");
    assert!(stage.stored("felix", "food").is_some());

    stage.owner.lease.resign();
    stage.owner.end();
    let late = answered(epoch.commit(cat("tom"), vec![upsert("food", "fish")])).await;
    assert!(matches!(late, Err(Error::NotServing(_))) && epoch.begin_work().is_err(), "{late:?}");
    assert!(matches!(ask(&stage).await, Err(Error::NotServing(_))));
    assert_eq!(Arc::strong_count(&service), 1);
    drop(epoch);
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hand_over_waits_for_the_work_of_a_service_and_lets_none_begin() {
    let mut stage = Stage::open().await;
    let (_service, epoch) = added(&stage).await;
    let work = epoch.begin_work().expect("the epoch is open");
    let (drain, by) = (stage.owner.drain.clone(), clock::monotonic().saturating_add(TIMEOUT));
    let mut quiesced = Box::pin(async move { drain.quiesce(DrainCause::Shutdown { by }).await });
    stage.not_asked_by(&mut quiesced).await;
    assert!(epoch.begin_work().is_err());
    answered(epoch.commit(cat("felix"), vec![upsert("food", "fish")])).await.expect("the work may still commit");
    drop(work);
    assert_eq!(answered(quiesced).await, DrainOutcome::Drained);
    stage.owner.drain.resume();
    answered(epoch.takes_work()).await;
    drop(epoch);
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn turns_go_on_while_a_move_waits_for_the_work_of_a_service() {
    let mut stage = Stage::open().await;
    let (_service, epoch) = added(&stage).await;
    let work = epoch.begin_work().expect("the epoch is open");
    let drain = stage.owner.drain.clone();
    let mut quiesced = Box::pin(async move { drain.quiesce(DrainCause::OwnerMove).await });
    stage.not_asked_by(&mut quiesced).await;
    let mut call = stage.call("felix");
    stage.asked_by(&mut call).await.answer();
    answered(call).await.expect("an answer");
    assert!(epoch.begin_work().is_err());
    drop(quiesced);
    assert!(epoch.begin_work().is_ok(), "the move was given up");
    drop((work, epoch));
    stage.end().await;
}
