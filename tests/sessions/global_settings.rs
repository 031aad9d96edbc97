//! Changes global settings while sessions are open. A session must keep the values that it had at
//! its login, on every server that it uses.

use std::path::Path;

use quorate_tests::{Cluster, SqlClient, eventually};

use crate::testbed::{CLUSTER_TIMEOUT, holds};

/// Settings that the cluster shares between its servers, each with two values as SQL literals. The
/// second is MySQL's default.
const SETTINGS: [(&str, [&str; 2]); 4] = [
    ("time_zone", ["'+02:00'", "'SYSTEM'"]),
    ("div_precision_increment", ["6", "4"]),
    ("lc_time_names", ["'fr_FR'", "'en_US'"]),
    ("group_concat_max_len", ["4096", "1024"]),
];

/// Global values that differ from those of the previous change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GlobalChange {
    /// The number of changes before this one.
    pub(crate) number: usize,
}

impl GlobalChange {
    /// Returns `name = value` for each setting, which is both an assignment and a condition.
    fn equations(self) -> [String; 4] {
        SETTINGS.map(|(name, values)| format!("@@GLOBAL.{name} = {}", values[self.number % 2]))
    }

    pub(crate) async fn apply(self, socket: &Path) -> Result<(), String> {
        let root = SqlClient::connect_root(socket).await;
        let mut root = root.map_err(|error| error.to_string())?;
        let sql = format!("SET {}", self.equations().join(", "));
        root.run(&sql).await.map_err(|error| error.to_string())
    }

    /// Changes the settings on the primary, and waits until all servers have them. Repeats the
    /// change if a failover has lost it.
    pub(crate) async fn apply_to_cluster(self, cluster: &Cluster) {
        let sql = format!("SELECT {}", self.equations().join(" AND "));
        let is_shared = eventually(CLUSTER_TIMEOUT, async || {
            let primary = cluster.wait_for_primary(CLUSTER_TIMEOUT).await;
            let socket = cluster.node(primary).socket();
            let mut is_set = holds(&socket, &sql).await || self.apply(&socket).await.is_ok();
            for other in cluster.others(primary) {
                is_set &= holds(&cluster.node(other).socket(), &sql).await;
            }
            is_set
        });
        assert!(is_shared.await, "not all servers satisfy {sql}");
    }
}
