//! An ingress without a network, for tests: proxies from a few lines of XML, and servers that are
//! functions.
//!
//! `cache`, `tokens`, `scripts` and `work` stand in for the node's shared cache, OAuth token store,
//! script threads and compute pool.

pub mod cache;
mod scripts;
pub mod tokens;
pub mod work;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use http::StatusCode;
use parking_lot::Mutex;

use crate::bundle::{BundleFiles, BundleKind, ProblemList};
use crate::directory::ClientDirectory;
use crate::environment::IngressEnvironment;
use crate::flow::trace::FlowTrace;
use crate::flow::{ClientRequest, CompiledProxy, FinishedFlow, ProxySource, compile, run};
use crate::message::{HttpMessage, MessageContent, PathSuffix, header_value};
use crate::organization::Organization;
use crate::outside::message_log::{LoggedSeverity, MessageLog, SyslogServer};
use crate::outside::{
    CallDestination, CallError, KeyValueMapError, MapEntry, OutboundCall, Outside, QuotaRequest,
    QuotaResponse, ScopedKey,
};
use crate::quota::QuotaBook;
use crate::variable::FlowValue;
use crate::variable::context::{ClientFacts, FlowClock};

/// A clock that tests move.
#[derive(Debug, Default)]
pub struct TestClock {
    elapsed_ms: AtomicI64,
    wall_offset_ms: AtomicI64,
    next_random: AtomicU64,
}

impl TestClock {
    /// Lets time pass, on the wall clock and on the steady one.
    pub fn advance(&self, milliseconds: i64) {
        self.elapsed_ms.fetch_add(milliseconds, Ordering::SeqCst);
    }

    /// Shifts only the wall clock, as time synchronisation does.
    pub fn shift_wall_clock(&self, milliseconds: i64) {
        self.wall_offset_ms
            .fetch_add(milliseconds, Ordering::SeqCst);
    }
}

impl FlowClock for TestClock {
    fn now(&self) -> i64 {
        self.steady() + self.wall_offset_ms.load(Ordering::SeqCst)
    }

    fn steady(&self) -> i64 {
        1_494_390_266_000 + self.elapsed_ms.load(Ordering::SeqCst)
    }

    fn random(&self) -> u128 {
        self.next_random.fetch_add(1, Ordering::SeqCst).into()
    }
}

/// The body of a streamed response, after a flow has read it.
pub const STREAMED: &str = "a body that came in parts";
/// The name of a map whose reads never complete.
pub const UNRESPONSIVE_MAP: &str = "silent";

type TestServer = Arc<dyn Fn(&OutboundCall) -> Result<HttpMessage, CallError> + Send + Sync>;

/// An in-memory environment for proxies, with a clock, servers, a cache and key value maps.
pub struct TestIngress {
    /// The clock, which advances only when a flow sleeps or a test moves it.
    pub clock: Arc<TestClock>,
    server: TestServer,
    /// The outbound calls, in order.
    pub calls: Mutex<Vec<OutboundCall>>,
    /// The lines of `MessageLogging`, each prefixed with `node` or the address of its server.
    pub logged: Mutex<Vec<String>>,
    cache: Mutex<HashMap<ScopedKey, FlowValue>>,
    maps: Mutex<HashMap<ScopedKey, String>>,
    quotas: Mutex<QuotaBook>,
    /// The store of `PopulateCache`.
    pub shared_cache: Mutex<cache::MemoryCache>,
    /// The store of OAuth tokens.
    pub tokens: Mutex<tokens::MemoryTokens>,
    /// The apps whose keys are valid.
    pub directory: ClientDirectory,
    /// The compute pool for flows that are offloaded from the workers.
    pub pool: work::TestPool,
}

/// Returns the response of the stub server in the conformance cases.
pub fn default_response() -> HttpMessage {
    let mut response = HttpMessage::response(StatusCode::OK);
    response
        .headers
        .insert("x-s", header_value("one").expect("a header"));
    response.headers.insert(
        "content-type",
        header_value("application/json").expect("a header"),
    );
    response.set_content(r#"{"a":"x","n":[1,2]}"#);
    response
}

impl Default for TestIngress {
    fn default() -> Self {
        Self::new(|_| Ok(default_response()))
    }
}

impl TestIngress {
    /// Creates an ingress in which `server` handles every call, whatever its destination.
    pub fn new(
        server: impl Fn(&OutboundCall) -> Result<HttpMessage, CallError> + Send + Sync + 'static,
    ) -> Self {
        Self {
            clock: Arc::default(),
            server: Arc::new(server),
            calls: Mutex::default(),
            logged: Mutex::default(),
            cache: Mutex::default(),
            maps: Mutex::default(),
            quotas: Mutex::default(),
            shared_cache: Mutex::default(),
            tokens: Mutex::default(),
            directory: ClientDirectory::default(),
            pool: work::TestPool::Free,
        }
    }

    /// Takes the API products, developers and apps of an environment file. Panics if it is invalid.
    pub fn with_clients(mut self, yaml: &str) -> Self {
        self.directory = Organization::default()
            .directory(&IngressEnvironment::parse(yaml).expect("an environment"));
        self
    }

    /// Sends `GET /path?query` with headers to the first endpoint.
    pub fn get(
        &self,
        proxy: &Arc<CompiledProxy>,
        target: &str,
        headers: &[(&str, &str)],
    ) -> HttpMessage {
        self.send(proxy, "GET", target, headers, None)
    }

    /// Sends a request with any method and an optional body to the first endpoint.
    pub fn send(
        &self,
        proxy: &Arc<CompiledProxy>,
        verb: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: Option<&str>,
    ) -> HttpMessage {
        let is_traced = false;
        self.run(proxy, verb, target, headers, body, is_traced)
            .response
    }

    /// The trace of `GET /path?query` with headers.
    pub fn trace(
        &self,
        proxy: &Arc<CompiledProxy>,
        target: &str,
        headers: &[(&str, &str)],
    ) -> FlowTrace {
        let is_traced = true;
        self.run(proxy, "GET", target, headers, None, is_traced)
            .trace
    }

    fn run(
        &self,
        proxy: &Arc<CompiledProxy>,
        verb: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: Option<&str>,
        is_traced: bool,
    ) -> FinishedFlow {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let suffix = proxy.endpoints[0]
            .base_path
            .path_suffix(path)
            .expect("the base path")
            .to_owned();

        let mut message = HttpMessage {
            verb: verb.to_owned(),
            ..HttpMessage::request()
        };
        path.clone_into(&mut message.path);
        query.clone_into(&mut message.query);
        message.suffix = PathSuffix::OfClient(suffix.clone());
        for (name, value) in headers {
            let name = http::HeaderName::from_bytes(name.as_bytes()).expect("a header");
            message
                .headers
                .append(name, header_value(value).expect("a header"));
        }
        if let Some(body) = body {
            message.set_content(body.to_owned());
        }

        let host = message.header_values(&http::header::HOST).collect();
        let client = ClientFacts {
            ip: "127.0.0.1".to_owned(),
            host,
            ..ClientFacts::default()
        };
        let request = ClientRequest {
            message,
            client,
            path_suffix: suffix,
            is_traced,
        };

        let first_endpoint = 0;
        let flow = run(
            proxy,
            first_endpoint,
            request,
            self.clock.clone(),
            self.pool.budget(),
            self,
        );
        flow.now_or_never().expect("nothing waits in tests")
    }

    /// Puts a value into a key value map.
    pub fn set_map(&self, store: &str, key: &str, value: &str) {
        let key = ScopedKey {
            store: store.to_owned(),
            scope: String::new(),
            key: key.to_owned(),
        };
        self.maps.lock().insert(key, value.to_owned());
    }

    /// Returns the request lines of the outbound calls.
    pub fn request_lines(&self) -> Vec<String> {
        let line = |call: &OutboundCall| {
            let HttpMessage {
                verb, path, query, ..
            } = &call.message;
            let mark = if query.is_empty() { "" } else { "?" };
            format!("{verb} {path}{mark}{query}")
        };
        self.calls.lock().iter().map(line).collect()
    }

    /// The latest call. Panics if there was none.
    pub fn last_call(&self) -> OutboundCall {
        self.calls.lock().last().cloned().expect("a call")
    }
}

impl MessageLog for TestIngress {
    fn log_message(&self, _: &str, _: &str, _: LoggedSeverity, text: &str) {
        self.logged.lock().push(format!("node {text}"));
    }

    fn send_syslog(&self, server: &SyslogServer, line: String) {
        self.logged
            .lock()
            .push(format!("{}:{} {line}", server.host, server.port));
    }
}

impl Outside for TestIngress {
    async fn send(&self, call: OutboundCall) -> Result<HttpMessage, CallError> {
        self.calls.lock().push(call.clone());
        (self.server)(&call)
    }

    async fn read_response(
        &self,
        mut response: HttpMessage,
        _: u64,
        _: Duration,
    ) -> Result<HttpMessage, CallError> {
        if response.content == MessageContent::Streamed {
            response.set_content(STREAMED);
        }
        Ok(response)
    }

    fn directory(&self) -> &ClientDirectory {
        &self.directory
    }

    async fn sleep(&self, time: Duration) {
        self.clock
            .advance(i64::try_from(time.as_millis()).expect("a short time"));
    }

    async fn count_quota(&self, request: QuotaRequest) -> QuotaResponse {
        self.quotas.lock().count(&request, self.clock.now())
    }

    fn cached(&self, key: &ScopedKey) -> Option<FlowValue> {
        self.cache.lock().get(key).cloned()
    }

    fn put_in_cache(&self, key: ScopedKey, value: FlowValue, _: Duration) {
        self.cache.lock().insert(key, value);
    }

    async fn map_value(&self, entry: &MapEntry) -> Result<Option<String>, KeyValueMapError> {
        if entry.key.store == UNRESPONSIVE_MAP {
            std::future::pending::<()>().await;
        }
        Ok(self
            .maps
            .lock()
            .get(&entry.key)
            .or(entry.initial.as_ref())
            .cloned())
    }

    async fn set_map_value(
        &self,
        entry: MapEntry,
        value: Option<String>,
    ) -> Result<(), KeyValueMapError> {
        match value {
            Some(value) => self.maps.lock().insert(entry.key, value),
            None => self.maps.lock().remove(&entry.key),
        };
        Ok(())
    }
}

/// A builder of small bundles. Every policy is a step of the request's PreFlow, in the order
/// given.
#[derive(Default)]
pub struct TestBundle {
    policies: Vec<String>,
    /// Further elements of the proxy endpoint, besides its base path.
    pub endpoint: String,
    /// The elements of the target endpoint. If empty, the proxy responds by itself.
    pub target: String,
    /// The name of the target endpoint, `default` if unset.
    pub target_name: Option<&'static str>,
    /// What the proxy is compiled with.
    pub environment: IngressEnvironment,
    /// The shared flows, by the names that `FlowCallout` uses.
    pub shared_flows: BTreeMap<String, Arc<BundleFiles>>,
    /// The properties of the proxy endpoint's connection.
    pub properties: String,
    /// The policies that are not steps of the PreFlow.
    pub unattached_policies: Vec<String>,
}

impl TestBundle {
    /// Creates a proxy whose request PreFlow runs these policies, given as XML.
    pub fn new(policies: &[&str]) -> Self {
        Self {
            policies: policies.iter().map(|text| (*text).to_owned()).collect(),
            ..Self::default()
        }
    }

    /// Shows variables as headers of the response, each as `d-<number>`.
    pub fn dump(mut self, variables: &[&str]) -> Self {
        let headers: String = variables
            .iter()
            .enumerate()
            .map(|(index, variable)| format!("<Header name='d-{index}'>{{{variable}}}</Header>"))
            .collect();
        self.unattached_policies.push(format!(
            "<AssignMessage name='DUMP'><IgnoreUnresolvedVariables>true</IgnoreUnresolvedVariables>\
             <Set><Headers>{headers}</Headers></Set></AssignMessage>"
        ));
        self.endpoint
            .push_str("<PostFlow><Response><Step><Name>DUMP</Name></Step></Response></PostFlow>");
        self
    }

    /// Adds XML to the proxy endpoint. A `<RouteRule>` in it replaces the default one.
    pub fn with_endpoint(mut self, elements: &str) -> Self {
        self.endpoint.push_str(elements);
        self
    }

    /// Adds XML to the target endpoint, and thereby routes requests to it.
    pub fn with_target(mut self, elements: &str) -> Self {
        self.target.push_str(elements);
        self
    }

    /// Adds policies that only run if other XML names them.
    pub fn with_policies(mut self, policies: &[&str]) -> Self {
        self.unattached_policies
            .extend(policies.iter().map(|text| (*text).to_owned()));
        self
    }

    /// Sets the environment file. Panics if it is invalid.
    pub fn in_environment(mut self, yaml: &str) -> Self {
        self.environment = IngressEnvironment::parse(yaml).expect("an environment");
        self
    }

    /// The bundle as a user would upload it.
    pub fn files(&self) -> BundleFiles {
        let mut bundle = BundleFiles::new(BundleKind::Proxy);

        let mut steps = String::new();
        for (index, policy) in self
            .policies
            .iter()
            .chain(&self.unattached_policies)
            .enumerate()
        {
            let name = policy
                .split("name=")
                .nth(1)
                .and_then(|rest| rest.split(['\'', '"']).nth(1))
                .unwrap_or_default();
            if index < self.policies.len() {
                steps.push_str(&format!("<Step><Name>{name}</Name></Step>"));
            }
            bundle
                .files
                .insert(format!("policies/{index:03}.xml"), policy.clone().into());
        }

        let target_name = self.target_name.unwrap_or("default");
        let route = match self.target.is_empty() {
            true => "<RouteRule name='none'/>".to_owned(),
            false => format!(
                "<RouteRule name='to'><TargetEndpoint>{target_name}</TargetEndpoint></RouteRule>"
            ),
        };
        let route = if self.endpoint.contains("<RouteRule") {
            ""
        } else {
            &route
        };
        let endpoint = format!(
            "<ProxyEndpoint name='default'><PreFlow><Request>{steps}</Request></PreFlow>{}{route}\
             <HTTPProxyConnection><BasePath>/p</BasePath>{}</HTTPProxyConnection></ProxyEndpoint>",
            self.endpoint, self.properties
        );
        bundle
            .files
            .insert("proxies/default.xml".to_owned(), endpoint.into());

        if !self.target.is_empty() {
            let target = format!(
                "<TargetEndpoint name='{target_name}'>{}</TargetEndpoint>",
                self.target
            );
            bundle
                .files
                .insert("targets/default.xml".to_owned(), target.into());
        }
        bundle
    }

    /// Compiles the bundle. Returns the proxy, unless it has errors, and all problems.
    pub fn try_compile(&self) -> (Option<Arc<CompiledProxy>>, ProblemList) {
        let files = Arc::new(self.files());
        let mut problems = ProblemList::default();
        let source = ProxySource {
            name: "P",
            revision: 1,
            files: &files,
            shared_flows: &self.shared_flows,
            environment: &self.environment,
            environment_name: "test",
        };
        (compile(source, &mut problems).map(Arc::new), problems)
    }

    /// Compiles the bundle, and panics with the errors if there are any.
    pub fn compile(&self) -> Arc<CompiledProxy> {
        let (proxy, problems) = self.try_compile();
        proxy.unwrap_or_else(|| panic!("{problems}"))
    }
}

/// Whether a call goes to this host.
pub fn is_call_to(call: &OutboundCall, expected_host: &str) -> bool {
    matches!(&call.destination, CallDestination::Http { host, .. } if host == expected_host)
}
