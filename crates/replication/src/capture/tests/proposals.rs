//! Tests of how capture proposes transactions, handles their outcomes and sends ACKs.

use tokio::time::Instant;

use super::*;

/// Covers threat R8.
#[tokio::test]
async fn nothing_is_proposed_before_release() {
    let (mut script, mut capture, mut primary) = attach(CaptureOptions::default()).await;
    primary.commit(1, 10).await;
    assert!(timeout(SOON, capture.attached()).await.unwrap());
    script.nothing_comes().await;
    capture.release();
    assert_eq!(sequences(&script.next().await.0), [1]);
}

#[tokio::test(start_paused = true)]
async fn what_arrived_together_is_one_proposal_and_gets_one_ack() {
    let (mut script, mut capture, mut primary) = attach(CaptureOptions::default()).await;
    for sequence in 1..=50 {
        primary.insert(sequence, 10).await;
    }
    primary.flush().await;
    assert!(timeout(SOON, capture.attached()).await.unwrap());
    tokio::time::sleep(A_WHILE).await;
    capture.release();
    let proposal = script.next().await;
    assert_eq!(sequences(&proposal.0), (1..=50).collect::<Vec<_>>());
    assert_eq!(first_number(&proposal.0), 1);
    primary.no_ack().await;
    accept(proposal);
    let position = primary.position;
    assert_eq!(primary.ack().await, (position, "binlog.000001".to_owned()));
    primary.no_ack().await;
}

/// Covers threat A3.
#[tokio::test]
async fn several_are_in_flight_and_an_ack_never_passes_what_is_accepted() {
    let (mut script, capture, mut primary) = released(CaptureOptions::default()).await;
    let mut in_flight = VecDeque::new();
    let mut ends = Vec::new();
    for sequence in 1..=3 {
        primary.commit(sequence, 10).await;
        ends.push(primary.position);
        let proposal = script.next().await;
        assert_eq!(first_number(&proposal.0), sequence);
        in_flight.push_back(proposal);
    }
    // Accept the second proposal first: it must not be acknowledged while the first is undecided.
    let third = in_flight.pop_back().unwrap();
    let second = in_flight.pop_back().unwrap();
    accept(second);
    primary.no_ack().await;
    accept(in_flight.pop_back().unwrap());
    // Expect one or two ACKs, the last of which covers both transactions.
    let mut highest = 0;
    while highest < ends[1] {
        let (position, _) = primary.ack().await;
        assert!(position > highest && position <= ends[1]);
        highest = position;
    }
    primary.no_ack().await;
    accept(third);
    assert_eq!(primary.ack().await.0, ends[2]);
    assert_eq!(*capture.ended().borrow(), None);
}

/// Covers threat R10.
#[tokio::test]
async fn going_back_after_a_refusal_keeps_order_and_numbers() {
    let (mut script, capture, mut primary) = released(CaptureOptions::default()).await;
    let mut proposals = Vec::new();
    for sequence in 1..=4 {
        primary.commit(sequence, 10).await;
        proposals.push(script.next().await);
    }
    let mut proposals = proposals.into_iter();
    accept(proposals.next().unwrap());
    let first = primary.ack().await.0;
    refuse(proposals.next().unwrap());
    // After the refused proposal, the next one is appended but rejected as out of order, and the
    // last one is refused too.
    let out_of_order = rejected(Rejection::OutOfOrder { expected: 2 });
    proposals.next().unwrap().1.send(out_of_order).unwrap();
    script.nothing_comes().await;
    refuse(proposals.next().unwrap());
    for number in 2..=4 {
        let again = script.next().await;
        assert_eq!(first_number(&again.0), number);
        assert_eq!(sequences(&again.0), [number]);
        accept(again);
    }
    let mut last = first;
    while last < primary.position {
        last = primary.ack().await.0;
    }
    assert_eq!(last, primary.position);
    primary.commit(5, 10).await;
    assert_eq!(first_number(&script.next().await.0), 5);
    assert_eq!(*capture.ended().borrow(), None);
}

/// Returns the reason why capture stops when its first proposal has the given outcome. `None` drops
/// the outcome channel.
async fn end_by(fate: Option<ProposalFate>) -> CaptureEnd {
    let (mut script, capture, mut primary) = released(CaptureOptions::default()).await;
    primary.commit(1, 10).await;
    let (_, answer) = script.next().await;
    match fate {
        Some(fate) => answer.send(fate).unwrap(),
        None => drop(answer),
    }
    let end = end_of(&capture).await;
    // Capture has stopped, so nothing more is proposed or acknowledged.
    primary.no_ack().await;
    script.nothing_comes().await;
    end
}

#[tokio::test]
async fn an_unknown_fate_ends_it() {
    let over = |end| matches!(end, CaptureEnd::EpochOver(_));
    assert!(over(end_by(Some(ProposalFate::Unknown)).await));
    assert!(over(end_by(None).await));
    assert!(over(end_by(Some(rejected(Rejection::WrongEpoch))).await));
    let out_of_order = Rejection::OutOfOrder { expected: 7 };
    assert!(over(end_by(Some(rejected(out_of_order))).await));
    assert!(over(
        end_by(Some(rejected(Rejection::BrokenFragment))).await
    ));
    let done = ProposalFate::Applied {
        index: LogIndex(1),
        outcome: Outcome::Done,
    };
    assert!(over(end_by(Some(done)).await));
}

#[tokio::test]
async fn a_collision_ends_it_and_says_which() {
    let collision = Rejection::Collision { gtid: gtid(1) };
    let end = end_by(Some(rejected(collision))).await;
    assert_eq!(end, CaptureEnd::Collision(gtid(1)));
}

#[tokio::test]
async fn an_acceptance_behind_a_refusal_ends_it_without_an_ack() {
    let (mut script, capture, mut primary) = released(CaptureOptions::default()).await;
    let mut proposals = Vec::new();
    for sequence in 1..=2 {
        primary.commit(sequence, 10).await;
        proposals.push(script.next().await);
    }
    accept(proposals.pop().unwrap());
    refuse(proposals.pop().unwrap());
    assert!(matches!(end_of(&capture).await, CaptureEnd::EpochOver(_)));
    primary.no_ack().await;
}

#[tokio::test]
async fn a_full_budget_stops_reading_until_something_is_accepted() {
    let options = CaptureOptions {
        memory_bytes_max: 64 << 10,
        ..CaptureOptions::default()
    };
    let (mut script, capture, mut primary) = released(options).await;
    let total: u64 = 100;
    let write = async {
        for sequence in 1..=total {
            primary.commit(sequence, 16 << 10).await;
        }
        primary
    };
    let mut write = Box::pin(write);
    assert!(
        timeout(Duration::from_millis(300), &mut write)
            .await
            .is_err(),
        "capture kept reading although its memory budget is exhausted"
    );
    let held: Vec<_> = std::iter::from_fn(|| script.0.try_recv().ok()).collect();
    let bytes: usize = held
        .iter()
        .map(|(command, _)| sequences(command).len())
        .sum();
    assert!(
        bytes * (16 << 10) <= 64 << 10,
        "capture holds more than its memory budget"
    );
    let mut last = 0;
    let accept_all = async {
        for proposal in held {
            last = *sequences(&proposal.0).last().unwrap();
            accept(proposal);
        }
        while last < total {
            let proposal = script.next().await;
            last = *sequences(&proposal.0).last().unwrap();
            accept(proposal);
        }
    };
    let (mut primary, ()) = tokio::join!(write, accept_all);
    while primary.ack().await.0 < primary.position {}
    assert_eq!(*capture.ended().borrow(), None);
}

#[tokio::test]
async fn a_transaction_larger_than_the_budget_passes_alone() {
    let options = CaptureOptions {
        memory_bytes_max: 8 << 10,
        ..CaptureOptions::default()
    };
    let (mut script, _capture, mut primary) = released(options).await;
    primary.commit(1, 40 << 10).await;
    accept(script.next().await);
    assert_eq!(primary.ack().await.0, primary.position);
}

#[tokio::test]
async fn a_lost_connection_ends_it() {
    let (_script, capture, mut primary) = released(CaptureOptions::default()).await;
    primary.commit(1, 10).await;
    drop(primary);
    assert!(matches!(end_of(&capture).await, CaptureEnd::Dump(_)));
}

#[tokio::test]
async fn a_source_that_ends_the_dump_ends_it_with_its_reason() {
    let (_script, capture, mut primary) = released(CaptureOptions::default()).await;
    let reason = ServerError::new(1236, "HY000", "purged");
    primary.events.err(&reason).await.unwrap();
    let CaptureEnd::Dump(text) = end_of(&capture).await else {
        panic!("capture stopped for an unexpected reason");
    };
    assert!(text.contains("purged"), "{text}");
}

#[tokio::test]
async fn an_end_before_the_first_packet_is_no_attachment() {
    let (_script, mut capture, primary) = attach(CaptureOptions::default()).await;
    drop(primary);
    assert!(!timeout(SOON, capture.attached()).await.unwrap());
}

/// A delayed ACK does not block later proposals, and their ACKs are merged into it.
#[tokio::test(start_paused = true)]
async fn an_ack_that_is_held_back_comes_later_and_covers_what_was_accepted_meanwhile() {
    const HELD: Duration = Duration::from_millis(500);
    let ack_delay = AckDelay::default();
    ack_delay.set(HELD);
    let (mut script, mut capture, mut primary) =
        attach_delayed(CaptureOptions::default(), &ack_delay).await;
    primary.flush().await;
    assert!(timeout(SOON, capture.attached()).await.unwrap());
    capture.release();
    let mut first_accepted = None;
    for sequence in 1..=3 {
        primary.commit(sequence, 10).await;
        accept(script.next().await);
        first_accepted.get_or_insert_with(Instant::now);
    }
    let end = primary.position;
    let (position, _) = primary.ack().await;
    let held = first_accepted.unwrap().elapsed();
    assert_eq!(position, end);
    assert!(held >= HELD, "{held:?}");
    primary.no_ack().await;
    // Without a delay, the next ACK is sent as soon as its transaction is accepted, but not
    // earlier.
    ack_delay.set(Duration::ZERO);
    primary.commit(4, 10).await;
    let proposal = script.next().await;
    primary.no_ack().await;
    let accepted = Instant::now();
    accept(proposal);
    assert_eq!(primary.ack().await.0, primary.position);
    assert!(accepted.elapsed() < HELD, "{:?}", accepted.elapsed());
}
