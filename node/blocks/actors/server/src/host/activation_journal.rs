//! A file that lists the actors whose instances the app may hold. A node that restarts after a
//! crash reads it, to know which instances may still have old state.
//!
//! The node appends one line of JSON and its checksum at a time: `+[namespace,type,id]` before an
//! actor's first dispatch, `-[…]` after the app has responded to its `DELETE`. The file is not
//! synced: it survives a crash of the process, and a crash of the machine ends the app, too. If the
//! last line is incomplete, its actor was never dispatched, so the line is ignored. The file is
//! rewritten when it has many more lines than there are actors.
//!
//! Under the host's lock, a change only becomes a step in a queue. The thread that has queued it
//! writes the file after it has released that lock, and before it does anything else. So the queue
//! has at most a few steps for each thread.
//!
//! A rewrite has small steps, too. Each change copies some slots of the *fence*, the host's table
//! of the app's instances, into a second file, and its own line goes into both files. After the
//! last slot, the second file replaces the first. So the first is always accurate.
//!
//! If the file cannot be written, the node logs an error and continues without it. Stored data does
//! not depend on it.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use callboard_actors_core::fence::{ActivationFence, FenceLimits};
use callboard_os::checksum;
use callboard_types::ActorKey;
use parking_lot::Mutex;

/// The file is rewritten when it has more than twice as many lines as actors, plus this number.
const REWRITE_SLACK_LINES: usize = 4_096;
/// How many slots of the fence one step of a rewrite copies.
const SLOTS_PER_STEP: usize = 64;
/// The initial capacity of a line's buffer, which is enough for most lines.
const LINE_BYTES: usize = 128;

/// The open journal. Only the host's fence keeps the actors in memory: a second list of a million
/// names would be too large.
pub struct ActivationJournal {
    queue: Arc<JournalQueue>,
    /// The lines of the file, once all steps are written.
    lines: usize,
    rewrite: Option<JournalRewrite>,
    /// Whether the holder of the host's lock must write the queue.
    must_write: bool,
}

/// Writes all queued steps when it is dropped, or waits for the thread that writes them. Drop it
/// after the host's lock.
pub(super) struct JournalWrite(Arc<JournalQueue>);

/// The progress of a rewrite.
#[derive(Default)]
struct JournalRewrite {
    /// The first slot of the fence that is not copied yet.
    slot: usize,
    lines: usize,
}

/// The steps that are not written yet, and the files that they go to.
struct JournalQueue {
    steps: Mutex<Vec<JournalStep>>,
    /// Locked before the steps are taken, so that they are written in their order.
    files: Mutex<JournalFiles>,
}

enum JournalStep {
    /// Adds a line to the file, and to the next file if there is one.
    Append(Vec<u8>),
    /// Creates an empty next file.
    Begin,
    /// Adds lines to the next file.
    Copy(Vec<u8>),
    /// The next file replaces the file.
    Finish,
}

struct JournalFiles {
    path: PathBuf,
    /// The journal file, or `None` after an error, until a rewrite has ended.
    current: Option<File>,
    next: Option<File>,
}

impl ActivationJournal {
    /// Opens the journal, and lists its actors in a new fence: the app may still hold their
    /// instances.
    ///
    /// # Errors
    ///
    /// The file exists and cannot be read, or it cannot be opened for writing. Corrupt lines are
    /// only logged.
    pub fn open(path: PathBuf, limits: FenceLimits) -> std::io::Result<(Self, ActivationFence)> {
        let text = match std::fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(error),
        };
        // A file that other users can read, as after a restore from a backup, is rewritten.
        let is_private =
            std::fs::metadata(&path).is_ok_and(|file| file.permissions().mode() & 0o077 == 0);

        let mut fence = ActivationFence::new(limits);
        let JournalReplay {
            mut lines,
            is_intact,
        } = replay(&path, &text, &mut fence);

        let mut files = JournalFiles {
            path,
            current: None,
            next: None,
        };
        let is_compact = lines <= 2 * fence.len() + REWRITE_SLACK_LINES;
        if is_private && is_intact && !text.is_empty() && is_compact {
            files.current = Some(OpenOptions::new().append(true).open(&files.path)?);
        } else {
            let mut rewrite = JournalRewrite::default();
            files.apply(JournalStep::Begin)?;
            while rewrite.slot < fence.slots() {
                files.apply(rewrite.copy_next_slots(&fence))?;
            }
            files.apply(JournalStep::Finish)?;
            lines = rewrite.lines;
        }

        let queue = Arc::new(JournalQueue {
            steps: Mutex::default(),
            files: Mutex::new(files),
        });
        let journal = Self {
            queue,
            lines,
            rewrite: None,
            must_write: false,
        };
        Ok((journal, fence))
    }

    /// Adds an actor, before its first request goes to the app.
    pub(super) fn add(&mut self, actor: &ActorKey, fence: &ActivationFence) {
        self.append(b'+', actor, fence);
    }

    /// Removes an actor whose instance the app no longer has.
    pub(super) fn remove(&mut self, actor: &ActorKey, fence: &ActivationFence) {
        self.append(b'-', actor, fence);
    }

    /// Removes all actors, because the app's process has ended.
    pub(super) fn clear(&mut self) {
        if self.lines > 0 {
            self.queue
                .steps
                .lock()
                .extend([JournalStep::Begin, JournalStep::Finish]);
            self.lines = 0;
            self.rewrite = None;
            self.must_write = true;
        }
    }

    /// Makes the holder of the host's lock wait for the lines that other threads are writing.
    pub(super) fn wait_for_others(&mut self) {
        // Each other reference is a write that has not ended.
        self.must_write |= Arc::strong_count(&self.queue) > 1;
    }

    /// Takes the pending write, which the holder of the host's lock must drop after releasing the
    /// lock.
    pub(super) fn take_write(&mut self) -> Option<JournalWrite> {
        std::mem::take(&mut self.must_write).then(|| JournalWrite(self.queue.clone()))
    }

    fn append(&mut self, sign: u8, actor: &ActorKey, fence: &ActivationFence) {
        let mut line = Vec::with_capacity(LINE_BYTES);
        push_line(&mut line, sign, actor);
        self.lines += 1;
        self.must_write = true;

        let mut steps = self.queue.steps.lock();
        // The threshold allows for the line that is appended with each step of a rewrite. Otherwise
        // a fence with many free slots would be rewritten over and over.
        if self.rewrite.is_none()
            && self.lines > 2 * (fence.len() + fence.slots() / SLOTS_PER_STEP) + REWRITE_SLACK_LINES
        {
            self.rewrite = Some(JournalRewrite::default());
            steps.push(JournalStep::Begin);
        }
        let Some(rewrite) = &mut self.rewrite else {
            steps.push(JournalStep::Append(line));
            return;
        };

        // The copy comes first, because the fence may still have the actor that the line removes.
        steps.extend([rewrite.copy_next_slots(fence), JournalStep::Append(line)]);
        rewrite.lines += 1;
        if rewrite.slot >= fence.slots() {
            steps.push(JournalStep::Finish);
            self.lines = rewrite.lines;
            self.rewrite = None;
        }
    }
}

impl JournalRewrite {
    fn copy_next_slots(&mut self, fence: &ActivationFence) -> JournalStep {
        let mut text = Vec::new();
        for actor in fence.opened_in(self.slot..self.slot + SLOTS_PER_STEP) {
            push_line(&mut text, b'+', actor);
            self.lines += 1;
        }
        self.slot += SLOTS_PER_STEP;
        JournalStep::Copy(text)
    }
}

impl Drop for JournalWrite {
    fn drop(&mut self) {
        let queue = &self.0;
        let mut files = queue.files.lock();
        let steps = std::mem::take(&mut *queue.steps.lock());
        for step in steps {
            if let Err(error) = files.apply(step) {
                tracing::error!(
                    path = %files.path.display(), %error,
                    "cannot write the activation journal; after a crash the app may keep old \
                     instances of actors"
                );
                files.current = None;
                files.next = None;
            }
        }
    }
}

impl JournalFiles {
    fn apply(&mut self, step: JournalStep) -> std::io::Result<()> {
        match step {
            JournalStep::Append(line) => {
                for file in self.current.iter_mut().chain(&mut self.next) {
                    file.write_all(&line)?;
                }
            }
            JournalStep::Begin => {
                let next = self.path.with_extension("next");
                self.next = Some(
                    OpenOptions::new()
                        .write(true)
                        .create(true)
                        .truncate(true)
                        .mode(0o600)
                        .open(next)?,
                );
            }
            JournalStep::Copy(text) => {
                if let Some(next) = &mut self.next {
                    next.write_all(&text)?;
                }
            }
            JournalStep::Finish => {
                if let Some(next) = self.next.take() {
                    std::fs::rename(self.path.with_extension("next"), &self.path)?;
                    self.current = Some(next);
                }
            }
        }
        Ok(())
    }
}

fn push_line(text: &mut Vec<u8>, sign: u8, actor: &ActorKey) {
    let start = text.len();
    text.push(sign);
    let names: [&str; 3] = [&actor.namespace, &actor.actor_type, &actor.actor_id];
    // Writing strings into memory cannot fail.
    let _ = serde_json::to_writer(&mut *text, &names);
    checksum::seal_from(text, start);
    text.push(b'\n');
}

struct JournalReplay {
    lines: usize,
    /// Whether every line is valid, and the last one is complete.
    is_intact: bool,
}

/// Applies the lines of a journal to `fence`, and logs if any is corrupt.
fn replay(path: &Path, text: &[u8], fence: &mut ActivationFence) -> JournalReplay {
    let mut lines = 0;
    let mut corrupt_lines = 0;
    // A crash can cut off the last line.
    let mut is_truncated = false;
    let mut last = ActorKey::new("", "", "");
    for line in text.split_inclusive(|byte| *byte == b'\n') {
        lines += 1;
        let Some(line) = line.strip_suffix(b"\n") else {
            is_truncated = true;
            continue;
        };
        let Some((sign, actor)) = parse_line(line, &last) else {
            corrupt_lines += 1;
            continue;
        };
        last = actor.clone();
        match sign {
            '+' => fence.add_leftover(actor),
            _ => fence.remove_leftover(&actor),
        };
    }

    if corrupt_lines > 0 {
        tracing::error!(
            path = %path.display(), lines = corrupt_lines,
            "the activation journal is damaged: restart the app, since it may have old instances \
             of actors"
        );
    }

    JournalReplay {
        lines,
        is_intact: corrupt_lines == 0 && !is_truncated,
    }
}

/// Reads a line. Namespaces and types are few, so the actor shares them with the `last` one if they
/// are equal.
fn parse_line(text: &[u8], last: &ActorKey) -> Option<(char, ActorKey)> {
    let text = checksum::unseal(std::str::from_utf8(text).ok()?).ok()?;
    let (sign, parts) = text.split_at_checked(1)?;
    let sign = sign
        .chars()
        .next()
        .filter(|sign| matches!(sign, '+' | '-'))?;

    let shared = |text: &str, last: &Arc<str>| {
        if *text == **last {
            last.clone()
        } else {
            text.into()
        }
    };
    let key = |[namespace, actor_type, actor_id]: [&str; 3]| {
        ActorKey::new(
            shared(namespace, &last.namespace),
            shared(actor_type, &last.actor_type),
            actor_id,
        )
    };

    // Borrow the names from the line if possible. A name with JSON escapes needs an owned string.
    let plain = serde_json::from_str(parts).map(key);
    let actor = plain.or_else(|_| {
        serde_json::from_str::<[String; 3]>(parts)
            .map(|names| key(names.each_ref().map(|name| &**name)))
    });
    Some((sign, actor.ok()?))
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::path::Path;

    use super::*;

    fn actor(id: &str) -> ActorKey {
        ActorKey::new("default", "T\n\"", id)
    }

    fn open(path: &Path) -> (ActivationJournal, HashSet<ActorKey>) {
        let (journal, fence) =
            ActivationJournal::open(path.to_owned(), FenceLimits::default()).expect("opens");
        (journal, fence.opened().cloned().collect())
    }

    #[test]
    fn actors_that_were_added_and_not_removed_are_listed_after_a_restart() {
        let (dir, fence) = (
            tempfile::tempdir().expect("a folder"),
            ActivationFence::new(FenceLimits::default()),
        );
        let path = dir.path().join("opened");
        let (mut journal, _) = open(&path);
        journal.add(&actor("a"), &fence);
        journal.add(&actor("b||\u{7f}"), &fence);
        journal.remove(&actor("a"), &fence);
        drop(journal.take_write());
        let (mut journal, left) = open(&path);
        assert_eq!(left, HashSet::from([actor("b||\u{7f}")]));
        journal.remove(&actor("b||\u{7f}"), &fence);
        drop(journal.take_write());
        assert_eq!(open(&path).1, HashSet::new());
    }

    #[test]
    fn an_incomplete_last_line_is_ignored_and_does_not_spoil_the_next_one() {
        let (dir, fence) = (
            tempfile::tempdir().expect("a folder"),
            ActivationFence::new(FenceLimits::default()),
        );
        let path = dir.path().join("opened");
        std::fs::write(
            &path,
            checksum::seal(r#"+["n","t","a"]"#) + "\n+[\"n\",\"t\",\"b",
        )
        .expect("writes");
        let (mut journal, left) = open(&path);
        assert_eq!(left, HashSet::from([ActorKey::new("n", "t", "a")]));
        journal.add(&actor("c"), &fence);
        drop(journal.take_write());
        assert_eq!(
            open(&path).1,
            HashSet::from([ActorKey::new("n", "t", "a"), actor("c")])
        );
    }

    #[test]
    fn only_the_user_of_the_node_can_read_the_file() {
        let (dir, fence) = (
            tempfile::tempdir().expect("a folder"),
            ActivationFence::new(FenceLimits::default()),
        );
        let path = dir.path().join("opened");
        let mode = || {
            std::fs::metadata(&path)
                .expect("a file")
                .permissions()
                .mode()
                & 0o777
        };
        let (mut journal, _) = open(&path);
        journal.add(&actor("a"), &fence);
        drop(journal.take_write());
        assert_eq!(mode(), 0o600);
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644))
            .expect("changes the mode");
        assert_eq!(
            open(&path).1,
            HashSet::from([actor("a")]),
            "a file that others could read"
        );
        assert_eq!(mode(), 0o600);
    }

    #[test]
    fn the_file_is_true_after_each_step_of_a_rewrite() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("opened");
        let (mut journal, mut fence) =
            ActivationJournal::open(path.clone(), FenceLimits::default()).expect("opens");
        let numbered = |number: usize| actor(&number.to_string());
        for number in 0..4 * SLOTS_PER_STEP {
            fence.add_leftover(numbered(number));
            journal.add(&numbered(number), &fence);
        }
        // The next change begins a rewrite.
        journal.lines = 2 * REWRITE_SLACK_LINES;
        for step in 0..8 {
            // As in the host, the fence frees the actor afterwards. The first one is in the slots
            // that its step copies.
            journal.remove(&numbered(step * 30), &fence);
            fence.remove_leftover(&numbered(step * 30));
            fence.add_leftover(numbered(1_000 + step));
            journal.add(&numbered(1_000 + step), &fence);
            drop(journal.take_write());
            assert!(
                step > 0 || journal.rewrite.is_some(),
                "a rewrite has several steps"
            );
            let mut left = ActivationFence::new(FenceLimits::default());
            assert!(replay(&path, &std::fs::read(&path).expect("reads"), &mut left).is_intact);
            assert_eq!(
                left.opened().collect::<HashSet<_>>(),
                fence.opened().collect::<HashSet<_>>(),
                "step {step}"
            );
        }
        assert!(
            journal.lines < REWRITE_SLACK_LINES && !path.with_extension("next").exists(),
            "the rewrite has ended"
        );
    }

    #[test]
    fn the_file_stays_small_and_clear_empties_it() {
        let (dir, fence) = (
            tempfile::tempdir().expect("a folder"),
            ActivationFence::new(FenceLimits::default()),
        );
        let path = dir.path().join("opened");
        let (mut journal, _) = open(&path);
        for round in 0..3 * REWRITE_SLACK_LINES {
            journal.add(&actor(&round.to_string()), &fence);
            journal.remove(&actor(&round.to_string()), &fence);
        }
        journal.add(&actor("kept"), &fence);
        drop(journal.take_write());
        let lines = std::fs::read_to_string(&path)
            .expect("reads")
            .lines()
            .count();
        assert!(lines <= REWRITE_SLACK_LINES + 2, "{lines}");
        journal.clear();
        drop(journal.take_write());
        assert_eq!(std::fs::read_to_string(&path).expect("reads"), "");
        assert!(open(&path).1.is_empty());
    }
}
