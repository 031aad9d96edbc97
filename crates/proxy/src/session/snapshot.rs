//! Keeps the connections of a parallel dump on one server of the read-only port (protocol 6).
//!
//! While a process holds locks on a server, its other connections take their locks and start their
//! snapshots on that server. The locks stop the replica, so these commands do not wait for it.

use quorate_types::NodeId;

use super::error::{Interrupt, MigrationError};
use super::relay::SessionRelay;
use super::relogin::Relogin;
use crate::backend::BackendPrimaryOrReplica;
use crate::backend::find_read_backend::connect_for_reads;
use crate::backend::lock_holders::LockHolder;
use crate::client_process::ClientProcess;
use crate::fresh::error::FreshReadError;
use crate::login::authenticate::ClientAccount;
use crate::packets::frames::HEADER_BYTES;
use crate::sql::view_change::ViewChange;

/// The reason why a command cannot run on the server that its process has locked.
#[derive(Debug, thiserror::Error)]
pub(super) enum SnapshotError {
    #[error(
        "Quorate: the statement was not executed, because it is unknown whether this client holds \
         locks through another node: {0}. Try again"
    )]
    Lookup(FreshReadError),
    #[error(
        "Quorate: the statement was not executed, because this client holds locks on the server of \
         node {server}, and this connection cannot move there: {cause}. Run the dump through the \
         read-only port of that node, or through a read-write port"
    )]
    Move {
        server: NodeId,
        cause: MigrationError,
    },
}

/// Prepares the session for a command that takes a lock or starts a snapshot. Afterwards the command
/// is sent without a wait. The inner error is the client's response instead.
pub(super) async fn prepare(
    relay: &mut SessionRelay<'_>,
    account: &ClientAccount,
    command: &[u8],
) -> Result<Result<(), SnapshotError>, Interrupt> {
    let client = ClientProcess::new(account.peer, &account.login);
    let info = relay.state().analyze(&command[HEADER_BYTES..]);
    // The command would release these locks itself, and must then see new commits.
    if relay.state().view.is_replaced_by(&info) && relay.server.set("UNLOCK TABLES").await? {
        relay.tracker.on_unlocked();
    }
    if !relay.state().view.has_locks() {
        match find_locked_server(relay, &client).await {
            Ok(Some(server)) if relay.port.may_read_from(relay.proxy, server) => {
                if let Err(cause) = move_to(relay, account, server).await {
                    return Ok(Err(SnapshotError::Move { server, cause }));
                }
            }
            Ok(_) => wait_until_fresh(relay).await?,
            Err(error) => return Ok(Err(SnapshotError::Lookup(error))),
        }
    }
    let changes = &info.view_changes;
    // The client may open its other connections as soon as it has the response, so announce the lock
    // before that.
    let holder = changes.iter().any(|change| change.is_lock()).then(|| {
        relay.proxy.lock_holders.add(LockHolder {
            client,
            server: relay.server.served_by.node(),
            is_global: changes.contains(&ViewChange::LockAllTables),
        })
    });
    relay.tracker.begin_coordinated_command(holder);
    Ok(Ok(()))
}

async fn find_locked_server(
    relay: &mut SessionRelay<'_>,
    client: &ClientProcess,
) -> Result<Option<NodeId>, FreshReadError> {
    let proxy = relay.proxy;
    match (
        proxy.lock_holders.server_of(client),
        proxy.parts.role.fresh_reads(),
    ) {
        // A load balancer may have sent the process's other connections to other nodes.
        (None, Some(source)) => source.server_locked_elsewhere(client).await,
        (server, _) => Ok(server),
    }
}

/// Waits as for any other read. If the replica does not catch up, the session migrates.
async fn wait_until_fresh(relay: &mut SessionRelay<'_>) -> Result<(), Interrupt> {
    let (served_by, connected_at) = (relay.server.served_by, relay.server.connected_at);
    if let (BackendPrimaryOrReplica::Replica(node), Some(freshness)) =
        (served_by, relay.port.freshness())
        && !freshness.wait_before_request(node, connected_at).await
    {
        return Err(Interrupt::ServerLost);
    }
    Ok(())
}

async fn move_to(
    relay: &mut SessionRelay<'_>,
    account: &ClientAccount,
    server: NodeId,
) -> Result<(), MigrationError> {
    if relay.server.served_by.node() == server {
        return Ok(());
    }
    if let Some(reason) = relay.state().migration_blocker() {
        return Err(MigrationError::Pinned(reason));
    }
    if relay.state().status.in_transaction() {
        return Err(MigrationError::InTransaction);
    }
    let (proxy, port) = (relay.proxy, relay.port);
    let relogin = Relogin::new(proxy, port, account);
    let credential = relogin.credential()?;
    let backend = connect_for_reads(proxy, server, account.peer, port.freshness()).await?;
    let session = relogin
        .open(backend, &credential, &relay.tracker.state)
        .await?;
    relay.switch_server(session);
    relay.tracker.on_migrated();
    Ok(())
}
