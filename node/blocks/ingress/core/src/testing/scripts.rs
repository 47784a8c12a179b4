//! Runs scripts on the thread of the test. Each step has a realm (a JavaScript engine instance) of
//! its own, and each call completes immediately.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use callboard_ingress_script::{ScriptFailure, ScriptRealm};

use super::{TestIngress, TestServer};
use crate::message::HttpMessage;
use crate::outside::scripts::{ScriptOutside, ScriptRunner, ScriptStep};
use crate::outside::{CallError, OutboundCall};

/// The number of interrupt checks after which a script counts as timed out.
const MAX_INTERRUPT_CHECKS: u32 = 500;

struct TestScriptRunner {
    server: TestServer,
    interrupt_checks: Cell<u32>,
    calls: RefCell<Vec<OutboundCall>>,
    responses: RefCell<VecDeque<(u32, Result<HttpMessage, CallError>)>>,
}

impl ScriptRunner for TestScriptRunner {
    fn must_end(&self) -> bool {
        self.interrupt_checks.set(self.interrupt_checks.get() + 1);
        self.interrupt_checks.get() > MAX_INTERRUPT_CHECKS
    }

    fn begin_call(&self, call: OutboundCall) -> Option<u32> {
        let number = self.calls.borrow().len() as u32;
        self.responses
            .borrow_mut()
            .push_back((number, (self.server)(&call)));
        self.calls.borrow_mut().push(call);
        Some(number)
    }

    fn hold_written(&self, _: u64) -> Result<(), ScriptFailure> {
        Ok(())
    }

    fn next_response(&self, _: Duration) -> Option<(u32, Result<HttpMessage, CallError>)> {
        self.responses.borrow_mut().pop_front()
    }
}

impl TestIngress {
    fn run_script_inline(&self, step: ScriptStep) -> Result<(), ScriptFailure> {
        let runner = Rc::new(TestScriptRunner {
            server: self.server.clone(),
            interrupt_checks: Cell::new(0),
            calls: RefCell::default(),
            responses: RefCell::default(),
        });

        let result = (step.work)(&mut ScriptRealm::new()?, runner.clone());
        self.calls.lock().extend(runner.calls.take());

        if result == Err(ScriptFailure::Interrupted) {
            Err(ScriptFailure::TimeLimit(step.time_limit))
        } else {
            result
        }
    }
}

impl ScriptOutside for TestIngress {
    async fn run_script(&self, step: ScriptStep) -> Result<(), ScriptFailure> {
        self.run_script_inline(step)
    }
}
