//! Finds transaction boundaries in a stream of binlog events.

use crate::body::Query;
use crate::event::{Event, EventError, EventHeader, EventType, FLAG_IGNORABLE};
use crate::gtid_event::GtidEvent;
use crate::statement::behind;

/// Reason why a stream of binlog events is not a valid sequence of GTID transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AssembleError {
    #[error(transparent)]
    Event(#[from] EventError),
    #[error("transaction has no GTID: set gtid_mode=ON")]
    Anonymous,
    #[error("unexpected {0:?} event outside a transaction")]
    Outside(EventType),
    #[error("unexpected {0:?} event inside a transaction")]
    Inside(EventType),
    #[error("binlog event has unknown type {0} and is not marked as ignorable")]
    Unknown(u8),
    #[error("cannot parse further binlog events after an earlier error in the stream")]
    Broken,
}

/// The position of an event relative to transaction boundaries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The event is not part of a transaction, such as a heartbeat or a `ROTATE` event.
    Outside,
    /// The event is the GTID event that starts a transaction.
    Begin(GtidEvent),
    /// The event is inside a transaction, and is neither its first nor its last event.
    Within,
    /// The event is the last one of its transaction.
    End(Ending),
}

/// The kind of event that ended a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// An `Xid` event: a transactional storage engine committed row changes.
    Xid,
    /// `COMMIT` without an xid: the transaction used a non-transactional engine, or is empty.
    Commit,
    /// `ROLLBACK`, which is logged when the transaction has changes that cannot be rolled back.
    Rollback,
    /// A standalone statement without `BEGIN`: DDL, an account statement, `FLUSH`, `XA COMMIT` or
    /// `XA ROLLBACK`.
    Statement,
    /// `XA PREPARE`, which ends the first phase of an XA transaction.
    XaPrepare,
    /// A `Transaction_payload` event, which contains all other events of the transaction in
    /// compressed form.
    Payload,
    /// An `Incident` event: the server reports that events are missing from its binlog.
    Incident,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Outside,
    /// After the GTID event and any context events (such as `Intvar`) that precede the first
    /// statement.
    Begun,
    /// After `BEGIN` or `XA START`.
    Open,
    Broken,
}

/// State machine that finds transaction boundaries in the events of a binlog dump or file.
///
/// The parser keeps one byte of state and no events, so the caller decides what to buffer. After an
/// error it rejects all further events, because the boundaries are no longer known.
#[derive(Clone, Debug, Default)]
pub struct Assembler {
    state: State,
}

impl Assembler {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns whether a transaction has started and not yet ended.
    #[must_use]
    pub fn in_transaction(&self) -> bool {
        matches!(self.state, State::Begun | State::Open)
    }

    /// Processes the next event and returns its position in the transaction.
    ///
    /// # Errors
    /// If the event is not valid after the preceding events, or starts a transaction without a
    /// GTID.
    pub fn push(&mut self, event: &Event) -> Result<Step, AssembleError> {
        self.push_head(event.header(), event.body())
    }

    /// Works like `push`, for an event that is too large to buffer. `body` may be truncated after
    /// [`crate::HEAD_BYTES`], which is enough to determine the kind of a statement.
    ///
    /// # Errors
    /// If the event is not valid after the preceding events, or starts a transaction without a
    /// GTID.
    pub fn push_head(&mut self, header: &EventHeader, body: &[u8]) -> Result<Step, AssembleError> {
        let step = self.judge(header, body);
        self.state = match &step {
            Ok((_, next)) => *next,
            Err(_) => State::Broken,
        };
        step.map(|(step, _)| step)
    }

    fn judge(&self, header: &EventHeader, body: &[u8]) -> Result<(Step, State), AssembleError> {
        let state = self.state;
        let event_type = header.event_type;
        let end = |ending| Ok((Step::End(ending), State::Outside));
        let outside = Err(AssembleError::Outside(event_type));
        let inside = Err(AssembleError::Inside(event_type));
        match (event_type, state) {
            (_, State::Broken) => Err(AssembleError::Broken),
            // A heartbeat may arrive at any point and is not part of the binlog.
            (EventType::HEARTBEAT | EventType::HEARTBEAT_V2, _) => Ok((Step::Outside, state)),
            (EventType::ANONYMOUS_GTID, _) => Err(AssembleError::Anonymous),
            (EventType::GTID | EventType::GTID_TAGGED, State::Outside) => {
                let gtid = GtidEvent::parse_body(event_type, body)?;
                Ok((Step::Begin(gtid), State::Begun))
            }
            (EventType::GTID | EventType::GTID_TAGGED, _) => inside,
            (EventType::INCIDENT, State::Outside) => outside,
            (EventType::INCIDENT, _) => end(Ending::Incident),
            (
                EventType::ROTATE
                | EventType::FORMAT_DESCRIPTION
                | EventType::PREVIOUS_GTIDS
                | EventType::STOP,
                _,
            ) => match state {
                State::Outside => Ok((Step::Outside, state)),
                _ => inside,
            },
            (EventType::QUERY, State::Outside) => outside,
            (EventType::QUERY, _) => statement(Query::parse_body(body)?.text, state),
            (EventType::XID, State::Open) => end(Ending::Xid),
            (EventType::XA_PREPARE, State::Open) => end(Ending::XaPrepare),
            (EventType::TRANSACTION_PAYLOAD, State::Begun) => end(Ending::Payload),
            (EventType::XID | EventType::XA_PREPARE | EventType::TRANSACTION_PAYLOAD, _) => {
                if state == State::Outside {
                    outside
                } else {
                    inside
                }
            }
            // These events, like row events, are valid only between `BEGIN` and the end of the
            // transaction.
            (
                EventType::TABLE_MAP
                | EventType::BEGIN_LOAD_QUERY
                | EventType::EXECUTE_LOAD_QUERY
                | EventType::VIEW_CHANGE,
                State::Outside | State::Begun,
            ) => outside,
            (rows, State::Outside | State::Begun) if rows.is_rows() => outside,
            (EventType::INTVAR | EventType::RAND | EventType::USER_VAR, State::Outside) => outside,
            (unknown, _) if unknown.name().is_none() && header.flags & FLAG_IGNORABLE == 0 => {
                Err(AssembleError::Unknown(unknown.0))
            }
            (_, State::Outside) => Ok((Step::Outside, state)),
            _ => Ok((Step::Within, state)),
        }
    }
}

fn statement(text: &[u8], state: State) -> Result<(Step, State), AssembleError> {
    let end = |ending| Ok((Step::End(ending), State::Outside));
    let starts_with = |head| behind(text, head).is_some();
    let begins = text == b"BEGIN" || starts_with("XA START");
    match state {
        State::Begun if begins => Ok((Step::Within, State::Open)),
        State::Open if begins => Err(AssembleError::Inside(EventType::QUERY)),
        // `COMMIT` or a rollback ends the open transaction. An XA transaction that was never
        // prepared ends with `XA ROLLBACK`.
        State::Open if text == b"COMMIT" => end(Ending::Commit),
        State::Open if starts_with("XA ROLLBACK") => end(Ending::Rollback),
        State::Open if starts_with("ROLLBACK") && !starts_with("ROLLBACK TO ") => {
            end(Ending::Rollback)
        }
        State::Open => Ok((Step::Within, State::Open)),
        _ => end(Ending::Statement),
    }
}
