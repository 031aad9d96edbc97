//! Searches the definitions of stored routines for statements that could write.

use crate::session::admin::{AdminSession, AdminSessionError};

impl AdminSession {
    /// Returns whether a stored procedure may start a read-write transaction, which it can do even
    /// if the caller's transactions are read-only. Ignores the `sys` schema.
    ///
    /// # Errors
    /// If the query fails.
    pub async fn has_read_write_procedures(&mut self) -> Result<bool, AdminSessionError> {
        self.has_routine_matching("PROCEDURE", "read_only|read[^a-z0-9]+write")
            .await
    }

    /// Returns whether a stored function may write, based on the keywords in its definition.
    ///
    /// # Errors
    /// If the query fails.
    pub async fn has_writing_functions(&mut self) -> Result<bool, AdminSessionError> {
        self.has_routine_matching("FUNCTION", "insert|update|delete|replace|call")
            .await
    }

    async fn has_routine_matching(
        &mut self,
        kind: &str,
        pattern: &str,
    ) -> Result<bool, AdminSessionError> {
        let action = "search the definitions of stored routines";
        let sql = format!(
            "SELECT COUNT(*) FROM information_schema.ROUTINES WHERE ROUTINE_TYPE = '{kind}' \
             AND ROUTINE_SCHEMA <> 'sys' AND REGEXP_LIKE(ROUTINE_DEFINITION, '{pattern}', 'i')"
        );
        let count = self.run(action, &sql).await?.scalar();
        let count = count.ok_or(AdminSessionError::UnexpectedResponse { action })?;
        Ok(count != "0")
    }
}
