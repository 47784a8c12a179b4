//! Ends the first stream of each JavaScript worker at once.
//!
//! The worker of `@dapr/dapr` 3.18 stops for ever if its first stream fails, as it does when the
//! node crashes. After one stream has ended with the status OK, it reconnects after any failure.
//! It then returns within two seconds, over the same connection. Nothing else distinguishes a first
//! stream from a later one.

use std::collections::VecDeque;
use std::net::SocketAddr;

/// How many connections are remembered.
const MAX_CONNECTIONS: usize = 1_024;
/// How many streams in a row are ended. A proxy may open a new connection for each stream, and must
/// not keep its worker out.
const MAX_ENDED_IN_A_ROW: usize = 16;

/// The connections on which a stream has been ended.
#[derive(Default)]
pub struct FirstStreams {
    known: VecDeque<Option<SocketAddr>>,
    ended_in_a_row: usize,
}

impl FirstStreams {
    /// Returns whether the stream that `client` opens must be ended at once.
    pub fn should_end(&mut self, client: Option<SocketAddr>) -> bool {
        if self.known.contains(&client) || self.ended_in_a_row >= MAX_ENDED_IN_A_ROW {
            self.ended_in_a_row = 0;
            return false;
        }

        if self.known.len() >= MAX_CONNECTIONS {
            self.known.pop_front();
        }
        self.known.push_back(client);
        self.ended_in_a_row += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_loses_one_stream_and_a_worker_that_changes_its_connection_gets_through() {
        let mut streams = FirstStreams::default();
        let mut should_end = |port| streams.should_end(Some(([127, 0, 0, 1], port).into()));
        assert_eq!(
            [1, 2, 1, 2].map(&mut should_end),
            [true, true, false, false]
        );

        let ended = (3..).take_while(|port| should_end(*port)).count();
        assert_eq!(ended, MAX_ENDED_IN_A_ROW);
    }
}
