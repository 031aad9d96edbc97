use quorate_binlog::{ChecksumAlgorithm, EventError, FormatDescription};
use quorate_types::{BinlogSource, Epoch, GtidSet, LogIndex};

/// Where the feed begins for who has nothing, and the only file that may be asked for by name.
pub const START_FILE: &str = "quorate.000000";
/// Reported as the current file: consumers must not mistake it for a place to dump from.
pub(super) const END_FILE: &str = "quorate.end";
/// Where the first event of any file begins.
pub(super) const FIRST_POSITION: u64 = 4;
/// A file that reached this position is not gone on with. The largest transaction that a server
/// takes here (2 GiB) then still ends below the 4 GiB that fit into an event's header.
pub(super) const FILE_BYTES_MAX: u64 = 2 << 30;

/// A file that exists in the stream of one consumer only.
///
/// Its name comes from its content, so every node's feed gives the same transactions the same
/// file. Consumers may archive files under their names: the file of a name may grow, and never has
/// other transactions. A new one begins with each epoch and each file of the source, since the
/// logical clocks of the parallel applier start over there.
#[derive(Clone, Debug)]
pub(super) struct VirtualFile {
    pub(super) name: String,
    /// The last event that was sent ends here.
    pub(super) position: u64,
    /// How the source ends its events.
    pub(super) source_algorithm: ChecksumAlgorithm,
    /// What it holds; none in the file that stands in while there is nothing.
    of: Option<(Epoch, BinlogSource)>,
}

/// Where a consumer is in the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place<'a> {
    /// It had nothing when it came, so it gets all transactions of each file.
    pub(super) from_scratch: bool,
    /// The entry of its next transaction.
    pub(super) index: LogIndex,
    /// Its transactions by now, which are left out.
    pub(super) executed: &'a GtidSet,
}

impl VirtualFile {
    /// The file for an epoch's transactions of one file of the source, and their format; none if
    /// the current one goes on.
    pub(super) fn next(
        current: Option<&Self>,
        epoch: Epoch,
        source: &BinlogSource,
        place: Place<'_>,
        bytes_max: u64,
    ) -> Result<Option<(Self, FormatDescription)>, EventError> {
        let same = current.filter(|file| {
            file.of
                .as_ref()
                .is_some_and(|(of, file)| *of == epoch && file == source)
        });
        if same.is_some_and(|file| file.position < bytes_max) {
            return Ok(None);
        }
        let is_whole = place.from_scratch && same.is_none();
        let format = FormatDescription::parse(source.format.clone())?;
        let file = Self {
            name: name(epoch, &source.file, (!is_whole).then_some(place)),
            position: FIRST_POSITION,
            source_algorithm: format.algorithm,
            of: Some((epoch, source.clone())),
        };
        Ok(Some((file, format)))
    }

    /// The file that a stream stands in before its first transaction.
    pub(super) fn start() -> Self {
        Self {
            name: START_FILE.to_owned(),
            position: FIRST_POSITION,
            source_algorithm: ChecksumAlgorithm::Crc32,
            of: None,
        }
    }
}

/// The name of a file, which begins at a place unless it has all of the source's file.
///
/// Names sort as the log does, as far as numbers of equal length go. Behind the last dot is a
/// number, as in a server's names: some consumers end with an error otherwise.
fn name(epoch: Epoch, source_file: &str, begins_at: Option<Place<'_>>) -> String {
    let number: String = source_file
        .rsplit('.')
        .next()
        .unwrap_or_default()
        .chars()
        .filter(|letter| letter.is_ascii_alphanumeric())
        .take(32)
        .collect();
    let Some(place) = begins_at else {
        return format!("quorate.{epoch}.{number}");
    };
    let left_out = crc32fast::hash(place.executed.to_string().as_bytes());
    let index = place.index.0;
    format!("quorate.{epoch}.{number}-{index:012}.{left_out:010}")
}

#[cfg(test)]
mod tests {
    use quorate_binlog::build::EventBuilder;

    use super::*;
    use crate::testing::epoch;

    fn source(file: &str) -> BinlogSource {
        BinlogSource {
            file: file.into(),
            format: EventBuilder::new(1).format_description("9.7.4", 0),
        }
    }

    fn next(current: Option<&VirtualFile>, epoch: Epoch, file: &str) -> Option<VirtualFile> {
        let place = Place {
            from_scratch: true,
            index: LogIndex(5),
            executed: &GtidSet::new(),
        };
        VirtualFile::next(current, epoch, &source(file), place, 1000)
            .unwrap()
            .map(|(file, _)| file)
    }

    #[test]
    fn a_file_begins_with_each_epoch_source_file_and_too_many_bytes() {
        let mut first = next(None, epoch(4, 17), "binlog.000003").unwrap();
        assert_eq!(first.name, "quorate.4-17.000003");
        assert!(next(Some(&first), epoch(4, 17), "binlog.000003").is_none());
        let other = next(Some(&first), epoch(4, 17), "binlog.000004").unwrap();
        assert_eq!(other.name, "quorate.4-17.000004");
        let other = next(Some(&first), epoch(5, 30), "binlog.000003").unwrap();
        assert_eq!(other.name, "quorate.5-30.000003");
        first.position = 1000;
        let second = next(Some(&first), epoch(4, 17), "binlog.000003").unwrap();
        assert_eq!(second.name, "quorate.4-17.000003-000000000005.0000000000");
        assert_eq!(second.position, 4);
        assert!(next(Some(&second), epoch(4, 17), "binlog.000003").is_none());
        let after_start = next(Some(&VirtualFile::start()), epoch(4, 17), "binlog.000003");
        assert_eq!(after_start.unwrap().name, "quorate.4-17.000003");
    }
}
