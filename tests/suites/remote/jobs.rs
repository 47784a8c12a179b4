//! Jobs of an app with several instances.

use callboard_tests::app::App;
use callboard_tests::node::Setup;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;

use crate::stage::guest;

/// daprd/jobs/loadbalance/single.go
#[tokio::test]
async fn each_job_of_an_app_runs_in_one_of_its_instances() {
    let (first, second) = (App::plain().await, App::plain().await);
    let node = guest(Setup::new("jobs").app(&first)).await;
    let _other = guest(Setup::new("jobs").app(&second)).await;
    let ran = || [&first, &second].map(|app| app.count("/job/"));
    let mut scheduled = 0;
    eventually(TIMEOUT, "both instances have run jobs", async || {
        for _ in 0..20 {
            let path = format!("/v1.0-alpha1/jobs/job-{scheduled}");
            node.post(&path)
                .json(&json!({"dueTime": "0s"}))
                .send()
                .await
                .expect_empty();
            scheduled += 1;
        }
        eventually(TIMEOUT, "all have run", async || {
            (ran().iter().sum::<usize>() >= scheduled).then_some(())
        })
        .await;
        ran().iter().all(|count| *count > 0).then_some(())
    })
    .await;
    assert_eq!(ran().iter().sum::<usize>(), scheduled);
    for call in [&first, &second]
        .into_iter()
        .flat_map(|app| app.calls_to("/job/"))
    {
        assert_eq!(call.header("callboard-job-occurrence"), Some("1"));
    }
}
