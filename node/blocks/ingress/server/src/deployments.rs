//! Compiles what the ingress of this node serves: routes, bundles of a directory, and bundles of
//! the cluster. It also checks a new bundle or environment file before it is deployed.
//!
//! A *bundle* is the files of an API proxy, or of a shared flow that proxies call. A *hook* runs a
//! shared flow for all proxies. The *organization* is what the management API stores, such as apps
//! and products.
//!
//! Everything that is served is replaced in one step. If a bundle cannot be compiled, its former
//! revision stays.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_config::IngressConfig;
use callboard_ingress_core::bundle::{BundleFiles, BundleKind, ProblemList};
use callboard_ingress_core::directory::ClientDirectory;
use callboard_ingress_core::environment::IngressEnvironment;
use callboard_ingress_core::flow::{CompiledProxy, ProxySource, compile};
use callboard_ingress_core::route_settings::ShortOrFull;
use callboard_ingress_core::routing::{PathConflict, ProxyTable, compile_route};

use super::bundle::{BundleSource, kind_name, missing_hook_flows};
use super::certificates::HostCertificates;
pub use super::environment::DEFAULT_ENVIRONMENT;
use super::environment::LoadedEnvironment;
use super::error::DeploymentError;
use super::sources::DesiredDeployments;
use super::store::ClusterOrganization;

/// What is served at the moment. A deployment replaces it as a whole; requests that have begun keep
/// theirs.
#[derive(Default)]
pub struct ServedProxies {
    /// Finds the endpoint for a host and a path.
    pub table: ProxyTable,
    /// The environment file with which the proxies were compiled.
    pub environment: Arc<LoadedEnvironment>,
    pub(crate) certificates: Arc<HostCertificates>,
    pub(crate) organization: Arc<ClusterOrganization>,
    /// The clients of the organization and of the environment file.
    pub(crate) directory: ClientDirectory,
    /// All bundles, including those that cannot be served. Routes are not among them.
    pub deployed: Vec<DeployedBundle>,
    /// Whether the node cannot read its environment file and has no earlier one, so that it serves
    /// nothing.
    pub(crate) is_environment_missing: bool,
    /// Whether a route has an error, or the same path as another one.
    pub(crate) has_unserved_route: bool,
    /// Whether the certificates of the environment cannot be used, so `certificates` are the former
    /// ones.
    pub(crate) has_stale_certificates: bool,
}

impl ServedProxies {
    /// The shared flows of this node's directory.
    pub(crate) fn local_shared_flows(&self) -> impl Iterator<Item = BundleSource> {
        let local = self.deployed.iter().filter(|bundle| {
            bundle.kind == BundleKind::SharedFlow && bundle.environment.is_empty()
        });
        local.filter_map(|flow| {
            let (source, _shared_flows) = flow.last_good.as_deref()?;
            Some(source.clone())
        })
    }

    /// Returns the deployed bundles without the proxies that were compiled with different hooks.
    /// Serving those would skip a hook.
    fn usable_with(&self, settings: &IngressEnvironment) -> Vec<DeployedBundle> {
        let current = &self.environment.settings;
        let mut bundles = self.deployed.clone();
        for bundle in &mut bundles {
            let Some((source, _)) = bundle.last_good.as_deref() else {
                continue;
            };
            let old_hooks = current.hooks_in(source.environment_name(current));
            let new_hooks = settings.hooks_in(source.environment_name(settings));
            if old_hooks.ne(new_hooks) {
                bundle.proxy = None;
            }
        }
        bundles
    }
}

/// A bundle that this node serves, or cannot serve.
#[derive(Debug, Clone)]
pub struct DeployedBundle {
    /// The kind of the bundle. A shared flow has no paths; proxies call it.
    pub kind: BundleKind,
    /// The name, which is unique for one kind in one environment.
    pub name: String,
    /// The desired revision. With an `error`, an earlier one may be served.
    pub revision: u32,
    /// The environment it is deployed to, or empty if it comes from a local directory.
    pub environment: String,
    /// The digest of the compilation's inputs.
    digest: u64,
    /// What is served: this revision, or the former one if this one has errors.
    proxy: Option<Arc<CompiledProxy>>,
    /// The last sources that had no errors: the bundle, and the shared flows of that time.
    last_good: Option<Arc<(BundleSource, SharedFlows)>>,
    /// The reason why this revision is not served. The previous one may still be.
    pub error: Option<DeploymentError>,
}

/// The files of shared flows, by name.
type SharedFlows = BTreeMap<String, Arc<BundleFiles>>;

/// Compiles the desired deployments. Unchanged proxies are reused, with their counters.
pub(crate) fn compile_all(
    desired: &DesiredDeployments,
    before: &ServedProxies,
    config: &IngressConfig,
) -> ServedProxies {
    // Without the environment, proxies would run without their keys and limits.
    if desired.is_environment_missing {
        return ServedProxies {
            is_environment_missing: true,
            ..ServedProxies::default()
        };
    }

    let environment = desired.environment.clone();
    let settings = &environment.settings;
    let certificates = HostCertificates::new(&settings.certificates).map(Arc::new);
    let has_stale_certificates = certificates.is_err();
    let certificates = certificates.unwrap_or_else(|error| {
        tracing::error!(
            error = error.to_string(),
            "the port for TLS keeps its last certificates"
        );
        before.certificates.clone()
    });

    let mut proxies = all_routes(config, &environment);
    let has_unserved_route = proxies.len() < config.routes.len() + settings.routes.len()
        || ProxyTable::new(proxies.clone()).is_err();

    let earlier = before.usable_with(settings);
    let mut deployed = Vec::new();
    for bundle in &desired.bundles {
        let deployed_bundle = compile_bundle(bundle, desired, before, &earlier);
        proxies.extend(deployed_bundle.proxy.clone());
        deployed.push(deployed_bundle);
    }

    let mut table = build_table(proxies, &mut deployed, &earlier);
    for (bundle, deployed_bundle) in desired.bundles.iter().zip(&deployed) {
        if deployed_bundle.proxy.is_none() {
            table.close_base_paths(&bundle.files);
        }
    }

    let organization = desired.organization.clone();
    let directory = desired.organization.content.directory(settings);
    ServedProxies {
        table,
        environment,
        certificates,
        organization,
        directory,
        deployed,
        is_environment_missing: false,
        has_unserved_route,
        has_stale_certificates,
    }
}

/// Compiles one bundle, or reuses its proxy from `earlier` if nothing has changed.
///
/// If compilation fails, falls back to the last good revision.
fn compile_bundle(
    bundle: &BundleSource,
    desired: &DesiredDeployments,
    before: &ServedProxies,
    earlier: &[DeployedBundle],
) -> DeployedBundle {
    let settings = &desired.environment.settings;
    let BundleSource {
        kind,
        name,
        revision,
        environment: environment_name,
        ..
    } = bundle;
    let shared = shared_flows_for(bundle, &desired.bundles, settings);
    let digest = bundle.digest(&shared, &desired.environment);
    let is_same = |previous: &&DeployedBundle| {
        previous.kind == *kind
            && previous.name == *name
            && previous.environment == *environment_name
    };
    let previous = earlier.iter().find(is_same);

    let result = match (kind, previous) {
        (BundleKind::SharedFlow, _) => Ok(None),
        (BundleKind::Proxy, Some(previous))
            if previous.digest == digest && previous.error.is_none() =>
        {
            Ok(previous.proxy.clone())
        }
        (BundleKind::Proxy, _) if environment_name.is_empty() => {
            compile_and_log_warnings(bundle.source(&shared, settings)).map(Some)
        }
        (BundleKind::Proxy, _) => compile_proxy(bundle.source(&shared, settings)).map(Some),
    };

    let (proxy, last_good, error) = match result {
        Ok(proxy) => (proxy, Some(Arc::new((bundle.clone(), shared))), None),
        Err(error) => {
            let last_good = previous.and_then(|previous| previous.last_good.clone());
            // Keep serving the previous revision, but recompile it if the environment has changed,
            // so that it does not use a removed key.
            let recompiled = match last_good.as_deref() {
                Some((bundle, shared)) if desired.environment != before.environment => {
                    compile_proxy(bundle.source(shared, settings)).ok()
                }
                Some(_) | None => None,
            };
            let proxy = recompiled.or_else(|| previous?.proxy.clone());
            (proxy, last_good, Some(error))
        }
    };

    DeployedBundle {
        kind: *kind,
        name: name.clone(),
        revision: *revision,
        environment: environment_name.clone(),
        digest,
        proxy,
        last_good,
        error,
    }
}

/// What this node serves besides the deployments of the cluster: routes, and the bundles of its
/// directory.
pub(crate) fn local_proxies(
    served: &ServedProxies,
    config: &IngressConfig,
    environment: &LoadedEnvironment,
) -> Vec<Arc<CompiledProxy>> {
    let local_bundles = served
        .deployed
        .iter()
        .filter(|bundle| bundle.environment.is_empty());
    all_routes(config, environment)
        .into_iter()
        .chain(local_bundles.filter_map(|bundle| bundle.proxy.clone()))
        .collect()
}

/// Compiles the routes from the command line and from the environment.
fn all_routes(config: &IngressConfig, environment: &LoadedEnvironment) -> Vec<Arc<CompiledProxy>> {
    compile_routes(&config.routes, &environment.settings)
}

/// Compiles the routes, and logs those that are invalid.
///
/// Routes with checks come first, because the first of two routes with the same path is served.
fn compile_routes(
    flag_routes: &[(String, String)],
    settings: &IngressEnvironment,
) -> Vec<Arc<CompiledProxy>> {
    let flag_routes = flag_routes
        .iter()
        .map(|(path, target)| (path, ShortOrFull::Short(target.clone())));
    let mut definitions: Vec<_> = flag_routes
        .chain(
            settings
                .routes
                .iter()
                .map(|(path, route)| (path, route.clone())),
        )
        .collect();
    definitions.sort_by_key(|(_, route)| matches!(route, ShortOrFull::Short(_)));

    let routes = definitions.iter().filter_map(|(path, route)| {
        let route = compile_route(path, route, settings);
        route
            .inspect_err(|error| {
                tracing::error!(error = error.to_string(), "a route is not served")
            })
            .ok()
    });
    routes.map(Arc::new).collect()
}

/// The files of the shared flows among these bundles, by name. A later one replaces an earlier one.
pub fn shared_flows<'a>(
    bundles: impl IntoIterator<Item = &'a BundleSource>,
) -> BTreeMap<String, Arc<BundleFiles>> {
    let shared = bundles
        .into_iter()
        .filter(|bundle| bundle.kind == BundleKind::SharedFlow);
    shared
        .map(|bundle| (bundle.name.clone(), bundle.files.clone()))
        .collect()
}

/// Returns the shared flows available to `caller`. Among those with the same name, the one in its
/// own environment wins.
fn shared_flows_for(
    caller: &BundleSource,
    bundles: &[BundleSource],
    settings: &IngressEnvironment,
) -> SharedFlows {
    let same_environment = bundles
        .iter()
        .filter(|bundle| bundle.environment_name(settings) == caller.environment_name(settings));
    shared_flows(bundles.iter().chain(same_environment))
}

/// Checks whether a bundle can be deployed beside the others, and beside what only this node serves
/// (`local`). A shared flow is compiled as a part of a proxy that calls it. Returns the warnings.
///
/// # Errors
///
/// The list of all problems.
pub(crate) fn check(
    bundle: BundleSource,
    others: &[BundleSource],
    environment: &LoadedEnvironment,
    local: Vec<Arc<CompiledProxy>>,
) -> Result<Vec<String>, String> {
    let settings = &environment.settings;
    let mut shared = shared_flows_for(&bundle, others, settings);
    let mut warnings = Vec::new();
    if bundle.kind == BundleKind::SharedFlow {
        let caller = stub_caller(&bundle);
        shared.insert(bundle.name, bundle.files);
        compile_with_warnings(caller.source(&shared, settings), &mut warnings)
            .map_err(|error| error.to_string())?;
        return Ok(warnings);
    }

    let proxy = compile_with_warnings(bundle.source(&shared, settings), &mut warnings)
        .map_err(|error| error.to_string())?;
    let is_replaced = |other: &&BundleSource| {
        other.name == bundle.name && other.environment == bundle.environment
    };
    let served = others
        .iter()
        .filter(|other| other.kind == BundleKind::Proxy && !is_replaced(other));
    let served = served.filter_map(|other| compile_proxy(other.source(&shared, settings)).ok());
    match find_conflict(&proxy, local.into_iter().chain(served)) {
        Some(conflict) if conflict.first == conflict.second => Err(format!(
            "{conflict}: this node serves it already, from a folder or another environment"
        )),
        Some(conflict) => Err(conflict.to_string()),
        None => Ok(warnings),
    }
}

/// Finds a base path of `proxy` that one of the `others` also claims.
fn find_conflict(
    proxy: &Arc<CompiledProxy>,
    mut others: impl Iterator<Item = Arc<CompiledProxy>>,
) -> Option<PathConflict> {
    others.find_map(|other| ProxyTable::new([other, proxy.clone()]).err())
}

/// Checks whether the bundles can run with a different environment.
///
/// # Errors
///
/// The problems of bundles that could run before.
pub(crate) fn check_environment(
    bundles: &[BundleSource],
    before: &LoadedEnvironment,
    after: &LoadedEnvironment,
) -> Result<(), String> {
    let check = |bundle: &BundleSource,
                 settings: &IngressEnvironment|
     -> Result<(), DeploymentError> {
        let proxy =
            compile_proxy(bundle.source(&shared_flows_for(bundle, bundles, settings), settings))?;
        match find_conflict(&proxy, compile_routes(&[], settings).into_iter()) {
            Some(conflict) => Err(DeploymentError::Conflict(conflict)),
            None => Ok(()),
        }
    };

    let problems = bundles
        .iter()
        .filter(|bundle| bundle.kind == BundleKind::Proxy)
        .filter_map(|bundle| {
            let error = check(bundle, &after.settings).err()?;
            // A bundle that was already broken does not count against the new environment.
            check(bundle, &before.settings).ok()?;
            Some(format!("{} cannot run with it: {error}", bundle.name))
        });

    let missing = &missing_hook_flows(bundles, &after.settings)
        - &missing_hook_flows(bundles, &before.settings);
    let hook_problems = missing
        .iter()
        .map(|name| format!("a flow hook needs the shared flow {name}; deploy it first"));
    let problems: Vec<String> = problems.chain(hook_problems).collect();

    if problems.is_empty() {
        Ok(())
    } else {
        Err(problems.join("\n"))
    }
}

/// Builds a proxy that only calls this shared flow, because a shared flow cannot be compiled alone.
/// Its kind stays `SharedFlow`, which tells the compiler that it stands for any caller.
pub fn stub_caller(shared_flow: &BundleSource) -> BundleSource {
    let mut files = BundleFiles::new(BundleKind::SharedFlow);
    let name = &shared_flow.name;
    let call =
        format!("<FlowCallout name='F'><SharedFlowBundle>{name}</SharedFlowBundle></FlowCallout>");
    let endpoint = "<ProxyEndpoint name='default'>\
        <PreFlow><Request><Step><Name>F</Name></Step></Request></PreFlow>\
        <HTTPProxyConnection><BasePath>/</BasePath></HTTPProxyConnection>\
        <RouteRule name='none'/></ProxyEndpoint>";

    files.files.insert("policies/F.xml".to_owned(), call.into());
    files
        .files
        .insert("proxies/default.xml".to_owned(), endpoint.into());
    BundleSource {
        files: Arc::new(files),
        ..shared_flow.clone()
    }
}

/// Compiles a proxy, and discards its warnings.
///
/// # Errors
///
/// The list of all problems.
pub(crate) fn compile_proxy(
    source: ProxySource<'_>,
) -> Result<Arc<CompiledProxy>, DeploymentError> {
    compile_with_warnings(source, &mut Vec::new())
}

/// Compiles a proxy, and logs its warnings. This is for bundles from a directory, whose warnings no
/// command has displayed.
pub(crate) fn compile_and_log_warnings(
    source: ProxySource<'_>,
) -> Result<Arc<CompiledProxy>, DeploymentError> {
    let mut warnings = Vec::new();
    let proxy = compile_with_warnings(source, &mut warnings);
    for warning in warnings {
        tracing::warn!(
            bundle = source.name,
            %warning,
            "a bundle may not do what its author expects"
        );
    }
    proxy
}

fn compile_with_warnings(
    source: ProxySource<'_>,
    warnings: &mut Vec<String>,
) -> Result<Arc<CompiledProxy>, DeploymentError> {
    let mut problems = ProblemList::default();
    let proxy = compile(source, &mut problems);
    for warning in &problems.warnings {
        tracing::debug!(proxy = source.name, %warning, "a bundle has something odd");
        warnings.push(warning.to_string());
    }

    let proxy = proxy
        .map(Arc::new)
        .ok_or(DeploymentError::Compile(problems))?;
    match ProxyTable::new([proxy.clone()]) {
        Ok(_) => Ok(proxy),
        Err(conflict) => Err(DeploymentError::DuplicatePath(conflict.path)),
    }
}

/// Builds the routing table, and resolves conflicts between base paths.
///
/// Of two conflicting proxies the second is dropped, unless `find_newcomer` picks the first. The
/// dropped one falls back to its revision in `before`, if that has a different path.
fn build_table(
    mut proxies: Vec<Arc<CompiledProxy>>,
    deployed: &mut [DeployedBundle],
    before: &[DeployedBundle],
) -> ProxyTable {
    loop {
        match ProxyTable::new(proxies.iter().cloned()) {
            Ok(table) => return table,
            Err(conflict) => {
                // The conflict has only names, and a name may be deployed in several environments.
                // So the second proxy is found as the first one that no longer fits into a table.
                let fits = |count| ProxyTable::new(proxies[..count].iter().cloned()).is_ok();
                let second = (1..proxies.len()).take_while(|count| fits(*count)).count();
                let refused = proxies
                    .remove(find_newcomer(&proxies, second, deployed, before).unwrap_or(second));

                let is_refused = |proxy: &Arc<CompiledProxy>| Arc::ptr_eq(proxy, &refused);
                match deployed
                    .iter_mut()
                    .find(|bundle| bundle.proxy.as_ref().is_some_and(is_refused))
                {
                    Some(bundle) => {
                        bundle.error = Some(DeploymentError::Conflict(conflict));
                        bundle.proxy =
                            previous_proxy(bundle, before).filter(|former| !is_refused(former));
                        proxies.extend(bundle.proxy.clone());
                    }
                    None => tracing::error!(%conflict, "a route is not served"),
                }
            }
        }
    }
}

/// Returns the proxy that was served for this bundle so far.
fn previous_proxy(
    bundle: &DeployedBundle,
    before: &[DeployedBundle],
) -> Option<Arc<CompiledProxy>> {
    let DeployedBundle {
        kind,
        name,
        environment,
        ..
    } = bundle;
    let is_same = |previous: &&DeployedBundle| {
        previous.kind == *kind && previous.name == *name && previous.environment == *environment
    };
    before.iter().find(is_same)?.proxy.clone()
}

/// Returns the index of an earlier proxy that newly claims a path which `second` already serves.
///
/// This applies only to bundles from this node's directory. They are sorted by name, so a new one
/// may come first.
fn find_newcomer(
    proxies: &[Arc<CompiledProxy>],
    second: usize,
    deployed: &[DeployedBundle],
    before: &[DeployedBundle],
) -> Option<usize> {
    let collide = |proxy: &Arc<CompiledProxy>, other: &Arc<CompiledProxy>| {
        find_conflict(proxy, std::iter::once(other.clone())).is_some()
    };
    let local_bundle = |proxy: &Arc<CompiledProxy>| {
        let is_same_proxy = |candidate: &Arc<CompiledProxy>| Arc::ptr_eq(candidate, proxy);
        deployed.iter().find(|bundle| {
            bundle.environment.is_empty() && bundle.proxy.as_ref().is_some_and(is_same_proxy)
        })
    };
    let served_path_before = |bundle: &DeployedBundle, claimant: &Arc<CompiledProxy>| {
        previous_proxy(bundle, before).is_some_and(|former| collide(&former, claimant))
    };

    let second = &proxies[second];
    let index = proxies.iter().position(|first| collide(first, second))?;
    let newcomer = local_bundle(&proxies[index])?;
    let owner = local_bundle(second)?;
    (served_path_before(owner, &proxies[index]) && !served_path_before(newcomer, second))
        .then_some(index)
}

impl DeployedBundle {
    /// Returns `proxy` or `sharedflow`.
    pub fn kind_name(&self) -> &'static str {
        kind_name(self.kind)
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use callboard_ingress_core::routing::plain_route;

    use super::*;

    fn bundle(kind: BundleKind, file: &str, text: &'static str) -> BundleSource {
        let mut files = BundleFiles::new(kind);
        files.files.insert(file.to_owned(), text.into());
        let (name, environment) = ("shop".to_owned(), DEFAULT_ENVIRONMENT.to_owned());
        let (files, origin) = (Arc::new(files), PathBuf::new());
        BundleSource {
            kind,
            name,
            revision: 1,
            environment,
            files,
            origin,
            listing: Vec::new(),
        }
    }

    #[test]
    fn a_path_belongs_to_a_route_or_to_a_proxy() {
        let endpoint = "<ProxyEndpoint name='default'><HTTPProxyConnection><BasePath>/shop</BasePath>\
            </HTTPProxyConnection><RouteRule name='none'/></ProxyEndpoint>";
        let shop = bundle(BundleKind::Proxy, "proxies/default.xml", endpoint);
        let environment = |text: &str| LoadedEnvironment::parse(text, "", None).unwrap();
        let (free, taken) = (environment(""), environment("routes: {/shop: 'app:a'}"));
        let routes = |with: &LoadedEnvironment| compile_routes(&[], &with.settings);
        let check = |with: &LoadedEnvironment| check(shop.clone(), &[], &free, routes(with));
        assert_eq!(check(&free), Ok(Vec::new()));
        assert_eq!(
            check(&taken).unwrap_err(),
            "/shop belongs to route /shop and to shop"
        );
        let bundles = [shop.clone()];
        assert!(
            check_environment(&bundles, &free, &taken)
                .unwrap_err()
                .contains("shop cannot run with it")
        );
        assert_eq!(
            check_environment(&bundles, &taken, &taken),
            Ok(()),
            "this is no worse than before"
        );
    }

    #[test]
    fn a_route_with_checks_does_not_fall_to_one_without() {
        let parse = |text: &str| LoadedEnvironment::parse(text, "", None);
        let checked = parse("routes: {/shop: {to: 'app:a', httpsOnly: true}}").unwrap();
        let served = build_table(
            compile_routes(
                &[("/shop".to_owned(), "app:a".to_owned())],
                &checked.settings,
            ),
            &mut [],
            &[],
        );
        assert!(
            served
                .find("", "/shop")
                .unwrap()
                .unwrap()
                .0
                .entry()
                .needs_tls
        );
        assert!(parse("routes: {/: 'app:a', /admin: {to: 'app:a', allowFrom: [office]}}").is_err());
    }

    fn proxy(path: &str) -> Arc<CompiledProxy> {
        Arc::new(plain_route(path, "app:a").unwrap())
    }

    /// A bundle of the node's directory.
    fn deployed(name: &str, proxy: &Arc<CompiledProxy>) -> DeployedBundle {
        DeployedBundle {
            kind: BundleKind::Proxy,
            name: name.to_owned(),
            revision: 1,
            environment: String::new(),
            digest: 0,
            last_good: None,
            proxy: Some(proxy.clone()),
            error: None,
        }
    }

    #[test]
    fn a_revision_whose_path_is_taken_leaves_the_former_one() {
        let (former, next) = (proxy("/former"), proxy("/taken"));
        let mut bundles = [deployed("shop", &next)];
        let served = build_table(
            vec![proxy("/taken"), next],
            &mut bundles,
            &[deployed("shop", &former)],
        );
        assert!(served.find("", "/former").unwrap().is_some() && bundles[0].error.is_some());
    }

    #[test]
    fn a_bundle_of_a_folder_keeps_its_path_if_another_one_comes_before_it() {
        let (first, second, shop) = (proxy("/first"), proxy("/shop"), proxy("/shop"));
        let before = [deployed("a", &first), deployed("shop", &shop)];
        // The bundle `a` is new, or has had another path.
        for (before, has_former) in [(&before[1..], false), (&before[..], true)] {
            let mut bundles = [deployed("a", &second), deployed("shop", &shop)];
            let served = build_table(vec![second.clone(), shop.clone()], &mut bundles, before);
            let (found, _) = served.find("", "/shop").unwrap().unwrap();
            assert!(Arc::ptr_eq(&found.proxy, &shop));
            assert!(bundles[0].error.is_some() && bundles[1].error.is_none());
            assert_eq!(served.find("", "/first").unwrap().is_some(), has_former);
        }
    }

    fn serve(endpoint: &'static str, environment: &str, before: &ServedProxies) -> ServedProxies {
        let environment = Arc::new(LoadedEnvironment::parse(environment, "", None).unwrap());
        let bundles = vec![bundle(BundleKind::Proxy, "proxies/default.xml", endpoint)];
        compile_all(
            &DesiredDeployments {
                environment,
                bundles,
                ..Default::default()
            },
            before,
            &IngressConfig::default(),
        )
    }

    const BROKEN: &str = "<ProxyEndpoint name='default'><HTTPProxyConnection><BasePath>/shop/admin</BasePath>\
        </HTTPProxyConnection><PreFlow><Request><Step><Name>Lost</Name></Step></Request></PreFlow></ProxyEndpoint>";

    #[test]
    fn the_paths_of_a_proxy_with_mistakes_do_not_fall_to_a_route() {
        let served = serve(
            BROKEN,
            "routes: {/shop: 'app:a'}",
            &ServedProxies::default(),
        );
        assert!(served.table.find("", "/shop/cart").unwrap().is_some());
        assert!(
            served
                .table
                .find("", "/shop/admin/users")
                .unwrap()
                .is_none()
        );
        assert!(served.table.find("", "/shop/admin%2Fusers").is_err());
    }

    #[test]
    fn a_former_revision_that_goes_on_follows_the_environment() {
        let good = "<ProxyEndpoint name='default'><HTTPProxyConnection><BasePath>/shop/admin</BasePath>\
            </HTTPProxyConnection><RouteRule name='none'/></ProxyEndpoint>";
        let served = serve(
            BROKEN,
            "organization: later",
            &serve(good, "", &ServedProxies::default()),
        );
        let (found, _) = served.table.find("", "/shop/admin").unwrap().unwrap();
        assert_eq!(found.entry().identity.organization, "later");
    }

    #[test]
    fn no_proxy_goes_on_without_a_hook_that_cannot_run() {
        let good = "<ProxyEndpoint><RouteRule/></ProxyEndpoint>";
        let before = serve(good, "", &ServedProxies::default());
        let hooked = "flowHooks: {PreProxyFlowHook: {sharedFlow: shop}}";
        let environment = Arc::new(LoadedEnvironment::parse(hooked, "", None).unwrap());
        let bundles = vec![bundle(BundleKind::Proxy, "proxies/default.xml", good)];
        assert!(
            check_environment(&bundles, &before.environment, &environment)
                .unwrap_err()
                .contains("deploy it")
        );

        let mut wanted = DesiredDeployments {
            bundles,
            ..Default::default()
        };
        wanted.bundles.push(bundle(
            BundleKind::SharedFlow,
            "sharedflows/default.xml",
            "<SharedFlow>",
        ));
        let before = compile_all(&wanted, &before, &IngressConfig::default());
        assert!(before.table.proxy("shop").is_some());
        let after = compile_all(
            &DesiredDeployments {
                environment,
                ..wanted
            },
            &before,
            &IngressConfig::default(),
        );
        assert!(after.table.proxy("shop").is_none());
    }

    #[test]
    fn a_shared_flow_of_another_environment_does_not_replace_that_of_a_hook() {
        let hooked = "flowHooks: {PreProxyFlowHook: {sharedFlow: shop}}";
        let environment = Arc::new(LoadedEnvironment::parse(hooked, "", None).unwrap());
        let placed = |place: &str, bundle| BundleSource {
            environment: place.to_owned(),
            ..bundle
        };
        for (place, is_served) in [("prod", true), ("test", false)] {
            let bundles = vec![
                placed(
                    place,
                    bundle(
                        BundleKind::Proxy,
                        "proxies/a.xml",
                        "<ProxyEndpoint><RouteRule/></ProxyEndpoint>",
                    ),
                ),
                placed(
                    "prod",
                    bundle(BundleKind::SharedFlow, "sharedflows/a.xml", "<SharedFlow/>"),
                ),
                placed(
                    "test",
                    bundle(BundleKind::SharedFlow, "sharedflows/a.xml", "<Broken"),
                ),
            ];
            let wanted = DesiredDeployments {
                environment: environment.clone(),
                bundles,
                ..Default::default()
            };
            let served = compile_all(
                &wanted,
                &ServedProxies::default(),
                &IngressConfig::default(),
            );
            assert_eq!(served.table.proxy("shop").is_some(), is_served, "{place}");
        }
    }

    #[test]
    fn a_good_shared_flow_has_no_warnings() {
        let flow = bundle(
            BundleKind::SharedFlow,
            "sharedflows/default.xml",
            "<SharedFlow name='default'/>",
        );
        assert_eq!(
            check(flow, &[], &LoadedEnvironment::default(), Vec::new()),
            Ok(Vec::new())
        );
    }
}
