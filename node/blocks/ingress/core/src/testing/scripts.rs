//! Runs scripts on the thread of the test. Each step has a realm of its own, and each call is
//! answered at once.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use callboard_ingress_script::{ScriptFailure, ScriptRealm};

use super::{TestIngress, TestServer};
use crate::message::HttpMessage;
use crate::outside::scripts::{ScriptOutside, ScriptRunner, ScriptStep};
use crate::outside::{CallError, OutboundCall};

/// The time limit of a script passes when the engine has asked so often.
const MAX_QUESTIONS: u32 = 500;

struct TestScriptRunner {
    server: TestServer,
    questions: Cell<u32>,
    calls: RefCell<Vec<OutboundCall>>,
    answers: RefCell<VecDeque<(u32, Result<HttpMessage, CallError>)>>,
}

impl ScriptRunner for TestScriptRunner {
    fn must_end(&self) -> bool {
        self.questions.set(self.questions.get() + 1);
        self.questions.get() > MAX_QUESTIONS
    }

    fn begin_call(&self, call: OutboundCall) -> Option<u32> {
        let number = self.calls.borrow().len() as u32;
        self.answers
            .borrow_mut()
            .push_back((number, (self.server)(&call)));
        self.calls.borrow_mut().push(call);
        Some(number)
    }

    fn hold_written(&self, _: u64) -> Result<(), ScriptFailure> {
        Ok(())
    }

    fn next_answer(&self, _: Duration) -> Option<(u32, Result<HttpMessage, CallError>)> {
        self.answers.borrow_mut().pop_front()
    }
}

impl TestIngress {
    fn run_at_once(&self, step: ScriptStep) -> Result<(), ScriptFailure> {
        let (questions, calls, answers) = (Cell::new(0), RefCell::default(), RefCell::default());
        let runner = Rc::new(TestScriptRunner {
            server: self.server.clone(),
            questions,
            calls,
            answers,
        });
        let ended = (step.work)(&mut ScriptRealm::new()?, runner.clone());
        self.calls.lock().extend(runner.calls.take());
        if ended == Err(ScriptFailure::Interrupted) {
            Err(ScriptFailure::TimeLimit(step.time_limit))
        } else {
            ended
        }
    }
}

impl ScriptOutside for TestIngress {
    async fn run_script(&self, step: ScriptStep) -> Result<(), ScriptFailure> {
        self.run_at_once(step)
    }
}
