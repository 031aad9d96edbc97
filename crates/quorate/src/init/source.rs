//! `quorate init --from`: inspects a running server, and derives the nodes' configuration from it.

mod account_copy;
mod account_hosts;
mod account_proposal;
mod accounts;
mod addresses;
mod copy_commands;
pub(super) mod instructions;
mod privileges;
pub(super) mod record;

use std::io::IsTerminal;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use accounts::LoginRules;
use addresses::MachineAddresses;
use anyhow::{Context, bail, ensure};
use quorate_client::files::hosts::NodeIdHostAndRole;
use quorate_client::output::time::{now, to_unix_ms};
use quorate_migration::ParsedGrantStatement;
use quorate_migration::follow::connect_for_inspection;
use quorate_mysql_wire::Row;
use quorate_mysqld::{
    AdminSession, AdoptedOptions, PreflightFinding, ServerDescription, ServerFiles, Severity,
    abbreviate_list, application_changes,
};
use record::SourceRecord;

use crate::machine::time_zone::{self, ZoneSamples};

/// The check of the tables reads the whole data dictionary.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(600);
/// The ports that a node and a proxy use for other purposes.
const OWN_PORTS: std::ops::RangeInclusive<u16> = 7011..=7019;
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;
const KEYRING_FILE: &str = "/var/lib/quorate/keyring";

/// An existing server, and what the cluster takes over from it.
pub(super) struct SourceServer {
    pub(super) server: ServerDescription,
    pub(super) options: AdoptedOptions,
    /// The zone that the server's `SYSTEM` stands for, if it is known.
    pub(super) system_zone: Option<String>,
    pub(super) addresses: MachineAddresses,
    pub(super) problems: Vec<PreflightFinding>,
    /// The statements that create the proposed accounts.
    pub(super) account_sql: String,
    pub(super) record: SourceRecord,
    files: ServerFiles,
    /// The server's systemd unit, if it is known.
    unit: Option<String>,
}

impl SourceServer {
    pub(super) async fn inspect(
        file: &Path,
        machines: &[NodeIdHostAndRole],
        zone: Option<&str>,
    ) -> anyhow::Result<Self> {
        let (mut session, host) = connect_for_inspection(file).await?;
        let inspect = async {
            let source = Box::pin(Self::read(&mut session, machines, &host)).await?;
            anyhow::Ok((source, sample_zone(&mut session).await?))
        };
        let inspected = tokio::time::timeout(INSPECTION_TIMEOUT, inspect).await;
        let (mut source, samples) = inspected
            .context("the server did not respond in time")?
            .context("failed to inspect the server; the account needs SELECT, PROCESS, EVENT and TRIGGER on *.*")?;
        source.system_zone = choose_zone(&samples, zone, &source.server)?;
        Ok(source)
    }

    async fn read(
        session: &mut AdminSession,
        machines: &[NodeIdHostAndRole],
        host: &str,
    ) -> anyhow::Result<Self> {
        let (server, files) = (
            record::describe_server(session).await?,
            session.describe_files().await?,
        );
        let addresses = MachineAddresses::find(machines, host, server.variable("hostname")).await;
        let (options, for_accounts) = (
            AdoptedOptions::from_server(&server),
            &addresses.for_accounts,
        );
        let review = accounts::review(
            session,
            &server.accounts,
            for_accounts,
            LoginRules::GENERATED,
        )
        .await?;
        let record = SourceRecord::take(
            session,
            (&server, &options),
            (&review, for_accounts),
            files.bytes,
        )
        .await?;
        let account_sql = review.proposals.sql();
        let mut problems = session.adoption_findings().await?;
        problems.extend(extension_problems(&server));
        problems.extend(binlog_location_problem(&server));
        problems.extend(replicated_events_problem(session).await?);
        problems.extend(visibility_problem(session).await?);
        problems.extend(review.problems);
        problems.extend(application_changes(&server));
        let mut source = Self {
            unit: addresses
                .is_source_local()
                .then(copy_commands::find_unit)
                .flatten(),
            server,
            options,
            system_zone: None,
            addresses,
            problems,
            account_sql,
            record,
            files,
        };
        source.problems.extend(source.port_problem(machines));
        source.problems.sort_by_key(|problem| problem.severity);
        Ok(source)
    }

    /// All nodes but the first start before the downtime.
    fn port_problem(&self, machines: &[NodeIdHostAndRole]) -> Option<PreflightFinding> {
        let mut others = machines.iter().skip(1).filter(|it| !it.witness);
        let machine = others.find(|it| self.addresses.source_node == Some(it.id))?;
        Some(PreflightFinding::new(
            Severity::Blocking,
            format!(
                "node {} cannot start while the old server has port {}",
                machine.id,
                self.remote_port()?
            ),
            format!("put {} first in --hosts", machine.host),
        ))
    }

    /// Returns the server's TCP port, if the cluster can take it over.
    pub(super) fn port(&self) -> Option<u16> {
        let port = self.server.variable("port").parse().ok();
        port.filter(|port| *port >= FIRST_UNPRIVILEGED_PORT && !OWN_PORTS.contains(port))
    }

    /// Returns the server's port if other machines can reach it.
    pub(super) fn remote_port(&self) -> Option<u16> {
        let is_loopback = |host: &str| {
            host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback())
        };
        let mut hosts = self.server.variable("bind_address").split(',');
        self.port().filter(|_| !hosts.all(is_loopback))
    }

    /// Returns `listen.read_write` for a node, unless that is the default. On the server's machine, the loopback address
    /// is left to the proxy.
    pub(super) fn read_write_address(
        &self,
        machine: &NodeIdHostAndRole,
        wildcard: &str,
    ) -> Option<String> {
        let host = match self.addresses.source_node == Some(machine.id) {
            true => self.addresses.host_of(machine),
            false => wildcard.to_owned(),
        };
        Some(format!("{host}:{}", self.remote_port()?))
    }

    /// Returns the addresses at which the applications on the server's machine reach it.
    pub(super) fn local_addresses(&self) -> Vec<String> {
        let loopback = self.port().map(|port| format!("127.0.0.1:{port}"));
        let socket = Some(self.server.variable("socket")).filter(|path| path.starts_with('/'));
        loopback
            .into_iter()
            .chain(socket.map(str::to_owned))
            .collect()
    }

    /// Returns the server's keyring file and the nodes' path for it, if the nodes can use it.
    pub(super) fn keyring(&self) -> Option<(&str, &'static str)> {
        Some((keyring_file(&self.server)?, KEYRING_FILE))
    }
}

fn keyring_file(server: &ServerDescription) -> Option<&str> {
    let status = |key| server.keyring.get(key).map(String::as_str);
    let of_component =
        status("Data_file").filter(|_| status("Component_name") == Some("component_keyring_file"));
    let of_plugin = server.plugins.contains_key("keyring_file");
    of_component.or(of_plugin.then(|| server.variable("keyring_file_data")))
}

fn extension_problems(server: &ServerDescription) -> Vec<PreflightFinding> {
    let mut problems = Vec::new();
    let mut plugins = server.plugins.keys();
    let keyring = plugins.find(|name| name.starts_with("keyring_"));
    if let Some(name) = keyring.or(server.keyring.get("Component_name"))
        && keyring_file(server).is_none()
    {
        problems.push(PreflightFinding::new(
            Severity::Blocking,
            format!("the keyring {name} is not supported"),
            "migrate its keys to component_keyring_file, or decrypt the tables",
        ));
    }
    if !server.components.is_empty() {
        problems.push(PreflightFinding::new(
            Severity::Info,
            format!(
                "the server has the components {}",
                server.components.join(", ")
            ),
            "they move with the data directory. After a live migration, install them again",
        ));
    }
    if server.configured.is_empty() {
        problems.push(PreflightFinding::new(
            Severity::Warning,
            "the server does not report its options, because performance_schema is off",
            "copy the options that you need from my.cnf to mysqld.extra of each node",
        ));
    }
    problems
}

fn binlog_location_problem(server: &ServerDescription) -> Option<PreflightFinding> {
    let dir = Path::new(server.variable("log_bin_basename")).parent()?;
    (dir != Path::new(server.variable("datadir"))).then(|| {
        PreflightFinding::new(
            Severity::Warning,
            format!(
                "the binlog is in {}, so the node cannot check that the server was shut down cleanly",
                dir.display()
            ),
            "copy the data directory only if the server's error log ends with `Shutdown complete`",
        )
    })
}

async fn visibility_problem(
    session: &mut AdminSession,
) -> anyhow::Result<Option<PreflightFinding>> {
    let parse = |row: &Row| ParsedGrantStatement::parse(&row.text(0)?);
    let grants: Vec<_> = session
        .collect_rows("list the own grants", "SHOW GRANTS", parse)
        .await?;
    let has = |name: &&str| {
        grants
            .iter()
            .any(|it| it.is_global() && it.items.iter().any(|item| item == name))
    };
    Ok((!["EVENT", "TRIGGER"].iter().all(has)).then(|| {
        PreflightFinding::new(
            Severity::Warning,
            "the inspecting account may not see all events and triggers, so they are neither checked nor compared later",
            "use an account with EVENT and TRIGGER on *.*",
        )
    }))
}

async fn replicated_events_problem(
    session: &mut AdminSession,
) -> anyhow::Result<Option<PreflightFinding>> {
    let events = session.scheduled_events().await?;
    let replicated = events.iter().filter(|event| event.is_replicated);
    let names = Vec::from_iter(replicated.map(|event| event.quoted_name()));
    Ok((!names.is_empty()).then(|| {
        PreflightFinding::new(
            Severity::Warning,
            format!(
                "these events are disabled only because they were replicated: {}",
                abbreviate_list(&names)
            ),
            "decide with ALTER EVENT … ENABLE or DISABLE whether the cluster runs them",
        )
    }))
}

async fn sample_zone(session: &mut AdminSession) -> anyhow::Result<ZoneSamples> {
    let times = ZoneSamples::times_until((to_unix_ms(now()) / 1000).try_into()?);
    let offsets = session.system_zone_offsets(&times).await?;
    Ok(ZoneSamples { times, offsets })
}

/// MySQL reports only an abbreviation of its system time zone, such as CST, which many zones share.
fn choose_zone(
    samples: &ZoneSamples,
    given: Option<&str>,
    server: &ServerDescription,
) -> anyhow::Result<Option<String>> {
    let abbreviation = server.variable("system_time_zone");
    let name = match given.map(str::to_owned).or_else(|| samples.identify()) {
        Some(name) => name,
        None if server.variable("time_zone") != "SYSTEM" => return Ok(None),
        None if std::io::stdin().is_terminal() => super::prompt(&format!(
            "Name of the server's time zone ({abbreviation}), such as Europe/Berlin"
        ))?,
        None => bail!(
            "the server's time zone ({abbreviation}) matches none on this machine; pass its name as --time-zone"
        ),
    };
    let zone = time_zone::find(&name).with_context(|| {
        format!("this machine does not know the time zone `{name}`; correct the name, or install the package tzdata")
    })?;
    ensure!(
        samples.score(&zone).is_some(),
        "the server's time zone ({abbreviation}) has other offsets than {name}, so its timestamps would change; pass the \
         zone that `timedatectl` shows on its machine, and update tzdata on both machines"
    );
    Ok(Some(name))
}
