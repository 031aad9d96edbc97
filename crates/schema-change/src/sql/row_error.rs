//! Translates an error of the `INSERT` that copies rows into the error of a plain `ALTER TABLE`.

use quorate_mysql_wire::{QueryError, ServerError};
use quorate_mysqld::{AdminSession, AdminSessionError};

use super::copy::{COPY_ACTION, ShadowTableCopy};
use super::{AlterError, OnlineAlterRejectionReason};

const ER_BAD_NULL_ERROR: u16 = 1048;
const ER_INVALID_USE_OF_NULL: u16 = 1138;
const WARN_DATA_TRUNCATED: u16 = 1265;
const ER_DATA_TOO_LONG: u16 = 1406;
/// Errors for a value that does not fit into a functional or multi-valued index.
const FUNCTIONAL_INDEX_CODES: [u16; 7] = [3751, 3752, 3903, 3904, 3905, 3906, 3907];
/// Errors for an invalid value whose SQLSTATE is not in class 22 (data exception).
const OTHER_INVALID_VALUE_CODES: [u16; 6] = [WARN_DATA_TRUNCATED, 1301, 1366, 1411, 1525, 3819];

impl ShadowTableCopy {
    /// Returns the error that a plain `ALTER TABLE` reports instead of `error`, or a refusal if it may report none.
    ///
    /// `chunk` is the condition of the chunk that failed. Rows that are copied again by key have no known position,
    /// so their errors have no row number.
    pub(super) async fn translate_row_error(
        &self,
        session: &mut AdminSession,
        error: AdminSessionError,
        chunk: Option<&str>,
    ) -> Result<AlterError, AdminSessionError> {
        let Some(mut plain) = error.server_error().cloned() else {
            return Ok(error.into());
        };
        let mut row = None;
        if let Some((text, number)) = plain.message.rsplit_once(" at row ")
            && let Ok(number) = number.parse::<u64>()
        {
            row = Some(number);
            plain.message = text.to_owned();
        }
        if self.plain_alter_may_succeed(&plain) {
            let detail = quorate_types::without_values(&plain.message);
            return Ok(OnlineAlterRejectionReason::RowNotReproducible { detail }.into());
        }
        let mut columns = self.plan.values.iter();
        let column = columns.find(|(name, _)| names_column(&plain, name));
        match (plain.code, column) {
            (ER_BAD_NULL_ERROR, _) if !self.expected.uses_copy_algorithm => {
                plain =
                    ServerError::new(ER_INVALID_USE_OF_NULL, "22004", "Invalid use of NULL value");
            }
            (ER_BAD_NULL_ERROR, Some((name, value))) => {
                plain = data_truncated(name);
                if let Some(condition) = chunk {
                    row = self.find_null(session, value, condition).await?;
                }
            }
            (ER_DATA_TOO_LONG, Some((name, _))) if self.plan.fixed_length.contains(name) => {
                plain = data_truncated(name);
            }
            _ => {}
        }
        if let (Some(row), Some(_)) = (row, chunk) {
            // The shadow table holds exactly the rows that precede the chunk.
            let sql = format!("SELECT COUNT(*) + {row} FROM {}", self.shadow_rows.name);
            if let Some(number) = session.run(COPY_ACTION, &sql).await?.scalar() {
                plain.message = format!("{} at row {number}", plain.message);
            }
        }
        Ok(AlterError::Server(AdminSessionError::Query {
            action: COPY_ACTION,
            source: QueryError::Server(plain),
        }))
    }

    /// Returns whether a plain `ALTER TABLE` may keep the row that caused `error`. An in-place change converts no value,
    /// and evaluates expressions only for the indexes that it builds.
    fn plain_alter_may_succeed(&self, error: &ServerError) -> bool {
        let old = &self.definitions.old;
        let mut generated = old.columns.iter().filter(|column| column.is_generated);
        match error.code {
            _ if self.expected.uses_copy_algorithm => false,
            ER_BAD_NULL_ERROR => generated.any(|column| names_column(error, &column.name)),
            code if FUNCTIONAL_INDEX_CODES.contains(&code) => !old.expressions.is_empty(),
            code => error.state.starts_with("22") || OTHER_INVALID_VALUE_CODES.contains(&code),
        }
    }

    /// Returns the position, counted from 1, of the first row of a chunk for which `value` is NULL.
    async fn find_null(
        &self,
        session: &mut AdminSession,
        value: &str,
        condition: &str,
    ) -> Result<Option<u64>, AdminSessionError> {
        let sql = format!(
            "SELECT /*+ {} */ {value} IS NULL FROM {} WHERE {condition}",
            self.original_rows.hints(),
            self.original_rows.source(),
        );
        let result = session.run(COPY_ACTION, &sql).await?;
        let mut rows = result.rows.iter();
        let position = rows.position(|row| row.text(0).as_deref() == Some("1"));
        Ok(position.map(|at| at as u64 + 1))
    }
}

fn names_column(error: &ServerError, name: &str) -> bool {
    error.message.contains(&format!("olumn '{name}'"))
}

fn data_truncated(column: &str) -> ServerError {
    let message = format!("Data truncated for column '{column}'");
    ServerError::new(WARN_DATA_TRUNCATED, "01000", message)
}
