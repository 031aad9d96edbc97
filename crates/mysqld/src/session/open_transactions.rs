//! Lists the open InnoDB transactions of other sessions, and detects when InnoDB returns a stale
//! list.

use crate::session::control::{ControlError, Session};

/// An open transaction from `information_schema.innodb_trx`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    pub session: u64,
    /// Whether the transaction is being rolled back. Otherwise it is running, waiting for a lock or
    /// an ACK, or about to be written to the binlog.
    pub rolls_back: bool,
}

impl Session {
    /// Lists the open transactions of other sessions. Excludes those of internal threads, and
    /// prepared XA transactions without a session.
    ///
    /// Returns `None` if InnoDB served a stale list. It refreshes the list only after no session
    /// has read it for 100 ms.
    ///
    /// # Errors
    /// If a query fails.
    pub async fn open_transactions(
        &mut self,
    ) -> Result<Option<Vec<OpenTransaction>>, ControlError> {
        self.open_transactions_with("").await
    }

    /// Returns whether a transaction that has modified rows may still be open, on a read-only
    /// server that is not a replica. An open XA transaction could still be prepared and committed
    /// despite `super_read_only`. With `end`, also kills the sessions of those transactions.
    ///
    /// # Errors
    /// If a statement fails.
    pub async fn has_open_writes(&mut self, end: bool) -> Result<bool, ControlError> {
        let written = " AND (trx_rows_modified > 0 OR trx_mysql_thread_id = CONNECTION_ID())";
        let Some(open) = self.open_transactions_with(written).await? else {
            return Ok(true);
        };
        for transaction in open.iter().filter(|_| end) {
            self.end_session("kill a session with an open transaction", transaction.session)
                .await?;
        }
        Ok(open.iter().any(|one| !one.rolls_back))
    }

    async fn open_transactions_with(
        &mut self,
        condition: &str,
    ) -> Result<Option<Vec<OpenTransaction>>, ControlError> {
        let what = "list the open transactions";
        // Tag the query with a unique number. If the list shows this tag in our own transaction, it
        // is fresh.
        self.looks += 1;
        let sql = format!(
            "SELECT trx_mysql_thread_id, trx_state = 'ROLLING BACK', LOCATE('look {}.', trx_query) \
             FROM information_schema.innodb_trx WHERE trx_mysql_thread_id <> 0{condition}",
            self.looks
        );
        self.run(what, "START TRANSACTION WITH CONSISTENT SNAPSHOT")
            .await?;
        let result = self.run(what, &sql).await;
        self.run(what, "COMMIT").await?;

        let (mut is_new, mut others) = (false, Vec::new());
        for row in &result?.rows {
            let number = |i| row.text(i).and_then(|text| text.parse::<u64>().ok());
            let session = number(0).ok_or(ControlError::Answer { what })?;
            if session == self.id() {
                is_new = number(2).is_some_and(|place| place > 0);
                continue;
            }
            others.push(OpenTransaction {
                session,
                rolls_back: number(1) == Some(1),
            });
        }
        Ok(is_new.then_some(others))
    }
}
