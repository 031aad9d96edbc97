//! The state of an online schema change, which is stored in the progress row so that the next
//! primary can resume it, and its error type.

use std::collections::{BTreeMap, BTreeSet};

use quorate_mysql_wire::ServerError;
use quorate_mysqld::TableName;
use quorate_sql::without_literals;
use quorate_types::{SchemaChangeProgress, SchemaChangeSpec, error_chain, without_values};
use serde::{Deserialize, Serialize};

use crate::sql::{AlterError, ExpectedDefinitions, KeyText, OnlineAlterRejectionReason};

/// An error in an online schema change, classified by how the worker must react.
#[derive(Debug, thiserror::Error)]
pub(super) enum SchemaChangeError {
    /// A transient failure. The current or the next primary resumes from the progress row.
    #[error("{0}")]
    Interrupted(String),
    /// The shadow table can no longer be brought up to date, so the copy must restart from the
    /// beginning.
    #[error("{0}")]
    RestartCopy(String),
    /// Two rows collide on a unique key of the shadow table. This may be transient, because one of
    /// them may be outdated.
    #[error(transparent)]
    DuplicateKey(AlterError),
    /// The schema change has failed permanently, and the table is left unchanged.
    #[error(transparent)]
    Fatal(AlterError),
}

impl SchemaChangeError {
    /// Treats any error as an interruption. Use this for steps whose outcome can be determined
    /// afterwards from the progress row and the tables on the server.
    pub(super) fn interrupted(error: impl std::error::Error) -> Self {
        Self::Interrupted(error_chain(&error))
    }

    pub(super) fn fatal(reason: OnlineAlterRejectionReason) -> Self {
        Self::Fatal(AlterError::Refused(reason))
    }
}

impl From<AlterError> for SchemaChangeError {
    fn from(error: AlterError) -> Self {
        match &error {
            _ if error.is_duplicate() => Self::DuplicateKey(error),
            _ if error.is_transient() => Self::Interrupted(error_chain(&error)),
            _ => Self::Fatal(error),
        }
    }
}

impl From<quorate_mysqld::AdminSessionError> for SchemaChangeError {
    fn from(error: quorate_mysqld::AdminSessionError) -> Self {
        AlterError::from(error).into()
    }
}

/// The number of outcomes of earlier schema changes that are kept. A proxy may ask for an outcome
/// after the next change has started.
const OUTCOMES_KEPT: usize = 16;

/// MySQL's `ER_ALTER_OPERATION_NOT_SUPPORTED_REASON`: the error for a change that needs a plain `ALTER TABLE`.
pub(super) const ALTER_NOT_SUPPORTED: u16 = 1846;

/// The final outcome of an online schema change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum SchemaChangeOutcome {
    Changed,
    /// The table is unchanged. Holds the MySQL error code, the SQLSTATE and the message.
    Failed(u16, String, String),
}

impl SchemaChangeOutcome {
    pub(super) fn failed(error: &AlterError, schema: &str) -> Self {
        match error.to_plain_alter_error(schema) {
            Some(error) => Self::Failed(error.code, error.state, error.message),
            None if error.requires_plain_alter() => {
                Self::Failed(ALTER_NOT_SUPPORTED, "0A000".to_owned(), error_chain(error))
            }
            None => Self::Failed(
                ServerError::UNKNOWN_ERROR,
                "HY000".to_owned(),
                error_chain(error),
            ),
        }
    }

    pub(super) fn stopped() -> Self {
        Self::Failed(
            ServerError::INTERRUPTED,
            "70100".to_owned(),
            "the online schema change was stopped on request".to_owned(),
        )
    }

    /// Returns the failure message without values, or an empty string if the change succeeded.
    pub(super) fn failure_message(&self) -> String {
        match self {
            Self::Changed => String::new(),
            Self::Failed(_, _, message) => without_values(message),
        }
    }
}

/// The state of an online schema change. It is stored as JSON in the progress row next to the
/// shadow table, so its field names must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SchemaChangeState {
    pub(super) id: u64,
    /// The id by which the requesting client's proxy refers to this change. Empty for an admin
    /// request.
    pub(super) ticket: String,
    /// The id of the cluster whose Raft log `followed` refers to.
    pub(super) cluster: u64,
    pub(super) schema: String,
    pub(super) table: String,
    /// The clauses that follow `ALTER TABLE name`.
    pub(super) change: String,
    pub(super) settings: BTreeMap<String, String>,
    /// The start time, in seconds since the Unix epoch.
    pub(super) started_s: u64,
    pub(super) followed: ShadowTableCheckpoint,
    /// Whether the shadow table has been created, and an older release could continue to fill it.
    pub(super) made: bool,
    /// Whether the shadow table has been created, and is filled by a key that older releases would not use in the same
    /// way. They see only that `made` is false, and restart the copy instead of misreading `copied`.
    #[serde(default)]
    pub(super) made_with_extended_key: bool,
    /// The definitions that the cutover checks, once the shadow table exists. Older releases neither write nor keep
    /// this field. Their shadow tables may be inexact, so a change without it is restarted.
    #[serde(default)]
    pub(super) expected: Option<ExpectedDefinitions>,
    pub(super) copied: ShadowTableCopyProgress,
    /// The number of rows copied so far.
    pub(super) rows: u64,
    /// The estimated total number of rows.
    pub(super) rows_in_all: u64,
    pub(super) paused: bool,
    pub(super) ended: Option<SchemaChangeOutcome>,
    /// The tickets and outcomes of earlier schema changes, newest first.
    pub(super) earlier: Vec<(String, SchemaChangeOutcome)>,
}

/// A position in the Raft log. All changes to the table before it are reflected in the rows that
/// the shadow table has so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShadowTableCheckpoint {
    pub(super) next: u64,
    /// The ids of prepared XA transactions that did not modify the table, written as in XA
    /// statements.
    pub(super) harmless: BTreeSet<String>,
    /// The log index before which an `XA COMMIT` of an unknown transaction can be ignored, because
    /// it happened before the first row was copied.
    pub(super) known_from: u64,
}

/// The range of rows that has been copied into the shadow table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ShadowTableCopyProgress {
    None,
    /// All rows up to and including this key.
    To(Vec<KeyText>),
    All,
}

impl SchemaChangeState {
    pub(super) fn table_name(&self) -> TableName {
        TableName {
            schema: self.schema.clone(),
            table: self.table.clone(),
        }
    }

    pub(super) fn alteration(&self) -> SchemaChangeSpec {
        SchemaChangeSpec {
            schema: self.schema.clone(),
            table: self.table.clone(),
            change: self.change.clone(),
            settings: self.settings.clone(),
        }
    }

    /// Returns whether this is a running change, requested by a client, that does exactly what
    /// `alteration` asks for.
    pub(super) fn is_running_for(&self, alteration: &SchemaChangeSpec) -> bool {
        !self.ticket.is_empty() && self.ended.is_none() && self.alteration() == *alteration
    }

    /// Returns the tickets and outcomes of this change, if it has ended, and of earlier ones,
    /// newest first.
    pub(super) fn outcomes(&self) -> Vec<(String, SchemaChangeOutcome)> {
        let current = self.ended.clone().map(|ended| (self.ticket.clone(), ended));
        let all = current.into_iter().chain(self.earlier.iter().cloned());
        all.take(OUTCOMES_KEPT).collect()
    }

    pub(super) fn outcome_of(&self, ticket: &str) -> Option<SchemaChangeOutcome> {
        let mut all = self.outcomes().into_iter();
        all.find(|(candidate, _)| candidate == ticket)
            .map(|(_, ended)| ended)
    }

    /// Parses the content of the progress row. Returns `None` if this version does not understand
    /// it.
    pub(super) fn from_json(json: &str) -> Option<Self> {
        serde_json::from_str(json).ok()
    }

    /// Returns the progress of the change for the node's status. `activity` describes the current
    /// activity, and completes a sentence such as "the change of app.t …".
    pub(super) fn to_status(&self, activity: &str) -> SchemaChangeProgress {
        SchemaChangeProgress {
            id: self.id,
            table: self.table_name().to_string(),
            change: without_literals(&self.change),
            rows: self.rows,
            // The total is an estimate and may be too low.
            rows_in_all: match self.copied {
                ShadowTableCopyProgress::All => self.rows,
                _ => self.rows_in_all.max(self.rows + 1),
            },
            doing: activity.to_owned(),
            ended: self
                .ended
                .as_ref()
                .map(SchemaChangeOutcome::failure_message),
        }
    }

    /// Serializes the state for the progress row.
    pub(super) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("the schema change state serializes to JSON")
    }
}
