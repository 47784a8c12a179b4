//! Messages arrive completely or not at all, and only with the right key. Incomplete messages use
//! limited memory.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

fn from(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

const NOW: Timestamp = Timestamp::from_secs(1_800_000_000);

fn key(byte: u8) -> ClusterKeys {
    ClusterKeys::new([[byte; 32]])
}

fn message(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at * 7 % 251) as u8).collect()
}

/// The messages that `assembler` completes with `datagrams`.
fn assembled(assembler: &mut MessageAssembler, datagrams: &[Vec<u8>]) -> Vec<Vec<u8>> {
    datagrams
        .iter()
        .filter_map(|datagram| assembler.receive(from(1), datagram, NOW).unwrap())
        .collect()
}

#[test]
fn a_message_arrives_once_in_any_order_of_its_parts() {
    for key in [ClusterKeys::from_cluster_id(ClusterId(1)), key(1)] {
        for length in [
            1,
            2,
            MAX_DATAGRAM_LEN - HEADER_LEN - SEAL_LEN,
            MAX_DATAGRAM_LEN - HEADER_LEN - SEAL_LEN + 1,
            5_000,
            MAX_MESSAGE,
        ] {
            let sent = message(length);
            let mut datagrams = MessageSplitter::new(key.clone(), 9)
                .split(&sent, NOW)
                .unwrap();
            assert!(
                datagrams
                    .iter()
                    .all(|datagram| datagram.len() <= MAX_DATAGRAM_LEN)
            );
            assert_eq!(
                assembled(&mut MessageAssembler::new(key.clone()), &datagrams),
                [sent.as_slice()],
                "{length}"
            );
            datagrams.reverse();
            datagrams.extend(datagrams.last().cloned().filter(|_| datagrams.len() > 1));
            assert_eq!(
                assembled(&mut MessageAssembler::new(key.clone()), &datagrams),
                [sent],
                "{length}"
            );
        }
    }
}

#[test]
fn empty_and_too_long_messages_are_not_sent() {
    let mut splitter = MessageSplitter::new(key(1), 0);
    assert_eq!(splitter.split(&[], NOW), None);
    assert_eq!(splitter.split(&message(MAX_MESSAGE + 1), NOW), None);
}

#[test]
fn a_message_without_one_of_its_parts_does_not_arrive() {
    let datagrams = MessageSplitter::new(key(1), 1)
        .split(&message(10_000), NOW)
        .unwrap();
    for missing in 0..datagrams.len() {
        let mut some = datagrams.clone();
        some.remove(missing);
        assert_eq!(
            assembled(&mut MessageAssembler::new(key(1)), &some),
            Vec::<Vec<u8>>::new()
        );
    }
}

#[test]
fn parts_of_different_senders_and_messages_are_not_mixed() {
    let (one, other) = (message(3_000), vec![0xFF; 3_000]);
    let ours = MessageSplitter::new(key(1), 5).split(&one, NOW).unwrap();
    let theirs = MessageSplitter::new(key(1), 5).split(&other, NOW).unwrap();
    let mut assembler = MessageAssembler::new(key(1));
    let mut arrived = Vec::new();
    for (a, b) in ours.iter().zip(&theirs) {
        arrived.extend(assembler.receive(from(1), a, NOW).unwrap());
        arrived.extend(assembler.receive(from(2), b, NOW).unwrap());
    }
    assert_eq!(arrived, [one, other]);
}

#[test]
fn nodes_with_different_keys_drop_each_others_datagrams() {
    let of_cluster = |id| ClusterKeys::from_cluster_id(ClusterId(id));
    let kinds = [of_cluster(1), of_cluster(2), key(1), key(2)];
    for sender in &kinds {
        for receiver in &kinds {
            let same = std::ptr::eq(sender, receiver);
            let datagrams = MessageSplitter::new(sender.clone(), 1)
                .split(&message(50), NOW)
                .unwrap();
            let response =
                MessageAssembler::new(receiver.clone()).receive(from(1), &datagrams[0], NOW);
            assert_eq!(
                response,
                if same {
                    Ok(Some(message(50)))
                } else {
                    Err(DatagramRefusal::Forged)
                }
            );
        }
    }
}

#[test]
fn a_sealed_datagram_with_any_bit_changed_is_refused() {
    let datagram = MessageSplitter::new(key(1), 1)
        .split(&message(40), NOW)
        .unwrap()
        .remove(0);
    for bit in 0..datagram.len() * 8 {
        let mut changed = datagram.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        assert!(
            MessageAssembler::new(key(1))
                .receive(from(1), &changed, NOW)
                .is_err(),
            "bit {bit}"
        );
    }
}

#[test]
fn a_tag_of_any_known_key_is_accepted() {
    let ring = |bytes: &[u8]| ClusterKeys::new(bytes.iter().map(|byte| [*byte; 32]));
    let accepts = |by: &[u8], of: &[u8]| {
        let datagrams = MessageSplitter::new(ring(of), 1)
            .split(&message(50), NOW)
            .unwrap();
        MessageAssembler::new(ring(by))
            .receive(from(1), &datagrams[0], NOW)
            .is_ok()
    };
    assert!(accepts(&[2, 1], &[1]) && accepts(&[2, 1], &[2]) && !accepts(&[1], &[2, 1]));
    let keys = ClusterKeys::new([]);
    let mut splitter = MessageSplitter::new(keys.clone(), 1);
    assert_eq!(
        splitter.split(&message(50), NOW),
        None,
        "nothing is sent before there is a key"
    );
    keys.replace([[1; 32]]);
    assert!(splitter.split(&message(50), NOW).is_some());
}

#[test]
fn a_datagram_with_a_time_too_far_from_now_is_dropped() {
    let datagram = MessageSplitter::new(key(1), 1)
        .split(&message(40), NOW)
        .unwrap()
        .remove(0);
    let taken = |now| {
        MessageAssembler::new(key(1))
            .receive(from(1), &datagram, now)
            .map(|_| ())
    };
    let before = |span: Duration| Timestamp::from_micros(NOW.as_micros() - span.as_micros() as i64);
    for now in [
        NOW,
        NOW.saturating_add(MAX_DATAGRAM_AGE),
        before(MAX_DATAGRAM_AGE),
    ] {
        assert_eq!(taken(now), Ok(()));
    }
    for now in [
        NOW.saturating_add(MAX_DATAGRAM_AGE * 2),
        before(MAX_DATAGRAM_AGE * 2),
        Timestamp::MAX,
        Timestamp::MIN,
    ] {
        assert_eq!(taken(now), Err(DatagramRefusal::Stale));
    }
}

#[test]
fn incomplete_messages_are_limited_in_number_and_size() {
    let mut assembler = MessageAssembler::new(key(1));
    let mut last = Vec::new();
    for number in 0..1_000 {
        last = MessageSplitter::new(key(1), number)
            .split(&message(MAX_MESSAGE), NOW)
            .unwrap();
        for part in &last[1..] {
            assert_eq!(assembler.receive(from(number as u16), part, NOW), Ok(None));
        }
        assert!(assembler.pending.len() <= MAX_PENDING && assembler.bytes <= MAX_PENDING_BYTES);
        assert_eq!(assembler.order.len(), assembler.pending.len());
    }
    assert_eq!(
        assembler.receive(from(999), &last[0], NOW),
        Ok(Some(message(MAX_MESSAGE)))
    );
    assert_eq!(
        assembler.bytes,
        assembler
            .pending
            .values()
            .map(|pending| pending.bytes)
            .sum::<usize>()
    );
}

#[test]
fn debug_output_does_not_show_the_key() {
    assert_eq!(
        format!("{:?}", ClusterKeys::new([[7; 32]])),
        "ClusterKeys(..)"
    );
}

proptest! {
    #[test]
    fn any_datagrams_are_handled_without_a_panic_and_within_the_limits(
        datagrams in vec((0u16..4, vec(any::<u8>(), 0..64)), 0..200),
        shaped: bool,
    ) {
        let mut assembler = MessageAssembler::new(key(1));
        for (port, mut datagram) in datagrams {
            if shaped && datagram.len() >= 2 {
                datagram[0] = MAGIC;
                datagram[1] = SEALED;
            }
            let _ = assembler.receive(from(port), &datagram, NOW);
            prop_assert!(assembler.pending.len() <= MAX_PENDING);
            prop_assert_eq!(assembler.bytes, assembler.pending.values().map(|pending| pending.bytes).sum::<usize>());
        }
    }

    #[test]
    fn messages_whose_parts_are_interleaved_all_arrive(
        lengths in vec(1usize..8_000, 1..8),
        order in any::<prop::sample::Index>(),
    ) {
        let mut splitter = MessageSplitter::new(key(3), u32::MAX - 2);
        let mut all: Vec<_> = lengths.iter().flat_map(|length| splitter.split(&message(*length), NOW).unwrap()).collect();
        let start = order.index(all.len());
        all.rotate_left(start);
        let mut arrived: Vec<_> = assembled(&mut MessageAssembler::new(key(3)), &all).iter().map(Vec::len).collect();
        arrived.sort_unstable();
        let mut wanted = lengths;
        wanted.sort_unstable();
        prop_assert_eq!(arrived, wanted);
    }
}

#[test]
fn a_question_names_its_cluster_to_a_node_without_the_keys() {
    for nodes in [1, 40] {
        let query = crate::gossip::admitted::tests::question(1..=nodes);
        let mut splitter = super::MessageSplitter::new(super::ClusterKeys::new([[9; 32]]), 0);
        let datagrams = splitter
            .split(&query, callboard_types::Timestamp::MIN)
            .unwrap();
        let naming = |name| {
            datagrams
                .iter()
                .filter(|datagram| super::names_cluster(datagram, name))
                .count()
        };
        assert_eq!((naming("test"), naming("est"), naming("other")), (1, 0, 0));
        assert!((0..60).all(|length| !super::names_cluster(&datagrams[0][..length], "test")));
    }
}
