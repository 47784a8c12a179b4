//! Children that start children without end.

use std::time::Duration;

use callboard_tests::node::Setup;
use callboard_tests::slots::Slot;
use callboard_tests::wait::{TIMEOUT, eventually, stays};
use callboard_tests::workflows::{Program, Work};
use serde_json::json;

use crate::stage::dedicated_node;

/// The workflow `spread` starts so many children like itself. Their ids stay short, so no limit
/// ends that.
fn spreading(children: u64) -> Program {
    Program::samples().workflow("spread", move |flow, own| {
        let numbers = (1..=children).map(|nth| {
            own.as_u64()
                .unwrap()
                .wrapping_mul(children)
                .wrapping_add(nth)
        });
        flow.all(numbers.map(|number| Work::child("spread", json!(number)).id(&number.to_string())))
    })
}

/// The node of `shop` owns the instances of both apps.
#[tokio::test(flavor = "multi_thread")]
async fn an_endless_recursion_holds_up_no_other_app_and_a_termination_ends_it() {
    let _slot = Slot::for_cluster().await;
    for children in [1, 3] {
        let (node, shop) = dedicated_node(Setup::new("shop")).await;
        let gateway = Setup::new("bank")
            .arg("--role=gateway")
            .arg(format!("--join={}", node.peer()));
        let (_gateway, bank) = dedicated_node(gateway).await;
        let _bank_worker = bank.worker(&Program::samples()).await;
        bank.run("echo", "warm-up", json!(0)).await;
        let worker = shop.worker(&spreading(children)).await;
        let turns = async || worker.turn_count() as u64;

        shop.start("spread", "0", json!(0)).await.unwrap();
        eventually(TIMEOUT, "the tree has grown", async || {
            (turns().await > 30 * children).then_some(())
        })
        .await;
        assert_eq!(
            bank.run("parent", "loan", json!({"name": "echo", "input": 7}))
                .await,
            7
        );

        shop.terminate("0").await.unwrap();
        // The termination visits all that has grown during the two waits above.
        eventually(3 * TIMEOUT, "no instance of the tree runs", async || {
            let before = turns().await;
            for status in ["pending", "running"] {
                let found = node.run_command(&[
                    "workflows",
                    "list",
                    "-o",
                    "ids",
                    "--app-id=shop",
                    "--status",
                    status,
                ]);
                (found.status.success() && found.stdout.is_empty()).then_some(())?;
            }
            (turns().await == before).then_some(())
        })
        .await;
        // This turn follows all that were on their way to the worker.
        shop.run("echo", "last", json!(0)).await;
        stays(
            Duration::from_millis(500),
            "the number of turns",
            turns().await,
            turns,
        )
        .await;
    }
}
