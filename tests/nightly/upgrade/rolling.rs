//! A cluster of a released version is upgraded node by node under load, downgraded, and upgraded again. Each version
//! opens the other's directories, and a mixed cluster survives the loss of a primary of either version. The status
//! names the nodes that block new features. Commands of each version work with nodes of both.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_tests::{
    Cluster, Options, Reader, Signal, Sql, Status, Writer, assert_rows_survived,
    assert_servers_equal, eventually, released_program,
};
use quorate_types::NodeId;

use crate::PROGRAM;

const CLIENTS: u64 = 3;
const SOON: Duration = Duration::from_secs(30);

/// What the ends of nodes make the others say.
const EXPECTED: &[&str] = &[
    "RaftCore stopped: raft stopped",
    "error: raft stopped",
    // Servers of 0.1.0 have no such account, and get it from the first primary that runs this program.
    "mysqld refused an account of this node: all of them have their passwords again user=\"quorate_feed\"",
];
/// What the oldest released program says of itself.
const OLDEST: &str = "quorate 0.1.0";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgrade_downgrade_and_upgrade_under_load() {
    let this = Path::new(PROGRAM);
    let released = released_program().await;
    let text = released.to_str().expect("a path in UTF-8");
    let options = Options {
        certs: true,
        ..Options::default()
    };
    let mut cluster = Cluster::start("upgrade", text, options).await;
    let ports = cluster.read_write_ports();
    let mut sql = Sql::port(ports[0]).await.expect("a session");
    sql.run(Writer::TABLE).await.expect("make the table");
    let reader = Reader::start(&cluster.read_only_ports(), &cluster.sockets());
    let writer = Writer::steady(ports, CLIENTS);

    let version = Command::new(&released).arg("--version").output();
    let version = version.expect("ask the released program");
    let follow = Command::new(&released).args(["follow", "--help"]).output();
    let mut upgrade = Upgrade {
        has_all_features: follow.expect("run the released program").status.success(),
        is_from_oldest: version.stdout.trim_ascii() == OLDEST.as_bytes(),
        programs: [this, &released],
        cluster: &mut cluster,
        writer: &writer,
        new: BTreeSet::new(),
    };
    for (program, is_new) in [(this, true), (&released, false), (this, true)] {
        println!("to {}", program.display());
        upgrade.replace_each_node(program, is_new).await;
    }

    let outcomes = writer.finish().await;
    println!(
        "longest time without a commit: {:?}",
        outcomes.longest_gap()
    );
    let seen = reader.finish().await;
    assert_servers_equal(&cluster.sockets(), SOON).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &seen).await;
    assert_eq!(cluster.unexpected_log_lines(EXPECTED), [] as [String; 0]);
    cluster.stop();
}

struct Upgrade<'a> {
    programs: [&'a Path; 2],
    cluster: &'a mut Cluster,
    writer: &'a Writer,
    /// The released program can follow a source, which is the newest feature that needs every node.
    has_all_features: bool,
    /// The released program is version 0.1.0.
    is_from_oldest: bool,
    /// These run this program.
    new: BTreeSet<NodeId>,
}

impl Upgrade<'_> {
    /// As the manual says it: one after the other, the primary last. Before that the primary dies, with one
    /// node of each version left to choose between.
    async fn replace_each_node(&mut self, program: &Path, is_new: bool) {
        let primary = self.cluster.wait_for_primary(SOON).await;
        let others = self.cluster.others(primary);
        self.replace(others[0], program, is_new).await;

        self.cluster.kill_node(primary).await;
        let new = self.cluster.wait_for_primary_among(&others, SOON).await;
        println!("node {primary} died, node {new} is primary");
        self.goes_on().await;
        self.names_the_older(Some(primary)).await;
        self.cluster.node_mut(primary).start(false);
        self.cluster.wait_until_whole(SOON).await;

        let now = self.cluster.wait_for_primary(SOON).await;
        let mut left = vec![others[1], primary];
        left.sort_by_key(|node| *node == now);
        for node in left {
            self.replace(node, program, is_new).await;
        }
    }

    async fn replace(&mut self, id: NodeId, program: &Path, is_new: bool) {
        let node = self.cluster.node_mut(id);
        node.signal(Signal::TERM);
        assert_eq!(node.exited(SOON).await, Some(true), "node {id} ends");
        node.replace_program(program);
        node.start(false);
        self.cluster.wait_until_whole(SOON).await;
        self.goes_on().await;
        match is_new {
            true => self.new.insert(id),
            false => self.new.remove(&id),
        };
        self.names_the_older(None).await;
        self.gives_data_to_both(id).await;
    }

    /// They name the connection's purpose in different ways, or not at all.
    async fn gives_data_to_both(&self, id: NodeId) {
        let address = format!("127.0.0.1:{}", self.cluster.node(id).ports.grpc);
        let out = self.cluster.dir.join("exported");
        for program in self.programs {
            let mut export = tokio::process::Command::new(program);
            export.args(["binlog", "export", "--addr", &address, "--certs"]);
            export.arg(self.cluster.dir.join("certs")).arg("--out");
            let said = export.arg(&out).output().await.expect("run the program");
            assert!(said.status.success(), "{}: {said:?}", program.display());
            std::fs::remove_dir_all(&out).expect("remove what was exported");
        }
    }

    /// Clients have new commits.
    async fn goes_on(&self) {
        let rows = self.writer.so_far().acknowledged.len();
        self.writer.wait_for_more_than(rows + 20, SOON).await;
    }

    /// A node with this program names the others that hold features up, one that died too.
    async fn names_the_older(&self, dead: Option<NodeId>) {
        let Some(asked) = self.new.iter().find(|id| Some(**id) != dead) else {
            return;
        };
        let mut status = None;
        let named = eventually(SOON, async || {
            status = self.cluster.node(*asked).status().await;
            status.as_ref().is_some_and(|status| {
                let mut ids = self.cluster.nodes.keys();
                ids.all(|id| self.is_told(status, *id, dead == Some(*id)))
            })
        });
        let named = named.await;
        let status = status.map(|status| status.to_string());
        assert!(
            named,
            "node {asked} of {:?}, {dead:?} died: {status:?}",
            self.new
        );
    }

    fn is_told(&self, status: &Status, id: NodeId, is_dead: bool) -> bool {
        let held_up = status["held_up"].as_array().into_iter().flatten();
        let mut why = held_up
            .filter(|one| one["id"] == id.0)
            .map(|one| &one["why"]);
        let (why, version) = (why.next(), &status.node(id)["version"]);
        if self.new.contains(&id) || self.has_all_features {
            return why.is_none() && version == env!("CARGO_PKG_VERSION");
        }
        let old = if self.is_from_oldest {
            "0.1.0 or older"
        } else {
            "0.2.0"
        };
        let state = match is_dead {
            true => format!("node {id} does not answer, ran {old} and holds up"),
            false => format!("node {id} runs {old} and holds up"),
        };
        let why = why.and_then(|why| why.as_str());
        version == old && why.is_some_and(|why| why.starts_with(&state))
    }
}
