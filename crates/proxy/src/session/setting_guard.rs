//! Refuses the statements with which a session's settings would make a replica compute other values than the primary.
//!
//! A transaction carries one time zone, the one that it has when it commits. The other settings cannot be carried at all.

use quorate_sql::ExpressionSetting;

use super::binlog_guard::{holds, reject};
use super::error::Interrupt;
use super::relay::SessionRelay;
use super::state::setting_use::SettingRisk;
use crate::packets::frames::HEADER_BYTES;
use crate::sql::analysis::{SessionStateEffect, StatementInfo};
use crate::sql::session_setting::ExpressionToken;

/// Asks the server whether the values make `risk` harmless. If not, responds to `command` with an error and returns `false`.
pub(super) async fn check(
    relay: &mut SessionRelay<'_>,
    command: &[u8],
    risk: SettingRisk,
) -> Result<bool, Interrupt> {
    let harmless = match risk {
        SettingRisk::OwnValue(setting) => {
            Some(format!("@@SESSION.{0} = @@GLOBAL.{0}", setting.name()))
        }
        SettingRisk::NewValue(_) | SettingRisk::WriteInAnotherZone => None,
        SettingRisk::ZoneChange => {
            let zone = assigned_zone(&relay.state().analyze(&command[HEADER_BYTES..]));
            zone.map(|zone| format!("@@SESSION.time_zone = {zone}"))
        }
    };
    if let Some(condition) = harmless
        && holds(relay, &condition).await?
    {
        relay.state_mut().setting_use.on_harmless(risk);
        return Ok(true);
    }
    if risk == SettingRisk::ZoneChange && relay.state_mut().setting_use.allow_zone_change() {
        return Ok(true);
    }
    reject(relay, command, &message(risk)).await.map(|()| false)
}

/// Returns the value that a statement assigns to the time zone, if that is a string or a user variable.
fn assigned_zone(info: &StatementInfo) -> Option<String> {
    let SessionStateEffect::Setting(setting) = &info.effect else {
        return None;
    };
    let is_name_byte = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    match &setting.targets.get(&b"time_zone"[..])?.as_ref()?.0[..] {
        [ExpressionToken::Text(text)] if matches!(text[..], [b'\'' | b'"', ..]) => {
            String::from_utf8(text.clone()).ok()
        }
        [ExpressionToken::Variable(name)]
            if name.starts_with(b"@") && name[1..].iter().all(is_name_byte) =>
        {
            String::from_utf8(name.clone()).ok()
        }
        _ => None,
    }
}

fn message(risk: SettingRisk) -> String {
    let dependent = "a generated column, an index or a CHECK constraint";
    let (cause, remedy) = match risk {
        SettingRisk::OwnValue(setting) | SettingRisk::NewValue(setting) => (
            format!(
                "it uses a table with {dependent} that depends on {}, and has its own value of that",
                setting.name()
            ),
            match setting {
                ExpressionSetting::TimeZone => "Set the session's time zone instead",
                _ => "Use the global value, which SET GLOBAL changes on all servers",
            },
        ),
        SettingRisk::ZoneChange | SettingRisk::WriteInAnotherZone => (
            format!(
                "its transaction would have several time zones, and write to a table with {dependent} that depends on the zone"
            ),
            "Set the zone before the first write, or after COMMIT",
        ),
    };
    format!(
        "Quorate: this statement is refused, because {cause}. The replicas could compute other values. {remedy}"
    )
}
