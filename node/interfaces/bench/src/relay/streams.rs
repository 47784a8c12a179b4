//! Carries TCP streams between nodes through a delay line: a queue that emulates a slow network.
//!
//! One half reads chunks and records when each is due, and the other half writes them at that time.
//! Many chunks are thus in flight at once, so the delay does not limit the throughput. The reading
//! half waits for bandwidth and for capacity in the line, and TCP propagates that backpressure to
//! the sender.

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

/// The maximum size of the chunks in which the streams of a node are interleaved.
const MAX_CHUNK_BYTES: usize = 16 << 10;
/// The maximum number of chunks in flight in one direction of a stream. That is at most 32 MiB,
/// which allows 300 MB/s at a round trip of 200 ms.
const MAX_CHUNKS_IN_FLIGHT: usize = 2_048;
/// The maximum number of concurrent streams to one node.
const MAX_STREAMS: usize = 4_096;
/// How long before the link is free the next chunk is read, so that a late timer wastes no
/// bandwidth.
const READ_AHEAD: Duration = Duration::from_millis(5);
/// The extra delay of a lost chunk: TCP's minimum retransmission timeout.
const RETRANSMIT_DELAY: Duration = Duration::from_millis(200);
/// The backoff after a failed accept, for example for lack of descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// The nodes at the two ends of a stream.
struct RelayedStreamEnds {
    /// The node that opened the stream, once it is identified. The stream does not wait for the
    /// lookup, which would add to the delay.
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
        // Removes the finished tasks, so that `len` counts only open streams.
        while streams.try_join_next().is_some() {}
        streams.spawn(relay_stream(
            inbound,
            from,
            Arc::clone(&callee),
            Arc::clone(&callers),
        ));
    }
}

/// Connects to the callee and relays both directions until one of them ends.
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
        // The end of the lookup must not end the `select!` below.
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

/// Copies bytes from `from` to `to` under the link's conditions.
///
/// Returns when `from` has ended and all its bytes are written, or when `to` fails.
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
        // Only the writing half ends the `select!`, so that it can drain the line first.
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

/// Sleeps until `time`. Unlike `sleep_until`, it does not wait for a timer tick if `time` has
/// passed.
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
            ends.callee.set_conditions(LinkConditions::PERFECT);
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
