//! Applies the effects that a completed command has on the session's settings, pins and prepared statements.

use std::sync::Arc;

use super::SessionState;
use super::command::{LastCommand, MAX_STORED_BYTES};
use super::insert_id::InsertIdTracker;
use super::stable_view::StableView;
use super::variables::{UnreadVariables, has_user_variable};
use crate::packets::protocol::{
    COM_CHANGE_USER, COM_DEBUG, COM_FIELD_LIST, COM_INIT_DB, COM_PING, COM_PROCESS_INFO,
    COM_PROCESS_KILL, COM_QUERY, COM_REFRESH, COM_RESET_CONNECTION, COM_SET_OPTION, COM_STATISTICS,
    COM_STMT_EXECUTE, COM_STMT_FETCH, COM_STMT_PREPARE, COM_STMT_RESET,
};
use crate::sql::analysis::{SessionStateEffect, StatementInfo, StatementKind};
use crate::sql::inexact_definition::ColumnTraits;
use crate::sql::pin_reason::SessionPinReason;
use crate::sql::resources::selects_only_get_lock;
use crate::sql::session_setting::SessionSetting;
use crate::sql::transaction::StatementCommitBehavior;

impl SessionState {
    /// Notices a row with which `GET_LOCK()` reports a timeout.
    pub(super) fn on_row(&mut self, head: &[u8]) {
        // A binary row has a header, a NULL bitmap, and an integer whose size depends on the version.
        let is_zero = match self.command.code() {
            Some(COM_QUERY) => head == b"\x010",
            Some(COM_STMT_EXECUTE) => head == [0; 6] || head == [0; 10],
            _ => false,
        };
        if is_zero && self.command.info().effect != SessionStateEffect::Nothing {
            let tokens = self.command.complete().and_then(|_| self.last_tokens());
            self.command.is_lock_denied =
                tokens.is_some_and(|tokens| selects_only_get_lock(&tokens));
        }
    }

    /// Applies the effects of the last command after it has succeeded.
    pub(super) fn apply_command(&mut self) {
        let Some(command) = self.command.code() else {
            return;
        };
        match command {
            COM_QUERY | COM_STMT_EXECUTE => {
                self.pins.on_statement();
                if self.command.info().kind == StatementKind::Begin {
                    self.pins.on_begin();
                }
                if self.command.info().transaction.commit == StatementCommitBehavior::Commit {
                    self.pins.on_transaction();
                }
                match command {
                    COM_QUERY => self.apply_effect(self.command.info().effect.clone()),
                    _ => self.apply_execution(),
                }
            }
            COM_INIT_DB | COM_SET_OPTION => self.apply_effect(self.command.info().effect.clone()),
            COM_RESET_CONNECTION => self.reset(),
            COM_CHANGE_USER => self.change_user(),
            COM_STMT_RESET => self.prepared.set_pin(self.command.stored(), None),
            COM_FIELD_LIST | COM_REFRESH | COM_STATISTICS | COM_PROCESS_INFO | COM_PROCESS_KILL
            | COM_DEBUG | COM_PING | COM_STMT_PREPARE | COM_STMT_FETCH => {}
            _ => self.pins.pin(SessionPinReason::UnknownCommand),
        }
    }

    /// Applies the execution of a prepared statement like the text statement that has its parameters.
    fn apply_execution(&mut self) {
        let payload = self.command.stored();
        let Some(prepared) = self.prepared.executed_by(payload) else {
            return self.pins.pin(SessionPinReason::UnknownCommand);
        };
        if !prepared.affects_session {
            return;
        }
        let (has_attributes, dialect) = (self.status.has_attributes(), self.dialect());
        let is_current = prepared.context_hash == self.context_hash(&prepared.command);
        let complete = self.command.complete().filter(|_| is_current);
        let text =
            complete.and_then(|payload| prepared.bound_text(payload, has_attributes, dialect));
        let effect = match (&text, prepared.info.effect.clone()) {
            // A parameter may give a user variable another type than its literal would.
            (_, effect @ SessionStateEffect::Variables(_)) => effect,
            (Some(text), _) if !has_user_variable(text) => {
                StatementInfo::analyze(text, dialect).effect
            }
            (_, effect) => effect.without_text(),
        };
        if let (SessionStateEffect::Setting(_), Some(text)) = (&effect, text) {
            self.command
                .replace_payload(self.status.query_payload(text));
        }
        self.apply_effect(effect);
    }

    pub(super) fn apply_effect(&mut self, effect: SessionStateEffect) {
        match effect {
            SessionStateEffect::Nothing => {}
            SessionStateEffect::TransientPin(reason) => self.pins.pin_transiently(reason),
            SessionStateEffect::Pin(reason) => self.pins.pin(reason),
            SessionStateEffect::Resource(_) if self.command.is_lock_denied => {}
            SessionStateEffect::Resource(change) => {
                self.pins
                    .track_resource(change, self.settings.context_count());
            }
            SessionStateEffect::Variables(names) => self.variables.add(names, &mut self.pins),
            SessionStateEffect::Multiple(effects) => {
                for (text, effect) in effects {
                    self.command
                        .replace_payload(self.status.query_payload(text));
                    self.apply_effect(effect);
                }
            }
            SessionStateEffect::Setting(mut setting) => {
                self.settings.add_null_dependencies(&mut setting);
                let is_tracking_setting = |name: &Vec<u8>| name.starts_with(b"session_track_");
                if setting.targets.keys().any(is_tracking_setting) {
                    self.commits.renew_tracking();
                    // The command's later statements ran with the client's own tracking settings.
                    if matches!(self.command.info().effect, SessionStateEffect::Multiple(_)) {
                        self.commits.mark_missed_commit();
                    }
                }
                if setting.targets.contains_key(&b"character_set_client"[..]) {
                    self.mark.on_charset_set();
                }
                self.inherited.on_setting(&setting);
                if self.variables.propagate(&setting, &mut self.pins) {
                    return;
                }
                let payload = self.command.replace_payload(Vec::new());
                let is_too_long = payload.len() >= MAX_STORED_BYTES;
                // Settings are compared by their payloads, and each query may have another trace id.
                let text = self.sql_text(&payload);
                let payload = text
                    .map(|text| self.status.query_payload(text))
                    .unwrap_or(payload);
                if setting.sets_database() {
                    self.pins.set_database_unknown(is_too_long);
                }
                match is_too_long {
                    true => self.pins.pin(SessionPinReason::LongStatement),
                    false => self.settings.record(payload, setting, &mut self.pins),
                }
            }
        }
    }

    /// Applies `COM_RESET_CONNECTION`, which keeps the value of `FOUND_ROWS()`.
    pub(super) fn reset(&mut self) {
        self.status.reset();
        self.inherited.reset();
        self.settings.reset();
        self.prepared.reset();
        self.pins.reset();
        self.commits.reset();
        self.mark.on_charset_set();
        self.command = LastCommand::default();
        self.next_info = None;
        self.programs = Arc::default();
        self.variables = UnreadVariables::default();
        self.insert_id = InsertIdTracker::default();
        self.may_bypass_binlog = false;
        self.setting_use.has_zone_copy = false;
        self.temporary_columns = ColumnTraits::default();
        self.view = StableView::default();
    }

    /// Applies `COM_CHANGE_USER`, which resets the session like a new login.
    fn change_user(&mut self) {
        let payload = self.command.replace_payload(Vec::new());
        self.reset();
        self.settings.clear();
        if let Some(database) =
            self.login
                .change_user(&payload, &mut self.inherited, &mut self.pins)
        {
            let command = [&[COM_INIT_DB], database].concat();
            let setting = SessionSetting::for_target("database");
            self.settings.record(command, setting, &mut self.pins);
        }
    }
}
