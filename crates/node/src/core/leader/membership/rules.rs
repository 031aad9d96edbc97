//! Safety rules for the set of voters that results from a membership change (protocol 3.8).

use std::collections::BTreeMap;

use quorate_types::NodeId;

/// The properties of a voter that decide whether a membership change is safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VoterHealth {
    /// Whether the voter has recently responded to a status request.
    pub(crate) is_reachable: bool,
    /// Whether the voter has a MySQL server. A witness has none.
    pub(crate) has_data: bool,
    /// Whether the voter's server is a healthy replica or the healthy primary.
    pub(crate) is_promotable: bool,
}

pub(crate) type VoterStates = BTreeMap<NodeId, VoterHealth>;

/// The reason why a membership change would endanger the quorum or the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UnsafeMembershipChangeError {
    #[error("the last voter cannot be removed")]
    NoVoter,
    #[error(
        "the change would lose the quorum: only {reachable} of {voters} voters would be reachable, \
         and {needed} are needed"
    )]
    NoQuorum {
        reachable: usize,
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
pub(crate) fn check_voters(after: &VoterStates) -> Result<(), UnsafeMembershipChangeError> {
    let voters = after.len();
    if voters == 0 {
        return Err(UnsafeMembershipChangeError::NoVoter);
    }
    let count = |predicate: fn(&VoterHealth) -> bool| {
        after.values().filter(|voter| predicate(voter)).count()
    };
    let needed = voters / 2 + 1;
    let reachable = count(|voter| voter.is_reachable);
    if reachable < needed {
        return Err(UnsafeMembershipChangeError::NoQuorum {
            reachable,
            voters,
            needed,
        });
    }
    let needed = (voters - 1) / 2 + 1;
    let data = count(|voter| voter.has_data);
    if data < needed {
        return Err(UnsafeMembershipChangeError::TooFewCopies {
            data,
            voters,
            needed,
        });
    }
    Ok(())
}

/// Checks that the voters that remain after a removal are safe, and that one of them can be the
/// primary.
pub(crate) fn check_removal(after: &VoterStates) -> Result<(), UnsafeMembershipChangeError> {
    check_voters(after)?;
    match after
        .values()
        .any(|voter| voter.has_data && voter.is_promotable)
    {
        true => Ok(()),
        false => Err(UnsafeMembershipChangeError::NoServer),
    }
}

/// Checks that the other voters form a quorum without `node`, which has lost its Raft directory.
pub(crate) fn check_replacement(
    before: &VoterStates,
    node: NodeId,
) -> Result<(), UnsafeMembershipChangeError> {
    let voters = before.len();
    let needed = voters / 2 + 1;
    let others = before.iter().filter(|(id, _)| **id != node);
    let reachable = others.filter(|(_, voter)| voter.is_reachable).count();
    match reachable >= needed || !before.contains_key(&node) {
        true => Ok(()),
        false => Err(UnsafeMembershipChangeError::NoQuorum {
            reachable,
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
    fn voters(text: &str) -> VoterStates {
        let voter = |letter: char| VoterHealth {
            is_reachable: letter.is_lowercase(),
            has_data: !letter.eq_ignore_ascii_case(&'w'),
            is_promotable: letter == 'd',
        };
        (1..).map(NodeId).zip(text.chars().map(voter)).collect()
    }

    /// Covers threat R23.
    #[test]
    fn refuses_loss_of_quorum_or_data_copies() {
        for allowed in [
            "d", "dd", "ddd", "ddw", "dw", "dddd", "dDd", "dddww", "ddDDd",
        ] {
            assert_eq!(check_voters(&voters(allowed)), Ok(()), "{allowed}");
        }
        assert_eq!(
            check_voters(&voters("")),
            Err(UnsafeMembershipChangeError::NoVoter)
        );
        for refused in ["dD", "dDD", "ddDD", "D", "DW", "dW"] {
            let result = check_voters(&voters(refused));
            assert!(
                matches!(result, Err(UnsafeMembershipChangeError::NoQuorum { .. })),
                "{refused}"
            );
        }
        for refused in ["w", "dww", "ww", "ddwww"] {
            let result = check_voters(&voters(refused));
            let few = matches!(
                result,
                Err(UnsafeMembershipChangeError::TooFewCopies { .. })
            );
            assert!(few, "{refused}: {result:?}");
        }
    }

    #[test]
    fn removal_must_leave_promotable_server() {
        assert_eq!(check_removal(&voters("ds")), Ok(()));
        for refused in ["s", "sw", "ssw"] {
            let result = check_removal(&voters(refused));
            assert_eq!(
                result,
                Err(UnsafeMembershipChangeError::NoServer),
                "{refused}"
            );
        }
    }

    #[test]
    fn replacement_requires_quorum_of_other_voters() {
        assert_eq!(check_replacement(&voters("ddd"), NodeId(3)), Ok(()));
        assert_eq!(check_replacement(&voters("ddD"), NodeId(3)), Ok(()));
        assert!(check_replacement(&voters("dDd"), NodeId(3)).is_err());
        assert!(check_replacement(&voters("dd"), NodeId(2)).is_err());
        // Node 3 is not a voter, so replacing it cannot affect the quorum.
        assert_eq!(check_replacement(&voters("dd"), NodeId(3)), Ok(()));
    }
}
