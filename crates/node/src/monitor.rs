//! The periodic checks of this node's mysqld that no commit depends on. The others are in `core::monitor`.

mod commit_locks;
mod configuration;
mod direct_sessions;
mod discarded_transactions;
mod disk_reserve;
mod init_connect;
mod node_accounts;
mod outdated_secrets;
mod scheduled_events;
mod unreplicated;
mod views;

use quorate_mysqld::Host;
use quorate_net::Net;

use crate::core::monitor::runner::CheckRunner;

/// Starts all checks of this module.
pub(crate) fn start<N: Net, H: Host>(checks: &mut CheckRunner<'_, N, H>) {
    let context = checks.context;
    if context.disk_probe.is_some() {
        checks.spawn(disk_reserve::DiskReserveCheck);
    }
    checks.spawn(commit_locks::CommitLockCheck::default());
    checks.spawn(node_accounts::NodeAccountCheck::default());
    checks.spawn(outdated_secrets::OutdatedSecretsCheck::default());
    checks.spawn(discarded_transactions::DiscardedTransactionScan);
    checks.spawn(scheduled_events::EventRecordRefresh::load(context));
    checks.spawn(configuration::ConfigurationCheck::default());
    checks.spawn(direct_sessions::DirectSessionCheck::default());
    checks.spawn(init_connect::InitConnectCheck::default());
    checks.spawn(unreplicated::UnreplicatedRecorder::default());
    checks.spawn(views::ViewCacheRefresh::<H>::new());
}
