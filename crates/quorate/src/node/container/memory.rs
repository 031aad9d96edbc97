//! Sizes the InnoDB buffer pool from the container's memory limit.

use quorate_client::local_host::container_memory_limit;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// The memory that mysqld and the sidecar need besides the buffer pool and client sessions.
const BASE_MEMORY: u64 = 768 * MIB;
/// InnoDB's chunk size, which is also MySQL's default size of the buffer pool.
const CHUNK: u64 = 128 * MIB;

/// The kernel kills mysqld without any message in the container's log.
pub(super) fn warn_if_limit_is_low() {
    if let Some(limit) = container_memory_limit().filter(|limit| *limit < BASE_MEMORY + CHUNK) {
        tracing::warn!(
            limit_mib = limit / MIB,
            "the container's memory limit is so low that mysqld may be killed; allow at least 1 GiB"
        );
    }
}

pub(super) fn buffer_pool_size(limit: Option<u64>) -> u64 {
    let size = limit.unwrap_or(0).saturating_sub(BASE_MEMORY) / 10 * 7;
    // InnoDB would round up to a whole chunk for each instance, of which a large pool has several.
    let unit = if size < GIB { CHUNK } else { GIB };
    (size - size % unit).max(CHUNK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_pool_from_cgroup_limit() {
        for (limit_mib, mib) in [
            (None, 128),
            (Some(512), 128),
            (Some(2048), 896),
            (Some(16_384), 10_240),
        ] {
            let limit = limit_mib.map(|limit| limit * MIB);
            assert_eq!(buffer_pool_size(limit), mib * MIB, "{limit_mib:?}");
        }
    }
}
