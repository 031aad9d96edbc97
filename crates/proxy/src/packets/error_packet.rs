//! Builds the ERR and OK packets that the proxy and the gate send to clients on their own behalf.

use quorate_mysql_wire::put_lenenc;

use crate::packets::frames::packet;
use crate::packets::protocol::{HEADER_ERR, SERVER_SESSION_STATE_CHANGED};

/// The error code sent in place of a greeting. Code 2013 is not used there, because C clients would
/// replace its message with their own.
const ER_SERVER_SHUTDOWN: u16 = 1053;
/// The error code for closing an established session. Connectors and pools recognize a lost
/// connection by code, SQLSTATE or message. This code, [`CONNECTION_SQLSTATE`] and [`LOST_CONNECTION_TEXT`] are on all of
/// their lists, whereas 1053 is not.
const CR_SERVER_LOST: u16 = 2013;
pub(crate) const ER_CON_COUNT_ERROR: u16 = 1040;
pub(crate) const ER_LOCK_DEADLOCK: u16 = 1213;
const CONNECTION_SQLSTATE: &[u8] = b"#08S01";
/// "Transaction resolution unknown". Pools discard a connection after any SQLSTATE of class 08.
const RESOLUTION_UNKNOWN_SQLSTATE: &[u8] = b"#08007";
/// The C client library's message for error 2013. Clients match on it, so it must not change.
const LOST_CONNECTION_TEXT: &str = "Lost connection to MySQL server during query";
/// The reason for refusing a statement after its transaction was reported as rolled back.
pub(crate) const ROLLBACK_REQUIRED: &str = "the transaction was rolled back with its server. Send \
    ROLLBACK after error 1213, or set applications.require_rollback = false";
/// Maximum length of an error message. It fits in one packet and in a client's 512-byte message
/// buffer.
const MAX_MESSAGE_BYTES: usize = 480;

/// Builds an error to send in place of the server's greeting. It has no SQLSTATE, because
/// capabilities have not been negotiated yet.
pub(crate) fn instead_of_greeting(text: &str) -> Vec<u8> {
    error(0, ER_SERVER_SHUTDOWN, b"", text)
}

/// Builds the error for a login that is not allowed.
pub(crate) fn access_denied(sequence: u8, text: &str) -> Vec<u8> {
    const ER_ACCESS_DENIED_ERROR: u16 = 1045;
    error(sequence, ER_ACCESS_DENIED_ERROR, b"#28000", text)
}

/// Builds the error for a client that uses compression although the greeting did not offer it.
pub(crate) fn compression_unsupported(sequence: u8) -> Vec<u8> {
    const ER_NOT_SUPPORTED_YET: u16 = 1235;
    let text = "Quorate: this port does not support protocol compression. Turn compression off in the client";
    error(sequence, ER_NOT_SUPPORTED_YET, b"#42000", text)
}

/// Builds the error with which MySQL refuses a login at `max_connections`.
pub(crate) fn too_many_connections(sequence: u8) -> Vec<u8> {
    error(
        sequence,
        ER_CON_COUNT_ERROR,
        b"#08004",
        "Too many connections",
    )
}

/// Whether an error may look like a lost connection. Frameworks such as Laravel recognize one by
/// its text or by SQLSTATE 08S01. They then reconnect and, unless they know of a transaction, send
/// the statement again without asking the application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AutomaticRetry {
    Harmless,
    /// The statement could be applied twice, or without the rest of its transaction.
    Harmful,
}

/// The text that `PDO::commit()` sends. It is never repeated, and after it has failed, PDO cannot
/// begin another transaction on that connection. Its errors therefore look like a lost connection.
pub(crate) const PDO_COMMIT: &[u8] = b"COMMIT ";

/// Builds the error that closes an established session.
pub(crate) fn connection_lost(sequence: u8, text: &str, retry: AutomaticRetry) -> Vec<u8> {
    match retry {
        AutomaticRetry::Harmless => {
            let text = format!("{LOST_CONNECTION_TEXT}. {text}");
            error(sequence, CR_SERVER_LOST, CONNECTION_SQLSTATE, &text)
        }
        AutomaticRetry::Harmful => {
            error(sequence, CR_SERVER_LOST, RESOLUTION_UNKNOWN_SQLSTATE, text)
        }
    }
}

/// Builds the error that closes a session between transactions.
///
/// Pools treat error 2006 as a dead connection and, unlike 2013, it means that the request did not
/// reach the server. A client that rejects client-side codes gets MariaDB's "connection killed".
pub(crate) fn not_executed(accepts_client_codes: bool, text: &str) -> Vec<u8> {
    const CR_SERVER_GONE_ERROR: u16 = 2006;
    const ER_CONNECTION_KILLED: u16 = 1927;
    let code = match accepts_client_codes {
        true => CR_SERVER_GONE_ERROR,
        false => ER_CONNECTION_KILLED,
    };
    // Clients match on the C library's message. Their next command has sequence ID 0.
    let text = format!("MySQL server has gone away. {text}");
    error(1, code, CONNECTION_SQLSTATE, &text)
}

/// Builds the error for a command that may write and was sent to the read-only port.
pub(crate) fn read_only_port(sequence: u8) -> Vec<u8> {
    const ER_CANT_EXECUTE_IN_READ_ONLY_TRANSACTION: u16 = 1792;
    error(
        sequence,
        ER_CANT_EXECUTE_IN_READ_ONLY_TRANSACTION,
        b"#25006",
        "Quorate: statement rejected because it may write and this is a read-only port",
    )
}

/// Builds the error for a statement that no account may run. Tools know its code from hosted servers,
/// whereas 1290 would make drivers look for another primary.
pub(crate) fn missing_privilege(sequence: u8, text: &str) -> Vec<u8> {
    const ER_SPECIFIC_ACCESS_DENIED_ERROR: u16 = 1227;
    error(sequence, ER_SPECIFIC_ACCESS_DENIED_ERROR, b"#42000", text)
}

/// Builds the error for a command that the port could not place on a suitable server.
pub(crate) fn not_routed(sequence: u8, text: &str) -> Vec<u8> {
    const ER_UNKNOWN_ERROR: u16 = 1105;
    error(sequence, ER_UNKNOWN_ERROR, b"#HY000", text)
}

/// Builds the error for a command that is too long for the gate to check.
pub(crate) fn too_large_for_read_only_port(sequence: u8) -> Vec<u8> {
    const ER_NET_PACKET_TOO_LARGE: u16 = 1153;
    let text = "Quorate: a command on the read-only port is limited to 64 MiB while the primary \
         serves that port";
    error(sequence, ER_NET_PACKET_TOO_LARGE, CONNECTION_SQLSTATE, text)
}

/// The reason for an error 1213 of the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RollbackCause {
    PrimaryChanged,
    /// A session on the read-only port had to leave its server.
    ReadServerLeft,
    /// A freshness wait on the read-only port timed out.
    ReplicaNotFresh,
    /// The statement's transaction was already reported as rolled back.
    RollbackRequired,
    /// The server died while running the statement.
    ServerFailed,
}

/// Builds error 1213, which applications already handle. It starts with MySQL's own message,
/// because some clients match on that text.
pub(crate) fn rolled_back(sequence: u8, cause: RollbackCause, retry: AutomaticRetry) -> Vec<u8> {
    let cause = match cause {
        RollbackCause::PrimaryChanged => "the primary changed, and the transaction was rolled back",
        RollbackCause::ReadServerLeft => {
            "this session's server no longer serves reads, and the transaction was rolled back"
        }
        RollbackCause::ReplicaNotFresh => {
            "this session's replica did not catch up in time, and the transaction was rolled back"
        }
        RollbackCause::RollbackRequired => ROLLBACK_REQUIRED,
        RollbackCause::ServerFailed => {
            "the server failed while running this statement, which was not retried because it may \
             have caused the failure"
        }
    };
    let lost = match retry {
        AutomaticRetry::Harmless => ". Lost connection to the previous server",
        AutomaticRetry::Harmful => "",
    };
    let text = format!(
        "Deadlock found when trying to get lock; try restarting transaction (Quorate: {cause}{lost})"
    );
    error(sequence, ER_LOCK_DEADLOCK, b"#40001", &text)
}

/// Builds MySQL's error for a statement that `KILL QUERY` has cancelled. No client resends a statement after it.
pub(crate) fn interrupted(sequence: u8) -> Vec<u8> {
    const ER_QUERY_INTERRUPTED: u16 = 1317;
    let text = "Query execution was interrupted";
    error(sequence, ER_QUERY_INTERRUPTED, b"#70100", text)
}

/// Builds an OK packet with these status flags and no affected rows.
pub(crate) fn ok(sequence: u8, status: u16) -> Vec<u8> {
    ok_with_counts(sequence, status, 0, 0)
}

/// Builds an OK packet with an affected row count and a last insert ID. It carries no session
/// tracking data, so `SERVER_SESSION_STATE_CHANGED` is cleared from `status`.
pub(crate) fn ok_with_counts(sequence: u8, status: u16, rows: u64, id: u64) -> Vec<u8> {
    let mut payload = vec![0];
    put_lenenc(&mut payload, rows);
    put_lenenc(&mut payload, id);
    payload.extend((status & !SERVER_SESSION_STATE_CHANGED).to_le_bytes());
    // Warning count.
    payload.extend([0, 0]);
    packet(sequence, &payload)
}

fn error(sequence: u8, code: u16, sqlstate: &[u8], text: &str) -> Vec<u8> {
    let text = truncate_utf8(text, MAX_MESSAGE_BYTES).as_bytes();
    let payload = [&[HEADER_ERR][..], &code.to_le_bytes(), sqlstate, text];
    packet(sequence, &payload.concat())
}

/// Truncates the text to at most `max_bytes` bytes, at a character boundary.
pub(crate) fn truncate_utf8(text: &str, max_bytes: usize) -> &str {
    let mut end = text.len().min(max_bytes);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_errors_with_and_without_sqlstate() {
        assert_eq!(
            instead_of_greeting("no"),
            [5, 0, 0, 0, 0xff, 0x1d, 0x04, b'n', b'o']
        );
        let lost =
            b"\x39\0\0\x07\xff\xdd\x07#08S01Lost connection to MySQL server during query. no";
        assert_eq!(connection_lost(7, "no", AutomaticRetry::Harmless), lost);
        let unknown = b"\x0b\0\0\x07\xff\xdd\x07#08007no";
        assert_eq!(connection_lost(7, "no", AutomaticRetry::Harmful), unknown);
    }

    #[test]
    fn encodes_ok_counts_and_clears_tracking_flag() {
        assert_eq!(ok(3, 0x4002), [7, 0, 0, 3, 0, 0, 0, 2, 0, 0, 0]);
        for id in [250, 251, 0xffff, 0x1_0000, 0xff_ffff, 1 << 24, u64::MAX] {
            let packet = ok_with_counts(1, 2, 300, id);
            assert_eq!(
                packet[..8],
                [packet.len() as u8 - 4, 0, 0, 1, 0, 0xfc, 44, 1]
            );
            let (found, rest) = crate::packets::response::lenenc_int(&packet[8..]).unwrap();
            assert_eq!((found, rest), (id, &[2, 0, 0, 0][..]));
        }
    }

    #[test]
    fn truncates_long_message_at_char_boundary() {
        let packet = instead_of_greeting(&"é".repeat(400));
        assert_eq!(packet.len(), 4 + 3 + MAX_MESSAGE_BYTES);
        let length = usize::from(packet[0]) | usize::from(packet[1]) << 8;
        assert_eq!(length + 4, packet.len());
    }
}
