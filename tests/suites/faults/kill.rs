//! `kill -9` under load: the process loses everything in its memory, but the kernel still has the
//! written pages.

use callboard_tests::app::App;
use callboard_tests::node::Setup;
use callboard_tests::wait::TIMEOUT;

use crate::dose::{ROUNDS, dose};
use crate::ledger::{KIND, NodeLoad, acknowledged, check, fresh, soon, work_for_a_while};
use crate::scene::report;

const WRITERS: usize = 16;

#[tokio::test(flavor = "multi_thread")]
async fn after_kill_9_every_acknowledged_transaction_is_there_whole_and_no_reminder_is_lost() {
    let rounds = dose(ROUNDS, 2).min(20);
    let app = App::hosting(&[KIND]).await;
    let mut node = Setup::default().app(&app).ready().await;
    let mut ledgers = fresh(WRITERS);
    for round in 1..=rounds {
        let before = acknowledged(&ledgers);
        let load = NodeLoad::start(&node, ledgers);
        for n in 0..5 {
            node.remind(KIND, &format!("soon-{round}-{n}"), "r", soon())
                .await;
        }
        work_for_a_while().await;
        node.kill();
        ledgers = load.stop().await;
        node.restart_ready().await;
        let told = acknowledged(&ledgers);
        assert!(
            told > before,
            "no transaction was acknowledged in round {round}"
        );
        let verdict = check(&node, &mut ledgers).await;
        assert!(verdict.is_clean(), "round {round}: {verdict:#?}");
        for n in 0..5 {
            app.wait_for(
                1,
                &format!("/actors/{KIND}/soon-{round}-{n}/method/remind/r"),
                TIMEOUT,
            )
            .await;
        }
        println!(
            "round {round}/{rounds}: {} transactions acknowledged, all there and whole",
            told - before
        );
    }
    assert!(!node.log().contains("panicked"));
    let told = acknowledged(&ledgers);
    report(
        "`kill -9` of a single node",
        &format!("{rounds} times"),
        &format!("{told} transactions, all there and whole"),
    );
}
