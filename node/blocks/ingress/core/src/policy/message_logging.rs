//! `MessageLogging`: sends a line to a syslog server, or writes it into the log of the node.
//!
//! `<File>` and `<CloudLogging>` go to the log of the node: a bundle may not write files, and the
//! node has no account in a cloud. The policy never fails a request.
//!
//! Sources: Apigee's reference, "MessageLogging policy"; RFC 5424.

use chrono::DateTime;

use crate::bundle::XmlElement;
use crate::bundle::unread::check_elements;
use crate::compile::BundleCompiler;
use crate::outside::message_log::{LoggedSeverity, MessageLog, SyslogServer, SyslogTransport};
use crate::target::tls::TlsSettings;
use crate::template::{MessageTemplate, TemplateSyntax, java_time};
use crate::variable::{FlowState, MASK};

/// The length at which a message is truncated, so that it fits into a datagram.
const MAX_MESSAGE_BYTES: usize = 32 << 10;
const SYSLOG_PORT: u16 = 514;

/// A compiled `MessageLogging` policy.
#[derive(Debug, Clone)]
pub struct MessageLogging {
    severity: LoggedSeverity,
    /// The messages, each with its syslog server, or `None` for the node's log.
    messages: Vec<(MessageTemplate, Option<SyslogSettings>)>,
}

#[derive(Debug, Clone)]
struct SyslogSettings {
    server: SyslogServer,
    /// `FormatMessage` without `PayloadOnly`: a line begins with its priority, its time and its
    /// sender.
    has_header: bool,
    /// The format of the time, as a Java date pattern.
    date_format: Option<String>,
}

impl MessageLogging {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        let mut messages = Vec::new();
        for destination in ["Syslog", "File", "CloudLogging"]
            .into_iter()
            .flat_map(|name| element.children_named(name))
        {
            let Some(message) = destination.child("Message") else {
                continue;
            };

            let attribute_or =
                |name: &str, default: &str| message.attribute(name).unwrap_or(default).to_owned();
            let prefix = attribute_or("variablePrefix", "{");
            let suffix = attribute_or("variableSuffix", "}");
            let template = compiler.template_with(
                message.trimmed_text(),
                &TemplateSyntax {
                    prefix,
                    suffix,
                    is_url: false,
                },
            );

            let syslog = if destination.name == "Syslog" {
                SyslogSettings::parse(destination, compiler)
            } else {
                None
            };
            messages.push((template, syslog));
        }

        if messages.is_empty() {
            compiler.problems.warn(format!(
                "line {}: <MessageLogging> records nothing: no Message",
                element.line
            ));
        }

        let level = element
            .child_text("logLevel")
            .unwrap_or_default()
            .to_ascii_uppercase();
        let severity = match level.as_str() {
            "ALERT" => LoggedSeverity::Alert,
            "ERROR" => LoggedSeverity::Error,
            "WARN" | "WARNING" => LoggedSeverity::Warning,
            _ => LoggedSeverity::Info,
        };
        Self { severity, messages }
    }

    pub fn run(&self, step: &str, state: &FlowState, log: &impl MessageLog) {
        for (message, syslog) in &self.messages {
            let ignores_unresolved = true;
            let text = message
                .render(state, ignores_unresolved)
                .unwrap_or_default();
            match syslog {
                // Secrets are not masked here, because the syslog server may need one in the line,
                // such as the token of an account.
                Some(syslog) => log.send_syslog(
                    &syslog.server,
                    syslog.header(self.severity, state) + &sanitize_line(&text),
                ),
                None => {
                    let secrets = state.names().secrets.iter();
                    let text =
                        secrets.fold(text, |text, secret| text.replace(secret.as_str(), MASK));
                    log.log_message(
                        &state.facts.proxy.proxy,
                        step,
                        self.severity,
                        &sanitize_line(&text),
                    );
                }
            }
        }
    }
}

/// Truncates `text` and replaces control characters, so that a client cannot inject log lines.
fn sanitize_line(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_MESSAGE_BYTES)].replace(char::is_control, " ")
}

impl SyslogSettings {
    /// Parses `<Syslog>`. Reports a problem and returns `None` if it names no valid server.
    fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let line = element.line;
        let Some(host) = element
            .child_text("Host")
            .filter(|host| !host.contains('{'))
        else {
            compiler.problems.warn(format!(
                "line {line}: without a fixed Host, messages go to the log of the node"
            ));
            return None;
        };

        let port = element
            .child_text("Port")
            .map_or(Some(SYSLOG_PORT), |port| {
                port.parse().ok().filter(|port| *port > 0)
            });
        let Some(port) = port else {
            compiler.problems.error_with_code(
                "InvalidPort",
                format!("line {line}: the Port is no number from 1 to 65535"),
            );
            return None;
        };

        let tls = element.child("SSLInfo").map(|info| {
            check_elements(info, compiler.problems);
            TlsSettings::parse(info, compiler)
        });
        if let Some(reason) = tls
            .as_ref()
            .and_then(|tls| tls.refusal(tls.is_enabled, Some(host)))
        {
            compiler.problems.error(format!("line {line}: {reason}"));
        }

        let protocol = element
            .child_text("Protocol")
            .unwrap_or("UDP")
            .to_ascii_uppercase();
        let transport = match (protocol.as_str(), tls.filter(|tls| tls.is_enabled)) {
            ("UDP", None) => SyslogTransport::Udp,
            ("TCP", None) => SyslogTransport::Tcp,
            ("TCP", Some(tls)) => SyslogTransport::Tls(tls.literal()),
            _ => {
                let text = format!("line {line}: the Protocol must be TCP, or UDP without TLS");
                compiler.problems.error_with_code("InvalidProtocol", text);
                return None;
            }
        };

        Some(Self {
            server: SyslogServer {
                host: host.to_ascii_lowercase(),
                port,
                transport,
            },
            has_header: element.child_flag("FormatMessage", false)
                && !element.child_flag("PayloadOnly", false),
            date_format: element.child_text("DateFormat").map(str::to_owned),
        })
    }

    /// Formats the RFC 5424 header. It is empty if headers are disabled.
    fn header(&self, severity: LoggedSeverity, state: &FlowState) -> String {
        if !self.has_header {
            return String::new();
        }

        // The priority is 8 times the facility (1, "user-level messages") plus the severity.
        let priority = match severity {
            LoggedSeverity::Alert => 9,
            LoggedSeverity::Error => 11,
            LoggedSeverity::Warning => 12,
            LoggedSeverity::Info => 14,
        };

        let now = state.clock.now();
        let default_time = || {
            DateTime::from_timestamp_millis(now)
                .unwrap_or_default()
                .format("%FT%T%.3fZ")
                .to_string()
        };
        let time = self
            .date_format
            .as_deref()
            .and_then(|format| java_time::format(format, now))
            .unwrap_or_else(default_time);
        format!("<{priority}>1 {time} - callboard - - - ")
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{TestBundle, TestIngress};

    #[test]
    fn a_message_is_one_line_for_its_server_or_for_the_log_of_the_node() {
        let message = "<Message>q={request.queryparam.q}{unset}</Message>";
        let formatted = "<Host>logs</Host><Port>6514</Port><FormatMessage>true</FormatMessage>";
        for (place, settings, line) in [
            ("Syslog", "<Host>Logs</Host>", "logs:514 q=a b"),
            (
                "Syslog",
                formatted,
                "logs:6514 <14>1 2017-05-10T04:24:26.000Z - callboard - - - q=a b",
            ),
            ("CloudLogging", "<LogName>x</LogName>", "node q=a b"),
            ("File", "<FileName>x</FileName>", "node q=a b"),
        ] {
            let policy = format!(
                "<MessageLogging name='L'><{place}>{message}{settings}</{place}></MessageLogging>"
            );
            let ingress = TestIngress::default();
            ingress.get(&TestBundle::new(&[&policy]).compile(), "/p?q=a%0Ab", &[]);
            assert_eq!(*ingress.logged.lock(), [line]);
        }
    }

    #[test]
    fn tls_is_used_or_the_bundle_is_refused() {
        let syslog = "<Syslog><Message>m</Message><Host>h</Host><SSLInfo><Enabled>true</Enabled></SSLInfo></Syslog>";
        let policy = format!("<MessageLogging name='L'>{syslog}</MessageLogging>");
        let (_, problems) = TestBundle::new(&[&policy]).try_compile();
        assert!(
            problems.to_string().contains("InvalidProtocol"),
            "{problems}"
        );
    }
}
