//! Keys and records of the store.

use bytes::Bytes;
use callboard_storage::codec::{StoredValue, state_value_expiry};
use callboard_storage::keyspace::{
    actor_state, due, join_prefix, log_entry, log_group_range, meta_row, parse_actor_state,
    parse_due, parse_log_entry, parse_log_meta, parse_meta_row, parse_pointer, parse_reminder,
    pointer, reminder, split_prefix,
};

/// A decoded record is the same after it is encoded again, and so are its bytes if they have the
/// present version.
pub fn storage_codec(data: &[u8]) {
    const VERSION_1: u8 = 1;
    let bytes = Bytes::copy_from_slice(data);
    if let Ok(row) = StoredValue::decode(&bytes) {
        let again = row.encode();
        assert_eq!(StoredValue::decode(&again).ok().as_ref(), Some(&row));
        assert!(again == bytes || data[0] == VERSION_1);
        assert_eq!(state_value_expiry(data).ok(), Some(row.expires_at));
    }
}

/// A parsed key has the same bytes after it is built again.
pub fn storage_keyspace(data: &[u8]) {
    let rebuilt = [
        parse_log_entry(data)
            .ok()
            .map(|(group, index)| log_entry(group, index)),
        parse_actor_state(data)
            .ok()
            .map(|(inc, actor, key)| actor_state(inc, &actor, &key)),
        parse_reminder(data)
            .ok()
            .map(|(inc, actor, name)| reminder(inc, &actor, &name)),
        parse_due(data)
            .ok()
            .map(|(inc, at, actor, name)| due(inc, at, &actor, &name)),
        parse_meta_row(data)
            .ok()
            .map(|(inc, table, row)| meta_row(inc, table, row)),
        parse_pointer(data).ok().map(pointer),
        split_prefix(data)
            .ok()
            .map(|(inc, key)| join_prefix(inc, key)),
    ];
    for key in rebuilt.into_iter().flatten() {
        assert_eq!(key, data);
    }
    if let Ok(Some(group)) = parse_log_meta(data) {
        assert!(log_group_range(group).contains(data));
    }
}
