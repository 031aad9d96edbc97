//! Keeps a session from writing while its `sql_log_bin` is off (protocol 6, threat A49).
//!
//! A command whose text turns the variable off is refused. After a command that may have done so in a
//! procedure or with dynamic SQL, the server is asked before it gets the next one.

use super::error::{CloseReason, Interrupt};
use super::refusal::reject_unsent;
use super::relay::SessionRelay;
use super::state::CHECK_BINLOG;
use crate::login::authenticate::ClientAccount;
use crate::packets::disconnect::UNKNOWN_COMMIT_ADVICE;
use crate::packets::error_packet;
use crate::packets::frames::{HEADER_BYTES, packet};
use crate::packets::protocol::COM_QUERY;
use crate::packets::response::{MAX_PAYLOAD_LENGTH, error_code};
use crate::sql::SqlToken;
use crate::sql::binlog_bypass::sql_log_bin_value;

const ER_WRONG_VALUE_FOR_VAR: u16 = 1231;
const ER_MUST_CHANGE_PASSWORD: u16 = 1820;

const ADVICE: &str = "Load dumps with `quorate load`, or create them with --set-gtid-purged=OFF";

/// Returns a command that sets `sql_log_bin` to 1, if that means the same to the client as a
/// `command` that the port would refuse. The result must be routed like any other command.
pub(super) async fn logged_equivalent(
    relay: &mut SessionRelay<'_>,
    account: &ClientAccount,
    command: &[u8],
) -> Result<Option<Vec<u8>>, Interrupt> {
    let (payload, state) = (&command[HEADER_BYTES..], relay.state());
    let is_query =
        payload.first() == Some(&COM_QUERY) && payload.len() < MAX_PAYLOAD_LENGTH as usize;
    let text = state
        .sql_text(payload)
        .filter(|_| is_query)
        .unwrap_or_default();
    let Some((span, value)) = sql_log_bin_value(text, state.dialect()) else {
        return Ok(None);
    };
    let sql = [&text[..span.start], b"1", &text[span.end..]].concat();
    let replacement = packet(0, &state.replacement_query(payload, &sql));
    let is_name_byte = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let is_equivalent = match value {
        SqlToken::Variable(name) if name.iter().all(is_name_byte) => {
            // This fails unless the condition holds, like `CHECK_BINLOG`.
            let test = format!(
                "SET SESSION session_track_state_change = IF(CAST(@{} AS BINARY) IN ('1', 'ON', 'on'), 1, 2)",
                String::from_utf8_lossy(name)
            );
            error_code(&relay.server.execute(&test).await?).is_none()
        }
        // After a refusal, mysqlcheck would exit with 0 and do nothing. Its statements have
        // `NO_WRITE_TO_BINLOG` anyway.
        SqlToken::Number(b"0") => {
            let mut attributes = account.login.attributes.iter();
            attributes.any(|(name, value)| name == "program_name" && value == "mysqlcheck")
        }
        _ => false,
    };
    Ok(is_equivalent.then_some(replacement))
}

/// Responds to a command that is refused because of its text.
pub(super) async fn refuse(relay: &mut SessionRelay<'_>, command: &[u8]) -> Result<(), Interrupt> {
    let text = format!(
        "Quorate: turning sql_log_bin off and setting gtid_purged are refused, also in a stored program, \
         because the changes would exist on one server only, and be lost in a failover. {ADVICE}"
    );
    reject(relay, command, &text).await
}

/// Asks the server whether `sql_log_bin` is on. If it is not, or that is unknown, responds to
/// `command` with an error and returns `false`.
pub(super) async fn check(relay: &mut SessionRelay<'_>, command: &[u8]) -> Result<bool, Interrupt> {
    let response = relay.server.execute(CHECK_BINLOG).await?;
    match error_code(&response) {
        // Until it has changed its password, a session cannot run anything else.
        None | Some(ER_MUST_CHANGE_PASSWORD) => {
            relay.state_mut().may_bypass_binlog = false;
            return Ok(true);
        }
        Some(ER_WRONG_VALUE_FOR_VAR) => {
            let text = format!(
                "Quorate: the statement was not executed, because sql_log_bin is off in this session. \
                 Its changes would exist on one server only, and be lost in a failover. {ADVICE}"
            );
            reject(relay, command, &text).await?;
        }
        // The command would probably have got the same error, such as that of a resource limit.
        Some(_) => reject_unsent(relay, command, |sequence| packet(sequence, &response)).await?,
    }
    Ok(false)
}

/// Returns whether an SQL condition holds on the session's server, or cannot be evaluated. Like `CHECK_BINLOG`, the test is
/// a `SET` that fails otherwise.
pub(super) async fn holds(
    relay: &mut SessionRelay<'_>,
    condition: &str,
) -> Result<bool, Interrupt> {
    let test = format!("SET SESSION session_track_state_change = IF({condition}, 1, 2)");
    Ok(error_code(&relay.server.execute(&test).await?) != Some(ER_WRONG_VALUE_FOR_VAR))
}

pub(super) async fn reject(
    relay: &mut SessionRelay<'_>,
    command: &[u8],
    text: &str,
) -> Result<(), Interrupt> {
    let error = |sequence| error_packet::missing_privilege(sequence, text);
    reject_unsent(relay, command, error).await
}

/// Returns the reason for a session that its server has closed while `sql_log_bin` may have been
/// off. The node kills such a session if it finds it before the next command arrives.
pub(super) fn closed_by_server(is_between_commands: bool) -> CloseReason {
    let outcome = match is_between_commands {
        true => "Reconnect to continue.",
        false => UNKNOWN_COMMIT_ADVICE,
    };
    let text = format!(
        "Quorate: the server closed this session. That also happens if sql_log_bin is off. \
         {ADVICE}. {outcome}"
    );
    CloseReason::ClosedByServer(text)
}
