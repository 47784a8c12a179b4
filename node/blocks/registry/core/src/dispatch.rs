//! Finds the handler of a registry request, checks the caller's permission, and runs the handler.
//!
//! Only this module knows all APIs. Each API has its own table of routes, and its handlers know
//! only [`Call`]. The APIs are ServiceComb's registry (`v4`) and configuration (`kie`), `nacos`,
//! Huawei's `engines`, Alibaba's `catalogue`, and the internal endpoints of nodes. A *tenant* is a
//! domain and a project.

use callboard_machine::limits::MAX_COMMAND_BYTES;
use callboard_util::work::{OverBudget, WorkBudget};
use http::StatusCode;
use http::header::ALLOW;

use crate::accounts::access::{authorize, check_issued, extract_token};
use crate::call::{Call, Route, RouteHandler, RunsAt};
use crate::caller::CallerAccess;
use crate::contract::derived_rows;
use crate::draft::{Draft, Transaction};
use crate::error::{ErrorCode, RegistryError};
use crate::kie::error::{KieError, KieErrorCode};
use crate::request::{NACOS_CALL, RegistryRequest};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::settings::RegistrySettings;
use crate::tenant::{MAX_TENANT_NAME, Tenant};
use crate::{accounts, bundles, catalogue, document, engines, kie, nacos, names, v4};

/// Finds the endpoint of a request. Returns its tenant, its path relative to the API's root, and
/// its routes.
fn find_endpoint<'a>(
    request: &'a RegistryRequest,
    settings: &RegistrySettings,
) -> Option<(Tenant, Vec<&'a str>, &'static [Route])> {
    let path: Vec<&str> = request.path.iter().map(String::as_str).collect();
    let header = |name| request.header(name).map(str::to_owned);
    let or_default = |name: Option<String>| name.unwrap_or_else(|| "default".to_owned());
    let v4_tenant = |project: &str| {
        let project = if project.is_empty() {
            "default"
        } else {
            project
        };
        Tenant {
            domain: or_default(header("x-domain-name")),
            project: project.to_owned(),
        }
    };

    if let ["v4", rest @ ..] = &*path
        && settings.accounts.is_some()
        && let Some(routes) = accounts::routes(rest)
    {
        return Some((v4_tenant(""), rest.to_vec(), routes));
    }

    match &*path {
        ["v4", project, "registry", rest @ ..] => {
            Some((v4_tenant(project), rest.to_vec(), v4::routes(rest)?))
        }
        ["v4", project, "govern", rest @ ..] => {
            Some((v4_tenant(project), rest.to_vec(), v4::govern_routes(rest)?))
        }
        ["v4", project, "admin", rest @ ..] => {
            Some((v4_tenant(project), rest.to_vec(), v4::admin_routes(rest)?))
        }
        ["version" | "health"] => Some((v4_tenant(""), path.clone(), v4::routes(&path)?)),
        ["v1", "syncer", "health"] => Some((v4_tenant(""), path, v4::SYNCER)),
        ["registry", "v3", rest @ ..] => {
            let domain = header("x-tenant-name").or_else(|| header("x-domain-name"));
            let tenant = Tenant {
                domain: or_default(domain),
                project: "default".to_owned(),
            };
            Some((tenant, rest.to_vec(), v4::routes(rest)?))
        }
        ["v2", project, "enginemgr", rest @ ..] => Some((
            default_domain_tenant(project),
            rest.to_vec(),
            engines::routes(rest)?,
        )),
        ["v3", "auth", "tokens"] => Some((
            default_domain_tenant("default"),
            Vec::new(),
            engines::sign_in::ROUTES,
        )),
        ["internal", ..] if request.is_internal => {
            let (path, routes) = find_internal_endpoint(path)?;
            Some((v4_tenant(""), path, routes))
        }
        [NACOS_CALL, rest @ ..] => Some((v4_tenant(""), rest.to_vec(), nacos::routes(rest)?)),
        ["nacos", ..] => Some((
            v4_tenant(""),
            Vec::new(),
            nacos::http_routes(&path, settings),
        )),
        ["v1", "health"] => Some((kie::request_tenant(request, ""), Vec::new(), kie::HEALTH)),
        ["v1", project, "kie", "upsert"] if request.is_internal => Some((
            kie::request_tenant(request, project),
            path[2..].to_vec(),
            kie::upsert::ROUTES,
        )),
        ["v1", project, rest @ ..] => Some((
            kie::request_tenant(request, project),
            rest.to_vec(),
            kie::routes(rest)?,
        )),
        // The AppId in the query names the tenant.
        ["pop", rest @ ..] => Some((
            default_domain_tenant("default"),
            rest.to_vec(),
            catalogue::routes(rest)?,
        )),
        _ => None,
    }
}

/// Finds an endpoint that only nodes call. Returns the path that its handlers see, and its routes.
fn find_internal_endpoint(path: Vec<&str>) -> Option<(Vec<&str>, &'static [Route])> {
    match &*path {
        ["internal", "dependencies"] => Some((path, v4::INTERNAL_DEPENDENCIES)),
        ["internal", "accounts"] => Some((path, accounts::switch::ROUTES)),
        ["internal", "root-password"] => Some((path, accounts::root_password::ROUTES)),
        ["internal", "engine-ports"] => Some((path, engines::ports::ROUTES)),
        ["internal", "names"] => Some((path, names::ROUTES)),
        ["internal", "offline", _, _, _, _] => Some((path[1..].to_vec(), v4::offline::ROUTES)),
        ["internal", "restore", rest @ ..] => Some((Vec::new(), crate::restore::routes(rest)?)),
        ["internal", "environments", rest @ ..] => {
            Some((path[1..].to_vec(), crate::environment::routes(rest)?))
        }
        ["internal", rest @ ..] => Some((rest.to_vec(), bundles::routes(rest)?)),
        _ => None,
    }
}

fn default_domain_tenant(project: &str) -> Tenant {
    Tenant {
        domain: "default".to_owned(),
        project: project.to_owned(),
    }
}

/// Returns which node must run the request.
pub fn runs_at(request: &RegistryRequest, settings: &RegistrySettings) -> RunsAt {
    let routes = find_endpoint(request, settings).map_or(&[][..], |(_, _, routes)| routes);
    routes
        .iter()
        .find(|(verb, _, _)| Some(*verb) == request.verb)
        .map_or(RunsAt::AnyNode, |(_, node, _)| *node)
}

/// Runs the handler of a request. [`complete`] does the rest.
///
/// # Errors
///
/// The errors of [`admit`], or the handler's [`Failure`]. A response in it has the form of the
/// request's API.
pub fn handle(
    request: &RegistryRequest,
    settings: &RegistrySettings,
    draft: &mut Draft<'_>,
) -> Handled {
    let result = reserve_body_memory(request, draft).and_then(|()| admit(request, settings, draft));
    let result = result.and_then(|(call, handler)| names::run_guarded(&call, handler, draft));

    // A handler that ran out of budget may have continued without a row or a document, so its
    // result cannot be trusted.
    draft
        .budget()
        .check()
        .map_err(|over| over_budget(request, over))?;

    result.map_err(|failure| convert_failure(request, failure))
}

/// Checks that the client has logged in, by the head of its request alone. The node calls this
/// before it reads a large body.
///
/// # Errors
///
/// The response that the request would get for its missing or invalid token.
pub fn check_login(request: &RegistryRequest, settings: &RegistrySettings) -> Result<(), Failure> {
    match nacos::NacosEndpoint::find(request) {
        Some(endpoint) => endpoint
            .check_login(request, settings)
            .map_err(|refusal| Failure::Response(Box::new(endpoint.refusal(refusal)))),
        None => check_issued(extract_token(request), request.now, settings)
            .map_err(|error| convert_failure(request, error.into())),
    }
}

/// Gives a failure the form of the request's API.
fn convert_failure(request: &RegistryRequest, failure: Failure) -> Failure {
    if engines::has_path(request) {
        engines::error::convert_failure(failure)
    } else if catalogue::has_path(request) {
        catalogue::response::convert_failure(request, failure)
    } else {
        failure
    }
}

/// Reserves memory for parsing the body. Internal bodies are exempt: they are files and rows, which
/// are not parsed into trees.
fn reserve_body_memory(request: &RegistryRequest, draft: &mut Draft<'_>) -> Result<(), Failure> {
    if !request.is_trusted() && !request.body.is_empty() {
        draft.hold_memory([document::reserve_for_body(&request.body, draft.budget())?]);
    }
    Ok(())
}

/// Builds the failure for an exhausted budget, in the format of the request's API: 413, or
/// "unavailable" if a retry can succeed.
pub fn over_budget(request: &RegistryRequest, over: OverBudget) -> Failure {
    let response = if over.is_transient() {
        refusal(request, ErrorCode::Unavailable, &over.to_string())
    } else {
        let response = refusal(
            request,
            ErrorCode::InvalidParameters,
            &format!("{over}: send or ask for less at once"),
        );
        HandlerResponse {
            status: StatusCode::PAYLOAD_TOO_LARGE,
            ..response
        }
    };
    Failure::Response(Box::new(response))
}

/// Finishes a request after [`handle`]. This needs no rows and can take long, so no lock should be
/// held.
///
/// # Errors
///
/// The failure in `handled`. Or error 400001: the transaction is too large for one log entry, or
/// the budget is exhausted.
pub fn complete(handled: Handled, transaction: &mut Transaction, budget: &WorkBudget) -> Handled {
    let response = handled?;
    for (digest, text) in std::mem::take(&mut transaction.contracts) {
        transaction
            .writes
            .extend(derived_rows(&digest, &text, budget));
        budget.check()?;
    }

    // A large log entry would delay the entries after it.
    let size = transaction.size();
    if size > MAX_COMMAND_BYTES {
        let detail = format!(
            "the request changes {size} bytes, the limit is {MAX_COMMAND_BYTES}: change less at \
             once"
        );
        return Err(RegistryError::invalid(detail).into());
    }
    Ok(response)
}

/// Routes and authorizes a request, and returns the call and its handler. The node also uses it for
/// websockets and long polls.
///
/// # Errors
///
/// A response: 404 or 405 if there is no such endpoint or method, 400 for an invalid tenant or
/// body, 401 or 403 if the caller may not make the call. Or [`Failure::Corrupt`]: a stored row
/// cannot be read.
pub fn admit<'a>(
    request: &'a RegistryRequest,
    settings: &'a RegistrySettings,
    draft: &Draft<'_>,
) -> Result<(Call<'a>, RouteHandler), Failure> {
    let Some((tenant, path, routes)) = find_endpoint(request, settings) else {
        let response = HandlerResponse::text(StatusCode::NOT_FOUND, "404 page not found\n");
        return Err(Failure::Response(Box::new(response)));
    };
    let Some((_, _, handler)) = routes
        .iter()
        .find(|(verb, _, _)| Some(*verb) == request.verb)
    else {
        let allowed: Vec<&str> = routes.iter().map(|(verb, _, _)| verb.name()).collect();
        let response =
            HandlerResponse::text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
        return Err(Failure::Response(Box::new(
            response.header(ALLOW, &allowed.join(", ")),
        )));
    };

    // Refuse a domain that is not UTF-8. Otherwise the header would be ignored, and the request
    // would use the default domain.
    if ["x-domain-name", "x-tenant-name"]
        .iter()
        .any(|name| request.has_non_utf8_header(name))
    {
        return Err(RegistryError::invalid("the name of a domain must be text in UTF-8").into());
    }
    if tenant.domain.len().max(tenant.project.len()) > MAX_TENANT_NAME {
        let detail = format!("a domain and a project have {MAX_TENANT_NAME} bytes at most");
        return Err(RegistryError::invalid(detail).into());
    }

    let call = Call {
        request,
        settings,
        tenant,
        path,
        access: CallerAccess::default(),
    };
    let access = authorize(&call, draft)?;
    let access = engines::ports::restrict_to_engine(request, access, draft)?;
    let access = names::restrict_to_namespace(request, access)?;

    if crate::restore::blocks_call(&call, draft) {
        let response = refusal(
            request,
            ErrorCode::Unavailable,
            "a restore of the registry has not ended",
        );
        return Err(Failure::Response(Box::new(HandlerResponse {
            status: StatusCode::SERVICE_UNAVAILABLE,
            ..response
        })));
    }

    Ok((Call { access, ..call }, *handler))
}

/// Builds an error response of the node itself, in the format of the request's API.
pub fn refusal(request: &RegistryRequest, code: ErrorCode, detail: &str) -> HandlerResponse {
    if code == ErrorCode::Unavailable && catalogue::has_path(request) {
        return catalogue::response::unavailable(request);
    }

    let is_kie = request.path.first().is_some_and(|root| root == "v1");
    let failure = if !is_kie {
        RegistryError::new(code, detail).into()
    } else if code == ErrorCode::InvalidParameters {
        KieError::invalid(detail).into()
    } else {
        KieError::new(KieErrorCode::Internal, detail).into()
    };
    let failure = if engines::has_path(request) {
        engines::error::convert_failure(failure)
    } else {
        failure
    };

    match failure {
        Failure::Response(response) => *response,
        Failure::NeedsRows(_) | Failure::Corrupt(_) => {
            HandlerResponse::text(StatusCode::INTERNAL_SERVER_ERROR, detail.to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::{RegistryTable, RowKey};
    use crate::request::Verb;
    use crate::store::RowStore;

    #[test]
    fn the_name_of_a_tenant_is_limited() {
        for (length, status) in [(MAX_TENANT_NAME, 200), (MAX_TENANT_NAME + 1, 400)] {
            let path = ["v4", "default", "registry", "microservices"];
            let request = RegistryRequest::internal(Verb::Get, &path, &"d".repeat(length), "", 0);
            let (response, _) = crate::memory::MemoryRegistry::default().run(&request);
            assert_eq!(response.status, status, "{length}");
        }
    }

    #[test]
    fn the_name_of_a_domain_may_have_any_letters_and_must_be_text() {
        let mut registry = crate::memory::MemoryRegistry::default();
        let mut ask = |domain: &[u8]| {
            let path = ["v4", "default", "registry", "microservices"];
            let mut request = RegistryRequest::internal(
                Verb::Post,
                &path,
                "",
                r#"{"service":{"serviceName":"s"}}"#,
                0,
            );
            request.headers.insert(
                "x-domain-name",
                http::HeaderValue::from_bytes(domain).unwrap(),
            );
            registry.run(&request).0.status.as_u16()
        };
        assert_eq!((ask("Zürich".as_bytes()), ask(b"Z\xfcrich")), (200, 400));
        let domains = registry.store.count_by_domain(RegistryTable::Service);
        assert_eq!(domains, [("Zürich".to_owned(), 1)].into());
    }

    #[test]
    fn a_request_that_changes_too_much_is_refused() {
        let store = RowStore::default();
        for (parts, fits) in [(&["a"][..], true), (&["a", "b"], false)] {
            let mut draft = Draft::new(&store, &|_| None, 0);
            for part in parts {
                draft.put(
                    &RowKey::new(RegistryTable::Contract, &[part]),
                    &"x".repeat(MAX_COMMAND_BYTES / 2),
                );
            }
            assert_eq!(
                complete(
                    Ok(HandlerResponse::empty()),
                    &mut draft.finish(),
                    &WorkBudget::default()
                )
                .is_ok(),
                fits
            );
        }
    }

    #[test]
    fn the_handler_itself_parses_no_contract() {
        let registry = crate::memory::MemoryRegistry::default();
        let mut draft = Draft::new(&registry.store, &|_| None, 0);
        draft.derive_later("digest", "swagger: '2.0'");
        let mut transaction = draft.finish();
        assert!(transaction.writes.is_empty());
        complete(
            Ok(HandlerResponse::empty()),
            &mut transaction,
            &WorkBudget::default(),
        )
        .unwrap();
        assert_eq!(transaction.writes.len(), 1);
    }
}
