//! Starts a three-server setup of each replication system and runs sysbench against it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_mysqld::{FileLock, machine_lock};
use quorate_tests::{
    Cluster, ClusterOptions, Haproxy, ProxyProcess, Signal, SqlClient, Sysbench, SysbenchProcess,
    client_port_tls_config, eventually, free_ports,
};
use tempfile::TempDir;
use tokio::time::Instant;

use crate::counts::CounterReading;
use crate::cpu_time::{CpuTimes, MachineProcesses};
use crate::mysql_replication::start_servers;
use crate::preload::Environment;
use crate::router::RouterProcess;
use crate::run::{Condition, Measurement, ReplicationSetupKind};
use crate::server::UnmanagedMysqldProcess;
use crate::workload::{CREATE_BULK_TABLE, CREATE_WIDE_TABLE, Workload};

/// A replica that needs longer than this to catch up is considered broken.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);
const START_TIMEOUT: Duration = Duration::from_secs(30);
const STOP_TIMEOUT: Duration = Duration::from_secs(90);
const TABLES: u32 = 4;
const TABLE_ROWS: u32 = 10_000;
/// The time that a system gets to finish the work of the previous run before it counts as idle.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The system to start, and the condition under which it runs.
pub(crate) struct SystemOptions {
    pub(crate) kind: ReplicationSetupKind,
    /// The path of `quorate`.
    pub(crate) binary: String,
    pub(crate) condition: Condition,
    pub(crate) rate: u32,
    pub(crate) accounts: u32,
    /// Quorate's `retention.log_bytes`, unless it is the default.
    pub(crate) log_bytes: Option<u64>,
    /// Otherwise Quorate has longer election timeouts, because a load saturates the shared cores.
    pub(crate) uses_default_timing: bool,
    pub(crate) server_environment: Environment,
    pub(crate) client_environment: Environment,
}

/// Three freshly started servers of one replication system, loaded with sysbench's tables.
pub(crate) struct SystemUnderTest {
    sysbench: Sysbench,
    sysbench_via_replica: Sysbench,
    members: BenchmarkServers,
    layout: SystemLayout,
    /// Holds sysbench's output, the certificates and the files of HAProxy or Router.
    dir: TempDir,
}

enum BenchmarkServers {
    Servers {
        _haproxy: Option<Haproxy>,
        _router: Option<RouterProcess>,
        _servers: Vec<UnmanagedMysqldProcess>,
        _machine_lock: FileLock,
    },
    // Boxed because it is much larger than the other variant.
    Cluster(Box<(Cluster, Option<ProxyProcess>)>),
}

/// The addresses and processes of a system. Both lists start with the primary.
struct SystemLayout {
    client_port: u16,
    via_replica_port: u16,
    sockets: Vec<PathBuf>,
    machines: Vec<MachineProcesses>,
}

impl SystemUnderTest {
    /// Starts the servers, and creates the tables of all workloads.
    pub(crate) async fn start(options: SystemOptions) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir().context("failed to create a temporary directory")?;
        let (certs, uses_tls) = (dir.path().join("certs"), options.condition.uses_tls());
        // Quorate's ports always get the certificate, because it turns session migration on, as in production.
        let config = client_port_tls_config(&certs, &options.binary);
        let (members, layout) = match options.kind.uses_quorate() {
            true => start_quorate(&options, config).await?,
            false => start_peer(&options, dir.path(), uses_tls.then_some(&certs)).await?,
        };
        // Without TLS, sysbench's client library can log in only if the server has cached the password.
        let can_log_in = async || SqlClient::connect(layout.client_port).await.is_ok();
        ensure!(
            eventually(START_TIMEOUT, can_log_in).await,
            "failed to log in; the files of HAProxy or Router are in {}",
            dir.keep().display()
        );
        let sysbench_for = async |port| {
            let mut sysbench = Sysbench::for_port(port).await;
            (sysbench.tables, sysbench.table_size) = (TABLES, TABLE_ROWS);
            sysbench.limit_rate(options.rate);
            sysbench.environment.clone_from(&options.client_environment);
            if uses_tls {
                sysbench.use_tls(&certs)?;
            }
            anyhow::Ok(sysbench)
        };
        let sysbench = sysbench_for(layout.client_port).await?;
        let sysbench_via_replica = sysbench_for(layout.via_replica_port).await?;
        let mut sql = SqlClient::connect(layout.client_port).await?;
        sql.run(CREATE_BULK_TABLE).await?;
        sql.run(CREATE_WIDE_TABLE).await?;
        if options.accounts > 0 {
            let names: Vec<_> = (0..options.accounts)
                .map(|number| format!("unused{number}"))
                .collect();
            SqlClient::connect_root(&layout.sockets[0])
                .await?
                .run(&format!("CREATE USER {} ACCOUNT LOCK", names.join(",")))
                .await?;
        }
        if uses_tls {
            let mut root = SqlClient::connect_root(&layout.sockets[0]).await?;
            root.run("ALTER USER app REQUIRE SSL").await?;
        }
        sysbench
            .prepare("oltp_write_only", &dir.path().join("prepare.log"))
            .await;
        Ok(Self {
            sysbench,
            sysbench_via_replica,
            members,
            layout,
            dir,
        })
    }

    /// Returns the processes of each machine, starting with the primary's.
    pub(crate) fn machines(&self) -> &[MachineProcesses] {
        &self.layout.machines
    }

    /// Returns a port that leads to the primary from another machine, if the system has one.
    pub(crate) fn via_replica_port(&self) -> u16 {
        self.layout.via_replica_port
    }

    /// Makes a replica the primary. The order of [`Self::machines`] stays the same.
    pub(crate) async fn switch_over(&self) -> anyhow::Result<()> {
        if let BenchmarkServers::Cluster(members) = &self.members {
            let cluster = &members.0;
            let primary = cluster.wait_for_primary(START_TIMEOUT).await;
            cluster.switch_over(cluster.others(primary)[0]).await;
            return Ok(());
        }
        let mut sql = SqlClient::connect_root(&self.layout.sockets[1]).await?;
        let uuid = sql.value("SELECT @@server_uuid").await?;
        Ok(sql
            .run(&format!(
                "SELECT group_replication_set_as_primary('{uuid}')"
            ))
            .await?)
    }

    /// Runs a workload, and waits until the replicas have applied it.
    pub(crate) async fn measure(
        &self,
        workload: &Workload,
        duration: Duration,
    ) -> anyhow::Result<Measurement> {
        if workload.is_idle() {
            return self.measure_idle(duration).await;
        }
        let counted = self.read_counters().await?;
        let before = CpuTimes::read(self.machines())?;
        let running = self.start_load(workload, duration)?;
        let report = running.report(duration + Duration::from_secs(60)).await;
        ensure!(
            report.transactions > 0,
            "{workload} completed no transaction"
        );
        let catch_up_time = self.wait_for_replicas().await?;
        let cpu = CpuTimes::read(self.machines())? - before;
        Ok(Measurement {
            report,
            duration,
            catch_up_time,
            cpu,
            counts: self.read_counters().await?.since(&counted),
        })
    }

    /// Starts the clients of a workload. Dropping the result stops them.
    pub(crate) fn start_load(
        &self,
        workload: &Workload,
        duration: Duration,
    ) -> anyhow::Result<SysbenchProcess> {
        let mut sysbench = match workload.is_via_replica {
            true => self.sysbench_via_replica.clone(),
            false => self.sysbench.clone(),
        };
        sysbench.threads = workload.threads;
        let script = workload.install_script(self.dir.path())?;
        Ok(sysbench.run(&script, duration, &self.dir.path().join("run.log")))
    }

    pub(crate) async fn connect_to_primary(&self) -> anyhow::Result<SqlClient> {
        Ok(SqlClient::connect_root(&self.layout.sockets[0]).await?)
    }

    /// Returns a metric of the first node. Other systems than Quorate have none.
    pub(crate) async fn metric(&self, name: &str) -> Option<f64> {
        let BenchmarkServers::Cluster(members) = &self.members else {
            return None;
        };
        members.0.nodes.values().next()?.metric(name).await
    }

    async fn read_counters(&self) -> anyhow::Result<CounterReading> {
        CounterReading::take(&self.layout.sockets[0], self.machines()[0].sidecar).await
    }

    async fn measure_idle(&self, duration: Duration) -> anyhow::Result<Measurement> {
        tokio::time::sleep(SETTLE_TIME).await;
        let counted = self.read_counters().await?;
        let before = CpuTimes::read(self.machines())?;
        tokio::time::sleep(duration).await;
        Ok(Measurement {
            duration,
            cpu: CpuTimes::read(self.machines())? - before,
            counts: self.read_counters().await?.since(&counted),
            ..Measurement::default()
        })
    }

    /// Waits until every replica has applied the primary's current transactions, and returns how
    /// long that took. A primary that outruns its replicas would otherwise overstate the system's
    /// throughput.
    async fn wait_for_replicas(&self) -> anyhow::Result<Duration> {
        let started = Instant::now();
        let mut primary = SqlClient::connect_root(&self.layout.sockets[0]).await?;
        let is_writable = primary.value("SELECT @@global.read_only").await? == "0";
        ensure!(is_writable, "the primary changed during the run");
        let executed = primary.value("SELECT @@global.gtid_executed").await?;
        let wait = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{executed}')");
        for socket in &self.layout.sockets[1..] {
            let mut sql = SqlClient::connect_root(socket).await?;
            sql.run_within(&wait, CATCH_UP_TIMEOUT).await?;
        }
        Ok(started.elapsed())
    }

    /// Returns the peak resident memory of each running Quorate node, and then of the proxy. The list is empty for other
    /// systems.
    pub(crate) fn peak_memory_kib(&self) -> Vec<u64> {
        let BenchmarkServers::Cluster(cluster) = &self.members else {
            return Vec::new();
        };
        let (cluster, proxy) = &**cluster;
        let running = cluster.nodes.values().filter(|node| node.pid().is_some());
        running
            .map(|node| node.memory_kib("VmHWM"))
            .chain(proxy.iter().map(|proxy| proxy.memory_kib("VmHWM")))
            .collect()
    }

    /// Lets Quorate's processes exit by themselves. An instrumented build writes its profile only then.
    pub(crate) async fn shut_down(&mut self) {
        let BenchmarkServers::Cluster(members) = &mut self.members else {
            return;
        };
        let (cluster, proxy) = &mut **members;
        if let Some(proxy) = proxy {
            proxy.signal(Signal::TERM);
            proxy.wait_for_exit().await;
        }
        for node in cluster.nodes.values() {
            node.signal(Signal::TERM);
        }
        for node in cluster.nodes.values_mut() {
            node.wait_for_exit(STOP_TIMEOUT).await;
        }
    }

    pub(crate) fn stop(self) {
        if let BenchmarkServers::Cluster(cluster) = self.members {
            cluster.0.stop();
        }
    }
}

async fn start_quorate(
    system: &SystemOptions,
    mut config: String,
) -> anyhow::Result<(BenchmarkServers, SystemLayout)> {
    if let Some(bytes) = system.log_bytes {
        config += &format!("[retention]\nlog_bytes = {bytes}\n");
    }
    let link_delay = system.condition.link_delay();
    let options = ClusterOptions {
        config,
        certs: system.condition.uses_tls(),
        proxies: system.kind == ReplicationSetupKind::QuorateProxy,
        relays: link_delay.is_some(),
        environment: system.server_environment.clone(),
        ..match system.uses_default_timing {
            true => ClusterOptions::with_production_timing(),
            false => ClusterOptions::default(),
        }
    };
    let cluster = Cluster::start("versus", &system.binary, options).await;
    let primary = cluster.wait_for_primary(START_TIMEOUT).await;
    let replicas = cluster.others(primary);
    if let Some(delay) = link_delay {
        for &replica in &replicas {
            cluster.links.set_traffic(replica, primary, delay);
        }
    }
    cluster.cache_app_password().await;
    let mut layout = SystemLayout {
        client_port: cluster.node(primary).ports.read_write,
        via_replica_port: cluster.node(replicas[0]).ports.read_write,
        sockets: Vec::new(),
        machines: Vec::new(),
    };
    for id in [primary].into_iter().chain(replicas) {
        let node = cluster.node(id);
        layout.sockets.push(node.socket());
        layout.machines.push(MachineProcesses {
            mysqld: node.mysqld_pid().context("a node has no running mysqld")?,
            sidecar: node.pid(),
        });
    }
    let mut proxy = None;
    if system.kind == ReplicationSetupKind::QuorateProxy {
        let port = proxy.insert(cluster.start_proxy().await).read_write;
        (layout.client_port, layout.via_replica_port) = (port, port);
    }
    Ok((
        BenchmarkServers::Cluster(Box::new((cluster, proxy))),
        layout,
    ))
}

async fn start_peer(
    system: &SystemOptions,
    dir: &Path,
    certs: Option<&Path>,
) -> anyhow::Result<(BenchmarkServers, SystemLayout)> {
    let lock = machine_lock().await?;
    let servers = start_servers(
        system.kind,
        &system.server_environment,
        certs,
        system.condition.link_delay(),
    )
    .await?;
    let machines = servers.iter().map(|server| MachineProcesses {
        mysqld: server.pid(),
        sidecar: None,
    });
    let mut layout = SystemLayout {
        client_port: servers[0].port,
        via_replica_port: servers[0].port,
        sockets: servers.iter().map(UnmanagedMysqldProcess::socket).collect(),
        machines: machines.collect(),
    };
    let mut haproxy = None;
    if system.kind.uses_haproxy() {
        let primary_port = std::mem::replace(&mut layout.client_port, free_ports(1)[0]);
        layout.via_replica_port = layout.client_port;
        let config = haproxy_config(layout.client_port, primary_port);
        let proxy = haproxy.insert(Haproxy::start(dir, &config).await);
        layout.machines[0].sidecar = Some(proxy.pid());
    }
    let mut router = None;
    if system.kind.uses_router() {
        let port = router
            .insert(RouterProcess::start(system.kind, &servers, dir, certs.is_some()).await?)
            .port;
        (layout.client_port, layout.via_replica_port) = (port, port);
    }
    let members = BenchmarkServers::Servers {
        _router: router,
        _haproxy: haproxy,
        _servers: servers,
        _machine_lock: lock,
    };
    Ok((members, layout))
}

/// Returns a configuration that forwards TCP connections, and so passes TLS through.
fn haproxy_config(port: u16, primary_port: u16) -> String {
    format!(
        "global\n  maxconn 400\nlisten mysql\n  mode tcp\n  timeout connect 5s\n  timeout client 1h\n  \
         timeout server 1h\n  bind 127.0.0.1:{port}\n  server primary 127.0.0.1:{primary_port}\n"
    )
}
