use crate::session::control::{ControlError, Session};

/// A transaction in InnoDB's list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    pub session: u64,
    /// Otherwise it runs, waits for a lock or an ACK, or is on its way to the binlog.
    pub rolls_back: bool,
}

impl Session {
    /// The open transactions of other sessions; not those of the server's own threads, nor prepared ones
    /// (XA) without a session.
    ///
    /// None if InnoDB showed an older list: it renews the list only after 100 ms without a reader, in
    /// whatever session.
    ///
    /// # Errors
    /// If the server does not answer so.
    pub async fn open_transactions(
        &mut self,
    ) -> Result<Option<Vec<OpenTransaction>>, ControlError> {
        self.open_transactions_with("").await
    }

    /// Of a server that is read-only and no replica: whether a transaction may have written rows and is still open. If
    /// it is one of XA, it can still be prepared and committed. With `end` their sessions are ended.
    ///
    /// # Errors
    /// If the server refuses, or does not answer.
    pub async fn has_open_writes(&mut self, end: bool) -> Result<bool, ControlError> {
        let written = " AND (trx_rows_modified > 0 OR trx_mysql_thread_id = CONNECTION_ID())";
        let Some(open) = self.open_transactions_with(written).await? else {
            return Ok(true);
        };
        for transaction in open.iter().filter(|_| end) {
            self.end_session("end a transaction", transaction.session)
                .await?;
        }
        Ok(open.iter().any(|one| !one.rolls_back))
    }

    async fn open_transactions_with(
        &mut self,
        condition: &str,
    ) -> Result<Option<Vec<OpenTransaction>>, ControlError> {
        let what = "list the open transactions";
        // A list that has this very statement, in a transaction of ours, was made for it.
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
