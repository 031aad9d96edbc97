//! Selects the transactions of one archive file that a restore needs, and checks that they are
//! intact.

use std::path::Path;

use chrono::{DateTime, Utc};
use quorate_types::GtidSet;

use super::MOMENT;
use crate::store::archive::ArchivedFile;
use crate::store::examine::{Damaged, Place, examine_all};
use crate::store::moment::Moment;

/// The part of one archive file that a restore needs.
pub(super) struct Needed {
    /// The file's transactions, up to the last one that the restore target includes.
    pub(super) places: Vec<Place>,
    pub(super) fault: Option<Fault>,
}

/// Corruption in an archive file that prevents reaching the restore target.
pub(super) struct Fault {
    pub(super) what: String,
    /// The latest time that can be restored without the lost transactions.
    pub(super) before: DateTime<Utc>,
}

impl Needed {
    /// Reads and checks the file, and selects its transactions up to the target `end`. `surely`
    /// holds the transactions in the backup, so losing those from the file is harmless.
    pub(super) fn look(
        path: &Path,
        file: &ArchivedFile,
        end: Moment,
        surely: &GtidSet,
    ) -> anyhow::Result<Self> {
        let mut places = Vec::new();
        let found = examine_all(path, |place| places.push(*place))?;
        let listed = file.gtids()?;
        let lost = listed.difference(&found.gtids).difference(surely);
        let mut good = places.len();
        if let Some(damage) = &found.damage {
            good = places.partition_point(|place| place.end <= damage.at);
            // After corruption, trust only transactions that the catalog lists: the `.open` file
            // may have lost others unnoticed.
            places.retain(|place| place.end <= damage.at || listed.contains(place.gtid));
        }
        let needed = match end {
            Moment::Latest => places.len(),
            Moment::Gtid(gtid) => {
                let last = places.iter().position(|place| place.gtid == gtid);
                last.map_or(places.len(), |last| last + 1)
            }
            Moment::Time(at) => {
                let has = |place: &Place| place.committed <= at || surely.contains(place.gtid);
                places.iter().rposition(has).map_or(0, |last| last + 1)
            }
        };
        let before = last_moment(file, found.damage.as_ref(), places.split_at(good), surely);
        let needs_lost = needed > good
            || match end {
                Moment::Latest => true,
                Moment::Gtid(gtid) => lost.contains(gtid),
                Moment::Time(at) => at > before,
            };
        let fault = (needs_lost && !lost.is_empty()).then(|| {
            let what = found.damage.map(|damage| damage.to_string());
            let what = what.unwrap_or_else(|| format!("transactions {lost} are missing"));
            let what = format!("{} is corrupt: {what}", path.display());
            Fault { what, before }
        });
        places.truncate(needed);
        Ok(Self { places, fault })
    }
}

/// Returns the latest time that precedes the corrupt transaction and all later ones that are not in
/// the backup, as far as their commit times are readable.
fn last_moment(
    file: &ArchivedFile,
    damage: Option<&Damaged>,
    (good, behind): (&[Place], &[Place]),
    surely: &GtidSet,
) -> DateTime<Utc> {
    let damaged = damage.and_then(|damage| damage.committed);
    let before = match (damaged, good.last()) {
        (Some(committed), _) => committed - MOMENT,
        (None, Some(last)) => last.committed,
        (None, None) => file.first - MOMENT,
    };
    let behind = behind.iter().filter(|place| !surely.contains(place.gtid));
    let next = behind.map(|place| place.committed - MOMENT).min();
    next.map_or(before, |next| before.min(next))
}
