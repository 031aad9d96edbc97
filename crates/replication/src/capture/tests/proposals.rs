//! Tests of how capture proposes transactions, handles their outcomes and sends ACKs.

use tokio::time::Instant;

use super::*;

/// Covers threat R8.
#[tokio::test]
async fn proposes_nothing_before_release() {
    let (mut script, mut capture, mut primary) = attach(CaptureOptions::default()).await;
    primary.commit(1, 10).await;
    assert!(
        timeout(TEST_TIMEOUT, capture.wait_attached())
            .await
            .unwrap()
    );
    script.assert_no_proposal().await;
    capture.release();
    assert_eq!(sequences(&script.next().await.0), [1]);
}

#[tokio::test(start_paused = true)]
async fn batches_transactions_into_one_proposal_and_ack() {
    let (mut script, mut capture, mut primary) = attach(CaptureOptions::default()).await;
    for sequence in 1..=50 {
        primary.insert(sequence, 10).await;
    }
    primary.flush().await;
    assert!(
        timeout(TEST_TIMEOUT, capture.wait_attached())
            .await
            .unwrap()
    );
    tokio::time::sleep(QUIET_PERIOD).await;
    capture.release();
    let proposal = script.next().await;
    assert_eq!(sequences(&proposal.0), (1..=50).collect::<Vec<_>>());
    assert_eq!(first_number(&proposal.0), 1);
    primary.assert_no_ack().await;
    accept(proposal);
    let position = primary.position;
    assert_eq!(
        primary.next_ack().await,
        (position, "binlog.000001".to_owned())
    );
    primary.assert_no_ack().await;
}

/// Covers threat A3.
#[tokio::test]
async fn pipelined_acks_never_pass_accepted_position() {
    let (mut script, capture, mut primary) = attach_and_release(CaptureOptions::default()).await;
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
    primary.assert_no_ack().await;
    accept(in_flight.pop_back().unwrap());
    // Expect one or two ACKs, the last of which covers both transactions.
    let mut highest = 0;
    while highest < ends[1] {
        let (position, _) = primary.next_ack().await;
        assert!(position > highest && position <= ends[1]);
        highest = position;
    }
    primary.assert_no_ack().await;
    accept(third);
    assert_eq!(primary.next_ack().await.0, ends[2]);
    assert_eq!(*capture.stop_reason().borrow(), None);
}

/// Covers threat R10.
#[tokio::test]
async fn retry_after_refusal_keeps_order_and_numbers() {
    let (mut script, capture, mut primary) = attach_and_release(CaptureOptions::default()).await;
    let mut proposals = Vec::new();
    for sequence in 1..=4 {
        primary.commit(sequence, 10).await;
        proposals.push(script.next().await);
    }
    let mut proposals = proposals.into_iter();
    accept(proposals.next().unwrap());
    let first = primary.next_ack().await.0;
    refuse(proposals.next().unwrap());
    // After the refused proposal, the next one is appended but rejected as out of order, and the
    // last one is refused too.
    let out_of_order = rejected(RejectReason::OutOfOrder { expected: 2 });
    proposals.next().unwrap().1.send(out_of_order).unwrap();
    script.assert_no_proposal().await;
    refuse(proposals.next().unwrap());
    for number in 2..=4 {
        let retry = script.next().await;
        assert_eq!(first_number(&retry.0), number);
        assert_eq!(sequences(&retry.0), [number]);
        accept(retry);
    }
    let mut last = first;
    while last < primary.position {
        last = primary.next_ack().await.0;
    }
    assert_eq!(last, primary.position);
    primary.commit(5, 10).await;
    assert_eq!(first_number(&script.next().await.0), 5);
    assert_eq!(*capture.stop_reason().borrow(), None);
}

/// Returns the reason why capture stops when its first proposal has the given outcome. `None` drops
/// the outcome channel.
async fn stop_reason_for(outcome: Option<ProposalOutcome>) -> CaptureStopReason {
    let (mut script, capture, mut primary) = attach_and_release(CaptureOptions::default()).await;
    primary.commit(1, 10).await;
    let (_, outcome_tx) = script.next().await;
    match outcome {
        Some(outcome) => outcome_tx.send(outcome).unwrap(),
        None => drop(outcome_tx),
    }
    let reason = wait_for_stop(&capture).await;
    // Capture has stopped, so nothing more is proposed or acknowledged.
    primary.assert_no_ack().await;
    script.assert_no_proposal().await;
    reason
}

#[tokio::test]
async fn stops_on_unknown_or_rejected_outcome() {
    let is_epoch_end = |end| matches!(end, CaptureStopReason::EpochEnded(_));
    assert!(is_epoch_end(
        stop_reason_for(Some(ProposalOutcome::Unknown)).await
    ));
    assert!(is_epoch_end(stop_reason_for(None).await));
    assert!(is_epoch_end(
        stop_reason_for(Some(rejected(RejectReason::WrongEpoch))).await
    ));
    let out_of_order = RejectReason::OutOfOrder { expected: 7 };
    assert!(is_epoch_end(
        stop_reason_for(Some(rejected(out_of_order))).await
    ));
    assert!(is_epoch_end(
        stop_reason_for(Some(rejected(RejectReason::InvalidFragment))).await
    ));
    let done = ProposalOutcome::Applied {
        index: LogIndex(1),
        outcome: ApplyOutcome::Done,
    };
    assert!(is_epoch_end(stop_reason_for(Some(done)).await));
}

#[tokio::test]
async fn stops_on_gtid_collision() {
    let collision = RejectReason::Collision { gtid: gtid(1) };
    let reason = stop_reason_for(Some(rejected(collision))).await;
    assert_eq!(reason, CaptureStopReason::GtidCollision(gtid(1)));
}

#[tokio::test]
async fn acceptance_after_refusal_stops_without_ack() {
    let (mut script, capture, mut primary) = attach_and_release(CaptureOptions::default()).await;
    let mut proposals = Vec::new();
    for sequence in 1..=2 {
        primary.commit(sequence, 10).await;
        proposals.push(script.next().await);
    }
    accept(proposals.pop().unwrap());
    refuse(proposals.pop().unwrap());
    assert!(matches!(
        wait_for_stop(&capture).await,
        CaptureStopReason::EpochEnded(_)
    ));
    primary.assert_no_ack().await;
}

#[tokio::test]
async fn full_budget_pauses_reading_until_acceptance() {
    let options = CaptureOptions {
        memory_bytes_max: 64 << 10,
        ..CaptureOptions::default()
    };
    let (mut script, capture, mut primary) = attach_and_release(options).await;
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
    let pending: Vec<_> = std::iter::from_fn(|| script.0.try_recv().ok()).collect();
    let bytes: usize = pending
        .iter()
        .map(|(command, _)| sequences(command).len())
        .sum();
    assert!(
        bytes * (16 << 10) <= 64 << 10,
        "capture holds more than its memory budget"
    );
    let mut last = 0;
    let accept_all = async {
        for proposal in pending {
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
    while primary.next_ack().await.0 < primary.position {}
    assert_eq!(*capture.stop_reason().borrow(), None);
}

#[tokio::test]
async fn captures_transaction_larger_than_budget() {
    let options = CaptureOptions {
        memory_bytes_max: 8 << 10,
        ..CaptureOptions::default()
    };
    let (mut script, _capture, mut primary) = attach_and_release(options).await;
    primary.commit(1, 40 << 10).await;
    accept(script.next().await);
    assert_eq!(primary.next_ack().await.0, primary.position);
}

#[tokio::test]
async fn stops_on_lost_connection() {
    let (_script, capture, mut primary) = attach_and_release(CaptureOptions::default()).await;
    primary.commit(1, 10).await;
    drop(primary);
    assert!(matches!(
        wait_for_stop(&capture).await,
        CaptureStopReason::DumpEnded(_)
    ));
}

#[tokio::test]
async fn stops_with_error_sent_by_source() {
    let (_script, capture, mut primary) = attach_and_release(CaptureOptions::default()).await;
    let reason = ServerError::new(1236, "HY000", "purged");
    primary.events.write_error(&reason).await.unwrap();
    let CaptureStopReason::DumpEnded(text) = wait_for_stop(&capture).await else {
        panic!("capture stopped for an unexpected reason");
    };
    assert!(text.contains("purged"), "{text}");
}

#[tokio::test]
async fn not_attached_if_dump_ends_before_first_packet() {
    let (_script, mut capture, primary) = attach(CaptureOptions::default()).await;
    drop(primary);
    assert!(
        !timeout(TEST_TIMEOUT, capture.wait_attached())
            .await
            .unwrap()
    );
}

/// A delayed ACK does not block later proposals, and their ACKs are merged into it.
#[tokio::test(start_paused = true)]
async fn delayed_ack_covers_later_transactions() {
    const DELAY: Duration = Duration::from_millis(500);
    let ack_delay = SemiSyncAckDelay::default();
    ack_delay.set(DELAY);
    let (mut script, mut capture, mut primary) =
        attach_delayed(CaptureOptions::default(), &ack_delay).await;
    primary.flush().await;
    assert!(
        timeout(TEST_TIMEOUT, capture.wait_attached())
            .await
            .unwrap()
    );
    capture.release();
    let mut first_accepted = None;
    for sequence in 1..=3 {
        primary.commit(sequence, 10).await;
        accept(script.next().await);
        first_accepted.get_or_insert_with(Instant::now);
    }
    let end = primary.position;
    let (position, _) = primary.next_ack().await;
    let elapsed = first_accepted.unwrap().elapsed();
    assert_eq!(position, end);
    assert!(elapsed >= DELAY, "{elapsed:?}");
    primary.assert_no_ack().await;
    // Without a delay, the next ACK is sent as soon as its transaction is accepted, but not
    // earlier.
    ack_delay.set(Duration::ZERO);
    primary.commit(4, 10).await;
    let proposal = script.next().await;
    primary.assert_no_ack().await;
    let accepted = Instant::now();
    accept(proposal);
    assert_eq!(primary.next_ack().await.0, primary.position);
    assert!(accepted.elapsed() < DELAY, "{:?}", accepted.elapsed());
}
