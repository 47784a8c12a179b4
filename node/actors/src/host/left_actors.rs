//! What an earlier process of this node may have left in the app: instances of actors, and handlers that still run.

use std::cell::LazyCell;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use callboard_engine::actor::fence::{ActivationFence, FenceLimits};
use callboard_engine::actor::handlers::{ActorDigest, AppHandler, HandlerState, TurnContext};
use callboard_sidecar::config::AppConfig;
use callboard_sidecar::os::port_holder;

use super::activation_journal::ActivationJournal;
use super::handler_file::{HandlerFile, RecordedHandlers};

const JOURNAL: &str = "opened";
const HANDLERS: &str = "handlers";

/// Whether a node has run with a folder before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FolderAge {
    /// Nothing shows that.
    New,
    /// It has a store. So a file that it lacks is lost.
    Used,
}

/// The content of the host's two files, and the open files.
pub struct LeftActors {
    pub(super) journal: ActivationJournal,
    pub(super) fence: ActivationFence,
    pub(super) handlers: LeftHandlers,
}

pub(super) struct LeftHandlers {
    pub file: HandlerFile,
    pub slots: usize,
    /// In the order of their slots. Those in the state `Running` are orphans.
    pub listed: Vec<AppHandler>,
}

impl LeftActors {
    /// Reads the files in `folder`, and opens them for this process. It blocks.
    ///
    /// # Errors
    ///
    /// The journal cannot be read, or one of the files cannot be opened for writing. Damage is only logged.
    pub fn read(folder: &Path, age: FolderAge, app: Option<&AppConfig>, limits: FenceLimits) -> io::Result<Self> {
        let (journal, fence) = ActivationJournal::open(folder.join(JOURNAL), limits)?;
        let path = folder.join(HANDLERS);
        let local_app = app.and_then(loopback_address);
        let listed = match HandlerFile::read(&path) {
            RecordedHandlers::Listed(listed) => of_present_process(listed, local_app),
            RecordedHandlers::Missing if age == FolderAge::New && fence.is_empty() => Vec::new(),
            // The app has ended with the machine.
            RecordedHandlers::OfEarlierBoot if app.is_none() || local_app.is_some() => Vec::new(),
            RecordedHandlers::Missing | RecordedHandlers::OfEarlierBoot | RecordedHandlers::Damaged => {
                tracing::info!(path = %path.display(), "the list of the app's running handlers is lost");
                let context = TurnContext::default();
                let state = HandlerState::Running;
                vec![AppHandler { actor: ActorDigest::ALL, context, is_gated: false, is_repeated: false, state }]
            }
        };
        let (file, slots) = HandlerFile::create(path, &listed)?;
        Ok(Self { journal, fence, handlers: LeftHandlers { file, slots, listed } })
    }
}

/// Ends the handlers that are older than the app's process: the app has restarted while the node was down.
fn of_present_process(listed: Vec<(AppHandler, Duration)>, app: Option<SocketAddr>) -> Vec<AppHandler> {
    let app_started = LazyCell::new(|| app.and_then(port_holder::listener_started));
    let checked = |(mut handler, written): (AppHandler, Duration)| {
        if handler.state == HandlerState::Running && app_started.is_some_and(|started| written < started) {
            handler.state = HandlerState::CutOff;
        }
        handler
    };
    listed.into_iter().map(checked).collect()
}

fn loopback_address(app: &AppConfig) -> Option<SocketAddr> {
    let ip: IpAddr = if app.address == "localhost" { Ipv4Addr::LOCALHOST.into() } else { app.address.parse().ok()? };
    ip.is_loopback().then_some(SocketAddr::new(ip, app.port))
}
