//! Components that name a store or a broker on another host.
//!
//! The node never connects to that server. If the built-in store or broker stood in for it unasked,
//! an app would not find its data, and other apps that use that server would see neither its events
//! nor its locks. So the calls of such a Component fail until the user chooses: to import its data,
//! to forward it to a daprd, or to use the built-in one. Until then it is *unchosen*.
//!
//! No message contains an address, because that may come from a secret.

use callboard_base::problems::{Problem, kinds};

const ADVICE: &str = "choose: import its data (`callboard help moving`), leave it with a daprd \
                      (`callboard help forwarding`), or start with --built-in to use the built-in \
                      one, which begins empty";

/// A Component that names a server on another host. As an error, it says why its calls fail.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}; {ADVICE}", self.summary())]
pub struct RemoteComponent {
    /// `metadata.name`.
    pub name: String,
    /// `spec.type`.
    pub kind: String,
    /// Whether it is marked as the store of actors.
    pub is_actor_store: bool,
}

impl RemoteComponent {
    /// Whether it is a pub/sub Component.
    pub fn is_broker(&self) -> bool {
        self.kind.starts_with("pubsub.")
    }

    /// The problem that operators see while it is unchosen.
    pub fn problem(&self) -> Problem {
        Problem::new(kinds::COMPONENT_UNCHOSEN, self.summary(), ADVICE).with_subject(&self.name)
    }

    fn summary(&self) -> String {
        let Self { name, kind, .. } = self;
        format!(
            "the Component {name} ({kind}) names a server on another host, which Callboard never \
             contacts, so its calls fail"
        )
    }
}
