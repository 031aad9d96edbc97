//! A table is changed beside itself: a new one is made with the new definition, gets the rows in small steps, and then
//! takes the old one's place (decision 9).

mod clauses;
mod company;
mod conversion;
mod copy;
mod definition;
mod ending;
mod found;
mod lossy;
mod own_schema;
mod plan;
mod statistics;
mod terms;
mod trial;

pub use self::clauses::ClauseError;
pub use self::copy::{Chunk, TableCopy};
pub use self::found::FoundTable;
pub use self::own_schema::{Leftovers, OwnSchema};
pub use self::plan::KeyText;
pub use self::terms::CLIENT_SETTINGS;
pub use self::trial::Trial;

use quorate_mysql_wire::ServerError;

use crate::session::control::ControlError;

/// "Duplicate entry": of a unique key.
const DUPLICATE: [u16; 2] = [1062, 1586];

/// Why a table is not changed beside itself.
#[derive(Debug, thiserror::Error)]
pub enum AlterError {
    /// It cannot be, for a reason that the table or the change has.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Clause(#[from] ClauseError),
    #[error(transparent)]
    Server(#[from] ControlError),
}

impl AlterError {
    /// The server's refusal, as it would be for an `ALTER TABLE` in this schema.
    #[must_use]
    pub fn as_of_table(&self, schema: &str) -> Option<ServerError> {
        /// "Column cannot be null", which an `INSERT` says.
        const NULL: u16 = 1048;
        let Self::Server(error) = self else {
            return None;
        };
        let error = error.server_error()?;
        // That would be a row of one step.
        let message = error
            .message
            .rsplit_once(" at row ")
            .map_or(&*error.message, |(front, _)| front);
        Some(match error.code {
            NULL => ServerError::new(1138, "22004", "Invalid use of NULL value"),
            code => ServerError::new(code, &error.state, message.replace(own_schema::NEW, schema)),
        })
    }

    /// Two rows have the same values of a unique key. One may be outdated.
    #[must_use]
    pub fn is_duplicate(&self) -> bool {
        matches!(self, Self::Server(error) if error.has_code(&DUPLICATE))
    }
}

/// Fails with a reason that the table or the change has.
fn refuse<T>(why: impl Into<String>) -> Result<T, AlterError> {
    Err(AlterError::Refused(why.into()))
}
