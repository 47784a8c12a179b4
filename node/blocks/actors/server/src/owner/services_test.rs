//! Services of an owner: they begin with an epoch or later, hear of entries, hold a hand-over, and
//! end with the epoch.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use callboard_actors_core::due::ReminderId;
use callboard_base::clock;
use callboard_cluster_core::placement::DrainCause;
use callboard_machine::partition::{ActorOp, PartitionEffect};
use callboard_network::peer::PeerId;
use callboard_types::{
    ActorKey, GatewayIdentity, GatewayRole, HashRange, NodeId, PartitionId, ProofId,
    companion_storage_key,
};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::reminder_firing_test::{take_of, with_reminder};
use super::stage_test::{Stage, TIMEOUT, cat, upsert, with_timeout};
use super::{
    EpochCalls, EpochService, Error, FiringOutcome, OwnedEpoch, OwnerService, OwnerServices,
    ServiceFiring,
};
use crate::protocol::{ActorRequest, LoadTerms, ServiceRequest};

/// Gives each epoch to the test, counts effects, and answers a request with its body.
struct MirrorService {
    epochs: mpsc::UnboundedSender<OwnedEpoch>,
    effects: AtomicUsize,
    outcome: Mutex<FiringOutcome>,
    imported: Mutex<Vec<ActorKey>>,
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

    fn on_applied(&self, effects: &[PartitionEffect]) {
        self.effects.fetch_add(effects.len(), Ordering::Relaxed);
    }

    fn fire(self: Arc<Self>, _: &ServiceFiring) -> Option<BoxFuture<'static, FiringOutcome>> {
        Some(Box::pin(std::future::ready(*self.outcome.lock())))
    }

    fn on_imported(&self, actor: &ActorKey) {
        self.imported.lock().push(actor.clone());
    }

    fn serve(self: Arc<Self>, calls: &mut EpochCalls) {
        calls.serve(
            &self,
            |_: Arc<Self>, MirroredText(text): MirroredText| async move { Ok(text) },
        );
    }
}

#[derive(serde::Serialize, serde::Deserialize)]
struct MirroredText(String);

callboard_network::declare_calls! {
    "mirror" from GatewaysIf(names_own_namespace): MirroredText => String, Error;
}

fn names_own_namespace(MirroredText(text): &MirroredText, sender: &GatewayIdentity) -> bool {
    sender.is_in(text)
}

async fn ask(stage: &Stage) -> Result<Bytes, Error> {
    ask_as(stage, None).await
}

async fn ask_as(stage: &Stage, sender: Option<PeerId>) -> Result<Bytes, Error> {
    let (service, range) = (
        "mirror".into(),
        HashRange {
            partition: PartitionId(0),
            modulus: 1,
        },
    );
    let request = ServiceRequest {
        service,
        range,
        body: r#""ping""#.into(),
        is_idempotent: true,
        sender: sender.map(Arc::new),
    };
    let request = ActorRequest::Service(Box::new(request));
    Bytes::try_from(with_timeout(stage.owner.requests.handle(&cat("any"), &request)).await?)
}

/// Adds the service while the epoch runs.
async fn added(stage: &Stage) -> (Arc<MirrorService>, OwnedEpoch) {
    let (epochs, mut begun) = mpsc::unbounded_channel();
    let service = Arc::new(MirrorService {
        epochs,
        effects: AtomicUsize::new(0),
        outcome: Mutex::new(FiringOutcome::Again),
        imported: Mutex::default(),
    });
    let services = OwnerServices::default();
    let adding = async {
        let weak = Arc::<MirrorService>::downgrade(&service);
        services.add(weak);
        with_timeout(begun.recv())
            .await
            .expect("the service begins")
    };
    let epoch = tokio::select! {
        biased;
        () = stage.owner.services.run(&services) => panic!("the services end"),
        epoch = adding => epoch,
    };
    (service, epoch)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_gets_only_the_requests_that_its_declaration_allows_their_senders() {
    let stage = Stage::open().await;
    let _service = added(&stage).await;
    let peer = |namespace: Option<&str>| PeerId {
        node: NodeId(7),
        name: String::new(),
        cluster: None,
        recovery_generation: 0,
        app: None,
        gateway: namespace.map(|namespace| {
            Arc::new(GatewayIdentity {
                role: GatewayRole::Sidecar,
                namespace: namespace.to_owned(),
                app_id: "blog".to_owned(),
                proof: ProofId(1),
            })
        }),
    };

    for allowed in [None, Some("ping")] {
        assert!(ask_as(&stage, Some(peer(allowed))).await.is_ok());
    }
    let refused = ask_as(&stage, Some(peer(Some("dev")))).await;
    assert!(matches!(refused, Err(Error::Forbidden(_))), "{refused:?}");
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_answers_hears_and_commits_only_during_its_epoch() {
    let stage = Stage::open().await;
    assert!(matches!(ask(&stage).await, Err(Error::NotServing(_))));
    let (service, epoch) = added(&stage).await;
    assert_eq!(ask(&stage).await.expect("an answer"), r#""ping""#);
    stage
        .partition
        .on_applied(&[PartitionEffect::ClockLowered { by_micros: 1 }]);
    assert_eq!(service.effects.load(Ordering::Relaxed), 1);
    with_timeout(epoch.commit(cat("felix"), vec![upsert("food", "fish")]))
        .await
        .expect("a commit");
    assert!(stage.stored("felix", "food").is_some());

    stage.owner.lease.resign();
    stage.owner.end();
    let late = with_timeout(epoch.commit(cat("tom"), vec![upsert("food", "fish")])).await;
    assert!(
        matches!(late, Err(Error::NotServing(_))) && epoch.begin_work().is_err(),
        "{late:?}"
    );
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
    let (drain, by) = (
        stage.owner.drain.clone(),
        clock::monotonic().saturating_add(TIMEOUT),
    );
    let mut quiesced =
        Box::pin(async move { drop(drain.finish_jobs(DrainCause::Shutdown { by }).await) });
    stage.assert_blocked(&mut quiesced).await;
    assert!(epoch.begin_work().is_err());
    with_timeout(epoch.commit(cat("felix"), vec![upsert("food", "fish")]))
        .await
        .expect("the work may still commit");
    drop(work);
    with_timeout(quiesced).await;
    let scheduler = &stage.owner.scheduler;
    scheduler.report(|owner| owner.resume(clock::monotonic()));
    with_timeout(epoch.wait_until_accepting_work()).await;
    drop(epoch);
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn turns_go_on_while_a_move_waits_for_the_work_of_a_service() {
    let mut stage = Stage::open().await;
    let (_service, epoch) = added(&stage).await;
    let work = epoch.begin_work().expect("the epoch is open");
    let drain = stage.owner.drain.clone();
    let mut quiesced =
        Box::pin(async move { drop(drain.finish_jobs(DrainCause::OwnerMove).await) });
    stage.assert_blocked(&mut quiesced).await;
    let mut call = stage.call("felix");
    stage.next_app_request(&mut call).await.respond();
    with_timeout(call).await.expect("an answer");
    assert!(epoch.begin_work().is_err());
    drop(quiesced);
    assert!(epoch.begin_work().is_ok(), "the move was given up");
    drop((work, epoch));
    stage.end().await;
}

fn instance() -> ActorKey {
    ActorKey::new("default", "dapr.internal.default.shop.workflow", "7")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_reminder_of_a_service_stays_until_it_is_done() {
    let (stage, nap) = with_reminder().await;
    let (service, epoch) = added(&stage).await;
    let id = ReminderId {
        actor: companion_storage_key(&instance(), "wake", ""),
        name: "work".into(),
    };
    let put = ActorOp::PutReminder {
        name: "work".to_owned(),
        spec: nap.spec,
        due: nap.due,
        overwrite: true,
    };
    with_timeout(epoch.commit_with(instance(), Vec::new(), vec![(id.actor.clone(), put)]))
        .await
        .expect("a commit");
    assert_eq!(
        epoch.reader().list_due(None, 9).expect("a list").len(),
        1,
        "operators see only that of the cat"
    );
    let stored = || {
        epoch
            .reader()
            .reminder(&id.actor, &id.name)
            .expect("a read")
    };
    for outcome in [
        FiringOutcome::Held,
        FiringOutcome::NoHost,
        FiringOutcome::Again,
        FiringOutcome::Done,
    ] {
        *service.outcome.lock() = outcome;
        with_timeout(stage.fire(take_of(&stage, id.clone(), &stored().expect("it stays")))).await;
        assert_eq!(
            stage.owner.scheduler.table().due.pending(),
            usize::from(outcome == FiringOutcome::Again)
        );
        epoch.refire(|_| true);
    }
    assert_eq!(stored(), None);
    drop(epoch);
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_keeps_or_replaces_all_rows_of_an_instance_and_tells_the_service() {
    let stage = Stage::open().await;
    let (service, epoch) = added(&stage).await;
    for (key, overwrite, stored, told) in [
        ("a", false, "a", 1),
        ("b", false, "a", 1),
        ("c", true, "c", 2),
    ] {
        let rows = [ActorOp::DeleteActor, upsert(key, "v")];
        let terms = LoadTerms {
            overwrite,
            run: None,
        };
        let imported = with_timeout(stage.owner.requests.import().run(
            &instance(),
            &rows,
            terms,
            clock::monotonic(),
        ))
        .await;
        assert_eq!(
            imported.expect("an import").state.kept,
            u64::from(key != stored)
        );
        let rows = epoch
            .reader()
            .scan_state(Some(&instance()), None, 9, clock::wall())
            .expect("a read");
        assert_eq!(
            Vec::from_iter(rows.into_iter().map(|row| row.key)),
            [stored]
        );
        assert_eq!(*service.imported.lock(), vec![instance(); told]);
    }
    drop(epoch);
    stage.end().await;
}
