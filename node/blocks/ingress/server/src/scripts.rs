//! Runs scripts in child processes, because killing a process is the only way to stop any script.
//!
//! Each process belongs to a thread of the node, which serves its requests and enforces its limits
//! (`step`). A request borrows both, with a realm (a fresh JavaScript engine) that the process has
//! created in advance. It keeps them only while its scripts store objects for later steps. Then the
//! process creates the next realm and waits. A node without scripts has no such process.
//!
//! A running script holds a permit of the compute pool, from the share of its proxy. A script that
//! waits for a call holds its process, but no permit. The memory of a borrowed process counts
//! against the node's memory limit for bodies.

pub mod process;
pub mod step;

use std::io;
use std::rc::Rc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::thread::ThreadId;
use std::time::Duration;

use callboard_base::compute::lower_priority;
use callboard_base::descriptors;
use callboard_base::held;
use callboard_base::shares::PermitShares;
use callboard_ingress_script::ScriptFailure;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use self::process::{FRESH_BYTES, ScriptProcess};
use self::step::{AdmittedScript, RequestRealm, ScriptedRequest};

/// The number of processes that is allowed even on the smallest node.
const MIN_PROCESS_LIMIT: usize = 16;
/// The maximum number of idle processes. Additional ones exit when their request ends.
const MAX_IDLE: usize = 16;
/// The maximum memory of an idle process. One that needs more with a fresh realm exits.
const MAX_IDLE_BYTES: u64 = 12 << 20;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

type IdleScriptThreads = Mutex<Vec<(ThreadId, SyncSender<ScriptSession>)>>;

/// The script processes of a node.
pub struct ScriptPool {
    idle: Arc<IdleScriptThreads>,
    processes: Arc<Semaphore>,
    /// Prevents one proxy from holding all processes.
    shares: PermitShares,
}

/// The process of a request. It becomes free when this is dropped.
pub struct ScriptLease(pub SyncSender<QueuedScript>);

/// The state that a script thread receives to serve one request.
struct ScriptSession {
    steps: Receiver<QueuedScript>,
    outside: Arc<dyn ScriptedRequest>,
    runtime: Handle,
    _permits: [OwnedSemaphorePermit; 2],
}

/// A script step that has been sent to the thread of its process.
pub struct QueuedScript {
    pub step: AdmittedScript,
    /// Gets the result of [`RequestRealm::run`]. The flag says whether the request keeps the
    /// process for a later step.
    pub done: oneshot::Sender<(Result<(), ScriptFailure>, bool)>,
}

impl Default for ScriptPool {
    fn default() -> Self {
        // Scripts share a memory budget with HTTP bodies. Limit the processes so that small scripts
        // that wait for a slow server use at most half of it.
        let by_memory = usize::try_from(held::limit() / 2 / FRESH_BYTES).unwrap_or(usize::MAX);
        let max_processes = descriptors::budget()
            .scripts
            .min(by_memory)
            .max(MIN_PROCESS_LIMIT);
        // All proxies compete for permits for three quarters of the processes, and each has its own
        // for another eighth. So one proxy cannot take all processes.
        let shares = PermitShares::with_reserved(max_processes / 4 * 3, max_processes / 8);

        Self {
            idle: Arc::default(),
            processes: Arc::new(Semaphore::new(max_processes)),
            shares,
        }
    }
}

impl ScriptPool {
    /// Waits for the two permits that a lease needs: one from the share of `user` (the calling
    /// proxy), and one for a process.
    pub async fn acquire_permits(&self, user: &str) -> Option<[OwnedSemaphorePermit; 2]> {
        Some([
            self.shares.permit(user).await?,
            self.processes.clone().acquire_owned().await.ok()?,
        ])
    }

    /// Gives the request to an idle thread, or starts one. Returns `None` if that fails.
    pub fn lease(
        &self,
        outside: Arc<dyn ScriptedRequest>,
        permits: [OwnedSemaphorePermit; 2],
    ) -> Option<ScriptLease> {
        let (lease, steps) = sync_channel(1);
        let session = ScriptSession {
            steps,
            outside,
            runtime: Handle::current(),
            _permits: permits,
        };

        let idle_thread = self.idle.lock().pop();
        if let Some((_, thread)) = idle_thread {
            thread.try_send(session).ok()?;
        } else {
            let idle = Arc::downgrade(&self.idle);
            let warn =
                |error: io::Error| tracing::warn!(%error, "cannot start a process for scripts");
            let thread = std::thread::Builder::new().name("script".to_owned());
            thread
                .spawn(move || serve_requests(session, &idle).unwrap_or_else(warn))
                .map_err(warn)
                .ok()?;
        }

        Some(ScriptLease(lease))
    }
}

/// Runs the main loop of a script thread.
///
/// Returns when its process or the ingress ends, or when the thread is not needed.
fn serve_requests(mut session: ScriptSession, idle: &Weak<IdleScriptThreads>) -> io::Result<()> {
    lower_priority();
    let mut process = Rc::new(ScriptProcess::start()?);

    loop {
        let realm = RequestRealm::new(
            process.clone(),
            session.outside.clone(),
            session.runtime.clone(),
        );
        for QueuedScript { step, done } in &session.steps {
            let (result, keeps_realm) = realm.run(step);
            if done.send((result, keeps_realm)).is_err() || !keeps_realm {
                break;
            }
        }

        let is_reusable = process
            .renew()
            .and_then(|()| process.memory())
            .is_ok_and(|bytes| bytes <= MAX_IDLE_BYTES);
        let (sender, next) = sync_channel(1);
        match idle.upgrade() {
            Some(idle) if is_reusable && idle.lock().len() < MAX_IDLE => {
                idle.lock().push((std::thread::current().id(), sender))
            }
            Some(_) | None => return Ok(()),
        }

        // Release the permits only after the next realm is ready. Otherwise a busy proxy would
        // start more and more processes.
        drop((realm, session));
        let Some(next) = next_session(&next, idle) else {
            return Ok(());
        };
        session = next;

        if !process.child.is_running() {
            process = Rc::new(ScriptProcess::start()?);
        }
    }
}

/// Waits for the next session. After the idle timeout, removes this thread from the idle list.
fn next_session(
    next: &Receiver<ScriptSession>,
    idle: &Weak<IdleScriptThreads>,
) -> Option<ScriptSession> {
    if let Ok(session) = next.recv_timeout(IDLE_TIMEOUT) {
        return Some(session);
    }

    let thread_id = std::thread::current().id();
    idle.upgrade()?
        .lock()
        .retain(|(thread, _)| *thread != thread_id);
    // This fails at once, unless a request has just taken the sender from the list.
    next.recv().ok()
}
