//! Tracks a session's use of the settings that expressions in tables read, and finds the commands that this may concern.

use quorate_sql::{ExpressionSetting, StatementKind, TIME_ZONE_VARIABLE, contains_ignore_case};

use super::SessionState;
use crate::packets::protocol::COM_STMT_PREPARE;
use crate::sql::analysis::StatementInfo;

/// An optimizer hint follows a statement's first keyword.
const HINT_BYTES_MAX: usize = 256;

/// A reason why a statement may have to be refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SettingRisk {
    /// The command uses a dependent table, and the session has assigned the setting.
    OwnValue(ExpressionSetting),
    /// The command uses a dependent table, and itself assigns the setting, for example with a `SET_VAR` hint.
    NewValue(ExpressionSetting),
    /// The statement assigns the time zone in a transaction that may have written.
    ZoneChange,
    /// The statement writes to a dependent table, and MySQL may have logged the transaction's earlier zone.
    WriteInAnotherZone,
}

/// The tables that the open transaction may have written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Writes {
    #[default]
    Nothing,
    OtherTables,
    OtherTablesInAnotherZone,
    DependentTable,
}

/// A session's assignments and writes that concern the expressions of tables.
#[derive(Debug, Default)]
pub(crate) struct SettingUse {
    /// The settings that may differ from their global values.
    assigned: Vec<ExpressionSetting>,
    writes: Writes,
    /// Whether the server has the current time zone in [`TIME_ZONE_VARIABLE`].
    pub(crate) has_zone_copy: bool,
}

impl SettingUse {
    /// Records that the server has shown `risk` to be harmless.
    pub(crate) fn on_harmless(&mut self, risk: SettingRisk) {
        self.assigned
            .retain(|setting| risk != SettingRisk::OwnValue(*setting));
    }

    /// Records that the open transaction changes its zone. Returns `false` if it must not.
    pub(crate) fn allow_zone_change(&mut self) -> bool {
        self.writes = self.writes.max(Writes::OtherTablesInAnotherZone);
        self.writes != Writes::DependentTable
    }
}

/// Returns whether the command needs [`copy_zone_sql`] first. The node reads the copy if it cannot read the zone itself.
pub(crate) fn needs_zone_copy(
    payload: &[u8],
    info: &StatementInfo,
    session: &SessionState,
) -> bool {
    !session.setting_use.has_zone_copy
        && info.uses_rows
        && !info.is_read_only
        && mentions(session, payload, ExpressionSetting::TimeZone)
}

pub(crate) fn copy_zone_sql() -> String {
    format!("SET @{TIME_ZONE_VARIABLE} = @@SESSION.time_zone")
}

/// Records the command that is being sent.
pub(crate) fn on_command(session: &mut SessionState, info: &StatementInfo) {
    let mut writes = match session.status.in_transaction() && info.kind != StatementKind::Begin {
        true => session.setting_use.writes,
        false => Writes::Nothing,
    };
    if info.uses_rows && !info.is_read_only && writes != Writes::DependentTable {
        let is_dependent = !session.status.autocommits()
            && mentions(
                session,
                session.command.stored(),
                ExpressionSetting::TimeZone,
            );
        writes = writes.max(if is_dependent {
            Writes::DependentTable
        } else {
            Writes::OtherTables
        });
    }
    let used = &mut session.setting_use;
    used.writes = writes;
    used.has_zone_copy &= !info
        .assigned_settings
        .contains(&ExpressionSetting::TimeZone);
    for setting in &info.assigned_settings {
        if *setting != ExpressionSetting::TimeZone && !used.assigned.contains(setting) {
            used.assigned.push(*setting);
        }
    }
}

fn sql_text<'p>(session: &'p SessionState, payload: &'p [u8]) -> &'p [u8] {
    match payload {
        [COM_STMT_PREPARE, text @ ..] => text,
        _ => session.sql_text(payload).unwrap_or_default(),
    }
}

fn mentions(session: &SessionState, payload: &[u8], setting: ExpressionSetting) -> bool {
    let readers = session.setting_readers();
    readers.has_any(setting)
        && readers.are_mentioned(setting, sql_text(session, payload), session.dialect())
}

/// Returns whether a read has to go to the session's own server, where it is checked.
pub(crate) fn may_refuse(payload: &[u8], session: &SessionState) -> bool {
    let mut settings = ExpressionSetting::ALL
        .into_iter()
        .filter(|it| *it != ExpressionSetting::TimeZone);
    settings.any(|setting| session.setting_readers().has_any(setting))
        && find_risk(payload, &session.analyze(payload), session).is_some()
}

pub(crate) fn find_risk(
    payload: &[u8],
    info: &StatementInfo,
    session: &SessionState,
) -> Option<SettingRisk> {
    let (readers, used) = (session.setting_readers(), &session.setting_use);
    let writes = match session.status.in_transaction() {
        true => used.writes,
        false => Writes::Nothing,
    };
    let statement = info.prepared.as_deref().unwrap_or(info);
    if !statement.uses_rows {
        let changes_zone = info.kind == StatementKind::Set
            && info
                .assigned_settings
                .contains(&ExpressionSetting::TimeZone);
        let is_risk = changes_zone
            && writes != Writes::Nothing
            && readers.has_any(ExpressionSetting::TimeZone);
        return is_risk.then_some(SettingRisk::ZoneChange);
    }
    let mut settings = ExpressionSetting::ALL
        .into_iter()
        .filter(|setting| readers.has_any(*setting));
    settings.find_map(|setting| {
        let text = sql_text(session, payload);
        let start = &text[..text.len().min(HINT_BYTES_MAX)];
        let is_hinted = contains_ignore_case(start, b"set_var")
            && contains_ignore_case(start, setting.name().as_bytes());
        let risk = match setting {
            ExpressionSetting::TimeZone if statement.kind == StatementKind::Select => return None,
            _ if is_hinted => SettingRisk::NewValue(setting),
            ExpressionSetting::TimeZone if writes == Writes::OtherTablesInAnotherZone => {
                SettingRisk::WriteInAnotherZone
            }
            ExpressionSetting::TimeZone => return None,
            _ if info.assigned_settings.contains(&setting) => SettingRisk::NewValue(setting),
            _ => used
                .assigned
                .contains(&setting)
                .then_some(SettingRisk::OwnValue(setting))?,
        };
        mentions(session, payload, setting).then_some(risk)
    })
}
