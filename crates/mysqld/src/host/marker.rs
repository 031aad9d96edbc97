//! The marker file, which ties a data directory to one node of one cluster (protocol 3.7).

use std::fmt::Write as _;
use std::str::FromStr;

use quorate_types::{
    ClusterId, Epoch, GtidSet, Incarnation, LeaderId, LogId, LogIndex, NodeId, Term,
};

/// The content of the marker file in a data directory: the owning node, and the state that repair
/// needs before mysqld may start again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marker {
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
    pub owed: GtidSet,
}

/// An error in parsing a marker file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the marker file is corrupt or was written by a newer Quorate version: {0}")]
pub struct MarkerParseError(String);

const HEAD: &str = "quorate-marker 1";
const END: &str = "end\n";
const EXECUTED: &str = "executed ";
const OWED: &str = "owed ";

impl Marker {
    pub(crate) fn to_text(&self) -> String {
        let mut text = format!(
            "{HEAD}\ncluster {}\nnode {}\nincarnation {}\nstart_counter {}\n",
            self.cluster, self.node, self.incarnation, self.start_counter
        );
        if let Some(Epoch(LogId { leader, index })) = self.last_epoch {
            let _ = writeln!(text, "last_epoch {} {} {index}", leader.term, leader.node);
        }
        text.push_str(END);
        // These fields follow the first `end` line, where older versions stop reading. Those
        // versions drop the fields when they rewrite the marker. That is correct, because their
        // servers do not commit in log order.
        if let Some(executed) = &self.executed {
            let _ = write!(text, "{EXECUTED}{executed}\n{OWED}{}\n{END}", self.owed);
        }
        text
    }
}

impl FromStr for Marker {
    type Err = MarkerParseError;

    fn from_str(text: &str) -> Result<Self, MarkerParseError> {
        let mut lines = text.lines();
        let mut expect = |name: &str| -> Result<Vec<String>, MarkerParseError> {
            let line = lines.next().unwrap_or_default();
            let values = line
                .strip_prefix(name)
                .filter(|v| v.is_empty() || v.starts_with(' '));
            let values = values.ok_or_else(|| MarkerParseError(format!("missing field `{name}`")))?;
            Ok(values.split_whitespace().map(str::to_owned).collect())
        };
        expect(HEAD)?;
        let cluster = one(&expect("cluster")?)?;
        let node = NodeId(one(&expect("node")?)?);
        let incarnation = one(&expect("incarnation")?)?;
        let start_counter = one(&expect("start_counter")?)?;
        let last_epoch = match text.contains("\nlast_epoch ") {
            false => None,
            true => Some(epoch(&expect("last_epoch")?)?),
        };
        expect("end")?;
        let (executed, owed) = match text.split_once(END) {
            None | Some((_, "")) => (None, GtidSet::new()),
            Some((_, more)) => {
                let wrong = || MarkerParseError(format!("invalid GTID sets `{more}`"));
                let (executed, owed) = sets(more).ok_or_else(wrong)?;
                (Some(executed), owed)
            }
        };
        Ok(Self {
            cluster,
            node,
            incarnation,
            start_counter,
            last_epoch,
            executed,
            owed,
        })
    }
}

/// Parses the `executed` and `owed` GTID sets that follow the first `end` line.
fn sets(more: &str) -> Option<(GtidSet, GtidSet)> {
    let lines = more.strip_suffix(END)?.strip_suffix('\n')?;
    let (executed, owed) = lines.split_once('\n')?;
    let executed = executed.strip_prefix(EXECUTED)?.parse().ok()?;
    Some((executed, owed.strip_prefix(OWED)?.parse().ok()?))
}

fn one<T: FromStr>(values: &[String]) -> Result<T, MarkerParseError> {
    let wrong = || MarkerParseError(format!("invalid value `{}`", values.join(" ")));
    let [value] = values else {
        return Err(wrong());
    };
    value.parse().map_err(|_| wrong())
}

fn epoch(values: &[String]) -> Result<Epoch, MarkerParseError> {
    let number = |i: usize| one::<u64>(values.get(i..=i).unwrap_or_default());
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

    fn marker(last_epoch: Option<Epoch>, executed: Option<&str>) -> Marker {
        Marker {
            cluster: ClusterId(u64::MAX),
            node: NodeId(3),
            incarnation: Incarnation(7),
            start_counter: 12,
            last_epoch,
            executed: executed.map(|set| set.parse().unwrap()),
            owed: executed.unwrap_or_default().parse().unwrap(),
        }
    }

    #[test]
    fn a_marker_survives_being_written_and_a_torn_one_is_refused() {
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
            let first_end = text.find(END).unwrap() + END.len();
            for end in (0..text.len() - 1).filter(|end| !(first_end - 1..=first_end).contains(end))
            {
                assert!(text[..end].parse::<Marker>().is_err(), "{end}");
            }
        }
    }

    #[test]
    fn a_program_that_does_not_know_what_was_executed_reads_the_marker() {
        let executed = Some("30b06607-e52b-11f1-b1db-02fc00000001:1-7");
        let text = marker(None, executed).to_text();
        assert!(text.starts_with(&marker(None, None).to_text()));
    }
}
