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
const MAX_CHUNK_BYTES: usize = 16 << 10;
/// Pieces in one direction of one stream: at most 32 MiB, which allows 300 MB/s at a round trip of
/// 200 ms.
const MAX_CHUNKS_IN_FLIGHT: usize = 2_048;
/// Streams to one node at a time.
const MAX_STREAMS: usize = 4_096;
/// The next piece is read this long before the link is free, so that a late timer wastes no
/// bandwidth.
const READ_AHEAD: Duration = Duration::from_millis(5);
/// The shortest time after which TCP sends a lost piece again.
const RETRANSMIT_DELAY: Duration = Duration::from_millis(200);
/// The pause after the listener has failed, for example for lack of descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// The nodes at the two ends of a stream.
struct RelayedStreamEnds {
    /// Empty until it is found. The stream does not wait for that, because the wait would add to
    /// the delay.
    caller: OnceLock<Arc<NodeRelay>>,
    callee: Arc<NodeRelay>,
}

#[derive(Debug, Clone, Copy)]
enum StreamDirection {
    ToCallee,
    ToCaller,
}

/// Carries each stream that `listener` accepts to the node.
pub async fn serve(listener: TcpListener, callee: Arc<NodeRelay>, callers: Arc<StreamCallers>) {
    let mut streams = JoinSet::new();
    loop {
        while streams.len() >= MAX_STREAMS {
            streams.join_next().await;
        }
        let Ok((inbound, from)) = listener.accept().await else {
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        while streams.try_join_next().is_some() {}
        streams.spawn(relay_stream(
            inbound,
            from,
            Arc::clone(&callee),
            Arc::clone(&callers),
        ));
    }
}

async fn relay_stream(
    mut inbound: TcpStream,
    from: SocketAddr,
    callee: Arc<NodeRelay>,
    callers: Arc<StreamCallers>,
) {
    callee.wait_until_unblocked().await;
    // If the node does not listen, the stream ends, as it would without a relay.
    let Ok(mut outbound) = TcpStream::connect(callee.target).await else {
        return;
    };
    if inbound
        .set_nodelay(true)
        .and(outbound.set_nodelay(true))
        .is_err()
    {
        return;
    }
    let ends = RelayedStreamEnds {
        caller: OnceLock::new(),
        callee,
    };
    let find_caller = async {
        if let Some(caller) = callers.find(from, ends.callee.address()).await {
            ends.caller.get_or_init(|| caller);
        }
        std::future::pending().await
    };
    let (from_caller, to_caller) = inbound.split();
    let (from_callee, to_callee) = outbound.split();
    // When one direction ends, both end: nodes do not use half-open streams.
    tokio::select! {
        () = find_caller => {}
        () = delay_line(from_caller, to_callee, &ends, StreamDirection::ToCallee) => {}
        () = delay_line(from_callee, to_caller, &ends, StreamDirection::ToCaller) => {}
    }
}

/// Ends when `from` has ended and all its bytes are written, or when `to` fails.
async fn delay_line(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    ends: &RelayedStreamEnds,
    direction: StreamDirection,
) {
    let (line, mut chunks) = mpsc::channel::<(Instant, Vec<u8>)>(MAX_CHUNKS_IN_FLIGHT);
    let read = async move {
        let mut buffer = vec![0; MAX_CHUNK_BYTES];
        while let Ok(permit) = line.reserve().await
            && let Ok(length @ 1..) = from.read(&mut buffer).await
        {
            let transmitted_at = ends.transmit(direction, length);
            let conditions = ends.callee.conditions();
            let retransmit_delay = if conditions.should_drop() {
                RETRANSMIT_DELAY
            } else {
                Duration::ZERO
            };
            permit.send((
                transmitted_at + conditions.delay + retransmit_delay,
                buffer[..length].to_vec(),
            ));
            sleep_unless_due(transmitted_at - READ_AHEAD).await;
        }
        drop(line);
        std::future::pending().await
    };
    let write = async move {
        while let Some((due, chunk)) = chunks.recv().await {
            sleep_unless_due(due).await;
            ends.callee.wait_until_unblocked().await;
            if to.write_all(&chunk).await.is_err() {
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
async fn sleep_unless_due(time: Instant) {
    if time > Instant::now() {
        sleep_until(time).await;
    }
}

impl RelayedStreamEnds {
    fn transmit(&self, direction: StreamDirection, length: usize) -> Instant {
        let caller = self.caller.get().map(Arc::as_ref);
        let callee = Some(self.callee.as_ref());
        match direction {
            StreamDirection::ToCallee => transmit(caller, callee, length, Instant::now()),
            StreamDirection::ToCaller => transmit(callee, caller, length, Instant::now()),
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
            callee: Arc::new(relay(conditions)),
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
            StreamDirection::ToCallee,
        )
        .await;
        assert!(arrived == sent, "the bytes have changed");
        begun.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn many_pieces_take_the_delay_once() {
        let ends = ends(LinkConditions::with_round_trip(2 * DELAY));
        assert_eq!(time_to_carry(&ends, 1).await, DELAY);
        assert_eq!(time_to_carry(&ends, 100 * MAX_CHUNK_BYTES).await, DELAY);
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_for_the_bandwidth_adds_to_the_delay() {
        let ends = ends(LinkConditions {
            delay: DELAY,
            ..limited(4 * MAX_CHUNK_BYTES as u64)
        });
        assert_eq!(
            time_to_carry(&ends, 40 * MAX_CHUNK_BYTES).await,
            Duration::from_secs(10) + DELAY
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_uses_the_bandwidth_of_its_caller() {
        let ends = ends(LinkConditions::PERFECT);
        let caller = ends
            .caller
            .get_or_init(|| Arc::new(relay(limited(MAX_CHUNK_BYTES as u64))));
        assert_eq!(
            time_to_carry(&ends, 3 * MAX_CHUNK_BYTES).await,
            Duration::from_secs(3)
        );
        assert_eq!(caller.bytes().sent, ends.callee.bytes().received);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_piece_arrives_late() {
        let ends = ends(LinkConditions {
            loss: 1.0,
            ..LinkConditions::PERFECT
        });
        assert_eq!(time_to_carry(&ends, 1).await, RETRANSMIT_DELAY);
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_stream_goes_on_after_the_block() {
        let ends = ends(LinkConditions {
            blocked: true,
            ..LinkConditions::PERFECT
        });
        let unblock = async {
            sleep(HOUR).await;
            ends.callee.set(LinkConditions::PERFECT);
        };
        assert_eq!(tokio::join!(time_to_carry(&ends, 1), unblock).0, HOUR);
    }

    #[tokio::test(start_paused = true)]
    async fn a_receiver_that_does_not_read_stops_the_sender() {
        let ends = ends(LinkConditions::PERFECT);
        let (to, _unread) = duplex(1);
        let endless = delay_line(tokio::io::repeat(0), to, &ends, StreamDirection::ToCallee);
        assert!(timeout(HOUR, endless).await.is_err());
        assert_eq!(
            ends.callee.bytes().received,
            ((MAX_CHUNKS_IN_FLIGHT + 1) * MAX_CHUNK_BYTES) as u64
        );
    }
}
