//! The marker file, which ties a data directory to one node of one cluster (protocol 3.7).

use std::fmt::Write as _;
use std::str::FromStr;

use quorate_types::{
    ClusterId, Epoch, GtidSet, Incarnation, LeaderId, LogId, LogIndex, NodeId, Term,
};

/// The content of the marker file in a data directory: the owning node, and the state that repair
/// needs before mysqld may start again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatadirMarker {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// Incremented at each start of the node. If it differs from the counter in the Raft directory,
    /// one of the two directories was restored from a disk image.
    pub start_counter: u64,
    /// The last epoch in which this server was writable. Recorded before `super_read_only` is
    /// turned off.
    pub last_epoch: Option<Epoch>,
    /// The GTIDs that the server had executed and synced when it last started to replicate from the
    /// Raft log. All its later commits are in log order. `None` if the marker was written by a
    /// Quorate version that predates this field.
    pub executed: Option<GtidSet>,
    /// Accepted transactions that originated on this server, but were missing from it when it
    /// started to replicate. Until they are known to be applied again, a local statement may have
    /// reused their GTIDs.
    pub missing_own_gtids: GtidSet,
}

/// An error in parsing a marker file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the marker file is corrupt or was written by a newer Quorate version: {0}")]
pub struct MarkerParseError(String);

const HEADER: &str = "quorate-marker 1";
const END_LINE: &str = "end\n";
const EXECUTED_PREFIX: &str = "executed ";
const MISSING_OWN_PREFIX: &str = "owed ";

impl DatadirMarker {
    pub(crate) fn to_text(&self) -> String {
        let mut text = format!(
            "{HEADER}\ncluster {}\nnode {}\nincarnation {}\nstart_counter {}\n",
            self.cluster, self.node, self.incarnation, self.start_counter
        );
        if let Some(Epoch(LogId { leader, index })) = self.last_epoch {
            let _ = writeln!(text, "last_epoch {} {} {index}", leader.term, leader.node);
        }
        text.push_str(END_LINE);
        // These fields follow the first `end` line, where older versions stop reading. Those
        // versions drop the fields when they rewrite the marker. That is correct, because their
        // servers do not commit in log order.
        if let Some(executed) = &self.executed {
            let _ = write!(
                text,
                "{EXECUTED_PREFIX}{executed}\n{MISSING_OWN_PREFIX}{}\n{END_LINE}",
                self.missing_own_gtids
            );
        }
        text
    }
}

impl FromStr for DatadirMarker {
    type Err = MarkerParseError;

    fn from_str(text: &str) -> Result<Self, MarkerParseError> {
        let mut lines = text.lines();
        let mut read_field = |name: &str| -> Result<Vec<String>, MarkerParseError> {
            let line = lines.next().unwrap_or_default();
            let values = line
                .strip_prefix(name)
                .filter(|v| v.is_empty() || v.starts_with(' '));
            let values =
                values.ok_or_else(|| MarkerParseError(format!("missing field `{name}`")))?;
            Ok(values.split_whitespace().map(str::to_owned).collect())
        };
        read_field(HEADER)?;
        let cluster = parse_single(&read_field("cluster")?)?;
        let node = NodeId(parse_single(&read_field("node")?)?);
        let incarnation = parse_single(&read_field("incarnation")?)?;
        let start_counter = parse_single(&read_field("start_counter")?)?;
        let last_epoch = match text.contains("\nlast_epoch ") {
            false => None,
            true => Some(parse_epoch(&read_field("last_epoch")?)?),
        };
        read_field("end")?;
        let (executed, missing_own_gtids) = match text.split_once(END_LINE) {
            None | Some((_, "")) => (None, GtidSet::new()),
            Some((_, trailer)) => {
                let invalid = || MarkerParseError(format!("invalid GTID sets `{trailer}`"));
                let (executed, missing_own_gtids) = parse_gtid_sets(trailer).ok_or_else(invalid)?;
                (Some(executed), missing_own_gtids)
            }
        };
        Ok(Self {
            cluster,
            node,
            incarnation,
            start_counter,
            last_epoch,
            executed,
            missing_own_gtids,
        })
    }
}

/// Parses the `executed` and `missing_own_gtids` GTID sets that follow the first `end` line.
fn parse_gtid_sets(trailer: &str) -> Option<(GtidSet, GtidSet)> {
    let lines = trailer.strip_suffix(END_LINE)?.strip_suffix('\n')?;
    let (executed, missing_own_gtids) = lines.split_once('\n')?;
    let executed = executed.strip_prefix(EXECUTED_PREFIX)?.parse().ok()?;
    Some((
        executed,
        missing_own_gtids
            .strip_prefix(MISSING_OWN_PREFIX)?
            .parse()
            .ok()?,
    ))
}

fn parse_single<T: FromStr>(values: &[String]) -> Result<T, MarkerParseError> {
    let invalid = || MarkerParseError(format!("invalid value `{}`", values.join(" ")));
    let [value] = values else {
        return Err(invalid());
    };
    value.parse().map_err(|_| invalid())
}

fn parse_epoch(values: &[String]) -> Result<Epoch, MarkerParseError> {
    let number = |i: usize| parse_single::<u64>(values.get(i..=i).unwrap_or_default());
    Ok(Epoch(LogId {
        leader: LeaderId {
            term: Term(number(0)?),
            node: NodeId(number(1)?),
        },
        index: LogIndex(number(2)?),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marker(last_epoch: Option<Epoch>, executed: Option<&str>) -> DatadirMarker {
        DatadirMarker {
            cluster: ClusterId(u64::MAX),
            node: NodeId(3),
            incarnation: Incarnation(7),
            start_counter: 12,
            last_epoch,
            executed: executed.map(|set| set.parse().unwrap()),
            missing_own_gtids: executed.unwrap_or_default().parse().unwrap(),
        }
    }

    #[test]
    fn round_trips_and_rejects_truncated_text() {
        let leader = LeaderId {
            term: Term(4),
            node: NodeId(3),
        };
        let index = LogIndex(u64::MAX);
        let epoch = Some(Epoch(LogId { leader, index }));
        let executed = Some("30b06607-e52b-11f1-b1db-02fc00000001:1-7:9");
        for marker in [
            marker(None, None),
            marker(epoch, None),
            marker(None, Some("")),
            marker(epoch, executed),
        ] {
            let text = marker.to_text();
            assert_eq!(text.parse(), Ok(marker));
            // A marker that is truncated after the first `end` line is valid, because older
            // versions write it that way.
            let first_end = text.find(END_LINE).unwrap() + END_LINE.len();
            for end in (0..text.len() - 1).filter(|end| !(first_end - 1..=first_end).contains(end))
            {
                assert!(text[..end].parse::<DatadirMarker>().is_err(), "{end}");
            }
        }
    }

    #[test]
    fn format_stays_readable_by_older_versions() {
        let executed = Some("30b06607-e52b-11f1-b1db-02fc00000001:1-7");
        let text = marker(None, executed).to_text();
        assert!(text.starts_with(&marker(None, None).to_text()));
    }
}
