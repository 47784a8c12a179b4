//! Every message that leaves the memory of a process, to another node or to disk.
//!
//! The definitions are in `wire/*.proto` and are compiled at build time. `contracts.txt` is the
//! golden copy of every field number; a test compares the definitions with it, so that no number
//! gets a second meaning. Conversions to the types of the program are not here but beside those
//! types, because that code knows which messages are valid.

#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    reason = "generated code: the files in `wire` are its documentation"
)]

/// Records of the two stores of a node, and the chunks of a snapshot.
pub mod disk {
    pub use v1::*;

    /// The module has the name of the package, because generated code of other packages refers to
    /// it.
    #[allow(clippy::doc_markdown, clippy::large_enum_variant)]
    pub mod v1 {
        include!(concat!(env!("OUT_DIR"), "/callboard.disk.v1.rs"));
    }
}

/// Requests between nodes about actors.
#[allow(clippy::large_enum_variant)]
pub mod calls {
    include!(concat!(env!("OUT_DIR"), "/callboard.calls.v1.rs"));
}

/// Links between nodes.
pub mod peer {
    include!(concat!(env!("OUT_DIR"), "/callboard.peer.v1.rs"));
}

/// Messages between the replicas of a group.
pub mod raft {
    pub use v1::*;

    #[allow(clippy::doc_markdown, clippy::large_enum_variant)]
    pub mod v1 {
        include!(concat!(env!("OUT_DIR"), "/callboard.raft.v1.rs"));
    }
}

/// The Dapr API and its calls to apps. Dapr defines these messages and their numbers.
#[allow(
    clippy::doc_markdown,
    clippy::large_enum_variant,
    clippy::enum_variant_names
)]
pub mod dapr {
    /// `FileDescriptorSet` of the API, for reflection.
    pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/dapr.bin"));

    /// The modules have the names of the packages, because the generated code of one refers to the
    /// other.
    pub mod proto {
        pub mod common {
            pub mod v1 {
                include!(concat!(env!("OUT_DIR"), "/dapr.proto.common.v1.rs"));
            }
        }

        pub mod runtime {
            pub mod v1 {
                include!(concat!(env!("OUT_DIR"), "/dapr.proto.runtime.v1.rs"));
            }
        }
    }

    pub use proto::common::v1 as common;
    pub use proto::runtime::v1 as runtime;
}

/// The service of workflow clients and workers, and the events of a history. Dapr defines these
/// messages, too.
#[allow(
    clippy::doc_markdown,
    clippy::large_enum_variant,
    clippy::enum_variant_names
)]
pub mod taskhub {
    include!(concat!(env!("OUT_DIR"), "/_.rs"));
}

/// Details of a gRPC status.
pub mod rpc {
    include!(concat!(env!("OUT_DIR"), "/google.rpc.rs"));
}

/// Spans for a collector.
pub mod otlp {
    include!(concat!(env!("OUT_DIR"), "/opentelemetry.proto.rs"));
}

mod fields;

pub use fields::count_fields;
pub use prost_types::{Any, Duration, ListValue, Struct, Timestamp, Value, value};

#[cfg(test)]
mod contracts_test;
