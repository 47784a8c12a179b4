//! Authenticates the account that calls the registry, and checks that its domains and roles allow
//! the call.
//!
//! `scope` says which permission a request needs. A *grant* is the set of services for which the
//! caller's roles give that permission: all, none, or those with certain labels.

use std::collections::BTreeMap;

use http::StatusCode;

use super::access_keys::verify_signer;
use super::domains::effective_domains;
use super::model::{AccountRecord, account_key, check_active, permissions};
use super::scope::{AccessScope, ScopeReach, required_domain};
use super::signature::RequestSignature;
use crate::call::Call;
use crate::caller::{CallerAccess, ServiceGrant, ServiceLabels};
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::keys::RegistryTable;
use crate::request::RegistryRequest;
use crate::response::{Failure, HandlerResponse};
use crate::rights::{CallerAccount, RolePermission, TokenVerdict};
use crate::settings::{AccountSettings, RegistrySettings};
use crate::store::RowStore;

/// The tables that decide what a token allows, or the dedicated port of an engine (a tenant space,
/// see `engines`).
pub const ACCESS_TABLES: [RegistryTable; 4] = [
    RegistryTable::Account,
    RegistryTable::Role,
    RegistryTable::TokenSecret,
    RegistryTable::Engine,
];

/// Returns the caller's access rights, or refuses a call that they do not allow. Runs before every
/// handler.
pub fn authorize(call: &Call<'_>, draft: &Draft<'_>) -> Result<CallerAccess, Failure> {
    if call.request.is_internal {
        return Ok(CallerAccess::default());
    }
    let Some(settings) = &call.settings.accounts else {
        return Ok(CallerAccess::default());
    };

    let (resource, verb, reach) = match AccessScope::for_request(call.request) {
        AccessScope::Open => return Ok(CallerAccess::default()),
        AccessScope::AnyAccount => {
            let (caller, _) = authenticate(call.request, settings, draft)?;
            return Ok(CallerAccess {
                caller: Some(caller),
                grant: ServiceGrant::Nothing,
                changeable: ServiceGrant::Nothing,
                namespace: None,
            });
        }
        AccessScope::Permission {
            resource,
            verb,
            reach,
        } => (resource, verb, reach),
    };

    let (caller, permissions) = authenticate(call.request, settings, draft)?;
    let access = CallerAccess {
        caller: Some(caller),
        grant: grant_for(&permissions, resource, &[verb]),
        changeable: grant_for(&permissions, "service", &["create", "update"]),
        namespace: None,
    };

    if let Some(domain) = required_domain(call) {
        access.check_domain(domain)?;
    }

    match (&access.grant, reach) {
        (ServiceGrant::Nothing, _) => return Err(refusal(resource, verb, "")),
        (_, ScopeReach::Registration(find)) => {
            check_services(resource, verb, &access.grant, find(call, draft)?)?;
            let update_grant = grant_for(&permissions, resource, &["update"]);
            check_services(resource, "update", &update_grant, find(call, draft)?)?;
        }
        (ServiceGrant::Everything, _) | (ServiceGrant::Matching(_), ScopeReach::Listed) => {}
        (ServiceGrant::Matching(_), ScopeReach::Whole) => {
            return Err(refusal(resource, verb, " for all services"));
        }
        (ServiceGrant::Matching(_), ScopeReach::Services(find)) => {
            check_services(resource, verb, &access.grant, find(call, draft)?)?;
        }
        (
            ServiceGrant::Matching(_),
            ScopeReach::Dependencies {
                consumers,
                providers,
            },
        ) => {
            check_services(resource, verb, &access.grant, consumers(call, draft)?)?;
            let get_grant = grant_for(&permissions, resource, &["get"]);
            check_services(resource, "get", &get_grant, providers(call, draft)?)?;
        }
    }

    Ok(access)
}

/// Checks that this cluster has issued `token`, if accounts are on.
///
/// It reads no rows, so it also accepts a revoked token. That is enough to decide whether the node
/// reads a large body, and a node that is behind refuses no new account. An enrolled gateway
/// cannot verify the token, and only requires one.
pub(crate) fn check_issued(
    token: Result<&str, RegistryError>,
    now: i64,
    settings: &RegistrySettings,
) -> Result<(), RegistryError> {
    let Some(accounts) = &settings.accounts else {
        return Ok(());
    };
    match &accounts.tokens {
        Some(signer) => signer.check(token?, now).map(drop),
        None => token.map(drop),
    }
}

/// Returns the token for which this node needs a [`TokenVerdict`] before it can authorize the
/// request. Only an enrolled gateway needs one.
pub fn token_to_verify<'r>(
    request: &'r RegistryRequest,
    settings: &RegistrySettings,
) -> Option<&'r str> {
    let accounts = settings.accounts.as_ref()?;
    if accounts.tokens.is_some()
        || request.is_internal
        || matches!(AccessScope::for_request(request), AccessScope::Open)
    {
        return None;
    }
    extract_token(request).ok()
}

/// Checks a token for an enrolled gateway, as of `now` in seconds since the Unix epoch.
///
/// Returns `None` if accounts are off, or a row cannot be read.
pub fn verify_token(
    token: &str,
    now: i64,
    settings: &RegistrySettings,
    rows: &RowStore,
) -> Option<TokenVerdict> {
    let settings = settings.accounts.as_ref()?;
    let draft = Draft::new(rows, &|_| None, 0);
    let verdict = token_owner(token, now, settings, &draft).and_then(|(owner, expires_at)| {
        let (account, permissions) = rights_of(owner, &draft)?;
        Ok(TokenVerdict::Valid {
            account,
            permissions,
            expires_at,
        })
    });

    match verdict {
        Ok(verdict) => Some(verdict),
        Err(Failure::Response(response)) => Some(TokenVerdict::Refused {
            status: response.status.as_u16(),
            body: String::from_utf8_lossy(&response.body).into_owned(),
        }),
        Err(Failure::NeedsRows(_) | Failure::Corrupt(_)) => None,
    }
}

/// Refuses the call unless `grant` covers all `services`.
fn check_services(
    resource: &str,
    verb: &str,
    grant: &ServiceGrant,
    services: Vec<ServiceLabels>,
) -> Result<(), Failure> {
    let Some(service) = services.into_iter().find(|service| !grant.covers(service)) else {
        return Ok(());
    };

    let ServiceLabels {
        environment,
        app_id,
        service_name,
    } = service;
    let labels = format!("appId:{app_id} environment:{environment} serviceName:{service_name}");
    Err(refusal(resource, verb, &format!(" for labels [{labels}]")))
}

/// Checks that the caller has `update` on the whole resource. Handlers that create or replace
/// require this in addition.
pub fn check_update(call: &Call<'_>, resource: &str, draft: &Draft<'_>) -> Result<(), Failure> {
    let Some(caller) = &call.access.caller else {
        return Ok(());
    };
    let grant = grant_for(&permissions(&caller.roles, draft)?, resource, &["update"]);
    if grant == ServiceGrant::Everything {
        Ok(())
    } else {
        Err(refusal(resource, "update", ""))
    }
}

/// Whether the row is in one of the [`ACCESS_TABLES`].
pub fn decides_access(key: &[u8]) -> bool {
    ACCESS_TABLES.iter().any(|table| table.contains(key))
}

fn refusal(resource: &str, verb: &str, suffix: &str) -> Failure {
    RegistryError::new(
        ErrorCode::NoPermission,
        format!("role has no permissions[{resource}:{verb}]{suffix}"),
    )
    .into()
}

/// Returns the resources of this type on which `permissions` allow at least one of `verbs`.
fn grant_for(permissions: &[RolePermission], resource: &str, verbs: &[&str]) -> ServiceGrant {
    let with_verb = permissions.iter().filter(|allowed| {
        allowed
            .verbs
            .iter()
            .any(|verb| verb == "*" || verbs.contains(&&**verb))
    });
    let resources = with_verb
        .flat_map(|allowed| &allowed.resources)
        .filter(|allowed| allowed.kind == resource);
    let labels: Vec<_> = resources.map(|allowed| allowed.labels.clone()).collect();

    if labels.is_empty() {
        ServiceGrant::Nothing
    } else if labels.iter().any(BTreeMap::is_empty) {
        ServiceGrant::Everything
    } else {
        ServiceGrant::Matching(labels)
    }
}

/// Identifies the calling account from the request's token or signature. Also returns the
/// permissions of its roles.
fn authenticate(
    request: &RegistryRequest,
    settings: &AccountSettings,
    draft: &Draft<'_>,
) -> Result<(CallerAccount, Vec<RolePermission>), Failure> {
    if let Some(verdict) = &request.token_verdict {
        return apply_verdict(verdict, request.now);
    }

    // Only the catalogue, below `/pop`, accepts signatures.
    let may_sign =
        request.path.first().is_some_and(|root| root == "pop") && bare_token(request).is_none();
    let account = if may_sign && let Some(signature) = RequestSignature::from_request(request)? {
        verify_signer(&signature, draft)?
    } else {
        token_owner(extract_token(request)?, request.now, settings, draft)?.0
    };
    rights_of(account, draft)
}

/// Returns the account and the permissions in a verdict, which may be older than `now`.
fn apply_verdict(
    verdict: &TokenVerdict,
    now: i64,
) -> Result<(CallerAccount, Vec<RolePermission>), Failure> {
    match verdict {
        TokenVerdict::Valid { expires_at, .. } if now > *expires_at => {
            Err(RegistryError::new(ErrorCode::TokenExpired, "").into())
        }
        TokenVerdict::Valid {
            account,
            permissions,
            ..
        } => Ok((account.clone(), permissions.clone())),
        TokenVerdict::Refused { status, body } => {
            Err(Failure::Response(Box::new(HandlerResponse {
                status: StatusCode::from_u16(*status).unwrap_or(StatusCode::UNAUTHORIZED),
                ..HandlerResponse::json_text(body.clone())
            })))
        }
    }
}

/// Returns an account as a caller, with the permissions of its roles. Refuses an inactive one.
fn rights_of(
    account: AccountRecord,
    draft: &Draft<'_>,
) -> Result<(CallerAccount, Vec<RolePermission>), Failure> {
    check_active(&account)?;

    let permissions = permissions(&account.roles, draft)?;
    let domains = effective_domains(&account);
    let caller = CallerAccount {
        name: account.name,
        roles: account.roles,
        domains,
    };
    Ok((caller, permissions))
}

/// Verifies a token. Returns the account that it was issued to, and its last valid second.
fn token_owner(
    token: &str,
    now: i64,
    settings: &AccountSettings,
    draft: &Draft<'_>,
) -> Result<(AccountRecord, i64), Failure> {
    let (claims, expires_at) = settings.signer()?.check_with_expiry(token, now)?;
    let account = draft
        .peek(&account_key(&claims.account))?
        .filter(|account| account.id == claims.id);
    let Some(account) = account else {
        let detail = format!("account [{}] is deleted", claims.account);
        return Err(RegistryError::new(ErrorCode::OwnerDeleted, detail).into());
    };

    if account.token_stamp != claims.stamp {
        return Err(RegistryError::new(
            ErrorCode::TokenExpired,
            "the account has another password",
        )
        .into());
    }
    Ok((account, expires_at))
}

/// Returns a token sent without a scheme. Clients of the engine API and of the catalogue send it
/// this way, possibly along with a signature.
fn bare_token(request: &RegistryRequest) -> Option<&str> {
    request
        .header("x-auth-token")
        .or_else(|| request.header("x-acs-bearer-token"))
}

pub(crate) fn extract_token(request: &RegistryRequest) -> Result<&str, RegistryError> {
    if let Some(token) = bare_token(request) {
        return Ok(token);
    }

    let with_scheme = request
        .header("authorization")
        .or_else(|| request.header("x-authorization"));
    let header = with_scheme.ok_or_else(|| RegistryError::new(ErrorCode::NoAuthorization, ""))?;
    let invalid = || {
        RegistryError::new(
            ErrorCode::Unauthorized,
            "the header is not of the form 'Bearer <token>'",
        )
    };
    header
        .split_once(' ')
        .map(|(_scheme, token)| token)
        .ok_or_else(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rights::PermittedResource;
    use crate::v4::watch::is_frame_visible;

    fn permission(kind: &str, labels: &[(&str, &str)], verb: &str) -> RolePermission {
        let labels = labels
            .iter()
            .map(|(label, value)| ((*label).to_owned(), (*value).to_owned()))
            .collect();
        RolePermission {
            resources: vec![PermittedResource {
                kind: kind.to_owned(),
                labels,
            }],
            verbs: vec![verb.to_owned()],
        }
    }

    #[test]
    fn permissions_add_up_and_one_without_labels_grants_all() {
        let shop = permission("service", &[("appId", "shop")], "get");
        let bank = permission("service", &[("appId", "bank"), ("serviceName", "m*")], "*");
        let all = permission("service", &[], "update");
        let both = [shop, bank, all];
        assert_eq!(
            grant_for(&both, "service", &["update"]),
            ServiceGrant::Everything
        );
        assert_eq!(grant_for(&both, "account", &["get"]), ServiceGrant::Nothing);
        let covers = |verb: &str, app_id: &str, service_name: &str| {
            let service = ServiceLabels {
                app_id: app_id.to_owned(),
                service_name: service_name.to_owned(),
                ..Default::default()
            };
            grant_for(&both, "service", &[verb]).covers(&service)
        };
        assert!(covers("get", "shop", "a") && covers("get", "bank", "money"));
        assert!(!covers("get", "bank", "a") && !covers("delete", "shop", "a"));
    }

    #[test]
    fn a_watcher_is_told_only_of_services_that_its_account_sees() {
        let labels = BTreeMap::from([("appId".to_owned(), "shop".to_owned())]);
        let limited = CallerAccess {
            grant: ServiceGrant::Matching(vec![labels]),
            ..CallerAccess::default()
        };
        let all = CallerAccess::default();
        for (access, app_id, seen) in [
            (&limited, "shop", true),
            (&limited, "bank", false),
            (&all, "bank", true),
        ] {
            let frame =
                serde_json::json!({"action": "CREATE", "key": {"appId": app_id}, "instance": {}});
            assert_eq!(
                is_frame_visible(frame.to_string().as_bytes(), access),
                seen,
                "{app_id}"
            );
        }
    }
}
