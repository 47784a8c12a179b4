//! Counters of a node's links since its start.

use std::sync::atomic::{AtomicU64, Ordering};

use callboard_proto::peer::Frames;

use super::outbox::body_length;

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A snapshot of the link counters, for the metrics page.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        pub struct LinkCounts {
            $($(#[$doc])* pub $name: u64,)*
        }

        #[derive(Debug, Default)]
        pub(super) struct LinkCounters {
            $(pub $name: AtomicU64,)*
        }

        impl LinkCounters {
            pub fn read(&self) -> LinkCounts {
                LinkCounts { $($name: self.$name.load(Ordering::Relaxed),)* }
            }
        }
    };
}

counters! {
    /// Frames handed to a stream: calls, responses, parts of bodies and control frames.
    frames_sent,
    /// Frames read from a stream.
    frames_received,
    /// Messages handed to a stream. Each carries one or more frames.
    batches_sent,
    /// Messages read from a stream.
    batches_received,
    /// Bytes of the bodies in `frames_sent`.
    bytes_sent,
    /// Bytes of the bodies in `frames_received`.
    bytes_received,
    /// Links made by dialling.
    links_dialled,
    /// Links made by dialling that replaced a lost link.
    reconnects,
    /// Attempts to dial that made no link, including refused ones.
    dials_failed,
    /// Links accepted.
    links_accepted,
    /// Links that one side refused for good, for example because the nodes are in different
    /// clusters. Named like its metric.
    strangers,
    /// Connections and links refused because of a limit.
    links_too_many,
    /// Links that ended without being closed by either side.
    links_lost,
    /// Calls that this node refused because too many were running.
    calls_busy,
    /// Calls that failed before this node sent them.
    calls_not_sent,
    /// Calls that were sent and whose link ended before the response came.
    calls_lost,
    /// Calls that were sent and had no response in time.
    calls_timed_out,
    /// Frames that broke the protocol. Each of them ended its link.
    violations,
}

pub(super) fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl LinkCounters {
    pub fn record_sent(&self, batch: &Frames) {
        increment(&self.batches_sent);
        self.frames_sent
            .fetch_add(batch.frames.len() as u64, Ordering::Relaxed);
        self.bytes_sent
            .fetch_add(body_bytes(batch), Ordering::Relaxed);
    }

    pub fn record_received(&self, batch: &Frames) {
        increment(&self.batches_received);
        self.frames_received
            .fetch_add(batch.frames.len() as u64, Ordering::Relaxed);
        self.bytes_received
            .fetch_add(body_bytes(batch), Ordering::Relaxed);
    }
}

fn body_bytes(batch: &Frames) -> u64 {
    batch
        .frames
        .iter()
        .map(|frame| body_length(frame) as u64)
        .sum()
}
