//! The actors API over gRPC: decodes messages for the [`operations`], and encodes the responses.
//!
//! Bytes are stored as in Dapr: state unchanged, and the data of reminders and timers as a JSON
//! string in base64, as their callbacks contain it.

use std::collections::HashMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use callboard_actors_core::timer::TimerRequest;
use callboard_app::method;
use callboard_base::clock;
use callboard_dapr::reminder::ReminderRequest;
use callboard_handler::{UnaryCall, idempotency, unary, wrong_call_type};
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError};
use callboard_http::grpc::headers::timeout;
use callboard_http::grpc::{Code as GrpcCode, pack_json};
use callboard_http::rare_headers::RareHeaders;
use callboard_http::trace_context::{BAGGAGE, RESERVED_HEADERS, TRACEPARENT, TRACESTATE};
use callboard_machine::partition::{ActorOp, StoredReminder};
use callboard_proto::dapr::common::JobFailurePolicy;
use callboard_proto::dapr::common::job_failure_policy::Policy;
use callboard_proto::dapr::runtime::{
    ActorReminder, ActorTimer, ExecuteActorStateTransactionRequest, GetActorReminderRequest,
    GetActorReminderResponse, GetActorStateRequest, GetActorStateResponse, GetActorTimerRequest,
    InvokeActorRequest, InvokeActorResponse, ListActorRemindersRequest, ListActorRemindersResponse,
    ListActorTimersRequest, ListActorTimersResponse, NamedActorReminder, NamedActorTimer,
    RegisterActorReminderRequest, RegisterActorTimerRequest, TransactionalActorStateOperation,
    UnregisterActorReminderRequest, UnregisterActorRemindersByTypeRequest,
    UnregisterActorRemindersByTypeResponse, UnregisterActorTimerRequest,
};
use callboard_types::{ActorKey, FailurePolicy, Timestamp};
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{HeaderMap, Response, Version};

use super::context::ActorApi;
use super::operations;
use super::operations::transaction::{Error as TransactionError, TTL, expiry_from_ttl};
use super::route::ActorRpc;
use crate::WriteSource;
use crate::timer_reads::RegisteredTimer;

/// Calls the handler of a unary method.
pub async fn handle(api: &ActorApi, rpc: ActorRpc, call: UnaryCall<'_>) -> Response<Body> {
    let UnaryCall { head, message, .. } = call;
    let max_body = api.node.config.http.max_body;
    let source = || operations::write_source(&head.headers, &head.extensions);

    match rpc {
        ActorRpc::InvokeActor => {
            unary::handle(max_body, message, |request| {
                invoke(api, &head.headers, request)
            })
            .await
        }
        ActorRpc::GetActorState => {
            unary::handle(max_body, message, |request| get_state(api, request)).await
        }
        ActorRpc::ExecuteActorStateTransaction => {
            unary::handle(max_body, message, |request| {
                save_state(api, source(), request)
            })
            .await
        }
        ActorRpc::RegisterActorReminder => {
            unary::handle(max_body, message, |request| {
                put_reminder(api, source(), request)
            })
            .await
        }
        ActorRpc::UnregisterActorReminder => {
            unary::handle(max_body, message, |request| {
                delete_reminder(api, source(), request)
            })
            .await
        }
        ActorRpc::UnregisterActorRemindersByType => {
            unary::handle(max_body, message, |request| {
                delete_reminders(api, source(), request)
            })
            .await
        }
        ActorRpc::GetActorReminder => {
            unary::handle(max_body, message, |request| get_reminder(api, request)).await
        }
        ActorRpc::ListActorReminders => {
            unary::handle(max_body, message, |request| list_reminders(api, request)).await
        }
        ActorRpc::RegisterActorTimer => {
            unary::handle(max_body, message, |request| {
                put_timer(api, source(), request)
            })
            .await
        }
        ActorRpc::UnregisterActorTimer => {
            unary::handle(max_body, message, |request| {
                delete_timer(api, source(), request)
            })
            .await
        }
        ActorRpc::GetActorTimer => {
            unary::handle(max_body, message, |request| get_timer(api, request)).await
        }
        ActorRpc::ListActorTimers => {
            unary::handle(max_body, message, |request| list_timers(api, request)).await
        }
        ActorRpc::SubscribeActorEvents => wrong_call_type().await,
    }
}

fn actor_key(api: &ActorApi, actor_type: &str, actor_id: &str) -> Result<ActorKey, ApiError> {
    operations::actor(api, actor_type.into(), actor_id.into())
}

async fn invoke(
    api: &ActorApi,
    metadata: &HeaderMap,
    request: InvokeActorRequest,
) -> Result<InvokeActorResponse, ApiError> {
    let actor = actor_key(api, &request.actor_type, &request.actor_id)?;
    let method = method::normalize(&request.method).map_err(|reason| {
        ApiError::new(
            ApiCode::BadRequest,
            format!("invalid actor method: {reason}"),
        )
    })?;

    let mut headers = actor_headers(metadata, request.metadata)?;
    // Most clients send JSON without a content type, but HTTP apps need one.
    if !request.data.is_empty() {
        headers
            .entry(CONTENT_TYPE)
            .or_insert(HeaderValue::from_static("application/json"));
    }

    let call = operations::ActorCall {
        caller: &api.node.config.app_id,
        method: &method,
        query: None,
        headers,
        body: request.data,
        timeout: timeout(metadata),
    };
    let _slot = api.calls.acquire_for_actor_call(
        Version::HTTP_2,
        &call.headers,
        &actor.actor_type,
        &method,
    )?;
    let response = operations::invoke(api, &actor, call).await?;
    Ok(InvokeActorResponse {
        data: response.into_body(),
    })
}

/// The headers that the node adds to most calls: trace, content type and caller.
const USUAL_HEADERS: usize = 5;

/// Builds the headers of an actor call from the metadata of the gRPC call and of its message.
fn actor_headers(
    metadata: &HeaderMap,
    message_metadata: HashMap<String, String>,
) -> Result<HeaderMap, ApiError> {
    // A map panics if it cannot grow, so a large one gets all the capacity that it may need.
    let additional = if message_metadata.len() > RESERVED_HEADERS {
        RESERVED_HEADERS
    } else {
        USUAL_HEADERS
    };
    let mut headers = HeaderMap::try_with_capacity(message_metadata.len() + additional)
        .map_err(|_| ApiError::new(ApiCode::BadRequest, "the request has too much metadata"))?;

    // The metadata of the gRPC call is not passed on to the actor, except for the trace and the
    // idempotency key.
    let trace_headers = [TRACEPARENT, TRACESTATE, BAGGAGE];
    for name in &trace_headers {
        if let Some(value) = metadata.get_rare(name) {
            headers.insert(name, value.clone());
        }
    }

    let key_headers = idempotency::KEY_HEADERS;
    for name in key_headers.iter().filter(|name| metadata.has_rare(name)) {
        for value in metadata.get_all(name) {
            headers
                .try_append(name, value.clone())
                .map_err(|_| idempotency::invalid_key())?;
        }
    }

    for (name, value) in message_metadata {
        // Metadata that is not a valid header is dropped. An invalid idempotency key fails the call
        // instead: without the key, the call could run twice.
        let is_idempotency_key = key_headers
            .iter()
            .any(|header| name.eq_ignore_ascii_case(header.as_str()));
        if is_idempotency_key && HeaderValue::from_bytes(value.as_bytes()).is_err() {
            return Err(idempotency::invalid_key());
        }
        if let (Ok(name), Ok(value)) = (
            HeaderName::try_from(name),
            HeaderValue::try_from(value.into_bytes()),
        ) && !(trace_headers.contains(&name) && metadata.contains_key(&name))
        {
            headers.append(name, value);
        }
    }

    Ok(headers)
}

async fn get_state(
    api: &ActorApi,
    request: GetActorStateRequest,
) -> Result<GetActorStateResponse, ApiError> {
    let actor = actor_key(api, &request.actor_type, &request.actor_id)?;
    let Some(value) = operations::state::get(api, &actor, &request.key).await? else {
        return Ok(GetActorStateResponse::default());
    };

    let expires =
        operations::state::expiry(&value).map(|expires| ("ttlExpireTime".to_owned(), expires));
    Ok(GetActorStateResponse {
        data: value.value,
        metadata: expires.into_iter().collect(),
    })
}

async fn save_state(
    api: &ActorApi,
    source: WriteSource,
    request: ExecuteActorStateTransactionRequest,
) -> Result<(), ApiError> {
    let actor = actor_key(api, &request.actor_type, &request.actor_id)?;
    let now = clock::wall();
    let ops: Result<Vec<_>, TransactionError> = request
        .operations
        .into_iter()
        .map(|row| to_actor_op(row, now))
        .collect();
    if let Err(TransactionError::Unsupported(operation)) = &ops {
        let reason = format!("operation type {operation} not supported");
        return Err(ApiError::new(ApiCode::ActorStateTransactionSave, reason)
            .with_grpc(GrpcCode::Unimplemented));
    }

    operations::state::save(api, &actor, source, ops, now).await
}

fn to_actor_op(
    row: TransactionalActorStateOperation,
    now: Timestamp,
) -> Result<ActorOp, TransactionError> {
    let key = || {
        if row.key.is_empty() {
            Err(TransactionError::NoKey)
        } else {
            Ok(row.key.clone())
        }
    };

    match row.operation_type.as_str() {
        "upsert" => {
            let value = row
                .value
                .as_ref()
                .map(|value| Bytes::copy_from_slice(&value.value))
                .unwrap_or_default();
            let expires_at = match row.metadata.get(TTL) {
                Some(ttl) => expiry_from_ttl(ttl, now)?,
                None => None,
            };
            Ok(ActorOp::Upsert {
                key: key()?,
                value,
                expires_at,
            })
        }
        "delete" => Ok(ActorOp::Delete { key: key()? }),
        _unknown => Err(TransactionError::Unsupported(row.operation_type)),
    }
}

async fn put_reminder(
    api: &ActorApi,
    source: WriteSource,
    request: RegisterActorReminderRequest,
) -> Result<(), ApiError> {
    let actor = actor_key(api, &request.actor_type, &request.actor_id)?;
    let reminder = ReminderRequest {
        data: to_base64_json(&request.data),
        due_time: request.due_time,
        period: request.period,
        ttl: request.ttl,
        overwrite: request.overwrite.unwrap_or(true),
        policy: decode_failure_policy(request.failure_policy)?,
    };
    operations::reminders::put(api, &actor, source, &request.name, reminder).await
}

/// Encodes bytes as a JSON string in base64. Returns `None` if they are empty.
fn to_base64_json(data: &Bytes) -> Option<Bytes> {
    (!data.is_empty()).then(|| format!("\"{}\"", STANDARD.encode(data)).into())
}

pub fn decode_failure_policy(message: Option<JobFailurePolicy>) -> Result<FailurePolicy, ApiError> {
    match message.and_then(|policy| policy.policy) {
        None => Ok(FailurePolicy::default()),
        Some(Policy::Drop(_)) => Ok(FailurePolicy::Drop),
        Some(Policy::Constant(constant)) => {
            let interval = constant.interval.unwrap_or_default();
            let interval = std::time::Duration::try_from(interval).map_err(|_| {
                ApiError::bad_request("the interval of a failure policy cannot be negative")
            })?;
            let interval_micros = u64::try_from(interval.as_micros()).unwrap_or(u64::MAX);
            Ok(FailurePolicy::Constant {
                interval_micros,
                max_retries: constant.max_retries,
            })
        }
    }
}

async fn delete_reminder(
    api: &ActorApi,
    source: WriteSource,
    request: UnregisterActorReminderRequest,
) -> Result<(), ApiError> {
    let actor = actor_key(api, &request.actor_type, &request.actor_id)?;
    operations::reminders::delete(api, &actor, source, &request.name).await
}

/// Deletes the reminders of one actor, or of all actors of a type if the request names no actor.
async fn delete_reminders(
    api: &ActorApi,
    source: WriteSource,
    request: UnregisterActorRemindersByTypeRequest,
) -> Result<UnregisterActorRemindersByTypeResponse, ApiError> {
    match request.actor_id {
        Some(id) => {
            operations::reminders::delete_for_actor(
                api,
                &actor_key(api, &request.actor_type, &id)?,
                source,
            )
            .await?
        }
        None => operations::reminders::delete_for_type(api, &request.actor_type, source).await?,
    }
    Ok(UnregisterActorRemindersByTypeResponse {})
}

async fn get_reminder(
    api: &ActorApi,
    request: GetActorReminderRequest,
) -> Result<GetActorReminderResponse, ApiError> {
    let actor = actor_key(api, &request.actor_type, &request.actor_id)?;
    let reminder = operations::reminders::get(api, &actor, &request.name).await?;

    let ActorReminder {
        actor_type,
        actor_id,
        due_time,
        period,
        data,
        ttl,
    } = reminder_message(&actor, &reminder);
    Ok(GetActorReminderResponse {
        actor_type,
        actor_id,
        due_time,
        period,
        data,
        ttl,
    })
}

async fn list_reminders(
    api: &ActorApi,
    request: ListActorRemindersRequest,
) -> Result<ListActorRemindersResponse, ApiError> {
    let named_reminder =
        |name: String, actor: &ActorKey, reminder: &StoredReminder| NamedActorReminder {
            name,
            reminder: Some(reminder_message(actor, reminder)),
        };

    let reminders = match request.actor_id {
        Some(id) => {
            let actor = actor_key(api, &request.actor_type, &id)?;
            let reminders = operations::reminders::list_for_actor(api, &actor).await?;
            reminders
                .into_iter()
                .map(|(name, reminder)| named_reminder(name, &actor, &reminder))
                .collect()
        }
        None => {
            let reminders = operations::reminders::list_for_type(api, &request.actor_type).await?;
            reminders
                .into_iter()
                .map(|(actor, name, reminder)| named_reminder(name, &actor, &reminder))
                .collect()
        }
    };
    Ok(ListActorRemindersResponse { reminders })
}

fn reminder_message(actor: &ActorKey, reminder: &StoredReminder) -> ActorReminder {
    let view = operations::reminders::view(actor, reminder);
    ActorReminder {
        actor_type: view.actor_type.to_owned(),
        actor_id: view.actor_id.to_owned(),
        due_time: unless_empty(view.due_time),
        period: view.period(),
        data: view.data.map(pack_json),
        ttl: unless_empty(view.ttl),
    }
}

fn unless_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// The response is an [`ActorTimer`], which has the fields of Dapr's `GetActorTimerResponse`.
async fn get_timer(api: &ActorApi, request: GetActorTimerRequest) -> Result<ActorTimer, ApiError> {
    let actor = actor_key(api, &request.actor_type, &request.actor_id)?;
    let timer = operations::timers::get(api, &actor, &request.name).await?;
    Ok(timer_message(&actor, &timer))
}

async fn list_timers(
    api: &ActorApi,
    request: ListActorTimersRequest,
) -> Result<ListActorTimersResponse, ApiError> {
    let actor = actor_key(api, &request.actor_type, &request.actor_id)?;
    let found = operations::timers::list(api, &actor).await?;
    let timers = found.into_iter().map(|(name, timer)| NamedActorTimer {
        name,
        timer: Some(timer_message(&actor, &timer)),
    });
    Ok(ListActorTimersResponse {
        timers: timers.collect(),
    })
}

fn timer_message(actor: &ActorKey, timer: &RegisteredTimer) -> ActorTimer {
    let view = operations::timers::view(actor, timer);
    ActorTimer {
        actor_type: view.actor_type.to_owned(),
        actor_id: view.actor_id.to_owned(),
        due_time: unless_empty(view.due_time),
        period: view.period(),
        ttl: unless_empty(view.ttl),
        callback: unless_empty(view.callback),
        data: view.data.map(pack_json),
    }
}

async fn put_timer(
    api: &ActorApi,
    source: WriteSource,
    request: RegisterActorTimerRequest,
) -> Result<(), ApiError> {
    let actor = actor_key(api, &request.actor_type, &request.actor_id)?;
    let timer = TimerRequest {
        data: to_base64_json(&request.data),
        callback: request.callback,
        due_time: request.due_time,
        period: request.period,
        ttl: request.ttl,
    };
    operations::timers::put(api, &actor, source, &request.name, timer).await
}

/// Deletes a timer. Succeeds even if there is no such timer.
async fn delete_timer(
    api: &ActorApi,
    source: WriteSource,
    request: UnregisterActorTimerRequest,
) -> Result<(), ApiError> {
    let actor = actor_key(api, &request.actor_type, &request.actor_id)?;
    operations::timers::delete(api, &actor, source, &request.name)
}
