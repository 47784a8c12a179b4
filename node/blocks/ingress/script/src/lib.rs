//! Runs the JavaScript of API proxies on QuickJS. The objects follow Apigee's "JavaScript object
//! model".
//!
//! A script has the language and a [`ScriptHost`], and nothing else: no files, no sockets, no
//! timers. This crate starts no thread and no process. The caller chooses where a script runs, and
//! ends it.
//!
//! | module | what |
//! |---|---|
//! | `program` | the files of a policy |
//! | `check` | checks them when they are deployed |
//! | `survey` | what a script may use, by its text |
//! | `realm` | the engine of one request, and its limits |
//! | `remote` | a realm in another process |
//! | `wire` | the messages to and from that process |
//! | `model/*.js` | `context`, `request`, `response`, `httpClient` and `crypto` |
//! | `bridge` | takes the calls of these objects to the host |
//! | `host` | what a script asks of its flow |
//!
//! # Terms
//!
//! - A *step* is one run of a `Javascript` policy for a request.

mod bridge;
mod check;
mod error;
mod host;
mod program;
mod realm;
mod remote;
mod survey;
mod wire;

pub use error::{InvalidScript, ScriptFailure, ScriptHostError};
pub use host::{FieldFamily, ScriptHost, ScriptRequest, ScriptResponse, ScriptValue};
pub use program::{ScriptFile, ScriptProgram};
pub use realm::{ScriptEngine, ScriptRealm};
pub use remote::{RemoteRealm, serve_realms};
pub use survey::ScriptSurvey;
