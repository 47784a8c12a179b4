//! One real cluster, for `make test`. It is apart from the suite `cluster`, which takes long to compile.

use std::time::{Duration, Instant};

use callboard_tests::cluster::{Cluster, WriterLog, Writers, acknowledged, ids, until_written};
use callboard_tests::time_limit;

const CAT: &str = "cat";
/// The promise is 3 s on an idle machine.
const ANSWERED_AGAIN: Duration = Duration::from_secs(9);

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_node_loses_no_acknowledged_write_and_its_actors_answer_again_soon() {
    let mut cluster = Cluster::start(3, &[CAT]).await;
    let actors = ids("answer", 32);
    let mut told = WriterLog::fresh(8);
    for victim in [2, 0, 1] {
        let others: Vec<_> = (0..3).filter(|at| *at != victim).collect();
        cluster
            .wait_all_respond(&others, CAT, &actors, Instant::now())
            .await;
        let before = (acknowledged(&told), told[0].attempted);
        let writers = Writers::start(&cluster, &others, CAT, told);
        until_written(&cluster, others[0], CAT, "writer-0", before.1 + 5).await;
        let killed = cluster.kill(victim);
        let longest = cluster
            .wait_all_respond(&others, CAT, &actors, killed)
            .await;
        told = writers.stop().await;
        println!(
            "node {victim}: {} acknowledged, answers again after {longest:?}",
            acknowledged(&told) - before.0
        );
        let wrong = cluster.check_writes(&others, CAT, &told).await;
        assert!(wrong.is_empty(), "node {victim}: {wrong:#?}");
        time_limit::check("the last actor answers again", longest, ANSWERED_AGAIN);
        cluster.node_mut(victim).restart_ready().await;
        cluster.wait_settled().await;
    }
    let wrong = cluster.check_writes(&[0, 1, 2], CAT, &told).await;
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(
        cluster.overlaps(CAT).is_empty(),
        "{:#?}",
        cluster.overlaps(CAT)
    );
}
