//! A logical copy of a running server into an empty one of any series, as it was at one GTID set.
//!
//! # Invariants
//! - Nothing is written on the source, and nothing into the target's binlog.
//! - What is not copied is an error or a note. The target is asked whether every row and object has arrived.
//! - No trigger and no event runs on the target.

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

/// Firewalls of clouds drop a connection that is idle for a few minutes.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// What to copy, and where to.
pub struct FirstCopy {
    /// All of its sessions must be with one server.
    pub source: OpenSession,
    /// Its sessions have all privileges, and the server takes writes.
    pub target: OpenSession,
    /// Number of parts that are copied in parallel. Each server gets one session more.
    pub threads: usize,
    /// Accounts that are left out, as `user` or `user@host`.
    pub skip_accounts: Vec<String>,
}

/// A finished copy.
#[derive(Clone, Debug)]
pub struct Copied {
    /// The transactions whose result the target holds. The caller tells the target so.
    pub executed: GtidSet,
    /// What was left out or translated, in sentences.
    pub notes: Vec<String>,
}

impl FirstCopy {
    /// Makes the copy. If it is cancelled, its sessions end, and with them its locks.
    ///
    /// # Errors
    /// After [`CopyError::Refused`] the target is unchanged. After any other error it may hold a part of the copy.
    pub async fn run(self, progress: &watch::Sender<CopyProgress>) -> Result<Copied, CopyError> {
        // The steps have large futures, which the caller need not hold.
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

        begin("taking a snapshot, which waits for long statements and prepared XA transactions");
        let Snapshot {
            executed,
            definitions,
            accounts,
            table_ids,
        } = Snapshot::take(&mut source, &mut readers, &self.skip_accounts).await?;

        // What the target may refuse comes before the rows, which take hours.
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
            source.run("keep the backup lock", "DO 0").await?;
            target.run("keep a session", "DO 0").await?;
        });
        snapshot::check_tables_unchanged(&mut source, &definitions, &table_ids).await?;
        source.close().await;

        // InnoDB renews statistics in the background and late. Plans would be those for empty tables.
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
