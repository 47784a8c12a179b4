//! `Tasks::run_to_completion`: work that runs to its end even if its caller leaves.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, oneshot};

use super::Tasks;

/// Time limit for something that must happen.
const TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::test]
async fn carried_work_runs_in_its_callers_task_while_the_caller_waits() {
    let tasks = Tasks::new();
    let name = tokio::task::try_id();
    let (response, ran_in) = tasks
        .run_to_completion("test", Box::pin(async { (7, tokio::task::try_id()) }))
        .await;
    assert_eq!((response, ran_in), (7, name));
    tasks.join().await;
}

#[tokio::test]
async fn carried_work_continues_when_its_caller_leaves() {
    let tasks = Tasks::new();
    let (start, (done, end)) = (Arc::new(Notify::new()), oneshot::channel());
    let gate = start.clone();
    let mut work = Box::pin(tasks.run_to_completion(
        "test",
        Box::pin(async move {
            gate.notified().await;
            done.send("done").expect("the test waits");
        }),
    ));
    assert!(futures_util::poll!(&mut work).is_pending());
    drop(work);
    start.notify_one();
    assert_eq!(
        tokio::time::timeout(TIMEOUT, end).await.expect("in time"),
        Ok("done")
    );
    tasks.join().await;
}

#[tokio::test]
async fn carried_work_runs_even_if_its_caller_leaves_before_the_first_poll() {
    let tasks = Tasks::new();
    let (done, end) = oneshot::channel();
    drop(tasks.run_to_completion(
        "test",
        Box::pin(async move { done.send("done").expect("the test waits") }),
    ));
    assert_eq!(
        tokio::time::timeout(TIMEOUT, end).await.expect("in time"),
        Ok("done")
    );
    tasks.join().await;
}

#[tokio::test]
async fn join_does_not_wait_for_work_that_ends_with_the_services() {
    let tasks = Tasks::new();
    drop(
        tasks
            .run_to_completion("test", Box::pin(std::future::pending::<()>()))
            .until_stop(),
    );
    tokio::time::timeout(TIMEOUT, tasks.join())
        .await
        .expect("in time");
}

#[tokio::test]
async fn join_waits_for_work_whose_caller_has_left() {
    let tasks = Tasks::new();
    let start = Arc::new(Notify::new());
    let gate = start.clone();
    drop(tasks.run_to_completion("test", Box::pin(async move { gate.notified().await })));
    let mut joined = Box::pin(tasks.join());
    assert!(futures_util::poll!(&mut joined).is_pending());
    start.notify_one();
    tokio::time::timeout(TIMEOUT, joined)
        .await
        .expect("in time");
}
