//! Bundles that are deployed on a cluster: every node serves them, even if other nodes fail.

use std::time::Duration;

use callboard_tests::app::{App, Reply};
use callboard_tests::http::request;
use callboard_tests::ingress::{IngressCluster, bundles, write_proxy};
use callboard_tests::time_limit;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn a_deployment_reaches_every_node_and_survives_a_restart() {
    let server = App::plain().await;
    server.on("/search", |_| async {
        Reply::ok().json(&json!([{ "lat": "1", "lon": "2" }]))
    });
    server.respond_with("/v1/forecast", 200, "warm");
    let mut cluster = IngressCluster::start(
        3,
        &["geocode.maps.co", "api.open-meteo.com"],
        server.address,
    )
    .await;
    cluster
        .deploy(1, &bundles().join("composite-api"))
        .await
        .expect("a good bundle");
    let path = "/v1/samples/composite-api/temperature?near=x";
    cluster
        .wait_all_respond(path, &(200, "warm".to_owned()))
        .await;

    // A broken bundle changes nothing, and the error names its problems.
    let broken = tempfile::TempDir::new().expect("make a folder");
    let top = broken.path().join("apiproxy");
    std::fs::create_dir_all(&top).expect("make folders");
    std::fs::write(
        top.join("composite-api.xml"),
        "<APIProxy name='composite-api'/>",
    )
    .expect("write the root");
    let why = cluster
        .deploy(0, broken.path())
        .await
        .expect_err("a broken bundle");
    assert!(why.contains("the bundle has no proxy endpoint"), "{why}");
    assert_eq!(cluster.get(0, path).await.0, 200);
    let served = cluster.nodes[0]
        .get("/cluster/v1/proxies")
        .send()
        .await
        .expect(200)
        .json();
    assert_eq!(served["proxies"][0]["revision"], 1);

    // A node that has just started must not answer that a proxy does not exist.
    cluster.nodes[2].kill();
    cluster.nodes[2].respawn();
    loop {
        match cluster.get(2, path).await {
            (200, _) => break,
            (0 | 503, _) => {}
            other => panic!("{other:?}"),
        }
    }
    cluster.nodes[2].wait_ready().await;
    let undeployed = cluster.nodes[2].run_command(&["proxies", "undeploy", "composite-api"]);
    assert!(
        undeployed.status.success(),
        "{}",
        String::from_utf8_lossy(&undeployed.stderr)
    );
    for at in 0..3 {
        callboard_tests::wait::eventually(
            callboard_tests::wait::TIMEOUT,
            "no node serves the proxy",
            async || (cluster.get(at, path).await.0 == 404).then_some(()),
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_flow_writes_into_a_map_is_there_on_all_nodes_and_after_a_restart() {
    let server = App::plain().await;
    let mut cluster = IngressCluster::start(3, &["stub.example"], server.address).await;
    let directory = tempfile::TempDir::new().expect("make a folder");
    let key = "<Key><Parameter>drink</Parameter></Key>";
    let map = |name: &str, what: &str| {
        format!(
            "<KeyValueMapOperations name='{name}' mapIdentifier='settings'><InitialEntries><Entry>{key}<Value>water</Value>\
             </Entry></InitialEntries>{what}</KeyValueMapOperations>"
        )
    };
    let put = map(
        "P",
        &format!("<Put>{key}<Value ref='request.queryparam.set'/></Put>"),
    );
    let delete = map("D", &format!("<Delete>{key}</Delete>"));
    let get = map("G", &format!("<Get assignTo='drink'>{key}</Get>"));
    let show = "<AssignMessage name='A'><IgnoreUnresolvedVariables>true</IgnoreUnresolvedVariables>\
        <Set><Payload>{drink}</Payload></Set></AssignMessage>";
    let step = |name: &str, verb: &str| {
        format!("<Step><Name>{name}</Name><Condition>request.verb = \"{verb}\"</Condition></Step>")
    };
    let steps = format!(
        "{}{}<Step><Name>G</Name></Step><Step><Name>A</Name></Step>",
        step("P", "PUT"),
        step("D", "DELETE")
    );
    let flow = format!("<PreFlow><Response>{steps}</Response></PreFlow><RouteRule name='none'/>");
    write_proxy(
        directory.path(),
        "drinks",
        &flow,
        &[("P", &put), ("D", &delete), ("G", &get), ("A", show)],
    );
    cluster
        .deploy(0, directory.path())
        .await
        .expect("a good bundle");
    let drinks = |text: &str| (200, text.to_owned());
    cluster.wait_all_respond("/drinks", &drinks("water")).await;
    let change = async |at: usize, verb: &str, path: &str| {
        request(cluster.address(at), verb, path)
            .send()
            .await
            .expect(200)
            .text()
    };
    assert_eq!(change(1, "PUT", "/drinks?set=tea").await, "tea");
    cluster.wait_all_respond("/drinks", &drinks("tea")).await;
    for node in &mut cluster.nodes {
        node.kill();
    }
    for node in &mut cluster.nodes {
        node.respawn();
    }
    for node in &mut cluster.nodes {
        node.wait_ready().await;
    }
    cluster.wait_all_respond("/drinks", &drinks("tea")).await;
    assert_eq!(
        request(cluster.address(2), "DELETE", "/drinks")
            .send()
            .await
            .expect(200)
            .text(),
        ""
    );
    cluster.wait_all_respond("/drinks", &drinks("")).await;
}

/// An earlier revision can be deployed again. Tools that remove the old one after a deployment keep
/// the new one.
#[tokio::test(flavor = "multi_thread")]
async fn revisions_are_deployed_and_undeployed_and_an_environment_must_fit_them() {
    let server = App::plain().await;
    let cluster = IngressCluster::start(1, &["stub.example"], server.address).await;
    let directory = tempfile::TempDir::new().expect("make a folder");
    let write = |text: &str| {
        let policy =
            format!("<AssignMessage name='A'><Set><Payload>{text}</Payload></Set></AssignMessage>");
        let steps = "<PreFlow><Response><Step><Name>A</Name></Step></Response></PreFlow>";
        let target = "<RouteRule name='none'/>";
        write_proxy(
            directory.path(),
            "page",
            &format!("{steps}{target}"),
            &[("A", &policy)],
        );
    };
    for text in ["one", "two"] {
        write(text);
        cluster
            .deploy(0, directory.path())
            .await
            .expect("a good bundle");
        assert_eq!(cluster.get(0, "/page").await, (200, text.to_owned()));
    }
    let node = &cluster.nodes[0];
    let old = "/v1/o/callboard/e/default/apis/page/revisions/1/deployments";
    node.delete(old).send().await.expect(404);
    assert_eq!(cluster.get(0, "/page").await.1, "two");
    let part = "/v1/o/callboard/apis/page/revisions/2/policies?name=A";
    node.post(part)
        .body("<AssignMessage name='A'/>")
        .send()
        .await
        .expect(409);
    let back = node.run_command(&["proxies", "deploy", "page", "--revision", "1"]);
    assert!(
        back.status.success(),
        "{}",
        String::from_utf8_lossy(&back.stderr)
    );
    assert_eq!(cluster.get(0, "/page").await.1, "one");

    let endpoint = "<RouteRule name='r'><TargetEndpoint>t</TargetEndpoint></RouteRule>";
    write_proxy(directory.path(), "balanced", endpoint, &[]);
    std::fs::remove_file(directory.path().join("apiproxy/page.xml"))
        .expect("the root of the other one");
    std::fs::create_dir_all(directory.path().join("apiproxy/targets")).expect("make a folder");
    let target = "<TargetEndpoint name='t'><HTTPTargetConnection><LoadBalancer><Server name='s'/></LoadBalancer>\
        </HTTPTargetConnection></TargetEndpoint>";
    std::fs::write(directory.path().join("apiproxy/targets/t.xml"), target)
        .expect("write the target");
    let why = cluster
        .deploy(0, directory.path())
        .await
        .expect_err("the server is unknown");
    assert!(why.contains("no target server \"s\""), "{why}");
    let (host, port) = (server.address.ip(), server.address.port());
    let with = json!({ "targetServers": [{ "name": "s", "host": host, "port": port }] });
    let put = async |environment: &serde_json::Value| {
        let body = environment.to_string();
        node.put("/cluster/v1/environment").body(body).send().await
    };
    put(&with).await.expect_empty();
    callboard_tests::wait::eventually(
        callboard_tests::wait::TIMEOUT,
        "the environment is there",
        async || cluster.deploy(0, directory.path()).await.ok(),
    )
    .await;
    let refused = put(&json!({})).await.expect(400).text();
    assert!(refused.contains("balanced cannot run with it"), "{refused}");
}

/// A load balancer may send each request of a tool to another node.
#[tokio::test(flavor = "multi_thread")]
async fn a_revision_can_be_deployed_at_once_through_another_node() {
    let server = App::plain().await;
    let cluster = IngressCluster::start(3, &["stub.example"], server.address).await;
    let directory = tempfile::TempDir::new().expect("make a folder");
    write_proxy(directory.path(), "page", "<RouteRule name='none'/>", &[]);
    cluster
        .deploy(0, directory.path())
        .await
        .expect("a good bundle");
    let bundle = cluster.nodes[0]
        .get("/v1/o/callboard/apis/page/revisions/1?format=bundle")
        .send()
        .await
        .expect(200);
    for round in 0..20 {
        let [one, other] = [round, round + 1].map(|at| &cluster.nodes[at % 3]);
        let import = one
            .post("/v1/o/callboard/apis?action=import&name=page")
            .body(bundle.body.clone());
        let imported = import.send().await.expect(200).json();
        let revision = imported["revision"].as_str().expect("a number");
        let path = format!("/v1/o/callboard/e/default/apis/page/revisions/{revision}/deployments");
        other.post(&path).send().await.expect(200);
    }
}

/// A node whose environment has no name serves the deployments of all environments.
#[tokio::test(flavor = "multi_thread")]
async fn a_path_that_is_taken_in_another_environment_is_refused_before_anything_changes() {
    let server = App::plain().await;
    let cluster = IngressCluster::start(1, &["stub.example"], server.address).await;
    let directory = tempfile::TempDir::new().expect("make a folder");
    write_proxy(directory.path(), "page", "<RouteRule name='none'/>", &[]);
    cluster
        .deploy(0, directory.path())
        .await
        .expect("a good bundle");
    let node = &cluster.nodes[0];
    let other = "/v1/o/callboard/e/other/apis/page";
    let refused = node
        .post(&format!("{other}/revisions/1/deployments"))
        .send()
        .await
        .expect(400)
        .text();
    assert!(refused.contains("another environment"), "{refused}");
    node.get(&format!("{other}/deployments"))
        .send()
        .await
        .expect(404);
    assert_eq!(cluster.get(0, "/page").await.0, 200);
    node.post("/v1/o/callboard/e/default/apis/page/revisions/1/deployments")
        .send()
        .await
        .expect(200);
}

/// Flows read their settings from maps, so they must not wait for a map whose owner does not
/// answer.
#[tokio::test(flavor = "multi_thread")]
async fn maps_keep_their_last_values_while_most_nodes_are_down() {
    let server = App::plain().await;
    let mut cluster = IngressCluster::start(3, &["stub.example"], server.address).await;
    let directory = tempfile::TempDir::new().expect("make a folder");
    let map = "<KeyValueMapOperations name='M' \
               mapIdentifier='settings'><InitialEntries><Entry><Key><Parameter>a</Parameter></Key><Value>one</Value></Entry><Entry><Key><Parameter>b</Parameter></Key><Value>two</Value></Entry></InitialEntries><Get \
               assignTo='found'><Key><Parameter \
               ref='request.queryparam.key'/></Key></Get></KeyValueMapOperations>";
    let show = "<AssignMessage name='A'><Set><Payload>{found}</Payload></Set></AssignMessage>";
    let steps = "<PreFlow><Response><Step><Name>M</Name></Step><Step><Name>A</Name></Step></Response></PreFlow>";
    write_proxy(
        directory.path(),
        "map",
        &format!("{steps}<RouteRule name='none'/>"),
        &[("M", map), ("A", show)],
    );
    cluster
        .deploy(0, directory.path())
        .await
        .expect("a good bundle");
    cluster
        .wait_all_respond("/map?key=a", &(200, "one".to_owned()))
        .await;
    for node in &mut cluster.nodes[1..] {
        node.kill();
    }
    // This node has read one of these values before.
    for (key, value) in [("a", "one"), ("b", "two")] {
        let asked = request(cluster.address(0), "GET", &format!("/map?key={key}"));
        let response =
            time_limit::measure("a read of the map", Duration::from_secs(10), asked.send()).await;
        assert_eq!(response.expect(200).text(), value);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trace_shows_what_a_request_did() {
    let server = App::plain().await;
    server.respond_with("/get", 200, "target");
    let environment =
        json!({ "hosts": { "target.example": format!("http://{}", server.address) } });
    let directory = format!("--proxies-path={}", bundles().display());
    let node =
        callboard_tests::ingress::IngressNode::start(&environment, |setup| setup.arg(directory))
            .await;
    let waiting = node
        .node
        .get("/cluster/v1/proxies/mirrored/trace?wait=30")
        .send();
    let asking = async {
        loop {
            node.get("/mirrored").send().await.expect(200);
        }
    };
    let trace = tokio::select! {
        trace = waiting => trace.expect(200).json(),
        () = asking => unreachable!("requests come until the trace is there"),
    };
    assert_eq!(
        (
            &trace["request"],
            &trace["status"],
            &trace["steps"][0]["step"]
        ),
        (&json!("GET /mirrored"), &json!(200), &json!("target"))
    );
    let steps = trace["steps"].as_array().expect("steps");
    assert!(
        steps.iter().any(|step| step["flow"] == "PostClientFlow"),
        "the steps after the answer: {trace:#}"
    );
}
