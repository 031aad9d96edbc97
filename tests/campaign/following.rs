//! The chaos test of `quorate follow`: a cluster and a standalone server take turns as the source,
//! under load, while faults hit the cluster.
//!
//! Each round injects one fault during replication and one during a switch. No acknowledged row may
//! be lost, the comparison may find no difference, and once a switch has enabled writes on one side,
//! the other may acknowledge none.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use quorate_tests::{
    CREATE_ADMIN_SQL, Cluster, ClusterOptions, RowWriter, SqlClient, StandaloneServer,
    assert_rows_survived, assert_servers_equal, messages, run_follow, wait_for,
    write_follow_config,
};
use tokio::time::{Instant, sleep};

use crate::checks::Violation;
use crate::faults::FaultInjector;
use crate::load::ClientHistory;
use crate::recovery::check_logs_for_bugs;

const SCHEMA: &[&str] = &[
    "CREATE DATABASE app",
    "CREATE USER app@'%' IDENTIFIED BY 'app'",
    "GRANT ALL ON app.* TO app@'%'",
    RowWriter::CREATE_TABLE,
    "CREATE TABLE app.probes (id BINARY(16) PRIMARY KEY)",
];
const PROBE: &str = "INSERT INTO app.probes VALUES (RANDOM_BYTES(16))";
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The `quorate follow` file of one side, and its ports for applications.
struct Side {
    file: &'static str,
    ports: Vec<u16>,
}

/// The writes that one side has acknowledged during a round.
#[derive(Default)]
struct ProbeTimes {
    first_acknowledged: Cell<Option<Instant>>,
    last_sent: Cell<Option<Instant>>,
}

struct FollowingTest<'a> {
    binary: &'a str,
    cluster: Cluster,
    faults: FaultInjector,
    timeout: Duration,
}

pub(crate) async fn run(
    name: &str,
    binary: &str,
    seed: u64,
    duration: Duration,
    timeout: Duration,
) -> Result<(), Violation> {
    let options = ClusterOptions {
        startup_timeout: timeout,
        ..ClusterOptions::with_production_timing()
    };
    let mut cluster = Cluster::prepare(name, binary, options).await;
    let dir = cluster.dir.clone();
    let server = StandaloneServer::create(&dir.join("server"), 5).await;
    for statement in CREATE_ADMIN_SQL.iter().chain(SCHEMA) {
        server.run(statement).await;
    }
    let mut source = Side {
        file: "server.toml",
        ports: vec![server.port],
    };
    let mut follower = Side {
        file: "cluster.toml",
        ports: cluster.read_write_ports(),
    };
    write_follow_config(dir.join(source.file), &server.follow_config());
    let cluster_config = cluster.follow_config(async |port| port).await;
    write_follow_config(dir.join(follower.file), &cluster_config);
    let writer = RowWriter::start_throttled([&source.ports[..], &follower.ports[..]].concat(), 8);
    cluster.copy_server_and_start().await;

    let faults = FaultInjector::new(seed, ClientHistory::default());
    let mut test = FollowingTest {
        binary,
        cluster,
        faults,
        timeout,
    };
    let deadline = Instant::now() + duration;
    while Instant::now() < deadline {
        Box::pin(test.run_round(&source, &follower)).await?;
        std::mem::swap(&mut source, &mut follower);
    }
    let outcomes = writer.finish().await;
    let sockets = [test.cluster.sockets(), vec![server.socket.clone()]].concat();
    assert_servers_equal(&sockets, timeout).await;
    assert_rows_survived(&sockets, &outcomes, &BTreeSet::new()).await;
    drop(server);
    test.cluster.stop();
    Ok(())
}

impl FollowingTest<'_> {
    async fn run_round(&mut self, source: &Side, follower: &Side) -> Result<(), Violation> {
        let (old, new) = (ProbeTimes::default(), ProbeTimes::default());
        let timeout = self.timeout;
        let round = Box::pin(async {
            self.switch_with_faults(source, follower).await?;
            let is_writable = wait_for(timeout, async || new.first_acknowledged.get().is_some());
            match is_writable.await {
                true => Ok(()),
                false => Err(Violation(format!(
                    "{} accepts no writes after the switch",
                    follower.file
                ))),
            }
        });
        let probes = Box::pin(async { tokio::join!(probe(source, &old), probe(follower, &new)) });
        tokio::select! {
            result = round => result?,
            _ = probes => {}
        }
        if old.last_sent.get() > new.first_acknowledged.get() {
            return Err(Violation(format!(
                "{} acknowledged a write that was sent after {} had acknowledged one",
                source.file, follower.file
            )));
        }
        check_logs_for_bugs(&self.cluster)
    }

    async fn switch_with_faults(
        &mut self,
        source: &Side,
        follower: &Side,
    ) -> Result<(), Violation> {
        let (faults, cluster) = (&mut self.faults, &mut self.cluster);
        faults.single_fault(cluster).await?;
        faults.heal(cluster).await;
        cluster.wait_until_healthy(self.timeout).await;

        let args = format!(
            "switch --source {} --follower {}",
            source.file, follower.file
        );
        faults.log(&args);
        let (dir, delay) = (cluster.dir.clone(), faults.random_duration(0, 2500));
        let fault = async {
            sleep(delay).await;
            let injected = faults.single_fault(cluster).await;
            faults.heal(cluster).await;
            injected
        };
        let switch = switch_until_done(self.binary, &dir, &args, self.timeout);
        let (injected, switched) = tokio::join!(fault, switch);
        injected.and(switched)?;
        self.cluster.wait_until_healthy(self.timeout).await;
        Ok(())
    }
}

/// Repeats the switch until it succeeds, as an operator would after a fault.
async fn switch_until_done(
    binary: &str,
    dir: &Path,
    args: &str,
    timeout: Duration,
) -> Result<(), Violation> {
    let deadline = Instant::now() + timeout;
    while let Err(output) = run_follow(binary, dir, args).await {
        let is_wrong = [messages::SIDES_DIFFER, messages::BOTH_SIDES_WRITABLE]
            .iter()
            .any(|fragment| output.contains(fragment));
        if is_wrong || Instant::now() > deadline {
            return Err(Violation(format!("the switch failed: {output}")));
        }
        sleep(RETRY_DELAY).await;
    }
    Ok(())
}

/// Writes to the ports of `side` in turn, until the future is dropped.
async fn probe(side: &Side, times: &ProbeTimes) {
    for port in side.ports.iter().cycle() {
        if let Ok(mut sql) = SqlClient::connect(*port).await {
            let mut sent = Instant::now();
            while sql.run_within(PROBE, PROBE_TIMEOUT).await.is_ok() {
                times.last_sent.set(Some(sent));
                let first = times.first_acknowledged.get().unwrap_or_else(Instant::now);
                times.first_acknowledged.set(Some(first));
                sleep(PROBE_INTERVAL).await;
                sent = Instant::now();
            }
        }
        sleep(PROBE_INTERVAL).await;
    }
}
