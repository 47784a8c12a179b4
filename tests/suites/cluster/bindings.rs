//! A cron binding of an app with several instances.

use std::collections::BTreeSet;

use callboard_tests::app::App;
use callboard_tests::node::{Setup, binding};
use callboard_tests::wait::{TIMEOUT, eventually};

#[tokio::test]
async fn each_tick_reaches_one_of_the_instances_that_have_the_binding() {
    let tick = binding(
        "tick",
        "cron",
        &[("schedule", "@every 100ms"), ("direction", "input")],
    );
    let apps = [App::plain().await, App::plain().await, App::plain().await];
    for app in &apps {
        app.respond_with("/tick", 200, "");
    }
    let first = Setup::new("shop")
        .app(&apps[0])
        .resource("tick.yaml", &tick)
        .ready()
        .await;
    let join = format!("--join={}", first.peer());
    let joining = |app: &App| Setup::new("shop").app(app).args(&["--role=gateway", &join]);
    let _others = tokio::join!(
        joining(&apps[1]).resource("tick.yaml", &tick).ready(),
        joining(&apps[2]).ready()
    );
    let since = apps[0].count("/tick");
    eventually(TIMEOUT, "both instances get ticks", async || {
        (apps[0].count("/tick") >= since + 3 && apps[1].count("/tick") >= 3).then_some(())
    })
    .await;
    let calls: Vec<_> = apps.iter().flat_map(|app| app.calls_to("/tick")).collect();
    let numbers: BTreeSet<_> = calls
        .iter()
        .filter_map(|call| call.header("callboard-job-occurrence"))
        .collect();
    assert_eq!(
        numbers.len(),
        calls.len(),
        "no tick comes twice: {numbers:?}"
    );
    assert_eq!(
        apps[2].count("/tick") + apps[2].count("/job/"),
        0,
        "an instance without the binding gets nothing"
    );
}
