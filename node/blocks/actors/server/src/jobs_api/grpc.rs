//! Jobs over gRPC.

use callboard_app::jobs;
use callboard_dapr::reminder::job::JobRequest;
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
use callboard_types::FailurePolicy;

use super::actors::decode_failure_policy;
use crate::context::NodeContext;
use crate::operations::jobs as api;

pub async fn schedule(
    node: &NodeContext,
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
        return Err(api::job_error(
            node,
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
    api::schedule(node, &name, job, data).await?;
    Ok(ScheduleJobResponse {})
}

pub async fn get(node: &NodeContext, request: GetJobRequest) -> Result<GetJobResponse, ApiError> {
    Ok(GetJobResponse {
        job: Some(job_message(api::get(node, &request.name).await?)),
    })
}

pub async fn delete(
    node: &NodeContext,
    request: DeleteJobRequest,
) -> Result<DeleteJobResponse, ApiError> {
    api::delete(node, &request.name).await?;
    Ok(DeleteJobResponse {})
}

pub async fn delete_by_prefix(
    node: &NodeContext,
    request: DeleteJobsByPrefixRequest,
) -> Result<DeleteJobsByPrefixResponse, ApiError> {
    api::delete_by_prefix(node, request.name_prefix.as_deref().unwrap_or_default()).await?;
    Ok(DeleteJobsByPrefixResponse {})
}

pub async fn list(
    node: &NodeContext,
    _request: ListJobsRequest,
) -> Result<ListJobsResponse, ApiError> {
    Ok(ListJobsResponse {
        jobs: api::list(node)
            .await?
            .into_iter()
            .map(job_message)
            .collect(),
    })
}

fn job_message((name, job): api::NamedJob) -> Job {
    let repeats = api::repeats(&job);
    let spec = job.spec;
    let policy = match spec.policy {
        FailurePolicy::Drop => Policy::Drop(JobFailurePolicyDrop {}),
        FailurePolicy::Constant {
            interval_micros,
            max_retries,
        } => {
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
