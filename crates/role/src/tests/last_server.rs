//! A server that cannot apply the log stays available until it is replaced or an operator decides.

use super::*;

fn abandoned() -> JobResult {
    JobResult::Abandoned("blocked".to_owned())
}

#[test]
fn abandoned_promotion_ends_the_epoch_without_a_restart_or_a_retry() {
    let mut node = Node::replica();
    node.lead(3);
    node.apply(leader(3, ME), None);
    let (id, _) = node.apply(leader(3, ME), Some(ME));
    let epoch = Epoch(id);
    let effects = node.finish(abandoned());
    assert_eq!(starts(&effects), Some(Job::EndWrites { epoch }));
    assert!(effects.contains(&propose(3, None)), "{effects:?}");
    node.finish(JobResult::Done);
    let (_, effects) = node.apply(leader(3, ME), None);
    assert_eq!(starts(&effects), Some(Job::Demote { epoch }));
    assert_eq!(node.finish(JobResult::Done), []);
    assert_eq!(node.machine.phase(), &Phase::Replica);

    let recovered = node.step(Input::Server(ServerEvent::ReplicaHealth(true)));
    assert_eq!(recovered, [propose(3, Some(ME))]);
}

#[test]
fn abandoned_clone_returns_the_server_to_service() {
    let mut node = Node::replica();
    node.step(Input::Unmendable(Defect::Suspect, "blocked".to_owned()));
    assert_eq!(node.job().1, Job::Clone);
    let effects = node.finish(abandoned());
    assert_eq!(starts(&effects), Some(Job::Repair { adopt: false }));
}

#[test]
fn only_a_server_that_cannot_serve_is_forced() {
    for mut node in [Node::new(), Node::replica(), Node::primary().0] {
        node.step(Input::Tick);
        assert_eq!(node.step(Input::ForceRecovery), []);
    }
    let irreversible = Input::Unmendable(Defect::IrreversibleChange, String::new());
    for failure in [
        Input::Server(ServerEvent::ReplicaHealth(false)),
        irreversible,
    ] {
        let mut node = Node::replica();
        node.step(failure);
        assert_eq!(
            starts(&node.step(Input::ForceRecovery)),
            Some(Job::ForceRecovery)
        );
        assert_eq!(node.step(Input::ForceRecovery), [], "a forced recovery is already running");
    }
}
