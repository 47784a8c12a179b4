//! Reassembles bodies from their frames, within limits.
//!
//! The first frame of a body announces its length. So the receiver refuses a body that is too large
//! before it arrives. It allocates memory for the bytes that have come, not for the announced
//! length. Parts of a call that is not being assembled are ignored: that call was refused or
//! cancelled while they were in transit. A body that is longer than announced, or a second body
//! under the same call number, violates the protocol.

use std::collections::HashMap;

use bytes::{Bytes, BytesMut};

/// Bodies up to this size are copied out of the receive buffer. A slice would keep the whole buffer
/// in memory.
const COPY_THRESHOLD: usize = 16 << 10;
/// The minimum that one open body counts towards the limit. Otherwise many short ones would have no
/// limit.
const MIN_CHARGE: usize = 4 << 10;
/// The maximum memory that is allocated before the body has arrived.
const MAX_INITIAL_CAPACITY: usize = 256 << 10;

/// The partly received bodies of one link, by call number. `H` is the head of a message.
#[derive(Debug)]
pub(super) struct BodyAssembler<H> {
    open: HashMap<u64, OpenMessage<H>>,
    /// Sum of the announced lengths of all open bodies.
    reserved_bytes: usize,
    max_body: usize,
    max_reserved_bytes: usize,
}

#[derive(Debug)]
struct OpenMessage<H> {
    head: H,
    length: usize,
    body: BytesMut,
}

/// The outcome of receiving the first frame of a body.
#[derive(Debug, PartialEq)]
pub(super) enum FirstFrame<H> {
    Whole(H, Bytes),
    /// More parts will follow.
    Open,
    /// The body is longer than `max_body`.
    TooLarge(H),
    /// Together with the open bodies it would exceed `max_reserved_bytes`.
    NoCapacity(H),
}

/// The peer broke the protocol. The link must end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(super) struct ProtocolViolation(pub &'static str);

impl<H> BodyAssembler<H> {
    pub fn new(max_body: usize, max_reserved_bytes: usize) -> Self {
        Self {
            open: HashMap::new(),
            reserved_bytes: 0,
            max_body,
            max_reserved_bytes: max_reserved_bytes.max(max_body),
        }
    }

    /// Handles the first frame of a body whose announced size is `length`.
    pub fn begin(
        &mut self,
        call: u64,
        head: H,
        length: u64,
        first: Bytes,
    ) -> Result<FirstFrame<H>, ProtocolViolation> {
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if first.len() > length {
            return Err(ProtocolViolation("a body is longer than announced"));
        }
        if length > self.max_body {
            return Ok(FirstFrame::TooLarge(head));
        }
        if first.len() == length {
            return Ok(FirstFrame::Whole(head, detach_if_small(first)));
        }

        if self.reserved_bytes.saturating_add(charge(length)) > self.max_reserved_bytes {
            return Ok(FirstFrame::NoCapacity(head));
        }
        if self.open.contains_key(&call) {
            return Err(ProtocolViolation("two bodies have the same call number"));
        }

        let mut body = BytesMut::with_capacity(length.min(MAX_INITIAL_CAPACITY));
        body.extend_from_slice(&first);
        self.reserved_bytes += charge(length);
        self.open.insert(call, OpenMessage { head, length, body });
        Ok(FirstFrame::Open)
    }

    /// Adds the next part of a body. Returns the whole body with its last part.
    pub fn add_part(
        &mut self,
        call: u64,
        bytes: &Bytes,
    ) -> Result<Option<(H, Bytes)>, ProtocolViolation> {
        let Some(open) = self.open.get_mut(&call) else {
            return Ok(None);
        };
        if bytes.len() > open.length - open.body.len() {
            return Err(ProtocolViolation("a body is longer than announced"));
        }

        open.body.extend_from_slice(bytes);
        if open.body.len() < open.length {
            return Ok(None);
        }
        Ok(self
            .forget(call)
            .map(|open| (open.head, open.body.freeze())))
    }

    /// Discards an open body whose call has ended.
    pub fn drop_call(&mut self, call: u64) {
        self.forget(call);
    }

    fn forget(&mut self, call: u64) -> Option<OpenMessage<H>> {
        let open = self.open.remove(&call)?;
        self.reserved_bytes -= charge(open.length);
        Some(open)
    }
}

fn charge(length: usize) -> usize {
    length.max(MIN_CHARGE)
}

fn detach_if_small(body: Bytes) -> Bytes {
    if body.len() <= COPY_THRESHOLD {
        Bytes::copy_from_slice(&body)
    } else {
        body
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(length: usize) -> Bytes {
        (0..length).map(|n| n as u8).collect()
    }

    fn gathering() -> BodyAssembler<char> {
        BodyAssembler::new(100_000, 150_000)
    }

    #[test]
    fn a_body_is_put_together_from_parts_of_any_size() {
        for cuts in [
            vec![100_000],
            vec![0, 100_000],
            vec![1, 99_998, 1],
            vec![50_000, 0, 50_000],
        ] {
            let (mut gathering, whole) = (gathering(), bytes(100_000));
            let mut at = 0;
            let mut parts = cuts.iter().map(|length| {
                at += length;
                whole.slice(at - length..at)
            });
            let begun = gathering
                .begin(1, 'a', 100_000, parts.next().unwrap())
                .unwrap();
            let mut result = match begun {
                FirstFrame::Whole(head, body) => Some((head, body)),
                FirstFrame::Open => None,
                other @ (FirstFrame::TooLarge(_) | FirstFrame::NoCapacity(_)) => {
                    panic!("{other:?}")
                }
            };
            for part in parts {
                assert!(result.is_none());
                result = gathering.add_part(1, &part).unwrap();
            }
            assert_eq!(result, Some(('a', whole.clone())), "{cuts:?}");
            assert_eq!((gathering.reserved_bytes, gathering.open.len()), (0, 0));
        }
    }

    #[test]
    fn announced_lengths_count_towards_the_limit() {
        let mut gathering = gathering();
        assert_eq!(
            gathering.begin(1, 'a', 100_001, bytes(1)),
            Ok(FirstFrame::TooLarge('a'))
        );
        assert_eq!(
            gathering.begin(1, 'a', u64::MAX, bytes(1)),
            Ok(FirstFrame::TooLarge('a'))
        );
        assert_eq!(
            gathering.begin(2, 'b', 100_000, bytes(1)),
            Ok(FirstFrame::Open)
        );
        assert_eq!(
            gathering.begin(3, 'c', 50_001, bytes(1)),
            Ok(FirstFrame::NoCapacity('c'))
        );
        assert_eq!(
            gathering.begin(3, 'c', 50_000, bytes(1)),
            Ok(FirstFrame::Open)
        );
        assert_eq!(
            gathering.begin(4, 'd', 2, bytes(1)),
            Ok(FirstFrame::NoCapacity('d'))
        );
        assert_eq!(
            gathering.begin(5, 'e', 3, bytes(3)),
            Ok(FirstFrame::Whole('e', bytes(3)))
        );
        gathering.drop_call(2);
        assert_eq!(
            gathering.begin(4, 'd', 100_000, bytes(1)),
            Ok(FirstFrame::Open)
        );
    }

    #[test]
    fn an_announced_length_allocates_no_memory() {
        let mut gathering = BodyAssembler::new(1 << 30, 1 << 40);
        for call in 0..1_000 {
            assert_eq!(
                gathering.begin(call, 'a', 1 << 30, Bytes::new()),
                Ok(FirstFrame::Open)
            );
        }
        let set_aside: usize = gathering
            .open
            .values()
            .map(|open| open.body.capacity())
            .sum();
        assert!(set_aside <= 1_000 * MAX_INITIAL_CAPACITY);
    }

    #[test]
    fn the_number_of_open_short_bodies_is_limited() {
        let mut gathering = BodyAssembler::new(100, 10 * MIN_CHARGE);
        let open = (0..100)
            .filter(|call| gathering.begin(*call, 'a', 1, Bytes::new()) == Ok(FirstFrame::Open))
            .count();
        assert_eq!(open, 10);
    }

    #[test]
    fn a_body_longer_than_announced_is_a_violation() {
        let mut gathering = gathering();
        assert!(gathering.begin(1, 'a', 2, bytes(3)).is_err());
        gathering.begin(2, 'b', 4, bytes(3)).unwrap();
        assert!(gathering.add_part(2, &bytes(2)).is_err());
        assert!(gathering.begin(2, 'c', 9, bytes(3)).is_err());
    }

    #[test]
    fn parts_of_an_unknown_call_are_ignored() {
        let mut gathering = gathering();
        assert_eq!(gathering.add_part(1, &bytes(10)), Ok(None));
        gathering.begin(2, 'b', 4, bytes(3)).unwrap();
        gathering.drop_call(2);
        assert_eq!(gathering.add_part(2, &bytes(10)), Ok(None));
    }

    #[test]
    fn a_small_body_does_not_keep_the_receive_buffer() {
        let buffer = bytes(100_000);
        let body = buffer.slice(10..20);
        let FirstFrame::Whole(_, kept) = gathering().begin(1, 'a', 10, body.clone()).unwrap()
        else {
            panic!("not whole")
        };
        assert_eq!(kept, body);
        assert_ne!(kept.as_ptr(), body.as_ptr());
    }
}
