//! A realm (the JavaScript engine of one request) at the other end of a byte stream, so that it can
//! live in a process that the node can kill.
//!
//! Nothing else ends every script. QuickJS calls its interrupt handler only after 10,000 jumps or
//! calls, and each of them can compare megabytes or multiply huge numbers. Many of its native loops
//! never call it: `slice`, `concat`, `join`, `reverse`, `shift`, `copyWithin`, `flat` and `sort` of
//! a sparse array, and all searches in strings.
//!
//! A request to the node costs two context switches. So the process caches responses until the
//! script writes, and it does not wait for a write that cannot be refused as invalid.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::HashMap;
use std::io::{self, BufReader, Read, Write};
use std::rc::Rc;

use crate::bridge::ModelHost;
use crate::error::ScriptFailure;
use crate::host::{ScriptHost, ScriptValue};
use crate::program::ScriptProgram;
use crate::realm::{ScriptEngine, ScriptRealm};
use crate::wire::{RealmOrder, RealmReport, RealmWire, unexpected};

/// The maximum number of responses that a process caches.
const MAX_CACHED_RESPONSES: usize = 64;
/// The maximum size of a string in a cached call or response.
const MAX_CACHED_TEXT_BYTES: usize = 16 << 10;

/// The node's handle to a realm in another process. To end a script, let the stream fail: the
/// result is [`ScriptFailure::Interrupted`].
pub struct RemoteRealm<S> {
    stream: BufReader<S>,
    keeps_objects: bool,
}

impl<S: Read + Write> RemoteRealm<S> {
    /// Creates a handle on a `stream` that leads to [`serve_realms`]. There is no realm before the
    /// first [`renew`](Self::renew) on that stream.
    pub fn new(stream: S) -> Self {
        Self {
            stream: BufReader::new(stream),
            keeps_objects: false,
        }
    }

    /// Replaces the realm with an unused one.
    ///
    /// # Errors
    ///
    /// The stream has failed.
    pub fn renew(&mut self) -> io::Result<()> {
        self.keeps_objects = false;
        match self.round_trip(&RealmOrder::Renew)? {
            RealmReport::Ready => Ok(()),
            RealmReport::Written { .. } | RealmReport::Call { .. } | RealmReport::Ended { .. } => {
                Err(unexpected())
            }
        }
    }

    fn round_trip(&mut self, order: &RealmOrder<'_>) -> io::Result<RealmReport> {
        order.send(self.stream.get_mut())?;
        RealmReport::receive(&mut self.stream)
    }
}

impl<S: Read + Write> ScriptEngine for RemoteRealm<S> {
    fn run(
        &mut self,
        program: &ScriptProgram,
        host: Rc<dyn ScriptHost>,
    ) -> Result<(), ScriptFailure> {
        let mut report = self.round_trip(&RealmOrder::Run(Cow::Borrowed(program)));

        // An unacknowledged write fails only if the script has written too much. Everything after
        // it then fails too.
        let mut write_result = Ok(());
        loop {
            match report {
                Ok(RealmReport::Written { name, value }) => {
                    write_result = write_result.and_then(|()| {
                        host.set_variable(&name, value)
                            .map_err(|error| error.to_string())
                    });
                    report = RealmReport::receive(&mut self.stream);
                }
                Ok(RealmReport::Call {
                    operation,
                    arguments,
                }) => {
                    let result = write_result
                        .clone()
                        .and_then(|()| host.call(operation, arguments));
                    report = self.round_trip(&RealmOrder::Return(result));
                }
                Ok(RealmReport::Ended {
                    result,
                    keeps_objects,
                }) => {
                    self.keeps_objects = keeps_objects;
                    return write_result.map_err(ScriptFailure::Engine).and(result);
                }
                Ok(RealmReport::Ready) | Err(_) => return Err(ScriptFailure::Interrupted),
            }
        }
    }

    fn keeps_objects(&self) -> bool {
        self.keeps_objects
    }
}

/// Runs the scripts of a [`RemoteRealm`], in one realm after another.
///
/// # Errors
///
/// It returns only when the stream ends or fails, or when there is no memory for a realm.
pub fn serve_realms(stream: impl Read + Write + 'static) -> io::Result<()> {
    let node = Rc::new(RemoteFlow {
        stream: RefCell::new(BufReader::new(stream)),
        responses: RefCell::default(),
    });
    let mut realm: Option<ScriptRealm> = None;
    let mut order = RealmOrder::receive(&mut *node.stream.borrow_mut())?;

    loop {
        let report = match order {
            RealmOrder::Renew => {
                drop(realm.take());
                realm = Some(ScriptRealm::new().map_err(io::Error::other)?);
                RealmReport::Ready
            }
            RealmOrder::Run(program) => {
                let realm = realm.as_mut().ok_or_else(unexpected)?;
                let result = realm.run_with_host(&program, node.clone());
                node.responses.borrow_mut().clear();
                RealmReport::Ended {
                    result,
                    keeps_objects: realm.keeps_objects(),
                }
            }
            RealmOrder::Return(_) => return Err(unexpected()),
        };
        order = node.round_trip(&report)?;
    }
}

/// The flow of a script, at the other end of a stream.
struct RemoteFlow<S> {
    stream: RefCell<BufReader<S>>,
    /// What this step has read since its last write, by [`cache_key`].
    responses: RefCell<HashMap<Vec<String>, ScriptValue>>,
}

impl<S: Read + Write> RemoteFlow<S> {
    /// Sends a call to the node. Waits for the result, unless it sets a variable that is not a
    /// header.
    fn forward(
        &self,
        operation: String,
        mut arguments: Vec<ScriptValue>,
    ) -> Result<ScriptValue, String> {
        let disconnected = || "the node does not answer".to_owned();

        // Only a header can refuse a value. The script may catch that error, so only a write to a
        // header waits for its result.
        if let ("set", [ScriptValue::Text(name), value]) =
            (operation.as_str(), arguments.as_mut_slice())
            && !name.contains(".header.")
        {
            let report = RealmReport::Written {
                name: name.clone(),
                value: std::mem::replace(value, ScriptValue::Null),
            };
            return report
                .send(self.stream.borrow_mut().get_mut())
                .map(|()| ScriptValue::Null)
                .map_err(|_| disconnected());
        }

        match self.round_trip(&RealmReport::Call {
            operation,
            arguments,
        }) {
            Ok(RealmOrder::Return(result)) => result,
            Ok(RealmOrder::Renew | RealmOrder::Run(_)) | Err(_) => Err(disconnected()),
        }
    }

    fn round_trip(&self, report: &RealmReport) -> io::Result<RealmOrder<'static>> {
        let mut stream = self.stream.borrow_mut();
        report.send(stream.get_mut())?;
        RealmOrder::receive(&mut *stream)
    }
}

impl<S: Read + Write> ModelHost for RemoteFlow<S> {
    /// Never interrupts, because the node kills the process instead.
    fn should_interrupt(&self) -> bool {
        false
    }

    fn call(&self, operation: String, arguments: Vec<ScriptValue>) -> Result<ScriptValue, String> {
        let mut responses = self.responses.borrow_mut();
        let Some(key) = cache_key(&operation, &arguments) else {
            responses.clear();
            return self.forward(operation, arguments);
        };
        if let Some(response) = responses.get(&key) {
            return Ok(response.clone());
        }

        let response = self.forward(operation, arguments)?;
        let is_long =
            matches!(&response, ScriptValue::Text(text) if text.len() > MAX_CACHED_TEXT_BYTES);
        if !is_long && responses.len() < MAX_CACHED_RESPONSES {
            responses.insert(key, response.clone());
        }
        Ok(response)
    }
}

/// Returns the cache key of a call whose response only the script itself can change.
///
/// The `system.*` variables are excluded, because they hold the time and random ids.
fn cache_key(operation: &str, arguments: &[ScriptValue]) -> Option<Vec<String>> {
    use ScriptValue::Text;
    let parts: &[&str] = match (operation, arguments) {
        ("flow", []) => &[operation],
        ("get", [Text(name)]) if !name.starts_with("system.") => &[operation, name],
        ("fields", [Text(message), Text(kind)]) => &[operation, message, kind],
        _ => return None,
    };

    parts
        .iter()
        .map(|part| (part.len() <= MAX_CACHED_TEXT_BYTES).then(|| (*part).to_owned()))
        .collect()
}
