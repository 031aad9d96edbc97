//! Runs `quorate sessions`.

use std::time::Duration;

use serde_json::Value;

use crate::{Cluster, eventually};

impl Cluster {
    /// Waits until `quorate sessions --all` lists a session for which `is_wanted` holds, and returns it.
    pub async fn wait_for_session(&self, is_wanted: impl Fn(&Value) -> bool) -> Value {
        let (mut report, mut found) = (Value::Null, None);
        let node = *self.nodes.keys().next().expect("the cluster has a node");
        eventually(Duration::from_secs(30), async || {
            let text = self
                .run_command(node, &["sessions", "--all", "--json"])
                .await;
            report = serde_json::from_str(&text.expect("list the sessions")).expect("parse JSON");
            let mut sessions = report["sessions"].as_array().into_iter().flatten();
            found = sessions.find(|one| is_wanted(one)).cloned();
            found.is_some()
        })
        .await;
        found.unwrap_or_else(|| panic!("no such session in {report}"))
    }

    /// Runs `quorate sessions` with `option`, which is `--cancel` or `--close`.
    pub async fn kill_session(&self, option: &str, session: &Value) -> Result<String, String> {
        let node = *self.nodes.keys().next().expect("the cluster has a node");
        let id = session["id"].as_str().expect("a session has an ID");
        self.run_command(node, &["sessions", option, id]).await
    }
}
