//! Measures what clients notice when the primary changes.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::ValueEnum;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{Instant, sleep, timeout};

use crate::fault_clients::{FaultClients, FaultImpact};
use crate::run::{Condition, ReplicationSetupKind, name_of};
use crate::summary::median;
use crate::system::SystemUnderTest;

/// How long the clients run before the fault, and after their recovery.
const STEADY_TIME: Duration = Duration::from_secs(2);
const HEAVY_LOAD: &str = "oltp_write_only:32";
const HEAVY_LOAD_TIME: Duration = Duration::from_secs(20);
/// The limit for one measurement, whose statements have no timeouts of their own.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(300);
const HEADER: &str = "| condition | fault | system | median pause, s | shortest to longest | errors | lost connections | \
    failed logins | lost rows |\n|---|---|---|--:|---|--:|--:|--:|--:|\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Fault {
    /// A planned change of the primary.
    Switchover,
    /// SIGKILL for the processes of the primary's machine, which closes their connections.
    Crash,
    /// SIGKILL for the primary's mysqld alone.
    ServerCrash,
    /// SIGSTOP for the processes of the primary's machine, whose connections stay open.
    Freeze,
    /// A crash after 32 more clients have written as fast as they can for 20 s. They stop at the crash.
    BusyCrash,
}

/// The impact of each round, for each case.
pub(crate) type FaultResults = BTreeMap<(Condition, Fault, ReplicationSetupKind), Vec<FaultImpact>>;

/// Injects `fault` while clients write. The system is not repaired afterwards.
pub(crate) async fn measure(system: &SystemUnderTest, fault: Fault) -> anyhow::Result<FaultImpact> {
    timeout(MEASUREMENT_TIMEOUT, write_through(system, fault))
        .await
        .with_context(|| format!("the measurement did not end within {MEASUREMENT_TIMEOUT:?}"))?
}

async fn write_through(system: &SystemUnderTest, fault: Fault) -> anyhow::Result<FaultImpact> {
    let clients = FaultClients::start(system.via_replica_port()).await?;
    let mut load = None;
    if fault == Fault::BusyCrash {
        let load = load.insert(system.start_load(&HEAVY_LOAD.parse()?, MEASUREMENT_TIMEOUT)?);
        sleep(HEAVY_LOAD_TIME).await;
        ensure!(!load.has_exited(), "the load ended before the crash");
    }
    sleep(STEADY_TIME).await;
    let fault_at = Instant::now();
    match fault {
        Fault::Switchover => system.switch_over().await?,
        Fault::Crash | Fault::BusyCrash => signal_primary(system, Signal::KILL)?,
        Fault::ServerCrash => signal_process(system.machines()[0].mysqld, Signal::KILL)?,
        Fault::Freeze => signal_primary(system, Signal::STOP)?,
    }
    // sysbench survives the failover only where its connections do, and would slow down just those systems.
    drop(load);
    // The first of these commits may still be the old primary's, and a proxy may close connections late.
    clients.wait_for_commits().await?;
    sleep(STEADY_TIME).await;
    clients.wait_for_commits().await?;
    clients.finish(fault_at).await
}

fn signal_primary(system: &SystemUnderTest, signal: Signal) -> anyhow::Result<()> {
    let machine = &system.machines()[0];
    // The sidecar is first, so that it cannot report the loss of its server.
    for pid in machine.sidecar.into_iter().chain([machine.mysqld]) {
        signal_process(pid, signal)?;
    }
    Ok(())
}

fn signal_process(pid: u32, signal: Signal) -> anyhow::Result<()> {
    Ok(kill_process(
        Pid::from_raw(pid.try_into()?).context("invalid process ID")?,
        signal,
    )?)
}

/// Formats a Markdown table, in which the counts are totals over the rounds.
pub(crate) fn format_table(results: &FaultResults) -> String {
    let mut text = HEADER.to_owned();
    for (&(condition, fault, system), impacts) in results {
        let mut pauses: Vec<_> = impacts
            .iter()
            .map(|it| it.longest_pause.as_secs_f64())
            .collect();
        pauses.sort_by(f64::total_cmp);
        let total = |count: fn(&FaultImpact) -> usize| impacts.iter().map(count).sum::<usize>();
        let _ = writeln!(
            text,
            "| {} | {} | {} | {:.2} | {:.2} to {:.2} | {} | {} | {} | {} |",
            name_of(condition),
            name_of(fault),
            name_of(system),
            median(pauses.clone()).unwrap_or(f64::NAN),
            pauses[0],
            pauses[pauses.len() - 1],
            total(|it| it.errors),
            total(|it| it.lost_connections),
            total(|it| it.failed_logins),
            total(|it| it.lost_rows),
        );
    }
    text
}
