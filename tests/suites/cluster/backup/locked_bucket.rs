//! A bucket that protects its objects.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use callboard_tests::app::{App, Reply};
use callboard_tests::node::Setup;
use callboard_tests::wait::{TIMEOUT, eventually};

use super::backing_up;

const EMPTY_LIST: &str = "<ListBucketResult></ListBucketResult>";

#[tokio::test(flavor = "multi_thread")]
async fn uploads_have_a_checksum_and_a_refused_removal_is_a_problem() {
    let bucket = App::plain().await;
    bucket.on("/shop", |call| async move {
        match call.method.as_str() {
            "PUT" => Reply::ok().header("etag", "1"),
            _ => Reply::ok().body(EMPTY_LIST),
        }
    });
    let url = format!(
        "s3://shop/backups?endpoint=http://{}&region=us-east-1",
        bucket.address
    );
    let node = backing_up(Setup::default(), &url)
        .arg("--backup-keep=4s")
        .ready()
        .await;
    node.post("/v1.0/state/statestore")
        .body(r#"[{"key": "k", "value": 1}]"#)
        .send()
        .await
        .expect(204);

    let upload = bucket
        .wait_for(1, "/shop/backups/", TIMEOUT)
        .await
        .remove(0);
    let checksum = BASE64_STANDARD.decode(upload.header("x-amz-checksum-sha256").unwrap());
    assert_eq!(checksum.unwrap().len(), 32);

    bucket.respond_with("/shop", 403, "<Error><Code>AccessDenied</Code></Error>");
    let problem = eventually(TIMEOUT, "the problem", async || {
        node.find_problem("backup-not-deleted").await
    });
    assert!(problem.await.to_string().contains("AccessDenied"));
}
