//! What clients send to the service registry, and contracts of services.

use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use callboard_registry_core::contract::derive;
use callboard_registry_core::kie::poll::plan_poll;
use callboard_registry_core::memory::MemoryRegistry;
use callboard_registry_core::nacos::{
    NacosEndpoint, NacosLogin, NacosMessage, NacosRequest, NacosSubject,
};
use callboard_registry_core::v4::callable::find_callable;
use callboard_registry_core::v4::leases::LeaseTable;
use callboard_registry_core::v4::watch::{frames_for_changes, initial_frames};
use callboard_registry_core::{Draft, HandlerResponse, RegistryRequest, RowChange, Tenant};
use callboard_util::work::WorkBudget;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Uri};
use serde::de::IgnoredAny;

/// Separates the requests of an input. JSON cannot contain it.
const SEPARATOR: u8 = 0x1e;
/// In seconds since the Unix epoch.
const NOW: i64 = 1_700_000_000;
/// Seconds from one request to the next: instances without heartbeats expire within an input.
const STEP: i64 = 5;
/// The largest response in bytes. The inputs are small, so the stored data is small, too.
const MAX_RESPONSE: usize = 8 << 20;
const PASSWORD: &str = "Root_pwd_2026";

/// Each of these reads many rows. If one fails, an earlier request has stored unreadable data.
const READS: [&str; 8] = [
    "/v4/default/govern/microservices?options=all&withShared=1",
    "/v4/default/govern/relations",
    "/v4/default/govern/statistics",
    "/v4/default/registry/microservices",
    "/v1/default/gov/display",
    "/v1/default/kie/kv?value=a",
    "/v2/default/enginemgr/engines",
    "/pop/v1/sam/service/listAppServices?NamespaceId=default&PageSize=9999",
];

/// Sends requests to a registry with services, instances, contracts, rules and configuration
/// values. Each gets a response, and the stored data can be read.
pub fn registry_requests(data: &[u8]) {
    static REGISTRY: LazyLock<MemoryRegistry> =
        LazyLock::new(|| with_content(MemoryRegistry::default(), None));
    check_requests(REGISTRY.clone(), None, data);
}

/// As [`registry_requests`], with accounts. A request without a token gets the token of the account
/// `root`.
pub fn registry_accounts(data: &[u8]) {
    static REGISTRY: LazyLock<(MemoryRegistry, HeaderValue)> = LazyLock::new(|| {
        let mut registry = MemoryRegistry::default().with_root(PASSWORD, NOW);
        let sign_in =
            format!("POST /v4/token\n\n{{\"name\":\"root\",\"password\":\"{PASSWORD}\"}}");
        let request = request_of(sign_in.as_bytes(), None, 0).expect("a request");
        let (response, _) = registry.run(&request);
        let response: serde_json::Value =
            serde_json::from_slice(&response.body).expect("an answer");
        let token = format!("Bearer {}", response["token"].as_str().expect("a token"));
        let token = HeaderValue::try_from(token).expect("a token is text");
        (with_content(registry, Some(&token)), token)
    });
    let (registry, token) = &*REGISTRY;
    check_requests(registry.clone(), Some(token), data);
}

/// Messages of a client of Nacos: each has its kind, a line break and its body. Each gets a
/// response in JSON, and the other APIs can read what it has stored.
pub fn nacos_messages(data: &[u8]) {
    let mut registry = MemoryRegistry::default();
    for text in String::from_utf8_lossy(data).split(char::from(SEPARATOR)) {
        let (kind, body) = text.split_once('\n').unwrap_or((text, "{}"));
        let message = NacosMessage {
            kind: kind.to_owned(),
            body: body.to_owned().into(),
        };
        let result = message.read(&WorkBudget::default()).and_then(|request| {
            let (NacosRequest::Run(operation, name) | NacosRequest::Subscribe(operation, name, _)) =
                request
            else {
                return Ok("{}".into());
            };
            let mut request = operation.request(
                &name,
                "connection",
                &NacosLogin {
                    token: None,
                    received_at: NOW,
                },
            );
            request.body = message.body.clone();
            let (response, changes) = registry.run(&request);
            check_answer(&request, &response);
            check_watchers(&registry, &changes);
            let _ = changes
                .iter()
                .filter_map(|change| NacosSubject::from_change(change, &registry.store))
                .count();
            match response.status.is_success() {
                true => Ok(operation.response_fields(&name, response.body, Default::default())),
                false => Err(response.into()),
            }
        });
        let response = message.response(result);
        assert!(
            serde_json::from_slice::<IgnoredAny>(&response.body).is_ok(),
            "{response:?}"
        );
    }
    check_requests(registry, None, b"");
}

/// Runs the requests of a seed, so that the fuzzed requests find data.
fn with_content(mut registry: MemoryRegistry, token: Option<&HeaderValue>) -> MemoryRegistry {
    for text in
        include_bytes!("../seeds/registry_requests/content").split(|byte| *byte == SEPARATOR)
    {
        let request = request_of(text, token, 0).expect("a request");
        let (response, _) = registry.run(&request);
        assert!(
            response.status.is_success(),
            "{:?}: {response:?}",
            request.path
        );
    }
    registry
}

/// A line such as `GET /path?query`, headers, an empty line and a body. `None` if a server would
/// refuse it.
fn request_of(text: &[u8], token: Option<&HeaderValue>, number: u32) -> Option<RegistryRequest> {
    let end = text
        .windows(2)
        .position(|bytes| bytes == b"\n\n")
        .unwrap_or(text.len());
    let mut lines = text[..end].split(|byte| *byte == b'\n');
    let line = lines.next()?;
    let space = line.iter().position(|byte| *byte == b' ')?;
    let (method, uri) = (
        Method::from_bytes(&line[..space]).ok()?,
        Uri::try_from(&line[space + 1..]).ok()?,
    );
    let mut headers = HeaderMap::new();
    for line in lines {
        let colon = line.iter().position(|byte| *byte == b':')?;
        let value = HeaderValue::from_bytes(line[colon + 1..].trim_ascii()).ok()?;
        headers.insert(HeaderName::from_bytes(&line[..colon]).ok()?, value);
    }
    if let Some(token) = token {
        headers
            .entry(AUTHORIZATION)
            .or_insert_with(|| token.clone());
    }
    let body = Bytes::copy_from_slice(text.get(end + 2..).unwrap_or_default());
    let now = NOW + i64::from(number) * STEP;
    Some(RegistryRequest::new(
        &method,
        &uri,
        headers,
        body,
        now,
        u64::from(number) + 1,
    ))
}

fn check_requests(mut registry: MemoryRegistry, token: Option<&HeaderValue>, data: &[u8]) {
    let mut number = 0;
    for text in data.split(|byte| *byte == SEPARATOR) {
        number += 1;
        let Some(request) = request_of(text, token, number) else {
            continue;
        };
        let nacos_call = NacosEndpoint::find(&request)
            .and_then(|endpoint| endpoint.read(&request, &WorkBudget::default()).ok());
        let request = nacos_call
            .iter()
            .fold(request, |request, call| call.request(&request));

        let poll = plan_poll(&request, &registry.store);
        let (mut response, changes) = registry.run(&request);
        if let Some(call) = nacos_call
            && response.status.is_success()
        {
            response = call.response(response.body, Default::default());
        }
        check_answer(&request, &response);
        check_watchers(&registry, &changes);
        if let Some(poll) = poll {
            let _ = changes
                .iter()
                .filter(|change| poll.is_ended_by(change))
                .count();
        }
    }
    assert_eq!(
        LeaseTable::from_store(&registry.store, Duration::ZERO).len(),
        registry.leases.len()
    );
    for path in READS {
        let request =
            request_of(format!("GET {path}").as_bytes(), token, number).expect("a request");
        let (response, _) = registry.run(&request);
        assert_eq!(response.status, 200, "{path}: {response:?}");
        check_answer(&request, &response);
    }
}

fn check_answer(request: &RegistryRequest, response: &HandlerResponse) {
    // For these paths, the original servers also answer 500 if nothing is found.
    let path: Vec<&str> = request.path.iter().map(String::as_str).collect();
    let is_absent = matches!(
        &*path,
        ["v1", "syncer", "health"] | ["v1", _, "kie", "revision", _]
    );
    let is_unsupported = path.first() == Some(&"nacos") && response.status == 501;
    assert!(
        response.status.as_u16() < 500 || is_absent || is_unsupported,
        "{:?}: {response:?}",
        request.path
    );
    assert!(
        response.body.len() <= MAX_RESPONSE,
        "{:?}: {} bytes",
        request.path,
        response.body.len()
    );
    let content = response
        .headers
        .get(CONTENT_TYPE)
        .expect("an answer has a type");
    if content.as_bytes().starts_with(b"application/json") {
        assert!(
            serde_json::from_slice::<IgnoredAny>(&response.body).is_ok(),
            "{:?}: {response:?}",
            request.path
        );
    }
}

/// After every change, watchers and callers get readable data.
fn check_watchers(registry: &MemoryRegistry, changes: &[RowChange]) {
    let tenant = Tenant {
        domain: "default".to_owned(),
        project: "default".to_owned(),
    };
    let rows = Draft::new(&registry.store, &|_| None, 0);
    let told = frames_for_changes(changes, &rows, &|_, _| true)
        .expect("rows can be read")
        .into_iter()
        .map(|frame| frame.text);
    let first = initial_frames(&tenant, "web", b"", &rows)
        .expect("rows can be read")
        .unwrap_or_default();
    for text in told.chain(first.frames) {
        assert!(
            serde_json::from_slice::<IgnoredAny>(&text).is_ok(),
            "{text:?}"
        );
    }
    let found = find_callable(&tenant, ["", "shop", "stock"], ("shop", "web"), &rows);
    assert!(found.is_ok(), "{found:?}");
}

/// The text of a contract: Swagger 2, OpenAPI 3 or a Dubbo definition. It always gives the same
/// methods, and they are not much larger than the text.
pub fn registry_contract(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let derived = derive(&text, &WorkBudget::default());
    let size = serde_json::to_vec(&derived)
        .expect("methods are JSON")
        .len();
    assert!(
        size <= (64 << 10) + 4 * text.len(),
        "{size} bytes from {}",
        text.len()
    );
    assert_eq!(derive(&text, &WorkBudget::default()), derived);
}
