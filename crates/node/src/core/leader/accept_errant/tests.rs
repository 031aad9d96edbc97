//! Tests of the conditions under which errant transactions may be accepted.

use super::*;
use crate::testing::set;

fn assessed(
    condition: ServerCondition,
    executed: &str,
) -> Result<MysqldRecoveryStatus, FetchRecoveryStatusError> {
    Ok(MysqldRecoveryStatus {
        condition,
        reason: "the reason".to_owned(),
        executed: Some(set(executed)),
        obstacle: None,
        is_being_forced: false,
    })
}

/// Returns three servers that each have one errant transaction. Transactions 1 to 10 are accepted,
/// and the third server is missing the last of them.
fn assessments() -> ServerAssessments {
    let must_clone = |executed| assessed(ServerCondition::MustClone, executed);
    [
        (NodeId(1), must_clone("1-10:101")),
        (NodeId(2), must_clone("1-10:102")),
        (NodeId(3), must_clone("1-9:103")),
    ]
    .into()
}

fn plan_for(
    chosen: u64,
    assessments: &ServerAssessments,
) -> Result<ErrantGtidRecoveryPlan, ErrantGtidRecoveryError> {
    plan_acceptance(NodeId(chosen), false, &set("1-10"), assessments)
}

#[track_caller]
fn refusal(chosen: u64, assessments: &ServerAssessments) -> ErrantGtidRecoveryError {
    plan_for(chosen, assessments).unwrap_err()
}

#[test]
fn plan_lists_accepted_and_lost_transactions() {
    let text = || "the reason".to_owned();
    let expected = ErrantGtidRecoveryPlan {
        executed: set("1-10:102"),
        errant: set("102"),
        replaced: [
            (NodeId(1), (text(), Some(set("101")))),
            (NodeId(3), (text(), Some(set("103")))),
        ]
        .into(),
    };
    assert_eq!(plan_for(2, &assessments()), Ok(expected.clone()));
    let reply = expected.reply(String::new());
    assert!(reply.accepted && reply.replaced.len() == 2);
    let errant = GtidSet::try_from_wire(&reply.errant_gtid_set);
    assert_eq!(errant.unwrap(), set("102"));
}

#[test]
fn refuses_while_usable_server_exists() {
    let mut assessments = assessments();
    assessments.insert(NodeId(3), assessed(ServerCondition::Whole, "1-9"));
    let without_waiting = plan_acceptance(NodeId(2), true, &set("1-10"), &assessments).unwrap_err();
    for error in [
        refusal(2, &assessments),
        refusal(3, &assessments),
        without_waiting,
    ] {
        assert!(
            matches!(
                error,
                ErrantGtidRecoveryError::UsableServer {
                    node: NodeId(3),
                    ..
                }
            ),
            "{error}"
        );
    }
}

#[test]
fn waits_for_undecided_server_unless_overridden() {
    for unknown in [
        assessed(ServerCondition::Repairing, "1-9"),
        Err(FetchRecoveryStatusError::Timeout),
    ] {
        let mut assessments = assessments();
        assessments.insert(NodeId(3), unknown.clone());
        let error = refusal(2, &assessments);
        assert!(
            matches!(
                error,
                ErrantGtidRecoveryError::RepairingServer {
                    node: NodeId(3),
                    ..
                } | ErrantGtidRecoveryError::UnassessedServer {
                    node: NodeId(3),
                    ..
                }
            ),
            "{error}"
        );
        let plan = plan_acceptance(NodeId(2), true, &set("1-10"), &assessments).unwrap();
        assert!(plan.replaced.contains_key(&NodeId(3)));
        // The state of the chosen server itself must be known.
        assessments.insert(NodeId(2), unknown);
        let chosen = assessments.get_mut(&NodeId(2)).unwrap();
        if let Ok(assessment) = chosen {
            assessment.obstacle = Some("the server has another defect".to_owned());
        }
        let error = plan_acceptance(NodeId(2), true, &set("1-10"), &assessments).unwrap_err();
        assert!(
            matches!(
                error,
                ErrantGtidRecoveryError::ChosenUnfit {
                    node: NodeId(2),
                    ..
                } | ErrantGtidRecoveryError::ChosenUnassessed {
                    node: NodeId(2),
                    ..
                }
            ),
            "{error}"
        );
    }
}

#[test]
fn refuses_incomplete_or_defective_server() {
    let incomplete = ErrantGtidRecoveryError::ChosenIncomplete {
        node: NodeId(3),
        missing: set("10"),
    };
    assert_eq!(refusal(3, &assessments()), incomplete);
    let error = refusal(4, &assessments());
    assert!(
        matches!(
            error,
            ErrantGtidRecoveryError::ChosenHasNoServer {
                node: NodeId(4),
                ..
            }
        ),
        "{error}"
    );
    type Mutation = fn(&mut MysqldRecoveryStatus);
    let mutate: [(Mutation, ErrantGtidRecoveryError); 3] = [
        (
            |assessment| assessment.obstacle = Some("mysqld is not running".to_owned()),
            ErrantGtidRecoveryError::ChosenUnfit {
                node: NodeId(2),
                obstacle: "mysqld is not running".to_owned(),
                reason: "the reason".to_owned(),
            },
        ),
        (
            |assessment| assessment.executed = None,
            ErrantGtidRecoveryError::ChosenUnreachable(NodeId(2)),
        ),
        (
            |assessment| assessment.executed = Some(set("1-10")),
            ErrantGtidRecoveryError::NoErrantTransactions(NodeId(2)),
        ),
    ];
    for (mutate, expected) in mutate {
        let mut assessments = assessments();
        mutate(assessments.get_mut(&NodeId(2)).unwrap().as_mut().unwrap());
        assert_eq!(refusal(2, &assessments), expected);
    }
}

#[test]
fn rejects_wrong_incarnation_and_unknown_condition() {
    let reply = JudgeServerReply {
        incarnation: 7,
        condition: ServerCondition::MustClone.into(),
        ..JudgeServerReply::default()
    };
    assert!(parse_assessment(reply.clone(), Incarnation(7)).is_ok());
    assert!(parse_assessment(reply.clone(), Incarnation(8)).is_err());
    let newer = JudgeServerReply {
        condition: 99,
        ..reply
    };
    let assessed = parse_assessment(newer, Incarnation(7)).unwrap();
    let mut assessments = assessments();
    assessments.insert(NodeId(3), Ok(assessed));
    let error = plan_acceptance(NodeId(2), true, &set("1-10"), &assessments).unwrap_err();
    assert!(
        matches!(
            error,
            ErrantGtidRecoveryError::UsableServer {
                node: NodeId(3),
                ..
            }
        ),
        "{error}"
    );
}

#[test]
fn requires_apply_level_on_all_members() {
    let member = |incarnation, apply_level| Member {
        incarnation: Incarnation(incarnation),
        apply_level,
        ..Member::default()
    };
    let members = |second| Members::from([(NodeId(1), member(1, 2)), (NodeId(2), second)]);
    assert!(require_apply_level(&members(member(1, 2)), ACCEPT_ERRANT_LEVEL).is_ok());
    assert!(require_apply_level(&members(member(1, 1)), ACCEPT_ERRANT_LEVEL).is_err());
    assert!(require_apply_level(&members(member(0, 0)), ACCEPT_ERRANT_LEVEL).is_ok());
    let removed = Member {
        standing: Standing::Removed,
        ..member(1, 1)
    };
    assert!(require_apply_level(&members(removed), ACCEPT_ERRANT_LEVEL).is_ok());
}
