//! Decides what happens to a client's command.
//!
//! [`route`] is the only place where that is decided. The pump intercepts a command exactly if the
//! result is not [`Action::Forward`]. The main loop then performs the action, and routes the
//! command again until it has been sent or has received a response.

mod binlog;

use std::sync::Arc;

use self::binlog::guard_binlog;
use super::continuity::Continuity;
use super::error::UnmigratableSessionState;
use super::pause::SessionPause;
use super::state::definitions;
use super::state::setting_use::{SettingRisk, find_risk, needs_zone_copy};
use super::state::statement_savepoint::{may_need_savepoint_step, needs_savepoint, needs_undo};
use super::state::{FoundRowsSource, LostTransactionResponse, SessionState};
use crate::backend::migration_state::FIRST_PROXY_SESSION_ID;
use crate::packets::frames::{HEADER_BYTES, payload_length};
use crate::packets::protocol::{
    COM_BINLOG_DUMP, COM_BINLOG_DUMP_GTID, COM_CHANGE_USER, COM_QUERY, COM_RESET_CONNECTION,
    COM_STMT_EXECUTE, COM_STMT_FETCH, COM_STMT_PREPARE,
};
use crate::packets::response::MAX_PAYLOAD_LENGTH;
use crate::sql::analysis::{SessionStateEffect, StatementInfo, StatementKind, XaLogging};
use crate::sql::cluster_hazard::ClusterHazard;
use crate::sql::kill::KillStatement;
use crate::sql::{raw_text, xa};

/// Maximum length of a partly received command that is always reassembled, and then inspected as if
/// it had arrived in one piece.
const SHORT_COMMAND_BYTES: usize = 512;

/// The next thing to do with a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Forward the command's bytes unchanged. This is the fast path.
    Forward,
    /// Read the rest of the packet, because the action depends on it.
    Reassemble,
    /// Pass the command to the split port's read router, which may execute it on a replica.
    RouteRead,
    /// Wait, because a switchover is about to replace the server.
    WaitForSwitchover,
    /// Respond without a server, because the command continues a transaction that was lost.
    Respond(LostTransactionResponse),
    /// Respond with the read-only port's error, because a replica would execute this write.
    RejectWrite,
    /// Respond with an error, because the command's changes or later ones would bypass the binlog.
    RejectBinlogBypass,
    /// Respond with an error, because the command would damage the cluster.
    RejectHazard(ClusterHazard),
    /// Make sure that `sql_log_bin` is still on, and respond with an error otherwise.
    CheckBinlog,
    /// Respond with an error if the session's settings would make the replicas differ.
    CheckSetting(SettingRisk),
    /// Close the session, because only the previous server could respond as the client expects.
    Close(UnmigratableSessionState),
    /// Run one of the proxy's own queries first.
    RunFirst(PreStep),
    /// Send the command, which the pump cannot do in this case.
    Send(Delivery),
}

/// A query that the proxy runs on the server before it sends a client's command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PreStep {
    /// Error packets carry no session state, so ping the server to refresh it.
    RefreshState,
    /// Enable the reporting of each commit's GTID on the server.
    EnableTracking,
    /// Set (`true`) or remove (`false`) the commit mark.
    ChangeMark(bool),
    /// Set a savepoint before a statement whose failure MySQL may not remove from the binlog.
    SetSavepoint,
    /// Roll back to that savepoint.
    UndoStatement,
    /// Copy the session's time zone into a user variable.
    CopyZone,
    /// Read the values that the session's settings have taken from the server.
    ReadSettings,
    /// Read the values of user variables from the server.
    ReadVariables,
    /// Restore the value that `LAST_INSERT_ID()` had on the previous server.
    RestoreInsertId,
    /// Restore the session's own `lock_wait_timeout` after a schema change.
    RestoreLockTimeout,
}

/// The way in which the main loop sends a command. Its statement id is translated if necessary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    /// The pump forwards the response.
    Plain,
    /// The response to `COM_STMT_PREPARE` gets a statement id that is new to the client.
    RenumberedPrepare,
    /// The statement is applied to all server connections of the session that it names.
    Kill(KillStatement),
    /// `XA COMMIT … ONE PHASE` loses that clause, unless it ends the session's own transaction.
    OnePhaseCommit,
    /// The command may run as an online schema change.
    SchemaChange,
    /// The command is refused if MySQL would log another definition than it creates.
    CheckedDefinition,
    /// The command takes a lock or starts a snapshot, on the server that its process has locked.
    Coordinated,
    /// The command is repeated while its result shows a half-finished cutover.
    TableDefinition,
    /// Each transaction in the response is delayed until it is accepted.
    BinlogDump,
    /// The proxy encrypts the password that the client may send in clear.
    ChangeUser,
}

/// The progress of a command on its way to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommandStage {
    New,
    /// The read router has left the command to the primary.
    LeftToPrimary,
    /// The command was running on a replica that was lost, so sending it to the primary is its one retry.
    LeftByLostReplica,
    /// The command was already sent to a lost server, and the tracker has recorded it. It goes to
    /// the primary, because it must not be recorded twice.
    Retry,
}

/// An intercepted command that has not been sent to the current server.
#[derive(Clone)]
pub(super) struct PendingCommand {
    /// The command's first packet, including its header.
    pub(super) packet: Vec<u8>,
    pub(super) stage: CommandStage,
}

impl PendingCommand {
    pub(super) fn new(packet: Vec<u8>, stage: CommandStage) -> Self {
        Self { packet, stage }
    }

    pub(super) fn is_retry(&self) -> bool {
        self.stage == CommandStage::Retry
    }

    /// Gives the replicas another chance at a command that has to wait for the primary.
    pub(super) fn on_delay(&mut self) {
        if self.stage == CommandStage::LeftToPrimary {
            self.stage = CommandStage::New;
        }
    }
}

/// A view of the first packet of a command, which may be incomplete.
pub(super) struct Command<'c> {
    /// The part of the payload that has arrived.
    payload: &'c [u8],
    /// The payload length that the header announces.
    length: usize,
    is_complete: bool,
    stage: CommandStage,
    info: Option<Arc<StatementInfo>>,
}

impl<'c> Command<'c> {
    /// Takes the command at the start of these client bytes.
    pub(super) fn new(bytes: &'c [u8], stage: CommandStage) -> Self {
        let after_header = bytes.get(HEADER_BYTES..).unwrap_or_default();
        let length = payload_length(bytes).unwrap_or(0) as usize;
        Self {
            payload: &after_header[..length.min(after_header.len())],
            length,
            is_complete: bytes.len() >= HEADER_BYTES + length,
            stage,
            info: None,
        }
    }

    /// Returns the analysis of the command, if [`route`] needed one.
    pub(super) fn into_info(self) -> Option<Arc<StatementInfo>> {
        self.info
    }
}

/// Everything besides the command that the routing decision depends on.
pub(super) struct RouteState<'s, 'p> {
    pub(super) session: &'s SessionState,
    pub(super) continuity: Continuity,
    pub(super) pause: &'s mut SessionPause<'p>,
    /// Whether the session is on the read/write split port.
    pub(super) splits_reads: bool,
    /// Whether the session is on the read-only port.
    pub(super) is_read_only: bool,
    /// Whether an `ALTER TABLE` on a large table runs as an online schema change.
    pub(super) online_alter: bool,
}

/// Returns the next action for a command.
///
/// The only effect on `state` is that of [`SessionPause::must_wait`], which marks the session busy.
/// A read that may go to a replica is neither checked against the pause nor analyzed here.
pub(super) fn route(command: &mut Command<'_>, state: &mut RouteState<'_, '_>) -> Action {
    let (payload, session) = (command.payload, state.session);
    let is_for_read_router = state.splits_reads && command.stage == CommandStage::New;
    if is_for_read_router && concerns_replica(payload, session) {
        return Action::RouteRead;
    }
    if !command.is_complete {
        return match may_need_action(command, state) {
            true => Action::Reassemble,
            false => Action::Forward,
        };
    }
    let info = session.analyze(payload);
    let fits_one_packet = HEADER_BYTES + command.length < MAX_PAYLOAD_LENGTH as usize;
    let kill = session.kill_of(payload, &info);
    let delivery = match kill.filter(|_| fits_one_packet) {
        Some(kill) => Some(Delivery::Kill(kill)),
        None if state.online_alter && info.alters_table && fits_one_packet => {
            Some(Delivery::SchemaChange)
        }
        None if !state.is_read_only
            && definitions::requirement(payload, &info, session).is_some() =>
        {
            Some(Delivery::CheckedDefinition)
        }
        None if info.shows_table_definition && fits_one_packet => Some(Delivery::TableDefinition),
        None if is_one_phase_commit(payload, &info, state) => Some(Delivery::OnePhaseCommit),
        None if state.is_read_only && info.view_changes.iter().any(|one| one.is_coordinated()) => {
            Some(Delivery::Coordinated)
        }
        None => delivery_by_code(payload, state),
    };
    let refusal = session.refusal(info.transaction.role);
    let action = refusal
        .map(Action::Respond)
        .or_else(|| obstacle(payload, &info, kill, state))
        .or_else(|| reject_xa_write(payload, &info, state))
        .or_else(|| guard_binlog(payload, &info, state))
        .or_else(|| pre_step(payload, &info, delivery, session).map(Action::RunFirst))
        .or_else(|| guard_settings(payload, &info, session))
        .unwrap_or(delivery.map_or(Action::Forward, Action::Send));
    let needs_attention = action != Action::Forward || session.found_rows.must_copy_for(&info);
    command.info = Some(info);
    // The read router comes first, because it may have to prepare the primary or the replicas.
    match is_for_read_router && needs_attention {
        true => Action::RouteRead,
        false => action,
    }
}

fn guard_settings(payload: &[u8], info: &StatementInfo, session: &SessionState) -> Option<Action> {
    let risk = find_risk(payload, info, session)?;
    // The proxy's own query would consume the changes that the server has yet to report.
    Some(match session.status.is_stale() {
        true => Action::RunFirst(PreStep::RefreshState),
        false => Action::CheckSetting(risk),
    })
}

fn is_one_phase_commit(payload: &[u8], info: &StatementInfo, state: &RouteState<'_, '_>) -> bool {
    let session = state.session;
    info.xa_logging == XaLogging::OutsideTransaction
        && !state.is_read_only
        && payload.first() == Some(&COM_QUERY)
        && session
            .sql_text(payload)
            .is_some_and(|text| xa::one_phase_clause(text, session.dialect()).is_some())
}

/// Returns whether a command may run on a replica, or affects the session's replica connection.
fn concerns_replica(payload: &[u8], session: &SessionState) -> bool {
    match payload.first().copied() {
        Some(COM_QUERY) => !session.status.in_transaction(),
        Some(COM_RESET_CONNECTION | COM_CHANGE_USER | COM_STMT_EXECUTE..=COM_STMT_FETCH) => true,
        _ => false,
    }
}

/// Returns whether the rest of an incomplete command could make it need an action.
fn may_need_action(command: &Command<'_>, state: &mut RouteState<'_, '_>) -> bool {
    let (payload, session) = (command.payload, state.session);
    // Some clients send the packet header separately from the payload.
    payload.is_empty()
        // Any part of the SQL text can be a reason to refuse the command.
        || matches!(payload, [COM_QUERY | COM_STMT_PREPARE, ..])
        || session.may_bypass_binlog
        || may_need_savepoint_step(session)
        || session.displaced_lock_timeout_s.is_some()
        || command.length <= SHORT_COMMAND_BYTES
        || delivery_by_code(payload, state).is_some()
        || state.pause.must_wait(session.status.in_transaction())
        || session.uses_old_scramble(payload)
        || session.commits.needs_tracking()
        || session.may_change_mark(payload)
        || session.inherited.needs_reading()
        || session.status.is_stale()
        || session.found_rows != FoundRowsSource::CurrentServer
        || session.insert_id.needs_restore()
        || session.connection_id.has_changed()
}

/// Returns the delivery that a command needs whatever its SQL text is, or `None` if the pump may
/// forward it.
fn delivery_by_code(payload: &[u8], state: &RouteState<'_, '_>) -> Option<Delivery> {
    let is_translated = state.session.prepared.needs_translation(payload);
    match payload.first().copied() {
        Some(COM_BINLOG_DUMP | COM_BINLOG_DUMP_GTID) => Some(Delivery::BinlogDump),
        Some(COM_CHANGE_USER) if state.session.sends_clear_password() => Some(Delivery::ChangeUser),
        Some(COM_STMT_PREPARE) if is_translated => Some(Delivery::RenumberedPrepare),
        // Only the main loop ends a lost transaction, and restores the continuity.
        _ if state.session.status.may_refuse() => Some(Delivery::Plain),
        _ => (is_translated || state.continuity != Continuity::Intact).then_some(Delivery::Plain),
    }
}

/// Returns the action for a command that must not reach the server, now or at all.
fn obstacle(
    payload: &[u8],
    info: &StatementInfo,
    kill: Option<KillStatement>,
    state: &mut RouteState<'_, '_>,
) -> Option<Action> {
    let session = state.session;
    let kills_server_id = kill.map_or(info.has_kill, |kill| kill.id < FIRST_PROXY_SESSION_ID);
    let ids = &session.connection_id;
    let uses_old_id = ids.has_migrated() && kills_server_id
        || ids.has_changed() && session.may_read_connection_id(payload, info);
    if state.pause.must_wait(session.status.in_transaction()) {
        Some(Action::WaitForSwitchover)
    } else if session.uses_old_scramble(payload) {
        Some(Action::Close(UnmigratableSessionState::Scramble))
    } else if session.found_rows.is_missing_for(info) {
        Some(Action::Close(UnmigratableSessionState::FoundRows))
    } else if uses_old_id {
        Some(Action::Close(UnmigratableSessionState::ConnectionId))
    } else if state.continuity != Continuity::Intact && info.reads_diagnostics {
        Some(Action::Close(UnmigratableSessionState::Diagnostics))
    } else {
        // Restoring the insert id would destroy the diagnostics.
        let is_missing =
            info.reads_previous_results() && session.is_insert_id_missing(payload, info);
        is_missing.then_some(Action::Close(UnmigratableSessionState::InsertId))
    }
}

/// Returns the action for an XA statement with which a read-only session could change a replica.
fn reject_xa_write(
    payload: &[u8],
    info: &StatementInfo,
    state: &RouteState<'_, '_>,
) -> Option<Action> {
    if !state.is_read_only || payload.first() != Some(&COM_QUERY) {
        return None;
    }
    let is_unanalyzed = info.effect.unanalyzed_reason().is_some();
    let text = state.session.sql_text(payload).unwrap_or(payload);
    let logging = match is_unanalyzed && raw_text::may_finish_xa(text) {
        true => XaLogging::Always,
        false => info.xa_logging,
    };
    let status = &state.session.status;
    match logging {
        XaLogging::Never => None,
        _ if status.is_stale() => Some(Action::RunFirst(PreStep::RefreshState)),
        XaLogging::OutsideTransaction if status.in_transaction() => None,
        XaLogging::OutsideTransaction | XaLogging::Always => Some(Action::RejectWrite),
    }
}

/// Returns the next query that must run before the command.
fn pre_step(
    payload: &[u8],
    info: &StatementInfo,
    delivery: Option<Delivery>,
    session: &SessionState,
) -> Option<PreStep> {
    let is_stale = session.status.is_stale();
    if is_stale
        && matches!(
            delivery,
            Some(Delivery::SchemaChange | Delivery::CheckedDefinition)
        )
    {
        // The proxy's own queries would consume the changes that the server has yet to report.
        return Some(PreStep::RefreshState);
    }
    if is_stale && delivery == Some(Delivery::OnePhaseCommit) {
        // The translation depends on whether a transaction is open.
        return Some(PreStep::RefreshState);
    }
    if needs_undo(payload, info, session) {
        return Some(if is_stale {
            PreStep::RefreshState
        } else {
            PreStep::UndoStatement
        });
    }
    if session.inherited.may_read_unnoticed() {
        return Some(PreStep::ReadSettings);
    }
    // In the definition of a routine, `ROW_COUNT()` refers to the routine's own statements.
    let is_definition = info.defines_routine
        && matches!(
            info.kind,
            StatementKind::Create(_) | StatementKind::Alter(_)
        );
    if info.reads_previous_results() && !is_definition {
        // Any query that the proxy inserted here would become the previous statement.
        return None;
    }
    let step = if session.displaced_lock_timeout_s.is_some() {
        Some(PreStep::RestoreLockTimeout)
    } else if session.inherited.needs_reading() {
        Some(PreStep::ReadSettings)
    } else if session.commits.needs_tracking() {
        Some(PreStep::EnableTracking)
    } else if let Some(is_present) = session.mark_change(payload, info) {
        Some(PreStep::ChangeMark(is_present))
    } else if needs_zone_copy(payload, info, session) {
        Some(PreStep::CopyZone)
    } else if session.may_read_variables(info) {
        Some(PreStep::ReadVariables)
    } else if session.is_insert_id_missing(payload, info) {
        Some(PreStep::RestoreInsertId)
    } else {
        needs_savepoint(payload, info, session).then_some(PreStep::SetSavepoint)
    };
    // A state change from before the last error would be reported with the next response, where it
    // could not be distinguished from that statement's own changes.
    let masks_changes = step.is_some()
        || info.effect != SessionStateEffect::Nothing
        || info.kind == StatementKind::Kill;
    match is_stale && masks_changes {
        true => Some(PreStep::RefreshState),
        false => step,
    }
}

#[cfg(test)]
mod tests;
