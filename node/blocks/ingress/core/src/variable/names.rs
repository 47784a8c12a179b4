//! The table of the flow variables that a proxy uses, built while it is compiled. Each name gets a
//! number, so a request needs no look-up by name.
//!
//! The table also records how the variables are used. From that, the node knows which bodies it
//! must buffer, which values an access check may depend on, and whether the flow is too costly for
//! the async worker threads.

use std::collections::{BTreeSet, HashMap};

use http::{HeaderMap, HeaderName};

use super::FlowValue;
use super::context::{self, ContextReader};
use super::part::MessagePart;
use super::sources::VariableSources;
use crate::message::is_form;

/// The variables that the flow itself reads or writes only if the proxy mentions them.
pub(crate) const FLOW_MANAGED_VARIABLES: &str = "target.url target.copy.pathsuffix \
     target.copy.queryparams target.header.host fault.name fault.reason fault.cause fault.type \
     fault.category fault.subcategory error.message error.state";

/// A variable of one proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct VariableId(u32);

impl VariableId {
    /// The client's request.
    pub const REQUEST: Self = Self(0);
    /// The response to the client.
    pub const RESPONSE: Self = Self(1);
    /// The response while a fault is handled.
    pub const ERROR: Self = Self(2);
    /// An alias of the message that the flow is handling: the request, the response or the error.
    pub const MESSAGE: Self = Self(3);

    /// Whether this is `request`, `response`, `error` or `message`.
    pub(crate) const fn is_flow_message(self) -> bool {
        self.0 <= Self::MESSAGE.0
    }

    pub(crate) const fn index(self) -> usize {
        self.0 as usize
    }
}

/// What is known about a variable when the proxy is compiled.
#[derive(Debug, Clone)]
pub struct VariableEntry {
    pub name: Box<str>,
    /// The parent variable and the message part that the name refers to, if the parent holds a
    /// message.
    pub part: Option<(VariableId, MessagePart)>,
    /// Reads the value, if the node provides this variable.
    pub context: Option<ContextReader>,
    /// The value until a policy writes the variable.
    pub(crate) constant: Option<FlowValue>,
    strongest_use: VariableUse,
}

/// What a proxy does with a variable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum VariableUse {
    Unread,
    /// A policy writes it into a message, a log or another variable.
    Copied,
    /// A condition or a policy may depend on it.
    Checked,
}

/// The parts of a message that steps read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MessageUse {
    body: bool,
    /// Whether steps change form parameters, which needs the body if it is a form.
    form: bool,
}

impl MessageUse {
    pub(crate) fn include(&mut self, other: Self) {
        self.body |= other.body;
        self.form |= other.form;
    }
}

/// Variables that the flow itself reads or writes. Those that the proxy does not use are `None`.
#[derive(Debug, Clone, Copy, Default)]
pub struct FlowVariables {
    pub(crate) target_url: Option<VariableId>,
    /// Whether the proxy uses the URL of the target, or a part of it. It may do so before the
    /// target is called.
    pub(crate) has_target: bool,
    /// The variable `target.copy.pathsuffix`.
    pub(crate) copies_path: Option<VariableId>,
    /// The variable `target.copy.queryparams`.
    pub(crate) copies_query: Option<VariableId>,
    /// The variable `target.header.host`.
    pub(crate) host_header: Option<VariableId>,
    pub(crate) fault_name: Option<VariableId>,
    pub(crate) fault_reason: Option<VariableId>,
    pub(crate) fault_cause: Option<VariableId>,
    pub(crate) fault_type: Option<VariableId>,
    pub(crate) fault_category: Option<VariableId>,
    pub(crate) fault_subcategory: Option<VariableId>,
    pub(crate) error_message: Option<VariableId>,
    pub(crate) error_state: Option<VariableId>,
}

impl FlowVariables {
    fn add(&mut self, name: &str, id: VariableId) {
        let target_variables = [
            "target.url",
            "target.host",
            "target.port",
            "target.scheme",
            "target.basepath",
            "target.ip",
            "target.ssl.enabled",
        ];
        self.has_target |= target_variables.contains(&name) || name == "request.url";

        let slot = match name {
            "target.url" => &mut self.target_url,
            "target.copy.pathsuffix" => &mut self.copies_path,
            "target.copy.queryparams" => &mut self.copies_query,
            "target.header.host" => &mut self.host_header,
            "fault.name" => &mut self.fault_name,
            "fault.reason" => &mut self.fault_reason,
            "fault.cause" => &mut self.fault_cause,
            "fault.type" => &mut self.fault_type,
            "fault.category" => &mut self.fault_category,
            "fault.subcategory" => &mut self.fault_subcategory,
            "error.message" => &mut self.error_message,
            "error.state" => &mut self.error_state,
            _ => return,
        };
        *slot = Some(id);
    }
}

/// Numbers the variables of a proxy while it is compiled, so that requests find them by index. It
/// also records which bodies the steps read: the node streams all others.
#[derive(Debug, Clone)]
pub struct VariableNames {
    ids: HashMap<Box<str>, VariableId>,
    entries: Vec<VariableEntry>,
    pub(crate) flow: FlowVariables,
    /// What the proxy reads of the client's request.
    request_use: MessageUse,
    /// Whether the proxy reads the body of the target's response.
    reads_response: bool,
    /// Whether it reads this body if the response is a failure.
    reads_failures: bool,
    /// What the steps that are being compiled read of `message`. See [`VariableNames::end_flow`].
    pub(crate) message_use: MessageUse,
    /// URLs that the bundle itself writes into `target.url` or
    /// `servicecallout.<policy>.target.url`. Their paths may have variables.
    pub(crate) literal_urls: Vec<String>,
    /// The named secrets of the environment, in all spellings and the longest first. Traces and
    /// faults hide them.
    pub(crate) secrets: Vec<String>,
    /// Whether the proxy uses a property whose named secret this node does not have.
    pub(crate) has_missing_secret: bool,
    /// Whether a script computes names of variables, so it may read one that the proxy does not
    /// mention.
    pub(crate) computes_names: bool,
    /// Whether a step or a condition can take long even for a small request. The flow is then
    /// always offloaded from the workers.
    pub(crate) is_costly: bool,
    /// What the policy that is being compiled does with the variables that it names.
    pub(crate) current_use: VariableUse,
    /// Whether a condition or a policy may depend on a variable that is a copy of another.
    pub(crate) checks_copies: bool,
    /// The texts that conditions compare with.
    pub(crate) compared_texts: BTreeSet<String>,
    pub(crate) sources: VariableSources,
}

impl Default for VariableNames {
    fn default() -> Self {
        let mut names = Self {
            ids: HashMap::new(),
            entries: Vec::new(),
            flow: FlowVariables::default(),
            request_use: MessageUse::default(),
            reads_response: false,
            reads_failures: false,
            message_use: MessageUse::default(),
            literal_urls: Vec::new(),
            secrets: Vec::new(),
            has_missing_secret: false,
            computes_names: false,
            is_costly: false,
            current_use: VariableUse::Checked,
            checks_copies: false,
            compared_texts: BTreeSet::new(),
            sources: VariableSources::default(),
        };

        // The order gives these the ids of the constants in `VariableId`.
        for name in ["request", "response", "error", "message"] {
            names.output(name);
        }
        names
    }
}

impl VariableNames {
    /// Returns the id of a variable, and assigns one if the name is new.
    pub(crate) fn id(&mut self, name: &str) -> VariableId {
        self.id_for(name, self.current_use)
    }

    /// Returns the id of a variable, and records that a step reads it.
    pub(crate) fn input(&mut self, name: &str) -> VariableId {
        self.sources.read(name);
        self.id(name)
    }

    /// Returns the id of a variable, and records that a step writes it.
    pub(crate) fn output(&mut self, name: &str) -> VariableId {
        self.sources.write(name);
        self.id(name)
    }

    /// The Apigee variables that a step reads and that never have a value, each with a file
    /// that reads it.
    pub(crate) fn never_set(&self) -> impl Iterator<Item = (&str, &str)> {
        self.sources.readers().filter(|(name, _)| {
            let is_built_in = context::reader(name).is_some()
                || FLOW_MANAGED_VARIABLES
                    .split_whitespace()
                    .any(|managed| managed == *name);
            let is_message_part = MessagePart::split(name)
                .is_some_and(|(message, _)| self.sources.is_written(message));
            !is_built_in && !is_message_part && !self.sources.is_written(name)
        })
    }

    /// Returns the id of a variable, and records that a condition depends on it.
    pub(crate) fn id_in_condition(&mut self, name: &str) -> VariableId {
        self.sources.read(name);
        let id = self.id_for(name, VariableUse::Checked);

        if matches!(self.entry(id).part, Some((_, MessagePart::Verb))) {
            // A form parameter can override the verb on some servers, so the form must be read too.
            self.read_form(VariableId::REQUEST);
        } else if self.entry(id).context.is_none()
            && !name.starts_with("fault.")
            && !name.starts_with("response.")
        {
            self.checks_copies = true;
        }
        id
    }

    /// Whether a check of the proxy may depend on this variable.
    pub(crate) fn may_check(&self, id: VariableId) -> bool {
        match self.entry(id).strongest_use {
            VariableUse::Unread => self.computes_names,
            VariableUse::Copied => self.checks_copies,
            VariableUse::Checked => true,
        }
    }

    /// Returns the id of a variable, and records `usage` instead of the current use.
    pub(crate) fn id_for(&mut self, name: &str, usage: VariableUse) -> VariableId {
        let id = self.find(name).unwrap_or_else(|| self.add(name));
        let entry = &mut self.entries[id.index()];
        entry.strongest_use = entry.strongest_use.max(usage);

        // Do this for known names too: in another flow, `message` may refer to a different message.
        if let Some((message, part)) = &self.entry(id).part
            && part.needs_body()
        {
            let message = *message;
            self.read_body(message);
        }
        id
    }

    fn add(&mut self, name: &str) -> VariableId {
        let part = MessagePart::split(name).map(|(message, part)| (self.id(message), part));
        let id = VariableId(self.entries.len() as u32);
        self.entries.push(VariableEntry {
            name: name.into(),
            part,
            context: context::reader(name),
            constant: None,
            strongest_use: VariableUse::Unread,
        });

        self.ids.insert(name.into(), id);
        self.flow.add(name, id);
        id
    }

    pub(crate) fn find(&self, name: &str) -> Option<VariableId> {
        self.ids.get(name).copied()
    }

    pub(crate) fn entry(&self, id: VariableId) -> &VariableEntry {
        &self.entries[id.index()]
    }

    pub(crate) fn name(&self, id: VariableId) -> &str {
        &self.entry(id).name
    }

    /// All names that begin with `prefix`.
    pub(crate) fn with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        self.entries
            .iter()
            .map(|entry| &*entry.name)
            .filter(move |name| name.starts_with(prefix))
    }

    /// Returns the headers that the proxy names as a part of `request` or `message`.
    pub(crate) fn request_headers(&self) -> impl Iterator<Item = &HeaderName> {
        self.entries.iter().filter_map(|entry| {
            if let Some((VariableId::REQUEST | VariableId::MESSAGE, MessagePart::Header(name, _))) =
                &entry.part
            {
                Some(name)
            } else {
                None
            }
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Gives a variable a value from the start, if a policy mentions it.
    pub(crate) fn set_constant(&mut self, name: &str, value: &str) {
        if let Some(id) = self.find(name) {
            self.entries[id.index()].constant = Some(value.into());
        }
    }

    /// Records that a policy uses the body of this message. If it comes from a client or a target,
    /// the node must read it whole.
    pub(crate) fn read_body(&mut self, message: VariableId) {
        match message {
            VariableId::REQUEST => self.request_use.body = true,
            VariableId::RESPONSE => self.reads_response = true,
            VariableId::ERROR => self.reads_failures = true,
            VariableId::MESSAGE => self.message_use.body = true,
            _ => {}
        }
    }

    /// Records that a policy changes form parameters of this message.
    pub(crate) fn read_form(&mut self, message: VariableId) {
        match message {
            VariableId::REQUEST => self.request_use.form = true,
            VariableId::MESSAGE => self.message_use.form = true,
            other => self.read_body(other),
        }
    }

    /// Attributes the uses of the variable `message` since the last call to the given message.
    ///
    /// This way, a step of the request flow does not cause the response to be buffered.
    pub(crate) fn end_flow(&mut self, message: VariableId) {
        let usage = std::mem::take(&mut self.message_use);
        if usage.body {
            self.read_body(message);
        }
        // A response is never a form.
        if usage.form && message == VariableId::REQUEST {
            self.read_form(message);
        }
    }

    /// Whether the body of a client's request with these headers is read.
    pub fn reads_request(&self, headers: &HeaderMap) -> bool {
        self.request_use.body || (self.request_use.form && is_form(headers))
    }

    pub(crate) fn reads_response(&self) -> bool {
        self.reads_response
    }

    /// Whether the response body is read only for failures, which is all that fault rules need.
    pub(crate) fn reads_only_failures(&self) -> bool {
        self.reads_failures && !self.reads_response
    }
}
