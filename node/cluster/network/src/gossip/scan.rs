//! Checks whether the gossip library may decode a message.
//!
//! The library trusts what it decodes: it unpacks compressed blocks of any size, and its arithmetic
//! fails on a list of nodes that does not fit into a datagram. So this module first reads the
//! structure of a message without unpacking anything, and rejects what exceeds a limit. The layout
//! is that of the pinned version. The tests check it against the library.
//!
//! A message may have a *digest*, which lists the nodes that the sender knows, and a *delta*, which
//! carries their changed keys in blocks.

/// The maximum number of nodes in one message, including restarts within the last minutes.
const MAX_NODES: u16 = 1_000;
/// The maximum length of a node name. An id in hexadecimal is shorter.
const MAX_NODE_NAME: u16 = 64;
/// The maximum number of compressed blocks of one message. The library fills a block with 16 KiB;
/// an empty block can still unpack to 64 KiB.
const MAX_BLOCKS: usize = 512;

/// Lengths of the fields that follow a node's name in a digest: start number, port, and then
/// heartbeat and two versions.
const GENERATION_LEN: usize = 8;
const PORT_LEN: usize = 2;
const COUNTERS_LEN: usize = 24;

/// The length of the header before a digest: magic number, version and message type.
const HEADER_LEN: usize = 4;

// The message types of the library.
const SYN: u8 = 0;
const SYN_ACK: u8 = 1;
const ACK: u8 = 2;
const BAD_CLUSTER: u8 = 3;

/// A node in a digest.
pub struct DigestNode<'a> {
    pub name: &'a [u8],
    /// Name, start number and address. The library distinguishes nodes by these.
    pub id: &'a [u8],
}

/// Removes the nodes that `admits` refuses from the digest of an acceptable message. Returns how
/// many were removed.
pub fn retain_nodes(message: &mut Vec<u8>, admits: impl FnMut(&DigestNode<'_>) -> bool) -> usize {
    let Some((refused, filtered)) = filter_digest(message, admits) else {
        return 0;
    };
    if refused > 0 {
        *message = filtered;
    }
    refused
}

/// Returns the number of refused nodes and the message without them, or `None` if it has no digest.
fn filter_digest(
    message: &[u8],
    mut admits: impl FnMut(&DigestNode<'_>) -> bool,
) -> Option<(usize, Vec<u8>)> {
    let (head, mut rest) = message.split_at_checked(HEADER_LEN)?;
    if !matches!(head.last().copied(), Some(SYN | SYN_ACK)) {
        return None;
    }

    let nodes = read_u16(&mut rest)?;
    let mut kept = Vec::with_capacity(message.len());
    let mut count = 0u16;
    for _ in 0..nodes {
        let before_node = rest;
        let node = read_node(&mut rest)?;
        if admits(&node) {
            kept.extend_from_slice(before_node.get(..before_node.len() - rest.len())?);
            count += 1;
        }
    }

    Some((
        usize::from(nodes - count),
        [head, &count.to_le_bytes(), &kept, rest].concat(),
    ))
}

/// Whether `message` has the library's layout and is within the limits.
pub fn is_acceptable(message: &[u8]) -> bool {
    let mut rest = message;
    skip_message(&mut rest).is_some() && rest.is_empty()
}

/// Advances past one message. Returns `None` if it is malformed or exceeds a limit.
fn skip_message(rest: &mut &[u8]) -> Option<()> {
    const MAGIC: u16 = 45_139;
    const VERSION: u8 = 0;
    if read_u16(rest)? != MAGIC || read_u8(rest)? != VERSION {
        return None;
    }

    match read_u8(rest)? {
        SYN => {
            skip_digest(rest)?;
            let name_len = read_u16(rest)?;
            skip(rest, usize::from(name_len))
        }
        SYN_ACK => {
            skip_digest(rest)?;
            skip_delta(rest)
        }
        ACK => skip_delta(rest),
        BAD_CLUSTER => Some(()),
        _ => None,
    }
}

fn skip_digest(rest: &mut &[u8]) -> Option<()> {
    let nodes = read_u16(rest)?;
    if nodes > MAX_NODES {
        return None;
    }
    for _ in 0..nodes {
        read_node(rest)?;
    }
    Some(())
}

fn read_node<'a>(rest: &mut &'a [u8]) -> Option<DigestNode<'a>> {
    let before_node = *rest;
    let length = read_u16(rest)?;
    if length > MAX_NODE_NAME {
        return None;
    }
    let name = rest.get(..usize::from(length))?;
    skip(rest, name.len() + GENERATION_LEN)?;

    // The IP version determines the length of the address.
    let address_len = match read_u8(rest)? {
        4 => 4,
        6 => 16,
        _ => return None,
    };
    skip(rest, address_len + PORT_LEN)?;

    let id = before_node.get(..before_node.len() - rest.len())?;
    skip(rest, COUNTERS_LEN)?;
    Some(DigestNode { name, id })
}

fn skip_delta(rest: &mut &[u8]) -> Option<()> {
    for _ in 0..=MAX_BLOCKS {
        // The type of the block: 0 ends the delta, 1 is compressed, 2 is uncompressed.
        match read_u8(rest)? {
            0 => return Some(()),
            1 | 2 => {
                let length = read_u16(rest)?;
                skip(rest, usize::from(length))?;
            }
            _ => return None,
        }
    }
    None
}

fn read_u8(rest: &mut &[u8]) -> Option<u8> {
    let (first, tail) = rest.split_first()?;
    *rest = tail;
    Some(*first)
}

fn read_u16(rest: &mut &[u8]) -> Option<u16> {
    let (first, tail) = rest.split_first_chunk()?;
    *rest = tail;
    Some(u16::from_le_bytes(*first))
}

fn skip(rest: &mut &[u8], bytes: usize) -> Option<()> {
    *rest = rest.get(bytes..)?;
    Some(())
}

#[cfg(test)]
mod tests {
    use chitchat::{ChitchatMessage, Deserializable};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const HEAD: [u8; 3] = [0x53, 0xB0, 0];

    fn message(parts: &[&[u8]]) -> Vec<u8> {
        [&HEAD[..], &parts.concat()].concat()
    }

    /// One node of a digest, with a name of `length` bytes at an address of version 4 or 6.
    fn node(length: u16, version: u8) -> Vec<u8> {
        let address = if version == 4 { 4 } else { 16 };
        let rest = GENERATION_LEN + 1 + address + PORT_LEN + COUNTERS_LEN;
        let mut node = [
            &length.to_le_bytes()[..],
            &vec![b'a'; usize::from(length)],
            &vec![0; rest],
        ]
        .concat();
        node[2 + usize::from(length) + GENERATION_LEN] = version;
        node
    }

    fn question(nodes: &[Vec<u8>]) -> Vec<u8> {
        let count = nodes.len() as u16;
        message(&[
            &[0],
            &count.to_le_bytes(),
            &nodes.concat(),
            &4u16.to_le_bytes(),
            b"test",
        ])
    }

    fn blocks(count: usize) -> Vec<u8> {
        let empty = [2, 0, 0].repeat(count);
        message(&[&[2], &empty, &[0]])
    }

    #[test]
    fn messages_of_the_library_are_acceptable_only_at_their_exact_length() {
        let names: Vec<_> = [(1, 4), (16, 6), (MAX_NODE_NAME, 4)]
            .map(|(length, version)| node(length, version))
            .into();
        for good in [
            question(&[]),
            question(&names),
            message(&[&[3]]),
            blocks(0),
            blocks(3),
        ] {
            assert!(is_acceptable(&good));
            assert!(ChitchatMessage::deserialize(&mut good.as_slice()).is_ok());
            assert!(!is_acceptable(&[&good[..], &[0]].concat()));
            for length in 0..good.len() {
                assert!(
                    !is_acceptable(&good[..length]),
                    "{length} of {}",
                    good.len()
                );
            }
        }
    }

    #[test]
    fn a_message_beyond_a_limit_is_not_acceptable() {
        let nodes = |count: u16| {
            let different = (0..count).map(|n| {
                let mut one = node(16, 4);
                one[2..4].copy_from_slice(&n.to_le_bytes());
                one
            });
            question(&different.collect::<Vec<_>>())
        };
        assert!(is_acceptable(&nodes(MAX_NODES)) && !is_acceptable(&nodes(MAX_NODES + 1)));
        assert!(!is_acceptable(&question(&[node(MAX_NODE_NAME + 1, 4)])));
        assert!(is_acceptable(&blocks(MAX_BLOCKS)) && !is_acceptable(&blocks(MAX_BLOCKS + 1)));
    }

    #[test]
    fn another_version_or_kind_is_not_acceptable() {
        for bad in [
            [0x54, 0xB0, 0, 3],
            [0x53, 0xB0, 1, 3],
            [0x53, 0xB0, 0, 4],
            [0x53, 0xB0, 0, 255],
        ] {
            assert!(!is_acceptable(&bad));
        }
        assert!(!is_acceptable(&question(&[node(1, 5)])));
    }

    proptest! {
        #[test]
        fn every_short_message_that_the_library_can_decode_is_acceptable(
            mut bytes in vec(any::<u8>(), 0..100),
            kind in 0u8..4,
        ) {
            is_acceptable(&bytes);
            if bytes.len() >= 4 {
                bytes[..3].copy_from_slice(&HEAD);
                bytes[3] = kind;
            }
            let walked = is_acceptable(&bytes);
            let mut rest = bytes.as_slice();
            if ChitchatMessage::deserialize(&mut rest).is_ok() && rest.is_empty() {
                prop_assert!(walked);
            }
        }
    }
}
