//! Links that are not used close, and callers do not notice it.

use std::time::Duration;

use bytes::Bytes;
use callboard_proto::peer::{Frame, TunnelPacket, TunnelStep};
use futures_util::future::poll_immediate;

use super::rig_test::*;
use super::*;

const PERIOD: Duration = Duration::from_millis(20);

/// Two nodes. The first has the address of the second, and closes idle links soon.
fn thrifty_pair(handlers: PeerHandlers) -> (PeerNode, PeerNode) {
    let soon = PeerConfig {
        idle_timeout: PERIOD,
        connect_wait: LONG_TIMEOUT,
        ..config()
    };
    let (a, b) = (
        PeerNode::with_config(identity(1), soon, PeerHandlers::new()),
        PeerNode::new(2, handlers),
    );
    a.add_peer(&b);
    (a, b)
}

#[tokio::test]
async fn an_idle_link_closes_without_a_fault_and_the_next_call_makes_another() {
    let (a, b) = thrifty_pair(echo());
    let tasks = a.tasks.count();
    for round in 1..=2 {
        assert_eq!(a.call(&b, "x").await.unwrap(), "x");
        wait_until("the end of the link and its tasks", || {
            a.tasks.count() == tasks
        })
        .await;
        assert!(!a.peers.is_connected(b.id(), PeerLane::Calls) && !a.peers.is_cut_off(b.id()));
        let counts = a.peers.counters();
        assert_eq!(
            (counts.links_dialled, counts.links_lost, counts.reconnects),
            (round, 0, 0)
        );
    }
}

#[tokio::test]
async fn a_raft_lane_stays_open() {
    let (a, b) = thrifty_pair(echo());
    a.peers
        .call(
            b.id(),
            PeerLane::Raft,
            Kind::ActorRequest,
            Bytes::new(),
            LONG_TIMEOUT,
        )
        .await
        .unwrap();
    for _ in 0..2 {
        a.call(&b, "x").await.unwrap();
        wait_until("the end of the other link", || {
            !a.peers.is_connected(b.id(), PeerLane::Calls)
        })
        .await;
    }
    assert!(a.peers.is_connected(b.id(), PeerLane::Raft));
}

#[tokio::test(start_paused = true)]
async fn a_link_is_in_use_with_a_waiting_call_or_a_tunnel_but_not_with_beats() {
    let made = || {
        let limits = PeerConfig::default().calls;
        PeerLink::new(
            limits,
            Frame::default(),
            Arc::default(),
            Arc::default(),
            CancellationToken::new(),
        )
    };
    let packet = |step: TunnelStep| TunnelPacket {
        step: step.into(),
        ..TunnelPacket::default()
    };
    let arrives = |step| {
        one_frame(
            0,
            callboard_proto::peer::frame::Content::Tunnel(packet(step)),
        )
    };
    let (beating, sending, receiving, waiting) = (made(), made(), made(), made());
    let _call = waiting
        .submit(Kind::ActorRequest, LONG_TIMEOUT, &mut Bytes::new())
        .unwrap();
    let mut used = [&sending, &receiving, &waiting].map(|link| Box::pin(link.idle(PERIOD)));
    for _ in 0..4 {
        assert!(sending.send_packet(packet(TunnelStep::Data)));
        assert!(receiving.on_frames(arrives(TunnelStep::Datagram)).is_ok());
        for (at, idle) in used.iter_mut().enumerate() {
            assert!(
                poll_immediate(idle).await.is_none(),
                "link {at} counts as idle"
            );
        }
        assert!(beating.send_packet(packet(TunnelStep::Beat)));
        assert!(beating.on_frames(arrives(TunnelStep::Beat)).is_ok());
        tokio::time::timeout(PERIOD * 3 / 2, beating.idle(PERIOD))
            .await
            .expect("beats are no use");
    }
}
