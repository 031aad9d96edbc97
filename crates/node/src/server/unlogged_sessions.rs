//! Ends what writes on a primary and not into its binlog: those rows would be on this server alone, and gone
//! after the next change of the primary. That is a session with `sql_log_bin=0`, as a dump of `mysqldump` begins
//! if its server had GTIDs, and replication from another server.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{ControlError, Host, Session};
use quorate_net::Net;
use quorate_role::Phase;
use tokio::time::{Instant, timeout};

use crate::context::Context;
use crate::server::{ANSWER_MAX, Server};

const LOOK: Duration = Duration::from_millis(500);
/// Accounts and roles seldom change.
const ACCOUNTS_LOOK: Duration = Duration::from_secs(10);

/// Runs for as long as the node does.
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
                        "{channel} was ended and removed: what it writes would be on this server only. To take over \
                     data of another server use `quorate follow`"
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
                    "a session of {account} had its binlog off (sql_log_bin=0) and was ended: its writes would \
                     be on this server only. Dumps are loaded without that line (mysqldump --set-gtid-purged=OFF)"
                ));
            }),
            // Without a performance schema there is nothing to look at.
            Ok(Err(error)) if error.session_is_usable() => {}
            _ => session = None,
        }
    }
}

fn tell(context: &Context, what: &str) {
    tracing::error!("{what}");
    context.recent.note(what.to_owned());
}
