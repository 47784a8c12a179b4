//! The interfaces through which `Javascript` policies use the node: a *realm* (an isolated set of
//! JavaScript globals to run in), cancellation, and calls that run concurrently with the script.

use std::rc::Rc;
use std::time::Duration;

use callboard_ingress_script::{ScriptEngine, ScriptFailure};

use super::{CallError, OutboundCall};
use crate::message::HttpMessage;

/// Runs a script in a realm, on the thread that has that realm.
pub type ScriptWork = Box<
    dyn FnOnce(&mut dyn ScriptEngine, Rc<dyn ScriptRunner>) -> Result<(), ScriptFailure> + Send,
>;

/// One run of a `Javascript` policy.
pub struct ScriptStep {
    /// The time limit. It counts from the start of the script, and includes the waits for calls.
    pub time_limit: Duration,
    /// The work to run. It blocks its thread.
    pub work: ScriptWork,
}

/// The node, as the thread of a script sees it.
pub trait ScriptRunner {
    /// Whether the script has passed a limit, or the client has disconnected.
    fn must_end(&self) -> bool;

    /// Begins a call, and returns its number. `None`: the scripts of this request have made too
    /// many calls.
    fn begin_call(&self, call: OutboundCall) -> Option<u32>;

    /// Counts what the step has written so far against the node's memory limit for bodies, until
    /// the request ends.
    ///
    /// # Errors
    ///
    /// The body memory is exhausted. The script must end.
    fn hold_written(&self, bytes: u64) -> Result<(), ScriptFailure>;

    /// Blocks until a call of this request ends. `None`: the time has passed, or the script must
    /// end.
    fn next_response(&self, timeout: Duration) -> Option<(u32, Result<HttpMessage, CallError>)>;
}

/// Runs the scripts of one request.
pub trait ScriptOutside {
    /// Runs a step in a realm that no other request has used. As long as that realm holds objects
    /// of the request, its next steps run in it too.
    ///
    /// # Errors
    ///
    /// The script fails, its time limit passes, or the node has no capacity for it.
    fn run_script(
        &self,
        step: ScriptStep,
    ) -> impl Future<Output = Result<(), ScriptFailure>> + Send;
}
