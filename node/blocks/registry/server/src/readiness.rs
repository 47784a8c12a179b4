//! Tracks whether this node may serve registry requests yet, and whether its rows may be stale.
//!
//! It must first have the rows. If it is configured to switch accounts (the registry's
//! authentication) on, it must also wait for that, or clients would get in unchecked.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use callboard_config::AccountsConfig;

use crate::context::REQUEST_TIMEOUT;
use crate::rows::LocalRows;
use crate::settings::SharedSettings;

/// The startup progress of the registry on this node.
pub struct Readiness {
    rows: Arc<LocalRows>,
    settings: Arc<SharedSettings>,
    /// Whether the settings of this node switch accounts on.
    wants_accounts: bool,
    /// Whether this node has switched accounts on or off, as its settings say.
    has_switched_accounts: AtomicBool,
    /// Whether this node has caught up with the leader at least once.
    has_caught_up: AtomicBool,
}

impl Readiness {
    pub fn new(
        rows: Arc<LocalRows>,
        settings: Arc<SharedSettings>,
        accounts: &AccountsConfig,
    ) -> Self {
        let wants_accounts = matches!(accounts, AccountsConfig::On { .. });
        Self {
            rows,
            settings,
            wants_accounts,
            has_switched_accounts: AtomicBool::default(),
            has_caught_up: AtomicBool::default(),
        }
    }

    /// Waits until this node can serve requests. Requests of clients also wait until accounts are
    /// on, if the node's settings want them. If this takes too long, the error says what is
    /// missing.
    pub(crate) async fn wait(&self, is_internal: bool) -> Result<(), &'static str> {
        let is_ready = |index: &u64| *index > 0 && (is_internal || !self.awaits_accounts());
        match tokio::time::timeout(REQUEST_TIMEOUT, self.rows.watch().wait_for(is_ready)).await {
            Ok(_) => Ok(()),
            Err(_) if self.rows.index() > 0 => Err("accounts are not switched on yet"),
            Err(_) => Err("this node has not received the registry's rows yet"),
        }
    }

    /// Whether the rows may be stale, as they are after a start and while the group has no
    /// majority.
    pub fn is_stale(&self) -> bool {
        !self.settings.get().cluster.writable || !self.has_caught_up.load(Ordering::Relaxed)
    }

    pub fn mark_caught_up(&self) {
        self.has_caught_up.store(true, Ordering::Relaxed);
    }

    pub fn mark_accounts_switched(&self) {
        self.has_switched_accounts.store(true, Ordering::Release);
    }

    /// Whether this node waits until accounts are on. Until then it must not serve clients: it
    /// would not authenticate them.
    ///
    /// The wait ends when this node has switched accounts on. Later, another node may switch them
    /// off, which must not make this node wait again.
    fn awaits_accounts(&self) -> bool {
        self.wants_accounts
            && self.settings.get().accounts.is_none()
            && !self.has_switched_accounts.load(Ordering::Acquire)
    }
}
