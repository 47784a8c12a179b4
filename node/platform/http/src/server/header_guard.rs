//! Limits the header blocks of an HTTP/2 connection before they are decoded.
//!
//! One byte of HPACK can repeat a header, which then needs about a hundred bytes of memory. The
//! HTTP/2 library limits only the size of one block, and some ports must allow megabytes. It also
//! keeps a block that never ends. So this module follows the frames that a client sends, and counts
//! the fields and bytes of each block. It decodes no text.
//!
//! Sources: RFC 9113, sections 4.1, 6.2 and 6.10 (frames), and RFC 7541, sections 5 and 6 (HPACK).

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use callboard_base::held::HeldMemory;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The first bytes of an HTTP/2 connection.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The maximum number of fields in a block. A larger block ends its connection. An API proxy of the
/// ingress can give a message 1,000 headers, and nodes add some.
const MAX_FIELDS: usize = 1_200;
/// The number of fields after which the connection yields to other tasks. The library decodes all
/// that it can read before it hands out the first request.
const FIELDS_PER_YIELD: usize = 4_096;

const FRAME_HEAD: usize = 9;
const HEADERS: u8 = 1;
const PUSH_PROMISE: u8 = 5;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// The server's side of an HTTP/2 connection, from its preface on. A read fails if a header block
/// has more than 1,200 fields, or if [`HeldMemory::for_head`] cannot reserve memory for an
/// unfinished one.
pub struct HeaderGuard<S> {
    inner: S,
    frames: FrameScanner,
    /// The memory reserved for the block that is still arriving.
    unfinished: Option<HeldMemory>,
}

impl<S> HeaderGuard<S> {
    /// Guards a stream from which nothing has been read.
    pub fn new(inner: S) -> Self {
        Self {
            inner,
            frames: FrameScanner {
                skip_before: PREFACE.len(),
                ..FrameScanner::default()
            },
            unfinished: None,
        }
    }

    /// Scans bytes that have just arrived, and reserves the memory of the unfinished block.
    fn scan_and_reserve(&mut self, input: &[u8]) -> io::Result<()> {
        self.frames.scan(input)?;

        let BlockScanner { fields, bytes, .. } = self.frames.block;
        // Release the old reservation first, so that the block does not count twice.
        drop(self.unfinished.take());
        self.unfinished =
            Some(HeldMemory::for_head(fields, bytes).ok_or(io::ErrorKind::OutOfMemory)?);
        Ok(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HeaderGuard<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.frames.fields_since_yield >= FIELDS_PER_YIELD {
            self.frames.fields_since_yield = 0;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        let filled_before = buf.filled().len();
        ready!(Pin::new(&mut self.inner).poll_read(cx, buf))?;

        let result = self.scan_and_reserve(&buf.filled()[filled_before..]);
        // A failed read must not return any bytes.
        Poll::Ready(result.inspect_err(|_| buf.set_filled(filled_before)))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for HeaderGuard<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

/// Finds the fragments of header blocks. The library refuses invalid frames, so this need not.
#[derive(Default)]
struct FrameScanner {
    /// The head of the next frame, and the length of its padding if it is a padded HEADERS frame.
    head: [u8; FRAME_HEAD + 1],
    head_length: usize,
    /// The bytes that are left of the current frame: before its fragment, of the fragment, and
    /// after it.
    skip_before: usize,
    fragment_remaining: usize,
    skip_after: usize,
    ends_block: bool,
    block: BlockScanner,
    fields_since_yield: usize,
}

impl FrameScanner {
    fn scan(&mut self, mut input: &[u8]) -> io::Result<()> {
        loop {
            take_up_to(&mut input, &mut self.skip_before);
            self.block
                .scan(take_up_to(&mut input, &mut self.fragment_remaining))?;
            take_up_to(&mut input, &mut self.skip_after);
            let is_frame_complete =
                self.skip_before + self.fragment_remaining + self.skip_after == 0;
            if is_frame_complete && self.ends_block {
                self.ends_block = false;
                self.fields_since_yield += std::mem::take(&mut self.block).fields;
            }

            // After a complete head, one more byte may be missing: the length of the padding.
            let mut missing = FRAME_HEAD.saturating_sub(self.head_length).max(1);
            let part = take_up_to(&mut input, &mut missing);
            if part.is_empty() {
                return Ok(());
            }

            self.head[self.head_length..][..part.len()].copy_from_slice(part);
            self.head_length += part.len();
            self.on_head()?;
        }
    }

    /// Begins the next frame, if its head is complete.
    fn on_head(&mut self) -> io::Result<()> {
        let [high, middle, low, kind, flags, .., padding] = self.head;
        let has_flag = |flag: u8| kind == HEADERS && flags & flag != 0;
        let pad_length_bytes = usize::from(has_flag(PADDED));
        if self.head_length < FRAME_HEAD + pad_length_bytes {
            return Ok(());
        }

        self.head_length = 0;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        match kind {
            HEADERS | CONTINUATION => {
                if kind == HEADERS {
                    // Start a new block even if the last one has not ended, because the library
                    // drops a malformed block before its end.
                    self.fields_since_yield += std::mem::take(&mut self.block).fields;
                }
                self.skip_before = if has_flag(PRIORITY) {
                    PRIORITY_BYTES
                } else {
                    0
                };
                self.skip_after = if has_flag(PADDED) {
                    usize::from(padding)
                } else {
                    0
                };
                let overhead = pad_length_bytes + self.skip_before + self.skip_after;
                self.fragment_remaining = length
                    .checked_sub(overhead)
                    .ok_or(io::ErrorKind::InvalidData)?;
                self.ends_block = flags & END_HEADERS != 0;
            }
            // The library would refuse it only after it has decoded the block.
            PUSH_PROMISE => return Err(io::Error::other("a client has sent PUSH_PROMISE")),
            _ => self.skip_before = length,
        }
        Ok(())
    }
}

/// Measures one block. A field is an integer and up to two strings. A string is an integer and that
/// many bytes.
#[derive(Default)]
struct BlockScanner {
    fields: usize,
    bytes: usize,
    /// The strings of the current field that have not begun.
    pending_strings: u8,
    /// The bytes that are left of the current string.
    string_remaining: usize,
    next: HpackByte,
}

/// The meaning of the next byte outside of a string.
#[derive(Default, Clone, Copy)]
enum HpackByte {
    /// The first byte of a field, or of a string's length.
    #[default]
    First,
    /// A continuation byte of a field's table index.
    RestOfIndex,
    /// A continuation byte of a string's length. Its low seven bits, times `weight`, add to `sum`.
    RestOfLength { sum: usize, weight: usize },
}

impl BlockScanner {
    fn scan(&mut self, mut input: &[u8]) -> io::Result<()> {
        self.bytes += input.len();
        while self.fields <= MAX_FIELDS {
            take_up_to(&mut input, &mut self.string_remaining);
            let Some(byte) = input.split_off_first() else {
                return Ok(());
            };
            self.next = self.on_byte(*byte);
        }
        Err(io::Error::other("a header block has too many fields"))
    }

    fn on_byte(&mut self, byte: u8) -> HpackByte {
        let value = usize::from(byte & 0x7f);
        let has_more = byte & 0x80 != 0;
        match self.next {
            HpackByte::First if self.pending_strings == 0 => return self.begin_field(byte),
            HpackByte::First => {
                self.pending_strings -= 1;
                if value == 0x7f {
                    return HpackByte::RestOfLength {
                        sum: value,
                        weight: 1,
                    };
                }
                self.string_remaining = value;
            }
            HpackByte::RestOfIndex if has_more => return HpackByte::RestOfIndex,
            HpackByte::RestOfIndex => {}
            HpackByte::RestOfLength { sum, weight } => {
                let sum = sum.saturating_add(value.saturating_mul(weight));
                if has_more {
                    return HpackByte::RestOfLength {
                        sum,
                        weight: weight.saturating_mul(0x80),
                    };
                }
                self.string_remaining = sum;
            }
        }
        HpackByte::First
    }

    fn begin_field(&mut self, byte: u8) -> HpackByte {
        let (index_mask, is_literal) = match byte {
            0x80.. => (0x7f, false),
            0x40..0x80 => (0x3f, true),
            // A change of the table's size counts as a field.
            0x20..0x40 => (0x1f, false),
            ..0x20 => (0x0f, true),
        };

        let index = byte & index_mask;
        self.fields += 1;
        self.pending_strings = match (is_literal, index) {
            (false, _) => 0,
            // With the index 0, both the name and the value are strings.
            (true, 0) => 2,
            (true, _) => 1,
        };

        if index == index_mask {
            HpackByte::RestOfIndex
        } else {
            HpackByte::First
        }
    }
}

/// Removes up to `remaining` bytes from the input, and subtracts their number from `remaining`.
fn take_up_to<'a>(input: &mut &'a [u8], remaining: &mut usize) -> &'a [u8] {
    let (taken, rest) = input.split_at(input.len().min(*remaining));
    *remaining -= taken.len();
    *input = rest;
    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        [
            &(payload.len() as u32).to_be_bytes()[1..],
            &[kind, flags, 0, 0, 0, 1],
            payload,
        ]
        .concat()
    }

    #[test]
    fn fields_of_all_forms_are_counted_however_frames_and_reads_divide_them() {
        let long_value = [&[0x41, 0xff, 0x81, 0x01][..], &[0x82; 256]].concat();
        let forms: [&[u8]; 6] = [
            &[0x82],
            &[0xff, 0x80, 0x01],
            &[0x40, 1, b'a', 0],
            &[0x1f, 0x10, 1, 0x82],
            &[0x3f, 0x01],
            &long_value,
        ];
        for (form, read) in forms
            .into_iter()
            .flat_map(|form| [1, 7, 16_384].map(|read| (form, read)))
        {
            for fields in [MAX_FIELDS, MAX_FIELDS + 1] {
                let block = form.repeat(fields);
                let (first, second) = block.split_at(101);
                let request = [
                    frame(
                        HEADERS,
                        PADDED | PRIORITY,
                        &[&[2][..], &[0x82; 5], first, &[0x82; 2]].concat(),
                    ),
                    frame(CONTINUATION, 0, second),
                    frame(CONTINUATION, END_HEADERS, &[]),
                    frame(0, 0, &[0x82; 2_000]),
                ];
                let mut frames = FrameScanner::default();
                let passes = request
                    .concat()
                    .repeat(2)
                    .chunks(read)
                    .all(|part| frames.scan(part).is_ok());
                assert_eq!(
                    passes,
                    fields == MAX_FIELDS,
                    "{fields} times {form:?} in reads of {read}"
                );
                assert!(
                    !passes || frames.block.bytes == 0,
                    "a block that has ended holds no memory"
                );
            }
        }
        assert!(
            FrameScanner::default()
                .scan(&frame(PUSH_PROMISE, 0, &[0; 4]))
                .is_err()
        );
    }
}
