//! Runs every decoder of external input with a limited, repeatable set of broken inputs.
//!
//! A fuzz body (`fuzz/bodies`) runs a decoder and checks the result. Here each body gets its
//! hand-written seeds (`fuzz/seeds/<name>/`), their beginnings, and mutations of them. A fixed
//! random seed gives every run the same inputs. If a body panics, does not return or takes too much
//! memory, its test fails and shows the input.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use callboard_tests::docs::root;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// Inputs per body.
const INPUTS: usize = 2_000;
/// Longest input, in bytes.
const MAX_INPUT: usize = 4_096;
/// Beginnings of one seed.
const MAX_PREFIXES: usize = 64;
/// A body that takes this long for one input hangs.
const HANGS: Duration = Duration::from_secs(60);
/// The most memory of this process, as in `make fuzz`.
const MEMORY_KIB: u64 = 512 << 10;
/// How often the memory is checked while a body runs.
const CHECK_EVERY: Duration = Duration::from_millis(50);
/// Bytes that have a meaning in some grammar.
const TELLING: &[u8] = b"\0\x01\x7f\x80\xff/.%+-:;,=&?#|\"'\\{}[]<>()@$*~_ \t\r\n09aAzZeE";

type Body = fn(&[u8]);

#[macro_use]
#[path = "../fuzz/bodies/all.rs"]
mod bodies;

macro_rules! test_each {
    ($($body:ident,)*) => {
        const BODIES: &[&str] = &[$(stringify!($body),)*];

        mod no_input_breaks {
            $(#[test]
            fn $body() {
                super::drive(stringify!($body), super::bodies::$body, super::HANGS, super::MEMORY_KIB);
            })*
        }
    };
}

with_every_body!(test_each);

/// Runs a body with all its inputs, on a separate thread so that the test notices a hang.
fn drive(target: &str, body: Body, timeout: Duration, memory_kib: u64) {
    let inputs = inputs(target);
    let (begins, begun) = mpsc::channel();
    let runner = std::thread::spawn(move || {
        for input in inputs {
            begins.send(input.clone()).expect("the test waits");
            body(&input);
        }
    });
    let mut input = Vec::new();
    let mut waited = Duration::ZERO;
    loop {
        let next = begun.recv_timeout(CHECK_EVERY);
        // Bodies run side by side, so the cause is among the first that fail.
        assert!(
            peak_memory_kib() <= memory_kib,
            "{target} is out of memory at b\"{}\"",
            input.escape_ascii()
        );
        match next {
            Ok(next) => {
                input = next;
                waited = Duration::ZERO;
            }
            Err(RecvTimeoutError::Timeout) => waited += CHECK_EVERY,
            Err(RecvTimeoutError::Disconnected) => break,
        }
        assert!(
            waited < timeout,
            "{target} does not come back from b\"{}\"",
            input.escape_ascii()
        );
    }
    assert!(
        runner.join().is_ok(),
        "{target} panics at b\"{}\"",
        input.escape_ascii()
    );
}

fn peak_memory_kib() -> u64 {
    let status =
        std::fs::read_to_string("/proc/self/status").expect("read the status of the process");
    let peak = status.lines().find_map(|line| {
        line.strip_prefix("VmHWM:")?
            .trim_end_matches("kB")
            .trim()
            .parse()
            .ok()
    });
    peak.expect("the status has the peak of the memory")
}

/// The inputs of a body: its seeds, their beginnings, and mutations up to [`INPUTS`].
fn inputs(target: &str) -> Vec<Vec<u8>> {
    let seeds = seeds(target);
    let prefixes = seeds.iter().flat_map(|seed| {
        let step = seed.len().div_ceil(MAX_PREFIXES).max(1);
        (0..seed.len())
            .step_by(step)
            .map(|end| seed[..end].to_vec())
    });
    let mut inputs: Vec<Vec<u8>> = seeds
        .iter()
        .cloned()
        .chain(prefixes.take(INPUTS / 2))
        .collect();
    let mut rng = StdRng::seed_from_u64(0x00ca_11b0_a4d0);
    while inputs.len() < INPUTS {
        let mut input = seeds.choose(&mut rng).cloned().unwrap_or_default();
        for _ in 0..rng.random_range(1..=4) {
            mutate(&mut input, &seeds, &mut rng);
        }
        input.truncate(MAX_INPUT);
        inputs.push(input);
    }
    inputs
}

fn mutate(input: &mut Vec<u8>, seeds: &[Vec<u8>], rng: &mut StdRng) {
    let (one, two) = (
        rng.random_range(0..=input.len()),
        rng.random_range(0..=input.len()),
    );
    let (start, end) = (one.min(two), one.max(two));
    match rng.random_range(0..8) {
        0 | 1 if start < input.len() => input[start] ^= 1 << rng.random_range(0..8),
        2 if start < input.len() => input[start] = *TELLING.choose(rng).expect("some bytes"),
        3 => input.insert(start, *TELLING.choose(rng).expect("some bytes")),
        4 => input.truncate(start),
        5 => drop(input.drain(start..end)),
        6 => {
            let repeated = input[start..end].repeat(rng.random_range(1..=3));
            input.splice(end..end, repeated);
        }
        _ => {
            let Some(other) = seeds.choose(rng) else {
                return;
            };
            let from = rng.random_range(0..=other.len());
            input.truncate(start);
            input.extend_from_slice(&other[from..]);
        }
    }
}

fn directory() -> PathBuf {
    root().join("tests/fuzz")
}

/// The seeds in the order of their names, so that the order is the same on every machine.
fn seeds(target: &str) -> Vec<Vec<u8>> {
    let mut paths = listed(&directory().join("seeds").join(target));
    paths.sort();
    paths
        .iter()
        .map(|path| std::fs::read(path).expect("read a seed"))
        .collect()
}

fn listed(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory)
        .unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    entries
        .map(|entry| entry.expect("an entry").path())
        .collect()
}

#[test]
fn every_body_has_seeds_and_all_seeds_have_a_body() {
    for body in BODIES {
        assert!(!seeds(body).is_empty(), "{body} has no seeds");
    }
    assert_eq!(listed(&directory().join("seeds")).len(), BODIES.len());
}

#[test]
fn every_body_of_the_sources_is_driven() {
    let sources = listed(&directory().join("bodies"));
    let bodies = |path: &PathBuf| {
        std::fs::read_to_string(path)
            .expect("read a source")
            .matches("\npub fn ")
            .count()
    };
    assert_eq!(
        sources.iter().map(bodies).sum::<usize>(),
        BODIES.len(),
        "a body is not in the list"
    );
}

/// Runs a body with 20,000 inputs. Each has the bytes of `start`, and then `count` words of
/// `alphabet`.
fn drive_words(body: Body, start: impl Fn(u64) -> Vec<u8>, count: usize, alphabet: &[&[u8]]) {
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..20_000 {
        let mut input = start(rng.random());
        for _ in 0..count {
            input.extend_from_slice(alphabet.choose(&mut rng).expect("some words"));
        }
        body(&input);
    }
}

#[test]
fn no_bytes_make_routing_panic() {
    let alphabet: [&[u8]; 12] = [
        b"/", b"..", b".", b"%", b"%2F", b"+", b"v1.0", b"actors", b"a", b"\xff", b"?", b"state",
    ];
    drive_words(bodies::api_route, |verb| vec![verb as u8], 12, &alphabet);
}

#[test]
fn no_bytes_make_the_search_for_a_target_panic() {
    let alphabet: [&[u8]; 12] = [
        b"/",
        b"..",
        b".",
        b"%",
        b"%2F",
        b"%2e",
        b"/method/",
        b"/v1.0/invoke/",
        b"http://",
        b"\xff",
        b"%00",
        b"a",
    ];
    drive_words(
        bodies::invoke_target,
        |_| b"/v1.0/invoke/a".to_vec(),
        8,
        &alphabet,
    );
}

/// The panic message of a failed run of a body.
fn broken(body: Body, timeout: Duration, memory_kib: u64) -> String {
    let failed = std::panic::catch_unwind(|| drive("storage_codec", body, timeout, memory_kib))
        .expect_err("the body is broken");
    failed.downcast_ref::<String>().cloned().unwrap_or_default()
}

#[test]
fn a_body_that_panics_or_hangs_is_reported_with_its_input() {
    let told = broken(
        |data| assert!(!data.starts_with(b"\x02"), "later version"),
        HANGS,
        MEMORY_KIB,
    );
    assert!(
        told.starts_with("storage_codec panics at b\"\\x02"),
        "{told}"
    );
    let hangs = |data: &[u8]| {
        while data.starts_with(b"\x02") {
            std::thread::park();
        }
    };
    let told = broken(hangs, Duration::from_secs(1), MEMORY_KIB);
    assert!(
        told.starts_with("storage_codec does not come back from b\"\\x02"),
        "{told}"
    );
}

#[test]
fn a_body_that_takes_too_much_memory_is_reported() {
    static TAKEN: std::sync::Once = std::sync::Once::new();
    let told = broken(
        |_| TAKEN.call_once(|| drop(std::hint::black_box(vec![1_u8; 64 << 20]))),
        HANGS,
        64 << 10,
    );
    assert!(
        told.starts_with("storage_codec is out of memory at b"),
        "{told}"
    );
}

#[test]
fn two_runs_have_the_same_inputs() {
    let first = inputs("util_duration");
    assert_eq!(first.len(), INPUTS);
    assert_eq!(first, inputs("util_duration"));
}
