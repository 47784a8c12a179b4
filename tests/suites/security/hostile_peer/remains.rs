//! Reads what the owner of a sidecar can read: its memory and its data directory.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use callboard_tests::node::Node;
use rocksdb::{DB, IteratorMode, Options};

const CHUNK_BYTES: usize = 16 << 10;

/// Returns all writable memory of a running node, without the chunks that have only zeros.
pub fn memory(node: &Node) -> Vec<u8> {
    let process = PathBuf::from(format!("/proc/{}", node.id()));
    let maps = fs::read_to_string(process.join("maps")).expect("read the mappings");
    let memory = File::open(process.join("mem")).expect("open the memory");

    let (mut chunk, zeros) = (vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]);
    let mut content = Vec::new();
    for (start, end) in maps.lines().filter_map(writable_range) {
        for address in (start..end).step_by(CHUNK_BYTES) {
            // The process may have released the range meanwhile.
            let length = memory.read_at(&mut chunk, address).unwrap_or(0);
            if chunk[..length] != zeros[..length] {
                content.extend_from_slice(&chunk[..length]);
            }
        }
    }
    content
}

/// Returns all files below `directory`, and the rows of its stores, whose files are compressed.
pub fn disk(directory: &Path) -> Vec<u8> {
    let files = files_below(directory);
    let stores = files.iter().filter(|file| file.ends_with("CURRENT"));
    let stores: Vec<_> = stores.filter_map(|file| file.parent()).collect();
    assert!(!stores.is_empty(), "no store among {files:?}");

    let contents = files
        .iter()
        .map(|file| fs::read(file).expect("read a file"));
    let contents: Vec<_> = contents.chain(stores.into_iter().map(rows)).collect();
    contents.concat()
}

/// Returns the regular files in a directory and its subdirectories.
pub fn files_below(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).expect("list a directory") {
        let path = entry.expect("read a directory").path();
        if path.is_dir() {
            files.extend(files_below(&path));
        } else if path.is_file() {
            files.push(path);
        }
    }
    files
}

/// Parses a line such as `7f00-7f80 rw-p ...`.
fn writable_range(mapping: &str) -> Option<(u64, u64)> {
    let (range, rest) = mapping.split_once(' ')?;
    let (start, end) = range.split_once('-')?;
    let address = |text| u64::from_str_radix(text, 16).expect("an address");
    rest.starts_with("rw")
        .then(|| (address(start), address(end)))
}

fn rows(store: &Path) -> Vec<u8> {
    let options = Options::default();
    let families = DB::list_cf(&options, store).expect("list the column families");
    let store = DB::open_cf_for_read_only(&options, store, &families, false).expect("open a store");

    let mut content = Vec::new();
    for name in &families {
        let family = store.cf_handle(name).expect("it was opened");
        for row in store.iterator_cf(&family, IteratorMode::Start) {
            let (key, value) = row.expect("read a row");
            content.extend_from_slice(&key);
            content.extend_from_slice(&value);
        }
    }
    content
}
