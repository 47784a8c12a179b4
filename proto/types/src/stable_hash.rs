//! The hash of an actor's key that is the same in all processes and builds.
//!
//! The hash is part of the disk format. [`HASH_VERSION`] is stored with the cluster's settings, and
//! golden vectors check the hash on every build and machine. Each part is hashed after its length,
//! so `("a", "bc")` and `("ab", "c")` are different keys. The input is bytes in a fixed order,
//! never a Rust `Hash` impl, whose output may change with the compiler.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The version of [`key_hash`], stored in the cluster's settings.
pub const HASH_VERSION: u32 = 1;

const SEED: u64 = 0x6361_6c6c_626f_6172; // "callboar"

/// Computes xxh3-64 over each part's length (u32, little endian) and bytes.
pub fn key_hash(namespace: &str, actor_type: &str, actor_id: &str) -> u64 {
    with_key_bytes([namespace, actor_type, actor_id], hash_key_bytes)
}

/// Calls `read` with the input of [`key_hash`].
pub(crate) fn with_key_bytes<T>(parts: [&str; 3], read: impl FnOnce(&[u8]) -> T) -> T {
    const PREFIX: usize = size_of::<u32>();

    let length = parts.iter().map(|part| PREFIX + part.len()).sum();
    let (mut short, mut long) = ([0; 128], Vec::new());
    let bytes = short.get_mut(..length).unwrap_or_else(|| {
        long.resize(length, 0);
        &mut long
    });

    let mut rest = &mut *bytes;
    for part in parts {
        let (field, after) = rest.split_at_mut(PREFIX + part.len());
        // The parts are names, far below 4 GiB.
        field[..PREFIX].copy_from_slice(&(part.len() as u32).to_le_bytes());
        field[PREFIX..].copy_from_slice(part.as_bytes());
        rest = after;
    }
    read(bytes)
}

pub(crate) fn hash_key_bytes(bytes: &[u8]) -> u64 {
    xxh3_64_with_seed(bytes, SEED)
}
