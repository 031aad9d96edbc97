//! Tests of the conditions under which errant transactions may be accepted.

use super::*;
use crate::testing::set;

fn assessed(
    condition: ServerCondition,
    executed: &str,
) -> Result<ServerAssessment, AssessmentError> {
    Ok(ServerAssessment {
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
) -> Result<AcceptancePlan, ErrantRecoveryError> {
    plan_acceptance(NodeId(chosen), false, &set("1-10"), assessments)
}

#[track_caller]
fn assert_refused(chosen: u64, assessments: &ServerAssessments, reason: &str) {
    let text = plan_for(chosen, assessments).unwrap_err().to_string();
    assert!(text.contains(reason), "{text}");
}

#[test]
fn plan_lists_accepted_and_lost_transactions() {
    let text = || "the reason".to_owned();
    let expected = AcceptancePlan {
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
    assert_refused(2, &assessments, "node 3's server is still usable");
    let error = plan_acceptance(NodeId(2), true, &set("1-10"), &assessments).unwrap_err();
    assert!(
        matches!(
            error,
            ErrantRecoveryError::UsableServer {
                node: NodeId(3),
                ..
            }
        ),
        "{error}"
    );
    assert_refused(3, &assessments, "node 3's server is still usable");
}

#[test]
fn waits_for_undecided_server_unless_overridden() {
    for unknown in [
        assessed(ServerCondition::Repairing, "1-9"),
        Err(AssessmentError::Timeout),
    ] {
        let mut assessments = assessments();
        assessments.insert(NodeId(3), unknown.clone());
        assert_refused(
            2,
            &assessments,
            "node 3's server may still turn out to be usable",
        );
        let plan = plan_acceptance(NodeId(2), true, &set("1-10"), &assessments).unwrap();
        assert!(plan.replaced.contains_key(&NodeId(3)));
        // The state of the chosen server itself must be known.
        assessments.insert(NodeId(2), unknown);
        let chosen = assessments.get_mut(&NodeId(2)).unwrap();
        if let Ok(assessment) = chosen {
            assessment.obstacle = Some("the server has another defect".to_owned());
        }
        let text = plan_acceptance(NodeId(2), true, &set("1-10"), &assessments)
            .unwrap_err()
            .to_string();
        assert!(text.contains("node 2 cannot be chosen"), "{text}");
    }
}

#[test]
fn refuses_incomplete_or_defective_server() {
    assert_refused(
        3,
        &assessments(),
        "its server is missing accepted transactions",
    );
    assert_refused(
        4,
        &assessments(),
        "node 4 is not a member with a MySQL server",
    );
    type Mutation = fn(&mut ServerAssessment);
    let mutate: [(Mutation, &str); 3] = [
        (
            |assessment| assessment.obstacle = Some("mysqld is not running".to_owned()),
            "mysqld is not running",
        ),
        (
            |assessment| assessment.executed = None,
            "server is unreachable",
        ),
        (
            |assessment| assessment.executed = Some(set("1-10")),
            "no errant transactions to accept",
        ),
    ];
    for (mutate, reason) in mutate {
        let mut assessments = assessments();
        mutate(assessments.get_mut(&NodeId(2)).unwrap().as_mut().unwrap());
        assert_refused(2, &assessments, reason);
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
            ErrantRecoveryError::UsableServer {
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
