//! Runs the demo until Ctrl-C: reports the changes of its nodes, and injects the faults that other commands request.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::Context;
use futures_util::StreamExt;
use quorate_client::output::interrupt::wait_for_interrupt;
use quorate_net::{BoxIo, Endpoint, Listener, Net, TokioNet};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::{Instant, sleep, timeout};

use super::balancer::Balancer;
use super::cleanup::Cleanup;
use super::cluster::DemoCluster;
use super::dir::DemoDir;
use super::report::{self, StartupProgress};
use super::{DemoArgs, POLL_INTERVAL, ensure_ports_free, light_load, listen_on, scripts};
use crate::machine::demo_control::{DemoReply, DemoRequest, FaultTarget, SOCKET_FILE};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const REQUEST_BYTES_MAX: u64 = 1024;
/// How long a fault of the primary waits for a failover to end.
const PRIMARY_WAIT: Duration = Duration::from_secs(5);

struct InteractiveDemo {
    cluster: DemoCluster,
    heal_at: BTreeMap<u16, Instant>,
}

pub(super) async fn run(args: &DemoArgs) -> anyhow::Result<()> {
    let dir = DemoDir::open(args.dir.as_deref(), args.fresh)?;
    ensure_ports_free(args.base_port, &args.ids(), &dir).await?;
    let mysql = args.find_mysql().await?;
    // Earlier releases did not need the base port itself.
    let listener = match listen_on(args.base_port).await {
        Ok(listener) => listener,
        Err(_) => listen_on(0).await?,
    };
    let balancer = Balancer::start(listener, args.base_port, &args.ids());
    let socket = dir.path().join(SOCKET_FILE);
    let _ = std::fs::remove_file(&socket);
    let requests = TokioNet.listen(&Endpoint::Unix(socket.clone())).await;
    let requests = requests.context("failed to create the demo's socket; try a shorter --dir")?;
    std::fs::set_permissions(&socket, std::fs::Permissions::from_mode(0o600))?;
    let cleanup = Cleanup::start(dir.path(), args.base_port)?;
    let mut demo = InteractiveDemo {
        cluster: DemoCluster::start(args, dir, &mysql, balancer, cleanup).await?,
        heal_at: BTreeMap::new(),
    };
    let result = tokio::select! {
        biased;
        stopped = wait_for_interrupt() => stopped,
        result = demo.serve(args, requests) => result,
    };
    println!("\nStopping the cluster …");
    demo.cluster.stop().await;
    let _ = std::fs::remove_file(&socket);
    result
}

impl InteractiveDemo {
    async fn serve(&mut self, args: &DemoArgs, mut requests: Listener) -> anyhow::Result<()> {
        let (cluster, mut progress) = (&mut self.cluster, StartupProgress::new());
        let primary = cluster
            .wait_until_healthy(report::primary_if_all_healthy, Some(&mut progress))
            .await?;
        progress.finish();
        cluster
            .create_account(primary, "drill", scripts::DRILL_PASSWORD)
            .await?;
        cluster.create_account(primary, "app", "app").await?;
        let login = cluster.login("app", "app", "app");
        cluster.balancer.share_password(&login).await?;
        if args.load {
            light_load::start(cluster);
        }
        report::print_endpoints(
            args,
            cluster.balancer.port,
            cluster.dir.path(),
            cluster.has_client,
        );
        loop {
            progress.show_changes(&self.cluster.statuses().await);
            if let Ok(Some(Ok(io))) = timeout(POLL_INTERVAL, requests.incoming.next()).await {
                // A command that only checks whether the demo is running sends no request.
                let _ = self.handle_connection(io).await;
            }
            for (id, status) in self.cluster.nodes.poll_exited() {
                println!("Node {id} exited ({status}). To restart it: ./quorate demo heal {id}");
            }
            if let Some((id, _)) = self.heal_at.iter().find(|(_, at)| **at <= Instant::now()) {
                println!(
                    "{}",
                    self.heal(Some(*id))
                        .unwrap_or_else(|error| format!("{error:#}"))
                );
            }
        }
    }

    async fn handle_connection(&mut self, mut io: BoxIo) -> anyhow::Result<()> {
        let mut line = String::new();
        let mut reader = BufReader::new((&mut io).take(REQUEST_BYTES_MAX));
        timeout(REQUEST_TIMEOUT, reader.read_line(&mut line)).await??;
        let reply = match self.apply(serde_json::from_str(&line)?).await {
            Ok(message) => {
                println!("{message}");
                DemoReply::Done(message)
            }
            Err(error) => DemoReply::Failed(format!("{error:#}")),
        };
        Ok(io
            .write_all((serde_json::to_string(&reply)? + "\n").as_bytes())
            .await?)
    }

    async fn apply(&mut self, request: DemoRequest) -> anyhow::Result<String> {
        let (fault, target, heal_after) = match request {
            DemoRequest::Heal(node) => return self.heal(node),
            DemoRequest::Inject {
                fault,
                target,
                heal_after,
            } => (fault, target, heal_after),
        };
        let id = match target {
            FaultTarget::Node(id) => id,
            FaultTarget::Primary => timeout(PRIMARY_WAIT, self.find_primary())
                .await
                .ok()
                .context("the demo has no primary; name a node, or run `quorate demo heal`")?,
        };
        self.cluster.inject(fault, id)?;
        self.heal_at.remove(&id);
        let heal_at = heal_after.and_then(|duration| Instant::now().checked_add(duration));
        self.heal_at.extend(heal_at.map(|at| (id, at)));
        let end = heal_after.map_or("until `quorate demo heal`".to_owned(), |duration| {
            format!("for {duration:?}")
        });
        Ok(format!("Node {id} is {} {end}.", fault.past_participle()))
    }

    async fn find_primary(&self) -> u16 {
        loop {
            match report::primary(&self.cluster.statuses().await) {
                Some(id) => return id,
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    fn heal(&mut self, node: Option<u16>) -> anyhow::Result<String> {
        let mut lines = Vec::new();
        for id in node.map_or_else(|| self.cluster.ids.clone(), |id| vec![id]) {
            self.heal_at.remove(&id);
            if self.cluster.heal(id)? {
                lines.push(format!("Node {id} is healed, and will rejoin."));
            }
        }
        Ok(match lines.is_empty() {
            true => "There is no fault to heal.".to_owned(),
            false => lines.join("\n"),
        })
    }
}
