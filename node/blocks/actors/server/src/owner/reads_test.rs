//! Reads return rows only if the node owns the partition before and after the read.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::Error;
use super::stage_test::{Stage, cat, with_timeout};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_read_after_the_owner_lease_has_ended() {
    let stage = Stage::open().await;
    assert!(matches!(
        stage.owner.reads.state(&cat("felix"), "food").await,
        Ok(None)
    ));
    assert!(matches!(
        stage.owner.reads.reminder(&cat("felix"), "nap").await,
        Ok(None)
    ));
    stage.owner.lease.resign();
    let state = stage.owner.reads.state(&cat("felix"), "food").await;
    assert!(matches!(state, Err(Error::NotServing(_))), "{state:?}");
    let reminder = stage.owner.reads.reminder(&cat("felix"), "nap").await;
    assert!(
        matches!(reminder, Err(Error::NotServing(_))),
        "{reminder:?}"
    );
    let read = Arc::new(AtomicBool::new(false));
    let scan = {
        let read = read.clone();
        stage.owner.reads.scan(move |_| {
            read.store(true, Ordering::SeqCst);
            Ok(())
        })
    };
    let rows = with_timeout(scan).await;
    assert!(matches!(rows, Err(Error::NotServing(_))), "{rows:?}");
    assert!(!read.load(Ordering::SeqCst), "the store was read");
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_are_not_returned_if_the_owner_lease_ended_during_the_read() {
    let stage = Stage::open().await;
    let lease = stage.owner.lease.clone();
    let rows = with_timeout(stage.owner.reads.scan(move |_| {
        lease.resign();
        Ok(())
    }))
    .await;
    assert!(matches!(rows, Err(Error::NotServing(_))), "{rows:?}");
    stage.end().await;
}
