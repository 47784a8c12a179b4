//! Dapr's jobs API over HTTP: decodes requests for `operations`, and encodes the responses as JSON.

use callboard_app::jobs;
use callboard_dapr::reminder::job::JobBody;
use callboard_dapr::reminder::policy_json;
use callboard_handler::large_requests::begin_in_pool;
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError, json as json_answer, no_content};
use callboard_util::work::{INLINE_BYTES, OverBudget};
use http::Response;
use serde_json::Value;

use super::context::JobApi;
use super::operations;
use super::route::{JobCall, JobRoute};

pub async fn handle(api: &JobApi, route: JobRoute, body: Body) -> Response<Body> {
    try_handle(api, route, body)
        .await
        .unwrap_or_else(ApiError::into_response)
}

async fn try_handle(api: &JobApi, route: JobRoute, body: Body) -> Result<Response<Body>, ApiError> {
    let JobRoute { name, call } = route;
    match call {
        JobCall::Schedule => {
            let body = body.collect(api.node.config.http.max_body).await;
            let body =
                body.map_err(|error| ApiError::from_body_error(error, ApiError::malformed))?;
            let JobBody {
                request,
                name: name_in_body,
                data,
            } = JobBody::from_json(&body).map_err(ApiError::malformed)?;
            if name_in_body.is_some() {
                let message = "Set the job name in the url only".to_owned();
                return Err(operations::job_error(api, ApiCode::JobNameTwice, message));
            }

            let read = |text: &bytes::Bytes| {
                jobs::read_json(text)
                    .ok_or_else(|| ApiError::malformed("the data is nested too deeply"))
            };
            let data = data.as_ref().map(read).transpose()?;
            operations::schedule(api, &name, request, data).await?;
            Ok(no_content())
        }
        JobCall::Get => {
            let job = operations::get(api, &name).await?;
            let (_, stored) = &job;
            let is_large = stored
                .spec
                .data
                .as_ref()
                .is_some_and(|data| data.len() > INLINE_BYTES);

            // Large data is rendered in the compute pool, so that it does not block an I/O thread.
            let response = async { Ok(json_answer(job_json(job)?.to_string())) };
            if is_large {
                begin_in_pool(&api.node, |_| response).await
            } else {
                response.await
            }
        }
        JobCall::Delete => {
            operations::delete(api, &name).await?;
            Ok(no_content())
        }
    }
}

/// Converts a job to protobuf's JSON format, without the members that were not given.
fn job_json((name, job): operations::NamedJob) -> Result<Value, OverBudget> {
    let spec = &job.spec;
    let text = |text: &str| (!text.is_empty()).then(|| Value::from(text));
    let members = [
        ("name", Some(Value::from(name))),
        ("schedule", text(&spec.period)),
        ("repeats", operations::repeats(&job).map(Value::from)),
        ("dueTime", text(&spec.due_time)),
        ("ttl", text(&spec.ttl)),
        (
            "data",
            jobs::render_data(&jobs::decode_data(spec.data.as_deref()))?,
        ),
        ("failurePolicy", Some(policy_json(spec.policy))),
    ];

    Ok(members
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)))
        .collect())
}
