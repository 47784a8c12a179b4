//! Python's `requests-oauthlib` gets, uses, refreshes and loses tokens on three nodes, one of which
//! is killed.

use std::path::Path;
use std::process::Command;

use callboard_tests::ingress::{IngressCluster, write_proxy};
use callboard_tests::process::Process;
use callboard_tests::wait::eventually;
use serde_json::json;

use super::{Kit, SPOKEN_WITHIN, STARTED_WITHIN, python};

/// A proxy `/oauth` with a path for each policy.
fn write_bundle(directory: &Path) {
    let response =
        "<GenerateResponse/><RFCCompliantRequestResponse>true</RFCCompliantRequestResponse>";
    let grants = ["authorization_code", "password", "client_credentials"];
    let grants = grants
        .map(|grant| format!("<GrantType>{grant}</GrantType>"))
        .concat();
    let grants = format!("{response}<SupportedGrantTypes>{grants}</SupportedGrantTypes>");
    let policies = [
        ("authorize", "GenerateAuthorizationCode", response),
        ("token", "GenerateAccessToken", grants.as_str()),
        ("refresh", "RefreshAccessToken", response),
        (
            "revoke",
            "InvalidateToken",
            "<Tokens><Token type='accesstoken'>request.formparam.token</Token></Tokens>",
        ),
        ("data", "VerifyAccessToken", "<Scope>read</Scope>"),
    ];
    let flows = policies.map(|(name, ..)| {
        let condition = format!("<Condition>proxy.pathsuffix = \"/{name}\"</Condition>");
        format!("<Flow name='{name}'>{condition}<Request><Step><Name>{name}</Name></Step></Request></Flow>")
    });
    let policies = policies.map(|(name, operation, rest)| {
        (
            name,
            format!("<OAuthV2 name='{name}'><Operation>{operation}</Operation>{rest}</OAuthV2>"),
        )
    });
    let endpoint = format!("<Flows>{}</Flows><RouteRule name='none'/>", flows.concat());
    write_proxy(
        directory,
        "oauth",
        &endpoint,
        &policies
            .each_ref()
            .map(|(name, text)| (*name, text.as_str())),
    );
}

/// Runs a stage of the client with these nodes.
async fn run_stage(stage: &str, directory: &Path, cluster: &IngressCluster, nodes: &[usize]) {
    let mut command = Command::new(python());
    command
        .arg(Kit::source("python", "oauth_client.py"))
        .arg(stage)
        .arg(directory.join("tokens.json"));
    command
        .args(nodes.iter().map(|at| cluster.address(*at).to_string()))
        .envs(Kit::Python.environment());
    let mut client = Process::start(&mut command, &directory.join(stage));
    let status = client.wait_exit(SPOKEN_WITHIN).await;
    assert!(
        status.success() && client.log().contains("the client is content"),
        "{stage}: {}",
        client.log()
    );
}

async fn all_ask_for_a_token(cluster: &IngressCluster) {
    for at in 0..3 {
        eventually(STARTED_WITHIN, "the node serves the proxy", async || {
            (cluster.get(at, "/oauth/data").await.0 == 401).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Python packages: run by `make sdk`"]
async fn a_published_client_keeps_its_tokens_through_a_crash_and_loses_a_revoked_one() {
    let mut cluster = IngressCluster::start(3, &[], ([127, 0, 0, 1], 9).into()).await;
    let key =
        json!({ "consumerKey": "web", "consumerSecret": "open-sesame", "apiProducts": ["all"] });
    let environment = json!({
        "apiProducts": [{ "name": "all", "proxies": ["oauth"], "scopes": ["read", "write"] }],
        "developers": [{ "email": "ann@example.com" }],
        "apps": [{
            "name": "web",
            "developer": "ann@example.com",
            "callbackUrl": "https://web.example/back",
            "credentials": [key],
        }],
    });
    cluster.nodes[0]
        .put("/cluster/v1/environment")
        .body(environment.to_string())
        .send()
        .await
        .expect_empty();
    let directories = [(); 2].map(|()| tempfile::tempdir().expect("make a folder"));
    let (bundle, directory) = (directories[0].path(), directories[1].path());
    write_bundle(bundle);
    cluster.deploy(0, bundle).await.expect("a good bundle");
    cluster.wait_settled().await;
    all_ask_for_a_token(&cluster).await;
    run_stage("get", directory, &cluster, &[0, 1, 2]).await;

    // This node has issued all tokens.
    cluster.nodes[0].kill();
    run_stage("renew", directory, &cluster, &[1, 2]).await;

    cluster.nodes[0].respawn();
    all_ask_for_a_token(&cluster).await;
    run_stage("lost", directory, &cluster, &[0, 1, 2]).await;
}
