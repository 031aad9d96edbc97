//! Decides whether MySQL's crash recovery rolls back a transaction that is removed from the end of
//! the binlog (protocol 4.6).

use std::fmt;

use crate::body::Query;
use crate::boundary::{Ending, Step};
use crate::event::EventType;
use crate::statement::{
    Statement, behind, head_rules_out_tablespace_move, is_no_op_without_xid, judge,
};

/// Classification of a transaction by whether it is undone when its events are removed from the
/// binlog before mysqld restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Crash recovery rolls the transaction back.
    Rollbackable(Form),
    /// The transaction changes no rows: `FLUSH`, `ANALYZE`, `OPTIMIZE`, `REPAIR`, or an empty
    /// `BEGIN` … `COMMIT`.
    Inert,
    /// The transaction's effect remains, so the server must be cloned.
    NotRollbackable(Obstacle),
}

/// The kinds of transaction that crash recovery rolls back completely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// Row events that end with an `Xid` event.
    Rows,
    /// Compressed row events. MySQL never compresses changes to non-transactional tables.
    Payload,
    /// DDL or an account statement, with an xid.
    Ddl,
    /// `XA COMMIT`, `XA ROLLBACK`, or the first phase of an XA transaction.
    Xa,
    /// DDL that had no effect, such as `DROP TABLE IF EXISTS` on a missing table. Its GTID is
    /// recorded only in the binlog.
    Nothing,
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rollbackable(Form::Rows) => f.write_str("rows"),
            Self::Rollbackable(Form::Payload) => f.write_str("rows, compressed"),
            Self::Rollbackable(Form::Ddl) => f.write_str("DDL or account statement"),
            Self::Rollbackable(Form::Xa) => f.write_str("XA"),
            Self::Rollbackable(Form::Nothing) => f.write_str("DDL without effect"),
            Self::Inert => f.write_str("no row changes"),
            Self::NotRollbackable(obstacle) => write!(f, "cannot be rolled back: {obstacle}"),
        }
    }
}

/// Reason why crash recovery cannot roll back a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("the transaction changed rows in a non-transactional storage engine")]
    NoXid,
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

/// Determines the [`Class`] of a transaction from its events.
#[derive(Clone, Debug, Default)]
pub(crate) struct Classifier {
    has_rows: bool,
    obstacle: Option<Obstacle>,
    /// Class of the transaction's only statement, if it is a standalone statement.
    alone: Option<Class>,
}

impl Classifier {
    /// Inspects the next event, and returns the class if the event ends the transaction.
    /// `is_complete` is false if `body` is truncated.
    pub(crate) fn push(
        &mut self,
        event_type: EventType,
        body: &[u8],
        whole: bool,
        step: &Step,
    ) -> Option<Class> {
        self.look(event_type, body, whole, step);
        let Step::End(ending) = step else {
            return None;
        };
        let Self {
            has_rows,
            obstacle,
            alone,
        } = std::mem::take(self);
        let obstructed = obstacle.map(Class::NotRollbackable);
        Some(match ending {
            Ending::Xid => obstructed.unwrap_or(Class::Rollbackable(Form::Rows)),
            Ending::Commit if !has_rows && obstacle.is_none() => Class::Inert,
            Ending::Commit | Ending::Rollback => Class::NotRollbackable(Obstacle::NoXid),
            Ending::Statement => alone
                .or(obstructed)
                .unwrap_or(Class::NotRollbackable(Obstacle::StatementWithoutXid)),
            Ending::XaPrepare => obstructed.unwrap_or(Class::Rollbackable(Form::Xa)),
            Ending::Payload => Class::Rollbackable(Form::Payload),
            Ending::Incident => Class::NotRollbackable(Obstacle::Incident),
        })
    }

    fn look(&mut self, event_type: EventType, body: &[u8], whole: bool, step: &Step) {
        if event_type.is_rows() {
            self.has_rows = true;
        }
        if matches!(
            event_type,
            EventType::INTVAR | EventType::RAND | EventType::EXECUTE_LOAD_QUERY
        ) {
            self.obstacle = Some(Obstacle::StatementFormat);
        }
        if event_type != EventType::QUERY {
            return;
        }
        let Ok(query) = Query::parse_body(body) else {
            self.obstacle = Some(Obstacle::StatementFormat);
            return;
        };
        if let Step::End(Ending::Statement) = step {
            self.alone = Some(alone(&query, whole));
        } else if !matches!(step, Step::End(_)) && !is_bracket(query.text) {
            self.obstacle = Some(match judge(query.text) {
                Statement::CreateSelect if whole => return,
                _ => Obstacle::StatementFormat,
            });
        }
    }
}

fn is_bracket(text: &[u8]) -> bool {
    text == b"BEGIN" || behind(text, "XA START").is_some() || judge(text) == Statement::Bracket
}

/// Classifies a transaction that consists of one standalone statement.
fn alone(query: &Query<'_>, whole: bool) -> Class {
    let obstacle = match judge(query.text) {
        Statement::Inert => return Class::Inert,
        Statement::Xa => return Class::Rollbackable(Form::Xa),
        Statement::Tablespace => Obstacle::Tablespace,
        _ if query.ddl_xid.is_none() && is_no_op_without_xid(query.text) => {
            return Class::Rollbackable(Form::Nothing);
        }
        _ if query.ddl_xid.is_none() => Obstacle::StatementWithoutXid,
        _ if !whole && !head_rules_out_tablespace_move(query.text) => Obstacle::LongStatement,
        Statement::Bracket | Statement::CreateSelect | Statement::Other => {
            return Class::Rollbackable(Form::Ddl);
        }
    };
    Class::NotRollbackable(obstacle)
}
