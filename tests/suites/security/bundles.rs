//! A bundle whose protection would have no effect is not deployed, and the operator sees the
//! warnings of the others.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Output};

use callboard_tests::ingress::{IngressNode, write_proxy};
use callboard_tests::node::Setup;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;
use tempfile::TempDir;

const RESPONSES: &str = "<RouteRule name='none'/>";

fn printed(output: &Output) -> String {
    format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}

/// A zip of the bundle in this directory, with one more entry that is a symbolic link.
fn zip_with_link(directory: &Path) -> Vec<u8> {
    let script = "import zipfile\n\
        z = zipfile.ZipFile('linked.zip', 'w')\n\
        z.write('apiproxy/proxies/default.xml')\n\
        link = zipfile.ZipInfo('apiproxy/resources/jsc/a.js')\n\
        link.external_attr = 0o120777 << 16\n\
        z.writestr(link, '/etc/passwd')\n\
        z.close()";
    let output = Command::new("python3")
        .args(["-c", script])
        .current_dir(directory)
        .output()
        .expect("run Python");
    assert!(output.status.success(), "{}", printed(&output));
    std::fs::read(directory.join("linked.zip")).expect("read the zip")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bundle_with_an_event_flow_or_a_symbolic_link_is_not_deployed() {
    let directory = TempDir::new().expect("make a folder");
    let (events, linked) = (
        directory.path().join("events"),
        directory.path().join("linked"),
    );
    let flow = format!(
        "<EventFlow><Response><Step><Name>Filter</Name></Step></Response></EventFlow>{RESPONSES}"
    );
    write_proxy(
        &events,
        "events",
        &flow,
        &[("Filter", "<RaiseFault name='Filter'/>")],
    );
    write_proxy(&linked, "linked", RESPONSES, &[]);
    std::fs::write(directory.path().join("secret"), "of the user who deploys")
        .expect("write a file");
    symlink("../../secret", linked.join("apiproxy/notes.txt")).expect("make a link");
    let ingress = IngressNode::start(&json!({}), |setup| setup).await;

    for (bundle, why) in [
        (&events, "proxies/default.xml: line 1: <EventFlow>"),
        (&linked, "symbolic link"),
    ] {
        let output =
            ingress
                .node
                .run_command(&["proxies", "deploy", &bundle.display().to_string()]);
        assert!(
            !output.status.success() && printed(&output).contains(why),
            "{}",
            printed(&output)
        );
    }
    let import = ingress
        .node
        .post("/v1/o/callboard/apis?action=import&name=linked")
        .body(zip_with_link(&linked));
    let refusal = import.send().await.expect(400).text();
    assert!(refusal.contains("symbolic link"), "{refusal}");
    for path in ["/events", "/linked"] {
        ingress.get(path).send().await.expect(404);
    }
}

/// The volume of a ConfigMap in Kubernetes has its files behind links.
#[tokio::test(flavor = "multi_thread")]
async fn a_folder_of_the_node_may_have_links_and_its_warnings_are_shown() {
    const WARNING: &str = "<MessageLogging> records nothing";
    let directory = TempDir::new().expect("make a folder");
    let (data, served) = (
        directory.path().join("data"),
        directory.path().join("served"),
    );
    let flow =
        format!("<PreFlow><Request><Step><Name>Log</Name></Step></Request></PreFlow>{RESPONSES}");
    write_proxy(
        &data,
        "logged",
        &flow,
        &[("Log", "<MessageLogging name='Log'/>")],
    );
    std::fs::create_dir(&served).expect("make a folder");
    symlink(data.join("apiproxy"), served.join("apiproxy")).expect("make a link");
    let flag = format!("--proxies-path={}", served.display());

    let ingress = IngressNode::start(&json!({}), |setup| setup.arg(flag.as_str())).await;
    ingress.get("/logged").send().await.expect(200);
    ingress.node.wait_log(WARNING, TIMEOUT).await;

    let setup = Setup::new("edge").arg(flag).arg("--check");
    let output = setup.command_line().output().expect("run the check");
    assert!(
        output.status.success() && printed(&output).contains(WARNING),
        "{}",
        printed(&output)
    );

    assert_eq!(ingress.node.find_problem("ingress-degraded").await, None);
    std::fs::remove_file(data.join("apiproxy/policies/Log.xml")).expect("remove a policy");
    let problem = eventually(TIMEOUT, "a problem", async || {
        ingress.node.find_problem("ingress-degraded").await
    })
    .await;
    assert_eq!(problem["subject"], "proxy//logged");
}
