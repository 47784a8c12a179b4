//! An app is killed while its node runs: its actors move to another app, and return without old
//! instances.

use callboard_tests::cluster::Cluster;

use crate::dose::{ROUNDS, dose};
use crate::register::KIND;
use crate::scene::{Scene, report};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn the_actors_of_a_dead_app_run_in_another_one_while_its_node_lives() {
    let mut cluster = Cluster::start(3, &[KIND]).await;
    let rounds = dose(ROUNDS, 2).div_ceil(5);
    let mut text = String::new();
    for round in 0..rounds {
        let scene = Scene::begin(&mut cluster, &format!("app-{round}"), &[0, 1, 2], 200.0).await;
        cluster.app_mut(2).die().await;
        scene.load.wait_for_calls(300).await;
        // The new process has no instances.
        scene
            .turns
            .install_in_app(2, cluster.app(2), cluster.node(2).http());
        cluster.app_mut(2).start_again().await;
        scene.load.wait_for_calls(300).await;
        text = scene.end(&cluster, &[0, 1, 2]).await.summary();
        println!("round {round}: {text}");
    }
    report(
        "an app dies and comes back, its node lives",
        &format!("{rounds} times"),
        &text,
    );
}
