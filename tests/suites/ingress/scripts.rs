//! Scripts in the child processes of a node.

use std::path::Path;

use callboard_tests::app::App;
use callboard_tests::ingress::{IngressNode, hosts, write_proxy};
use callboard_tests::wait::{TIMEOUT, eventually};
use futures_util::future::join_all;
use serde_json::json;
use tempfile::TempDir;

/// A proxy without a target, whose response flow runs these scripts.
fn write_scripts(directory: &Path, name: &str, time_limit: u32, sources: &[&str]) {
    let policy = |(at, source): (usize, &&str)| {
        let source = format!("<Source><![CDATA[{source}]]></Source>");
        (
            format!("S{at}"),
            format!("<Javascript name='S{at}' timeLimit='{time_limit}'>{source}</Javascript>"),
        )
    };
    let policies: Vec<(String, String)> = sources.iter().enumerate().map(policy).collect();
    let steps: String = policies
        .iter()
        .map(|(name, _)| format!("<Step><Name>{name}</Name></Step>"))
        .collect();
    let endpoint =
        format!("<PreFlow><Response>{steps}</Response></PreFlow><RouteRule name='none'/>");
    let policies: Vec<(&str, &str)> = policies
        .iter()
        .map(|(name, text)| (name.as_str(), text.as_str()))
        .collect();
    write_proxy(&directory.join(name), name, &endpoint, &policies);
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_call_servers_and_harm_no_other_request() {
    let (server, directory) = (App::plain().await, TempDir::new().expect("make a folder"));
    server.respond_with("/price", 200, "12");
    let begin = "context.session.price = httpClient.get('http://stub.example/price')";
    let end = "var call = context.session.price; call.waitForComplete(); response.content = \
               call.getResponse().content";
    let count = "Object.count = (Object.count || 0) + 1; context.session.count = \
                 (context.session.count || 0) + 1;response.content = Object.count + \
                 context.session.count";
    let chosen = "var call = httpClient.get(request.queryParams.url); call.waitForComplete();\
        response.content = call.isError()";
    for (name, time_limit, sources) in [
        ("price", 20_000, vec![begin, end]),
        ("count", 20_000, vec![count]),
        ("chosen", 20_000, vec![chosen]),
        ("loops", 50, vec!["for (;;) {}"]),
        (
            "recurses",
            20_000,
            vec!["(function again() { return again() + 1; })()"],
        ),
        (
            "hoards",
            20_000,
            vec!["for (var all = []; ; ) all.push(new ArrayBuffer(1 << 20));"],
        ),
    ] {
        write_scripts(directory.path(), name, time_limit, &sources);
    }
    let environment = json!({ "hosts": hosts(&["stub.example"], server.address) });
    let proxies = format!("--proxies-path={}", directory.path().display());
    let node = &IngressNode::start(&environment, |setup| setup.arg(proxies)).await;

    let private = format!("/chosen?url=http://{}/price", server.address);
    let cases = [
        ("/loops", 500, "exceeded limit of 50ms"),
        ("/recurses", 500, "ScriptExecutionFailed"),
        ("/hoards", 500, "out of memory"),
        ("/price", 200, "12"),
        (private.as_str(), 200, "true"),
    ];
    let asked =
        cases
            .iter()
            .cycle()
            .take(4 * cases.len())
            .map(|&(path, status, wanted)| async move {
                let text = node.get(path).send().await.expect(status).text();
                assert!(text.contains(wanted), "{path}: {text}");
            });
    join_all(asked).await;
    for _ in 0..50 {
        assert_eq!(
            node.get("/count").send().await.expect(200).text(),
            "2",
            "a request sees nothing of earlier ones"
        );
    }
}

/// The engine does not interrupt these, or only after minutes.
const ENDLESS: [&str; 7] = [
    "Array.prototype.slice.call({length: 4294967295})",
    "Array.prototype.reverse.call({get length() { return 2 ** 53 - 1 }})",
    "Array(4294967295).join('')",
    "'a'.repeat(2e6).indexOf('a'.repeat(1e6) + 'b')",
    "for (var big = 1n << 500000n; ; ) big * big",
    "for (;;) new Promise(() => { for (;;) {} })",
    "for (;;) { try { context.getVariable('a') } catch (error) {} }",
];

/// A node whose proxies `/short` and `/long` run the body of a request as a script.
async fn evaluating(directory: &Path, flags: &[&str]) -> IngressNode {
    for (name, time_limit) in [("short", 100), ("long", 300_000)] {
        write_scripts(
            directory,
            name,
            time_limit,
            &["response.content = eval(String(request.content))"],
        );
    }
    let proxies = format!("--proxies-path={}", directory.display());
    IngressNode::start(&json!({}), |setup| setup.arg(proxies).args(flags)).await
}

/// The state and the parent of a process. See `proc_pid_stat(5)`.
fn state_and_parent(id: u32) -> Option<(String, u32)> {
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    Some((fields.next()?.to_owned(), fields.next()?.parse().ok()?))
}

fn children(node: &IngressNode) -> Vec<u32> {
    let entries = std::fs::read_dir("/proc")
        .expect("list the processes")
        .flatten();
    let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    ids.filter(|id| state_and_parent(*id).is_some_and(|(_, parent)| parent == node.node.id()))
        .collect()
}

async fn all_end(ids: &[u32]) {
    let has_ended = |id: &u32| state_and_parent(*id).is_none_or(|(state, _)| state == "Z");
    eventually(TIMEOUT, "the scripts end", async || {
        ids.iter().all(has_ended).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_script_ends_at_its_time_limit_and_with_its_client_and_with_its_node() {
    let directory = TempDir::new().expect("make a folder");
    let node = &evaluating(directory.path(), &[]).await;
    for source in ENDLESS {
        let text = node
            .post("/short")
            .body(source)
            .send()
            .await
            .expect(500)
            .text();
        assert!(text.contains("exceeded limit of 100ms"), "{source}: {text}");
        assert!(children(node).is_empty(), "{source}");
    }

    let share = std::thread::available_parallelism().map_or(2, |count| count.get().clamp(2, 8));
    for kills_node in [false, true] {
        let endless = || tokio::spawn(node.post("/long").body(ENDLESS[1]).try_send());
        let clients: Vec<_> = std::iter::repeat_with(endless).take(share).collect();
        let all_run = async || Some(children(node)).filter(|ids| ids.len() >= share);
        let running = eventually(TIMEOUT, "the scripts run", all_run).await;
        assert_eq!(
            node.post("/long")
                .body("6 * 7")
                .send()
                .await
                .expect(200)
                .text(),
            "42",
            "long scripts take turns"
        );
        if kills_node {
            node.node.kill_alone();
        } else {
            clients.iter().for_each(tokio::task::JoinHandle::abort);
        }
        all_end(&running).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_memory_of_a_script_counts_as_body_memory() {
    let directory = TempDir::new().expect("make a folder");
    let node = evaluating(directory.path(), &["--max-body-memory=24Mi"]).await;
    for source in [
        "context.session.kept = new Uint8Array(40 << 20).fill(1); 0",
        "var held = new Uint8Array(40 << 20).fill(1); for (;;) {}",
        "for (var at = 0; at < 400; at++) context.setVariable('v' + at, 'x'.repeat(1e5))",
    ] {
        let text = node
            .post("/long")
            .body(source)
            .send()
            .await
            .expect(503)
            .text();
        assert!(text.contains("--max-body-memory"), "{source}: {text}");
        let fits = async || {
            node.post("/long")
                .body("context.session.a = 'x'.repeat(8e6); 0")
                .send()
                .await
                .status
                == 200
        };
        eventually(TIMEOUT, "the memory is free again", async || {
            fits().await.then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_reads_current_values_and_no_refused_write_is_lost() {
    let directory = TempDir::new().expect("make a folder");
    let node = evaluating(directory.path(), &[]).await;
    for (source, status, wanted) in [
        (
            "context.getVariable('system.uuid') == context.getVariable('system.uuid')",
            200,
            "false",
        ),
        (
            "request.queryParams.a; context.setVariable('request.querystring', 'a=7'); \
             request.queryParams.a",
            200,
            "7",
        ),
        (
            r"try { context.setVariable('request.header.a', 'b\r\nc') } catch (error) { 'caught' }",
            200,
            "caught",
        ),
        (
            "for (var at = 0; at < 70; at++) context.setVariable('a', 'x'.repeat(1e6))",
            500,
            "more than 64 MiB",
        ),
    ] {
        let text = node
            .post("/long")
            .body(source)
            .send()
            .await
            .expect(status)
            .text();
        assert!(text.contains(wanted), "{source}: {text}");
    }
}
