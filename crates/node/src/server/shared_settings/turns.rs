//! Executes applier barriers: while the feed waits, gives the applier the session settings of one
//! statement, and restores the defaults after it.

use std::time::Duration;

use quorate_mysqld::{ControlError, Host, Session};
use quorate_net::Net;
use quorate_role::Phase;
use tokio::time::Instant;

use super::lent::{CATCH_UP_S, LOOK_S};
use super::{Known, SettingsKeeper};
use crate::findings::turns::Turn;

/// How long a barrier may keep failing before it is skipped. A server that receives no more
/// transactions is worse than one whose tables differ, which the consistency check detects.
const FAILS_MAX: Duration = Duration::from_secs(10);

impl<N: Net, H: Host> SettingsKeeper<N, H> {
    /// Executes the pending barrier, if the server has executed all transactions before it.
    pub(super) async fn take_turn(
        &self,
        session: &mut Session,
        known: &mut Known,
    ) -> Result<(), ControlError> {
        let turns = &self.context.latest.turn;
        let Some(turn) = turns.borrow().clone() else {
            return Ok(());
        };
        if !session.executes(&turn.after, CATCH_UP_S).await? {
            return Ok(());
        }
        if known.turn_is_due.get_or_insert_with(Instant::now).elapsed() > FAILS_MAX {
            tracing::warn!(
                "failed to change the applier's settings for a statement, or to restore the \
                 defaults after it; continuing replication anyway"
            );
            if let Some(own) = known.own_stopwords.take() {
                session.set_stopword_settings(&own, false).await?;
                known.fresh.extend(own.into_keys());
            }
            known.fresh.extend(
                known
                    .usual
                    .take()
                    .into_iter()
                    .flatten()
                    .map(|(name, _)| name),
            );
        } else if !self.give_settings(&turn, session, known).await? {
            return Ok(());
        }
        known.turn_is_due = None;
        // Clear only this barrier, because the feed may have published another one by now.
        turns.send_if_modified(|now| now.take_if(|now| *now == turn).is_some());
        Ok(())
    }

    /// Gives the applier the settings that the barrier requires. Returns false if a job is working
    /// on the server, so the caller must retry.
    async fn give_settings(
        &self,
        turn: &Turn,
        session: &mut Session,
        known: &mut Known,
    ) -> Result<bool, ControlError> {
        let between_jobs = self.state.try_lock();
        let phase = self.context.phase();
        let next = match &turn.statement {
            Some((gtid, _)) => [*gtid].into_iter().collect(),
            None => self.context.accepted().as_ref().clone(),
        };
        let has_next = session.executes(&next, LOOK_S).await?;
        let applies = match phase {
            Phase::Replica if between_jobs.is_ok() => turn.statement.is_none() || !has_next,
            // A promotion leaves the applier alone until everything is executed. After that it must
            // not be restarted.
            Phase::Promoting { .. } => !has_next,
            Phase::Primary { .. } => false,
            _ => return Ok(false),
        };
        Self::override_stopwords(turn, session, known, applies).await?;
        if applies && (turn.statement.is_some() || known.usual.is_some()) {
            let mut settings = match &known.usual {
                Some(usual) => usual.clone(),
                None => known
                    .usual
                    .insert(session.applier_settings().await?)
                    .clone(),
            };
            settings.extend(turn.statement.iter().flat_map(|(_, own)| own.clone()));
            let own = session.new_sessions_execute_with().await?;
            session.have_applier_execute_with(&settings, &own).await?;
        }
        if turn.statement.is_none() {
            session.close_computing_tables().await?;
            known.usual = None;
        }
        Ok(true)
    }

    /// Gives the server the stopword settings of the barrier's statement, or restores its own. They
    /// are global, so they are restored even if the applier is no longer needed (`applies` is
    /// false).
    async fn override_stopwords(
        turn: &Turn,
        session: &mut Session,
        known: &mut Known,
        applies: bool,
    ) -> Result<(), ControlError> {
        if let Some((_, of_statement)) = turn.statement.as_ref().filter(|_| applies) {
            let mut wanted = match &known.own_stopwords {
                Some(own) => own.clone(),
                None => {
                    let own = session.stopword_settings().await?;
                    known.own_stopwords.insert(own).clone()
                }
            };
            wanted.extend(of_statement.clone());
            return session.set_stopword_settings(&wanted, true).await;
        }
        if let Some(own) = known
            .own_stopwords
            .as_ref()
            .filter(|_| turn.statement.is_none())
        {
            session.set_stopword_settings(own, applies).await?;
            known.own_stopwords = None;
        }
        Ok(())
    }
}
