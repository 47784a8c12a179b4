//! Carries TCP streams through a delay line.
//!
//! One half reads pieces and notes when each is due, and the other half writes them at that time.
//! So many pieces are on their way at once, and the delay does not limit the throughput. The
//! reading half waits for the bandwidth and for room in the line. TCP passes that wait on to the
//! sender.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::callers::StreamCallers;
use super::node::{NodeRelay, transmit};

/// The streams of a node take turns with pieces of this size.
const MAX_PIECE: usize = 16 << 10;
/// Pieces in one direction of one stream: at most 32 MiB, which allows 300 MB/s at a round trip of
/// 200 ms.
const MAX_PIECES: usize = 2_048;
/// Streams to one node at a time.
const MAX_STREAMS: usize = 4_096;
/// The next piece is read this long before the link is free, so that a late timer wastes no
/// bandwidth.
const READ_AHEAD: Duration = Duration::from_millis(5);
/// The shortest time after which TCP sends a lost piece again.
const RESENT_AFTER: Duration = Duration::from_millis(200);
/// The pause after the listener has failed, for example for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The nodes at the two ends of a stream.
struct RelayedStreamEnds {
    /// Empty until it is found. The stream does not wait for that, because the wait would add to
    /// the delay.
    caller: OnceLock<Arc<NodeRelay>>,
    called: Arc<NodeRelay>,
}

#[derive(Debug, Clone, Copy)]
enum StreamDirection {
    ToCalled,
    ToCaller,
}

/// Carries each stream that `listener` accepts to the node.
pub async fn serve(listener: TcpListener, called: Arc<NodeRelay>, callers: Arc<StreamCallers>) {
    let mut streams = JoinSet::new();
    loop {
        while streams.len() >= MAX_STREAMS {
            streams.join_next().await;
        }
        let Ok((near, from)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        while streams.try_join_next().is_some() {}
        streams.spawn(carry(near, from, Arc::clone(&called), Arc::clone(&callers)));
    }
}

async fn carry(
    mut near: TcpStream,
    from: SocketAddr,
    called: Arc<NodeRelay>,
    callers: Arc<StreamCallers>,
) {
    called.until_unblocked().await;
    // If the node does not listen, the stream ends, as it would without a relay.
    let Ok(mut far) = TcpStream::connect(called.target).await else {
        return;
    };
    if near.set_nodelay(true).and(far.set_nodelay(true)).is_err() {
        return;
    }
    let ends = RelayedStreamEnds {
        caller: OnceLock::new(),
        called,
    };
    let find_caller = async {
        if let Some(caller) = callers.find(from, ends.called.address()).await {
            ends.caller.get_or_init(|| caller);
        }
        std::future::pending().await
    };
    let (near_in, near_out) = near.split();
    let (far_in, far_out) = far.split();
    // When one direction ends, both end: nodes do not use half-open streams.
    tokio::select! {
        () = find_caller => {}
        () = delay_line(near_in, far_out, &ends, StreamDirection::ToCalled) => {}
        () = delay_line(far_in, near_out, &ends, StreamDirection::ToCaller) => {}
    }
}

/// Ends when `from` has ended and all its bytes are written, or when `to` fails.
async fn delay_line(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    ends: &RelayedStreamEnds,
    direction: StreamDirection,
) {
    let (line, mut pieces) = mpsc::channel::<(Instant, Vec<u8>)>(MAX_PIECES);
    let read = async move {
        let mut buffer = vec![0; MAX_PIECE];
        while let Ok(room) = line.reserve().await
            && let Ok(length @ 1..) = from.read(&mut buffer).await
        {
            let passed = ends.transmit(direction, length);
            let conditions = ends.called.conditions();
            let resent = if conditions.loses() {
                RESENT_AFTER
            } else {
                Duration::ZERO
            };
            room.send((
                passed + conditions.delay + resent,
                buffer[..length].to_vec(),
            ));
            until(passed - READ_AHEAD).await;
        }
        drop(line);
        std::future::pending().await
    };
    let write = async move {
        while let Some((due, piece)) = pieces.recv().await {
            until(due).await;
            ends.called.until_unblocked().await;
            if to.write_all(&piece).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = read => {}
        () = write => {}
    }
}

/// Unlike `sleep_until`, this does not wait for the next tick of the timer if the time has come.
async fn until(time: Instant) {
    if time > Instant::now() {
        sleep_until(time).await;
    }
}

impl RelayedStreamEnds {
    fn transmit(&self, direction: StreamDirection, length: usize) -> Instant {
        let caller = self.caller.get().map(Arc::as_ref);
        let called = Some(self.called.as_ref());
        match direction {
            StreamDirection::ToCalled => transmit(caller, called, length, Instant::now()),
            StreamDirection::ToCaller => transmit(called, caller, length, Instant::now()),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;
    use tokio::time::timeout;

    use super::super::node::LinkConditions;
    use super::super::node::tests::{limited, relay};
    use super::*;

    const DELAY: Duration = Duration::from_millis(75);
    const HOUR: Duration = Duration::from_secs(3_600);

    fn ends(conditions: LinkConditions) -> RelayedStreamEnds {
        RelayedStreamEnds {
            caller: OnceLock::new(),
            called: Arc::new(relay(conditions)),
        }
    }

    /// The time on the paused clock until `length` bytes have arrived unchanged.
    async fn time_to_carry(ends: &RelayedStreamEnds, length: usize) -> Duration {
        let sent: Vec<u8> = (0..=250).cycle().take(length).collect();
        let mut arrived = Vec::new();
        let begun = Instant::now();
        delay_line(
            sent.as_slice(),
            &mut arrived,
            ends,
            StreamDirection::ToCalled,
        )
        .await;
        assert!(arrived == sent, "the bytes have changed");
        begun.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn many_pieces_take_the_delay_once() {
        let ends = ends(LinkConditions::with_round_trip(2 * DELAY));
        assert_eq!(time_to_carry(&ends, 1).await, DELAY);
        assert_eq!(time_to_carry(&ends, 100 * MAX_PIECE).await, DELAY);
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_for_the_bandwidth_adds_to_the_delay() {
        let ends = ends(LinkConditions {
            delay: DELAY,
            ..limited(4 * MAX_PIECE as u64)
        });
        assert_eq!(
            time_to_carry(&ends, 40 * MAX_PIECE).await,
            Duration::from_secs(10) + DELAY
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_uses_the_bandwidth_of_its_caller() {
        let ends = ends(LinkConditions::FINE);
        let caller = ends
            .caller
            .get_or_init(|| Arc::new(relay(limited(MAX_PIECE as u64))));
        assert_eq!(
            time_to_carry(&ends, 3 * MAX_PIECE).await,
            Duration::from_secs(3)
        );
        assert_eq!(caller.bytes().sent, ends.called.bytes().received);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_piece_arrives_late() {
        let ends = ends(LinkConditions {
            loss: 1.0,
            ..LinkConditions::FINE
        });
        assert_eq!(time_to_carry(&ends, 1).await, RESENT_AFTER);
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_stream_goes_on_after_the_block() {
        let ends = ends(LinkConditions {
            blocked: true,
            ..LinkConditions::FINE
        });
        let unblock = async {
            sleep(HOUR).await;
            ends.called.set(LinkConditions::FINE);
        };
        assert_eq!(tokio::join!(time_to_carry(&ends, 1), unblock).0, HOUR);
    }

    #[tokio::test(start_paused = true)]
    async fn a_receiver_that_does_not_read_stops_the_sender() {
        let ends = ends(LinkConditions::FINE);
        let (to, _unread) = duplex(1);
        let endless = delay_line(tokio::io::repeat(0), to, &ends, StreamDirection::ToCalled);
        assert!(timeout(HOUR, endless).await.is_err());
        assert_eq!(
            ends.called.bytes().received,
            ((MAX_PIECES + 1) * MAX_PIECE) as u64
        );
    }
}
