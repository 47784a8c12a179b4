//! Who may send a call. Each declaration says so, and the receiver checks it before the handler
//! runs.
//!
//! *Full members* have the cluster's keys, and may send every call. An *enrolled gateway* has only
//! a certificate with its [`GatewayIdentity`], and may belong to an attacker.

use callboard_telemetry::traces::repeated::RepeatedLine;
use callboard_types::GatewayIdentity;

use super::error::PeerFailure;
use super::hello::PeerId;

/// The nodes that may send requests of type `R`.
pub enum AllowedSenders<R> {
    /// Only full members.
    Members,
    /// Full members, and gateways that have enrolled as an ingress.
    Ingress,
    /// Every node. The handler limits its effect and its response by [`PeerId::gateway`].
    Any,
    /// Full members, and the enrolled gateways for which the function accepts the request.
    GatewaysIf(fn(&R, &GatewayIdentity) -> bool),
}

impl<R> AllowedSenders<R> {
    /// Whether `sender` may send this request. `None` stands for a full member.
    pub fn allows(&self, request: &R, sender: Option<&GatewayIdentity>) -> bool {
        match (self, sender) {
            (Self::GatewaysIf(accepts), Some(gateway)) => accepts(request, gateway),
            _ => self.allows_some(sender),
        }
    }

    /// Whether `sender` may send any request of this type. If not, its body is never decoded.
    pub fn allows_some(&self, sender: Option<&GatewayIdentity>) -> bool {
        sender.is_none_or(|gateway| match self {
            Self::Members => false,
            Self::Ingress => gateway.is_ingress(),
            Self::Any | Self::GatewaysIf(_) => true,
        })
    }
}

impl PeerId {
    /// Writes to the audit log that this peer may not send `call`, and returns the failure for it.
    pub fn refuse(&self, call: &str) -> PeerFailure {
        static REFUSALS: RepeatedLine = RepeatedLine::new();

        if let Some(gateway) = &self.gateway
            && let Some(suppressed) = REFUSALS.record()
        {
            tracing::info!(
                target: "audit",
                node = %self.node,
                role = %gateway.role,
                namespace = gateway.namespace,
                app = gateway.app_id,
                proof = %gateway.proof,
                call,
                suppressed,
                "refused a message of an enrolled gateway"
            );
        }
        PeerFailure::forbidden(call)
    }
}

#[cfg(test)]
mod tests {
    use callboard_types::{GatewayRole, ProofId};

    use super::*;

    fn gateway(role: GatewayRole) -> GatewayIdentity {
        GatewayIdentity {
            role,
            namespace: "dev".to_owned(),
            app_id: "blog".to_owned(),
            proof: ProofId(1),
        }
    }

    #[test]
    fn a_full_member_may_send_everything_and_a_gateway_what_the_declaration_names() {
        let sidecar = gateway(GatewayRole::Sidecar);
        let ingress = gateway(GatewayRole::Ingress);
        let own_namespace =
            || AllowedSenders::GatewaysIf(|namespace: &&str, sender| sender.is_in(namespace));

        for (senders, request, expected) in [
            (AllowedSenders::Members, "dev", [true, false, false]),
            (AllowedSenders::Ingress, "dev", [true, false, true]),
            (AllowedSenders::Any, "prod", [true, true, true]),
            (own_namespace(), "dev", [true, true, true]),
            (own_namespace(), "prod", [true, false, false]),
        ] {
            let allowed = [None, Some(&sidecar), Some(&ingress)]
                .map(|sender| senders.allows(&request, sender));
            assert_eq!(allowed, expected, "{request}");
        }
    }
}
