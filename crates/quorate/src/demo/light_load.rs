//! A light load of writes and reads, which gives the dashboard something to show.

use std::time::Duration;

use quorate_types::{Secret, SplitMix64};
use tokio::time::{sleep, timeout};

use super::cluster::DemoCluster;
use super::{NodePorts, PortKind, scripts};
use crate::machine::heartbeat::HeartbeatDatabase;

const CREATE_TABLE: &str =
    "CREATE TABLE IF NOT EXISTS demo_load (id INT PRIMARY KEY, visits BIGINT NOT NULL)";
/// The size of the table, so that a demo can run for days.
const ROWS: u64 = 1000;
const PAUSE_MAX_MS: u64 = 200;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Starts one client on the read/write split port of each node.
pub(super) fn start(cluster: &DemoCluster) {
    for id in &cluster.ids {
        let endpoint =
            NodePorts::for_node(cluster.base_port, *id).endpoint(PortKind::ReadWriteSplit);
        let password = Secret::new(scripts::DRILL_PASSWORD.to_owned());
        let database = HeartbeatDatabase::new(endpoint, "drill", password, "drill");
        let mut random = SplitMix64::new(u64::from(*id));
        tokio::spawn(async move {
            // Errors are expected while the demo is broken.
            while run_session(&database, &mut random).await.is_err() {
                sleep(Duration::from_millis(PAUSE_MAX_MS)).await;
            }
        });
    }
}

async fn run_session(database: &HeartbeatDatabase, random: &mut SplitMix64) -> anyhow::Result<()> {
    let mut connection = database.connect().await?;
    // Needless DDL that a fault interrupts could cost the old primary a clone.
    if timeout(
        RESPONSE_TIMEOUT,
        connection.query("SHOW TABLES LIKE 'demo_load'"),
    )
    .await??
    .rows
    .is_empty()
    {
        timeout(RESPONSE_TIMEOUT, connection.query(CREATE_TABLE)).await??;
    }
    loop {
        let id = random.below(ROWS);
        for statement in [
            format!(
                "INSERT INTO demo_load VALUES ({id}, 1) ON DUPLICATE KEY UPDATE visits = visits + 1"
            ),
            format!("SELECT visits FROM demo_load WHERE id = {id}"),
        ] {
            timeout(RESPONSE_TIMEOUT, connection.query(&statement)).await??;
        }
        sleep(Duration::from_millis(random.below(PAUSE_MAX_MS))).await;
    }
}
