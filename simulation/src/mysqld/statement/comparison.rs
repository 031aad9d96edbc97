//! The statements of the consistency checks. They see one table, `app.computed`, whose only value is the register
//! [`MISCOMPUTED`]. The table exists once that register has been written.

use super::StatementResponse;
use crate::mysqld::engine::MISCOMPUTED;
use crate::mysqld::machine::process::Process;
use crate::mysqld::session_state::SimulatedSession;

/// Returns `None` for any other statement.
pub(super) fn run(
    process: &Process,
    session: &mut SimulatedSession,
    sql: &str,
) -> Option<StatementResponse> {
    let current = || process.with_datadir(|dir| dir.engine.registers.get(&MISCOMPUTED).copied())?;
    let row =
        |values: &[&str]| StatementResponse::row(values.iter().map(|value| (*value).to_owned()));
    let names_table = sql.contains("'computed'") || sql.contains("`computed`");
    Some(match sql {
        "START TRANSACTION WITH CONSISTENT SNAPSHOT" => {
            session.snapshot = current();
            StatementResponse::Ok
        }
        "SELECT @@GLOBAL.gtid_owned = ''" => row(&["1"]),
        _ if sql.contains("ENGINE FROM information_schema.TABLES") => {
            current()?;
            row(&["app", "computed", "InnoDB"])
        }
        _ if names_table && sql.contains("SUM(CRC32(") => {
            row(&["1", &session.snapshot?.to_string()])
        }
        _ if names_table && sql.starts_with("SELECT COLUMN_NAME") => row(&["v", "bigint"]),
        // The table has no index, and the server no definitions.
        _ if names_table || sql.contains("SUM(CRC32(") => {
            StatementResponse::table(&["v"], Vec::new())
        }
        _ => return None,
    })
}
