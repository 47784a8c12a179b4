//! Dapr's jobs API over gRPC: decodes messages for `operations`, and encodes the responses.

use bytes::Bytes;
use callboard_app::jobs;
use callboard_dapr::reminder::job::JobRequest;
use callboard_handler::unary;
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError};
use callboard_proto::dapr::common::job_failure_policy::Policy;
use callboard_proto::dapr::common::{
    JobFailurePolicy, JobFailurePolicyConstant, JobFailurePolicyDrop,
};
use callboard_proto::dapr::runtime::{
    DeleteJobRequest, DeleteJobResponse, DeleteJobsByPrefixRequest, DeleteJobsByPrefixResponse,
    GetJobRequest, GetJobResponse, Job, ListJobsRequest, ListJobsResponse, ScheduleJobRequest,
    ScheduleJobResponse,
};
use http::Response;

use super::context::JobApi;
use super::operations;
use super::route::JobRpc;
use crate::api::decode_failure_policy;

/// Calls the handler of a method.
pub async fn handle(api: &JobApi, rpc: JobRpc, message: Bytes) -> Response<Body> {
    let max_body = api.node.config.http.max_body;
    match rpc {
        JobRpc::ScheduleJob => {
            unary::handle(max_body, message, |request| schedule(api, request)).await
        }
        JobRpc::GetJob => unary::handle(max_body, message, |request| get(api, request)).await,
        JobRpc::DeleteJob => unary::handle(max_body, message, |request| delete(api, request)).await,
        JobRpc::DeleteJobsByPrefix => {
            unary::handle(max_body, message, |request| delete_by_prefix(api, request)).await
        }
        JobRpc::ListJobs => unary::handle(max_body, message, |request| list(api, request)).await,
    }
}

async fn schedule(
    api: &JobApi,
    request: ScheduleJobRequest,
) -> Result<ScheduleJobResponse, ApiError> {
    let Some(Job {
        name,
        schedule,
        repeats,
        due_time,
        ttl,
        data,
        failure_policy,
    }) = request.job
    else {
        return Err(operations::job_error(
            api,
            ApiCode::JobEmpty,
            "Job is empty".to_owned(),
        ));
    };

    let job = JobRequest {
        schedule,
        repeats,
        due_time,
        ttl,
        overwrite: request.overwrite,
        policy: decode_failure_policy(failure_policy)?,
    };
    operations::schedule(api, &name, job, data).await?;
    Ok(ScheduleJobResponse {})
}

async fn get(api: &JobApi, request: GetJobRequest) -> Result<GetJobResponse, ApiError> {
    Ok(GetJobResponse {
        job: Some(job_message(operations::get(api, &request.name).await?)),
    })
}

async fn delete(api: &JobApi, request: DeleteJobRequest) -> Result<DeleteJobResponse, ApiError> {
    operations::delete(api, &request.name).await?;
    Ok(DeleteJobResponse {})
}

async fn delete_by_prefix(
    api: &JobApi,
    request: DeleteJobsByPrefixRequest,
) -> Result<DeleteJobsByPrefixResponse, ApiError> {
    operations::delete_by_prefix(api, request.name_prefix.as_deref().unwrap_or_default()).await?;
    Ok(DeleteJobsByPrefixResponse {})
}

async fn list(api: &JobApi, _request: ListJobsRequest) -> Result<ListJobsResponse, ApiError> {
    Ok(ListJobsResponse {
        jobs: operations::list(api)
            .await?
            .into_iter()
            .map(job_message)
            .collect(),
    })
}

fn job_message((name, job): operations::NamedJob) -> Job {
    let repeats = operations::repeats(&job);
    let spec = job.spec;
    let policy = match spec.policy.retries() {
        None => Policy::Drop(JobFailurePolicyDrop {}),
        Some((interval_micros, max_retries)) => {
            let interval = std::time::Duration::from_micros(interval_micros);
            Policy::Constant(JobFailurePolicyConstant {
                interval: interval.try_into().ok(),
                max_retries,
            })
        }
    };

    let non_empty = |text: String| (!text.is_empty()).then_some(text);
    Job {
        name,
        repeats: repeats.and_then(|repeats| u32::try_from(repeats).ok()),
        schedule: non_empty(spec.period),
        due_time: non_empty(spec.due_time),
        ttl: non_empty(spec.ttl),
        data: spec
            .data
            .as_deref()
            .map(|data| jobs::decode_data(Some(data))),
        failure_policy: Some(JobFailurePolicy {
            policy: Some(policy),
        }),
    }
}
