//! SIGINT and SIGTERM: the first signal makes the node drain, the second one ends it at once.
//! SIGHUP does the same in a terminal, because its window has been closed. Otherwise the node reads
//! its files again (`ResourceSource::watch`).

use std::io::{self, IsTerminal};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use callboard_base::tasks::ShutdownSignal;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::app_process::APP_VARIABLES;
use crate::program_name::ProgramName;

/// Signals within this time count as one. A wrapper process may forward a signal that the whole
/// process group has already received.
const SIGNAL_DEBOUNCE: Duration = Duration::from_millis(200);

/// True until the process watches signals.
static IS_STARTING: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(AtomicBool::new(true)));

/// Makes SIGINT and SIGTERM end the process at once with exit code 0, until [`watch`] or
/// [`watch_node`] is called. Before that, a server has neither an open store nor an app, so there
/// is nothing to drain.
///
/// # Errors
///
/// If the handlers cannot be set.
pub fn exit_while_starting() -> io::Result<()> {
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_shutdown(signal, 0, Arc::clone(&IS_STARTING))?;
    }
    Ok(())
}

/// Watches signals until the result is dropped. The handlers are set when this returns.
///
/// # Errors
///
/// If the handlers cannot be set.
pub fn watch(shutdown: &ShutdownSignal) -> io::Result<JoinSet<()>> {
    watch_node(shutdown, ProgramName::Callboard, Arc::default())
}

/// Keeps SIGHUP from ending the process until [`watch_node`] is called. No reload is lost, because
/// the node reads its files only later. In a terminal window, the signal still ends the process.
///
/// # Errors
///
/// If the handler cannot be set.
pub fn outlive_hangup(program: ProgramName) -> io::Result<()> {
    if !has_terminal_window(program) {
        signal_hook::flag::register(SIGHUP, Arc::default())?;
    }
    Ok(())
}

/// Whether a user could close the terminal of this process. A container may give its sidecar a
/// terminal, but no window. The terminal of a node of a run file is only lent by its launcher.
fn has_terminal_window(program: ProgramName) -> bool {
    let has_launcher = std::env::var_os(APP_VARIABLES).is_some();
    program != ProgramName::Daprd && !has_launcher && io::stdin().is_terminal()
}

/// Watches the signals of a node, like [`watch`]. `reload` is notified at each SIGHUP that does not
/// end it.
///
/// # Errors
///
/// If the handlers cannot be set.
pub fn watch_node(
    shutdown: &ShutdownSignal,
    program: ProgramName,
    reload: Arc<Notify>,
) -> io::Result<JoinSet<()>> {
    let signals = SignalWatch {
        interrupt: signal(SignalKind::interrupt())?,
        terminate: signal(SignalKind::terminate())?,
        hangup: signal(SignalKind::hangup())?,
        has_terminal_window: has_terminal_window(program),
        reload,
    };
    IS_STARTING.store(false, Ordering::SeqCst);

    let shutdown = shutdown.clone();
    let mut watcher = JoinSet::new();
    watcher.spawn(async move { relay(signals, &shutdown).await });
    Ok(watcher)
}

struct SignalWatch {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
    has_terminal_window: bool,
    reload: Arc<Notify>,
}

impl SignalWatch {
    /// Waits for the next signal and returns its name.
    async fn next(&mut self) -> &'static str {
        loop {
            tokio::select! {
                _ = self.interrupt.recv() => return "SIGINT",
                _ = self.terminate.recv() => return "SIGTERM",
                _ = self.hangup.recv() => {
                    if self.has_terminal_window {
                        return "SIGHUP";
                    }
                    self.reload.notify_one();
                }
            }
        }
    }
}

/// Turns the first signal into a graceful shutdown, and the second into a forced one.
async fn relay(mut signals: SignalWatch, shutdown: &ShutdownSignal) {
    let mut signal = signals.next().await;
    // The first signal does not cut off a drain that has begun for another reason: Kubernetes sends
    // it right after a `preStop` command such as `callboard leave`. But if the node is draining in
    // order to restart, the first signal ends it at once, or it would keep running.
    if !shutdown.is_restart() {
        tracing::info!(signal, "the node drains; a second signal ends it at once");
        shutdown.graceful.cancel();
        tokio::time::sleep(SIGNAL_DEBOUNCE).await;
        // Discards the signals that have arrived in this time.
        while let Ok(_same) = tokio::time::timeout(Duration::ZERO, signals.next()).await {}
        signal = signals.next().await;
    }

    tracing::warn!(signal, "the node ends at once");
    shutdown.forced.cancel();
}
