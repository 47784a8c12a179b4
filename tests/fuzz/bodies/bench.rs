//! Responses that the load generator of `callboard bench` reads.

use callboard_bench::http::{BodyLength, find_head_end, parse as parse_head};

/// The parsed head of a response has the size that was found for it.
pub fn bench_head(data: &[u8]) {
    let Some(size) = find_head_end(data, 0) else {
        return;
    };
    assert!(data[..size].ends_with(b"\r\n\r\n"));
    if let Some(head) = parse_head(&data[..size]) {
        assert!(head.size == size && (head.status >= 200 || head.length == BodyLength::Known(0)));
    }
}
