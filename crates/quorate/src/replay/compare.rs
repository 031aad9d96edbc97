//! Compares restored tables with the checksums recorded in the backup.

use std::fmt;
use std::time::Duration;

use anyhow::ensure;
use quorate_mysqld::Session;

use crate::say::progress::Progress;
use crate::store::proof::Proof;

/// Timeout for computing a table's checksum. It can be long because nothing else uses this mysqld.
const TABLE_MAX: Duration = Duration::from_secs(24 * 3600);

/// The result of comparing restored tables with the backup's checksums.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Compared {
    pub(crate) equal: usize,
    /// The name, expected checksum and actual checksum of each mismatched table.
    pub(crate) different: Vec<String>,
    /// Number of tables that differ but prove nothing, because the server is not at the GTID set at
    /// which the checksums were taken.
    pub(crate) unknown: usize,
}

impl Compared {
    /// Fails with a list of the mismatched tables, if there are any.
    pub(crate) fn judge(&self) -> anyhow::Result<()> {
        ensure!(
            self.different.is_empty(),
            "these restored tables do not match the checksums recorded in the backup:\n  {}",
            self.different.join("\n  ")
        );
        Ok(())
    }
}

impl fmt::Display for Compared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            equal,
            different,
            unknown,
        } = self;
        match equal + different.len() + unknown {
            0 => f.write_str("the backup has no table checksums to compare"),
            all => {
                write!(
                    f,
                    "{equal} of {all} tables match the checksums recorded in the backup"
                )?;
                match unknown {
                    0 => Ok(()),
                    _ => write!(
                        f,
                        "; {unknown} could not be compared because they changed after their \
                         checksums were taken"
                    ),
                }
            }
        }
    }
}

/// Computes the checksum of each table in `proof`, in one snapshot, and compares it with the
/// recorded one.
pub(crate) async fn compare(mut session: Session, proof: &Proof) -> anyhow::Result<Compared> {
    let same_moment = session.gtid_executed().await? == proof.executed()?;
    session.begin_snapshot(TABLE_MAX).await?;
    let (mut compared, mut progress) = (Compared::default(), Progress::new());
    for (number, table) in proof.tables.iter().enumerate() {
        progress.say(|| format!("compared {number} of {} tables", proof.tables.len()));
        let name = table.name();
        let found = match session.checksum_in_turn(&name).await {
            // The table does not exist in the restored data.
            Err(error) if error.session_is_usable() => None,
            found => Some(found?),
        };
        if found.as_ref() == Some(&table.rows) {
            compared.equal += 1;
        } else if same_moment {
            let found = found.as_deref().unwrap_or("no such table");
            let was = &table.rows;
            compared
                .different
                .push(format!("{name} (expected {was}; found {found})"));
        } else {
            compared.unknown += 1;
        }
    }
    Ok(compared)
}
