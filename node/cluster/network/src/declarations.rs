//! The macro that declares calls between nodes, and the calls that the cluster itself uses. Each
//! building block declares its own.

use callboard_proto::calls as wire;
use callboard_raft::MetaUpdate;

use crate::peer::{PeerFailure, StoredBody};

/// Implements [`PeerRequest`](crate::peer::PeerRequest) for each request of a table.
///
/// - `"name": Request => Response;` declares a JSON call that is cancelled with its caller. A
///   refusal other than `PeerFailure` follows the response, after a comma.
/// - `Kind: Request => Response, Refusal, Cancellation;` declares a protobuf call. Such a table
///   begins with `for Local;`, which names any type of the declaring crate, to satisfy the orphan
///   rule.
#[macro_export]
macro_rules! declare_calls {
    (for $local:ty; $($kind:ident: $request:ty => $response:ty, $refusal:ty, $end:ident;)+) => {$(
        impl $crate::peer::PeerRequest<$local> for $request {
            const ID: $crate::peer::PeerCallId =
                $crate::peer::PeerCallId::Kind($crate::peer::Kind::$kind);
            const CANCELLATION: $crate::peer::CallCancellation =
                $crate::peer::CallCancellation::$end;
            type Response = $response;
            type Refusal = $refusal;
            type Codec = $crate::peer::ProtobufBodies;
        }
    )+};
    ($($name:literal: $request:ty => $response:ty $(, $refusal:ty)?;)+) => {$(
        impl $crate::peer::PeerRequest for $request {
            const ID: $crate::peer::PeerCallId = $crate::peer::PeerCallId::Name($name);
            type Response = $response;
            type Refusal = $crate::peer::RefusalOrDefault<$($refusal)?>;
            type Codec = $crate::peer::JsonBodies;
        }
    )+};
}

declare_calls! {
    for ();
    Form: wire::BootstrapMessage => wire::BootstrapMessage, PeerFailure, RunToCompletion;
    Join: wire::Join => wire::Joined, PeerFailure, RunToCompletion;
    Propose: wire::Propose => wire::Proposed, PeerFailure, RunToCompletion;
    Meta: wire::MetaFollow => StoredBody<MetaUpdate>, PeerFailure, CancelWithCaller;
    Members: wire::MembersFollow => wire::MembersUpdate, PeerFailure, CancelWithCaller;
    Admin: wire::ReportQuery => wire::Report, PeerFailure, RunToCompletion;
    Recover: wire::Recovery => wire::Nothing, PeerFailure, RunToCompletion;
    HandoverOffer: wire::HandoverOffer => wire::Nothing, PeerFailure, RunToCompletion;
}
