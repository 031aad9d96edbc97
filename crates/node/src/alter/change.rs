//! A change of a table, as the server keeps it for the next primary.

use std::collections::{BTreeMap, BTreeSet};

use quorate_mysql_wire::ServerError;
use quorate_mysqld::{AlterError, KeyText, TableName};
use quorate_types::{Alteration, TableChange, chain};
use serde::{Deserialize, Serialize};

/// Why work on a change stopped.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// Nothing speaks against the change: whoever is primary goes on from the note.
    #[error("{0}")]
    Interrupted(String),
    /// The copy is of no use, and begins anew.
    #[error("{0}")]
    Anew(String),
    /// Two rows have the same values of a unique key. One of them may be outdated.
    #[error(transparent)]
    Duplicate(AlterError),
    /// The table stays as it is.
    #[error(transparent)]
    Final(AlterError),
}

impl Failure {
    /// Of a step behind which the server's note and tables say how things stand, whatever the error was.
    pub(super) fn unclear(error: impl std::error::Error) -> Self {
        Self::Interrupted(chain(&error))
    }

    pub(super) fn given_up(why: impl Into<String>) -> Self {
        Self::Final(AlterError::Refused(why.into()))
    }
}

impl From<AlterError> for Failure {
    fn from(error: AlterError) -> Self {
        /// Lock waits, deadlocks, ends of sessions and servers, and `super_read_only`.
        const PASSING: [u16; 9] = [1053, 1205, 1213, 1290, 1317, 1792, 1836, 3024, 3169];
        match &error {
            _ if error.is_duplicate() => Self::Duplicate(error),
            AlterError::Server(server) => match server.server_code() {
                Some(code) if !PASSING.contains(&code) => Self::Final(error),
                _ => Self::Interrupted(chain(&error)),
            },
            AlterError::Refused(_) | AlterError::Clause(_) => Self::Final(error),
        }
    }
}

impl From<quorate_mysqld::ControlError> for Failure {
    fn from(error: quorate_mysqld::ControlError) -> Self {
        AlterError::from(error).into()
    }
}

/// So many endings of earlier changes are kept: a port may ask for one when the next change has begun.
const EARLIER: usize = 16;

/// How a change ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Ending {
    Changed,
    /// The table is as it was. With MySQL's number and SQLSTATE.
    Failed(u16, String, String),
}

impl Ending {
    pub(super) fn failed(error: &AlterError, schema: &str) -> Self {
        match error.as_of_table(schema) {
            Some(error) => Self::Failed(error.code, error.state, error.message),
            None => Self::Failed(ServerError::UNKNOWN_ERROR, "HY000".to_owned(), chain(error)),
        }
    }

    pub(super) fn stopped() -> Self {
        Self::Failed(
            ServerError::INTERRUPTED,
            "70100".to_owned(),
            "it was stopped".to_owned(),
        )
    }

    /// For people; empty if the table is changed.
    pub(super) fn why(&self) -> String {
        match self {
            Self::Changed => String::new(),
            Self::Failed(_, _, message) => message.clone(),
        }
    }
}

/// The note beside the new table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Change {
    pub(super) id: u64,
    /// By which the port of a client knows it; empty for an operator's.
    pub(super) ticket: String,
    /// In whose log `followed` is a place.
    pub(super) cluster: u64,
    pub(super) schema: String,
    pub(super) table: String,
    /// What stands behind `ALTER TABLE name`.
    pub(super) change: String,
    pub(super) settings: BTreeMap<String, String>,
    /// In seconds since 1970.
    pub(super) started_s: u64,
    pub(super) followed: Place,
    /// The new table was there, empty or not.
    pub(super) made: bool,
    pub(super) copied: Copied,
    /// So many rows were copied, of about so many.
    pub(super) rows: u64,
    pub(super) rows_in_all: u64,
    pub(super) paused: bool,
    pub(super) ended: Option<Ending>,
    /// By their tickets, the last one first.
    pub(super) earlier: Vec<(String, Ending)>,
}

/// A place in the log, before which all that changed the table is in the new one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Place {
    pub(super) next: u64,
    /// XA transactions that are not decided and left the table alone, as statements name them.
    pub(super) harmless: BTreeSet<String>,
    /// The same goes for all that were committed before this entry, and are not known.
    pub(super) known_from: u64,
}

/// Which rows the new table has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Copied {
    None,
    /// Up to this key.
    To(Vec<KeyText>),
    All,
}

impl Change {
    pub(super) fn name(&self) -> TableName {
        TableName {
            schema: self.schema.clone(),
            table: self.table.clone(),
        }
    }

    pub(super) fn alteration(&self) -> Alteration {
        Alteration {
            schema: self.schema.clone(),
            table: self.table.clone(),
            change: self.change.clone(),
            settings: self.settings.clone(),
        }
    }

    /// Whether somebody asks for what this one does.
    pub(super) fn does(&self, alteration: &Alteration) -> bool {
        !self.ticket.is_empty() && self.ended.is_none() && self.alteration() == *alteration
    }

    /// Of this change and those before it, for the next one.
    pub(super) fn endings(&self) -> Vec<(String, Ending)> {
        let own = self.ended.clone().map(|ended| (self.ticket.clone(), ended));
        let all = own.into_iter().chain(self.earlier.iter().cloned());
        all.take(EARLIER).collect()
    }

    pub(super) fn ending_of(&self, ticket: &str) -> Option<Ending> {
        let mut all = self.endings().into_iter();
        all.find(|(known, _)| known == ticket)
            .map(|(_, ended)| ended)
    }

    /// None if it is no note of this version.
    pub(super) fn read(note: &str) -> Option<Self> {
        serde_json::from_str(note).ok()
    }

    /// For people, with what is done now.
    pub(super) fn told(&self, doing: &str) -> TableChange {
        TableChange {
            id: self.id,
            table: self.name().to_string(),
            change: self.change.clone(),
            rows: self.rows,
            // An estimate, which may be too low.
            rows_in_all: match self.copied {
                Copied::All => self.rows,
                _ => self.rows_in_all.max(self.rows + 1),
            },
            doing: doing.to_owned(),
            ended: self.ended.as_ref().map(Ending::why),
        }
    }

    pub(super) fn note(&self) -> String {
        serde_json::to_string(self).expect("text has no surprises")
    }
}
