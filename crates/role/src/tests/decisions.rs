//! Decision tables: the result of each decision function in every phase.

use super::*;
use crate::machine::demote::Demotion;
use crate::machine::lead::Duty;
use crate::machine::transfer::Claim;

fn epoch(index: u64) -> Epoch {
    Epoch(log_id(leader(3, ME), index))
}

/// Returns a leader in the given phase, whose own epoch is the last entry of the log.
fn leader_in(phase: Phase) -> Machine {
    let mut machine = Machine::new(ME, Timing::default(), false);
    machine.leading = Some(leader(3, ME));
    machine.applied = Applied {
        set_primary: Some(epoch(7).0),
        epoch: Some((epoch(7), ME)),
    };
    machine.replica_healthy = true;
    machine.phase = phase;
    machine
}

/// Returns a leader in the given phase, whose epoch a later entry has ended.
fn leader_without_epoch_in(phase: Phase) -> Machine {
    let mut machine = leader_in(phase);
    machine.applied = Applied {
        set_primary: Some(epoch(8).0),
        epoch: None,
    };
    machine
}

/// Returns the phases that form the columns of the tables below.
fn phases() -> [Phase; 10] {
    let (epoch, now) = (epoch(7), ms(0));
    let message = String::new();
    let (advanced_at, since, retry_at) = (now, now, now);
    let why = message.clone();
    [
        Phase::Replica,
        Phase::Promoting { epoch, advanced_at },
        Phase::Primary { epoch },
        Phase::Draining { epoch },
        Phase::Bypassed { epoch, why },
        Phase::EndingWrites { epoch },
        Phase::EndingEpoch { epoch, since },
        Phase::Demoting { epoch },
        Phase::Repairing { retry_at, message },
        Phase::Witness,
    ]
}

#[test]
fn a_leader_ends_its_epoch_only_after_the_last_answered_commit() {
    let (go, end, no) = (
        Duty::Promote { epoch: epoch(7) },
        Duty::EndEpoch,
        Duty::Nothing,
    );
    let duty = |machine: Machine| machine.duty(ms(0), leader(3, ME));
    let lasting = phases().map(|phase| duty(leader_in(phase)));
    assert_eq!(lasting, [go, no, no, no, no, no, end, end, end, end]);
    let ended = phases().map(|phase| duty(leader_without_epoch_in(phase)));
    let begin = Duty::BeginEpoch;
    assert_eq!(ended, [begin, no, no, no, no, no, no, no, no, no]);
    let of_another = phases().map(|phase| leader_in(phase).duty(ms(0), leader(4, ME)));
    assert_eq!(of_another, [end; 10]);
}

#[test]
fn leadership_stays_until_the_end_of_the_epoch_is_applied() {
    let (keep, give, down) = (Claim::Keeps, Claim::Yields, Claim::HasNoServer);
    let lasting = phases().map(|phase| leader_in(phase).claim(ms(0)));
    assert_eq!(
        lasting,
        [keep, keep, keep, keep, keep, keep, keep, give, down, down]
    );
    let [.., ending_writes, ending_epoch, _, _, _] =
        phases().map(|phase| leader_without_epoch_in(phase).claim(ms(0)));
    assert_eq!([ending_writes, ending_epoch], [give, give]);

    let [_, promoting, ..] = phases();
    let stalled = leader_in(promoting).claim(Timing::default().promotion_stall);
    assert_eq!(stalled, Claim::Lags);
}

#[test]
fn a_primary_lets_transactions_end_only_while_its_epoch_lasts() {
    let (no, epoch) = (Demotion::Wait, epoch(7));
    let resume = Demotion::Resume { epoch };
    let lasting = phases().map(|phase| leader_in(phase).next_demotion());
    assert_eq!(lasting, [no, no, no, resume, no, no, no, no, no, no]);

    let ordered = phases().map(|phase| {
        let mut machine = leader_in(phase);
        machine.switchover = Some(OTHER);
        machine.next_demotion()
    });
    let (drain, end) = (Demotion::Drain { epoch }, Demotion::EndWrites { epoch });
    assert_eq!(ordered, [no, end, drain, no, no, no, no, no, no, no]);

    let over = phases().map(|phase| leader_without_epoch_in(phase).next_demotion());
    let (kill, follow) = (Demotion::EndSalvage, Demotion::Follow { epoch });
    assert_eq!(over, [no, end, end, end, kill, no, follow, no, no, no]);
}
