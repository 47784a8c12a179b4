//! A bucket that protects its objects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use callboard_tests::app::{App, Call, Reply};
use callboard_tests::node::Setup;
use callboard_tests::wait::{TIMEOUT, eventually};

use super::backing_up;

const MODIFIED: &str = "<LastModified>2027-01-01T00:00:00Z</LastModified>";

/// Responds as S3 does for a bucket with Object Lock, to an account that may not delete.
fn respond(objects: &mut BTreeMap<String, Bytes>, call: Call) -> Reply {
    let refusal =
        |status, code| Reply::status(status).body(format!("<Error><Code>{code}</Code></Error>"));
    let key = call
        .path
        .trim_start_matches("/shop")
        .trim_start_matches('/');
    match (call.method.as_str(), objects.get(key)) {
        ("PUT", _) if call.header("x-amz-checksum-sha256").is_none() => {
            refusal(400, "InvalidRequest")
        }
        ("PUT", _) => {
            objects.insert(key.to_owned(), call.body.clone());
            Reply::ok().header("etag", "1")
        }
        ("GET", _) if key.is_empty() => {
            Reply::ok().body(list(objects, call.query.as_deref().unwrap()))
        }
        ("GET" | "HEAD", Some(content)) => Reply::ok().header("etag", "1").body(content.clone()),
        ("GET" | "HEAD", None) => refusal(404, "NoSuchKey"),
        _ => refusal(403, "AccessDenied"),
    }
}

fn list(objects: &BTreeMap<String, Bytes>, query: &str) -> String {
    let query: BTreeMap<_, _> = form_urlencoded::parse(query.as_bytes()).collect();
    let parameter = |name: &str| query.get(name).map_or("", |value| &**value);
    let prefix = parameter("prefix");

    let entries = objects
        .iter()
        .filter(|(key, _)| key.as_str() > parameter("start-after"));
    let entries = entries.filter_map(|(key, content)| {
        let size = content.len();
        Some(match key.strip_prefix(prefix)?.split_once('/') {
            Some((directory, _)) if parameter("delimiter") == "/" => {
                format!("<CommonPrefixes><Prefix>{prefix}{directory}/</Prefix></CommonPrefixes>")
            }
            _ => format!("<Contents><Key>{key}</Key><Size>{size}</Size>{MODIFIED}</Contents>"),
        })
    });
    let entries = String::from_iter(entries.collect::<BTreeSet<_>>());
    format!("<ListBucketResult>{entries}</ListBucketResult>")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_locked_bucket_takes_backups_and_those_that_pile_up_are_a_problem() {
    let bucket = App::plain().await;
    let objects = Arc::new(Mutex::default());
    bucket.on("/shop", move |call| {
        std::future::ready(respond(&mut objects.lock().unwrap(), call))
    });
    let url = format!(
        "s3://shop/backups?endpoint=http://{}&region=us-east-1",
        bucket.address
    );
    let node = backing_up(Setup::default(), &url)
        .args(&["--backup-every=1s", "--backup-keep=1s"])
        .ready()
        .await;
    let item = r#"[{"key": "k", "value": 1}]"#;
    node.post("/v1.0/state/statestore")
        .body(item)
        .send()
        .await
        .expect(204);

    let problem = eventually(TIMEOUT, "the problem", async || {
        node.find_problem("backup-not-deleted").await
    });

    let problem = problem.await.to_string();
    assert!(
        problem.contains("cannot delete in") && problem.contains("AccessDenied"),
        "{problem}"
    );
    assert_eq!(node.find_problem("backup-failing").await, None);
}
