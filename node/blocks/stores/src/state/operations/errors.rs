//! The errors of the state API. They have Dapr's texts, and the details that clients look for.
//!
//! Exceeded limits, a missing owner and unknown outcomes give the same errors for all operations,
//! as they do in the actor API.

use std::fmt::Display;
use std::sync::Arc;

use callboard_actors::Error;
use callboard_actors::api::errors::common_error;
use callboard_actors::api::transaction::Error as InvalidChange;
use callboard_actors::owner::Error as OwnerError;
use callboard_config::FORWARDING_HINT;
use callboard_http::error::{ApiCode, ApiError};
use callboard_http::grpc;
use callboard_http::grpc::detail::ErrorDetail;
use callboard_http::hints;
use callboard_machine::limits;
use callboard_machine::partition::CommandRejection;
use callboard_resources::StateComponent;
use http::StatusCode;

use crate::state::context::StateApi;
use crate::store_call::check_chosen;

/// Separates the parts of a key as Dapr shows it. Keys must not contain it.
const SEPARATOR: &str = "||";

/// An operation on a state store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreOperation<'a> {
    Get(&'a str),
    GetBulk,
    Save,
    Delete(&'a str),
    DeleteBulk,
    Transact,
}

impl StoreOperation<'_> {
    /// The operation's name in the metrics.
    pub const fn label(self) -> &'static str {
        match self {
            StoreOperation::Get(_) => "get",
            StoreOperation::GetBulk => "bulk_get",
            StoreOperation::Save => "set",
            StoreOperation::Delete(_) => "delete",
            StoreOperation::DeleteBulk => "bulk_delete",
            StoreOperation::Transact => "transaction",
        }
    }

    /// Builds the error of this operation, with Dapr's code and text.
    pub fn error(self, store: &StateComponent, reason: impl Display) -> ApiError {
        let store = &store.name;
        let (code, message) = match self {
            StoreOperation::Get(key) => (
                ApiCode::StateGet,
                format!("fail to get {key} from state store {store}: {reason}"),
            ),
            StoreOperation::GetBulk => (
                ApiCode::StateBulkGet,
                format!("fail to get keys from state store {store}: {reason}"),
            ),
            StoreOperation::Save => (
                ApiCode::StateSave,
                format!("failed saving state in state store {store}: {reason}"),
            ),
            StoreOperation::Delete(key) => (
                ApiCode::StateDelete,
                format!("failed deleting state with key {key}: {reason}"),
            ),
            StoreOperation::DeleteBulk => (
                ApiCode::StateBulkDelete,
                format!("failed deleting state in state store {store}: {reason}"),
            ),
            StoreOperation::Transact => (
                ApiCode::StateTransaction,
                format!("error while executing state transaction: {reason}"),
            ),
        };
        ApiError::new(code, message)
    }

    /// Builds the error for a malformed request.
    pub fn invalid_request(self, store: &StateComponent, reason: InvalidChange) -> ApiError {
        self.error(store, reason)
            .with_status(StatusCode::BAD_REQUEST)
            .with_grpc(grpc::Code::InvalidArgument)
    }

    /// Converts an error of the actor layer into the API error of this operation.
    pub fn to_api_error(self, store: &StateComponent, error: &Error) -> ApiError {
        if let Error::Owner(OwnerError::Rejected(rejection @ CommandRejection::Unexpected { .. })) =
            error
        {
            let mismatch = self.error(
                store,
                format_args!("possible etag mismatch. error from state store: {rejection}"),
            );
            // In Dapr, a transaction has the same status for all failures.
            return match self {
                StoreOperation::Transact => mismatch,
                StoreOperation::Get(_)
                | StoreOperation::GetBulk
                | StoreOperation::Save
                | StoreOperation::Delete(_)
                | StoreOperation::DeleteBulk => mismatch
                    .with_status(StatusCode::CONFLICT)
                    .with_grpc(grpc::Code::Aborted),
            };
        }

        common_error(error).unwrap_or_else(|| self.error(store, error))
    }
}

/// Finds a store by its name.
pub fn find_store(api: &StateApi, name: &str) -> Result<Arc<StateComponent>, ApiError> {
    check_chosen(&api.node, name, ApiCode::StateStoreNotConfigured)?;
    let resources = api.node.resources.current();
    resources.store(name).cloned().ok_or_else(|| {
        let (code, reason, status) = if resources.stores.is_empty() {
            (
                ApiCode::StateStoreNotConfigured,
                "DAPR_STATE_NOT_CONFIGURED",
                "configured",
            )
        } else {
            (ApiCode::StateStoreNotFound, "DAPR_STATE_NOT_FOUND", "found")
        };
        let message = format!("state store {name} is not {status}");
        let names = resources.stores.iter().map(|store| store.name.as_str());
        ApiError::new(code, message)
            .with_details(vec![ErrorDetail::Reason(reason, Vec::new())])
            .log_hint(hints::choices("state stores", names))
    })
}

pub fn check_key(store: &StateComponent, key: &str) -> Result<(), ApiError> {
    if key.is_empty() {
        return Err(ApiError::new(
            ApiCode::MalformedRequest,
            "\"key\" is a required field",
        ));
    }
    if !key.contains(SEPARATOR) {
        return Ok(());
    }

    let message = format!("input key/keyPrefix '{key}' can't contain '{SEPARATOR}'");
    let field = ErrorDetail::Field(key.to_owned(), message.clone());
    let details = vec![
        ErrorDetail::Reason("DAPR_STATE_ILLEGAL_KEY", Vec::new()),
        resource_detail(store),
        field,
    ];
    Err(ApiError::new(ApiCode::MalformedRequest, message).with_details(details))
}

pub fn too_many_operations(store: &StateComponent, operations: usize) -> ApiError {
    let limit = limits::MAX_OPS;
    let message = format!(
        "the transaction contains {operations} operations, which is more than what the state \
         store supports: {limit}"
    );
    let metadata = vec![
        ("currentOpsTransaction", operations.to_string()),
        ("maxOpsPerTransaction", limit.to_string()),
    ];
    let details = vec![
        ErrorDetail::Reason("DAPR_STATE_TOO_MANY_TRANSACTIONS", metadata),
        resource_detail(store),
    ];
    ApiError::new(ApiCode::StateStoreTooManyTransactions, message).with_details(details)
}

pub fn query_unsupported(store: &StateComponent) -> ApiError {
    let details = vec![
        ErrorDetail::Reason("DAPR_STATE_QUERYING_NOT_SUPPORTED", Vec::new()),
        resource_detail(store),
    ];
    ApiError::new(
        ApiCode::StateStoreNotSupported,
        format!("state store does not support querying; {FORWARDING_HINT}"),
    )
    .with_details(details)
}

/// Builds the error for a store whose outbox is not fully configured.
///
/// The app relies on the message of each transaction, so a transaction without one must not
/// succeed.
pub fn incomplete_outbox(store: &StateComponent) -> ApiError {
    let name = &store.name;
    let message = format!(
        "state store {name} refuses transactions: its outbox needs outboxPublishPubsub and \
         outboxPublishTopic"
    );
    let details = vec![
        ErrorDetail::Reason("DAPR_STATE_TRANSACTIONS_NOT_SUPPORTED", Vec::new()),
        resource_detail(store),
    ];
    ApiError::new(ApiCode::StateStoreNotSupported, message).with_details(details)
}

fn resource_detail(store: &StateComponent) -> ErrorDetail {
    ErrorDetail::Resource("state", store.name.clone())
}
