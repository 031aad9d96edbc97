//! Migrates a session after its server is lost, and moves a read-only session from the primary back
//! to a replica.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join;
use tokio::time::{Instant, sleep};

use super::fate::Next;
use super::followed::Followed;
use super::relogin::{begin, next_session};
use super::statements::Translation;
use super::{Carried, Over, Server, ended};
use crate::login::authenticate::Account;
use crate::packets::last_word::COMMIT_IS_UNKNOWN;
use crate::way::ServedBy;
use crate::way::find_reader::{Search, find_reader};
use crate::way::port::Port;

/// Delay before an idle session migrates, so that sessions with waiting clients log in to the new
/// primary first.
const IDLE_WAIT: Duration = Duration::from_secs(1);

impl Carried<'_> {
    /// Connects to the next server, restores the session state there, and responds to any command
    /// that was in flight. Fails if the session cannot be migrated.
    pub(super) async fn go_on(&mut self, account: &Account) -> Result<(), Over> {
        let next = self.verdict().map_err(|obstacle| self.cannot(obstacle))?;
        let is_idle = matches!(next, Next::Nothing) && self.waiting.is_none() && self.up.is_empty();
        let moves = &self.proxy.carrier.idle_moves;
        let _turn = tokio::select! {
            biased;
            turn = sleep(IDLE_WAIT).then(|()| moves.acquire()), if is_idle => turn.ok(),
            more = self.up.fill(&mut self.client), if is_idle => match more {
                true => None,
                false => return Err(Over::Quietly("client")),
            },
            () = std::future::ready(()), if !is_idle => None,
        };
        let (lost, sent_after) = (&self.server, self.followed.sent_after);
        let (served_by, connection) = (lost.served_by, lost.connection);
        let way = (self.followed.port, self.client.peer());
        let moving = async {
            let state = &self.followed.state;
            let server = next_session(self.proxy, account, way, served_by, state).await?;
            let accepted = match (&next, served_by) {
                (Next::Ask(_), ServedBy::Epoch(epoch)) => {
                    let outcomes = &self.proxy.parts.outcomes;
                    outcomes.accepted(epoch, connection, sent_after).await
                }
                // A replica commits nothing for its clients.
                (Next::Ask(_), ServedBy::Replica(_)) => Some(Vec::new()),
                _ => None,
            };
            Ok::<_, String>((server, accepted))
        };
        let is_repeatable = matches!(next, Next::Ask(_)) && self.is_repeatable();
        let accounts = &self.proxy.parts.accounts;
        let survived = async { is_repeatable && accounts.server_survived(served_by.node()).await };
        let (accepted, survived) = tokio::select! {
            biased;
            (result, survived) = join(moving, survived) => {
                let (server, accepted) = result.map_err(|why| self.cannot(&why))?;
                self.moved_to(server);
                (accepted, survived)
            }
            () = ended(&mut self.up, &mut self.client) => return Err(Over::Quietly("client")),
        };
        match next {
            Next::Nothing => {}
            Next::Answer(answer) => self.tell(&answer).await?,
            Next::Ask(sequence) => self.settle(sequence, accepted, survived).await?,
        }
        self.followed.state.moved();
        // The session's transaction has ended, so a switchover need not wait for it.
        self.followed.note_activity();
        Ok(())
    }

    fn moved_to(&mut self, server: Server) {
        self.server = server;
        self.down.clear();
        self.followed.metrics.moved();
        self.followed.is_attentive = true;
        self.followed.statements = Translation::after_move(self.followed.state.last_prepared());
    }

    /// Moves a read-only session from the primary to a replica. The session stays if no replica is
    /// available, or if it is busy or pinned.
    pub(super) async fn go_back(&mut self, account: &Account) {
        let _turn = self.turn.take();
        self.server.since = Instant::now();
        let Port::ReadOnly(terms) = self.followed.port else {
            return;
        };
        let Followed { framing, state, .. } = &self.followed;
        let is_free = framing.is_between_commands() && !state.in_transaction();
        if !is_free || state.obstacle().is_some() {
            return;
        }
        let (terms, search) = (terms.as_ref(), Search::AmongReplicas);
        let found = find_reader(self.proxy, self.client.peer(), terms, search).await;
        let known = &self.proxy.carrier.passwords;
        if let Ok(way) = found
            && let Some(password) = known
                .candidates(&account.login.user, &account.proof)
                .first()
            && let Ok(server) = begin(self.proxy, account, password, way, state).await
        {
            self.moved_to(server);
            self.followed.state.moved();
        }
    }

    /// Returns the close reason for a session that cannot be migrated because of `obstacle`.
    pub(super) fn cannot(&self, obstacle: &str) -> Over {
        tracing::debug!(
            obstacle,
            "closing client session that cannot be migrated to another server"
        );
        let (reason, _) = self.followed.port.lost();
        // A command that is in flight may have committed.
        let is_idle = self.followed.framing.is_between_commands();
        let advice = match (self.followed.port, is_idle) {
            (Port::ReadOnly(_), _) | (_, true) => "Reconnect to continue.",
            (Port::ReadWrite | Port::Split(_), false) => COMMIT_IS_UNKNOWN,
        };
        let cause = format!(
            "Quorate: this session's server changed or closed the connection, and the session \
             could not be migrated to another server ({obstacle})."
        );
        Over::NotMigrated {
            reason,
            cause,
            advice,
        }
    }
}
