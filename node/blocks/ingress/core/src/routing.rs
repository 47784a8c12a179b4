//! Finds the proxy endpoint for a request by its host and base path, and compiles routes (the short
//! form from the environment file, without a bundle) into proxies.
//!
//! A request is refused if a backend could read its path as that of a different endpoint, because
//! it would bypass that endpoint's checks. `path_readings` lists these readings.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use callboard_policy::path_readings::{self, AmbiguousPath};

use crate::bundle::{BundleFiles, ProblemList, XmlElement};
use crate::concurrency::ConcurrencyCap;
use crate::environment::IngressEnvironment;
use crate::flow::endpoint::{
    BasePath, EndpointFlows, ProxyEndpoint, RouteDestination, RouteRule, TargetEndpoint,
};
use crate::flow::{CompiledProxy, ProxySource, compile};
use crate::message::host::{host_name, normalized_host};
use crate::route_policies::{KEY_PROPERTY, VERBS, build_route_bundle};
use crate::route_redirects::RouteRedirects;
use crate::route_settings::{RouteSettings, ShortOrFull};
use crate::route_tokens::TokenSources;
use crate::target::open_callbacks::OpenCallbacks;
use crate::target::tls::TlsSettings;
use crate::target::{HttpConnection, TargetConnection, TargetUrl};

/// The proxy of a route is named with this prefix and its path. No bundle has a space in its name.
pub const ROUTE_NAME_PREFIX: &str = "route ";

/// An endpoint of a proxy that is deployed.
#[derive(Debug, Clone)]
pub struct RoutedEndpoint {
    /// A running request keeps its proxy, even if a deployment replaces it.
    pub proxy: Arc<CompiledProxy>,
    /// An index into [`CompiledProxy::endpoints`].
    pub endpoint: usize,
}

/// All endpoints, by the first segment of their base paths. The table never changes: a deployment
/// makes a new one.
#[derive(Debug, Default)]
pub struct ProxyTable {
    proxies: HashMap<String, Arc<CompiledProxy>>,
    /// The endpoints for each first segment, the most specific base paths first.
    by_first_segment: HashMap<String, Vec<RoutedEndpoint>>,
    /// The base paths of proxies that cannot be served.
    closed_paths: Vec<BasePath>,
}

/// A route cannot be compiled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {reason}")]
pub struct InvalidRoute {
    /// The path of the route, including its host if it has one.
    pub path: String,
    /// What is wrong with the path, the target or a setting.
    pub reason: String,
}

/// Two endpoints have the same base path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path} belongs to {first} and to {second}")]
pub struct PathConflict {
    /// The conflicting base path.
    pub path: String,
    /// The name of the proxy that has it.
    pub first: String,
    /// The name of the proxy that also claims it, which may be the same proxy.
    pub second: String,
}

impl RoutedEndpoint {
    /// The endpoint itself.
    pub fn entry(&self) -> &ProxyEndpoint {
        &self.proxy.endpoints[self.endpoint]
    }

    /// The path without the base path of this endpoint, if it begins with that.
    pub fn suffix_in<'a>(&self, path: &'a str) -> &'a str {
        self.entry().base_path.path_suffix(path).unwrap_or(path)
    }

    /// Returns the precedence among matching endpoints: the more specific base path wins, then
    /// having a host.
    fn rank(&self) -> ((usize, usize), bool) {
        (
            self.entry().base_path.specificity(),
            self.entry().host.is_some(),
        )
    }
}

/// Returns the first segment of the path in lower case.
fn first_segment(path: &str) -> Cow<'_, str> {
    path_readings::fold_case(
        path.trim_start_matches('/')
            .split('/')
            .next()
            .unwrap_or_default(),
    )
}

impl ProxyTable {
    /// Builds the table from the deployed proxies.
    ///
    /// # Errors
    ///
    /// Two endpoints have the same base path.
    pub fn new(
        proxies: impl IntoIterator<Item = Arc<CompiledProxy>>,
    ) -> Result<Self, PathConflict> {
        let mut table = Self::default();
        for proxy in proxies {
            for endpoint in 0..proxy.endpoints.len() {
                table.add(RoutedEndpoint {
                    proxy: proxy.clone(),
                    endpoint,
                })?;
            }
            table.proxies.insert(proxy.name.clone(), proxy);
        }

        for endpoints in table.by_first_segment.values_mut() {
            endpoints.sort_by_key(|candidate| std::cmp::Reverse(candidate.rank()));
        }
        Ok(table)
    }

    /// Keeps requests for a proxy with errors away from endpoints with shorter base paths. The
    /// proxy may have guarded a part of what those publish.
    pub fn close_base_paths(&mut self, files: &BundleFiles) {
        let endpoints = files.documents("proxies").filter_map(|(_, content)| {
            // The error may be a wrong encoding. That text is only searched, and never served.
            let despite_encoding = |_| XmlElement::parse(&String::from_utf8_lossy(content));
            XmlElement::parse_bundle_file(content)
                .or_else(despite_encoding)
                .ok()
        });
        let base_path = |endpoint: XmlElement| {
            BasePath::parse(
                endpoint
                    .child("HTTPProxyConnection")?
                    .child_text("BasePath")?,
            )
            .ok()
        };
        self.closed_paths.extend(endpoints.filter_map(base_path));
    }

    fn add(&mut self, added: RoutedEndpoint) -> Result<(), PathConflict> {
        let ProxyEndpoint {
            identity,
            host,
            base_path,
            ..
        } = added.entry();
        let segment = first_segment(&identity.base_path).into_owned();
        let endpoints = self.by_first_segment.entry(segment).or_default();

        let conflict = endpoints.iter().find(|candidate| {
            candidate.entry().base_path == *base_path && candidate.entry().host == *host
        });
        if let Some(conflict) = conflict {
            return Err(PathConflict {
                path: identity.base_path.clone(),
                first: conflict.proxy.name.clone(),
                second: added.proxy.name.clone(),
            });
        }

        endpoints.push(added);
        Ok(())
    }

    /// Returns the endpoint for a request, and the rest of the path after the base path. `host` is
    /// [normalized](normalized_host).
    ///
    /// # Errors
    ///
    /// A server could read the path as one of another endpoint, or as one outside of the base path.
    pub fn find<'a>(
        &self,
        host: &str,
        path: &'a str,
    ) -> Result<Option<(&RoutedEndpoint, &'a str)>, AmbiguousPath> {
        if path_readings::has_traversal(path) {
            return Err(AmbiguousPath);
        }
        let Some((chosen, suffix)) = self.most_specific_match(host, path) else {
            return Ok(None);
        };

        let closed = self
            .closed_paths
            .iter()
            .filter(|closed| closed.specificity() > chosen.entry().base_path.specificity());
        for closed in closed.clone() {
            if path_readings::evaluate_unambiguous(path, |reading| {
                closed.path_suffix(reading).is_some()
            })? {
                return Ok(None);
            }
        }

        // Every interpretation of the path must lead to the chosen endpoint.
        path_readings::evaluate_unambiguous(path, |reading| {
            chosen.entry().base_path.path_suffix(reading).is_some()
        })?;
        let has_better = |reading: &str| {
            let better = self
                .candidates(host, reading)
                .filter(|other| other.rank() > chosen.rank());
            let mut base_paths = better
                .map(|other| &other.entry().base_path)
                .chain(closed.clone());
            base_paths.any(|base_path| base_path.covers_in_any_case(reading))
        };
        if path_readings::evaluate_unambiguous(path, has_better)? {
            Err(AmbiguousPath)
        } else {
            Ok(Some((chosen, suffix)))
        }
    }

    fn most_specific_match<'a>(
        &self,
        host: &str,
        path: &'a str,
    ) -> Option<(&RoutedEndpoint, &'a str)> {
        self.candidates(host, path)
            .find_map(|candidate| Some((candidate, candidate.entry().base_path.path_suffix(path)?)))
    }

    /// Returns the host's endpoints that may match the path, the most specific first.
    fn candidates(&self, host: &str, path: &str) -> impl Iterator<Item = &RoutedEndpoint> {
        let name = host_name(host);
        // An endpoint at `/` gets the requests that match no other one.
        let endpoints = [
            self.by_first_segment.get(&*first_segment(path)),
            self.by_first_segment.get(""),
        ]
        .into_iter()
        .flatten()
        .flatten();
        endpoints.filter(move |candidate| {
            candidate
                .entry()
                .host
                .as_ref()
                .is_none_or(|required_host| required_host == name)
        })
    }

    /// Returns the proxy that is deployed under `name`.
    pub fn proxy(&self, name: &str) -> Option<&Arc<CompiledProxy>> {
        self.proxies.get(name)
    }

    /// Returns an endpoint of a proxy. An empty `name` selects `default`, or else the only
    /// endpoint.
    pub fn endpoint(&self, proxy: &str, name: &str) -> Option<RoutedEndpoint> {
        let proxy = self.proxy(proxy)?;
        let endpoint_name = if name.is_empty() { "default" } else { name };
        let found = proxy
            .endpoints
            .iter()
            .position(|candidate| candidate.identity.endpoint == endpoint_name);
        let only = if name.is_empty() && proxy.endpoints.len() == 1 {
            Some(0)
        } else {
            None
        };

        Some(RoutedEndpoint {
            proxy: proxy.clone(),
            endpoint: found.or(only)?,
        })
    }

    /// Returns all proxies in arbitrary order.
    pub fn proxies(&self) -> impl Iterator<Item = &Arc<CompiledProxy>> {
        self.proxies.values()
    }
}

/// Compiles a proxy without a bundle and without checks: `/shop` to `app:shop`, `shop.example/x` to
/// `service:stock/y`, `/carts` to `actor:Cart`, `/maps` to `https://maps.example/v1`.
///
/// # Errors
///
/// The path or the target is invalid.
pub fn plain_route(path: &str, target: &str) -> Result<CompiledProxy, InvalidRoute> {
    compile_route(
        path,
        &ShortOrFull::Short(target.to_owned()),
        &IngressEnvironment::default(),
    )
}

/// Compiles a route into a proxy. API keys and API products name it by its `path`.
///
/// # Errors
///
/// The path, the target or a setting is invalid.
pub fn compile_route(
    path: &str,
    settings: &ShortOrFull<String, RouteSettings>,
    environment: &IngressEnvironment,
) -> Result<CompiledProxy, InvalidRoute> {
    let invalid = |reason: String| InvalidRoute {
        path: path.to_owned(),
        reason,
    };
    let route = match settings {
        ShortOrFull::Short(target) => RouteSettings {
            to: target.clone(),
            ..RouteSettings::default()
        },
        ShortOrFull::Full(route) => route.clone(),
    };

    let (host, base) = path
        .find('/')
        .map_or((path, "/"), |slash| path.split_at(slash));
    let host = normalized_host(host.as_bytes()).filter(|host| host_name(host) == host);
    let host = host.ok_or_else(|| {
        invalid("it must begin with a slash, or with a host name without a port".to_owned())
    })?;

    BasePath::parse(base).map_err(|reason| invalid(reason.to_owned()))?;
    let token_sources = TokenSources::for_route(&route).map_err(invalid)?;
    let url = target_url(&route).map_err(invalid)?;
    let target = route_target(&route, &url, environment).map_err(invalid)?;
    let files = Arc::new(build_route_bundle(base, &route).map_err(invalid)?);

    let mut environment = Cow::Borrowed(environment);
    // Hooks are for bundles. A route has all its checks in its settings.
    if !environment.flow_hooks.is_empty() || !environment.attached_hooks.is_empty() {
        environment.to_mut().flow_hooks.clear();
        environment.to_mut().attached_hooks.clear();
    }
    if let Some(key) = route.jwt.and_then(|jwt| jwt.secret.or(jwt.public_key)) {
        let (property_set, property) = KEY_PROPERTY;
        let properties = BTreeMap::from([(property.to_owned(), key)]);
        environment
            .to_mut()
            .property_sets
            .insert(property_set.to_owned(), properties);
    }

    let shared_flows = BTreeMap::new();
    let mut problems = ProblemList::default();
    let source = ProxySource {
        name: path,
        revision: 0,
        files: &files,
        shared_flows: &shared_flows,
        environment: &environment,
        environment_name: if environment.name.is_empty() {
            "default"
        } else {
            environment.name.as_str()
        },
    };
    let Some(mut proxy) = compile(source, &mut problems) else {
        let errors: Vec<&str> = problems
            .errors
            .iter()
            .map(|error| error.message.as_str())
            .collect();
        return Err(invalid(errors.join("; ")));
    };

    proxy.name = format!("{ROUTE_NAME_PREFIX}{path}");
    proxy.route_target = Some(route.to.clone());
    let target = RouteDestination::Endpoint(Arc::new(target));
    for endpoint in &mut proxy.endpoints {
        endpoint.host = (!host.is_empty()).then(|| host.clone());
        endpoint.routes = vec![RouteRule {
            name: String::new(),
            condition: None,
            target: target.clone(),
        }];
        endpoint.flows.faults.is_plain = true;
        endpoint.token_sources = token_sources.clone();
        endpoint.redirects = if route.keep_redirects {
            None
        } else {
            RouteRedirects::for_target(&url)
        };
        endpoint.needs_tls = route.https_only;
        endpoint.compresses = route.compress;
    }
    Ok(proxy)
}

fn target_url(route: &RouteSettings) -> Result<TargetUrl, String> {
    let url = match route.to.split_once(':') {
        Some((kind @ ("app" | "service" | "actor"), name)) if !name.is_empty() => {
            format!("callboard://{kind}/{name}")
        }
        Some(("http" | "https", _)) => route.to.clone(),
        Some(_) | None => {
            return Err("its target must be app:ID, actor:TYPE, service:NAME or a URL".to_owned());
        }
    };

    let is_trusted = true;
    // The error omits the URL, which may contain a key.
    TargetUrl::parse(&url, is_trusted, None)
        .map_err(|error| format!("its target is not valid: {}", error.reason()))
}

/// Builds the target endpoint that a route calls.
fn route_target(
    route: &RouteSettings,
    url: &TargetUrl,
    environment: &IngressEnvironment,
) -> Result<TargetEndpoint, String> {
    let mut connection = HttpConnection::for_url(&url.text);
    if let Some(store) = &route.trust_store {
        if !url.text.starts_with("https:")
            || !environment
                .trust_stores
                .contains_key(environment.store_name(store))
        {
            return Err(
                "trustStore needs a target with https, and the name of one of the trustStores"
                    .to_owned(),
            );
        }
        connection.tls = Some(TlsSettings::with_trust_store(store));
    }

    if !route.open_callbacks.is_empty()
        && !matches!(route.to.split_once(':'), Some(("app" | "service", _)))
    {
        return Err("openCallbacks needs a route to an app or a service".to_owned());
    }
    let open_callbacks = OpenCallbacks::parse(route.open_callbacks.iter().map(String::as_str));
    connection.properties.open_callbacks =
        open_callbacks.ok_or("openCallbacks: name each path, as in /paid or GET /orders")?;
    for method in route
        .methods
        .iter()
        .flatten()
        .filter(|name| !VERBS.contains(&name.as_str()))
    {
        connection
            .properties
            .open_callbacks
            .add_actor_method(method);
    }

    if let Some(seconds) = environment.route_seconds {
        connection.properties.idle_timeout = Duration::from_secs(seconds.get().into());
    }

    let mut flows = EndpointFlows::default();
    flows.faults.is_plain = true;
    let connection = TargetConnection::Http(Box::new(connection));
    let cap = route.max_concurrent.map(ConcurrencyCap::new);
    Ok(TargetEndpoint {
        name: "default".to_owned(),
        flows,
        connection,
        concurrency_cap: cap,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outside::CallDestination;
    use crate::testing::TestIngress;

    fn table(routes: &[(&str, &str)]) -> Result<ProxyTable, PathConflict> {
        ProxyTable::new(
            routes
                .iter()
                .map(|(path, target)| Arc::new(plain_route(path, target).unwrap())),
        )
    }

    #[test]
    fn the_most_exact_endpoint_gets_a_request() {
        let routes = [
            ("/", "app:all"),
            ("/a", "app:a"),
            ("/a/*/c", "app:any"),
            ("/a/b/c", "app:b"),
            ("h.example/a", "app:h"),
        ];
        let table = table(&routes).unwrap();
        for (host, path, found) in [
            ("x", "/z/1", ("route /", "/z/1")),
            ("x", "/a/1", ("route /a", "/1")),
            ("h.example:8000", "/a/1", ("route h.example/a", "/1")),
            ("x", "/a/b/c/d", ("route /a/b/c", "/d")),
            ("x", "/a/x/c", ("route /a/*/c", "")),
            ("x", "/ab", ("route /", "/ab")),
        ] {
            let (endpoint, suffix) = table.find(host, path).unwrap().unwrap();
            assert_eq!((&*endpoint.proxy.name, suffix), found, "{host} {path}");
        }
    }

    #[test]
    fn a_path_that_a_server_may_read_as_that_of_another_endpoint_is_refused() {
        let table = table(&[
            ("/", "app:all"),
            ("/a", "app:a"),
            ("/a/admin", "app:admin"),
            ("/b/*/c", "app:b"),
        ])
        .unwrap();
        for path in [
            "/a/admin%2Fx",
            "/a/admin;v=1/x",
            "/a%2Fx",
            "/a/%5Cadmin",
            "/b/x%2Fy/c",
            "/a/..;/z",
            "/a/..%2fz",
        ] {
            assert_eq!(table.find("", path).err(), Some(AmbiguousPath), "{path}");
        }
        for (path, name) in [
            ("/a/x%2Fy", "route /a"),
            ("/a/admin/x;v=1", "route /a/admin"),
            ("/b/x%20y/c", "route /b/*/c"),
        ] {
            assert_eq!(
                table.find("", path).unwrap().unwrap().0.proxy.name,
                name,
                "{path}"
            );
        }
    }

    #[test]
    fn another_case_does_not_lead_around_a_route() {
        let table = table(&[
            ("/", "app:a"),
            ("/a", "app:a"),
            ("/a/myAdmin", "app:a"),
            ("H.Example./b", "app:a"),
        ])
        .unwrap();
        for path in ["/A", "/a/myadmin", "/a/MYADMIN/x", "/a/MYADMIN%2Fx", "/B"] {
            assert_eq!(
                table.find("h.example:1", path).err(),
                Some(AmbiguousPath),
                "{path}"
            );
        }
        for (path, name) in [
            ("/a/X", "route /a"),
            ("/a/myAdmin/", "route /a/myAdmin"),
            ("/B", "route /"),
        ] {
            assert_eq!(
                table.find("other", path).unwrap().unwrap().0.proxy.name,
                name,
                "{path}"
            );
        }
        assert!(
            plain_route("h.example:8000/a", "app:a").is_err(),
            "no request would take this route"
        );
    }

    #[test]
    fn a_route_to_a_type_of_actors_takes_id_and_method_from_the_path() {
        let proxy = Arc::new(plain_route("/carts", "actor:Cart").unwrap());
        let ingress = TestIngress::default();
        ingress.get(&proxy, "/carts/a%20b/add?n=1", &[]);
        assert_eq!(
            ["/carts/tom", "/carts/tom/"]
                .map(|path| ingress.get(&proxy, path, &[]).status.as_u16()),
            [404; 2]
        );
        assert_eq!(ingress.request_lines(), ["GET /add?n=1"]);
        assert_eq!(
            ingress.last_call().destination,
            CallDestination::Actor {
                kind: "Cart".to_owned(),
                id: "a b".to_owned()
            }
        );
    }

    #[test]
    fn a_base_path_belongs_to_one_endpoint() {
        let conflict = table(&[("/a", "app:a"), ("/a", "app:b")]).unwrap_err();
        assert_eq!(conflict.path, "/a");
        let wrong = [
            ("/a", "shop"),
            ("/a", "app:"),
            ("/*/a", "app:a"),
            ("/a", "ftp://x"),
            ("/a", "http://"),
        ];
        for (path, target) in wrong {
            assert!(plain_route(path, target).is_err(), "{path} {target}");
        }
    }

    #[test]
    fn a_plain_route_cuts_the_base_path_off() {
        let proxy = Arc::new(plain_route("/shop", "app:shop/x").unwrap());
        let ingress = TestIngress::default();
        ingress.get(&proxy, "/shop/cart?a=1", &[]);
        assert_eq!(ingress.request_lines(), ["GET /x/cart?a=1"]);
        assert_eq!(
            ingress.last_call().destination,
            CallDestination::App("shop".to_owned())
        );
    }
}
