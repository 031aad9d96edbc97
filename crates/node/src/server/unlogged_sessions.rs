//! Stops writes on the primary that bypass its binlog. Such rows would exist only on that server,
//! and be lost at the next failover.
//!
//! They come from sessions with `sql_log_bin=0`, which `mysqldump` sets in a dump of a server with
//! GTIDs, and from replication channels to other servers.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{ControlError, Host, Session};
use quorate_net::Net;
use quorate_role::Phase;
use tokio::time::{Instant, timeout};

use crate::context::Context;
use crate::server::{ANSWER_MAX, Server};

const LOOK: Duration = Duration::from_millis(500);
/// How long the list of accounts that may disable the binlog is cached. Accounts and roles rarely
/// change.
const ACCOUNTS_LOOK: Duration = Duration::from_secs(10);

/// Kills unlogged sessions and removes foreign replication channels on the primary. Runs for the
/// lifetime of the node.
pub(crate) async fn end_them<N: Net, H: Host>(context: Arc<Context>, server: Arc<Server<N, H>>) {
    let mut session: Option<Session> = None;
    let mut users: Option<(Vec<String>, Instant)> = None;
    loop {
        tokio::time::sleep(LOOK).await;
        if !matches!(context.phase(), Phase::Primary { .. }) {
            (session, users) = (None, None);
            continue;
        }
        session = server.session_or(session).await.ok();
        let Some(open) = &mut session else { continue };
        let look = async {
            let follows = server.closed.borrow().is_some();
            for channel in open.remove_applying_channels(follows).await? {
                tell(
                    &context,
                    &format!(
                        "stopped and removed {channel}, because its writes would exist on this \
                         server only. To import data from another server, use `quorate follow`"
                    ),
                );
            }
            let known = users.take_if(|(_, at)| at.elapsed() < ACCOUNTS_LOOK);
            let (names, at) = match known {
                Some(known) => known,
                None => (open.users_who_may_skip_the_binlog().await?, Instant::now()),
            };
            let ended = open.end_unlogged_sessions(&names).await?;
            users = Some((names, at));
            Ok::<_, ControlError>(ended)
        };
        match timeout(ANSWER_MAX, look).await {
            Ok(Ok(ended)) => ended.iter().for_each(|account| {
                tell(&context, &format!(
                    "killed a session of {account} that had sql_log_bin=0, because its writes \
                     would exist on this server only. Load dumps without that line (mysqldump \
                     --set-gtid-purged=OFF)"
                ));
            }),
            // Without the performance schema, these sessions cannot be detected.
            Ok(Err(error)) if error.session_is_usable() => {}
            _ => session = None,
        }
    }
}

/// Logs `what` as an error, and adds it to the cluster's event history.
fn tell(context: &Context, what: &str) {
    tracing::error!(action = %what, "stopped writes that bypass the binlog on the primary");
    context.recent.note(what.to_owned());
}
