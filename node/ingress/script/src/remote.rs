//! A realm at the other end of a byte stream, so that it can live in a process that the node can kill.
//!
//! Nothing else ends every script. QuickJS asks its interrupt handler only after 10,000 jumps or calls, and each of
//! them can compare megabytes or multiply huge numbers. Many of its native loops never ask: `slice`, `concat`, `join`,
//! `reverse`, `shift`, `copyWithin`, `flat` and `sort` of a sparse array, and all searches in strings.
//!
//! The two sides take turns, so at most one message is on its way.

use std::borrow::Cow;
use std::cell::RefCell;
use std::io::{self, BufReader, Read, Write};
use std::rc::Rc;

use crate::bridge::ModelHost;
use crate::host::{ScriptHost, ScriptValue};
use crate::program::ScriptProgram;
use crate::realm::{ScriptEngine, ScriptFailure, ScriptRealm};
use crate::wire::{RealmOrder, RealmReport, RealmWire, unexpected};

/// The node's side. To end a script, let the stream fail: the result is [`ScriptFailure::Interrupted`].
pub struct RemoteRealm<S> {
    stream: BufReader<S>,
    keeps_objects: bool,
}

impl<S: Read + Write> RemoteRealm<S> {
    /// `stream` leads to [`serve_realms`]. There is no realm before the first [`renew`](Self::renew) on that stream.
    pub fn new(stream: S) -> Self {
        Self { stream: BufReader::new(stream), keeps_objects: false }
    }

    /// Replaces the realm with an unused one.
    ///
    /// # Errors
    ///
    /// The stream has failed.
    pub fn renew(&mut self) -> io::Result<()> {
        self.keeps_objects = false;
        match self.ask(&RealmOrder::Renew)? {
            RealmReport::Ready => Ok(()),
            RealmReport::Call { .. } | RealmReport::Ended { .. } => Err(unexpected()),
        }
    }

    fn ask(&mut self, order: &RealmOrder<'_>) -> io::Result<RealmReport> {
        order.send(self.stream.get_mut())?;
        RealmReport::receive(&mut self.stream)
    }
}

impl<S: Read + Write> ScriptEngine for RemoteRealm<S> {
    fn run(&mut self, program: &ScriptProgram, host: Rc<dyn ScriptHost>) -> Result<(), ScriptFailure> {
        let mut report = self.ask(&RealmOrder::Run(Cow::Borrowed(program)));
        loop {
            match report {
                Ok(RealmReport::Call { operation, arguments }) => {
                    report = self.ask(&RealmOrder::Return(host.call(operation, arguments)));
                }
                Ok(RealmReport::Ended { result, keeps_objects }) => {
                    self.keeps_objects = keeps_objects;
                    return result;
                }
                Ok(RealmReport::Ready) | Err(_) => return Err(ScriptFailure::Interrupted),
            }
        }
    }

    fn keeps_objects(&self) -> bool {
        self.keeps_objects
    }
}

/// The other side: runs the scripts of a [`RemoteRealm`], in one realm after another.
///
/// # Errors
///
/// It returns only when the stream ends or fails, or when there is no memory for a realm.
pub fn serve_realms(stream: impl Read + Write + 'static) -> io::Result<()> {
    let node = Rc::new(RemoteFlow(RefCell::new(BufReader::new(stream))));
    let mut realm: Option<ScriptRealm> = None;
    let mut order = RealmOrder::receive(&mut *node.0.borrow_mut())?;
    loop {
        let report = match order {
            RealmOrder::Renew => {
                drop(realm.take());
                realm = Some(ScriptRealm::new().map_err(io::Error::other)?);
                RealmReport::Ready
            }
            RealmOrder::Run(program) => {
                let realm = realm.as_mut().ok_or_else(unexpected)?;
                let result = realm.run_for(&program, node.clone());
                RealmReport::Ended { result, keeps_objects: realm.keeps_objects() }
            }
            RealmOrder::Return(_) => return Err(unexpected()),
        };
        order = node.tell(&report)?;
    }
}

/// The flow of a script, at the other end of a stream.
struct RemoteFlow<S>(RefCell<BufReader<S>>);

impl<S: Read + Write> RemoteFlow<S> {
    fn tell(&self, report: &RealmReport) -> io::Result<RealmOrder<'static>> {
        let mut stream = self.0.borrow_mut();
        report.send(stream.get_mut())?;
        RealmOrder::receive(&mut *stream)
    }
}

impl<S: Read + Write> ModelHost for RemoteFlow<S> {
    /// The node kills the process instead.
    fn interrupts(&self) -> bool {
        false
    }

    fn call(&self, operation: String, arguments: Vec<ScriptValue>) -> Result<ScriptValue, String> {
        match self.tell(&RealmReport::Call { operation, arguments }) {
            Ok(RealmOrder::Return(result)) => result,
            Ok(RealmOrder::Renew | RealmOrder::Run(_)) | Err(_) => Err("the node does not answer".to_owned()),
        }
    }
}
