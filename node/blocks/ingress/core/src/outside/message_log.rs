//! Where the lines of `MessageLogging` go: to the log of the node, or to a syslog server.

use super::TlsChoice;

/// `logLevel` of the policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoggedSeverity {
    /// `ALERT`
    Alert,
    /// `ERROR`
    Error,
    /// `WARN`
    Warning,
    /// `INFO`, the default.
    Info,
}

/// How lines travel to a syslog server.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum SyslogTransport {
    /// One datagram for each line (RFC 5426).
    Udp,
    /// A line feed ends each line (RFC 6587, section 3.4.2).
    Tcp,
    /// Like `Tcp`, but over TLS.
    Tls(TlsChoice),
}

/// A server that a bundle names.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SyslogServer {
    /// A name or an address, in lower case.
    pub host: String,
    /// The port: 514, unless the bundle names a different one.
    pub port: u16,
    /// The transport, from `Protocol` and `SSLInfo`.
    pub transport: SyslogTransport,
}

/// The node's part of `MessageLogging`. Neither method waits or fails: a line that cannot be
/// delivered is dropped.
pub trait MessageLog {
    /// Writes a text into the log of the node.
    fn log_message(&self, proxy: &str, policy: &str, severity: LoggedSeverity, text: &str);

    /// Sends a line, which has no line breaks.
    fn send_syslog(&self, server: &SyslogServer, line: String);
}
