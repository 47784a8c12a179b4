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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ActorKey, PartitionId, PartitionMap};

    /// (namespace, type, id, how often the id is repeated, hash, partition of 16). A change here is
    /// a change of the disk format. The lengths cross every path of the hash (up to 16, 128, 240
    /// bytes, and beyond).
    const GOLDEN: &[(&str, &str, &str, usize, u64, u32)] = &[
        ("", "", "", 1, 0x6e22_0fba_ccd3_fc7b, 11),
        ("default", "Cat", "hobbit", 1, 0xac4c_12ec_c52a_9856, 6),
        ("default", "Cat", "Hobbit", 1, 0x5b0a_ed70_f166_8ea0, 0),
        ("prod", "Cat", "hobbit", 1, 0xbadc_61f8_d05a_291b, 11),
        ("default", "Dog", "hobbit", 1, 0x44e1_90b0_521f_9c1f, 15),
        ("default", "DemoActor", "1", 1, 0xfeb8_80e8_966a_c7d5, 5),
        ("default", "DemoActor", "2", 1, 0x082d_4c43_dcc9_181f, 15),
        ("default", "DemoActor", "10", 1, 0x5824_25a9_b8c6_463e, 14),
        ("a", "bc", "d", 1, 0x9cb9_ebe4_2162_51f6, 6),
        ("ab", "c", "d", 1, 0xb574_f97c_0546_86c7, 7),
        (
            "default",
            "MyActor",
            "remind||me||now",
            1,
            0x527e_272b_740d_1cd9,
            9,
        ),
        ("default", "Größe", "straße", 1, 0x027d_19f2_fbe2_50ae, 14),
        ("default", "俳優", "一", 1, 0xb210_cea5_1968_e2ee, 14),
        ("default", "T", "0", 1, 0xff46_f473_e9ef_7177, 7),
        ("default", "T", "a b|c@d", 1, 0x13e0_2668_3750_2bd1, 1),
        (
            "ns-2",
            "counter",
            "00000000-0000-4000-8000-000000000000",
            1,
            0xf7f6_bbc1_87b6_489c,
            12,
        ),
        ("default", "LongId", "x", 150, 0x252e_2010_6964_c49a, 10),
        ("default", "LongId", "x", 500, 0x8712_a66c_aa4e_e6ee, 14),
        ("default", "T", "é", 1, 0x2229_3bc5_8d16_3314, 4),
        ("default", "T", "\u{1f3ad}", 1, 0x3270_cfac_b49e_8bb3, 3),
    ];

    #[test]
    fn golden_vectors_hold() {
        for &(namespace, actor_type, actor_id, times, hash, partition) in GOLDEN {
            let actor_id = actor_id.repeat(times);
            assert_eq!(
                key_hash(namespace, actor_type, &actor_id),
                hash,
                "{namespace} {actor_type} {actor_id}"
            );

            let actor = ActorKey::new(namespace, actor_type, actor_id);
            let partition_among = |count| PartitionMap::new(count).partition_for(&actor);
            assert_eq!(partition_among(16), PartitionId(partition));
            assert_eq!(partition_among(1), PartitionId(0));
        }
        assert_eq!(GOLDEN.len(), 20);
    }

    #[test]
    fn the_hash_depends_on_where_one_part_of_a_key_ends() {
        assert_ne!(key_hash("a", "bc", "d"), key_hash("ab", "c", "d"));
        assert_ne!(key_hash("a", "b", "cd"), key_hash("a", "bc", "d"));
        assert_ne!(key_hash("", "a", "a"), key_hash("a", "", "a"));
    }
}
