//! Firings that an operator requests: of a reminder or job outside its schedule, or a repetition of
//! a *dropped* firing, one that was abandoned.
//!
//! Such a firing changes nothing that is stored, and gets one attempt: the operator sees its
//! response. A reminder runs in an ordinary turn of its actor. A job has no turn, so it may run at
//! the same time as a scheduled run.

use std::sync::Arc;

use bytes::Bytes;
use callboard_actors_core::missed::FiringStep;
use callboard_app::jobs;
use callboard_dapr::reminder::job;
use callboard_types::ActorKey;

use crate::error::Error;
use crate::owner::host_client::HostClient;
use crate::owner::reminder_firing::{job_error, job_headers, reminder_callback};
use crate::protocol::owner_error::Error as OwnerError;
use crate::protocol::{ActorTurn, BoxedResponse};
use crate::router::ActorRouter;

/// One firing that an operator requests.
#[derive(Debug, Clone)]
pub struct ExtraFiring {
    /// The actor of the reminder, or the key of the job.
    pub actor: ActorKey,
    /// The name of the reminder or job.
    pub name: String,
    /// The stored data of the reminder or job.
    pub data: Option<Bytes>,
    /// The firing of the schedule that this one repeats. `None`: it repeats none.
    pub step: Option<FiringStep>,
}

impl ExtraFiring {
    /// Fires the reminder or job, and returns the app's response with any status.
    pub(crate) async fn run(
        self,
        router: &ActorRouter,
        hosts: &HostClient,
    ) -> Result<BoxedResponse, Error> {
        let Self {
            actor,
            name,
            data,
            step,
        } = self;
        let Some(app_id) = job::parse_app_id(&actor.actor_type) else {
            let call = reminder_callback(&actor, &name, data.as_deref(), step);
            let deadline = None;
            return router
                .turn(&Arc::new(ActorTurn::call(actor, call, deadline)))
                .await;
        };

        let host = hosts
            .catalog()
            .choose_instance(&actor.namespace, app_id)
            .ok_or(OwnerError::NoHost)?;
        let data = jobs::decode_data(data.as_deref());
        let headers = step.map(job_headers).unwrap_or_default();
        Ok(hosts
            .run_job(host, app_id, &name, data, headers)
            .await
            .map_err(job_error)?)
    }
}
