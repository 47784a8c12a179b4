//! The errors of the registry API, with the codes and texts of the original registry, ServiceComb's
//! Service Center: `{"errorCode":"400012","errorMessage":"...","detail":"..."}`.

use callboard_util::work::OverBudget;
use http::StatusCode;
use serde::Serialize;

use crate::response::{Failure, HandlerResponse};

/// An error of the registry. Its HTTP status is the first three digits of its code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum ErrorCode {
    /// A field, a parameter or the body breaks a rule. The detail names it.
    InvalidParameters = 400_001,
    /// A code of the original registry, which this one does not send.
    Unhealthy = 400_002,
    /// The id belongs to another service, or the service has a different id.
    ServiceExists = 400_010,
    /// No service has this id or name, or the consumer may not use it.
    ServiceNotExists = 400_012,
    /// A service with instances is deleted only with `force`.
    DeployedInstances = 400_013,
    /// The service has not declared this schema id.
    UndefinedSchema = 400_014,
    /// A contract of a service in production cannot be changed.
    SchemaLocked = 400_015,
    /// The service has no contract with this id.
    SchemaNotExists = 400_016,
    /// The instance is unknown. After a heartbeat, clients then register it again.
    InstanceNotExists = 400_017,
    /// The service has no tag with this name.
    TagNotExists = 400_018,
    /// The service has an equal access rule.
    RuleExists = 400_019,
    /// All access rules of a service must be of one type.
    BlackAndWhite = 400_020,
    /// A change would give an access rule the other type.
    RuleTypeFixed = 400_021,
    /// The service has no access rule with this id.
    RuleNotExists = 400_022,
    /// A service that others depend on is deleted only with `force`.
    HasConsumers = 400_023,
    /// A code of the original registry. This one responds as if the provider did not exist.
    AccessRefused = 400_024,
    /// The name exists, but no version of it matches.
    VersionNotExists = 400_026,
    /// The request would exceed a limit of `--registry-quota`.
    NotEnoughQuota = 400_100,
    /// No account has this name.
    AccountNotExists = 400_200,
    /// No role has this name.
    RoleNotExists = 400_201,
    /// An account would get a role that does not exist.
    InvalidRoles = 400_202,
    /// There are as many accounts as the quota allows.
    AccountQuota = 400_203,
    /// There are as many roles as the quota allows.
    RoleQuota = 400_204,
    /// A role cannot be deleted while an account has it.
    RoleBound = 400_205,
    /// The new password is the current one.
    BadNewPassword = 400_206,
    /// The token is not valid, or the service for which a permission is needed is unknown.
    Unauthorized = 401_201,
    /// A login fails. The response does not say whether the name exists.
    WrongCredentials = 401_202,
    /// The request has no token.
    NoAuthorization = 401_204,
    /// The client must log in again.
    TokenExpired = 401_205,
    /// The token is that of a deleted account.
    OwnerDeleted = 401_206,
    /// A change of a password names a wrong current one.
    WrongPassword = 401_207,
    /// The access key has not made this signature. Not in the original registry.
    WrongSignature = 401_290,
    /// The date of a signed request is too far from the node's clock. Not in the original registry.
    SignatureExpired = 401_291,
    /// The caller may not do this, whatever its permissions are.
    Forbidden = 403_001,
    /// The account is inactive, or locked for this client after wrong passwords.
    AccountBlocked = 403_201,
    /// The account `root` cannot be changed or deleted.
    BuiltInAccount = 403_202,
    /// The roles `admin` and `developer` cannot be changed or deleted.
    BuiltInRole = 403_203,
    /// An account cannot change or delete itself.
    OwnAccount = 403_204,
    /// No role of the account allows the call, or the account lacks the domain.
    NoPermission = 403_205,
    /// Another account has this name.
    AccountExists = 409_200,
    /// Another role has this name.
    RoleExists = 409_201,
    /// The node has failed, for example because a stored row cannot be read.
    Internal = 500_003,
    /// The registry cannot run the request now. A write may have been committed.
    Unavailable = 500_011,
}

impl ErrorCode {
    /// Whether the response is an error with this code.
    pub(crate) fn is_in(self, response: &HandlerResponse) -> bool {
        let code = (self as u32).to_string();
        serde_json::from_slice::<serde_json::Value>(&response.body)
            .is_ok_and(|body| body["errorCode"] == code)
    }

    const fn message(self) -> &'static str {
        match self {
            ErrorCode::InvalidParameters => "Invalid parameter(s)",
            ErrorCode::Unhealthy => "Server is Unhealthy",
            ErrorCode::ServiceExists => "Micro-service already exists",
            ErrorCode::ServiceNotExists => "Micro-service does not exist",
            ErrorCode::DeployedInstances => "Micro-service has deployed instance(s)",
            ErrorCode::UndefinedSchema => "Undefined schema id",
            ErrorCode::SchemaLocked => "Not allowed to modify schema",
            ErrorCode::SchemaNotExists => "Schema does not exist",
            ErrorCode::InstanceNotExists => "Instance does not exist",
            ErrorCode::TagNotExists => "Tag does not exist",
            ErrorCode::RuleExists => "Rule already exist",
            ErrorCode::BlackAndWhite => "Can not have both 'BLACK' and 'WHITE'",
            ErrorCode::RuleTypeFixed => "Not allowed to modify the type of the rule",
            ErrorCode::RuleNotExists => "Rule does not exist",
            ErrorCode::HasConsumers => "Consumer(s) depends on this micro-service",
            ErrorCode::AccessRefused => "Access micro-service refused",
            ErrorCode::VersionNotExists => "Micro-service version does not exist",
            ErrorCode::NotEnoughQuota => "Not enough quota",
            ErrorCode::AccountNotExists => "Account not exists",
            ErrorCode::RoleNotExists => "Role not exists",
            ErrorCode::InvalidRoles => "Account has invalid role(s)",
            ErrorCode::AccountQuota => "No quota to create account",
            ErrorCode::RoleQuota => "No quota to create role",
            ErrorCode::RoleBound => "Role is bound to some user(s)",
            ErrorCode::BadNewPassword => "New password is bad",
            ErrorCode::Unauthorized => "Request unauthorized",
            ErrorCode::WrongCredentials => "User name or password is wrong",
            ErrorCode::NoAuthorization => "No authorization header",
            ErrorCode::TokenExpired => "Token is expired",
            ErrorCode::OwnerDeleted => "The account that owns the token is deleted",
            ErrorCode::WrongPassword => "Password is wrong",
            ErrorCode::WrongSignature => "Signature is wrong",
            ErrorCode::SignatureExpired => "Signature is expired",
            ErrorCode::Forbidden => "Forbidden",
            ErrorCode::AccountBlocked => "Account blocked",
            ErrorCode::BuiltInAccount => "Forbid to operate build-in account(s)",
            ErrorCode::BuiltInRole => "Forbid to operate build-in role(s)",
            ErrorCode::OwnAccount => "Forbid to operate your own account",
            ErrorCode::NoPermission => "No permission(s)",
            ErrorCode::AccountExists => "account name is duplicated",
            ErrorCode::RoleExists => "role name is duplicated",
            ErrorCode::Internal => "Internal server error",
            ErrorCode::Unavailable => "Registry service is unavailable",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryError {
    pub code: ErrorCode,
    pub detail: String,
}

impl RegistryError {
    pub fn new(code: ErrorCode, detail: impl Into<String>) -> Self {
        Self {
            code,
            detail: detail.into(),
        }
    }

    pub(crate) fn invalid(detail: impl Into<String>) -> Self {
        Self::new(ErrorCode::InvalidParameters, detail)
    }

    pub(crate) fn into_response(self) -> HandlerResponse {
        let status = StatusCode::from_u16((self.code as u32 / 1000) as u16)
            .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        HandlerResponse::json_with(status, &self.body())
    }

    /// Returns the JSON form of the error, for a response or for one item of a batch response.
    pub fn body(&self) -> ErrorBody<'_> {
        let code = (self.code as u32).to_string();
        ErrorBody {
            error_code: code,
            error_message: self.code.message(),
            detail: &self.detail,
        }
    }
}

/// Formats the error as in lists of results: `Instance does not exist(leaseId not exist)`.
impl std::fmt::Display for RegistryError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}({})", self.code.message(), self.detail)
    }
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ErrorBody<'a> {
    error_code: String,
    error_message: &'static str,
    #[serde(skip_serializing_if = "str::is_empty")]
    detail: &'a str,
}

/// Ends the handler with a placeholder error. The budget remembers the real one, from which
/// [`over_budget`](crate::over_budget) builds the response.
impl From<OverBudget> for Failure {
    fn from(over: OverBudget) -> Self {
        RegistryError::invalid(over.to_string()).into()
    }
}

impl From<RegistryError> for Failure {
    fn from(error: RegistryError) -> Self {
        Failure::Response(Box::new(error.into_response()))
    }
}
