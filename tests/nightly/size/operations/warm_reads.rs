//! Measures how long the cold cache of a new primary slows down reads.

use std::time::Duration;

use quorate_tests::Cluster;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::TIMEOUT;

const CLIENTS: u64 = 4;
const WINDOW: Duration = Duration::from_secs(1);
const REFERENCE_WINDOWS: u64 = 5;

/// The throughput of point selects on rows that fill about half of the buffer pool.
pub(super) struct WarmReads {
    hot_rows: u64,
    per_window: u64,
}

impl WarmReads {
    /// `rows` is the size of the table `large`.
    pub(super) async fn measure(cluster: &Cluster, rows: u64) -> Self {
        let (hot_rows, mut total) = (rows / 20, 0);
        let mut sql = cluster
            .connect(cluster.wait_for_primary(TIMEOUT).await)
            .await;
        let scan = format!("DO (SELECT MAX(v) FROM large WHERE id <= {hot_rows})");
        sql.run_within(&scan, TIMEOUT)
            .await
            .expect("fill the buffer pool");
        for _ in 0..REFERENCE_WINDOWS {
            total += count_reads(cluster, hot_rows).await;
        }
        Self {
            hot_rows,
            per_window: total / REFERENCE_WINDOWS,
        }
    }

    /// Returns the time until the first second with 90 % of the earlier throughput began.
    pub(super) async fn wait_until_regained(&self, cluster: &Cluster) -> Duration {
        let started_at = Instant::now();
        loop {
            let elapsed = started_at.elapsed();
            let reads = count_reads(cluster, self.hot_rows).await;
            println!(
                "{reads} reads in a second, against {} before",
                self.per_window
            );
            if reads * 10 >= self.per_window * 9 {
                return elapsed;
            }
            assert!(elapsed < TIMEOUT, "the reads stay slow");
        }
    }
}

async fn count_reads(cluster: &Cluster, hot_rows: u64) -> u64 {
    let (primary, mut clients) = (cluster.wait_for_primary(TIMEOUT).await, JoinSet::new());
    // A variable would pin the session, and RAND() in the condition would be evaluated for each row.
    let select = format!(
        "SELECT LENGTH(v) FROM (SELECT CEIL(RAND() * {hot_rows}) AS id LIMIT 1) AS chosen JOIN large USING (id)"
    );
    for _ in 0..CLIENTS {
        let (mut sql, select) = (cluster.connect(primary).await, select.clone());
        clients.spawn(async move {
            let (deadline, mut reads) = (Instant::now() + WINDOW, 0);
            while Instant::now() < deadline {
                sql.run_all(&[&select]).await;
                reads += 1;
            }
            reads
        });
    }
    clients.join_all().await.into_iter().sum()
}
