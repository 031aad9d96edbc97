//! Sets up semi-synchronous replication or Group Replication between three servers.

use std::path::Path;
use std::time::Duration;

use anyhow::bail;
use quorate_tests::{TrafficMode, free_ports, mysql, start_relay, wait_for};

use crate::run::ReplicationSetupKind;
use crate::server::UnmanagedMysqldProcess;

pub(crate) const GROUP_NAME: &str = "8a94f357-aab4-11df-86ab-c80aa9429562";

/// Starts three servers and sets up replication between them. The first one is the primary. With `certs`, they use
/// the certificate in that directory, and replicate over TLS. `link_delay` applies to the ACKs of semi-sync replicas.
pub(crate) async fn start_servers(
    kind: ReplicationSetupKind,
    environment: &[(String, String)],
    certs: Option<&Path>,
    link_delay: Option<TrafficMode>,
) -> anyhow::Result<Vec<UnmanagedMysqldProcess>> {
    let installation = mysql().await;
    let ports = free_ports(3);
    let mut servers = Vec::new();
    for (index, port) in ports.iter().enumerate() {
        let mut extra_options = match kind {
            _ if kind.uses_group_replication() => group_options(index, &ports),
            _ if index == 0 => vec!["--rpl-semi-sync-source-enabled=ON".to_owned()],
            _ => vec![
                "--plugin-load-add=semisync_replica.so".to_owned(),
                "--rpl-semi-sync-replica-enabled=ON".to_owned(),
                "--super-read-only=ON".to_owned(),
                match kind {
                    ReplicationSetupKind::SemisyncDurable => "--sync-relay-log=1".to_owned(),
                    // MySQL's default, which in effect leaves syncing to the operating system.
                    _ => "--sync-relay-log=10000".to_owned(),
                },
            ],
        };
        if kind == ReplicationSetupKind::GrRouterTuned {
            extra_options.push("--loose-group-replication-member-expel-timeout=0".to_owned());
        }
        extra_options.extend(certs.into_iter().flat_map(tls_options));
        let id = index as u32 + 1;
        servers.push(
            UnmanagedMysqldProcess::start(&installation, (id, *port), &extra_options, environment)
                .await?,
        );
    }
    match kind.uses_group_replication() {
        true => set_up_group_replication(&servers).await?,
        false => set_up_semi_sync(&servers, certs.is_some(), link_delay).await?,
    }
    servers[0]
        .execute(&to_strings(&[
            "CREATE DATABASE app",
            "CREATE USER app@'%' IDENTIFIED BY 'app'",
            "GRANT ALL ON app.* TO app@'%'",
        ]))
        .await?;
    Ok(servers)
}

fn tls_options(certs: &Path) -> [String; 5] {
    let certs = certs.display();
    [
        format!("--ssl-ca={certs}/ca.pem"),
        format!("--ssl-cert={certs}/node-1.pem"),
        format!("--ssl-key={certs}/node-1-key.pem"),
        "--loose-group-replication-ssl-mode=REQUIRED".to_owned(),
        "--loose-group-replication-recovery-use-ssl=ON".to_owned(),
    ]
}

fn to_strings(statements: &[&str]) -> Vec<String> {
    statements.iter().map(|&text| text.to_owned()).collect()
}

/// Returns statements that create the replication account. They bypass the binlog, so they affect
/// only the server that runs them.
fn replication_account_sql() -> Vec<String> {
    to_strings(&[
        "SET sql_log_bin = 0",
        "CREATE USER repl@'%' IDENTIFIED BY 'repl'",
        "GRANT REPLICATION SLAVE, CONNECTION_ADMIN, BACKUP_ADMIN, GROUP_REPLICATION_STREAM ON *.* TO repl@'%'",
        "SET sql_log_bin = 1",
    ])
}

async fn set_up_semi_sync(
    servers: &[UnmanagedMysqldProcess],
    uses_tls: bool,
    link_delay: Option<TrafficMode>,
) -> anyhow::Result<()> {
    let mut source_port = servers[0].port;
    if let Some(delay) = link_delay {
        let relay = start_relay(source_port).await;
        relay.set_traffic(delay, TrafficMode::Pass);
        source_port = relay.port;
    }
    // With no replica attached yet, a logged commit would wait forever for an ACK. These statements
    // are not logged.
    servers[0].execute(&replication_account_sql()).await?;
    for replica in &servers[1..] {
        let change = format!(
            "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {source_port}, \
             SOURCE_USER = 'repl', SOURCE_PASSWORD = 'repl', SOURCE_AUTO_POSITION = 1, \
             SOURCE_SSL = {}, GET_SOURCE_PUBLIC_KEY = 1, SOURCE_CONNECT_RETRY = 1",
            u8::from(uses_tls)
        );
        replica
            .execute(&[change, "START REPLICA".to_owned()])
            .await?;
    }
    let clients = "SELECT variable_value FROM performance_schema.global_status \
                   WHERE variable_name = 'Rpl_semi_sync_source_clients'";
    let mut count = String::new();
    let joined = wait_for(Duration::from_secs(30), async || {
        count = servers[0].query_value(clients).await.unwrap_or_default();
        count == "2"
    })
    .await;
    if !joined {
        bail!("expected 2 semi-sync replicas within 30 s, but the source has {count}");
    }
    Ok(())
}

fn group_options(index: usize, ports: &[u16]) -> Vec<String> {
    let seeds: Vec<String> = ports
        .iter()
        .map(|port| format!("127.0.0.1:{port}"))
        .collect();
    vec![
        "--plugin-load-add=group_replication.so".to_owned(),
        "--report-host=127.0.0.1".to_owned(),
        format!("--loose-group-replication-group-name={GROUP_NAME}"),
        format!("--loose-group-replication-local-address={}", seeds[index]),
        format!("--loose-group-replication-group-seeds={}", seeds.join(",")),
        "--loose-group-replication-ssl-mode=DISABLED".to_owned(),
        "--loose-group-replication-recovery-use-ssl=OFF".to_owned(),
        // MySQL Shell chooses this stack too. The other one listens on all interfaces.
        "--loose-group-replication-communication-stack=MYSQL".to_owned(),
        "--loose-group-replication-start-on-boot=OFF".to_owned(),
        "--loose-group-replication-single-primary-mode=ON".to_owned(),
        "--loose-group-replication-recovery-get-public-key=ON".to_owned(),
    ]
}

async fn set_up_group_replication(servers: &[UnmanagedMysqldProcess]) -> anyhow::Result<()> {
    let channel = "CHANGE REPLICATION SOURCE TO SOURCE_USER = 'repl', SOURCE_PASSWORD = 'repl' \
                   FOR CHANNEL 'group_replication_recovery'";
    for (index, server) in servers.iter().enumerate() {
        let mut statements = replication_account_sql();
        statements.push(channel.to_owned());
        let start = "START GROUP_REPLICATION";
        let bootstrap = "SET GLOBAL group_replication_bootstrap_group";
        if index == 0 {
            statements.push(format!("{bootstrap} = ON"));
            statements.push(start.to_owned());
            statements.push(format!("{bootstrap} = OFF"));
        } else {
            statements.push(start.to_owned());
        }
        server.execute(&statements).await?;
    }
    let online = "SELECT COUNT(*) FROM performance_schema.replication_group_members \
                  WHERE member_state = 'ONLINE'";
    let mut count = String::new();
    let all_online = wait_for(Duration::from_secs(60), async || {
        count = servers[0].query_value(online).await.unwrap_or_default();
        count == servers.len().to_string()
    })
    .await;
    if !all_online {
        bail!("only {count} of 3 group replication members are online after 60 s");
    }
    Ok(())
}
