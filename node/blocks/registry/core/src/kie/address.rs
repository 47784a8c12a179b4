//! Extracts the tenant and the endpoint from a request to the configuration API (kie).

use crate::request::{RegistryRequest, Verb};
use crate::tenant::Tenant;

/// Returns the tenant of a request. `project` comes from its path.
pub fn request_tenant(request: &RegistryRequest, project: &str) -> Tenant {
    let or_default = |name: &str| {
        if name.is_empty() {
            "default".to_owned()
        } else {
            name.to_owned()
        }
    };
    let domain = request.header("x-domain-name").unwrap_or_default();
    Tenant {
        domain: or_default(domain),
        project: or_default(project),
    }
}

/// Returns the tenant and the endpoint if the request is `GET /v1/{project}/kie/{endpoint}`.
pub fn parse_read(request: &RegistryRequest) -> Option<(Tenant, &str)> {
    let [version, project, api, endpoint] = &*request.path else {
        return None;
    };
    let matches = request.verb == Some(Verb::Get) && version == "v1" && api == "kie";
    matches.then(|| (request_tenant(request, project), &**endpoint))
}

/// Whether a request is for configuration values: `/v1/{project}/kie/kv`, or below.
pub fn is_for_values(request: &RegistryRequest) -> bool {
    matches!(
        &*request.path,
        [version, _, api, endpoint, ..] if version == "v1" && api == "kie" && endpoint == "kv"
    )
}

/// Whether a request only reads values of the domain `default`. The operator may allow this without
/// an account. With `--name-owners`, that domain is the namespace of the calling app.
pub fn reads_default_values(request: &RegistryRequest) -> bool {
    let open_domain = request
        .app
        .as_ref()
        .map_or("default", |app| app.namespace.as_str());
    request.verb == Some(Verb::Get)
        && is_for_values(request)
        && request_tenant(request, "").domain == open_domain
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::SidecarCaller;

    #[test]
    fn the_default_domain_of_an_app_is_its_namespace() {
        for (domain, is_open) in [("prod", true), ("default", false)] {
            let mut request =
                RegistryRequest::internal(Verb::Get, &["v1", "shop", "kie", "kv"], domain, "", 0);
            request.app = Some(SidecarCaller {
                namespace: "prod".to_owned(),
                app_id: "shop".to_owned(),
            });
            assert_eq!(reads_default_values(&request), is_open, "{domain}");
        }
    }

    #[test]
    fn only_reads_of_values_in_the_default_domain_can_be_open() {
        for (verb, path, domain, is_open) in [
            (Verb::Get, "v1/shop/kie/kv", "", true),
            (Verb::Get, "v1/shop/kie/kv/id", "default", true),
            (Verb::Get, "v1/shop/kie/kv", "bank", false),
            (Verb::Post, "v1/shop/kie/kv", "", false),
            (Verb::Get, "v1/shop/kie/revision/id", "", false),
            (Verb::Get, "internal/shop/kie/kv", "", false),
        ] {
            let request = RegistryRequest::internal(
                verb,
                &path.split('/').collect::<Vec<_>>(),
                domain,
                "",
                0,
            );
            assert_eq!(
                reads_default_values(&request),
                is_open,
                "{verb:?} {path} {domain}"
            );
        }
    }
}
