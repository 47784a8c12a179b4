//! A file that lists the handlers that run in the app. The node's next process reads it, to know
//! its *orphans*: handlers that may still run and write, although no node waits for their
//! responses.
//!
//! The file is an array of records of 64 bytes, each with a checksum: a header, and then one record
//! for each slot of the [`HandlerTable`](callboard_actors_core::handlers::HandlerTable). A turn
//! overwrites one record before its request and after its response. So the file needs no more space
//! on a full disk.
//!
//! The file is not synced: the kernel keeps it when the process ends. After a restart of the
//! machine it may be old, so the header has the kernel's boot id.
//!
//! ```text
//!   header   version:1  slots:8  boot id:36
//!   record   milliseconds since boot:8  flags:1  actor:8  trace:16  mark:4  chain:8        numbers are big-endian
//! ```

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Buf, BufMut};
use callboard_actors_core::deadlock::TurnMark;
use callboard_actors_core::handlers::{
    ActorDigest, AppHandler, AppMoment, HandlerState, TurnContext,
};
use callboard_base::clock;
use callboard_os::checksum;
use callboard_util::Instant;

const VERSION: u8 = 1;
/// The size of a record. It divides the size of a page, so `kill -9` cannot tear a record.
const RECORD_BYTES: usize = 64;
/// The number of slots by which the file grows.
const GROWTH_SLOTS: usize = 256;
const BOOT_ID_BYTES: usize = 36;

/// The flags of a record. A free slot has none.
const USED: u8 = 1;
const MAY_RUN: u8 = 2;
const GATED: u8 = 4;
const REPEATED: u8 = 8;
const FAILED: u8 = 16;
const SUSPECT: u8 = 32;

/// A handler whose quarantine is over, but that may run as long as the app's first process.
const SUSPECT_UNTIL_EXIT: AppMoment = AppMoment {
    time: Instant::MAX,
    process: 0,
};

/// The content of the file that an earlier process has left.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RecordedHandlers {
    /// The file is valid. The state of a handler is `Running` if it needs a quarantine. `last_written`:
    /// the time since boot of the last change.
    Listed {
        handlers: Vec<AppHandler>,
        last_written: Duration,
    },
    /// The machine has restarted since.
    FromEarlierBoot,
    Missing,
    Corrupt,
}

impl RecordedHandlers {
    /// Whether any listed handler may still run.
    pub fn may_run(&self) -> bool {
        let has_ended = |handler: &AppHandler| {
            matches!(handler.state, HandlerState::CutOff | HandlerState::Failed)
        };
        matches!(self, Self::Listed { handlers, .. } if !handlers.iter().all(has_ended))
    }
}

/// The open file.
pub(super) struct HandlerFile {
    path: PathBuf,
    file: File,
    /// Whether a write has failed. The file then counts as corrupt, and is not written any more.
    has_failed: AtomicBool,
}

impl HandlerFile {
    pub fn read(path: &Path) -> RecordedHandlers {
        match std::fs::read(path) {
            Ok(bytes) => decode(&bytes).unwrap_or(RecordedHandlers::Corrupt),
            Err(error) if error.kind() == io::ErrorKind::NotFound => RecordedHandlers::Missing,
            Err(_) => RecordedHandlers::Corrupt,
        }
    }

    /// Writes these handlers into the first slots, and frees the others. Returns the file and its
    /// number of slots.
    ///
    /// If the handlers are in the order of the old file, none moves towards the end. So a crash in
    /// between loses none.
    pub fn create(path: PathBuf, handlers: &[AppHandler]) -> io::Result<(Self, usize)> {
        let slots = handlers.len() + GROWTH_SLOTS;
        let records: Vec<u8> = (0..slots)
            .flat_map(|slot| encode(handlers.get(slot)))
            .collect();
        let header = encode_header(slots);

        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&path)?;
        let file = Self {
            path,
            file,
            has_failed: AtomicBool::new(false),
        };

        file.write_at(1, &records);
        file.write_at(0, &header);
        Ok((file, slots))
    }

    /// Adds free slots to the `slots` that the file has, and returns their new number. Only one
    /// thread may do this.
    pub fn grow(&self, slots: usize) -> usize {
        self.write_at(1 + slots, &encode(None).repeat(GROWTH_SLOTS));
        self.write_at(0, &encode_header(slots + GROWTH_SLOTS));
        slots + GROWTH_SLOTS
    }

    /// Overwrites a slot. Only one thread at a time may write the same slot.
    pub fn write(&self, slot: usize, handler: Option<&AppHandler>) {
        self.write_at(1 + slot, &encode(handler));
    }

    fn write_at(&self, record: usize, bytes: &[u8]) {
        if self.has_failed.load(Ordering::Relaxed) {
            return;
        }

        if let Err(error) = self
            .file
            .write_all_at(bytes, (record * RECORD_BYTES) as u64)
        {
            // An empty or missing file makes the next process assume the worst. A stale list would
            // hide orphans from it.
            let emptied = self
                .file
                .set_len(0)
                .or_else(|_| std::fs::remove_file(&self.path));
            self.has_failed.store(true, Ordering::Relaxed);
            tracing::error!(
                path = %self.path.display(), %error, ?emptied,
                "cannot write the list of running handlers; after a restart all actors wait for \
                 --orphan-timeout"
            );
        }
    }
}

/// Reads the kernel's boot id, or returns zeros if the system has none.
fn boot_id() -> [u8; BOOT_ID_BYTES] {
    callboard_sys::boot_id()
        .and_then(|id| id.as_bytes().first_chunk().copied())
        .unwrap_or([0; BOOT_ID_BYTES])
}

fn encode_header(slots: usize) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    bytes.put_u64(slots as u64);
    bytes.put_slice(&boot_id());
    finish_record(bytes)
}

fn encode(handler: Option<&AppHandler>) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(RECORD_BYTES);
    bytes.put_u64(clock::since_boot().as_millis() as u64);
    if let Some(&AppHandler {
        actor,
        context,
        is_gated,
        is_repeated,
        state,
    }) = handler
    {
        let flag = |flag: u8, is_set: bool| if is_set { flag } else { 0 };
        let state = match state {
            HandlerState::Suspect(until) if until.time == Instant::MAX => SUSPECT,
            HandlerState::Running | HandlerState::Orphan(_) | HandlerState::Suspect(_) => MAY_RUN,
            HandlerState::CutOff => 0,
            HandlerState::Failed => FAILED,
        };

        bytes.put_u8(USED | state | flag(GATED, is_gated) | flag(REPEATED, is_repeated));
        bytes.put_u64(actor.0);
        bytes.put_u128(context.turn.map_or(0, |turn| turn.trace));
        bytes.put_u32(context.turn.map_or(0, |turn| turn.mark));
        bytes.put_u64(context.chain.unwrap_or(0));
    }
    finish_record(bytes)
}

/// Pads a record to its full size and appends its checksum.
fn finish_record(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.resize(RECORD_BYTES - size_of::<u32>(), 0);
    checksum::seal_bytes(bytes)
}

/// Decodes the file. Returns `None` if it is corrupt or too short.
fn decode(bytes: &[u8]) -> Option<RecordedHandlers> {
    let (sealed, _) = bytes.as_chunks::<RECORD_BYTES>();
    let mut records = sealed.iter().map(|record| checksum::unseal_bytes(record));
    let mut header = records.next()??.strip_prefix(&[VERSION])?;
    let slots = header.get_u64();
    if !header.starts_with(&boot_id()) {
        return Some(RecordedHandlers::FromEarlierBoot);
    }

    let mut handlers = Vec::new();
    let mut last_written = Duration::ZERO;
    for _ in 0..slots {
        let mut record = records.next()??;
        last_written = last_written.max(Duration::from_millis(record.get_u64()));
        handlers.extend(decode_handler(record));
    }
    Some(RecordedHandlers::Listed {
        handlers,
        last_written,
    })
}

/// Decodes one record. Returns `None` if the slot is free.
fn decode_handler(mut record: &[u8]) -> Option<AppHandler> {
    let flags = record.get_u8();
    if flags & USED == 0 {
        return None;
    }

    let actor = ActorDigest(record.get_u64());
    let turn = Some(TurnMark {
        trace: record.get_u128(),
        mark: record.get_u32(),
    })
    .filter(|turn| turn.trace != 0);
    let chain = Some(record.get_u64()).filter(|chain| *chain != 0);

    Some(AppHandler {
        actor,
        context: TurnContext { turn, chain },
        is_gated: flags & GATED != 0,
        is_repeated: flags & REPEATED != 0,
        state: match flags & (MAY_RUN | FAILED | SUSPECT) {
            SUSPECT => HandlerState::Suspect(SUSPECT_UNTIL_EXIT),
            0 => HandlerState::CutOff,
            FAILED => HandlerState::Failed,
            _ => HandlerState::Running,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUNNING: AppHandler = AppHandler {
        actor: ActorDigest(5),
        context: TurnContext {
            turn: Some(TurnMark { trace: 7, mark: 8 }),
            chain: Some(9),
        },
        is_gated: true,
        is_repeated: false,
        state: HandlerState::Running,
    };

    #[test]
    fn the_next_process_reads_the_slots_that_are_in_use() {
        let directory = tempfile::tempdir().expect("a folder");
        let path = directory.path().join("handlers");
        assert_eq!(HandlerFile::read(&path), RecordedHandlers::Missing);
        let cut_off = AppHandler {
            is_gated: false,
            is_repeated: true,
            state: HandlerState::CutOff,
            ..RUNNING
        };
        let (file, slots) =
            HandlerFile::create(path.clone(), &[RUNNING, cut_off]).expect("it opens");
        file.write(0, None);
        let failed = AppHandler {
            state: HandlerState::Failed,
            ..RUNNING
        };
        file.write(2, Some(&failed));
        file.write(file.grow(slots) - 1, Some(&RUNNING));
        let RecordedHandlers::Listed { handlers, .. } = HandlerFile::read(&path) else {
            panic!("no list")
        };
        assert_eq!(handlers, [cut_off, failed, RUNNING]);
    }

    #[test]
    fn each_changed_byte_each_lost_end_and_zeros_are_noticed() {
        let whole = [encode_header(2), encode(Some(&RUNNING)), encode(None)].concat();
        assert!(decode(&whole).is_some());
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            assert_eq!(decode(&changed), None, "byte {at}");
            assert_eq!(decode(&whole[..at]), None, "{at} bytes");
        }
        assert_eq!(
            decode(&[encode_header(1), vec![0; RECORD_BYTES]].concat()),
            None
        );
        assert_eq!(
            decode(&finish_record(vec![VERSION; 20])),
            Some(RecordedHandlers::FromEarlierBoot)
        );
    }
}
