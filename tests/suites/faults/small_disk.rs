//! A small disk for the data directory of one node. It needs root.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use callboard_tests::lan::{missing_programs, missing_root};
use callboard_tests::node::Setup;
use callboard_tests::process::Process;

/// The file of another program that uses the disk.
const FILLER: &str = "filler";
const CHUNK_BYTES: usize = 64 << 10;

/// Returns the reason why this machine cannot mount a [`Disk`], if there is one.
pub fn disk_skip_reason() -> Option<String> {
    missing_root().or_else(|| missing_programs(&["unshare", "nsenter", "mount"]))
}

/// A separate disk for one node, in memory. It exists as long as the process that holds its mount
/// namespace.
pub struct Disk {
    _holder: Process,
    /// The node's data directory, as it is seen from outside.
    data: PathBuf,
}

impl Disk {
    /// Mounts a tmpfs of this size on the data directory. The returned setup runs the node in its
    /// mount namespace.
    pub fn mount(setup: Setup, size: &str) -> (Self, Setup) {
        fs::create_dir_all(setup.data()).expect("make the data directory");
        let data = setup.data().display().to_string();
        let ready = setup.home().join("mounted");

        let script = format!(
            "mount -t tmpfs -o size={size} tmpfs {data} && touch {} && exec sleep infinity",
            ready.display()
        );
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation", "private", "sh", "-c", &script]);
        let mut holder = Process::start(&mut command, &setup.home().join("disk"));
        while !ready.exists() {
            assert!(holder.is_running(), "no disk: {}", holder.log());
            std::thread::sleep(std::time::Duration::from_millis(5));
        }

        let root = format!("/proc/{}", holder.id());
        let inside = Path::new(&root)
            .join("root")
            .join(data.trim_start_matches('/'));
        let setup = setup.wrapped_by(&["nsenter", &format!("--mount={root}/ns/mnt")]);
        (
            Self {
                _holder: holder,
                data: inside,
            },
            setup,
        )
    }

    /// The free bytes.
    pub fn free_bytes(&self) -> u64 {
        let disk = rustix::fs::statvfs(&self.data).expect("the disk is mounted");
        disk.f_bavail * disk.f_frsize
    }

    /// The size of the node's ballast.
    pub fn ballast(&self) -> u64 {
        fs::metadata(self.data.join("emergency-ballast")).map_or(0, |file| file.len())
    }

    /// Uses all the space that is left.
    pub fn fill(&self) {
        self.fill_leaving(0);
    }

    /// Fills the disk until at most `spare` bytes are free.
    pub fn fill_leaving(&self, spare: u64) {
        let mut file = File::options()
            .create(true)
            .append(true)
            .open(self.data.join(FILLER))
            .expect("make a file");
        let chunk = vec![0; CHUNK_BYTES];
        while self.free_bytes() > spare && file.write_all(&chunk).is_ok() {}
    }

    /// Undoes [`Self::fill`] and [`Self::fill_leaving`].
    pub fn remove_filler(&self) {
        fs::remove_file(self.data.join(FILLER)).expect("make room");
    }
}
