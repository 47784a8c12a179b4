//! The HTTP routes and gRPC methods of the jobs API, and their admission rules.

use callboard_handler::large_requests::ParsedPart;
use callboard_handler::path::{ApiVersion, RouteError, unescape};
use callboard_handler::{DaprMethod, DaprRoute, RequestClass};
use http::Method;

const CLASS: RequestClass = RequestClass::new("jobs", "v1alpha1");

/// A call of the jobs API, below `/v1.0` or `/v1.0-alpha1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobRoute {
    /// The job's name, decoded but not checked.
    pub name: String,
    /// The requested operation.
    pub call: JobCall,
}

/// An operation on one job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobCall {
    /// `POST jobs/{name}`
    Schedule,
    /// `GET jobs/{name}`
    Get,
    /// `DELETE jobs/{name}`
    Delete,
}

impl DaprRoute for JobRoute {
    fn find(method: &Method, version: ApiVersion, path: &str) -> Result<Option<Self>, RouteError> {
        if !matches!(version, ApiVersion::Stable | ApiVersion::Alpha1) {
            return Ok(None);
        }
        let Some(name) = path
            .strip_prefix("jobs/")
            .filter(|name| !name.is_empty() && !name.contains('/'))
        else {
            return Ok(None);
        };

        let call = match *method {
            Method::POST => JobCall::Schedule,
            Method::GET => JobCall::Get,
            Method::DELETE => JobCall::Delete,
            _ => return Ok(None),
        };
        Ok(Some(Self {
            name: unescape("name", name)?.into_owned(),
            call,
        }))
    }

    fn class(&self) -> &'static RequestClass {
        &CLASS
    }

    fn parsed_part(&self) -> Option<ParsedPart> {
        Some(ParsedPart::Whole)
    }

    fn operation(&self) -> String {
        "/v1.0-alpha1/jobs".to_owned()
    }
}

/// A gRPC method of the jobs API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobRpc {
    /// Creates or replaces a job.
    ScheduleJob,
    /// Reads a job.
    GetJob,
    /// Deletes a job.
    DeleteJob,
    /// Deletes the jobs whose names begin with a prefix.
    DeleteJobsByPrefix,
    /// Lists the app's jobs.
    ListJobs,
}

impl DaprMethod for JobRpc {
    fn find(name: &str) -> Option<Self> {
        Some(match name {
            "ScheduleJob" | "ScheduleJobAlpha1" => Self::ScheduleJob,
            "GetJob" | "GetJobAlpha1" => Self::GetJob,
            "DeleteJob" | "DeleteJobAlpha1" => Self::DeleteJob,
            "DeleteJobsByPrefix" | "DeleteJobsByPrefixAlpha1" => Self::DeleteJobsByPrefix,
            "ListJobs" | "ListJobsAlpha1" => Self::ListJobs,
            _ => return None,
        })
    }

    fn class(&self) -> &'static RequestClass {
        &CLASS
    }
}
