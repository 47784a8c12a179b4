//! Child processes for evaluations that their library can neither count nor interrupt, such as an
//! XSL transformation.
//!
//! A thread cannot be stopped from outside, but a process can. A thread of the pool sends the
//! request and waits. Meanwhile it charges the CPU time and the memory of the child to the
//! budget, and kills the child when the budget ends. A child that has stayed small serves the next
//! request. A node without such work has no child.
//!
//! Requests and responses are lists of strings. On the socket, a list is its size in bytes followed
//! by each length-prefixed string. Sizes have four bytes, little-endian.

use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;

use callboard_util::work::{OverBudget, WorkBudget, WorkMemory};
use parking_lot::Mutex;

use super::child::{self, CHECK_INTERVAL, ComputeChild};
use crate::clock;

/// The first argument with which this program is an evaluator.
pub const SUBCOMMAND: &str = "__evaluate";
/// The steps for one clock tick of CPU time, which is 10 ms.
const STEPS_PER_TICK: u64 = 2_500_000;
/// The memory that a child may use without charge to the budget. A child that has more after its
/// response is killed instead of reused.
const UNCHARGED_BYTES: u64 = 16 << 20;

/// Makes the response to a request.
pub type Evaluate = fn(&[&str]) -> Vec<String>;

/// Idle children for reuse. There are never more than the pool has threads.
static IDLE: Mutex<Vec<ComputeChild>> = Mutex::new(Vec::new());

/// Runs an evaluator process. It ends as soon as its parent closes the socket, also during an
/// evaluation.
pub fn main(evaluate: Evaluate) -> ExitCode {
    child::main(|socket| serve(socket, evaluate))
}

/// Reads requests, and evaluates them on a second thread so that a closed socket is noticed at
/// once.
fn serve(mut socket: UnixStream, evaluate: Evaluate) -> io::Result<()> {
    let responses = socket.try_clone()?;
    let (sender, requests) = std::sync::mpsc::sync_channel::<Vec<u8>>(1);
    std::thread::Builder::new()
        .stack_size(super::STACK_BYTES)
        .spawn(move || {
            for request in requests {
                let response = std::panic::catch_unwind(|| {
                    parse_list(&request).map(|request| evaluate(&request))
                });
                let Ok(Ok(response)) = response else {
                    std::process::exit(1);
                };
                if write_list(&responses, &response).is_err() {
                    std::process::exit(1);
                }
            }
        })?;

    while sender.send(read_list(&mut socket)?).is_ok() {}
    Ok(())
}

/// Evaluates a request in a child. Blocks until the child responds or the budget is exhausted.
pub(super) fn evaluate_in_child(
    request: &[&str],
    budget: &WorkBudget,
) -> Result<Vec<String>, OverBudget> {
    exchange(request, budget).map_err(|error| {
        budget.check().err().unwrap_or_else(|| {
            tracing::warn!(%error, "an evaluator process has failed");
            OverBudget::Busy
        })
    })
}

fn exchange(request: &[&str], budget: &WorkBudget) -> io::Result<Vec<String>> {
    let idle = IDLE.lock().pop().filter(ComputeChild::is_running);
    let child = match idle {
        Some(child) => child,
        None => ComputeChild::start(SUBCOMMAND)?,
    };

    let mut meter = ChildMeter {
        child: &child,
        budget,
        paid_ticks: child.cpu_ticks()?,
        memory: None,
    };
    let mut charged_at = clock::runtime();
    let mut socket = child.socket(|| {
        let now = clock::runtime();
        if now < charged_at + CHECK_INTERVAL {
            return false;
        }
        charged_at = now;
        meter.charge().is_err()
    });

    write_list(&mut socket, request)?;
    let response = read_list(&mut socket)?;
    drop(socket);

    let charged_bytes = meter.charge()?;
    if charged_bytes == 0 {
        IDLE.lock().push(child);
    }
    Ok(parse_list(&response)?
        .into_iter()
        .map(str::to_owned)
        .collect())
}

/// Charges a budget for what a child uses.
struct ChildMeter<'a> {
    child: &'a ComputeChild,
    budget: &'a WorkBudget,
    paid_ticks: u64,
    memory: Option<WorkMemory>,
}

impl ChildMeter<'_> {
    /// Charges the child's CPU time and memory. Returns the bytes that it has charged.
    fn charge(&mut self) -> io::Result<u64> {
        let unpaid = self.child.cpu_ticks()?.saturating_sub(self.paid_ticks);
        self.paid_ticks += unpaid;
        // Each check costs a little, so that the budget also ends for a child that does not run.
        self.budget
            .spend(unpaid * STEPS_PER_TICK + STEPS_PER_TICK / 64)
            .map_err(io::Error::other)?;

        let bytes = self.child.resident_bytes()?.saturating_sub(UNCHARGED_BYTES);
        // Release the previous reservation first, so that the memory does not count twice.
        self.memory = None;
        self.memory = Some(self.budget.hold(bytes).map_err(io::Error::other)?);
        Ok(bytes)
    }
}

fn write_list(socket: impl Write, texts: &[impl AsRef<str>]) -> io::Result<()> {
    let size = |bytes: usize| {
        u32::try_from(bytes)
            .map(u32::to_le_bytes)
            .map_err(io::Error::other)
    };

    let mut socket = BufWriter::new(socket);
    socket.write_all(&size(
        texts.iter().map(|text| 4 + text.as_ref().len()).sum(),
    )?)?;
    for text in texts {
        socket.write_all(&size(text.as_ref().len())?)?;
        socket.write_all(text.as_ref().as_bytes())?;
    }
    socket.flush()
}

fn read_list(socket: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut size = [0; 4];
    socket.read_exact(&mut size)?;
    let mut list = vec![0; u32::from_le_bytes(size) as usize];
    socket.read_exact(&mut list)?;
    Ok(list)
}

fn parse_list(mut list: &[u8]) -> io::Result<Vec<&str>> {
    let mut texts = Vec::new();
    while let Some((size, rest)) = list.split_first_chunk() {
        let (text, rest) = rest
            .split_at_checked(u32::from_le_bytes(*size) as usize)
            .ok_or(ErrorKind::InvalidData)?;
        texts.push(std::str::from_utf8(text).map_err(io::Error::other)?);
        list = rest;
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_arrives_as_it_was_sent() {
        for texts in [&[][..], &[""], &["a", "", "ü\0\n"]] {
            let mut sent = Vec::new();
            write_list(&mut sent, texts).unwrap();
            assert_eq!(parse_list(&read_list(&mut &*sent).unwrap()).unwrap(), texts);
        }
    }
}
