//! The errors of checking a script, of running it, and of its calls to the host: the flow of the
//! API proxy in which it runs.

use std::time::Duration;

/// Why a script file cannot be deployed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidScript {
    /// The file exceeds the size limit.
    #[error("{name} has more than {} MiB", .max_bytes >> 20)]
    TooLarge {
        /// The name of the file.
        name: String,
        /// The limit, in bytes.
        max_bytes: usize,
    },
    /// The script uses E4X or Java.
    #[error("{name}, line {line}: {feature}, which scripts cannot use here")]
    UnsupportedFeature {
        /// The name of the file.
        name: String,
        /// The line of the first use.
        line: usize,
        /// A description of what it uses.
        feature: String,
    },
    /// The script does not compile.
    #[error("{name} cannot be compiled: {reason}")]
    Syntax {
        /// The name of the file.
        name: String,
        /// The engine's message, with the source location.
        reason: String,
    },
    /// The engine failed to start, with this message.
    #[error("{0}")]
    Engine(String),
}

/// Why a script has not reached its end. The texts are those of Apigee's faults.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScriptFailure {
    /// The script threw a value. Holds its text and source location.
    #[error("Exception thrown from JavaScript : {0}")]
    Thrown(String),
    /// The engine threw an error, including for the memory and stack limits. Holds its text and
    /// source location.
    #[error("Javascript runtime error: \"{0}\"")]
    Engine(String),
    /// The host has ended the script, or its process has ended.
    #[error("Javascript runtime was interrupted")]
    Interrupted,
    /// The node has ended the script after this time.
    #[error("Javascript runtime exceeded limit of {}ms", .0.as_millis())]
    TimeLimit(Duration),
    /// The node has found no process or no CPU for the script in time.
    #[error("too many scripts are running")]
    Busy,
    /// The node's memory budget for bodies has nothing left for the script's engine, or for what
    /// the script writes.
    #[error(
        "the scripts and bodies in progress need too much memory: --max-body-memory sets the limit"
    )]
    NoMemory,
}

/// Why the host refuses an operation. The script gets the text as an exception.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScriptHostError {
    /// The step has exceeded its write limit.
    #[error("the script has written more than {} MiB", .max_bytes >> 20)]
    WriteLimit {
        /// The limit, in bytes.
        max_bytes: usize,
    },
    /// The node cannot hold what the script has written.
    #[error(transparent)]
    Memory(ScriptFailure),
    /// A variable or a header cannot have the value.
    #[error("{name}: {reason}")]
    InvalidValue {
        /// The name of the variable or the header.
        name: String,
        /// What is wrong with the value.
        reason: String,
    },
    /// This text is not a header name.
    #[error("{0:?} is no name of a header")]
    InvalidHeaderName(String),
    /// The message has reached this limit on headers.
    #[error("a message has at most {0} headers")]
    TooManyHeaders(usize),
    /// The query or the form exceeds this limit on listed parameters.
    #[error("the message has more than {0} parameters")]
    TooManyParameters(usize),
    /// The URL of a call is invalid, for this reason.
    #[error("the URL is not valid: {0}")]
    InvalidUrl(&'static str),
    /// The host cannot make the call, for this reason.
    #[error("{0}")]
    Call(String),
    /// The request has reached its limit on calls from scripts.
    #[error("the scripts of this request have made too many calls")]
    TooManyCalls,
}
