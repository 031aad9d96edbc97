//! In-memory cache of the newest log entries, which replication, the state machine and the feed
//! read soon after they are appended.

use std::collections::VecDeque;

use crate::types::RaftEntry;

/// Memory limit for the cache. Only synced entries are evicted: unsynced entries are kept
/// regardless of size, because the disk may not have them yet.
const CACHE_BYTES_MAX: usize = 16 << 20;

/// Estimated overhead of an entry in bytes, excluding its payload.
const ENTRY_OVERHEAD_BYTES: usize = 128;

struct CachedEntry {
    entry: RaftEntry,
    bytes: usize,
    /// Sequence number of the append call that added this entry. The log index cannot show whether
    /// an entry is synced, because a truncation lets another entry reuse the index.
    append_seq: u64,
}

/// Cache of consecutive log entries that ends at the last entry of the log.
#[derive(Default)]
pub(crate) struct TailCache {
    entries: VecDeque<CachedEntry>,
    /// Index of the first cached entry. Earlier entries are only on disk.
    base: u64,
    bytes: usize,
    /// Sequence number of the last append call.
    last_append_seq: u64,
    /// Sequence number of the last append call that was synced.
    last_synced_seq: u64,
}

impl TailCache {
    /// Creates an empty cache whose first entry will have index `next`.
    pub(crate) fn new(next: u64) -> Self {
        Self {
            base: next,
            ..Self::default()
        }
    }

    pub(crate) fn base(&self) -> u64 {
        self.base
    }

    /// Adds entries after the last one, and returns the sequence number of this append for
    /// [`TailCache::on_synced`].
    pub(crate) fn append(&mut self, entries: &[RaftEntry]) -> u64 {
        self.last_append_seq += 1;
        for entry in entries {
            if self.entries.is_empty() {
                self.base = entry.log_id.index;
            }
            let bytes = entry_bytes(entry);
            self.bytes += bytes;
            self.entries.push_back(CachedEntry {
                entry: entry.clone(),
                bytes,
                append_seq: self.last_append_seq,
            });
        }
        self.evict();
        self.last_append_seq
    }

    /// Drops the entries at and after `from`, and returns their approximate size in bytes.
    pub(crate) fn truncate(&mut self, from: u64) -> usize {
        let before = self.bytes;
        while self.base + self.entries.len() as u64 > from
            && let Some(dropped) = self.entries.pop_back()
        {
            self.bytes -= dropped.bytes;
        }
        self.base = self.base.min(from);
        before - self.bytes
    }

    /// Drops the entries at and before `to`.
    pub(crate) fn purge(&mut self, to: u64) {
        while self.base <= to
            && let Some(dropped) = self.entries.pop_front()
        {
            self.bytes -= dropped.bytes;
            self.base += 1;
        }
        self.base = self.base.max(to + 1);
    }

    /// Records that all appends up to this sequence number are synced, which allows their entries
    /// to be evicted.
    pub(crate) fn on_synced(&mut self, append_seq: u64) {
        self.last_synced_seq = self.last_synced_seq.max(append_seq);
        self.evict();
    }

    /// Returns the cached entries in `start..end`, up to `bytes_max` bytes but at least one entry.
    /// Returns no entries if `start` is not cached.
    pub(crate) fn read(&self, start: u64, end: u64, bytes_max: usize) -> Vec<RaftEntry> {
        let mut found = Vec::new();
        let Some(skip) = start.checked_sub(self.base) else {
            return found;
        };
        let Ok(skip) = usize::try_from(skip) else {
            return found;
        };
        let mut bytes = 0;
        for cached in self.entries.iter().skip(skip) {
            bytes += cached.bytes;
            let full = bytes > bytes_max && !found.is_empty();
            if cached.entry.log_id.index >= end || full {
                break;
            }
            found.push(cached.entry.clone());
        }
        found
    }

    fn evict(&mut self) {
        while self.bytes > CACHE_BYTES_MAX
            && self
                .entries
                .front()
                .is_some_and(|first| first.append_seq <= self.last_synced_seq)
        {
            let Some(evicted) = self.entries.pop_front() else {
                break;
            };
            self.bytes -= evicted.bytes;
            self.base += 1;
        }
    }
}

/// Estimates the size of an entry in a message, on disk and in memory.
pub(crate) fn entry_bytes(entry: &RaftEntry) -> usize {
    let payload = match &entry.payload {
        openraft::EntryPayload::Normal(command) => command.encoded.len(),
        openraft::EntryPayload::Blank => 0,
        openraft::EntryPayload::Membership(membership) => {
            membership.nodes().count() * ENTRY_OVERHEAD_BYTES
        }
    };
    payload + ENTRY_OVERHEAD_BYTES
}
