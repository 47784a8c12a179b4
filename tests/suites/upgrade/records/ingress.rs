//! The ingress: its environment, bundles and their revisions, products and keys, and the maps and
//! caches of flows.

use std::fs;
use std::path::Path;

use callboard_tests::http::{TestResponse, request};
use callboard_tests::ingress::write_proxy;
use callboard_tests::wait::{TIMEOUT, eventually, eventually_ok};
use serde_json::{Value, json};

use super::{Kept, Origin};
use crate::apps;
use crate::installation::Installation;
use crate::notes::Notes;

const API: &str = "/v1/o/callboard";
/// The header of a request that needs no credential.
pub const ANONYMOUS: (&str, &str) = ("accept", "*/*");

pub async fn write(site: &Installation, notes: &mut Notes) {
    let environment = json!({
        "routes": {"/cart": {"to": "actor:Cart", "apiKey": true}},
        "apiKeys": [{"key": "route-key", "app": "web"}],
    });
    let file = site.file("environment.yaml");
    fs::write(&file, environment.to_string()).expect("write the environment");
    site.run(&["proxies", "environment", &file]).await;

    for greeting in ["hello", "good day"] {
        deploy(site, "hello", &[("Reply", &reply(greeting))]).await;
    }
    deploy_hook(site).await;
    deploy_vault(site).await;
    write_products(site, notes).await;

    call(site, "/put?value=stored", ANONYMOUS).await;
    call(site, "/populate?value=cached", ANONYMOUS).await;
    notes.set("cache entry", "cached");

    for (kept, rest, evidence) in [
        (Kept::Always, "apis/hello", "2"),
        (
            Kept::Always,
            "e/default/flowhooks/PostProxyFlowHook",
            "sign",
        ),
        (Kept::WithKey, "apiproducts/gold", "gold"),
        (
            Kept::WithKey,
            "developers/ada@example.com/apps/web",
            "consumerKey",
        ),
        (Kept::WithKey, "e/default/targetservers/east", "east"),
    ] {
        notes
            .record(site, kept, &format!("{API}/{rest}"), evidence)
            .await;
    }
}

/// Deploys a shared flow that adds a header to every response.
async fn deploy_hook(site: &Installation) {
    let directory = site.file("sign");
    let policy = "<AssignMessage name='Sign'><Set><Headers><Header name='x-signed'>yes</Header>\
                  </Headers></Set></AssignMessage>";
    for (file, text) in [
        ("sign.xml", "<SharedFlowBundle name='sign'/>"),
        (
            "sharedflows/default.xml",
            "<SharedFlow><Step><Name>Sign</Name></Step></SharedFlow>",
        ),
        ("policies/Sign.xml", policy),
    ] {
        let file = Path::new(&directory).join("sharedflowbundle").join(file);
        fs::create_dir_all(file.parent().expect("a parent")).expect("make a directory");
        fs::write(file, text).expect("write a file");
    }
    site.run(&["proxies", "deploy", &directory]).await;

    let hook = json!({"sharedFlow": "sign"});
    manage(site, "PUT", "e/default/flowhooks/PostProxyFlowHook", hook).await;
}

/// `/put` stores a value in a map, and `/get` shows it to the holder of an API key. `/populate` and
/// `/lookup` use the cache.
async fn deploy_vault(site: &Installation) {
    let map = |operation: &str| {
        format!(
            "<KeyValueMapOperations name='Map' mapIdentifier='vault'>{operation}</KeyValueMapOperations>"
        )
    };
    let key = |name| format!("<Key><Parameter>{name}</Parameter></Key>");
    let cache_key = "<CacheKey><Prefix>vault</Prefix><KeyFragment>value</KeyFragment></CacheKey>";

    let put = map(&format!(
        "<Put>{}<Value ref='request.queryparam.value'/></Put>",
        key("flow")
    ));
    let populate = format!(
        "<PopulateCache name='Cache'>{cache_key}<Source>request.queryparam.value</Source>\
         <ExpirySettings><TimeoutInSeconds>86400</TimeoutInSeconds></ExpirySettings></PopulateCache>"
    );
    deploy(site, "put", &[("Map", &put)]).await;
    deploy(site, "populate", &[("Cache", &populate)]).await;

    let verify = "<VerifyAPIKey name='Verify'><APIKey ref='request.header.key'/></VerifyAPIKey>";
    let get = map(&format!(
        "<Get assignTo='flow'>{}</Get><Get assignTo='api'>{}</Get>",
        key("flow"),
        key("api")
    ));
    let lookup =
        format!("<LookupCache name='Cache'>{cache_key}<AssignTo>cached</AssignTo></LookupCache>");
    let show = reply("{api} {flow}");
    let policies = [("Verify", verify), ("Map", &get), ("Reply", &show)];
    deploy(site, "get", &policies).await;
    deploy(
        site,
        "lookup",
        &[("Cache", &lookup), ("Reply", &reply("{cached}"))],
    )
    .await;
}

async fn write_products(site: &Installation, notes: &mut Notes) {
    let map = json!({"name": "vault", "entry": [{"name": "api", "value": "managed"}]});
    let target = json!({"name": "east", "host": "east.invalid", "port": 8080});
    for (rest, body) in [
        (
            "apiproducts",
            json!({"name": "gold", "proxies": ["get", "token", "code", "refresh", "verify"]}),
        ),
        ("developers", json!({"email": "ada@example.com"})),
        ("e/default/keyvaluemaps", map),
        ("e/default/targetservers", target),
    ] {
        manage(site, "POST", rest, body).await;
    }

    let app =
        json!({"name": "web", "apiProducts": ["gold"], "callbackUrl": "https://shop.invalid/back"});
    let app = manage(site, "POST", "developers/ada@example.com/apps", app).await;
    let part = |name| app["credentials"][0][name].as_str().expect("a credential");
    notes.set("consumer key", part("consumerKey"));
    notes.set("consumer secret", part("consumerSecret"));
}

pub async fn check(site: &Installation, notes: &Notes, origin: Origin) {
    let hello = call(site, "/hello", ANONYMOUS).await;
    assert_eq!(hello.text(), "good day");
    assert_eq!(hello.header("x-signed"), Some("yes"));

    site.run(&["proxies", "deploy", "hello", "--revision=1"])
        .await;
    eventually(TIMEOUT, "the first revision is back", async || {
        let hello = call(site, "/hello", ANONYMOUS).await;
        (hello.text() == "hello").then_some(())
    })
    .await;

    if origin.has(Kept::WithKey) {
        let values = call(site, "/get", ("key", notes.get("consumer key"))).await;
        assert_eq!(values.text(), "managed stored");
        if let Some(entry) = notes.find("cache entry") {
            assert_eq!(call(site, "/lookup", ANONYMOUS).await.text(), entry);
        }
        call(site, "/populate?value=later", ANONYMOUS).await;
        assert_eq!(call(site, "/lookup", ANONYMOUS).await.text(), "later");

        let count = call(site, "/cart/keyed/add", ("x-api-key", "route-key")).await;
        assert_eq!(count.json(), 2);
    }
}

/// Deploys a proxy without a target that runs these policies.
pub async fn deploy(site: &Installation, name: &str, policies: &[(&str, &str)]) {
    let steps: String = policies
        .iter()
        .map(|(name, _)| format!("<Step><Name>{name}</Name></Step>"))
        .collect();
    let endpoint = format!("<PreFlow><Request>{steps}</Request></PreFlow><RouteRule name='none'/>");

    let directory = site.file(name);
    write_proxy(Path::new(&directory), name, &endpoint, policies);
    site.run(&["proxies", "deploy", &directory]).await;
}

fn reply(text: &str) -> String {
    format!(
        "<AssignMessage name='Reply'><AssignTo type='response'/>\
         <Set><Payload>{text}</Payload></Set></AssignMessage>"
    )
}

async fn manage(site: &Installation, method: &str, rest: &str, body: Value) -> Value {
    let response = apps::send(site.request(method, &format!("{API}/{rest}")).json(&body)).await;
    response.unwrap_or_else(|error| panic!("{method} {rest}: {error}"))
}

/// Sends a request to the ingress until it succeeds. The ingress loads a change a moment later.
pub async fn call(site: &Installation, path: &str, (name, value): (&str, &str)) -> TestResponse {
    eventually_ok(TIMEOUT, &format!("the ingress serves {path}"), async || {
        let request = request(site.ingress(), "POST", path).header(name, value);
        let response = request.send().await;
        match response.status {
            200 => Ok(response),
            status => Err(format!("{status} {}", response.text())),
        }
    })
    .await
}
