//! Throttles an online schema change, so that replicas can keep up: sizes the chunks, and pauses
//! the copy while a replica lags.

use std::time::Duration;

use quorate_types::{ClusterView, NodeId, Role};

const INITIAL_CHUNK_ROWS: u64 = 200;
const CHUNK_ROWS_MAX: u64 = 20_000;
const CHUNK_BYTES_MAX: u64 = 4 << 20;
/// The target duration of one chunk, without its commit, whose cost is mostly fixed. Replicas need about as long to
/// apply the chunk, and concurrent commits wait behind it.
const TARGET_CHUNK_TIME: Duration = Duration::from_millis(80);
/// The target duration of a chunk that has less than [`SMALL_CHUNK_SHARE`] of the maximum size. If so few rows miss
/// the usual target, the cause is probably a fixed cost per statement, which smaller chunks would only pay more often.
const SMALL_CHUNK_TIME: Duration = Duration::from_secs(1);
const SMALL_CHUNK_SHARE: f64 = 0.125;
/// The replication lag above which the copy pauses.
const LAG_MAX_MS: u64 = 500;

/// Adapts the number of rows per chunk so that copying a chunk takes about [`TARGET_CHUNK_TIME`].
pub(super) struct ChunkSizer {
    rows: u64,
    rows_max: u64,
}

impl ChunkSizer {
    /// Creates a sizer from the server's estimates of the table's row count and size.
    pub(super) fn new(rows: u64, bytes: u64) -> Self {
        let row_bytes = bytes / rows.max(1);
        let rows_max = (CHUNK_BYTES_MAX / row_bytes.max(1)).clamp(1, CHUNK_ROWS_MAX);
        Self {
            rows: INITIAL_CHUNK_ROWS.min(rows_max),
            rows_max,
        }
    }

    pub(super) fn rows(&self) -> u64 {
        self.rows
    }

    /// Adjusts the chunk size, given the time that the last chunk took.
    pub(super) fn record_duration(&mut self, elapsed: Duration) {
        let rows_within = |target: Duration| {
            let factor = target.as_secs_f64() / elapsed.as_secs_f64().max(0.001);
            // At most double the size, because the next rows may be larger.
            self.rows as f64 * factor.clamp(0.25, 2.0)
        };
        let small = rows_within(SMALL_CHUNK_TIME).min(self.rows_max as f64 * SMALL_CHUNK_SHARE);
        let rows = rows_within(TARGET_CHUNK_TIME).max(small);
        self.rows = (rows as u64).clamp(1, self.rows_max);
    }
}

/// Returns the healthy replica with the highest lag, and that lag, if it exceeds [`LAG_MAX_MS`].
pub(super) fn lagging_replica(view: &ClusterView) -> Option<(NodeId, Duration)> {
    let replicas = view.nodes.iter();
    let replicas = replicas.filter(|(_, node)| {
        node.role == Role::Replica && node.healthy && !node.placement.is_reporting
    });
    let (id, node) = replicas.max_by_key(|(_, node)| node.lag_ms)?;
    (node.lag_ms > LAG_MAX_MS).then_some((*id, Duration::from_millis(node.lag_ms)))
}

#[cfg(test)]
mod tests {
    use quorate_types::NodeView;

    use super::*;

    #[test]
    fn adapts_chunk_size_to_copy_time_and_row_size() {
        let mut sizer = ChunkSizer::new(1_000_000, 200_000_000);
        for _ in 0..20 {
            // A thousand rows take 20 ms.
            sizer.record_duration(Duration::from_micros(20 * sizer.rows()));
        }
        assert!((3900..=4000).contains(&sizer.rows()), "{}", sizer.rows());
        sizer.record_duration(Duration::from_secs(10));
        assert!(sizer.rows() <= 1000);
        // Each row is one megabyte.
        let mut large = ChunkSizer::new(1000, 1000 << 20);
        assert_eq!(large.rows(), 4);
        large.record_duration(Duration::from_millis(1));
        assert_eq!(large.rows(), 4);
    }

    #[test]
    fn fixed_cost_per_chunk_does_not_shrink_chunks() {
        for fixed_ms in [70, 79, 200, 900] {
            let mut sizer = ChunkSizer::new(1_000_000, 50_000_000);
            for _ in 0..200 {
                sizer.record_duration(Duration::from_micros(1000 * fixed_ms + 20 * sizer.rows()));
            }
            assert!(sizer.rows() >= 2500, "{fixed_ms}: {}", sizer.rows());
        }
    }

    #[test]
    fn finds_most_lagging_healthy_replica() {
        let node = |role, healthy, lag_ms| NodeView {
            lag_ms,
            role,
            healthy,
            ..NodeView::default()
        };
        let nodes = [
            node(Role::Primary, true, 9000),
            node(Role::Replica, true, 400),
            node(Role::Replica, false, 9000),
        ];
        let mut view = ClusterView {
            nodes: (1..).map(NodeId).zip(nodes).collect(),
            ..ClusterView::default()
        };
        assert_eq!(lagging_replica(&view), None);
        view.nodes.insert(NodeId(4), node(Role::Replica, true, 700));
        assert_eq!(
            lagging_replica(&view),
            Some((NodeId(4), Duration::from_millis(700)))
        );
    }
}
