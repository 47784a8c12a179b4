//! The cache of proxies is the cluster's. One test has all cases, so that they share three nodes.

use callboard_tests::app::App;
use callboard_tests::http::request;
use callboard_tests::ingress::{IngressCluster, write_proxy};
use callboard_tests::wait::{TIMEOUT, eventually};
use futures_util::future::join_all;
use serde_json::json;

/// The example of RFC 7636, appendix B.
const VERIFIER: &str = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";
const CHALLENGE: &str = "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM";

#[tokio::test(flavor = "multi_thread")]
async fn a_login_with_pkce_ends_at_another_node_after_a_kill_and_a_used_id_stays_used() {
    let server = App::plain().await;
    let mut cluster = IngressCluster::start(3, &[], server.address).await;
    let environment = json!({ "cacheMegabytes": { "ids": 1 } }).to_string();
    cluster.nodes[0]
        .put("/cluster/v1/environment")
        .body(environment)
        .send()
        .await
        .expect_empty();
    deploy_login(&cluster).await;
    deploy_ids(&cluster).await;
    cluster.wait_settled().await;

    entries_end_by_their_time_or_by_a_purge(&cluster).await;
    a_purge_reaches_the_responses_of_other_nodes(&cluster).await;
    assert_eq!(use_id(&cluster, 0, "assertion").await, 200);
    assert_eq!(use_id(&cluster, 1, "assertion").await, 401);
    let filled = join_all((0..9).map(|number| fill(&cluster, number % 3, number))).await;
    assert_eq!(
        filled.into_iter().filter(|fits| *fits).count(),
        3,
        "all nodes share the budget"
    );
    let listed = async || cluster.nodes[0].find_problem("app-limit-reached").await;
    let problem = eventually(TIMEOUT, "the full cache is a problem", listed).await;
    assert!(problem.to_string().contains("the proxy ids"), "{problem}");

    // This proxy has a budget of its own.
    let (status, code) = cluster
        .get(0, &format!("/login/authorize?code_challenge={CHALLENGE}"))
        .await;
    assert_eq!(status, 200, "{code}");

    // No node keeps its memory, and the node at which the login began does not come back.
    for node in &mut cluster.nodes {
        node.kill();
    }
    for node in &mut cluster.nodes[1..] {
        node.respawn();
    }
    for at in [1, 2] {
        until_status(&cluster, at, "assertion", &[0, 503], 401).await;
    }
    let exchange = |verifier: &str| format!("/login/token?code={code}&code_verifier={verifier}");
    assert_eq!(cluster.get(1, &exchange("guessed")).await.0, 401);
    assert_eq!(
        cluster.get(1, &exchange(VERIFIER)).await,
        (200, "token".to_owned())
    );
    assert_eq!(
        cluster.get(2, &exchange(VERIFIER)).await.0,
        401,
        "the code is used"
    );

    assert!(
        !fill(&cluster, 1, 9).await,
        "the next owner has counted the entries"
    );
    assert_eq!(cluster.get(2, "/ids/purge?id=large").await.0, 200);
    assert!(fill(&cluster, 1, 9).await);

    cluster.nodes[1].kill();
    let failed = until_status(&cluster, 2, "assertion", &[401], 503).await;
    assert!(
        failed.contains("steps.lookupcache.CacheUnavailable"),
        "{failed}"
    );
}

async fn entries_end_by_their_time_or_by_a_purge(cluster: &IngressCluster) {
    let ids = [
        ("ann", 200),
        ("ann__1", 200),
        ("ann__2__3", 200),
        ("anna", 401),
    ];
    for (id, _) in ids {
        assert_eq!(use_id(cluster, 0, id).await, 200);
    }
    assert_eq!(cluster.get(1, "/ids/purge?id=ann").await.0, 200);
    for (id, status) in ids {
        assert_eq!(use_id(cluster, 2, id).await, status, "{id}");
    }
    assert_eq!(use_id(cluster, 0, "brief&seconds=1").await, 200);
    until_status(cluster, 1, "brief", &[401], 200).await;
}

async fn a_purge_reaches_the_responses_of_other_nodes(cluster: &IngressCluster) {
    let page = "/ids/page?id=pages__1";
    let first = eventually(TIMEOUT, "the node keeps the response", async || {
        let first = cluster.get(0, page).await;
        (cluster.get(0, page).await == first).then_some(first)
    })
    .await;
    assert_ne!(cluster.get(1, page).await, first, "responses are local");
    assert_eq!(cluster.get(2, "/ids/purge?id=pages").await.0, 200);
    eventually(TIMEOUT, "the response is gone", async || {
        (cluster.get(0, page).await != first).then_some(())
    })
    .await;
}

async fn use_id(cluster: &IngressCluster, at: usize, id: &str) -> u16 {
    cluster.get(at, &format!("/ids/use?id={id}")).await.0
}

/// Uses an id until the response has the wanted status, and returns its text.
async fn until_status(
    cluster: &IngressCluster,
    at: usize,
    id: &str,
    meanwhile: &[u16],
    wanted: u16,
) -> String {
    eventually(TIMEOUT, "the id gets its status", async || {
        let (status, text) = cluster.get(at, &format!("/ids/use?id={id}")).await;
        assert!(
            status == wanted || meanwhile.contains(&status),
            "{id}: {status} {text}"
        );
        (status == wanted).then_some(text)
    })
    .await
}

/// Whether an entry fits that takes a little more than a quarter of the budget.
async fn fill(cluster: &IngressCluster, at: usize, number: usize) -> bool {
    let path = format!("/ids/use?id=large__{number}");
    let response = request(cluster.address(at), "POST", &path)
        .body("a".repeat(200_000))
        .send()
        .await;
    assert!(
        response.status == 200 || response.text().contains("steps.populatecache.CacheFull"),
        "{}",
        response.text()
    );
    response.status == 200
}

/// Keeps the challenge under a code, and exchanges the code once for the right verifier.
async fn deploy_login(cluster: &IngressCluster) {
    let key = |variable: &str| format!("<CacheKey><KeyFragment ref='{variable}'/></CacheKey>");
    let code = key("request.queryparam.code");
    let hash = [
        "sha256Base64(request.queryparam.code_verifier)",
        "replaceAll(hash,'[+]','-')",
        "replaceAll(hash,'/','_')",
        "replaceAll(hash,'=','')",
    ]
    .map(|function| {
        format!(
            "<AssignVariable><Name>hash</Name><Template>{{{function}}}</Template></AssignVariable>"
        )
    });
    let policies = [
        (
            "Keep",
            "PopulateCache",
            key("messageid") + "<Source>request.queryparam.code_challenge</Source>",
        ),
        ("Code", "AssignMessage", answer(200, "{messageid}")),
        (
            "Find",
            "LookupCache",
            format!("{code}<AssignTo>challenge</AssignTo>"),
        ),
        ("Hash", "AssignMessage", hash.concat()),
        ("Spend", "InvalidateCache", code),
        ("Token", "AssignMessage", answer(200, "token")),
    ];
    let flows = [
        ("authorize", "Keep", "Code"),
        ("token", "Find Hash Refuse Spend", "Token"),
    ];
    deploy(cluster, "login", &flows, &policies, "challenge != hash").await;
}

/// Accepts each id once. It also has a page that differs each time it is made.
async fn deploy_ids(cluster: &IngressCluster) {
    let key = "<CacheKey><KeyFragment ref='request.queryparam.id'/></CacheKey>";
    let expiry = "<ExpirySettings><TimeoutInSec ref='request.queryparam.seconds'>900</TimeoutInSec></ExpirySettings>";
    let policies = [
        (
            "Find",
            "LookupCache",
            format!("{key}<CacheLookupTimeoutInSeconds>3</CacheLookupTimeoutInSeconds>"),
        ),
        (
            "Keep",
            "PopulateCache",
            format!("{key}{expiry}<Source>request</Source>"),
        ),
        (
            "Purge",
            "InvalidateCache",
            format!("{key}<PurgeChildEntries>true</PurgeChildEntries>"),
        ),
        ("Cache", "ResponseCache", format!("{key}{expiry}")),
        ("Page", "AssignMessage", answer(200, "{messageid}")),
    ];
    let flows = [
        ("use", "Find Refuse Keep", "Page"),
        ("purge", "Purge", ""),
        ("page", "Cache", "Page Cache"),
    ];
    deploy(
        cluster,
        "ids",
        &flows,
        &policies,
        "lookupcache.Find.cachehit = true",
    )
    .await;
}

fn answer(status: u16, text: &str) -> String {
    format!("<Set><StatusCode>{status}</StatusCode><Payload>{text}</Payload></Set>")
}

/// A flow is a path with the steps of its request and of its response. A policy is a name, a type
/// and elements. The step `Refuse` answers 401 if `refused_if` holds.
async fn deploy(
    cluster: &IngressCluster,
    proxy: &str,
    flows: &[(&str, &str, &str)],
    policies: &[(&str, &str, String)],
    refused_if: &str,
) {
    let step = |name: &str| match name {
        "Refuse" => format!("<Step><Name>{name}</Name><Condition>{refused_if}</Condition></Step>"),
        _ => format!("<Step><Name>{name}</Name></Step>"),
    };
    let flows = flows.iter().map(|(path, request, response)| {
        let [request, response] = [request, response].map(|all| all.split_whitespace().map(step).collect::<String>());
        let condition = format!("<Condition>proxy.pathsuffix = \"/{path}\"</Condition>");
        format!("<Flow name='{path}'>{condition}<Request>{request}</Request><Response>{response}</Response></Flow>")
    });
    let endpoint = format!(
        "<Flows>{}</Flows><RouteRule name='none'/>",
        flows.collect::<String>()
    );
    let refuse = (
        "Refuse",
        "RaiseFault",
        format!("<FaultResponse>{}</FaultResponse>", answer(401, "refused")),
    );
    let directory = tempfile::TempDir::new().expect("make a folder");
    for (name, kind, elements) in policies.iter().chain([&refuse]) {
        write_proxy(
            directory.path(),
            proxy,
            &endpoint,
            &[(name, &format!("<{kind} name='{name}'>{elements}</{kind}>"))],
        );
    }
    cluster
        .deploy(0, directory.path())
        .await
        .expect("a good bundle");
    cluster
        .wait_all_respond(&format!("/{proxy}"), &(200, String::new()))
        .await;
}
