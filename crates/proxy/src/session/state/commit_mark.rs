//! The commit mark, which proves that a transaction's connection id is its writer's own (protocol 6,
//! A45).
//!
//! A privileged connection can set `pseudo_thread_id` to another session's id. So the proxy marks a
//! session before its first write, and removes the mark before anything that may change its id.

use quorate_binlog::COMMIT_MARKS;

use crate::sql::analysis::{StatementInfo, StatementKind};

/// Whether the session on the server has the commit mark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum CommitMark {
    /// The session's port does not serve writes.
    #[default]
    Unused,
    Absent,
    Present,
    /// The server rejected the statement, usually because the client's character set has no mark.
    Rejected,
}

impl CommitMark {
    /// Returns the statement that sets or removes the mark, and keeps the character set.
    pub(crate) fn sql(is_present: bool) -> String {
        let cases = COMMIT_MARKS.map(|(charset, id)| format!(" WHEN _ascii'{charset}' THEN {id}"));
        let value = match is_present {
            true => format!("CASE @@character_set_client{} END", cases.concat()),
            false => "@@character_set_client".to_owned(),
        };
        format!("SET SESSION character_set_client = {value}")
    }

    /// Returns whether the mark should be set before a command, because the command may write.
    pub(super) fn is_missing_for(self, command: &StatementInfo) -> bool {
        use StatementKind::{Call, Commit, Kill, Other, Rollback, Set, Use};
        // A procedure runs with the character set of its definition.
        let needs_none = matches!(
            command.kind,
            Call | Commit | Kill | Other | Rollback | Set | Use
        );
        self == Self::Absent && !command.is_read_only && !needs_none
    }

    /// Records that the client has assigned `character_set_client`, which removes the mark.
    pub(super) fn on_charset_set(&mut self) {
        if *self != Self::Unused {
            *self = Self::Absent;
        }
    }
}
