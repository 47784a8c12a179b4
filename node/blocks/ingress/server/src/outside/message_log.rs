//! Passes the lines of the `MessageLogging` policy to the log of the node, or to the queue of a
//! syslog server.

use std::time::Duration;

use callboard_base::tasks::TaskKind;
use callboard_ingress_core::outside::message_log::{LoggedSeverity, MessageLog, SyslogServer};
use tokio::sync::mpsc;

use super::RequestOutside;
use crate::syslog::deliver;

/// The maximum number of syslog servers in use at the same time.
const MAX_SERVERS: usize = 16;
/// The maximum number of lines queued for one server. A line has up to 32 KiB.
const MAX_QUEUED_LINES: usize = 256;
/// The delay between a failure and the next connection attempt.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

impl MessageLog for RequestOutside {
    fn log_message(&self, proxy: &str, policy: &str, severity: LoggedSeverity, text: &str) {
        match severity {
            LoggedSeverity::Alert | LoggedSeverity::Error => {
                tracing::error!(target: "proxy", proxy, policy, "{text}")
            }
            LoggedSeverity::Warning => tracing::warn!(target: "proxy", proxy, policy, "{text}"),
            LoggedSeverity::Info => tracing::info!(target: "proxy", proxy, policy, "{text}"),
        }
    }

    fn send_syslog(&self, server: &SyslogServer, line: String) {
        let syslog = &self.ingress.syslog;
        let mut queues = syslog.queues.lock();
        queues.retain(|_, queue| !queue.is_closed());

        if !queues.contains_key(server) && queues.len() < MAX_SERVERS {
            let (queue, lines) = mpsc::channel(MAX_QUEUED_LINES);
            queues.insert(server.clone(), queue);
            self.start_delivery(server.clone(), lines);
        }

        let is_queued = queues
            .get(server)
            .is_some_and(|queue| queue.try_send(line).is_ok());
        if !is_queued {
            syslog.dropped.inc();
        }
    }
}

impl RequestOutside {
    /// Spawns the task that sends the queued lines to `server`.
    fn start_delivery(&self, server: SyslogServer, mut lines: mpsc::Receiver<String>) {
        let ingress = self.ingress.clone();
        let environment = self.served.environment.clone();

        self.ingress
            .context
            .tasks
            .spawn(TaskKind::Work, "syslog", async move {
                let delivery = async {
                    if let Err(error) = deliver(&server, &environment, &mut lines).await {
                        tracing::warn!(
                            host = %server.host,
                            port = server.port,
                            %error,
                            "a syslog server misses lines"
                        );
                        // The next line reconnects once the queue is closed, so closing it late
                        // delays that.
                        tokio::time::sleep(RECONNECT_DELAY).await;
                        lines.close();
                        ingress.syslog.failed.inc_by(lines.len().max(1) as u64);
                    }
                };

                tokio::select! {
                    biased;
                    () = ingress.context.tasks.stopping() => {}
                    () = delivery => {}
                }
            });
    }
}
