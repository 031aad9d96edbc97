//! Reads the time zones of the primary's sessions while their commits wait (protocol 4.11).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{AdminSession, Host, TimeZoneSource};
use quorate_net::Net;
use quorate_types::Gtid;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::core::server::{ManagedServer, SERVER_RESPONSE_TIMEOUT};

/// How long all commits wait for the sessions' own settings before the proxy's copies are tried.
const FIRST_WAIT: Duration = Duration::from_millis(20);
/// How long they wait for each source after that. An account statement that waits for its commit blocks the first one.
const LAST_WAIT: Duration = Duration::from_millis(200);

/// Has one connection for each source. A blocked query keeps its connection, because a login would be blocked too.
pub(crate) struct TimeZoneReader<N, H: Host> {
    server: Arc<ManagedServer<N, H>>,
    /// The node's main runtime. `read` is called on Raft's.
    runtime: Handle,
    /// Each is locked while a task uses it.
    sessions: [Arc<Mutex<Option<AdminSession>>>; 2],
}

impl<N: Net, H: Host> TimeZoneReader<N, H> {
    /// Logs in now, before clients can write.
    pub(crate) fn start(server: &Arc<ManagedServer<N, H>>) -> Self {
        let reader = Self {
            server: server.clone(),
            runtime: Handle::current(),
            sessions: Default::default(),
        };
        for source in [TimeZoneSource::Session, TimeZoneSource::ProxyCopy] {
            reader.query(source, Vec::new());
        }
        reader
    }

    /// Returns the zones of `transactions`, as far as the server reports them in time.
    pub(crate) async fn read(&self, transactions: Vec<Gtid>) -> BTreeMap<Gtid, String> {
        let mut exact = self.query(TimeZoneSource::Session, transactions.clone());
        let mut zones = result_within(FIRST_WAIT, &mut exact).await;
        if zones.len() < transactions.len() {
            let mut copied = self.query(TimeZoneSource::ProxyCopy, transactions.clone());
            let mut copies = result_within(LAST_WAIT, &mut copied).await;
            copies.append(&mut zones);
            zones = copies;
        }
        if zones.len() < transactions.len() {
            zones.append(&mut result_within(LAST_WAIT, &mut exact).await);
        }
        zones
    }

    /// Starts a query, unless an earlier one still uses the connection. A task that is no longer awaited runs to its end.
    fn query(
        &self,
        source: TimeZoneSource,
        transactions: Vec<Gtid>,
    ) -> Option<JoinHandle<BTreeMap<Gtid, String>>> {
        let mut cached = self.sessions[source as usize]
            .clone()
            .try_lock_owned()
            .ok()?;
        let server = self.server.clone();
        let query = async move {
            // The cached session may have been killed.
            for session in [cached.take(), None] {
                let mut session = server.reuse_or_connect(session).await.ok()?;
                if let Ok(zones) = session.committing_time_zones(&transactions, source).await {
                    *cached = Some(session);
                    return Some(zones);
                }
            }
            None
        };
        let task = async {
            timeout(SERVER_RESPONSE_TIMEOUT, query)
                .await
                .ok()
                .flatten()
                .unwrap_or_default()
        };
        Some(self.runtime.spawn(task))
    }
}

/// Takes the result of `task` if it ends within `limit`.
async fn result_within(
    limit: Duration,
    task: &mut Option<JoinHandle<BTreeMap<Gtid, String>>>,
) -> BTreeMap<Gtid, String> {
    let Some(running) = task else {
        return BTreeMap::new();
    };
    let Ok(result) = timeout(limit, running).await else {
        return BTreeMap::new();
    };
    *task = None;
    result.unwrap_or_default()
}
