//! Clients of a standalone proxy, which never reconnect or retry, work through the loss of any machine.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, CommitTimes, ProxyProcess, Signal, SqlClient, SqlError, eventually,
    run_in_private_network,
};
use quorate_types::NodeId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::TIMEOUT;
use crate::BINARY;

const THINK_TIME: Duration = Duration::from_millis(20);
const PLANNED_PAUSE_MAX: Duration = Duration::from_secs(1);
const FAILOVER_PAUSE_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientKind {
    Transactions,
    Autocommit,
    Reads,
}

#[derive(Default)]
struct Outcomes {
    last_key: u64,
    /// The insert id and the key of each row that was reported as committed.
    confirmed: BTreeSet<Vec<String>>,
    /// One entry for each error 1213.
    rolled_back: Vec<ClientKind>,
    is_finished: bool,
}

#[derive(Clone, Default)]
struct SharedOutcomes(Arc<Mutex<Outcomes>>);

impl SharedOutcomes {
    fn get(&self) -> MutexGuard<'_, Outcomes> {
        self.0.lock().expect("the mutex is poisoned")
    }

    fn next_key(&self) -> Option<u64> {
        let mut outcomes = self.get();
        outcomes.last_key += 1;
        (!outcomes.is_finished).then_some(outcomes.last_key)
    }
}

async fn request(sql: &mut SqlClient, kind: ClientKind, key: u64) -> Result<Option<u64>, SqlError> {
    let insert = format!("INSERT INTO t (k) VALUES ({key})");
    match kind {
        ClientKind::Reads => sql.run("SELECT MAX(id) FROM t").await.map(|()| None),
        ClientKind::Autocommit => sql.run_for_id(&insert).await.map(Some),
        ClientKind::Transactions => {
            sql.run("BEGIN").await?;
            let id = sql.run_for_id(&insert).await?;
            sleep(THINK_TIME).await;
            sql.run("COMMIT").await.map(|()| Some(id))
        }
    }
}

async fn run_client(
    mut sql: SqlClient,
    kind: ClientKind,
    outcomes: SharedOutcomes,
    times: CommitTimes,
) {
    while let Some(key) = outcomes.next_key() {
        match request(&mut sql, kind, key).await {
            Ok(id) => {
                times.record();
                outcomes
                    .get()
                    .confirmed
                    .extend(id.map(|id| vec![id.to_string(), key.to_string()]));
            }
            Err(SqlError::Server { code: 1213, .. }) => {
                outcomes.get().rolled_back.push(kind);
                sql.run_all(&["ROLLBACK"]).await;
            }
            Err(error) => panic!("{kind:?} got {error}"),
        }
        sleep(THINK_TIME).await;
    }
}

#[derive(Default)]
struct Clients {
    tasks: JoinSet<()>,
    times: Vec<CommitTimes>,
    outcomes: SharedOutcomes,
    long_pauses: Vec<String>,
}

impl Clients {
    async fn start(&mut self, proxy: &ProxyProcess) {
        for kind in [
            ClientKind::Transactions,
            ClientKind::Autocommit,
            ClientKind::Reads,
        ]
        .repeat(3)
        {
            let times = CommitTimes::default();
            self.tasks.spawn(run_client(
                proxy.connect().await,
                kind,
                self.outcomes.clone(),
                times.clone(),
            ));
            self.times.push(times);
        }
    }

    async fn wait_for_progress(&mut self) {
        let now = Instant::now();
        let all_work = eventually(TIMEOUT, async || {
            assert!(self.tasks.try_join_next().is_none(), "a client has failed");
            self.times.iter().all(|times| times.has_commit_after(now))
        });
        assert!(all_work.await, "a client hangs");
    }

    /// Returns the clients that got error 1213 since the previous event.
    async fn observe(
        &mut self,
        name: &str,
        pause_max: Duration,
        event: impl Future<Output = ()>,
    ) -> Vec<ClientKind> {
        self.wait_for_progress().await;
        let start = Instant::now();
        event.await;
        self.wait_for_progress().await;
        let pause = self
            .times
            .iter()
            .map(|times| times.longest_pause(start))
            .max()
            .unwrap_or_default();
        let errors = std::mem::take(&mut self.outcomes.get().rolled_back);
        println!("{name}: paused for {pause:.2?}, {} errors", errors.len());
        self.long_pauses
            .extend((pause >= pause_max).then(|| format!("{name}: {pause:?}")));
        errors
    }

    async fn lose_machine(&mut self, cluster: &mut Cluster, node: NodeId) -> Vec<ClientKind> {
        let (name, pause_max) = match cluster.primary().await == Some(node) {
            true => ("primary lost", FAILOVER_PAUSE_MAX),
            false => ("replica lost", PLANNED_PAUSE_MAX),
        };
        let outage = async {
            cluster.power_off(node).await;
            // The outage lasts longer than the proxy's and the nodes' timeouts for a silent peer.
            sleep(Duration::from_secs(4)).await;
        };
        let errors = self.observe(name, pause_max, outage).await;
        cluster.power_on(node);
        cluster.wait_until_healthy(TIMEOUT).await;
        errors
    }
}

async fn run_events(lost_primaries: usize) {
    let options = ClusterOptions {
        proxies: true,
        ..ClusterOptions::on_machines()
    };
    let mut cluster = Cluster::start("proxy-machines", BINARY, options).await;
    let (proxy, frozen, mut clients) = (
        cluster.start_proxy().await,
        cluster.start_proxy().await,
        Clients::default(),
    );
    let mut sql = frozen.connect().await;
    sql.run_all(&["CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY, k INT)"])
        .await;
    clients.start(&proxy).await;
    for (name, signal) in [
        ("switchover", Signal::CONT),
        ("switchover beside a frozen proxy", Signal::STOP),
    ] {
        sql.run_all(&["DO 1"]).await;
        frozen.signal(signal);
        let replica = cluster.upgrade_order().await[0];
        assert_eq!(
            clients
                .observe(name, PLANNED_PAUSE_MAX, cluster.switch_over(replica))
                .await,
            []
        );
        cluster.wait_until_healthy(TIMEOUT).await;
    }
    for node in cluster.upgrade_order().await {
        assert_eq!(
            clients
                .observe(
                    "restart",
                    PLANNED_PAUSE_MAX,
                    cluster.restart_with(node, BINARY)
                )
                .await,
            []
        );
    }
    frozen.signal(Signal::CONT);
    for _ in 0..lost_primaries {
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let errors = clients.lose_machine(&mut cluster, primary).await;
        assert!(
            errors.iter().all(|kind| *kind == ClientKind::Transactions),
            "{errors:?}"
        );
    }
    let replica = cluster.upgrade_order().await[0];
    assert_eq!(clients.lose_machine(&mut cluster, replica).await, []);
    clients.outcomes.get().is_finished = true;
    clients.tasks.join_all().await;
    let rows: BTreeSet<_> = sql
        .rows("SELECT id, k FROM t")
        .await
        .expect("read the rows")
        .into_iter()
        .collect();
    assert_eq!(
        rows.symmetric_difference(&clients.outcomes.get().confirmed)
            .next(),
        None
    );
    println!("{} rows", rows.len());
    assert_eq!(clients.long_pauses, [""; 0]);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_survive_each_event() {
    run_in_private_network(run_events(1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn thirty_vanished_primaries_give_no_wrong_result() {
    run_in_private_network(run_events(30)).await;
}
