//! The last command of a session, and whether it may be retried on another server.

use std::sync::Arc;

use quorate_types::Rule;

use crate::packets::protocol::{
    COM_INIT_DB, COM_QUERY, COM_STMT_EXECUTE, COM_STMT_PREPARE, COM_STMT_RESET,
};
use crate::sql::analysis::{SessionStateEffect, StatementInfo, StatementKind};
use crate::sql::resources::LockOrTempTableChange;

/// Maximum number of bytes of a command that are stored. Longer SQL text is analyzed before it is
/// sent.
pub(crate) const MAX_STORED_BYTES: usize = 64 << 10;

/// The command that was last sent to the server.
#[derive(Debug, Default)]
pub(crate) struct LastCommand {
    /// The payload, truncated to `MAX_STORED_BYTES`.
    payload: Vec<u8>,
    info: Arc<StatementInfo>,
    is_truncated: bool,
    /// Whether the command has already been retried on another server.
    is_retry: bool,
    /// Whether the command is a `GET_LOCK()` that has returned 0.
    pub(super) is_lock_denied: bool,
}

impl LastCommand {
    pub(crate) fn info(&self) -> &Arc<StatementInfo> {
        &self.info
    }

    pub(crate) fn code(&self) -> Option<u8> {
        self.payload.first().copied()
    }

    /// Returns the payload, unless it was too long to store completely.
    pub(crate) fn complete(&self) -> Option<&[u8]> {
        (!self.is_truncated).then_some(&self.payload)
    }

    /// Returns the payload, which may be truncated.
    pub(crate) fn stored(&self) -> &[u8] {
        &self.payload
    }

    /// Records that the command is being retried on another server.
    pub(crate) fn mark_retried(&mut self) {
        self.is_retry = Rule::StatementsAreRetriedOnce.holds();
    }

    pub(crate) fn is_retry(&self) -> bool {
        self.is_retry
    }

    /// Returns whether the command is a read or a setting that may be sent to another server,
    /// although the lost server had received it.
    ///
    /// A command is retried only once, because one that crashes its server would crash them all.
    pub(crate) fn may_retry(&self) -> bool {
        let is_setting = matches!(self.info.effect, SessionStateEffect::Setting(_));
        !self.is_retry && (self.info.is_read_only || is_setting) && self.is_reproducible()
    }

    /// Returns whether the command neither depends on its server nor has effects that the proxy
    /// cannot reproduce.
    pub(crate) fn is_reproducible(&self) -> bool {
        let has_known_effect = matches!(
            self.info.effect,
            SessionStateEffect::Nothing
                | SessionStateEffect::Setting(_)
                | SessionStateEffect::Resource(LockOrTempTableChange::Release(..))
        );
        let is_known_command = matches!(
            self.code(),
            Some(COM_QUERY | COM_STMT_EXECUTE | COM_INIT_DB | COM_STMT_PREPARE | COM_STMT_RESET)
        );
        // On another server, the same connection id refers to a different session.
        let depends_on_server =
            self.info.kind == StatementKind::Kill || self.info.reads_previous_results();
        is_known_command && has_known_effect && !depends_on_server
    }

    /// Starts a new command. The buffer is reused.
    pub(super) fn begin(&mut self) {
        self.payload.clear();
        (self.is_truncated, self.is_retry) = (false, false);
        self.is_lock_denied = false;
    }

    /// Stores as much more of the payload as fits.
    pub(super) fn append(&mut self, bytes: &[u8]) {
        let room = MAX_STORED_BYTES - self.payload.len();
        self.payload.extend(&bytes[..bytes.len().min(room)]);
        self.is_truncated |= bytes.len() > room;
    }

    pub(super) fn set_info(&mut self, info: Arc<StatementInfo>) {
        self.info = info;
    }

    /// Replaces the payload of a completed command, and returns the previous one.
    pub(super) fn replace_payload(&mut self, payload: Vec<u8>) -> Vec<u8> {
        std::mem::replace(&mut self.payload, payload)
    }
}
