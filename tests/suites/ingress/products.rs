//! Products, apps, target servers, maps and flow hooks that an operator makes through the
//! management API.

use callboard_tests::app::App;
use callboard_tests::http::request;
use callboard_tests::ingress::{IngressCluster, write_proxy};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;

const API: &str = "/v1/organizations/callboard";

#[tokio::test(flavor = "multi_thread")]
async fn what_an_operator_makes_on_one_node_counts_on_the_others() {
    let server = App::plain().await;
    server.respond_with("/eur", 200, "12");
    let cluster = IngressCluster::start(2, &[], server.address).await;
    let post = |at: usize, path: &str| cluster.nodes[at].post(&format!("{API}/{path}"));
    // Both nodes change the same document at the same time.
    let target = json!({ "name": "east", "host": "127.0.0.1", "port": server.address.port() });
    let map = json!({ "name": "settings", "entry": [{ "name": "currency", "value": "eur" }] });
    let made = futures_util::future::join_all([
        post(0, "apiproducts")
            .json(&json!({ "name": "gold", "proxies": ["prices"] }))
            .send(),
        post(1, "developers")
            .json(&json!({ "email": "ada@example.com" }))
            .send(),
        post(0, "e/default/targetservers").json(&target).send(),
        post(1, "e/default/keyvaluemaps").json(&map).send(),
    ]);
    assert_eq!(
        made.await
            .iter()
            .map(|response| response.status)
            .collect::<Vec<_>>(),
        [201; 4]
    );
    let app = json!({ "name": "web", "apiProducts": ["gold"] });
    let app = post(0, "developers/ada@example.com/apps")
        .json(&app)
        .send()
        .await
        .expect(201)
        .text();
    // As set-up scripts find it, with grep and awk.
    let key = app
        .lines()
        .find(|line| line.contains("consumerKey"))
        .and_then(|line| line.split('"').nth(3));
    let path = format!("/prices?apikey={}", key.expect("a key"));

    let directory = tempfile::TempDir::new().expect("make a folder");
    let get = "<KeyValueMapOperations name='G' mapIdentifier='settings'><Get \
               assignTo='currency'><Key><Parameter>currency</Parameter></Key></Get></KeyValueMapOperations>";
    let flow = "<PreFlow><Request><Step><Name>V</Name></Step><Step><Name>G</Name></Step></Request></PreFlow>\
        <RouteRule name='all'><TargetEndpoint>default</TargetEndpoint></RouteRule>";
    write_proxy(
        directory.path(),
        "prices",
        flow,
        &[("V", "<VerifyAPIKey name='V'/>"), ("G", get)],
    );
    let target = "<TargetEndpoint name='default'><HTTPTargetConnection><LoadBalancer><Server name='east'/>\
        </LoadBalancer><Path>/{currency}</Path></HTTPTargetConnection></TargetEndpoint>";
    let targets = directory.path().join("apiproxy/targets");
    std::fs::create_dir(&targets).expect("make a folder");
    std::fs::write(targets.join("default.xml"), target).expect("write the target");
    cluster
        .deploy(1, directory.path())
        .await
        .expect("a good bundle");
    cluster
        .wait_all_respond(&path, &(200, "12".to_owned()))
        .await;

    a_flow_hook_counts_until_it_is_removed(&cluster, &path).await;

    let used = format!("{API}/e/default/targetservers/east");
    request(cluster.nodes[0].http(), "DELETE", &used)
        .send()
        .await
        .expect(400);
    post(0, "developers/ada@example.com/apps/web?action=revoke")
        .send()
        .await
        .expect(200);
    assert_eq!(cluster.get(0, &path).await.0, 401);
    eventually(TIMEOUT, "the other node refuses the key", async || {
        (cluster.get(1, &path).await.0 == 401).then_some(())
    })
    .await;
}

async fn a_flow_hook_counts_until_it_is_removed(cluster: &IngressCluster, path: &str) {
    let ask = |verb, path| {
        request(
            cluster.nodes[0].http(),
            verb,
            &format!("{API}/e/default/{path}"),
        )
    };
    let hook = "flowhooks/PostProxyFlowHook";
    let attach = || {
        ask("PUT", hook)
            .json(&json!({ "sharedFlow": "wrap" }))
            .send()
    };
    attach().await.expect(400);
    let directory = tempfile::TempDir::new().expect("make a folder");
    for (file, text) in [
        ("wrap.xml", "<SharedFlowBundle name='wrap'/>"),
        (
            "sharedflows/default.xml",
            "<SharedFlow><Step><Name>W</Name></Step></SharedFlow>",
        ),
        (
            "policies/W.xml",
            "<AssignMessage name='W'><Set><Payload>[{message.content}]</Payload></Set></AssignMessage>",
        ),
    ] {
        let file = directory.path().join("sharedflowbundle").join(file);
        std::fs::create_dir_all(file.parent().expect("a folder")).expect("make folders");
        std::fs::write(file, text).expect("write a file");
    }
    cluster
        .deploy(1, directory.path())
        .await
        .expect("a good bundle");
    attach().await.expect(200);
    cluster
        .wait_all_respond(path, &(200, "[12]".to_owned()))
        .await;
    assert_eq!(
        ask("GET", hook).send().await.expect(200).json()["sharedFlow"],
        "wrap"
    );
    ask("DELETE", "sharedflows/wrap/deployments")
        .send()
        .await
        .expect(409);
    ask("DELETE", hook).send().await.expect(200);
    cluster
        .wait_all_respond(path, &(200, "12".to_owned()))
        .await;
    ask("DELETE", "sharedflows/wrap/deployments")
        .send()
        .await
        .expect(200);
}
