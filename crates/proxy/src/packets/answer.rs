//! What of an answer of mysqld is still to come, by the packets that passed. The numbers of packets
//! begin anew with each command, so only this tells which one a client expects next.

use crate::packets::protocol::{
    AUTH_FAST_OK, CLIENT_DEPRECATE_EOF, COM_BINLOG_DUMP, COM_BINLOG_DUMP_GTID, COM_CHANGE_USER,
    COM_FIELD_LIST, COM_INIT_DB, COM_PING, COM_QUIT, COM_RESET_CONNECTION, COM_STATISTICS,
    COM_STMT_CLOSE, COM_STMT_FETCH, COM_STMT_PREPARE, COM_STMT_SEND_LONG_DATA,
    HEADER_AUTH_MORE_DATA, HEADER_EOF, HEADER_ERR, HEADER_FILE, HEADER_OK,
    SERVER_MORE_RESULTS_EXISTS, SERVER_SESSION_STATE_CHANGED, SERVER_STATUS_CURSOR_EXISTS,
};

/// A packet of this length is continued in the next one.
pub(crate) const LENGTH_MAX: u32 = 0xff_ffff;
/// Up to the status flags of an OK packet, with two integers of the largest size before them.
pub(crate) const HEAD_BYTES: usize = 1 + 9 + 9 + 2;
/// So much is kept of a packet that may be an OK: all that it tells of the session, of which `optimizer_switch` is the longest.
pub(crate) const OK_BYTES: usize = 1024;

const CLIENT_OPTIONAL_RESULTSET_METADATA: u32 = 1 << 25;

/// What comes next in a session, if nobody ends it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Expected {
    /// The greeting, or what follows on the client's part of a login.
    #[default]
    Login,
    /// The client's part of a login.
    LoginReply,
    /// The client's next command.
    Command,
    /// The first packet of an answer, or of its next result.
    Result,
    /// The first packet of the answer to COM_STMT_PREPARE.
    Prepared,
    /// So many packets about columns, and then rows.
    Columns(u64),
    /// So many packets, and then the client's next command.
    Last(u64),
    /// The end of the columns: with a cursor no rows follow.
    ColumnsEnd,
    /// Rows, or whatever else goes on until an EOF.
    Rows,
    /// A file of the client, in as many packets as it likes.
    File,
    /// A command, as after an error, or nothing: that may have been the last word.
    Nothing,
}

impl Expected {
    /// Whether no more of an answer is to come.
    pub(crate) fn is_over(self) -> bool {
        matches!(self, Self::Command | Self::Nothing)
    }

    /// What is expected after the first byte of a command.
    pub(crate) fn after_command(command: u8) -> Self {
        match command {
            COM_QUIT => Self::Nothing,
            COM_STMT_SEND_LONG_DATA | COM_STMT_CLOSE => Self::Command,
            COM_STATISTICS => Self::Last(1),
            COM_CHANGE_USER => Self::Login,
            COM_STMT_PREPARE => Self::Prepared,
            COM_FIELD_LIST | COM_STMT_FETCH | COM_BINLOG_DUMP | COM_BINLOG_DUMP_GTID => Self::Rows,
            _ => Self::Result,
        }
    }

    /// Whether the server says nothing but its answer, and hears nothing until that has ended.
    pub(crate) fn is_plain(command: u8) -> bool {
        matches!(
            command,
            COM_INIT_DB..=COM_PING
                | COM_CHANGE_USER
                | COM_STMT_PREPARE..=COM_STMT_FETCH
                | COM_RESET_CONNECTION
        )
    }

    /// Whether a packet is an error after which the server closes the connection.
    pub(crate) fn ends_session(self, head: &[u8]) -> bool {
        const KILLED: u16 = 3169;
        let answers_no_command = self.is_over() || matches!(self, Self::Login | Self::LoginReply);
        // States of this class are those of connections.
        error_code(head).is_some_and(|code| {
            answers_no_command || head[3..].starts_with(b"#08") || code == KILLED
        })
    }

    /// What is expected after a whole packet of the server, which begins with `head`.
    pub(crate) fn after_packet(self, head: &[u8], length: u32, capabilities: u32) -> Self {
        let has_eof = capabilities & CLIENT_DEPRECATE_EOF == 0;
        let first = head.first().copied();
        if first == Some(HEADER_ERR) {
            return Self::Nothing;
        }
        match self {
            Self::Login | Self::LoginReply => match first {
                Some(HEADER_OK) => Self::Command,
                Some(HEADER_AUTH_MORE_DATA) if head.get(1) == Some(&AUTH_FAST_OK) => Self::Login,
                _ => Self::LoginReply,
            },
            Self::Result => match first {
                Some(HEADER_OK | HEADER_EOF) => Self::after_end(head, has_eof),
                Some(HEADER_FILE) => Self::File,
                _ => match columns(head, capabilities) {
                    0 => Self::Rows,
                    columns => Self::Columns(columns),
                },
            },
            Self::Prepared => {
                // Each list that is not empty has an EOF of its own.
                let packets = |count: u64| count + u64::from(has_eof && count > 0);
                let (columns, parameters) = prepared_counts(head);
                Self::Last(packets(columns) + packets(parameters)).or_what_follows(has_eof)
            }
            Self::Columns(left) => Self::Columns(left.saturating_sub(1)).or_what_follows(has_eof),
            Self::Last(left) => Self::Last(left.saturating_sub(1)).or_what_follows(has_eof),
            Self::ColumnsEnd if status(head, has_eof) & SERVER_STATUS_CURSOR_EXISTS != 0 => {
                Self::Command
            }
            Self::ColumnsEnd => Self::Rows,
            Self::Rows if first == Some(HEADER_EOF) && length < LENGTH_MAX => {
                Self::after_end(head, has_eof)
            }
            // After a file comes OK; a command's answer that nobody waits for is not looked into.
            Self::File => Self::after_end(head, has_eof),
            Self::Rows | Self::Command | Self::Nothing => self,
        }
    }

    /// The same, or what follows if none of it is left.
    fn or_what_follows(self, has_eof: bool) -> Self {
        match self {
            Self::Columns(0) if has_eof => Self::ColumnsEnd,
            Self::Columns(0) => Self::Rows,
            Self::Last(0) => Self::Command,
            _ => self,
        }
    }

    /// What is expected after the OK or EOF packet that ends a result.
    fn after_end(head: &[u8], has_eof: bool) -> Self {
        match status(head, has_eof) & SERVER_MORE_RESULTS_EXISTS {
            0 => Self::Command,
            _ => Self::Result,
        }
    }
}

/// How many columns the result describes, by its first packet: all or none of those that it has.
fn columns(head: &[u8], capabilities: u32) -> u64 {
    let described = |rest: &[u8]| {
        capabilities & CLIENT_OPTIONAL_RESULTSET_METADATA == 0 || rest.first() != Some(&0)
    };
    match integer(head) {
        Some((count, rest)) if described(rest) => count,
        _ => 0,
    }
}

/// The status flags of an OK or EOF packet.
pub(crate) fn status(head: &[u8], has_eof: bool) -> u16 {
    status_at(head, has_eof).map_or(0, |at| u16_of(&head[at..at + 2]))
}

fn status_at(head: &[u8], has_eof: bool) -> Option<usize> {
    let flags = if has_eof && head.first() == Some(&HEADER_EOF) {
        // After the number of warnings.
        head.get(3..)?
    } else {
        rows_and_id(head)?.1
    };
    (flags.len() >= 2).then(|| head.len() - flags.len())
}

/// The two numbers of a packet that has the form of an OK, and the rest from its flags on.
pub(crate) fn rows_and_id(payload: &[u8]) -> Option<((u64, u64), &[u8])> {
    let (rows, rest) = integer(payload.get(1..)?)?;
    let (id, rest) = integer(rest)?;
    Some(((rows, id), rest))
}

/// Has an OK or EOF packet say that another result follows.
pub(crate) fn announce_more(payload: &mut [u8], capabilities: u32) {
    if let Some(at) = status_at(payload, capabilities & CLIENT_DEPRECATE_EOF == 0) {
        payload[at] |= SERVER_MORE_RESULTS_EXISTS as u8;
    }
}

/// The number of an ERR packet.
pub(crate) fn error_code(payload: &[u8]) -> Option<u16> {
    let code = payload.strip_prefix(&[HEADER_ERR])?.first_chunk()?;
    Some(u16::from_le_bytes(*code))
}

/// An OK packet, or an EOF packet of the same form, as it is for a client that did not ask for more.
pub(crate) fn without_changes(payload: &[u8]) -> Option<Vec<u8>> {
    let is_ok = matches!(payload.first(), Some(&(HEADER_OK | HEADER_EOF)));
    if !is_ok || status(payload, false) & SERVER_SESSION_STATE_CHANGED == 0 {
        return None;
    }
    let (_, rest) = rows_and_id(payload)?;
    let flags_at = payload.len() - rest.len();
    let (message, rest) = counted(rest.get(4..)?)?;
    let end = match message.is_empty() {
        true => flags_at + 4,
        false => payload.len() - rest.len(),
    };
    let mut short = payload[..end].to_vec();
    short[flags_at + 1] &= !((SERVER_SESSION_STATE_CHANGED >> 8) as u8);
    Some(short)
}

/// The end of rows as older clients know it, made of the packet that has the form of an OK.
pub(crate) fn as_eof(payload: &[u8]) -> Option<Vec<u8>> {
    let [s0, s1, w0, w1] = *rows_and_id(payload)?.1.first_chunk()?;
    let status = u16::from_le_bytes([s0, s1]) & !SERVER_SESSION_STATE_CHANGED;
    let [s0, s1] = status.to_le_bytes();
    Some(vec![HEADER_EOF, w0, w1, s0, s1])
}

/// Numbers of columns and parameters, by the first packet of the answer to COM_STMT_PREPARE.
pub(crate) fn prepared_counts(head: &[u8]) -> (u64, u64) {
    let count = |at: usize| head.get(at..at + 2).map_or(0, |n| u16_of(n).into());
    (count(5), count(7))
}

/// Bytes behind their number.
pub(crate) fn counted(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = integer(bytes)?;
    rest.split_at_checked(usize::try_from(length).ok()?)
}

/// Bytes up to a zero, and what follows that.
pub(crate) fn until_zero(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = bytes.iter().position(|byte| *byte == 0)?;
    Some((&bytes[..end], &bytes[end + 1..]))
}

fn u16_of(bytes: &[u8]) -> u16 {
    u16::from(bytes[0]) | u16::from(bytes[1]) << 8
}

/// An integer of the protocol's variable length, and what follows it.
pub(crate) fn integer(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (first, rest) = bytes.split_first()?;
    let length = match first {
        0xfc => 2,
        0xfd => 3,
        0xfe => 8,
        small => return Some((u64::from(*small), rest)),
    };
    let (value, rest) = rest.split_at_checked(length)?;
    let value = value
        .iter()
        .rev()
        .fold(0, |value, byte| value << 8 | u64::from(*byte));
    Some((value, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_of_rows_has_two_forms() {
        let new = [0xfe, 0, 0, 3, 0x40, 7, 0, 0, 3, 2, 1, b'1'];
        assert_eq!(as_eof(&new), Some(vec![0xfe, 7, 0, 3, 0]));
        assert_eq!(without_changes(&new), Some(vec![0xfe, 0, 0, 3, 0, 7, 0]));
        for end in 0..7 {
            assert_eq!(as_eof(&new[..end]), None, "{end}");
        }
    }
}
