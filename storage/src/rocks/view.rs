//! Reads of the state store: the current rows, and those of a snapshot.
//!
//! A RocksDB snapshot borrows its database, but a [`StateView`] has no lifetime. So
//! [`StateSnapshot`] keeps both in one cell. The database stays open and the directory locked until
//! the last view is dropped.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{DBRawIterator, ErrorKind, ReadOptions, Snapshot};
use self_cell::self_cell;

use super::state::RocksStateInner;
use super::{options, reclaim};
use crate::{CacheLookup, Error, KeyValue, ScanReach, StateTable, StateView};

self_cell!(
    struct ViewCell {
        owner: Arc<RocksStateInner>,
        #[covariant]
        dependent: Snapshot,
    }
);

/// A snapshot of the state store.
pub struct StateSnapshot(ViewCell);

impl StateSnapshot {
    pub fn take(inner: Arc<RocksStateInner>) -> Self {
        Self(ViewCell::new(inner, |inner| inner.db.snapshot()))
    }
}

impl StateView for StateSnapshot {
    fn get(&self, table: StateTable, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let inner = self.0.borrow_owner();
        let snapshot = self.0.borrow_dependent();
        convert_row(snapshot.get_cf(inner.family(table), key))
    }

    fn visit(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        visitor: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        let inner = self.0.borrow_owner();
        let snapshot = self.0.borrow_dependent();
        visit(&range, visitor, |mut read_options| {
            // Snapshots and lists read each row once. They would push the rows of active actors out
            // of the cache.
            read_options.fill_cache(false);
            snapshot.raw_iterator_cf_opt(inner.family(table), read_options)
        })
    }

    fn scan_back(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Error> {
        let inner = self.0.borrow_owner();
        let snapshot = self.0.borrow_dependent();
        scan_back(&range, limit, |read_options| {
            snapshot.raw_iterator_cf_opt(inner.family(table), read_options)
        })
    }

    fn stored_bytes(&self, table: StateTable, range: Range<Bytes>) -> Result<u64, Error> {
        let inner = self.0.borrow_owner();
        Ok(reclaim::bytes_in_files(
            &inner.db,
            inner.family(table),
            &range,
        ))
    }
}

impl StateView for RocksStateInner {
    fn get(&self, table: StateTable, key: &[u8]) -> Result<Option<Bytes>, Error> {
        convert_row(
            self.db
                .get_cf_opt(self.family(table), key, &self.read_options),
        )
    }

    fn visit(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        visitor: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        visit(&range, visitor, |read_options| {
            self.db
                .raw_iterator_cf_opt(self.family(table), read_options)
        })
    }

    fn scan_back(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Error> {
        scan_back(&range, limit, |read_options| {
            self.db
                .raw_iterator_cf_opt(self.family(table), read_options)
        })
    }
}

impl RocksStateInner {
    pub fn get_cached(
        &self,
        table: StateTable,
        key: &[u8],
    ) -> Result<CacheLookup<Option<Bytes>>, Error> {
        match self
            .db
            .get_cf_opt(self.family(table), key, &self.cached_read_options)
        {
            Err(error) if error.kind() == ErrorKind::Incomplete => Ok(CacheLookup::Miss),
            row => convert_row(row).map(CacheLookup::Hit),
        }
    }

    pub fn visit_short(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        reach: ScanReach,
        visitor: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<CacheLookup<()>, Error> {
        let open = |read_options| {
            self.db
                .raw_iterator_cf_opt(self.family(table), options::short_scan(read_options, reach))
        };
        match iterate(&range, visitor, open) {
            Err(error) if error.kind() == ErrorKind::Incomplete => Ok(CacheLookup::Miss),
            result => result
                .map(CacheLookup::Hit)
                .map_err(|error| Error::io("scan state", error)),
        }
    }
}

fn convert_row(row: Result<Option<Vec<u8>>, rocksdb::Error>) -> Result<Option<Bytes>, Error> {
    row.map(|row| row.map(Bytes::from))
        .map_err(|error| Error::io("read state", error))
}

fn visit<'a>(
    range: &Range<Bytes>,
    visitor: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    open: impl FnOnce(ReadOptions) -> DBRawIterator<'a>,
) -> Result<(), Error> {
    iterate(range, visitor, open).map_err(|error| Error::io("scan state", error))
}

fn iterate<'a>(
    range: &Range<Bytes>,
    visitor: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    open: impl FnOnce(ReadOptions) -> DBRawIterator<'a>,
) -> Result<(), rocksdb::Error> {
    if range.is_empty() {
        return Ok(());
    }

    let mut rows = open(options::bounded(&range.start, &range.end));
    rows.seek(&range.start);
    while let Some((key, value)) = rows.item()
        && visitor(key, value)
    {
        rows.next();
    }
    rows.status()
}

fn scan_back<'a>(
    range: &Range<Bytes>,
    limit: usize,
    open: impl FnOnce(ReadOptions) -> DBRawIterator<'a>,
) -> Result<Vec<KeyValue>, Error> {
    if range.is_empty() {
        return Ok(Vec::new());
    }

    let mut rows = open(options::bounded(&range.start, &range.end));
    rows.seek_to_last();
    let mut pairs = Vec::new();
    while pairs.len() < limit
        && let Some((key, value)) = rows.item()
    {
        pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        if pairs.len() < limit {
            rows.prev();
        }
    }

    rows.status()
        .map_err(|error| Error::io("scan state", error))?;
    Ok(pairs)
}
