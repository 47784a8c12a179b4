//! An ordinary day of a shop on the published Python package (`tests/sdk/python/shop.py`), with
//! default settings.
//!
//! Under steady load, it gets the planned changes of a day: see [`rehearse`]. No call may fail or
//! take effect twice, the books must balance, all workflows must end, and no alert of
//! `deploy/grafana/alarms.yaml` may fire.

mod alerts;
mod load;
mod site;
mod workers;

use std::time::{Duration, Instant};

use self::load::{ShopLoad, WorkflowSizes};
use self::site::{Program, ShopSite};

/// The longest wait of a short call that the rehearsal aims at. It is reported, and not asserted.
const AIM: Duration = Duration::from_millis(500);

/// How much of the day is played.
struct DayPlan {
    /// How many of the two pods of the app are replaced, and of the three storage nodes restarted.
    pods: usize,
    restarts: usize,
    /// How many storage nodes join and leave.
    growth: usize,
    /// Whether new workflow code is deployed, and a worker is added to a backlog.
    changes_workers: bool,
    workflows: WorkflowSizes,
}

async fn rehearse(plan: DayPlan) {
    let mut site = ShopSite::open().await;
    let load = ShopLoad::start(site.endpoints(), plan.workflows);
    let mut scene = Scene::begin(&load);

    load.advance().await;
    scene.end("steady load");

    for _ in 0..plan.pods {
        site.replace_oldest_pod(Program::App).await;
    }
    site.replace_oldest_pod(Program::Worker).await;
    scene.end("rollout of the app");

    if plan.changes_workers {
        println!("{}", workers::deploy_with_rollback(&mut site).await);
        scene.end("new workflow code, back and forward");

        println!("{}", workers::add_worker_to_backlog(&mut site).await);
        scene.end("one more worker for a backlog");
    }

    for node in 0..plan.restarts {
        site.restart_storage_node(node).await;
    }
    scene.end("rolling restart of storage nodes");

    let (before, after) = site.grow(plan.growth).await;
    assert!(after > before, "{before} partitions have not split");
    scene.end(&format!(
        "growth by {}, and a split from {before} to {after}",
        plan.growth
    ));

    site.shrink(plan.growth).await;
    load.advance().await;
    scene.end("shrinking");

    println!("{}", load.stop_and_audit(site.app_sidecar()).await);
    site.expect_healthy().await;
}

/// Reports how long the short calls of each scene have waited.
struct Scene<'a> {
    load: &'a ShopLoad,
    began: Instant,
}

impl<'a> Scene<'a> {
    fn begin(load: &'a ShopLoad) -> Self {
        Self {
            load,
            began: Instant::now(),
        }
    }

    fn end(&mut self, name: &str) {
        let waits = self.load.take_latencies();
        let longest = waits.iter().max().copied().unwrap_or_default();
        let slow = waits.iter().filter(|wait| **wait > AIM).count();
        let took = std::mem::replace(&mut self.began, Instant::now()).elapsed();
        println!(
            "{name}: {took:.0?}; {} short calls, the longest {longest:.0?}, {slow} above {AIM:?}",
            waits.len()
        );
        self.load.expect_no_failure(name);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the Python package: make sdk"]
async fn short_form_on_a_quiet_machine() {
    rehearse(DayPlan {
        pods: 1,
        restarts: 1,
        growth: 2,
        changes_workers: false,
        workflows: WorkflowSizes {
            steps: 30,
            children: 20,
        },
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the Python package: make rehearsal"]
async fn whole_day_on_a_quiet_machine() {
    rehearse(DayPlan {
        pods: 2,
        restarts: 3,
        growth: 2,
        changes_workers: true,
        workflows: WorkflowSizes {
            steps: 300,
            children: 200,
        },
    })
    .await;
}
