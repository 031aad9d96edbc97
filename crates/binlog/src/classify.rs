//! Decides whether MySQL's crash recovery rolls back a transaction that is removed from the end of
//! the binlog (protocol 4.6).

use std::fmt;

use crate::body::QueryEvent;
use crate::boundary::{PositionInTransaction, TransactionEnd};
use crate::event::EventType;
use crate::statement::{
    LoggedStatementKind, classify_statement, head_rules_out_tablespace_move, is_no_op_without_xid,
    strip_prefix_ignore_case,
};

/// Classification of a transaction by whether it is undone when its events are removed from the
/// binlog before mysqld restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RollbackEligibility {
    /// Crash recovery rolls the transaction back.
    Rollbackable(RollbackableTxnKind),
    /// The transaction changes no rows: `FLUSH`, `ANALYZE`, `OPTIMIZE`, `REPAIR`, or an empty
    /// `BEGIN` … `COMMIT`.
    Inert,
    /// The transaction's effect remains, so the server must be cloned.
    NotRollbackable(RollbackBlocker),
}

/// The kinds of transaction that crash recovery rolls back completely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RollbackableTxnKind {
    /// Row events that end with an `Xid` event.
    Rows,
    /// Compressed row events. MySQL never compresses changes to non-transactional tables.
    CompressedRows,
    /// DDL or an account statement, with an xid.
    Ddl,
    /// `XA COMMIT`, `XA ROLLBACK`, or the first phase of an XA transaction.
    Xa,
    /// DDL that had no effect, such as `DROP TABLE IF EXISTS` on a missing table. Its GTID is
    /// recorded only in the binlog.
    NoOpDdl,
}

impl fmt::Display for RollbackEligibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rollbackable(RollbackableTxnKind::Rows) => f.write_str("rows"),
            Self::Rollbackable(RollbackableTxnKind::CompressedRows) => {
                f.write_str("rows, compressed")
            }
            Self::Rollbackable(RollbackableTxnKind::Ddl) => f.write_str("DDL or account statement"),
            Self::Rollbackable(RollbackableTxnKind::Xa) => f.write_str("XA"),
            Self::Rollbackable(RollbackableTxnKind::NoOpDdl) => f.write_str("DDL without effect"),
            Self::Inert => f.write_str("no row changes"),
            Self::NotRollbackable(blocker) => write!(f, "cannot be rolled back: {blocker}"),
        }
    }
}

/// Reason why crash recovery cannot roll back a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RollbackBlocker {
    #[error("the transaction changed rows in a non-transactional storage engine")]
    NonTransactional,
    #[error("the transaction was logged in statement format")]
    StatementFormat,
    #[error("the statement is not atomic DDL (it has no xid)")]
    StatementWithoutXid,
    #[error("the statement discards or imports a tablespace")]
    Tablespace,
    #[error("the statement is too long to classify")]
    LongStatement,
    #[error("the binlog has an incident event, so events may be missing")]
    Incident,
}

/// Determines the [`RollbackEligibility`] of a transaction from its events.
#[derive(Clone, Debug, Default)]
pub(crate) struct RollbackClassifier {
    has_rows: bool,
    blocker: Option<RollbackBlocker>,
    /// Class of the transaction's only statement, if it is a standalone statement.
    standalone_class: Option<RollbackEligibility>,
}

impl RollbackClassifier {
    /// Inspects the next event, and returns the class if the event ends the transaction.
    /// `is_complete` is false if `body` is truncated.
    pub(crate) fn push(
        &mut self,
        event_type: EventType,
        body: &[u8],
        is_complete: bool,
        step: &PositionInTransaction,
    ) -> Option<RollbackEligibility> {
        self.inspect_event(event_type, body, is_complete, step);
        let PositionInTransaction::End(ending) = step else {
            return None;
        };
        let Self {
            has_rows,
            blocker,
            standalone_class,
        } = std::mem::take(self);
        let blocked = blocker.map(RollbackEligibility::NotRollbackable);
        Some(match ending {
            TransactionEnd::Xid => {
                blocked.unwrap_or(RollbackEligibility::Rollbackable(RollbackableTxnKind::Rows))
            }
            TransactionEnd::Commit if !has_rows && blocker.is_none() => RollbackEligibility::Inert,
            TransactionEnd::Commit | TransactionEnd::Rollback => {
                RollbackEligibility::NotRollbackable(RollbackBlocker::NonTransactional)
            }
            TransactionEnd::Statement => {
                standalone_class
                    .or(blocked)
                    .unwrap_or(RollbackEligibility::NotRollbackable(
                        RollbackBlocker::StatementWithoutXid,
                    ))
            }
            TransactionEnd::XaPrepare => {
                blocked.unwrap_or(RollbackEligibility::Rollbackable(RollbackableTxnKind::Xa))
            }
            TransactionEnd::Payload => {
                RollbackEligibility::Rollbackable(RollbackableTxnKind::CompressedRows)
            }
            TransactionEnd::Incident => {
                RollbackEligibility::NotRollbackable(RollbackBlocker::Incident)
            }
        })
    }

    fn inspect_event(
        &mut self,
        event_type: EventType,
        body: &[u8],
        is_complete: bool,
        step: &PositionInTransaction,
    ) {
        if event_type.is_rows() {
            self.has_rows = true;
        }
        if matches!(
            event_type,
            EventType::INTVAR | EventType::RAND | EventType::EXECUTE_LOAD_QUERY
        ) {
            self.blocker = Some(RollbackBlocker::StatementFormat);
        }
        if event_type != EventType::QUERY {
            return;
        }
        let Ok(query) = QueryEvent::parse_body(body) else {
            self.blocker = Some(RollbackBlocker::StatementFormat);
            return;
        };
        if let PositionInTransaction::End(TransactionEnd::Statement) = step {
            self.standalone_class = Some(classify_standalone(&query, is_complete));
        } else if !matches!(step, PositionInTransaction::End(_)) && !is_transaction_control(&query)
        {
            self.blocker = Some(match classify_statement(&query) {
                LoggedStatementKind::CreateSelect if is_complete => return,
                _ => RollbackBlocker::StatementFormat,
            });
        }
    }
}

fn is_transaction_control(query: &QueryEvent<'_>) -> bool {
    query.text == b"BEGIN"
        || strip_prefix_ignore_case(query.text, "XA START").is_some()
        || classify_statement(query) == LoggedStatementKind::TransactionControl
}

/// Classifies a transaction that consists of one standalone statement.
fn classify_standalone(query: &QueryEvent<'_>, is_complete: bool) -> RollbackEligibility {
    let blocker = match classify_statement(query) {
        LoggedStatementKind::Inert => return RollbackEligibility::Inert,
        LoggedStatementKind::Xa => {
            return RollbackEligibility::Rollbackable(RollbackableTxnKind::Xa);
        }
        LoggedStatementKind::Tablespace => RollbackBlocker::Tablespace,
        _ if query.ddl_xid.is_none() && is_no_op_without_xid(query) => {
            return RollbackEligibility::Rollbackable(RollbackableTxnKind::NoOpDdl);
        }
        _ if query.ddl_xid.is_none() => RollbackBlocker::StatementWithoutXid,
        _ if !is_complete && !head_rules_out_tablespace_move(query) => {
            RollbackBlocker::LongStatement
        }
        LoggedStatementKind::TransactionControl
        | LoggedStatementKind::CreateSelect
        | LoggedStatementKind::Other => {
            return RollbackEligibility::Rollbackable(RollbackableTxnKind::Ddl);
        }
    };
    RollbackEligibility::NotRollbackable(blocker)
}
