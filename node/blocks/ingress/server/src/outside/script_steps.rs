//! Runs the script steps of a request in a process of the pool, and sends their calls.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::held::HeldMemory;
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

/// The longest wait for a process and a permit.
const LONGEST_WAIT: Duration = Duration::from_secs(10);

impl ScriptOutside for RequestOutside {
    async fn run_script(&self, step: ScriptStep) -> Result<(), ScriptFailure> {
        let ScriptStep { time_limit, work } = step;
        let user = self.user.clone();
        let admission = async {
            let processor = self.ingress.context.tasks.compute().admit(&user);
            if self.script.lock().is_some() {
                return Some((processor.await.ok()?, self.script.lock().take()?));
            }
            let places = self.ingress.scripts.places(&user).await?;
            Some((
                processor.await.ok()?,
                self.ingress
                    .scripts
                    .lease(Arc::new(self.without_bodies()), places)?,
            ))
        };
        let admitted = tokio::time::timeout(LONGEST_WAIT, admission).await;
        let (processor, lease) = admitted.ok().flatten().ok_or(ScriptFailure::Busy)?;
        let written = Arc::new(HeldMemory::with_headroom());
        self.memory.lock().push(written.clone());
        let client_left = CancellationToken::new();
        let _client = client_left.clone().drop_guard();
        let (done, result) = oneshot::channel();
        let step = AdmittedScript {
            user,
            work,
            time_limit,
            processor,
            client_left,
            written,
        };
        lease
            .0
            .try_send(QueuedScript { step, done })
            .map_err(|_no_process| ScriptFailure::Busy)?;
        // The thread keeps the time limit, which does not include the start of a process.
        let (result, is_kept) = result.await.map_err(|_no_process| ScriptFailure::Busy)?;
        if is_kept {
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
        let slot = self
            .ingress
            .detached
            .begin(&format!("{:?}", call.destination))?;
        Some(Box::pin(async move {
            let answer = Outside::send(&*self, call).await;
            drop(slot);
            answer
        }))
    }
}
