//! The initial copy: a logical copy of a running MySQL server into an empty one, consistent with
//! one GTID set.
//!
//! `quorate follow` uses it to load the data of an external source before replication starts. The
//! two servers may belong to different MySQL release series. The copy includes schemas, rows,
//! stored programs and accounts.
//!
//! # Invariants
//! - Nothing is written to the source, and nothing is written to the target's binlog.
//! - Anything that is not copied is reported as an error or as a note to the user. Every row and
//!   object is verified on the target.
//! - No trigger or event runs on the target during the copy.

mod accounts;
mod checks;
mod definitions;
mod error;
mod grants;
mod json;
mod link;
mod objects;
mod parts;
mod programs;
mod rows;
mod snapshot;
mod table;
mod text;

use std::pin::pin;
use std::time::Duration;

use quorate_types::GtidSet;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::first_copy::accounts::AccountPlan;
use crate::first_copy::definitions::{Definitions, Kind};
pub use crate::first_copy::error::CopyError;
use crate::first_copy::link::Link;
pub use crate::first_copy::link::OpenSession;
pub use crate::first_copy::rows::CopyProgress;
use crate::first_copy::snapshot::Snapshot;

/// The interval between keepalive queries on idle sessions. Cloud firewalls drop connections that
/// are idle for a few minutes.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The parameters of an initial copy from a source server to an empty target server.
pub struct FirstCopy {
    /// Opens sessions on the source. All of them must connect to the same server.
    pub source: OpenSession,
    /// Opens sessions on the target. They must have all privileges, and the server must be
    /// writable.
    pub target: OpenSession,
    /// The number of chunks that are copied in parallel. The copy opens this many sessions on each
    /// server, plus one.
    pub threads: usize,
    /// The accounts to exclude from the copy, as `user` or `user@host`.
    pub skip_accounts: Vec<String>,
}

/// The result of a completed initial copy.
#[derive(Clone, Debug)]
pub struct Copied {
    /// The transactions whose effects the target now contains. The caller must add them to the
    /// target's `gtid_executed`.
    pub executed: GtidSet,
    /// Notes for the user about what was skipped or translated, each in complete sentences.
    pub notes: Vec<String>,
}

impl FirstCopy {
    /// Runs the copy. Dropping the future closes the copy's sessions, which releases its locks.
    ///
    /// # Errors
    /// After [`CopyError::Refused`] the target is unchanged. After any other error it may contain a
    /// partial copy.
    pub async fn run(self, progress: &watch::Sender<CopyProgress>) -> Result<Copied, CopyError> {
        // The future is large, so box it to keep the caller's future small.
        Box::pin(self.copy(progress)).await
    }

    async fn copy(self, progress: &watch::Sender<CopyProgress>) -> Result<Copied, CopyError> {
        let begin = |doing| progress.send_modify(|progress| progress.doing = doing);
        begin("checking both servers");
        let mut source = Link::to_source(&self.source).await?;
        let mut target = Link::to_target(&self.target).await?;
        let mut notes = checks::check(&mut source, &mut target, &self.skip_accounts).await?;
        let (mut readers, mut writers) = (Vec::new(), Vec::new());
        for _ in 0..self.threads.max(1) {
            readers.push(Link::to_source(&self.source).await?);
            writers.push(Link::to_target(&self.target).await?);
        }

        begin("taking a snapshot (waits for long-running statements and prepared XA transactions)");
        let Snapshot {
            executed,
            definitions,
            accounts,
            table_ids,
        } = Snapshot::take(&mut source, &mut readers, &self.skip_accounts).await?;

        // Create the objects that the target may reject before copying the rows, which can take
        // hours.
        begin("creating tables and accounts");
        let accounts = AccountPlan::make(&mut source, &mut target, accounts, &mut notes).await?;
        objects::create_tables(&mut target, &definitions, &mut notes).await?;
        accounts.create_new(&mut target).await?;
        programs::create_all(&mut target, definitions.of(Kind::is_routine)).await?;
        objects::create_views(&mut target, &definitions, &accounts, &mut notes).await?;
        accounts
            .set_new_default_roles(&mut target, &mut notes)
            .await?;
        notes.extend(objects::without_definer(&definitions, &accounts));

        notes.extend(objects::with_missing_functions(&mut target, &definitions).await?);

        begin("copying rows");
        let tables = parts::sized_tables(&mut source, &definitions).await?;
        let mut copying = pin!(parts::copy(tables, readers, writers, progress));
        notes.extend(loop {
            if let Ok(copied) = timeout(IDLE_MAX, &mut copying).await {
                break copied?;
            }
            source.run("keep the session with the backup lock alive", "DO 0").await?;
            target.run("keep the session alive", "DO 0").await?;
        });
        snapshot::check_tables_unchanged(&mut source, &definitions, &table_ids).await?;
        source.close().await;

        // InnoDB updates statistics in the background, after a delay. Until then the optimizer
        // would treat the tables as empty.
        begin("analyzing tables");
        for table in definitions.of(|kind| kind == Kind::Table) {
            let sql = format!("ANALYZE LOCAL TABLE {}", table.name.quoted());
            target.run("analyze a table", sql).await?;
        }

        begin("creating triggers and events");
        let acts = |kind| matches!(kind, Kind::Trigger | Kind::Event);
        programs::create_all(&mut target, definitions.of(acts)).await?;
        let arrived = Definitions::list(&mut target).await?;
        objects::finish(&mut target, &definitions, &arrived, &mut notes).await?;
        accounts.change_existing(&mut target, &mut notes).await?;
        target.close().await;
        Ok(Copied { executed, notes })
    }
}
