//! Real frameworks run a small bank through switchovers, crashes and freezes. Every transfer is
//! complete or absent, as the application was told, and every pool works afterwards.

mod clients;

use std::path::Path;
use std::time::Duration;

use quorate_tests::{
    ClientScript, Cluster, ClusterOptions, ProxyProcess, Signal, SqlClient, TrafficMode,
    client_port_tls_config, eventually,
};
use quorate_types::NodeId;

use crate::BINARY;
use clients::BankCase;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The node that the clients connect to. It never fails.
const ENTRY: NodeId = NodeId(3);
const TABLES: [&str; 2] = [
    "CREATE TABLE ledger (id BIGINT AUTO_INCREMENT PRIMARY KEY, transfer INT NOT NULL, amount INT NOT NULL)",
    "CREATE TABLE deposits (transfer INT PRIMARY KEY, times INT NOT NULL)",
];
const ALL_PAUSES: &[&str] = &["begin", "middle", "commit"];
const FAULTS: [(Fault, &[&str]); 4] = [
    (Fault::CrashAfterCommit, &["commit"]),
    (Fault::Switchover, ALL_PAUSES),
    (Fault::Freeze, ALL_PAUSES),
    (Fault::Crash, ALL_PAUSES),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Switchover,
    /// The primary's machine freezes, and the clients send it their next statements.
    Freeze,
    /// mysqld crashes between two statements.
    Crash,
    /// mysqld crashes after the commits, and before their responses arrive.
    CrashAfterCommit,
}

/// A fault that meets all clients at the same point of a transfer.
#[derive(Clone, Copy, Debug)]
struct Round {
    fault: Fault,
    pause: &'static str,
    retry: &'static str,
}

impl Round {
    /// Returns the results that an application may get. The rows are checked without exceptions.
    fn allowed_results(self, case: BankCase) -> &'static [&'static str] {
        const ANY: &[&str] = &["confirmed", "rolled-back", "failed"];
        match (self.fault, case.framework, case.style, self.pause) {
            (Fault::CrashAfterCommit, _, style, _) if style != "ping" => &["confirmed"],
            // Nothing is lost yet.
            (_, _, "autocommit", _) | (_, _, _, "begin") => &["confirmed"],
            // As with a plain server, Laravel 8 cannot begin a transaction after a failed commit,
            // and Sequelize's own retry of a statement replaces the error.
            (_, "laravel", "attempts", "commit") | (_, "sequelize", "statement-retry", _) => ANY,
            _ if self.retry == "retry" => &["confirmed"],
            _ => &["rolled-back"],
        }
    }
}

struct Bank {
    cluster: Cluster,
    /// Takes the place of the entry node.
    proxy: Option<ProxyProcess>,
    clients: Vec<(BankCase, ClientScript)>,
    /// The id of the first client's current transfer. The other clients have the following ids.
    first_id: usize,
}

#[tokio::test(flavor = "multi_thread")]
async fn frameworks_commit_each_transfer_completely_and_once() {
    run_bank(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transfers_are_as_safe_through_a_standalone_proxy() {
    run_bank(true).await;
}

/// The proxy does not retry a write to a table with a trigger, and `wpdb` continues after an error.
#[tokio::test(flavor = "multi_thread")]
async fn wordpress_repeats_a_write_that_the_proxy_cannot_retry() {
    let dir = tempfile::tempdir().expect("create a directory");
    let is_selected = |case: &BankCase| case.framework == "wordpress" && case.is_autocommit();
    let mut bank = start_bank("bank-wordpress", dir.path(), false, is_selected).await;
    let round = Round {
        fault: Fault::Freeze,
        pause: "middle",
        retry: "once",
    };
    assert_eq!(bank.clients.len(), 1);
    assert_eq!(bank.run(round).await, [""; 0]);
    bank.stop();
}

async fn start_bank(
    name: &str,
    dir: &Path,
    proxies: bool,
    is_selected: impl Fn(&BankCase) -> bool,
) -> Bank {
    let mut runtimes = Vec::new();
    for case in BankCase::all().filter(is_selected) {
        runtimes.push((case, case.runtime().await));
    }
    let options = ClusterOptions {
        config: client_port_tls_config(&dir.join("certs"), BINARY),
        mysqld_extra: vec!["--max_connections=500".to_owned()],
        proxies,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start(name, BINARY, options).await;
    cluster.connect(ENTRY).await.run_all(&TABLES).await;
    let proxy = match proxies {
        true => Some(cluster.start_proxy().await),
        false => None,
    };
    let (port, ca) = match &proxy {
        Some(proxy) => (proxy.read_write, cluster.proxy_file("proxy-ca.pem")),
        None => (
            cluster.node(ENTRY).ports.read_write,
            dir.join("certs/ca.pem"),
        ),
    };
    let clients = runtimes
        .into_iter()
        .map(|(case, runtime)| (case, case.start(runtime, port, &ca)));
    Bank {
        clients: clients.collect(),
        cluster,
        proxy,
        first_id: 0,
    }
}

async fn run_bank(proxies: bool) {
    let dir = tempfile::tempdir().expect("create a directory");
    let mut bank = start_bank("bank", dir.path(), proxies, |_| true).await;
    let mut violations = Vec::new();
    for (fault, pauses) in FAULTS {
        for pause in pauses {
            for retry in ["once", "retry"] {
                let round = Round {
                    fault,
                    pause,
                    retry,
                };
                let found = bank.run(round).await;
                println!("{round:?}: {found:#?}");
                violations.extend(found);
            }
        }
    }
    assert_eq!(violations.len(), 0, "see the output of each round");
    bank.stop();
}

impl Bank {
    fn stop(self) {
        for (_, client) in self.clients {
            client.finish();
        }
        self.cluster.stop();
    }

    /// Returns the violations in a round, and in the following transfers.
    async fn run(&mut self, round: Round) -> Vec<String> {
        let primary = self.cluster.wait_for_primary(TIMEOUT).await;
        // After a switchover, the port must prepare the clients' cached statements on the frozen server.
        if primary == ENTRY || (round.fault, round.pause) == (Fault::Freeze, "begin") {
            self.cluster
                .switch_over(self.cluster.others(primary)[0])
                .await;
            self.cluster.wait_until_healthy(TIMEOUT).await;
        }
        self.request(round.pause, round.retry);
        for (case, client) in &mut self.clients {
            assert_eq!(client.read_line(), "paused", "{case:?}");
        }
        let results = self.inject(round.fault).await;
        self.cluster.wait_until_healthy(TIMEOUT).await;
        let mut violations = self
            .check(&results, |case| round.allowed_results(case))
            .await;
        self.request("none", "once");
        let results = self.read_results();
        violations.extend(self.check(&results, |_| &["confirmed"]).await);
        violations
    }

    fn request(&mut self, pause: &str, retry: &str) {
        self.first_id += self.clients.len();
        for (id, (_, client)) in (self.first_id..).zip(&mut self.clients) {
            client.send_line(&format!("{id} {pause} {retry}"));
        }
    }

    /// Lets the selected clients continue, and returns their number.
    fn resume(&mut self, is_selected: impl Fn(BankCase) -> bool) -> u64 {
        let mut count = 0;
        for (_, client) in self
            .clients
            .iter_mut()
            .filter(|(case, _)| is_selected(*case))
        {
            client.send_line("continue");
            count += 1;
        }
        count
    }

    fn read_results(&mut self) -> Vec<String> {
        self.clients
            .iter_mut()
            .map(|(_, client)| client.read_line())
            .collect()
    }

    /// Causes a fault while all clients are paused, and returns their results.
    async fn inject(&mut self, fault: Fault) -> Vec<String> {
        let primary = self.cluster.wait_for_primary(TIMEOUT).await;
        let others = self.cluster.others(primary);
        let signal_machine = |cluster: &Cluster, signal| {
            cluster.node(primary).signal_mysqld(signal);
            cluster.node(primary).signal(signal);
        };
        match fault {
            Fault::Switchover => {
                self.cluster.switch_over(others[0]).await;
            }
            Fault::Freeze => signal_machine(&self.cluster, Signal::STOP),
            Fault::Crash => {
                self.cluster.node(primary).signal_mysqld(Signal::KILL);
                self.cluster.wait_for_primary_among(&others, TIMEOUT).await;
            }
            Fault::CrashAfterCommit => {
                self.crash_after_commit(primary).await;
                return self.read_results();
            }
        }
        self.resume(|_| true);
        let results = self.read_results();
        if fault == Fault::Freeze {
            signal_machine(&self.cluster, Signal::CONT);
        }
        results
    }

    async fn crash_after_commit(&mut self, primary: NodeId) {
        const WAITING: &str =
            "SELECT COUNT(DISTINCT requesting_thread_id) FROM performance_schema.data_lock_waits";
        let mut root = self.cluster.node(primary).root().await;
        for id in self.first_id..self.first_id + self.clients.len() {
            root.run_all(&[&format!("INSERT INTO app.deposits VALUES ({id}, 0)")])
                .await;
        }
        // The lock lets a client prepare and send its upsert before the responses are held back.
        root.run_all(&["BEGIN", "SELECT * FROM app.deposits FOR UPDATE"])
            .await;
        let upserts = self.resume(BankCase::is_autocommit);
        let all_wait = eventually(TIMEOUT, async || {
            root.value(WAITING).await == Ok(upserts.to_string())
        });
        assert!(all_wait.await, "not all upserts reached the server");
        let before = root.gtid_executed().await.count();
        let relay = self
            .proxy
            .as_ref()
            .map(|proxy| proxy.relays[&primary].clone());
        match &relay {
            Some(relay) => relay.set_traffic(TrafficMode::Pass, TrafficMode::Hold),
            None => self
                .cluster
                .links
                .set_traffic(primary, ENTRY, TrafficMode::Hold),
        }
        root.run_all(&["ROLLBACK"]).await;
        let commits = self.resume(|case| !case.is_autocommit() && case.style != "ping");
        self.resume(|case| case.style == "ping");
        let all_committed = eventually(TIMEOUT, async || {
            root.gtid_executed().await.count() >= before + upserts + commits
        });
        assert!(all_committed.await, "not all clients committed");
        self.cluster.node(primary).signal_mysqld(Signal::KILL);
        self.cluster.links.cut(primary, ENTRY, true);
        self.cluster.links.heal();
        if let Some(relay) = relay {
            relay.cut(true);
            relay.cut(false);
            relay.set_traffic(TrafficMode::Pass, TrafficMode::Pass);
        }
    }

    /// Compares the results of the current transfers with their rows.
    async fn check(
        &self,
        results: &[String],
        allowed: impl Fn(BankCase) -> &'static [&'static str],
    ) -> Vec<String> {
        let mut sql = self.cluster.connect(ENTRY).await;
        let mut violations = Vec::new();
        for (id, ((case, _), result)) in (self.first_id..).zip(self.clients.iter().zip(results)) {
            let rows = rows_of(&mut sql, id).await;
            let is_complete = rows == if case.is_autocommit() { "1" } else { "-10 3 7" };
            let word = result.split(' ').next().unwrap_or_default();
            let is_true = match word {
                "confirmed" => is_complete,
                "rolled-back" => rows.is_empty(),
                _ => is_complete || rows.is_empty(),
            };
            if !is_true {
                violations.push(format!("{case:?} left the rows [{rows}] after: {result}"));
            } else if !allowed(*case).contains(&word) {
                violations.push(format!("{case:?} got for transfer {id}: {result}"));
            }
        }
        violations
    }
}

async fn rows_of(sql: &mut SqlClient, id: usize) -> String {
    let query = format!(
        "SELECT amount FROM ledger WHERE transfer = {id} \
         UNION ALL SELECT times FROM deposits WHERE transfer = {id} AND times > 0 ORDER BY 1"
    );
    sql.rows(&query).await.expect("read").concat().join(" ")
}
