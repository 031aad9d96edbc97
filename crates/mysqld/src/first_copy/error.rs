use crate::session::control::ControlError;

/// Why there is no copy.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// Each reason says what to do.
    #[error("the source cannot be copied:\n- {}", .0.join("\n- "))]
    Refused(Vec<String>),
    #[error("ask the {side}")]
    Server {
        side: &'static str,
        source: ControlError,
    },
    #[error("copy {name}")]
    Object {
        name: String,
        source: Box<CopyError>,
    },
    #[error("the source gave no snapshot in {tries} tries: {why}")]
    NoSnapshot { tries: u32, why: String },
    #[error(
        "{} changed on the source during the copy. Copy again while no DDL runs, or grant BACKUP_ADMIN, \
         with which the copy makes DDL wait",
        .0.join(", ")
    )]
    Changed(Vec<String>),
    #[error("the target does not take these objects. Repair or drop them on the source:\n- {}", .0.join("\n- "))]
    NotCreated(Vec<String>),
    #[error(
        "the rows differ after the copy: the source gave {source_rows}, the target has {target_rows}. If the \
         numbers are equal, the target changed a value, such as text that is invalid in its character set or an \
         ENUM label with an emoji"
    )]
    Differs { source_rows: u64, target_rows: u64 },
    #[error(
        "a row needs a statement of {bytes} bytes, and the target's max_allowed_packet is {bytes_max}. Raise it"
    )]
    RowTooLarge { bytes: usize, bytes_max: usize },
    #[error("a task of the copy ended early")]
    Task(#[source] tokio::task::JoinError),
}

impl CopyError {
    /// Says which table, program or account the error is about.
    pub(crate) fn about(self, name: &impl ToString) -> Self {
        Self::Object {
            name: name.to_string(),
            source: Box::new(self),
        }
    }

    pub(crate) fn refusal(&self) -> Option<&quorate_mysql_wire::ServerError> {
        match self {
            Self::Server { source, .. } => source.server_error(),
            Self::Object { source, .. } => source.refusal(),
            _ => None,
        }
    }

    /// Whether a server refused with one of these codes.
    pub(crate) fn has_code(&self, codes: &[u16]) -> bool {
        self.refusal()
            .is_some_and(|error| codes.contains(&error.code))
    }

    /// Whether the account lacks a privilege.
    pub(crate) fn is_denied(&self) -> bool {
        self.has_code(&[1044, 1045, 1142, 1227])
    }
}
