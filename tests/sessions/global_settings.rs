//! Changes global settings while sessions are open. A session must keep the values that it had at
//! its login, on every server that it uses.

use std::time::Duration;

use quorate_tests::{Cluster, SqlClient, eventually};

const SHARING_TIMEOUT: Duration = Duration::from_secs(60);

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

    pub(crate) async fn apply(self, root: &mut SqlClient) {
        let sql = format!("SET {}", self.equations().join(", "));
        root.run(&sql).await.expect(&sql);
    }

    /// Changes the settings on the primary, and waits until all servers have them.
    pub(crate) async fn apply_to_cluster(self, cluster: &Cluster) {
        let primary = cluster.wait_for_primary(SHARING_TIMEOUT).await;
        self.apply(&mut cluster.node(primary).root().await).await;
        let sql = format!("SELECT {}", self.equations().join(" AND "));
        for other in cluster.others(primary) {
            let mut root = cluster.node(other).root().await;
            let is_shared = eventually(SHARING_TIMEOUT, async || {
                root.value(&sql).await.is_ok_and(|value| value == "1")
            });
            assert!(is_shared.await, "node {other} does not satisfy {sql}");
        }
    }
}
