//! MySQL protocol constants that several modules of the proxy use.

pub(crate) const COM_QUIT: u8 = 0x01;
pub(crate) const COM_INIT_DB: u8 = 0x02;
pub(crate) const COM_QUERY: u8 = 0x03;
pub(crate) const COM_FIELD_LIST: u8 = 0x04;
pub(crate) const COM_REFRESH: u8 = 0x07;
pub(crate) const COM_STATISTICS: u8 = 0x09;
pub(crate) const COM_PROCESS_INFO: u8 = 0x0a;
pub(crate) const COM_PROCESS_KILL: u8 = 0x0c;
pub(crate) const COM_DEBUG: u8 = 0x0d;
pub(crate) const COM_PING: u8 = 0x0e;
pub(crate) const COM_CHANGE_USER: u8 = 0x11;
pub(crate) const COM_BINLOG_DUMP: u8 = 0x12;
pub(crate) const COM_STMT_PREPARE: u8 = 0x16;
pub(crate) const COM_STMT_EXECUTE: u8 = 0x17;
pub(crate) const COM_STMT_SEND_LONG_DATA: u8 = 0x18;
pub(crate) const COM_STMT_CLOSE: u8 = 0x19;
pub(crate) const COM_STMT_RESET: u8 = 0x1a;
pub(crate) const COM_SET_OPTION: u8 = 0x1b;
pub(crate) const COM_STMT_FETCH: u8 = 0x1c;
pub(crate) const COM_BINLOG_DUMP_GTID: u8 = 0x1e;
pub(crate) const COM_RESET_CONNECTION: u8 = 0x1f;

pub(crate) const HEADER_OK: u8 = 0;
pub(crate) const HEADER_AUTH_MORE_DATA: u8 = 1;
pub(crate) const HEADER_LOCAL_INFILE: u8 = 0xfb;
/// The first byte of an EOF packet. During login, the same value marks an authentication switch
/// request.
pub(crate) const HEADER_EOF: u8 = 0xfe;
pub(crate) const HEADER_ERR: u8 = 0xff;
/// Follows [`HEADER_AUTH_MORE_DATA`] when fast authentication succeeded. An OK packet comes next.
pub(crate) const AUTH_FAST_OK: u8 = 3;

pub(crate) const CLIENT_COMPRESS: u32 = 1 << 5;
pub(crate) const CLIENT_ZSTD_COMPRESSION_ALGORITHM: u32 = 1 << 26;
pub(crate) const COMPRESSION: u32 = CLIENT_COMPRESS | CLIENT_ZSTD_COMPRESSION_ALGORITHM;
/// Without this capability, mysqld's responses have another format.
pub(crate) const CLIENT_PROTOCOL_41: u32 = 1 << 9;
pub(crate) const CLIENT_SSL: u32 = 1 << 11;
pub(crate) const CLIENT_MULTI_STATEMENTS: u32 = 1 << 16;
pub(crate) const CLIENT_SESSION_TRACK: u32 = 1 << 23;
pub(crate) const CLIENT_DEPRECATE_EOF: u32 = 1 << 24;
/// The capabilities that the proxy adds for the sessions that it reads. With them, the server
/// reports every change of session state, even after a result set.
pub(crate) const MIGRATION_CAPABILITIES: u32 = CLIENT_SESSION_TRACK | CLIENT_DEPRECATE_EOF;
pub(crate) const CLIENT_QUERY_ATTRIBUTES: u32 = 1 << 27;

pub(crate) const SERVER_STATUS_IN_TRANS: u16 = 1;
pub(crate) const SERVER_STATUS_AUTOCOMMIT: u16 = 2;
pub(crate) const SERVER_MORE_RESULTS_EXISTS: u16 = 1 << 3;
pub(crate) const SERVER_STATUS_CURSOR_EXISTS: u16 = 1 << 6;
pub(crate) const SERVER_STATUS_LAST_ROW_SENT: u16 = 1 << 7;
pub(crate) const SERVER_STATUS_NO_BACKSLASH_ESCAPES: u16 = 1 << 9;
pub(crate) const SERVER_PS_OUT_PARAMS: u16 = 1 << 12;
pub(crate) const SERVER_STATUS_IN_TRANS_READONLY: u16 = 1 << 13;
pub(crate) const SERVER_SESSION_STATE_CHANGED: u16 = 1 << 14;
