//! The values of the flow variables in one request, through which all policies and conditions
//! communicate.
//!
//! The state also carries the request's budget of CPU work and memory, and moves a costly flow from
//! the async workers to the compute pool, so that it cannot delay other requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use callboard_util::work::{INLINE_BYTES, INLINE_STEPS, OverBudget, WorkBudget, WorkMemory};
use parking_lot::Mutex;

use super::accesses::{RecordedAccesses, VariableAccess};
use super::context::{self, FlowClock, FlowFacts};
use super::part::{MAX_HEADERS, MessagePart};
use super::{FlowValue, VariableId, VariableNames};
use crate::message::{HttpMessage, InvalidHeader};

/// What a variable holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeldKind {
    Nothing,
    Scalar,
    Message,
}

/// The variables, messages and work budget of one request in a proxy.
pub struct FlowState {
    names: Arc<VariableNames>,
    values: Vec<Option<FlowValue>>,
    /// Variables that the proxy does not mention, because a script has computed their names.
    unlisted: BTreeMap<String, FlowValue>,
    /// The message that the variable `message` means at the moment.
    current_message: VariableId,
    pub facts: FlowFacts,
    pub clock: Arc<dyn FlowClock>,
    /// What the steps and conditions of this request may still use.
    pub budget: WorkBudget,
    /// The memory reservations for large values that policies have created.
    memory: Vec<WorkMemory>,
    /// URLs that callouts themselves have written into their variables. A different value comes
    /// from the flow.
    pub callout_urls: Vec<(VariableId, String)>,
    /// The verbs named in the client's form, cached because the form may be large.
    verbs_in_form: OnceLock<BTreeSet<String>>,
    /// The accesses for the trace, or `None` if the request is not traced.
    accesses: Option<Mutex<RecordedAccesses>>,
}

impl FlowState {
    pub fn new(
        names: Arc<VariableNames>,
        facts: FlowFacts,
        clock: Arc<dyn FlowClock>,
        budget: WorkBudget,
        is_traced: bool,
    ) -> Self {
        let values = vec![None; names.len()];
        let accesses =
            is_traced.then(|| Mutex::new(RecordedAccesses::with_secrets(names.secrets.clone())));

        Self {
            names,
            values,
            unlisted: BTreeMap::new(),
            current_message: VariableId::REQUEST,
            facts,
            clock,
            budget,
            memory: Vec::new(),
            callout_urls: Vec::new(),
            verbs_in_form: OnceLock::new(),
            accesses,
        }
    }

    /// Checks the budget before a step or a condition, and returns the [`size`](Self::size).
    ///
    /// Moves the flow to the compute pool unless the work is certainly cheap, or once cheap work
    /// has added up.
    pub async fn checkpoint(&self) -> Result<usize, OverBudget> {
        let size = self.size();
        if size > INLINE_BYTES || self.names.is_costly || self.budget.steps_spent() > INLINE_STEPS {
            self.budget.offload().await?;
        }
        self.budget.check()?;
        Ok(size)
    }

    /// Reserves memory from the budget for what the variables have gained since they had `before`
    /// bytes. Small growth is not counted.
    pub fn hold_growth(&mut self, before: usize) -> Result<(), OverBudget> {
        let growth = self.size().saturating_sub(before);
        if growth > INLINE_BYTES {
            self.memory.push(self.budget.hold(growth as u64)?);
        }
        Ok(())
    }

    /// The bytes of all variables and messages.
    fn size(&self) -> usize {
        self.values
            .iter()
            .flatten()
            .chain(self.unlisted.values())
            .map(FlowValue::size)
            .sum()
    }

    /// The verbs that a server may read in the client's request and in its form, besides its own.
    pub fn other_verbs(&self) -> BTreeSet<String> {
        let Some(request) = self.message(VariableId::REQUEST) else {
            return BTreeSet::new();
        };
        &request.other_verbs() | self.verbs_in_form.get_or_init(|| request.verbs_in_form())
    }

    pub fn names(&self) -> &VariableNames {
        &self.names
    }

    /// The names, for another state of the same proxy.
    pub fn shared_names(&self) -> Arc<VariableNames> {
        self.names.clone()
    }

    /// Sets the message that the variable `message` means.
    pub fn set_current_message(&mut self, message: VariableId) {
        self.current_message = message;
    }

    /// Apigee's name for the endpoint and the direction whose steps run.
    pub fn phase(&self) -> &'static str {
        match (
            self.facts.is_at_target,
            self.current_message == VariableId::REQUEST,
        ) {
            _ if self.facts.is_error => "ERROR",
            (false, true) => "PROXY_REQ_FLOW",
            (true, true) => "TARGET_REQ_FLOW",
            (true, false) => "TARGET_RESP_FLOW",
            (false, false) => "PROXY_RESP_FLOW",
        }
    }

    /// Replaces `message` by the message that it means at the moment.
    pub fn resolve(&self, id: VariableId) -> VariableId {
        if id == VariableId::MESSAGE {
            self.current_message
        } else {
            id
        }
    }

    /// The value of a variable. The value of a message is its body.
    pub fn read(&self, id: VariableId) -> Option<FlowValue> {
        let value = self.read_untraced(id);
        self.trace_read(self.names.name(id), value.as_ref());
        value
    }

    pub fn text(&self, id: VariableId) -> Option<String> {
        match self.read(id)? {
            FlowValue::Text(text) => Some(text),
            value @ (FlowValue::Integer(_)
            | FlowValue::Float(_)
            | FlowValue::Boolean(_)
            | FlowValue::Message(_)) => Some(value.to_text()),
        }
    }

    /// Reads a variable by name as a string.
    pub fn text_named(&self, name: &str) -> Option<String> {
        self.read_named(name).map(|value| value.to_text())
    }

    /// Reads a variable whose name is known only at run time. See [`FlowState::read`].
    pub fn read_named(&self, name: &str) -> Option<FlowValue> {
        if let Some(id) = self.names.find(name) {
            return self.read(id);
        }

        let part = MessagePart::split(name).and_then(|(message, part)| {
            let message = self.message(self.names.find(message)?)?;
            message.read(&part)
        });
        let value = part
            .or_else(|| self.unlisted.get(name).cloned())
            .or_else(|| context::reader(name)?(&self.facts, &*self.clock));

        self.trace_read(name, value.as_ref());
        value
    }

    /// Writes a variable whose name is known only at run time. See [`FlowState::write`].
    ///
    /// # Errors
    ///
    /// The variable is a header, and the text is not valid in a header or the message has too many
    /// headers.
    pub fn write_named(
        &mut self,
        name: &str,
        value: Option<FlowValue>,
    ) -> Result<(), InvalidHeader> {
        if let Some(id) = self.names.find(name) {
            return self.write(id, value);
        }

        self.trace_write(name, value.as_ref());

        if let Some((message, part)) = MessagePart::split(name)
            && let Some(id) = self.names.find(message)
            && let Some(message) = self.message_mut(id)
        {
            return match (&part, value) {
                (MessagePart::Header(name, _), None) => {
                    message.headers.remove(name);
                    Ok(())
                }
                (MessagePart::Header(..), Some(_)) if message.headers.len() >= MAX_HEADERS => {
                    Err(InvalidHeader)
                }
                (_, value) => message.write(
                    &part,
                    &value.map(|value| value.to_text()).unwrap_or_default(),
                ),
            };
        }

        match value {
            Some(value) => self.unlisted.insert(name.to_owned(), value),
            None => self.unlisted.remove(name),
        };
        Ok(())
    }

    /// Sets a variable, if a step of the proxy may read it.
    pub fn set_named(&mut self, name: &str, value: impl Into<FlowValue>) {
        if self.may_be_read(name) {
            // The error is ignored, because only a header can refuse a value.
            let _ = self.write_named(name, Some(value.into()));
        }
    }

    /// Whether a step of the proxy may read the variable with this name.
    pub(crate) fn may_be_read(&self, name: &str) -> bool {
        self.names.computes_names || self.names.find(name).is_some()
    }

    /// Returns the value of a variable without recording the access in the trace.
    fn read_untraced(&self, id: VariableId) -> Option<FlowValue> {
        let id = self.resolve(id);
        let entry = self.names.entry(id);

        // A message has priority over a value that was written before the message existed.
        if let Some((message, part)) = &entry.part
            && let Some(message) = self.message(*message)
        {
            return message.read(part);
        }

        match &self.values[id.index()] {
            Some(FlowValue::Message(message)) => message.text().map(FlowValue::Text),
            Some(value) => Some(value.clone()),
            None => entry
                .context
                .and_then(|read| read(&self.facts, &*self.clock))
                .or_else(|| entry.constant.clone()),
        }
    }

    /// Changes a variable, or the part of a message that it names. `None` removes the value.
    ///
    /// # Errors
    ///
    /// The variable is a header, and the text is not valid in a header.
    pub fn write(&mut self, id: VariableId, value: Option<FlowValue>) -> Result<(), InvalidHeader> {
        self.trace_write(self.names.name(id), value.as_ref());

        let id = self.resolve(id);
        let names = self.names.clone();
        if let Some((message, part)) = &names.entry(id).part
            && let Some(message) = self.message_mut(*message)
        {
            if let (MessagePart::Header(name, _), None) = (part, &value) {
                message.headers.remove(name);
                return Ok(());
            }
            return message.write(
                part,
                &value.map(|value| value.to_text()).unwrap_or_default(),
            );
        }

        self.values[id.index()] = value;
        Ok(())
    }

    /// Sets a variable that is not a part of a message, which cannot fail.
    pub fn set(&mut self, id: VariableId, value: impl Into<FlowValue>) {
        // The error is ignored, because only a header can refuse a value.
        let _ = self.write(id, Some(value.into()));
    }

    /// Returns the text that a policy has written to a variable, ignoring any built-in value.
    pub fn written_text(&self, id: VariableId) -> Option<String> {
        self.values[self.resolve(id).index()]
            .as_ref()
            .map(FlowValue::to_text)
    }

    pub fn held_kind(&self, id: VariableId) -> HeldKind {
        match self.message(id) {
            Some(_) => HeldKind::Message,
            None if self.read_untraced(id).is_some() => HeldKind::Scalar,
            None => HeldKind::Nothing,
        }
    }

    pub fn message(&self, id: VariableId) -> Option<&HttpMessage> {
        match &self.values[self.resolve(id).index()] {
            Some(FlowValue::Message(message)) => Some(message),
            Some(
                FlowValue::Text(_)
                | FlowValue::Integer(_)
                | FlowValue::Float(_)
                | FlowValue::Boolean(_),
            )
            | None => None,
        }
    }

    pub fn message_mut(&mut self, id: VariableId) -> Option<&mut HttpMessage> {
        let id = self.resolve(id);
        match &mut self.values[id.index()] {
            Some(FlowValue::Message(message)) => Some(message),
            Some(
                FlowValue::Text(_)
                | FlowValue::Integer(_)
                | FlowValue::Float(_)
                | FlowValue::Boolean(_),
            )
            | None => None,
        }
    }

    pub fn set_message(&mut self, id: VariableId, message: HttpMessage) {
        let id = self.resolve(id);
        if let Some(accesses) = &self.accesses {
            accesses.lock().add_message(self.names.name(id), &message);
        }
        self.values[id.index()] = Some(FlowValue::Message(Box::new(message)));
    }

    /// Takes a message out. The variable is then unset.
    pub fn take_message(&mut self, id: VariableId) -> Option<HttpMessage> {
        let id = self.resolve(id);
        match self.values[id.index()].take() {
            Some(FlowValue::Message(message)) => Some(*message),
            other => {
                self.values[id.index()] = other;
                None
            }
        }
    }

    /// Exchanges the values of two variables.
    pub fn swap(&mut self, first: VariableId, second: VariableId) {
        let [first, second] = [first, second].map(|id| self.resolve(id).index());
        self.values.swap(first, second);
    }

    pub fn unset(&mut self, id: VariableId) {
        let id = self.resolve(id);
        self.values[id.index()] = None;
    }

    fn trace_read(&self, name: &str, value: Option<&FlowValue>) {
        if let Some(accesses) = &self.accesses {
            let is_write = false;
            accesses
                .lock()
                .add(name, value.map(FlowValue::to_text), is_write);
        }
    }

    fn trace_write(&self, name: &str, value: Option<&FlowValue>) {
        if let Some(accesses) = &self.accesses {
            let is_write = true;
            accesses
                .lock()
                .add(name, value.map(FlowValue::to_text), is_write);
        }
    }

    /// Adds an entry to the trace that is not a variable.
    pub fn record_in_trace(&self, name: &str, text: impl FnOnce() -> String) {
        if let Some(accesses) = &self.accesses {
            let is_write = true;
            accesses.lock().add(name, Some(text()), is_write);
        }
    }

    /// Masks `secret` in the trace, whichever variable holds it.
    pub fn mask_in_trace(&self, secret: &str) {
        if let Some(accesses) = &self.accesses {
            accesses.lock().remember_secret(secret);
        }
    }

    /// Takes the accesses that were recorded since the last call.
    pub fn take_accesses(&self) -> Vec<VariableAccess> {
        self.accesses
            .as_ref()
            .map(|accesses| std::mem::take(&mut accesses.lock().recent))
            .unwrap_or_default()
    }

    /// All texts that a trace must not show.
    pub fn secrets(&self) -> Vec<String> {
        self.accesses
            .as_ref()
            .map(|accesses| accesses.lock().secrets())
            .unwrap_or_default()
    }

    pub fn is_traced(&self) -> bool {
        self.accesses.is_some()
    }
}
