//! Runs the `Javascript` steps of a request in a child process from the pool in `scripts`, and
//! sends the calls of their `httpClient`. `RequestOutside` does the I/O of one request.
//!
//! A step needs a process and a CPU permit. The request keeps its process (the `ScriptLease`)
//! between steps only while the JavaScript engine holds objects for later steps.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::held::{BodyOrigin, HeldMemory};
use callboard_base::tasks::Tasks;
use callboard_ingress_core::message::HttpMessage;
use callboard_ingress_core::outside::scripts::{ScriptOutside, ScriptStep};
use callboard_ingress_core::outside::{CallError, OutboundCall, Outside};
use callboard_ingress_script::ScriptFailure;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::RequestOutside;
use crate::scripts::QueuedScript;
use crate::scripts::step::{AdmittedScript, ScriptedRequest};

/// The maximum time that a step waits for a process and a permit.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);

impl ScriptOutside for RequestOutside {
    async fn run_script(&self, step: ScriptStep) -> Result<(), ScriptFailure> {
        let ScriptStep { time_limit, work } = step;
        let compute_share = self.compute_share.clone();

        let admission = async {
            let cpu = self.ingress.context.tasks.compute().admit(&compute_share);
            // An earlier step has kept its process.
            if self.script.lock().is_some() {
                return Some((cpu.await.ok()?, self.script.lock().take()?));
            }

            let permits = self.ingress.scripts.acquire_permits(&compute_share).await?;
            let cpu = cpu.await.ok()?;
            // The script's own HTTP calls need the request's context, but not its bodies.
            let lease = self
                .ingress
                .scripts
                .lease(Arc::new(self.without_bodies()), permits)?;
            Some((cpu, lease))
        };
        let admitted = tokio::time::timeout(ADMISSION_TIMEOUT, admission).await;
        let (cpu, lease) = admitted.ok().flatten().ok_or(ScriptFailure::Busy)?;

        // Accounts for the memory that the script writes into the flow. The headroom leaves part of
        // the budget to the calls of apps.
        let written = HeldMemory::for_unread_body(BodyOrigin::External);
        self.memory.lock().push(written.clone());
        let client_left = CancellationToken::new();
        let _cancel_on_drop = client_left.clone().drop_guard();

        let (done, result) = oneshot::channel();
        let step = AdmittedScript {
            user: compute_share,
            work,
            time_limit,
            cpu,
            client_left,
            written,
        };
        lease
            .0
            .try_send(QueuedScript { step, done })
            .map_err(|_no_process| ScriptFailure::Busy)?;

        // The thread that supervises the script process enforces the time limit, which does not
        // include the start of the process.
        let (result, keeps_realm) = result.await.map_err(|_no_process| ScriptFailure::Busy)?;
        if keeps_realm {
            *self.script.lock() = Some(lease);
        }
        result
    }
}

impl ScriptedRequest for RequestOutside {
    fn tasks(&self) -> &Tasks {
        &self.ingress.context.tasks
    }

    fn begin_call(
        self: Arc<Self>,
        call: OutboundCall,
    ) -> Option<BoxFuture<'static, Result<HttpMessage, CallError>>> {
        // Take a slot among the ingress's background calls, which are limited in number.
        let slot = self
            .ingress
            .detached
            .begin(&format!("{:?}", call.destination))?;

        Some(Box::pin(async move {
            let response = Outside::send(&*self, call).await;
            drop(slot);
            response
        }))
    }
}
