//! What an earlier process of this node may have left in the app: instances of actors, and handlers
//! that still run.
//!
//! The app outlives a restart of its node. Its old instances may cache outdated state, so they must
//! be deleted before they are used again. Its old handlers, the *orphans*, may still write, so
//! their actors must wait. The host learns of both from two files.

use std::io;
use std::path::{Path, PathBuf};

use callboard_actors_core::fence::{ActivationFence, FenceLimits};
use callboard_actors_core::handlers::{ActorDigest, AppHandler, HandlerState, TurnContext};
use callboard_config::{AppConfig, Config};
use callboard_os::app_dir::DirectoryAge;
use callboard_os::port_holder;

use super::activation_journal::ActivationJournal;
use super::handler_file::{HandlerFile, RecordedHandlers};

const JOURNAL_FILE: &str = "opened";
const HANDLERS_FILE: &str = "handlers";

/// The content of the host's two files, and the open files.
pub struct LeftoverActors {
    pub(super) journal: ActivationJournal,
    pub(super) fence: ActivationFence,
    pub(super) handlers: LeftoverHandlers,
}

pub(super) struct LeftoverHandlers {
    pub file: HandlerFile,
    pub slots: usize,
    /// The handlers, in the order of their slots. Those in the state `Running` are orphans.
    pub listed: Vec<AppHandler>,
    pub app_has_port: bool,
}

impl LeftoverActors {
    /// Returns a function that calls [`Self::read`] for the app and the limits of `config`.
    pub fn reader(
        config: &Config,
    ) -> impl FnOnce(PathBuf, DirectoryAge) -> io::Result<Self> + Send + use<> {
        let app = config.app.clone();
        let limits = FenceLimits {
            activations: config.limits.activations,
        };
        move |directory, age| Self::read(&directory, age, app.as_ref(), limits)
    }

    /// Reads the files in `directory`, and opens them for this process. It blocks.
    ///
    /// # Errors
    ///
    /// The journal cannot be read, or one of the files cannot be opened for writing. Corruption is
    /// only logged.
    pub fn read(
        directory: &Path,
        age: DirectoryAge,
        app: Option<&AppConfig>,
        limits: FenceLimits,
    ) -> io::Result<Self> {
        let (mut journal, mut fence) =
            ActivationJournal::open(directory.join(JOURNAL_FILE), limits)?;
        let path = directory.join(HANDLERS_FILE);
        let recorded = HandlerFile::read(&path);
        let has_ended = (!fence.is_empty() || recorded.may_run()) && has_app_ended(&recorded, app);

        let mut listed = match recorded {
            RecordedHandlers::Listed { handlers, .. } => handlers,
            RecordedHandlers::Missing if age == DirectoryAge::New && fence.is_empty() => Vec::new(),
            RecordedHandlers::FromEarlierBoot if is_on_this_machine(app) => Vec::new(),
            RecordedHandlers::Missing
            | RecordedHandlers::FromEarlierBoot
            | RecordedHandlers::Corrupt => {
                tracing::info!(
                    path = %path.display(),
                    "the list of the app's running handlers is lost"
                );
                // Assume that any actor may have an orphan.
                let context = TurnContext::default();
                let state = HandlerState::Running;
                vec![AppHandler {
                    actor: ActorDigest::ALL,
                    context,
                    is_gated: false,
                    is_repeated: false,
                    state,
                }]
            }
        };

        if has_ended {
            // Forget the instances without a `DELETE`: some SDKs crash on a `DELETE` of an actor
            // that their process has never had.
            fence.on_app_gone();
            journal.clear();
            drop(journal.take_write());
            for handler in &mut listed {
                handler.state = HandlerState::CutOff;
            }
        }

        let (file, slots) = HandlerFile::create(path, &listed)?;
        Ok(Self {
            journal,
            fence,
            handlers: LeftoverHandlers {
                file,
                slots,
                listed,
                app_has_port: app.is_some(),
            },
        })
    }
}

/// Whether the process that got the recorded requests has ended while the node was down.
fn has_app_ended(recorded: &RecordedHandlers, app: Option<&AppConfig>) -> bool {
    let Some(address) = app.and_then(AppConfig::loopback_address) else {
        return false;
    };
    match recorded {
        RecordedHandlers::Listed {
            last_written: written,
            ..
        } => port_holder::listener_started(address).is_some_and(|started| *written < started),
        RecordedHandlers::FromEarlierBoot => true,
        RecordedHandlers::Missing | RecordedHandlers::Corrupt => false,
    }
}

/// Whether the app runs on this machine. An app without a port is assumed to.
fn is_on_this_machine(app: Option<&AppConfig>) -> bool {
    app.is_none_or(|app| app.loopback_address().is_some())
}
