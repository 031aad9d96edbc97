//! Tracks the state of a client session, so that it can be recreated on another server.
//!
//! [`SessionState`] observes every command and response. It records what can be replayed, such as
//! settings and prepared statements, and pins the session to its server when it has state that
//! cannot. Session migration and read/write splitting both rely on it.
//!
//! Each submodule owns one part of the state. This module applies each packet to those parts, and
//! answers the questions that involve several of them.

mod command;
mod commit_mark;
mod commits;
mod connection_id;
pub(super) mod definitions;
mod effects;
mod found_rows;
mod implicit_snapshot;
mod inherited;
mod insert_id;
mod login;
mod lost_transaction;
mod parameters;
mod pins;
mod prepared;
pub(super) mod setting_use;
mod settings;
mod stable_view;
pub(super) mod statement_savepoint;
mod status;
mod transaction;
mod variables;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use tokio::sync::watch;

use quorate_sql::ClientCharset;

use crate::login::authenticate::ClientAccount;
use crate::packets::error_packet::ER_LOCK_DEADLOCK;
use crate::packets::protocol::{
    CLIENT_SESSION_TRACK, COM_CHANGE_USER, COM_FIELD_LIST, COM_INIT_DB, COM_PING, COM_PROCESS_KILL,
    COM_QUERY, COM_QUIT, COM_RESET_CONNECTION, COM_SET_OPTION, COM_STMT_CLOSE, COM_STMT_EXECUTE,
    COM_STMT_FETCH, COM_STMT_PREPARE, COM_STMT_RESET, HEADER_EOF, HEADER_OK,
    SERVER_STATUS_CURSOR_EXISTS, SERVER_STATUS_IN_TRANS, SERVER_STATUS_LAST_ROW_SENT,
};
use crate::packets::protocol_tracker::PacketObserver;
use crate::packets::query_attributes::split_attributes;
use crate::packets::response::{
    ExpectedPacket, MAX_PAYLOAD_LENGTH, error_code, parse_ok_counts, status_flags,
};
use crate::sql::SqlDialect;
use crate::sql::analysis::{SessionStateEffect, StatementInfo, StatementKind};
use crate::sql::autocommit::AutocommitStatement;
use crate::sql::binlog_bypass::BinlogBypass;
use crate::sql::inexact_definition::ColumnTraits;
use crate::sql::kill::KillStatement;
use crate::sql::pin_reason::SessionPinReason;
use crate::sql::raw_text;
use crate::sql::session_setting::SessionSetting;
use crate::sql::setting_readers::SettingReaders;
use crate::sql::stored_programs::StoredPrograms;
use crate::sql::syntax::contains_ignore_case;
use crate::sql::transaction::{StatementCommitBehavior, TransactionEffect, TransactionRole};
use crate::sql::{SqlToken, SqlTokenizer};
use command::LastCommand;
pub(super) use commit_mark::CommitMark;
use commits::SessionCommits;
pub(super) use commits::{CHECK_BINLOG, ENABLE_TRACKING};
use connection_id::ConnectionIdTracker;
pub(super) use found_rows::{FoundRowsSource, found_rows_query};
pub(super) use implicit_snapshot::ImplicitSnapshot;
use inherited::InheritedSettings;
pub(super) use inherited::SettingsSnapshot;
use insert_id::InsertIdTracker;
use login::LoginParams;
pub(super) use lost_transaction::{LostTransactionResponse, RefusalScope};
use pins::SessionPins;
use prepared::PreparedStatements;
pub(super) use prepared::{PreparedStatement, statement_id};
use setting_use::SettingUse;
use settings::SessionSettings;
use stable_view::{CommandOutcome, StableView};
use statement_savepoint::StatementSavepoint;
use status::SessionStatus;
pub(super) use variables::UnreadVariables;
use variables::has_user_variable;

const ER_PARSE_ERROR: u16 = 1064;

/// The state of one client session, derived from its commands and the final packets of their
/// responses. The visible parts keep their own fields private.
#[derive(Debug, Default)]
pub(super) struct SessionState {
    login: LoginParams,
    pub(super) status: SessionStatus,
    pub(super) command: LastCommand,
    /// The analysis of the next command, if it was already analyzed before being sent.
    next_info: Option<Arc<StatementInfo>>,
    /// The stored programs that were known when the last command was sent.
    programs: Arc<StoredPrograms>,
    pub(super) inherited: InheritedSettings,
    pub(super) settings: SessionSettings,
    pub(super) variables: UnreadVariables,
    pub(super) prepared: PreparedStatements,
    pins: SessionPins,
    pub(super) commits: SessionCommits,
    pub(super) mark: CommitMark,
    pub(super) insert_id: InsertIdTracker,
    pub(super) connection_id: ConnectionIdTracker,
    pub(super) found_rows: FoundRowsSource,
    pub(super) view: StableView,
    pub(super) setting_use: SettingUse,
    pub(super) savepoint: StatementSavepoint,
    /// The traits of the columns of all temporary tables that the session has created.
    pub(super) temporary_columns: ColumnTraits,
    /// Whether `sql_log_bin` may have been turned off since the server last confirmed that it is on.
    pub(super) may_bypass_binlog: bool,
    /// The session's `lock_wait_timeout`, while the server still has the one that the proxy set for a schema change.
    pub(super) displaced_lock_timeout_s: Option<u64>,
    /// The number of commands that the session's own server has responded to.
    pub(super) response_count: u64,
}

impl SessionState {
    /// Returns the rules by which the server reads the session's SQL text.
    pub(super) fn dialect(&self) -> SqlDialect {
        SqlDialect {
            backslash_escapes: self.status.backslash_escapes(),
            ansi_quotes: self.inherited.has_ansi_quotes(),
            charset: self.inherited.charset(),
            ..SqlDialect::DEFAULT
        }
    }

    /// Returns the reason why the session cannot migrate to another server right now, if any.
    pub(super) fn migration_blocker(&self) -> Option<SessionPinReason> {
        let after_error = self.status.may_hide_changes();
        let has_unread_settings = self.inherited.blocks_migration();
        self.pinned_by()
            .or(self.pins.transient())
            .or(has_unread_settings.then_some(SessionPinReason::UnreadSettings))
            .or(after_error.then_some(SessionPinReason::UnknownAfterError))
            .or_else(|| self.prepared.pin_reason())
    }

    /// Returns the reason why the session is pinned. Unlike [`Self::migration_blocker`], ignores
    /// reasons that clear after a command or two.
    pub(super) fn pinned_by(&self) -> Option<SessionPinReason> {
        let variables = (!self.variables.is_empty()).then_some(SessionPinReason::UserVariable);
        self.pins.lasting().or(variables)
    }

    /// Returns whether the session is known to hold table locks or the global read lock.
    pub(super) fn has_locked_tables(&self) -> bool {
        self.pins.has_locked_tables()
    }

    /// Returns whether a replica may execute the next command if it is a read.
    pub(super) fn may_read_from_replica(&self) -> bool {
        self.status.autocommits()
            && !self.inherited.needs_reading()
            && self.displaced_lock_timeout_s.is_none()
            && self.migration_blocker().is_none()
    }

    pub(crate) fn sends_clear_password(&self) -> bool {
        self.login.sends_clear_password
    }

    /// Returns whether a command is a `COM_CHANGE_USER` that authenticates with the first server's
    /// scramble, which the current server would reject.
    pub(super) fn uses_old_scramble(&self, payload: &[u8]) -> bool {
        self.login.is_scramble_outdated() && payload.first() == Some(&COM_CHANGE_USER)
    }

    /// Returns whether the session has `autocommit=0`, and no state that the end of a transaction would discard.
    pub(super) fn is_between_manual_transactions(&self) -> bool {
        let status = &self.status;
        let may_be_open = status.in_transaction() || status.is_stale();
        !status.autocommits() && !may_be_open && self.migration_blocker().is_none()
    }

    /// Returns whether the proxy can read the user variables before `command` without the client
    /// noticing. That holds before a `SELECT`, which overwrites everything that the proxy's queries
    /// change, unless it fails.
    pub(super) fn may_read_variables(&self, command: &StatementInfo) -> bool {
        !self.variables.is_empty()
            && self.pins.transient().is_none()
            && !self.pins.is_pinned_until_reset()
            && command.kind == StatementKind::Select
            && !command.reads_previous_results()
    }

    /// Returns whether a command may read `LAST_INSERT_ID()`, itself or through a function, a
    /// trigger or a view, while the current server may have the wrong value.
    pub(super) fn is_insert_id_missing(&self, payload: &[u8], info: &StatementInfo) -> bool {
        if !self.insert_id.needs_restore() {
            return false;
        }
        let (programs, dialect) = (&self.programs, self.dialect());
        let Some(text) = self.sql_text(payload) else {
            return self.insert_id.is_missing_for(info);
        };
        // A `SET_VAR` hint can enable the setting too, and a view can contain the `IS NULL`.
        let has_auto_is_null = self.inherited.auto_is_null
            || info.kind != StatementKind::Set && contains_ignore_case(text, b"sql_auto_is_null");
        let tests_for_null =
            || contains_ignore_case(text, b"null") || !programs.none_run_by(text, dialect);
        // A value that is permanently lost need not close a session whose procedure does not read it.
        let is_harmless_call = info.kind == StatementKind::Call
            && !info.uses_insert_id
            && self.insert_id.is_lost()
            && programs.is_tracked_call(text, dialect);
        self.insert_id.is_missing_for(info) && !is_harmless_call
            || programs.may_read_insert_id(text, dialect)
            || has_auto_is_null && tests_for_null()
    }

    /// Returns whether a command may read `CONNECTION_ID()`, itself or through a stored program.
    pub(super) fn may_read_connection_id(&self, payload: &[u8], info: &StatementInfo) -> bool {
        let runs_reader = |text: &[u8]| self.programs.may_read_connection_id(text, self.dialect());
        info.reads_connection_id || self.sql_text(payload).is_some_and(runs_reader)
    }

    /// Returns the commands that recreate this session's settings on another server.
    pub(super) fn replay_commands(&self) -> Vec<Vec<u8>> {
        let mut commands = self.settings.commands_after(0);
        let insert_id = self.insert_id.replay_sql();
        commands.extend(insert_id.map(|sql| self.status.query_payload(sql)));
        commands
    }

    /// Returns the commands that restore session tracking and the commit mark on a new primary. They
    /// follow those of [`Self::replay_commands`].
    pub(super) fn commit_setup_commands(&self) -> Vec<Vec<u8>> {
        let tracking = self
            .commits
            .is_tracking()
            .then(|| ENABLE_TRACKING.to_owned());
        let mark = (self.mark == CommitMark::Present).then(|| CommitMark::sql(true));
        let all = tracking.into_iter().chain(mark);
        all.map(|sql| self.status.query_payload(sql)).collect()
    }

    /// Returns whether the commit mark must be set (`true`) or removed (`false`) before a command.
    pub(super) fn mark_change(&self, payload: &[u8], info: &StatementInfo) -> Option<bool> {
        let is_present = self.mark == CommitMark::Present;
        // Other commands write nothing, and some must keep the last statement's diagnostics.
        let executes_sql = matches!(payload, [COM_QUERY | COM_STMT_EXECUTE, ..]);
        if !executes_sql || !is_present && !self.mark.is_missing_for(info) {
            return None;
        }
        let runs_untracked = |text: &[u8]| self.programs.may_run_untracked(text, self.dialect());
        // A routine would keep the mark, and give it to every session that calls it.
        let may_have_mark = !info.defines_routine
            && !self.pins.is_pinned_until_reset()
            && !self.programs.is_unlisted()
            && info.effect.unanalyzed_reason().is_none()
            && !self.sql_text(payload).is_some_and(runs_untracked);
        (may_have_mark != is_present).then_some(may_have_mark)
    }

    /// Returns whether [`Self::mark_change`] may depend on the rest of an incomplete command.
    pub(super) fn may_change_mark(&self, payload: &[u8]) -> bool {
        let is_pinned = self.pins.is_pinned_until_reset();
        match (self.mark, payload.first().copied()) {
            (CommitMark::Absent, Some(COM_QUERY | COM_STMT_EXECUTE)) => !is_pinned,
            (CommitMark::Present, Some(COM_QUERY)) => true,
            (CommitMark::Present, Some(COM_STMT_EXECUTE)) => {
                is_pinned || self.programs.has_untracked()
            }
            _ => false,
        }
    }

    /// Returns whether a prepared statement would have the same meaning if it were prepared again
    /// now.
    pub(super) fn has_same_meaning(&self, statement: u32) -> bool {
        let prepared = self.prepared.get(statement).filter(|one| !one.is_truncated);
        prepared.is_some_and(|one| one.context_hash == self.context_hash(&one.command))
    }

    /// Returns a hash of the settings that affect the meaning of a command. It includes the user
    /// variables if the command uses any, because the server fixes the type of a variable when it
    /// prepares the statement.
    fn context_hash(&self, command: &[u8]) -> u64 {
        if command
            .get(1..)
            .is_some_and(parameters::is_context_free_set)
        {
            return 0;
        }
        let (has_variable, mut hasher) = (has_user_variable(command), DefaultHasher::new());
        self.settings.hash_context(has_variable, &mut hasher);
        if has_variable {
            self.variables.hash(&mut hasher);
        }
        hasher.finish()
    }

    /// Returns the SQL text that a command payload executes. Returns `None` if it executes none, if
    /// its query attributes cannot be parsed, or if a prepared statement was too long to keep.
    pub(super) fn sql_text<'p>(&'p self, payload: &'p [u8]) -> Option<&'p [u8]> {
        match payload.split_first()? {
            (&COM_QUERY, body) if self.status.has_attributes() => Some(split_attributes(body)?.1),
            (&COM_QUERY, text) => Some(text),
            _ => {
                let prepared = self.prepared.executed_by(payload)?;
                prepared.command.get(1..).filter(|_| !prepared.is_truncated)
            }
        }
    }

    /// Builds the `COM_QUERY` payload for SQL text that replaces a command, with the command's query
    /// attributes.
    pub(super) fn replacement_query(&self, payload: &[u8], sql: &[u8]) -> Vec<u8> {
        match (payload, self.sql_text(payload)) {
            ([COM_QUERY, ..], Some(text)) => [&payload[..payload.len() - text.len()], sql].concat(),
            _ => self.status.query_payload(sql),
        }
    }

    /// Returns the `KILL` that a command executes, if its target is known.
    pub(super) fn kill_of(&self, payload: &[u8], info: &StatementInfo) -> Option<KillStatement> {
        if let [COM_PROCESS_KILL, id @ ..] = payload {
            let (id, only_query) = (u32::from_le_bytes(*id.first_chunk()?), false);
            return Some(KillStatement { only_query, id });
        }
        info.kill.or_else(|| {
            let prepared = self
                .prepared
                .executed_by(payload)
                .filter(|_| info.has_kill)?;
            let text =
                prepared.bound_text(payload, self.status.has_attributes(), self.dialect())?;
            StatementInfo::analyze(&text, self.dialect()).kill
        })
    }

    /// Returns the stored part of the last command's SQL text.
    pub(super) fn last_text(&self) -> Option<&[u8]> {
        self.sql_text(self.command.stored())
    }

    /// Returns the tokens of the stored part of the last command's SQL text, without a final `;`.
    pub(super) fn last_tokens(&self) -> Option<Vec<SqlToken<'_>>> {
        let tokens = SqlTokenizer::new(self.last_text()?, self.status.backslash_escapes());
        let mut tokens: Vec<_> = tokens.collect();
        tokens.pop_if(|last| *last == SqlToken::Symbol(b';'));
        Some(tokens)
    }

    /// Parses the last command, if it is complete and its OK packet could be reconstructed.
    pub(super) fn last_statement(&self) -> Option<AutocommitStatement> {
        let text = self.sql_text(self.command.complete()?)?;
        AutocommitStatement::parse(text, self.dialect())
    }

    /// Analyzes a command as the server would parse it in the session's current state.
    pub(super) fn analyze(&self, payload: &[u8]) -> Arc<StatementInfo> {
        if let Some(prepared) = self.prepared.executed_by(payload) {
            return prepared.info.clone();
        }
        let analyze = |text: &[u8]| match payload.len() < MAX_PAYLOAD_LENGTH as usize {
            true => StatementInfo::analyze(text, self.dialect()),
            false => StatementInfo::analyze_start(text, self.dialect()),
        };
        let with_role = |role| StatementInfo {
            transaction: TransactionEffect::of_role(role),
            ..StatementInfo::default()
        };
        Arc::new(match payload.first().copied().unwrap_or_default() {
            COM_QUERY => match self.sql_text(payload) {
                Some(text) => analyze(text),
                None => StatementInfo::analyze_with_attributes(payload),
            },
            // The server rejects the id of a statement that the client has not prepared.
            COM_STMT_EXECUTE => StatementInfo::unknown(SessionPinReason::UnknownCommand),
            COM_INIT_DB => StatementInfo::for_setting("database"),
            COM_SET_OPTION => StatementInfo::for_setting("option"),
            COM_STMT_PREPARE => {
                let prepared = analyze(&payload[1..]);
                // Some clients prepare even their `ROLLBACK`.
                let role = match prepared.transaction.role {
                    TransactionRole::Work => TransactionRole::Work,
                    _ => TransactionRole::Independent,
                };
                StatementInfo {
                    is_read_only: true,
                    prepared: Some(Arc::new(prepared)),
                    ..with_role(role)
                }
            }
            // Some clients send this before each execution. A new server has nothing to reset.
            COM_STMT_RESET => StatementInfo {
                is_read_only: true,
                ..with_role(
                    match statement_id(payload).and_then(|id| self.prepared.get(id)) {
                        Some(_) => TransactionRole::StatementReset,
                        None => TransactionRole::Work,
                    },
                )
            },
            COM_PING => with_role(TransactionRole::Ping),
            COM_RESET_CONNECTION | COM_CHANGE_USER => with_role(TransactionRole::Rollback),
            COM_STMT_CLOSE | COM_QUIT => with_role(TransactionRole::Independent),
            COM_FIELD_LIST | COM_STMT_FETCH => StatementInfo {
                reveals_data: true,
                ..StatementInfo::default()
            },
            _ => StatementInfo::default(),
        })
    }

    /// Checks a continuation packet of the command that is being sent. `previous` and `payload` are
    /// the payloads of the packet before it and of this one. Returns `false` if the command must not
    /// be completed, because it may refer to results that the server does not have.
    pub(super) fn check_continuation(&mut self, previous: &[u8], payload: &[u8]) -> bool {
        if !matches!(self.command.code(), Some(COM_QUERY | COM_STMT_PREPARE)) {
            return true;
        }
        let before = &previous[previous.len().saturating_sub(raw_text::MAX_MATCH_BYTES)..];
        let after = &payload[..payload.len().min(raw_text::MAX_MATCH_BYTES)];
        let boundary = [before, after].concat();
        let texts = [boundary.as_slice(), payload];
        if texts.into_iter().any(raw_text::may_change_state) {
            let info = StatementInfo::unknown(SessionPinReason::LongStatement);
            self.command.set_info(Arc::new(info));
        }
        if !texts.into_iter().any(raw_text::may_read_history) {
            return true;
        }
        self.connection_id.on_read();
        self.found_rows == FoundRowsSource::CurrentServer
            && !self.insert_id.needs_restore()
            && !self.connection_id.has_changed()
    }

    /// Stores the analysis of the next command, so that it is not parsed twice.
    pub(super) fn set_next_info(&mut self, next: Option<Arc<StatementInfo>>) {
        self.next_info = next;
    }

    /// Initializes the state from the client's login.
    pub(super) fn on_login(&mut self, account: &ClientAccount) {
        let capabilities = account.login.capabilities;
        self.status.set_capabilities(capabilities);
        let supports_tracking = capabilities & CLIENT_SESSION_TRACK != 0;
        self.commits.on_login(supports_tracking);
        self.inherited.on_login(supports_tracking);
        self.login = LoginParams::new(account);
        self.login.check_collation(&mut self.pins);
    }

    pub(super) fn disable_migration(&mut self) {
        self.pins.pin_permanently(SessionPinReason::MigrationOff);
    }

    /// Updates the state after a migration.
    pub(super) fn on_migrated(&mut self) {
        self.login.on_migrated();
        self.setting_use.has_zone_copy = false;
        self.displaced_lock_timeout_s = None;
        self.view.clear();
        self.status.mark_current();
        self.prepared.on_migrated();
        self.commits.on_migrated(self.mark != CommitMark::Unused);
        self.insert_id.on_migrated();
        self.found_rows.invalidate();
    }

    /// Applies the response to the proxy's ping, which reports what the last error could not.
    pub(super) fn on_refreshed(&mut self, head: &[u8]) {
        self.commits.collect_changes(head);
        if self.commits.take_reported_change() {
            self.pins.pin(SessionPinReason::ChangedBeforeError);
        }
        self.status.set_flags(status_flags(head, false));
        self.status.mark_current();
    }

    /// Applies the result of the settings query. A failed query pins the session.
    pub(super) fn on_settings_read(&mut self, snapshot: Option<SettingsSnapshot>) {
        let Some(assignments) = self.inherited.finish_reading(snapshot) else {
            return self.pins.pin(SessionPinReason::UnreadSettings);
        };
        for assignment in assignments {
            let payload = self.status.query_payload(assignment.sql);
            let setting = SessionSetting::for_target(assignment.name);
            self.settings.record(payload, setting, &mut self.pins);
        }
        if matches!(
            self.inherited.charset(),
            ClientCharset::Big5 | ClientCharset::Gbk | ClientCharset::ShiftJis
        ) {
            self.pins.pin(SessionPinReason::UnsupportedCharset);
        }
        // The proxy's own response to a `COMMIT` would leave the session in autocommit mode.
        if self.inherited.chains_transactions {
            self.pins.pin(SessionPinReason::ChainedTransactions);
        }
        if self.inherited.is_traced {
            self.pins.pin(SessionPinReason::OptimizerTrace);
        }
    }

    /// Records the names and values of the user variables that were read from the server. A
    /// variable without a value pins the session.
    pub(super) fn set_variable_values(&mut self, values: Vec<(String, Option<String>)>) {
        // If the client's next `SELECT` fails, `FOUND_ROWS()` would refer to the proxy's query.
        self.found_rows.invalidate();
        for (name, value) in &values {
            let Some(value) = value else {
                self.pins.pin(SessionPinReason::UserVariable);
                continue;
            };
            let payload = self.status.query_payload(format!("SET {name} = {value}"));
            let setting = SessionSetting::for_target(&name.to_ascii_lowercase());
            self.settings.record(payload, setting, &mut self.pins);
        }
        self.variables.finish_reading(values.len(), &mut self.pins);
    }

    pub(super) fn setting_readers(&self) -> &SettingReaders {
        &self.programs.setting_readers
    }

    pub(super) fn set_programs(&mut self, programs: &Arc<StoredPrograms>) {
        if !Arc::ptr_eq(&self.programs, programs) {
            self.programs = programs.clone();
        }
    }

    /// Pins the session if the command that was just sent may run a stored program whose state
    /// changes the server does not report. Also records whether it may read the connection id.
    pub(super) fn check_programs(&mut self, programs: &Arc<StoredPrograms>) {
        self.set_programs(programs);
        if !matches!(self.command.code(), Some(COM_QUERY | COM_STMT_EXECUTE)) {
            return;
        }
        let is_long_query =
            self.command.code() == Some(COM_QUERY) && self.command.complete().is_none();
        if !self.connection_id.was_read()
            && (self.may_read_connection_id(self.command.stored(), self.command.info())
                || is_long_query && programs.has_connection_id_readers())
        {
            self.connection_id.on_read();
        }
        let (text, dialect) = (self.last_text(), self.dialect());
        let (is_partial, text) = (is_long_query || text.is_none(), text.unwrap_or_default());
        if self.command.info().kind == StatementKind::Call {
            if !programs.is_tracked_call(text, dialect) {
                self.pins
                    .pin_unless_pinned(SessionPinReason::StoredProcedure);
            }
        } else if programs.may_run_untracked(text, dialect)
            || is_partial && programs.has_untracked()
        {
            self.pins
                .pin_unless_pinned(SessionPinReason::UntrackedProgram);
        }
    }

    /// Follows [`Self::check_programs`], whose checks find nothing while the programs are not listed.
    pub(super) fn check_unlisted_programs(
        &mut self,
        programs: &watch::Receiver<Arc<StoredPrograms>>,
    ) {
        if matches!(self.command.code(), Some(COM_QUERY | COM_STMT_EXECUTE)) {
            self.pins.on_sql_sent(programs, self.programs.is_unlisted());
        }
    }

    fn on_success(&mut self, head: &[u8], before: ExpectedPacket) {
        if !ends_result(head, before, ExpectedPacket::Command) {
            if self.command.code() != Some(COM_STMT_PREPARE) {
                self.status.set_empty_transaction(None);
            }
            return self.apply_command();
        }
        if self.commits.apply_reported_commit() {
            self.pins.on_transaction();
        }
        if self.commits.take_reported_change() && !self.explains_change() {
            self.pins.pin(SessionPinReason::ChangedByProgram);
        }
        self.status.mark_current();
        let info = self.command.info();
        self.found_rows.on_success(info, head);
        let ((rows, id), context) = (ok_counts(head), self.settings.context_count());
        let statement = if id > 0 { self.last_statement() } else { None };
        self.insert_id
            .on_success(info, statement, rows, id, context);
        let is_plain_ok = matches!(head, [HEADER_OK, 0, 0, _, _, 0, 0, ..])
            && !matches!(info.effect, SessionStateEffect::Multiple(_));
        let transaction = info.transaction;
        let empty_transaction = match self.command.code() {
            Some(COM_PING | COM_STMT_RESET) => self.status.empty_transaction(),
            _ => self.plain_begin(),
        };
        let flags = status_flags(head, false);
        let outcome = CommandOutcome {
            in_transaction: flags & SERVER_STATUS_IN_TRANS != 0,
            is_plain_ok,
        };
        self.view.on_success(info, outcome);
        // Parse the command as the server did: with the status flags from before its execution.
        self.apply_command();
        self.inherited.on_success(is_plain_ok);
        self.status.set_flags(flags);
        self.status.set_empty_transaction(empty_transaction);
        self.update_transaction_pins(transaction);
        if flags & SERVER_STATUS_CURSOR_EXISTS != 0 && flags & SERVER_STATUS_LAST_ROW_SENT == 0 {
            let reason = Some(SessionPinReason::OpenCursor);
            self.prepared.set_pin(self.command.stored(), reason);
        } else if self.command.code() == Some(COM_STMT_FETCH) {
            self.prepared.on_cursor_end(self.command.stored());
        }
    }

    /// Returns whether the last command explains a state change that the server reported. A
    /// function, a trigger, a view or an earlier failed statement may have made it, and the server
    /// does not report what changed.
    fn explains_change(&self) -> bool {
        // These commands, and the login, discard all earlier session state.
        if matches!(
            self.command.code(),
            None | Some(COM_RESET_CONNECTION | COM_CHANGE_USER)
        ) {
            return true;
        }
        let info = self.command.info();
        let has_effect = match info.effect {
            SessionStateEffect::Nothing | SessionStateEffect::TransientPin(_) => false,
            // A procedure may change more than the variables that are passed to it.
            _ => info.kind != StatementKind::Call,
        };
        // A `SET_VAR` hint affects only its statement, but the server reports it as a state change.
        let text = self.last_text().unwrap_or_default();
        !self.status.is_stale() && (has_effect || contains_ignore_case(text, b"set_var"))
    }

    fn on_error(&mut self, head: &[u8], before: ExpectedPacket) {
        self.status.set_empty_transaction(None);
        if before == ExpectedPacket::PrepareResponse {
            // A deadlock on a metadata lock rolls back the transaction.
            if error_code(head) == Some(ER_LOCK_DEADLOCK) {
                self.status.on_row_error();
                self.view.on_error(self.command.info(), error_code(head));
            }
            return;
        }
        if self.was_not_executed(head) {
            return;
        }
        self.savepoint.on_error();
        // A failed statement may still have generated ids or committed.
        let (info, statement) = (self.command.info(), self.last_statement());
        self.insert_id.on_error(info, statement);
        self.view.on_error(info, error_code(head));
        self.found_rows.on_uncertain_effect(info);
        if info.transaction.commit != StatementCommitBehavior::Transactional {
            self.commits.mark_missed_commit();
        }
        match info.effect {
            // A rejected `SET` changes nothing.
            SessionStateEffect::Setting(_) if !self.status.in_transaction() => {}
            _ if self.changed_only_rows() => self.status.on_row_error(),
            _ => self.status.on_other_error(),
        }
        if info.effect.sets_database() {
            self.pins.set_database_unknown(true);
        }
        let effect = info.effect.after_failure();
        self.apply_effect(effect);
    }

    /// Returns whether the command was rejected as a syntax error because its first word is not a
    /// statement keyword. Other syntax errors prove nothing: a comment may contain executable SQL,
    /// and a procedure may return the same error.
    fn was_not_executed(&self, head: &[u8]) -> bool {
        let text = self.last_text().unwrap_or_default();
        error_code(head) == Some(ER_PARSE_ERROR)
            && self.command.info().effect
                == SessionStateEffect::Pin(SessionPinReason::UnknownStatement)
            && !text.windows(2).any(|begin| begin == b"/*")
    }

    /// Returns whether the last statement can only have changed rows: its text has no effect on the
    /// session, and it ran no stored program.
    pub(crate) fn changed_only_rows(&self) -> bool {
        let (info, dialect) = (self.command.info(), self.dialect());
        let text = self.command.complete().and_then(|_| self.last_text());
        info.transaction.commit == StatementCommitBehavior::Transactional
            && info.effect == SessionStateEffect::Nothing
            && text.is_some_and(|text| self.programs.none_run_by(text, dialect))
    }
}

/// Returns the affected row count and the insert id of an OK packet, or zeros for any other packet.
fn ok_counts(head: &[u8]) -> (u64, u64) {
    let found = parse_ok_counts(head).filter(|_| head.first() == Some(&HEADER_OK));
    found.unwrap_or_default().0
}

/// Returns whether a packet is an OK or EOF packet that ends a result, and can therefore report
/// state changes.
fn ends_result(head: &[u8], before: ExpectedPacket, after: ExpectedPacket) -> bool {
    let can_end_result = match before {
        ExpectedPacket::Login | ExpectedPacket::LoginReply => after == ExpectedPacket::Command,
        ExpectedPacket::Result | ExpectedPacket::LocalFile => true,
        ExpectedPacket::Rows => after != ExpectedPacket::Rows,
        _ => false,
    };
    can_end_result && matches!(head.first(), Some(&(HEADER_OK | HEADER_EOF)))
}

impl PacketObserver for SessionState {
    fn on_command(&mut self, begins: bool, bytes: &[u8], is_complete: bool) {
        if begins {
            self.commits.on_command_start();
            self.command.begin();
        }
        self.command.append(bytes);
        let analyzed = self.next_info.take_if(|_| is_complete);
        let info = analyzed.or_else(|| is_complete.then(|| self.analyze(self.command.stored())));
        if let Some(info) = info {
            // An online schema change commits the transaction long before its response.
            if info.alters_table {
                self.status.set_empty_transaction(None);
            }
            self.savepoint.on_command();
            setting_use::on_command(self, &info);
            definitions::on_command(self, &info);
            self.command.set_info(info);
        }
        self.prepared.on_command(self.command.stored());
    }

    fn on_response(&mut self, head: &[u8], before: ExpectedPacket, after: ExpectedPacket) {
        let (command, status) = (&self.command, &self.status);
        if before == ExpectedPacket::PrepareResponse {
            let hash = self.context_hash(command.stored());
            self.prepared.record_prepare(head, command, hash);
        } else if before == ExpectedPacket::Result {
            self.prepared
                .record_execute(command.stored(), status.has_attributes());
        }
        if ends_result(head, before, after) {
            self.commits.collect_changes(head);
            // This is an intermediate result of a multi-statement command or a procedure.
            if after == ExpectedPacket::Result && ok_counts(head).1 > 0 {
                self.insert_id.mark_unknown();
            }
        }
        match (before, after) {
            (ExpectedPacket::Command | ExpectedPacket::CommandOrClose, _) => {
                self.pins.pin(SessionPinReason::UnsolicitedPacket);
            }
            (_, ExpectedPacket::Command) => self.on_success(head, before),
            (_, ExpectedPacket::CommandOrClose) => self.on_error(head, before),
            (ExpectedPacket::Rows, ExpectedPacket::Rows) => self.on_row(head),
            _ => {}
        }
        if after.is_response_complete() {
            self.response_count += 1;
            let is_error = after == ExpectedPacket::CommandOrClose;
            let info = self.command.info();
            self.commits.on_response_end(is_error || info.reveals_data);
            // A procedure whose changes the server reports has pinned the session if it made any.
            let is_unchanged =
                info.kind == StatementKind::Call && !is_error && !self.pins.is_pinned_until_reset();
            self.may_bypass_binlog |= info.binlog_bypass != BinlogBypass::None && !is_unchanged;
        }
    }
}

#[cfg(test)]
mod tests;
