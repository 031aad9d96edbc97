//! The periodic checks of this node's mysqld that decide about its role, or about what may be deleted.
//!
//! Each check implements [`runner::PeriodicCheck`]. It publishes what it finds, fixes small problems
//! itself, and reports serious ones to role control.

mod accepted_errant;
mod binlog_space;
mod binlog_sync;
mod closed_binlogs;
mod disk;
mod disk_space;
mod engine_sync;
mod health;
mod health_monitor;
pub(crate) mod runner;
mod service_health;
mod unlogged_sessions;

use std::sync::Arc;

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_proxy::ClusterWatch;
use tokio::sync::Mutex;

use self::runner::CheckRunner;
use crate::core::server::errant::LocalErrantGtidHandler;
use crate::core::server::state::MysqldProcessAndSessions;

/// Starts all checks of this module. `state` is the lock that a running job holds.
pub(crate) fn start<N: Net, H: Host>(
    checks: &mut CheckRunner<'_, N, H>,
    state: Arc<Mutex<MysqldProcessAndSessions<N, H>>>,
) {
    let (context, server) = (checks.context, checks.server);
    if let Some(path) = context.disk_probe.clone() {
        checks.spawn(disk::DiskProbe::new(path));
        checks.spawn(disk_space::DiskSpaceCheck::default());
        checks.spawn(binlog_space::BinlogSpaceCheck::default());
        checks.spawn(binlog_sync::BinlogSync::default());
    }
    checks.spawn(service_health::ServiceHealthCheck::default());
    let limiter = server.client_sessions.limiter.clone();
    let follow_primary = limiter.follow_primary(context.node(), context.serving.view());
    checks.tasks.spawn(follow_primary);
    checks.spawn(closed_binlogs::ClosedBinlogCheck::default());
    checks.spawn(unlogged_sessions::UnloggedWriteCheck::default());
    checks.spawn(health_monitor::HealthMonitor::new(context, server, state));
    checks.spawn(engine_sync::EngineSync);
    checks.spawn(LocalErrantGtidHandler::new(context, server.clone()));
}
