//! The macro that declares calls between nodes, and the calls that the cluster itself uses. Each
//! building block declares its own.

use callboard_proto::calls as wire;
use callboard_raft::MetaUpdate;
use callboard_types::GatewayIdentity;

use crate::peer::{FieldLimitedBodies, PeerFailure, StoredBody};

/// Implements [`PeerRequest`](crate::peer::PeerRequest) for each request of a table.
///
/// - `"name" from Senders: Request => Response;` declares a JSON call that is cancelled with its
///   caller. A refusal other than `PeerFailure` follows the response, after a comma.
/// - `Kind from Senders: Request => Response, Refusal, Cancellation;` declares a protobuf call.
///   Such a table begins with `for Local;`, which names any type of the declaring crate, to satisfy
///   the orphan rule. A codec other than `ProtobufBodies` follows the cancellation.
///
/// `Senders` is a variant of [`AllowedSenders`](crate::peer::AllowedSenders):
///
/// ```
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct CountActors(String);
///
/// callboard_network::declare_calls! {
///     "count" from GatewaysIf(|query, sender| sender.is_in(&query.0)): CountActors => u64;
/// }
/// ```
///
/// A call that does not name its senders does not compile:
///
/// ```compile_fail
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct CountActors(String);
///
/// callboard_network::declare_calls! { "count": CountActors => u64; }
/// ```
#[macro_export]
macro_rules! declare_calls {
    (for $local:ty; $(
        $kind:ident from $senders:ident $(($accepts:expr))?:
        $request:ty => $response:ty, $refusal:ty, $end:ident $(, $codec:ty)?;
    )+) => {$(
        impl $crate::peer::PeerRequest<$local> for $request {
            const ID: $crate::peer::PeerCallId =
                $crate::peer::PeerCallId::Kind($crate::peer::Kind::$kind);
            const CANCELLATION: $crate::peer::CallCancellation =
                $crate::peer::CallCancellation::$end;
            const SENDERS: $crate::peer::AllowedSenders<Self> =
                $crate::peer::AllowedSenders::$senders $(($accepts))?;
            type Response = $response;
            type Refusal = $refusal;
            type Codec = $crate::peer::CodecOrDefault<$($codec)?>;
        }
    )+};
    ($(
        $name:literal from $senders:ident $(($accepts:expr))?:
        $request:ty => $response:ty $(, $refusal:ty)?;
    )+) => {$(
        impl $crate::peer::PeerRequest for $request {
            const ID: $crate::peer::PeerCallId = $crate::peer::PeerCallId::Name($name);
            const SENDERS: $crate::peer::AllowedSenders<Self> =
                $crate::peer::AllowedSenders::$senders $(($accepts))?;
            type Response = $response;
            type Refusal = $crate::peer::RefusalOrDefault<$($refusal)?>;
            type Codec = $crate::peer::JsonBodies;
        }
    )+};
}

declare_calls! {
    for ();
    // The handlers of these four limit a gateway to its own node and app, and redact responses.
    Join from Any: wire::Join => wire::Joined, PeerFailure, RunToCompletion;
    Propose from GatewaysIf(is_small): wire::Propose => wire::Proposed, PeerFailure,
        RunToCompletion;
    Meta from Any: wire::MetaFollow => StoredBody<MetaUpdate>, PeerFailure, CancelWithCaller;
    Members from Any: wire::MembersFollow => wire::MembersUpdate, PeerFailure, CancelWithCaller,
        FieldLimitedBodies;

    Form from Members: wire::BootstrapMessage => wire::BootstrapMessage, PeerFailure,
        RunToCompletion;
    Admin from Members: wire::ReportQuery => wire::Report, PeerFailure, RunToCompletion,
        FieldLimitedBodies;
    Recover from Members: wire::Recovery => wire::Nothing, PeerFailure, RunToCompletion;
    HandoverOffer from Members: wire::HandoverOffer => wire::Nothing, PeerFailure, RunToCompletion;
}

/// Limits the commands of a gateway, which every node gets. Its largest one registers 64 KiB of
/// type names.
fn is_small(proposal: &wire::Propose, _: &GatewayIdentity) -> bool {
    const MAX_BYTES: usize = 256 << 10;
    proposal.command.len() <= MAX_BYTES
}
