//! The host of the model: the real fence, and an app that caches the actor's state.

use callboard_types::{Epoch, FencingToken};
use callboard_util::Instant;

use super::{Call, Calls, Cluster, HOST, Message};
use crate::fence::{
    ActivationFence, CloseVerdict, DeleteResponse, DispatchHeader, DispatchVerdict, FenceLimits,
    RemovalId, SealReport, SessionId, TurnPass, WriteToken,
};
use crate::lease_wait::OwnershipChange;
use crate::mailbox::TurnEnd;
use crate::owner::TokenRenewals;
use crate::owner::tests::{WHOLE_RANGE, cat};

#[derive(Debug, Clone)]
pub struct Host {
    fence: ActivationFence,
    /// The leases of earlier epochs have expired.
    first_leased: u64,
    /// A `DELETE` that waits for the running turns, or is in the app.
    removal: Option<RemovalId>,
    /// The state in the memory of the app's instance, if there is one.
    cached: Option<Calls>,
    pub running: Vec<AppTurn>,
    has_run: Calls,
    pub has_repeated: bool,
}

#[derive(Debug, Clone)]
pub struct AppTurn {
    call: Call,
    epoch: u64,
    pass: TurnPass,
    /// `None` until its write has a result.
    end: Option<TurnEnd>,
}

impl Host {
    pub fn new() -> Self {
        Self {
            fence: ActivationFence::new(FenceLimits::default()),
            first_leased: 0,
            removal: None,
            cached: None,
            running: Vec::new(),
            has_run: 0,
            has_repeated: false,
        }
    }

    /// Lets the leases of all epochs before this one expire.
    pub fn expire_leases(&mut self, epoch: u64) {
        for earlier in self.first_leased..epoch {
            self.fence.mark_lapsed(session(earlier), None);
        }
        self.first_leased = self.first_leased.max(epoch);
    }
}

/// Each epoch has a session of its own.
fn session(epoch: u64) -> SessionId {
    SessionId {
        owner: HOST,
        number: epoch,
    }
}

impl Cluster {
    /// Returns false if the request has to wait for the removal of an older instance.
    pub fn host_dispatches(
        &mut self,
        epoch: u64,
        call: Call,
        token: FencingToken,
        opens: bool,
    ) -> bool {
        if epoch < self.host.first_leased {
            self.send(Message::Response(epoch, call, Some(TurnEnd::NotDispatched)));
            return true;
        }

        let header = DispatchHeader {
            token,
            opens,
            session: Some(session(epoch)),
            chain: None,
            idle_deadline: Instant::MAX,
        };
        match self.host.fence.open(&cat("felix"), header) {
            DispatchVerdict::Go { pass, .. } => self.app_runs(epoch, call, pass),
            DispatchVerdict::NotActive | DispatchVerdict::Fenced | DispatchVerdict::Full => {
                self.send(Message::Response(epoch, call, None));
            }
            DispatchVerdict::Seal(removal) => {
                self.host.removal = Some(removal.id);
                return false;
            }
            DispatchVerdict::Sealed => return false,
        }
        true
    }

    fn app_runs(&mut self, epoch: u64, call: Call, pass: TurnPass) {
        let host = &mut *self.host;
        assert!(host.fence.may_send(&cat("felix"), pass));
        host.has_repeated |= host.has_run & 1 << call > 0;
        host.has_run |= 1 << call;
        *host.cached.get_or_insert(self.stored) |= 1 << call;
        host.running.push(AppTurn {
            call,
            epoch,
            pass,
            end: None,
        });
        self.app_writes(call, None);
    }

    /// Sends the turn's write, unless the host has no token, or only the one that was `refused`.
    pub fn app_writes(&mut self, call: Call, refused: Option<FencingToken>) {
        match (
            self.host.fence.token_for_write(&cat("felix")),
            self.host.cached,
        ) {
            (WriteToken::Token(token, _), Some(state)) if Some(token) != refused => {
                self.send(Message::Write(call, token, state));
            }
            _ => self.app_learns(call, TurnEnd::Failed),
        }
    }

    /// Gives the app the result of its write, with which it will end the turn.
    pub fn app_learns(&mut self, call: Call, end: TurnEnd) {
        if let Some(turn) = self.host.running.iter_mut().find(|it| it.call == call) {
            turn.end = Some(end);
        }
    }

    pub fn app_responds(&mut self, call: Call) -> Option<()> {
        let is_done = |turn: &AppTurn| turn.call == call && turn.end.is_some();
        let index = self.host.running.iter().position(is_done)?;
        let turn = self.host.running.remove(index);
        self.host.fence.end_turn(&cat("felix"), turn.pass);
        self.send(Message::Response(turn.epoch, call, turn.end));
        Some(())
    }

    pub fn app_deletes(&mut self) -> Option<()> {
        let removal = self.host.removal?;
        let (host, actor) = (&mut *self.host, cat("felix"));
        (host.fence.in_flight(&actor) == 0).then_some(())?;
        if host.fence.is_removing(&actor, removal) {
            host.cached = None;
        }
        host.removal = None;
        host.fence
            .finish_removal(&actor, removal, DeleteResponse::Received);
        Some(())
    }

    /// Returns whether the activation is gone.
    pub fn host_closes(&mut self, token: FencingToken) -> bool {
        match self.host.fence.close(&cat("felix"), token) {
            CloseVerdict::Delete(removal) => self.host.removal = Some(removal.id),
            CloseVerdict::Sealed => {}
            CloseVerdict::NotActive | CloseVerdict::Fenced => return true,
        }
        false
    }

    pub fn host_seals(&mut self, epoch: u64, change: OwnershipChange) -> SealReport {
        let fence = &mut self.host.fence;
        fence.seal_for_new_owner(WHOLE_RANGE.partition, 0, Epoch(epoch), change)
    }

    pub fn host_renews(&mut self, epoch: u64, renewals: &TokenRenewals) {
        for (actor, renewal) in renewals {
            let fence = &mut self.host.fence;
            fence.renew_token(actor, *renewal, Some(session(epoch)));
        }
    }
}
