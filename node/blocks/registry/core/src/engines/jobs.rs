//! Jobs, which record the operations on an engine (a tenant space of the registry).
//!
//! In Huawei's cloud these take a while, and clients poll them. Here a job finishes before the
//! response to its request is sent.

use serde::Deserialize;
use serde_json::{Value, json};

use super::error::{EngineError, EngineErrorCode};
use super::rows::{self, EngineRow};
use crate::call::Call;
use crate::draft::Draft;
use crate::error::RegistryError;
use crate::response::{Handled, HandlerResponse};
use crate::v4::input::{self, MAX_BODY};

/// Stores the next job of the engine, and the engine with it. The response names the job.
pub fn finish(
    kind: &str,
    mut engine: EngineRow,
    call: &Call<'_>,
    draft: &mut Draft<'_>,
) -> HandlerResponse {
    engine.last_job += 1;
    let id = engine.id();
    let time_millis = call.request.now * 1000;
    let job = json!({
        "id": engine.last_job,
        "engineId": id,
        "type": kind,
        "description": format!("{kind} engine {}", engine.name),
        "status": "Finished",
        "scheduling": 0,
        "createUser": caller_name(call),
        "startTime": time_millis,
        "endTime": time_millis,
        "context": null,
        "tasks": [],
    });

    draft.put(&rows::job_key(&id, engine.last_job), &job);
    draft.put(&rows::engine_key(&id), &engine);
    last_job_response(&engine)
}

/// Returns the name of the calling account.
pub fn caller_name(call: &Call<'_>) -> Option<String> {
    call.access
        .caller
        .as_ref()
        .map(|caller| caller.name.clone())
}

fn last_job_response(engine: &EngineRow) -> HandlerResponse {
    HandlerResponse::json(
        &json!({"id": engine.id(), "name": engine.name, "jobId": engine.last_job}),
    )
}

/// `GET engines/{id}/jobs`
pub fn list(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let engine = rows::required_or_deleted(call, draft)?;
    let jobs: Vec<Value> = draft.scan(&rows::jobs_prefix(&engine.id()))?;
    Ok(HandlerResponse::json(
        &json!({"total": jobs.len(), "data": jobs}),
    ))
}

/// `GET engines/{id}/jobs/{number}`
pub fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let engine = rows::required_or_deleted(call, draft)?;
    let job = match call.parameter(3).parse() {
        Ok(number) => draft.get(&rows::job_key(&engine.id(), number))?,
        Err(_) => None,
    };

    let unknown = || {
        EngineError::new(
            EngineErrorCode::UnknownJob,
            format!("engine {} has no such job", engine.name),
        )
    };
    Ok(HandlerResponse::json(&job.ok_or_else(unknown)?))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ActionBody {
    action: String,
}

/// `PUT engines/{id}/actions`: `Retry` repeats a failed job. No job fails here, so the response
/// names the last one.
pub fn retry(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let engine = rows::required(call, draft)?;
    let ActionBody { action } = input::parse_body(call, MAX_BODY)?;
    if action != "Retry" {
        return Err(RegistryError::invalid("the only action is Retry").into());
    }
    if engine.last_job == 0 {
        return Err(EngineError::new(
            EngineErrorCode::UnknownJob,
            format!("engine {} had no job", engine.name),
        )
        .into());
    }

    Ok(last_job_response(&engine))
}
