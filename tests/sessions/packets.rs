//! Sends the same commands through the ports of a healthy cluster and to the reference server, and
//! compares the responses packet by packet.

mod connection;
mod differences;

use std::collections::BTreeSet;

use quorate_tests::{SqlClient, assert_servers_equal, eventually};
use quorate_types::{NodeId, SplitMix64};

use crate::client::{DEPRECATE_EOF, FOUND_ROWS, SESSION_TRACK};
use crate::fixtures::SESSION_ACCOUNT;
use crate::testbed::{CLUSTER_TIMEOUT, Testbed};
use connection::{OPTIONAL_METADATA, PacketConnection, QUERY_ATTRIBUTES};
use differences::{PacketKind, is_lost_at_the_gate};

const CASES: &str = include_str!("packets/cases.txt");
const OBJECTS: &str = include_str!("packets/objects.sql");
/// The capabilities in which drivers differ.
const CAPABILITIES: [u32; 6] = [
    // PyMySQL and PHP.
    0,
    // mysql2 for Node.js, and MariaDB's C library.
    SESSION_TRACK | FOUND_ROWS,
    // Connector/Python.
    QUERY_ATTRIBUTES,
    // Connector/J.
    DEPRECATE_EOF | FOUND_ROWS,
    // MySQL's C library.
    DEPRECATE_EOF | SESSION_TRACK | QUERY_ATTRIBUTES | OPTIONAL_METADATA,
    OPTIONAL_METADATA,
];
/// The port translates statement ids only if the session had one before its migration.
const BEFORE_MIGRATION: [&str; 2] = ["prepare: DO 1", "SELECT 1"];

type Case = Vec<&'static str>;

/// A way through the cluster to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Route {
    ReadWrite,
    Split,
    ReadOnly,
    ReadOnlyOnPrimary,
}

/// A session through a port that has yet to run its commands.
struct PlannedSession {
    connection: PacketConnection,
    route: Route,
    capabilities: u32,
    has_migrated: bool,
    commands: Case,
}

struct Comparison<'t> {
    testbed: &'t Testbed,
    random: SplitMix64,
    packet_count: usize,
    /// The commands whose responses differed. Later sessions end before them.
    failed: BTreeSet<&'static str>,
}

/// Runs every case on every route, and returns the number of commands whose responses differ.
pub(crate) async fn compare_packets(testbed: &mut Testbed, seed: u64) -> Result<usize, String> {
    const ROUTES: [Route; 3] = [Route::ReadWrite, Route::Split, Route::ReadOnly];
    create_objects(testbed).await?;
    let (cluster, entry) = (&testbed.cluster, testbed.entry_node);
    let mut test = Comparison {
        testbed,
        random: SplitMix64::new(seed),
        packet_count: 0,
        failed: BTreeSet::new(),
    };
    wait_for_reads_on(testbed, entry).await;
    for route in ROUTES {
        test.run_route(route).await?;
    }

    let mut sessions = Vec::new();
    for route in ROUTES {
        // A migrated session is closed when it changes its user.
        let mut cases = cases_for(route);
        cases.retain(|case| !case.contains(&"change-user"));
        for case in &cases {
            let capabilities = *test.pick(&CAPABILITIES);
            let mut session = test.open(route, capabilities, case, &cases).await?;
            for command in BEFORE_MIGRATION {
                session.connection.run(command).await;
            }
            session.has_migrated = true;
            sessions.push(session);
        }
    }
    // This also moves the read-only sessions, which are on the entry node's server.
    testbed.switch_over(entry).await;
    cluster.wait_until_healthy(CLUSTER_TIMEOUT).await;
    for session in sessions {
        test.run(session).await?;
    }

    for replica in cluster.others(entry) {
        // A replica with this setting is unhealthy, and serves no reads.
        let mut root = cluster.node(replica).root().await;
        root.run_all(&["SET GLOBAL binlog_row_image = MINIMAL"])
            .await;
    }
    wait_for_reads_on(testbed, entry).await;
    test.run_route(Route::ReadOnlyOnPrimary).await?;
    let [replica_reads, _] = cluster.split_port_reads(entry).await;
    println!(
        "Compared {} packets; {replica_reads} split reads used a replica",
        test.packet_count
    );
    assert!(replica_reads > 0.0);
    Ok(test.failed.len())
}

impl Comparison<'_> {
    fn pick<'i, T>(&mut self, items: &'i [T]) -> &'i T {
        &items[self.random.below(items.len() as u64) as usize]
    }

    async fn run_route(&mut self, route: Route) -> Result<(), String> {
        let cases = cases_for(route);
        for case in &cases {
            // All routes share the code that depends on the capabilities, so the others get a sample.
            let step = if route == Route::ReadWrite { 1 } else { 3 };
            let first = self.random.below(step as u64) as usize;
            for capabilities in CAPABILITIES.into_iter().skip(first).step_by(step) {
                let session = self.open(route, capabilities, case, &cases).await?;
                self.run(session).await?;
            }
        }
        Ok(())
    }

    /// Opens a session for a case, followed by a random other one.
    async fn open(
        &mut self,
        route: Route,
        capabilities: u32,
        case: &Case,
        cases: &[Case],
    ) -> Result<PlannedSession, String> {
        let port = match route {
            Route::ReadWrite => self.testbed.read_write_port(),
            Route::Split => self.testbed.split_port,
            Route::ReadOnly | Route::ReadOnlyOnPrimary => self.testbed.read_only_port(),
        };
        Ok(PlannedSession {
            connection: PacketConnection::open(port, capabilities).await?,
            route,
            capabilities,
            has_migrated: false,
            // The ping reveals any packet that is left over.
            commands: [&case[..], &self.pick(cases)[..], &["ping"]].concat(),
        })
    }

    async fn run(&mut self, session: PlannedSession) -> Result<(), String> {
        let PlannedSession {
            mut connection,
            route,
            capabilities,
            has_migrated,
            commands,
        } = session;
        let mut reference =
            PacketConnection::open(self.testbed.reference.port, capabilities).await?;
        let is_guarded = route == Route::ReadOnlyOnPrimary;
        for (index, command) in commands.iter().enumerate() {
            if self.failed.contains(command)
                || is_guarded && is_lost_at_the_gate(&commands[..=index])
            {
                break;
            }
            let (expected, actual) = tokio::join!(reference.run(command), connection.run(command));
            self.packet_count += expected.len();
            let failure = expected
                .iter()
                .position(|packet| packet.kind == PacketKind::Failure);
            let [expected, actual] = [expected, actual].map(|packets| {
                let packets = packets.iter().map(|packet| packet.comparable(is_guarded));
                packets.chain(["the end".to_owned()]).collect::<Vec<_>>()
            });
            if let Some(at) = expected
                .iter()
                .zip(&actual)
                .position(|(a, b)| a != b)
                .or(failure)
            {
                println!(
                    "\nDIFFERENT PACKET {at}: {route:?}, capabilities {capabilities:#x}, migrated: {has_migrated}\n  \
                     commands:  {:?}\n  reference: {:.300}\n  cluster:   {:.300}",
                    &commands[..=index],
                    expected[at],
                    actual[at]
                );
                self.failed.insert(command);
                break;
            }
        }
        Ok(())
    }
}

fn cases_for(route: Route) -> Vec<Case> {
    let may_write = matches!(route, Route::ReadWrite | Route::Split);
    let cases = CASES.split("\n\n").filter(|case| !case.starts_with('#'));
    let cases = cases.filter_map(|case| match case.strip_prefix("writes\n") {
        Some(case) => may_write.then_some(case),
        None => Some(case),
    });
    cases.map(|case| case.lines().collect()).collect()
}

async fn create_objects(testbed: &mut Testbed) -> Result<(), String> {
    testbed.restore_cluster().await;
    let (cluster, reference) = (&testbed.cluster, &testbed.reference.socket);
    let primary = cluster
        .node(cluster.wait_for_primary(CLUSTER_TIMEOUT).await)
        .socket();
    for socket in cluster.sockets().iter().chain([reference]) {
        let mut root = SqlClient::connect_root(socket)
            .await
            .map_err(|error| error.to_string())?;
        root.run_all(&["SET GLOBAL local_infile = ON"]).await;
        if [&primary, reference].contains(&socket) {
            root.run_all(&OBJECTS.split("\n\n").collect::<Vec<_>>())
                .await;
        }
    }
    assert_servers_equal(&cluster.sockets(), CLUSTER_TIMEOUT).await;
    Ok(())
}

/// Waits until the read-only port of a node connects new sessions to that node's server.
async fn wait_for_reads_on(testbed: &Testbed, node: NodeId) {
    const QUERY: &str = "SELECT @@server_uuid";
    let (node, (user, password)) = (testbed.cluster.node(node), SESSION_ACCOUNT);
    let own = node.root().await.value(QUERY).await;
    let is_served = eventually(CLUSTER_TIMEOUT, async || {
        match SqlClient::connect_as(testbed.read_only_port(), user, Some(password), None).await {
            Ok(mut sql) => sql.value(QUERY).await == own,
            Err(_) => false,
        }
    });
    assert!(is_served.await, "another server serves the read-only port");
}
