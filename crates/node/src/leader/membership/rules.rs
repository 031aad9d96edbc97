//! Safety rules for the set of voters that results from a membership change (protocol 3.8).

use std::collections::BTreeMap;

use quorate_types::NodeId;

/// The properties of a voter that decide whether a membership change is safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Voter {
    /// Whether the voter has recently responded to a status request.
    pub(crate) answers: bool,
    /// Whether the voter has a MySQL server. A witness has none.
    pub(crate) has_data: bool,
    /// Whether the voter's server is a healthy replica or the healthy primary.
    pub(crate) promotable: bool,
}

pub(crate) type Voters = BTreeMap<NodeId, Voter>;

/// The reason why a membership change would endanger the quorum or the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the last voter cannot be removed")]
    NoVoter,
    #[error(
        "the change would lose the quorum: only {answering} of {voters} voters would be reachable, \
         and {needed} are needed"
    )]
    NoQuorum {
        answering: usize,
        voters: usize,
        needed: usize,
    },
    #[error(
        "only {data} of {voters} voters would have a MySQL server, and {needed} are needed for \
         acknowledged commits to survive as many failures as the quorum does"
    )]
    TooFewCopies {
        data: usize,
        voters: usize,
        needed: usize,
    },
    #[error("none of the remaining voters has a server that could become the primary now")]
    NoServer,
}

/// Checks that a set of voters is safe: a majority is reachable, and enough voters have a server.
/// If the quorum tolerates f failures, f + 1 voters need a server, because the log is purged of
/// transactions that f + 1 servers have executed.
pub(crate) fn judge(after: &Voters) -> Result<(), Refusal> {
    let voters = after.len();
    if voters == 0 {
        return Err(Refusal::NoVoter);
    }
    let count = |wanted: fn(&Voter) -> bool| after.values().filter(|voter| wanted(voter)).count();
    let needed = voters / 2 + 1;
    let answering = count(|voter| voter.answers);
    if answering < needed {
        return Err(Refusal::NoQuorum {
            answering,
            voters,
            needed,
        });
    }
    let needed = (voters - 1) / 2 + 1;
    let data = count(|voter| voter.has_data);
    if data < needed {
        return Err(Refusal::TooFewCopies {
            data,
            voters,
            needed,
        });
    }
    Ok(())
}

/// Checks that the voters that remain after a removal are safe, and that one of them can be the
/// primary.
pub(crate) fn judge_removal(after: &Voters) -> Result<(), Refusal> {
    judge(after)?;
    match after
        .values()
        .any(|voter| voter.has_data && voter.promotable)
    {
        true => Ok(()),
        false => Err(Refusal::NoServer),
    }
}

/// Checks that the other voters form a quorum without `node`, which has lost its Raft directory.
pub(crate) fn judge_replacement(before: &Voters, node: NodeId) -> Result<(), Refusal> {
    let voters = before.len();
    let needed = voters / 2 + 1;
    let others = before.iter().filter(|(id, _)| **id != node);
    let answering = others.filter(|(_, voter)| voter.answers).count();
    match answering >= needed || !before.contains_key(&node) {
        true => Ok(()),
        false => Err(Refusal::NoQuorum {
            answering,
            voters,
            needed,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds one voter per letter: `d` has a server, `w` is a witness, and `s` has a server that
    /// cannot be the primary. A capital letter is an unreachable voter.
    fn voters(text: &str) -> Voters {
        let voter = |letter: char| Voter {
            answers: letter.is_lowercase(),
            has_data: !letter.eq_ignore_ascii_case(&'w'),
            promotable: letter == 'd',
        };
        (1..).map(NodeId).zip(text.chars().map(voter)).collect()
    }

    /// Covers threat R23.
    #[test]
    fn a_change_that_loses_the_quorum_or_the_copies_is_refused() {
        for allowed in [
            "d", "dd", "ddd", "ddw", "dw", "dddd", "dDd", "dddww", "ddDDd",
        ] {
            assert_eq!(judge(&voters(allowed)), Ok(()), "{allowed}");
        }
        assert_eq!(judge(&voters("")), Err(Refusal::NoVoter));
        for refused in ["dD", "dDD", "ddDD", "D", "DW", "dW"] {
            let judged = judge(&voters(refused));
            assert!(matches!(judged, Err(Refusal::NoQuorum { .. })), "{refused}");
        }
        for refused in ["w", "dww", "ww", "ddwww"] {
            let judged = judge(&voters(refused));
            let few = matches!(judged, Err(Refusal::TooFewCopies { .. }));
            assert!(few, "{refused}: {judged:?}");
        }
    }

    #[test]
    fn a_removal_leaves_a_server_that_can_be_primary() {
        assert_eq!(judge_removal(&voters("ds")), Ok(()));
        for refused in ["s", "sw", "ssw"] {
            let judged = judge_removal(&voters(refused));
            assert_eq!(judged, Err(Refusal::NoServer), "{refused}");
        }
    }

    #[test]
    fn a_member_is_replaced_only_if_the_others_are_a_quorum() {
        assert_eq!(judge_replacement(&voters("ddd"), NodeId(3)), Ok(()));
        assert_eq!(judge_replacement(&voters("ddD"), NodeId(3)), Ok(()));
        assert!(judge_replacement(&voters("dDd"), NodeId(3)).is_err());
        assert!(judge_replacement(&voters("dd"), NodeId(2)).is_err());
        // Node 3 is not a voter, so replacing it cannot affect the quorum.
        assert_eq!(judge_replacement(&voters("dd"), NodeId(3)), Ok(()));
    }
}
