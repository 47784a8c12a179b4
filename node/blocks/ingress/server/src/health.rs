//! Reports a problem to operators for everything that this node's ingress fails to serve.
//!
//! The texts give no reasons, because an error of a parser may quote a secret. The log has the
//! reasons.

use callboard_base::problems::{NodeProblems, Problem};
use callboard_config::IngressConfig;
use callboard_ingress_core::bundle::BundleKind;

use super::bundle::{kind_name, missing_hook_flows};
use super::deployments::ServedProxies;
use super::sources::DesiredDeployments;
use crate::problems::{INGRESS_DEGRADED, INGRESS_DOWN};

const SEE_LOG: &str = "read the reason in the log of that node, and correct it";

/// Replaces the problems of the ingress. `served` is the result of compiling `desired`.
pub(crate) fn report(
    problems: &NodeProblems,
    desired: &DesiredDeployments,
    served: &ServedProxies,
    config: &IngressConfig,
) {
    let summary = "the ingress refuses all requests, because it cannot read its environment";
    let down = served
        .is_environment_missing
        .then(|| Problem::new(INGRESS_DOWN, summary, SEE_LOG));
    problems.set(INGRESS_DOWN, down);

    let degradations = if served.is_environment_missing {
        Vec::new()
    } else {
        find_degradations(desired, served, config)
    };
    problems.set(INGRESS_DEGRADED, degradations);
}

fn find_degradations(
    desired: &DesiredDeployments,
    served: &ServedProxies,
    config: &IngressConfig,
) -> Vec<Problem> {
    let has_no_usable_certificates =
        served.has_stale_certificates || served.certificates.is_empty();
    let checks = [
        (
            "files",
            !desired.problems.is_empty(),
            "the ingress cannot read a bundle or the latest environment",
        ),
        (
            "routes",
            served.has_unserved_route,
            "the ingress does not serve one of its routes",
        ),
        (
            "secrets",
            !served.environment.missing_secrets.is_empty(),
            "the ingress lacks a secret, and refuses what needs it",
        ),
        (
            "certificates",
            config.tls_port.is_some() && has_no_usable_certificates,
            "the environment has no usable certificates for the TLS port of the ingress",
        ),
    ];

    let degraded = |summary: String| Problem::new(INGRESS_DEGRADED, summary, SEE_LOG);
    let failed = checks.into_iter().filter(|(_, has_failed, _)| *has_failed);
    let mut problems: Vec<_> = failed
        .map(|(subject, _, summary)| degraded(summary.to_owned()).with_subject(subject))
        .collect();

    for bundle in served
        .deployed
        .iter()
        .filter(|bundle| bundle.error.is_some())
    {
        let kind = kind_name(bundle.kind);
        let summary = format!(
            "the ingress cannot serve revision {} of the {kind} {}",
            bundle.revision, bundle.name
        );
        problems.push(
            degraded(summary)
                .with_subject(format!("{kind}/{}/{}", bundle.environment, bundle.name)),
        );
    }

    for name in missing_hook_flows(&desired.bundles, &served.environment.settings) {
        let summary = format!("a flow hook fails, because its shared flow {name} is not deployed");
        let problem = Problem::new(
            INGRESS_DEGRADED,
            summary,
            "deploy the shared flow, or remove the hook",
        );
        problems.push(problem.with_subject(format!("hook/{name}")));
    }

    problems.extend(directory_without_hook(desired));
    problems
}

/// Returns a problem if the directory's proxies run without a flow hook (a shared flow that runs
/// for all proxies) that a different environment has.
///
/// They run in the environment that the environment file names, so a wrong name removes their
/// hooks.
fn directory_without_hook(desired: &DesiredDeployments) -> Option<Problem> {
    let settings = &desired.environment.settings;
    let proxy = desired
        .bundles
        .iter()
        .find(|bundle| bundle.kind == BundleKind::Proxy && bundle.environment.is_empty())?;
    let environment = proxy.environment_name(settings);
    let is_missing = |point| {
        settings
            .hooks_in(environment)
            .all(|(attached, _)| attached != point)
    };
    let other = settings
        .attached_hooks
        .iter()
        .find(|hook| is_missing(hook.point))?;

    let point = other.point.name();
    let summary = format!(
        "the proxies of the folder run in {environment}, without the {point} of {}",
        other.environment
    );
    let advice = "correct `name` in the environment file, or give that environment such a hook too";
    Some(Problem::new(INGRESS_DEGRADED, summary, advice).with_subject("folder"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deployments::compile_all;
    use crate::secrets::NodeSecrets;
    use crate::sources;
    use crate::store::ClusterEnvironment;

    #[test]
    fn a_name_that_takes_a_hook_from_the_proxies_of_a_folder_is_listed() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("apiproxy")).unwrap();
        std::fs::write(directory.path().join("apiproxy/a.xml"), "<a/>").unwrap();
        let config = IngressConfig {
            proxies: Some(directory.path().to_owned()),
            ..IngressConfig::default()
        };
        let hook = r#"{"environment": "default", "point": "PreProxyFlowHook", "hook": {"sharedFlow": "guard"}}"#;
        let mut last = DesiredDeployments::default();
        std::sync::Arc::make_mut(&mut last.organization)
            .content
            .flow_hooks
            .push(serde_json::from_str(hook).unwrap());
        let guarded = "{name: prod, flowHooks: {PreProxyFlowHook: {sharedFlow: other}}}";
        for (text, is_listed) in [("", false), ("name: prod", true), (guarded, false)] {
            let file = ClusterEnvironment {
                summary: Default::default(),
                text: text.to_owned(),
            };
            let wanted = sources::read_local(
                &config,
                Some(file),
                &NodeSecrets::from_process(Default::default()),
                &last,
            );
            let found = find_degradations(&wanted, &ServedProxies::default(), &config);
            assert_eq!(
                found.iter().any(|problem| problem.subject == "folder"),
                is_listed,
                "{text}"
            );
        }
    }

    #[test]
    fn what_is_not_served_is_listed_until_it_is_served() {
        let config = IngressConfig {
            routes: vec![("/a".to_owned(), "app:a".to_owned())],
            ..IngressConfig::default()
        };
        let secrets = NodeSecrets::from_process(Default::default());
        let problems = NodeProblems::default();
        let mut wanted = DesiredDeployments::default();
        for (environment, expected) in [
            ("name: [", Some((INGRESS_DOWN, ""))),
            ("name: prod", None),
            ("name: [", Some((INGRESS_DEGRADED, "files"))),
            ("routes: {/a: 'app:b'}", Some((INGRESS_DEGRADED, "routes"))),
            (
                "apiKeys: [{key: {file: /not/on/this/node}}]",
                Some((INGRESS_DEGRADED, "secrets")),
            ),
            ("name: prod", None),
        ] {
            let file = ClusterEnvironment {
                summary: Default::default(),
                text: environment.to_owned(),
            };
            wanted = sources::read_local(&config, Some(file), &secrets, &wanted);
            report(
                &problems,
                &wanted,
                &compile_all(&wanted, &ServedProxies::default(), &config),
                &config,
            );
            let listed = problems.list();
            let listed: Vec<_> = listed
                .iter()
                .map(|problem| (problem.kind, problem.subject.as_str()))
                .collect();
            assert_eq!(listed, Vec::from_iter(expected), "{environment}");
        }
    }
}
