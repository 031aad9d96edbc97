//! Analyzes the SQL text of a command once, and summarizes it as a [`StatementInfo`].
//!
//! A statement that is not recognized is never assumed to be harmless.

mod budget;
mod scanner;
mod set;

use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) use quorate_sql::StatementKind;
use quorate_sql::{DdlTarget, split_statements};

use crate::sql::binlog_bypass::BinlogBypass;
use crate::sql::cluster_hazard::ClusterHazard;
use crate::sql::kill::KillStatement;
use crate::sql::pin_reason::SessionPinReason;
use crate::sql::resources::{LockOrTempTableChange, resource_change};
use crate::sql::session_setting::SessionSetting;
use crate::sql::syntax::is_one_of;
use crate::sql::transaction::{StatementCommitBehavior, TransactionEffect};
use crate::sql::view_change::ViewChange;
use crate::sql::{SqlDialect, SqlToken, SqlTokenizer, raw_text};
use quorate_sql::ExpressionSetting;
use scanner::{TokenScanner, scan_effect};
use set::analyze_set;

/// The effect that a successful statement has on the value of `FOUND_ROWS()`. Among several
/// statements, the later variant prevails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FoundRowsEffect {
    #[default]
    Keeps,
    /// The effect depends on how the server executes the statement. An `UPDATE`, for example, sets
    /// the value unless the optimizer finds that no row can match.
    MaySet,
    Sets,
}

/// When a command has an XA statement that mysqld writes to the binlog even with `super_read_only`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum XaLogging {
    #[default]
    Never,
    /// `XA COMMIT` or `XA ROLLBACK`. In an open transaction, it can end only that transaction.
    OutsideTransaction,
    Always,
}

impl XaLogging {
    fn of_statement(kind: StatementKind, second: Option<SqlToken<'_>>) -> Self {
        match second.filter(|_| kind == StatementKind::Xa) {
            None => Self::Never,
            Some(word) if word.is_any(&["begin", "end", "recover", "start"]) => Self::Never,
            Some(word) if word.is_any(&["commit", "rollback"]) => Self::OutsideTransaction,
            Some(_) => Self::Always,
        }
    }
}

/// The effect of a statement on session state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum SessionStateEffect {
    #[default]
    Nothing,
    /// A setting that can be replayed on another server.
    Setting(SessionSetting),
    /// State that affects only the next statement or transaction, and pins the session until then.
    TransientPin(SessionPinReason),
    /// State that cannot be recreated on another server, and pins the session until it is reset.
    Pin(SessionPinReason),
    /// Assignments to user variables whose values only the server knows. The names include the `@`.
    Variables(BTreeSet<Vec<u8>>),
    /// The acquisition or release of a lock or temporary table, which pins the session while it is
    /// held.
    Resource(LockOrTempTableChange),
    /// The text and the effect of each statement in a multi-statement command.
    Multiple(Vec<(Vec<u8>, SessionStateEffect)>),
}

impl SessionStateEffect {
    /// Returns whether a multi-statement command includes `USE`. A single `USE` does not count,
    /// because it changes nothing if it fails.
    pub(crate) fn sets_database(&self) -> bool {
        let sets = |(_, effect): &(_, Self)| match effect {
            Self::Setting(setting) => setting.sets_database(),
            _ => false,
        };
        matches!(self, Self::Multiple(all) if all.iter().any(sets))
    }

    /// Returns the reason why the command was not fully analyzed. Such a command may do anything: for example,
    /// it may set `pseudo_thread_id` and then write before any response could pin the session.
    pub(crate) fn unanalyzed_reason(&self) -> Option<SessionPinReason> {
        const UNANALYZED: [SessionPinReason; 8] = [
            SessionPinReason::ExecutableComment,
            SessionPinReason::LargeScript,
            SessionPinReason::LongStatement,
            SessionPinReason::MultiStatement,
            SessionPinReason::QueryAttributes,
            SessionPinReason::SqlPrepare,
            SessionPinReason::UnknownSet,
            SessionPinReason::UnknownStatement,
        ];
        match self {
            Self::Pin(reason) => UNANALYZED.contains(reason).then_some(*reason),
            Self::Multiple(parts) => parts.iter().find_map(|(_, part)| match part {
                Self::Pin(reason) => Some(*reason),
                _ => None,
            }),
            _ => None,
        }
    }

    /// Returns the effect of a prepared statement whose execution has no equivalent text.
    pub(crate) fn without_text(self) -> Self {
        match self {
            Self::Setting(setting) if setting.targets.keys().all(|name| name.starts_with(b"@")) => {
                Self::Variables(setting.targets.into_keys().collect())
            }
            Self::Setting(_) => Self::Pin(SessionPinReason::PreparedSet),
            Self::Resource(LockOrTempTableChange::Acquire(reason, _)) => Self::Pin(reason),
            Self::Resource(LockOrTempTableChange::Release(..)) => Self::Nothing,
            effect => effect,
        }
    }

    /// Returns the effect that may remain if the statement fails. A statement that runs other
    /// statements may have completed the first ones, and a lock or variable that was set before the
    /// error stays set.
    pub(crate) fn after_failure(&self) -> Self {
        const SURVIVE_FAILURE: [SessionPinReason; 8] = [
            SessionPinReason::LongStatement,
            SessionPinReason::QueryAttributes,
            SessionPinReason::MultiStatement,
            SessionPinReason::SqlPrepare,
            SessionPinReason::ExecutableComment,
            SessionPinReason::UnknownStatement,
            SessionPinReason::NamedLock,
            SessionPinReason::UserVariable,
        ];
        match self {
            Self::Pin(name) if SURVIVE_FAILURE.contains(name) => self.clone(),
            Self::Variables(_) => self.clone(),
            // The statement at which the command failed is unknown.
            Self::Multiple(_) => Self::Pin(SessionPinReason::MultiStatement),
            _ => Self::Nothing,
        }
    }
}

/// The properties of a command that the proxy derives from its SQL text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StatementInfo {
    pub(crate) kind: StatementKind,
    pub(crate) transaction: TransactionEffect,
    pub(crate) effect: SessionStateEffect,
    pub(crate) kill: Option<KillStatement>,
    /// Whether any statement of the command is a `KILL`, whatever its target.
    pub(crate) has_kill: bool,
    /// Whether the statement only reads, so that executing it twice is harmless. A locking read
    /// does not count, because the lock that it was waiting for may no longer be held.
    pub(crate) is_read_only: bool,
    /// Whether the response may reveal table data.
    pub(crate) reveals_data: bool,
    /// Whether the statement reads the diagnostics area, as `SHOW WARNINGS` and `ROW_COUNT()` do.
    /// Only the server that ran the previous statement can execute it correctly.
    pub(crate) reads_diagnostics: bool,
    pub(crate) reads_found_rows: bool,
    pub(crate) found_rows_effect: FoundRowsEffect,
    pub(crate) reads_connection_id: bool,
    pub(crate) uses_insert_id: bool,
    /// Whether the statement calls `LAST_INSERT_ID(expr)`, which sets the value. Without an
    /// argument the function only reads it.
    pub(crate) sets_insert_id: bool,
    /// Whether the command contains an `ALTER TABLE` or a `CREATE INDEX`.
    pub(crate) alters_table: bool,
    /// Whether the command is a single `SHOW CREATE TABLE`.
    pub(crate) shows_table_definition: bool,
    /// Whether the command may create or alter a procedure, a function or an event.
    pub(crate) defines_routine: bool,
    pub(crate) xa_logging: XaLogging,
    pub(crate) binlog_bypass: BinlogBypass,
    pub(crate) hazard: Option<ClusterHazard>,
    /// The settings of expressions that the command may assign in its session.
    pub(crate) assigned_settings: Vec<ExpressionSetting>,
    /// Whether any statement of the command reads or writes rows, as opposed to changing definitions or the session.
    pub(crate) uses_rows: bool,
    /// The effects of the command's statements on locks and snapshots, in order.
    pub(crate) view_changes: Vec<ViewChange>,
    /// For `COM_STMT_PREPARE`, the analysis of the statement that it prepares.
    pub(crate) prepared: Option<Arc<StatementInfo>>,
}

impl StatementInfo {
    /// Analyzes the SQL text of a command.
    pub(crate) fn analyze(text: &[u8], dialect: SqlDialect) -> Self {
        if budget::is_exceeded(text, dialect) {
            return budget::summarize(text, dialect);
        }
        let parts = split_statements(text, dialect);
        match parts.as_slice() {
            [] => Self::default(),
            [one] => Self::analyze_single(one, dialect),
            _ => Self::analyze_multiple(text, &parts, dialect),
        }
    }

    /// Returns whether a query of the proxy before this statement would change its result.
    pub(crate) fn reads_previous_results(&self) -> bool {
        self.reads_diagnostics || self.reads_found_rows
    }

    /// Returns whether the command has the same result on a replica however far that lags. Many
    /// commands that reveal no rows still need their database, table or role to exist.
    pub(crate) fn is_independent_of_data(&self) -> bool {
        use StatementKind::{Begin, Commit, Rollback, Select, Set};
        let is_plain = match &self.effect {
            SessionStateEffect::Setting(setting) => !setting.targets.contains_key(&b"role"[..]),
            SessionStateEffect::Nothing => true,
            _ => false,
        };
        matches!(self.kind, Begin | Commit | Rollback | Select | Set)
            && is_plain
            && !self.reveals_data
            && !self
                .view_changes
                .iter()
                .any(|change| change.is_coordinated())
    }

    /// Describes a protocol command whose only effect is to change the setting `target`.
    pub(crate) fn for_setting(target: &str) -> Self {
        Self {
            effect: SessionStateEffect::Setting(SessionSetting::for_target(target)),
            ..Self::default()
        }
    }

    /// Describes a command whose SQL text is unavailable, and which therefore pins the session.
    pub(crate) fn unknown(pin_reason: SessionPinReason) -> Self {
        Self {
            effect: SessionStateEffect::Pin(pin_reason),
            found_rows_effect: FoundRowsEffect::MaySet,
            reveals_data: true,
            binlog_bypass: BinlogBypass::Hidden,
            view_changes: vec![
                ViewChange::UnlockTables,
                ViewChange::UnlockInstance,
                ViewChange::EndTransaction,
            ],
            ..Self::default()
        }
    }

    /// Like [`Self::unknown`], for a command that may also refer to earlier statements.
    pub(crate) fn unknown_with_history(pin_reason: SessionPinReason) -> Self {
        Self {
            reads_diagnostics: true,
            reads_found_rows: true,
            reads_connection_id: true,
            uses_insert_id: true,
            ..Self::unknown(pin_reason)
        }
    }

    /// Describes a query whose attributes cannot be parsed, from its whole payload.
    pub(crate) fn analyze_with_attributes(payload: &[u8]) -> Self {
        Self {
            binlog_bypass: BinlogBypass::of_raw_text(payload),
            ..Self::unknown_text(payload, SessionPinReason::QueryAttributes)
        }
    }

    fn unknown_text(text: &[u8], pin_reason: SessionPinReason) -> Self {
        match raw_text::may_read_history(text) {
            true => Self::unknown_with_history(pin_reason),
            false => Self::unknown(pin_reason),
        }
    }

    /// Analyzes the first packet of a command that has several. Only DML is this long in practice,
    /// and the caller checks the rest of its text with [`crate::sql::raw_text`].
    pub(crate) fn analyze_start(text: &[u8], dialect: SqlDialect) -> Self {
        use StatementKind::{Delete, Insert, Replace, Update};
        let info = Self::analyze(text, dialect);
        let is_dml = matches!(info.kind, Insert | Replace | Update | Delete)
            && info.transaction.commit == StatementCommitBehavior::Transactional;
        match is_dml {
            true => Self {
                found_rows_effect: FoundRowsEffect::MaySet,
                ..info
            },
            false => Self {
                binlog_bypass: info.binlog_bypass.max(BinlogBypass::Hidden),
                ..Self::unknown_with_history(SessionPinReason::LongStatement)
            },
        }
    }

    /// Analyzes each statement of a multi-statement command. The server reports only that session
    /// state changed, not which statement changed it, and does not report locks at all.
    fn analyze_multiple(text: &[u8], parts: &[&[u8]], dialect: SqlDialect) -> Self {
        let all = parts.iter().map(|part| Self::analyze_single(part, dialect));
        let all: Vec<_> = all.collect();
        // The server reads each statement with the settings that the earlier ones have left.
        let may_be_misread = all[..all.len() - 1].iter().any(changes_dialect)
            && text.iter().any(|byte| matches!(byte, b'\\' | 0xa0 | 0xff));
        let each = || {
            let each = parts.iter().zip(&all);
            each.map(|(part, one)| (part.to_vec(), one.effect.clone()))
        };
        let effect = if defines_program(text, dialect) {
            SessionStateEffect::Nothing
        } else if may_be_misread || all.iter().any(is_untrackable) {
            let pin = SessionStateEffect::Pin(SessionPinReason::MultiStatement);
            // A reset ends the pin but keeps the default database, so `USE` must be recorded.
            match all.iter().any(|one| one.kind == StatementKind::Use) {
                true => SessionStateEffect::Multiple(each().chain([(Vec::new(), pin)]).collect()),
                false => pin,
            }
        } else if all
            .iter()
            .all(|one| one.effect == SessionStateEffect::Nothing)
        {
            SessionStateEffect::Nothing
        } else {
            SessionStateEffect::Multiple(each().collect())
        };
        let any = |is: fn(&Self) -> bool| all.iter().any(is);
        Self {
            kind: all[0].kind,
            transaction: all[1..]
                .iter()
                .fold(all[0].transaction, |all, next| all.then(next.transaction)),
            effect,
            kill: lowest_kill(&all).filter(|_| !defines_program(text, dialect)),
            has_kill: any(|one| one.has_kill),
            is_read_only: false,
            reveals_data: any(|one| one.reveals_data),
            reads_diagnostics: any(|one| one.reads_diagnostics),
            reads_found_rows: any(|one| one.reads_found_rows),
            found_rows_effect: found_rows_effect_of_all(parts, &all, dialect),
            reads_connection_id: any(|one| one.reads_connection_id),
            uses_insert_id: any(|one| one.uses_insert_id),
            sets_insert_id: any(|one| one.sets_insert_id),
            alters_table: any(|one| one.alters_table),
            shows_table_definition: false,
            defines_routine: any(|one| one.defines_routine),
            // An earlier statement of the command may end the transaction.
            xa_logging: match any(|one| one.xa_logging != XaLogging::Never) {
                true => XaLogging::Always,
                false => XaLogging::Never,
            },
            binlog_bypass: binlog_bypass_of_all(parts, &all, dialect, may_be_misread),
            hazard: executed_now(parts, &all, dialect)
                .filter_map(|one| one.hazard)
                .max(),
            assigned_settings: all
                .iter()
                .flat_map(|one| one.assigned_settings.clone())
                .collect(),
            uses_rows: any(|one| one.uses_rows) && !defines_program(text, dialect),
            view_changes: all
                .iter()
                .flat_map(|one| one.view_changes.clone())
                .collect(),
            prepared: None,
        }
    }

    fn analyze_single(text: &[u8], dialect: SqlDialect) -> Self {
        let mut tokens = SqlTokenizer::with_dialect(text, dialect).peekable();
        // Some clients enclose a query in parentheses.
        while tokens.next_if_eq(&SqlToken::Symbol(b'(')).is_some() {}
        // The text may consist only of comments.
        let Some(first) = tokens.next() else {
            return Self::default();
        };
        let (second, rest) = (tokens.peek().copied(), tokens.clone());
        let kind = StatementKind::from_tokens(first, second);
        let keyword_effect = effect_of_kind(kind, tokens.clone());
        let mut scanner = TokenScanner::new(kind);
        scanner.info.reveals_data = reveals_data_without_subquery(kind);
        tokens.for_each(|token| scanner.scan(token));
        let (mut info, locks_or_writes) =
            (std::mem::take(&mut scanner.info), scanner.locks_or_writes);
        // The statement that `EXECUTE` runs may call these functions.
        info.reads_connection_id |= kind == StatementKind::Prepare;
        info.uses_insert_id |= kind == StatementKind::Prepare;
        info.reads_diagnostics |= first.is_word("get");
        if kind == StatementKind::Show {
            info.reads_diagnostics |=
                second.is_some_and(|subject| subject.is_any(&DIAGNOSTIC_KEYWORDS));
            info.reveals_data = !shows_server_state(rest.clone());
            info.shows_table_definition = shows_table_definition(rest.clone());
        }
        info.found_rows_effect = match kind {
            StatementKind::Show if info.reads_diagnostics => FoundRowsEffect::Keeps,
            _ => scanner.found_rows_effect(kind, second),
        };
        let effect = match keyword_effect {
            SessionStateEffect::Pin(_) => keyword_effect,
            _ if kind == StatementKind::Set => keyword_effect,
            _ => scanner.into_effect().unwrap_or(keyword_effect),
        };
        let held = may_change_resource(&effect, kind, second)
            .then(|| sole_resource_change(text, dialect))
            .flatten();
        info.view_changes
            .extend(ViewChange::of_statement(kind, rest.clone()));
        let reads = kind.is_query() || matches!(kind, StatementKind::Show | StatementKind::Explain);
        let defines_routine = defines_routine(kind, text, dialect);
        Self {
            kind,
            transaction: TransactionEffect::of_statement(kind, text, dialect),
            effect: held.map_or(effect, SessionStateEffect::Resource),
            kill: (kind == StatementKind::Kill)
                .then(|| KillStatement::parse(rest))
                .flatten(),
            has_kill: kind == StatementKind::Kill,
            is_read_only: reads && !locks_or_writes,
            alters_table: kind.alters_table() || kind == StatementKind::Optimize,
            defines_routine,
            xa_logging: XaLogging::of_statement(kind, second),
            binlog_bypass: match defines_routine {
                true => BinlogBypass::of_program(text, dialect),
                false => BinlogBypass::of_statement(kind, text, dialect),
            },
            hazard: ClusterHazard::of_statement(kind, text, dialect),
            assigned_settings: assigned_settings(kind, text, dialect),
            uses_rows: uses_rows(kind),
            ..info
        }
    }
}

/// Returns whether a statement may acquire or release a lock or a temporary table.
fn may_change_resource(
    effect: &SessionStateEffect,
    kind: StatementKind,
    second: Option<SqlToken<'_>>,
) -> bool {
    match *effect {
        SessionStateEffect::Pin(name) => matches!(
            name,
            SessionPinReason::LockedTables
                | SessionPinReason::NamedLock
                | SessionPinReason::TemporaryTable
        ),
        _ => {
            matches!(kind, StatementKind::Drop(_) | StatementKind::Unlock)
                || is_one_of(second.as_ref(), &["release_lock", "release_all_locks"])
        }
    }
}

fn uses_rows(kind: StatementKind) -> bool {
    use StatementKind::{Call, Delete, Do, Insert, Load, Replace, Update};
    kind.is_query() || matches!(kind, Call | Delete | Do | Insert | Load | Replace | Update)
}

fn assigned_settings(
    kind: StatementKind,
    text: &[u8],
    dialect: SqlDialect,
) -> Vec<ExpressionSetting> {
    let is_assigned = |setting: &ExpressionSetting| {
        let names = [setting.name()];
        SqlTokenizer::with_dialect(text, dialect)
            .pairs()
            .any(|(target, next)| {
                let is_named = target.is_system_variable(&names)
                    || target
                        .identifier()
                        .is_some_and(|name| name.eq_ignore_ascii_case(names[0].as_bytes()));
                is_named && matches!(next, SqlToken::Symbol(b'=') | SqlToken::Assign)
            })
    };
    let candidates = ExpressionSetting::ALL
        .into_iter()
        .filter(|_| kind == StatementKind::Set);
    let candidates = candidates
        .filter(|setting| quorate_sql::contains_ignore_case(text, setting.name().as_bytes()));
    candidates.filter(is_assigned).collect()
}

const PROGRAM_KINDS: &[&str] = &["procedure", "function", "trigger", "event"];

fn is_untrackable(one: &StatementInfo) -> bool {
    one.kind == StatementKind::Call || matches!(one.effect, SessionStateEffect::TransientPin(_))
}

fn changes_dialect(one: &StatementInfo) -> bool {
    matches!(&one.effect, SessionStateEffect::Setting(setting) if setting.affects_dialect())
}

/// Returns the `KILL` with the lowest id, which is a server's if any is, unless one has an unknown target or
/// another statement needs a delivery of its own.
fn lowest_kill(all: &[StatementInfo]) -> Option<KillStatement> {
    let mut changes = all.iter().flat_map(|one| &one.view_changes);
    if all.iter().any(|one| one.alters_table) || changes.any(|change| change.is_coordinated()) {
        return None;
    }
    let kills = all.iter().filter(|one| one.has_kill).map(|one| one.kill);
    kills.min_by_key(|kill| kill.map(|kill| kill.id)).flatten()
}

/// Returns the statements that certainly run. Those between the start of a routine's definition and the
/// last `END` may belong to its body, which is not executed now.
fn executed_now<'a>(
    parts: &[&[u8]],
    all: &'a [StatementInfo],
    dialect: SqlDialect,
) -> impl Iterator<Item = &'a StatementInfo> {
    let has_end =
        |part: &&[u8]| SqlTokenizer::with_dialect(part, dialect).any(|token| token.is_word("end"));
    let start = all.iter().position(|one| one.defines_routine);
    let body = start.map_or(0..0, |start| {
        start..parts.iter().rposition(has_end).unwrap_or_default()
    });
    all.iter()
        .enumerate()
        .filter(move |(index, _)| !body.contains(index))
        .map(|(_, one)| one)
}

/// Returns the effect of a command's statements on `FOUND_ROWS()`. Those after the possible start of
/// a stored program may belong to its body, which is not executed now.
fn found_rows_effect_of_all(
    parts: &[&[u8]],
    all: &[StatementInfo],
    dialect: SqlDialect,
) -> FoundRowsEffect {
    use StatementKind::{Alter, Create};
    let definition = parts.iter().zip(all).position(|(part, one)| {
        // A version comment can hide the kind of statement.
        let may_define = match one.kind {
            Create(target) | Alter(target) => {
                matches!(target, DdlTarget::Other | DdlTarget::Unknown)
            }
            kind => kind == StatementKind::Other,
        };
        may_define
            && SqlTokenizer::with_dialect(part, dialect).any(|token| token.is_any(PROGRAM_KINDS))
    });
    let executed = &all[..definition.unwrap_or(all.len())];
    let effects = executed.iter().map(|one| one.found_rows_effect);
    effects
        .chain(definition.map(|_| FoundRowsEffect::MaySet))
        .max()
        .unwrap_or_default()
}

fn binlog_bypass_of_all(
    parts: &[&[u8]],
    all: &[StatementInfo],
    dialect: SqlDialect,
    may_be_misread: bool,
) -> BinlogBypass {
    let defines_routine = all.iter().any(|one| one.defines_routine);
    let bodies = parts.iter().filter(|_| defines_routine);
    let certain = executed_now(parts, all, dialect)
        .map(|one| one.binlog_bypass)
        .chain(bodies.map(|part| BinlogBypass::of_program(part, dialect)))
        .max();
    let is_possible = may_be_misread
        || all
            .iter()
            .any(|one| one.binlog_bypass != BinlogBypass::None);
    certain
        .max(is_possible.then_some(BinlogBypass::Hidden))
        .unwrap_or_default()
}

fn defines_routine(kind: StatementKind, text: &[u8], dialect: SqlDialect) -> bool {
    use StatementKind::{Alter, Create};
    let mut tokens = SqlTokenizer::with_dialect(text, dialect);
    matches!(kind, Create(DdlTarget::Other) | Alter(DdlTarget::Other))
        && tokens.any(|token| token.is_any(&["event", "function", "procedure"]))
}

/// Returns whether the text defines a stored program, whose statements are not executed now.
/// Returns `false` if it contains anything with untracked effects, because that could follow the
/// end of the definition.
fn defines_program(text: &[u8], dialect: SqlDialect) -> bool {
    let mut tokens = SqlTokenizer::with_dialect(text, dialect);
    let is_definition = tokens.next().is_some_and(|first| first.is_word("create"))
        && (0..12)
            .map_while(|_| tokens.next())
            .any(|token| token.is_any(PROGRAM_KINDS));
    is_definition && scan_effect(tokens).is_none()
}

/// Returns the resource that a statement acquires or releases, if it has no other effect on the
/// session.
fn sole_resource_change(text: &[u8], dialect: SqlDialect) -> Option<LockOrTempTableChange> {
    if text.len() > budget::MAX_TOKENS {
        return None;
    }
    let tokens: Vec<_> = SqlTokenizer::with_dialect(text, dialect).collect();
    let found = resource_change(&tokens)?;
    // The keyword that identifies the resource is not an additional effect.
    let keyword = match &found {
        LockOrTempTableChange::Acquire(SessionPinReason::NamedLock, _) => "get_lock",
        _ => "temporary",
    };
    let rest = tokens.into_iter().filter(|token| !token.is_word(keyword));
    scan_effect(rest).is_none().then_some(found)
}

/// Returns the effect on the session that follows from a statement's leading keywords. `rest` holds the tokens
/// after the first one.
fn effect_of_kind<'t>(
    kind: StatementKind,
    mut rest: impl Iterator<Item = SqlToken<'t>>,
) -> SessionStateEffect {
    use SessionStateEffect::{Nothing, Pin, Setting};
    use StatementKind as Kind;
    match kind {
        Kind::Select
        | Kind::Query
        | Kind::Show
        | Kind::Explain
        | Kind::Help
        | Kind::Do
        | Kind::Insert
        | Kind::Replace
        | Kind::Update
        | Kind::Delete
        | Kind::Savepoint
        | Kind::Commit
        | Kind::Rollback
        | Kind::Begin
        | Kind::Call
        | Kind::Load
        | Kind::Create(_)
        | Kind::Alter(_)
        | Kind::Drop(_)
        | Kind::Truncate
        | Kind::Rename
        | Kind::Grant
        | Kind::Analyze
        | Kind::Optimize
        | Kind::Check
        | Kind::Repair
        | Kind::Kill
        | Kind::Purge
        | Kind::Unlock => Nothing,
        Kind::Set => analyze_set(rest),
        Kind::Use => match (rest.next(), rest.next()) {
            (Some(SqlToken::Word(_) | SqlToken::Quoted(_)), None) => {
                Setting(SessionSetting::for_target("database"))
            }
            _ => Pin(SessionPinReason::UnknownStatement),
        },
        Kind::Flush if !rest.any(|word| word.is_any(&["lock", "export"])) => Nothing,
        Kind::Flush | Kind::Lock => Pin(SessionPinReason::LockedTables),
        Kind::Prepare => Pin(SessionPinReason::SqlPrepare),
        Kind::Handler => Pin(SessionPinReason::Handler),
        Kind::Xa => Pin(SessionPinReason::Xa),
        Kind::Other => Pin(SessionPinReason::UnknownStatement),
    }
}

/// Returns whether a statement of this kind may reveal table data even if it has no `FROM` clause,
/// subquery or function call.
fn reveals_data_without_subquery(kind: StatementKind) -> bool {
    use StatementKind::{Begin, Commit, Rollback, Savepoint, Select, Set, Use};
    !matches!(
        kind,
        Select | Begin | Commit | Rollback | Savepoint | Set | Use
    )
}

/// System variables that describe the previous statement.
pub(super) const DIAGNOSTIC_VARIABLES: [&str; 2] = ["error_count", "warning_count"];
/// Keywords after `SHOW` that refer to the previous statement.
pub(super) const DIAGNOSTIC_KEYWORDS: [&str; 3] = ["count", "errors", "warnings"];

fn shows_table_definition<'t>(mut tokens: impl Iterator<Item = SqlToken<'t>>) -> bool {
    let mut words = ["create", "table"].into_iter();
    words.all(|word| tokens.next().is_some_and(|token| token.is_word(word)))
}

/// Returns whether a `SHOW` with these following tokens describes the server or the session, rather
/// than tables.
fn shows_server_state<'t>(mut tokens: impl Iterator<Item = SqlToken<'t>>) -> bool {
    let subject = tokens.find(|token| !token.is_any(&["global", "local", "session"]));
    subject.is_some_and(|subject| {
        subject.is_any(&["character", "collation", "variables"])
            || subject.is_any(&DIAGNOSTIC_KEYWORDS)
    })
}

#[cfg(test)]
mod tests;
