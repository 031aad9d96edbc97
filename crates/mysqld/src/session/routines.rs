//! Searches the definitions of stored routines for statements that could write.

use crate::session::control::{ControlError, Session};

impl Session {
    /// Returns whether a stored procedure may start a read-write transaction, which it can do even
    /// if the caller's transactions are read-only. Ignores the `sys` schema.
    ///
    /// # Errors
    /// If the query fails.
    pub async fn has_procedures_that_ask_to_write(&mut self) -> Result<bool, ControlError> {
        self.has_routine("PROCEDURE", "read_only|read[^a-z0-9]+write")
            .await
    }

    /// Returns whether a stored function may write, based on the keywords in its definition.
    ///
    /// # Errors
    /// If the query fails.
    pub async fn has_functions_that_write(&mut self) -> Result<bool, ControlError> {
        self.has_routine("FUNCTION", "insert|update|delete|replace|call")
            .await
    }

    async fn has_routine(&mut self, kind: &str, words: &str) -> Result<bool, ControlError> {
        let what = "search the definitions of stored routines";
        let sql = format!(
            "SELECT COUNT(*) FROM information_schema.ROUTINES WHERE ROUTINE_TYPE = '{kind}' \
             AND ROUTINE_SCHEMA <> 'sys' AND REGEXP_LIKE(ROUTINE_DEFINITION, '{words}', 'i')"
        );
        let count = self.run(what, &sql).await?.scalar();
        let count = count.ok_or(ControlError::Answer { what })?;
        Ok(count != "0")
    }
}
