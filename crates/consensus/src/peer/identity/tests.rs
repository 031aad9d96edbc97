//! Unit tests for peer identity checks and the detection of stale Raft directories.

use bytes::Bytes;
use quorate_storage::{MemoryDisk, MetaKey, Write};

use super::*;
use crate::codec;
use crate::log::{Exec, LogStore};
use crate::metrics::Metrics;
use crate::peer::START_IDS;
use crate::types::RaftVote;

const OWN: Identity = Identity {
    cluster: ClusterId(7),
    node: NodeId(1),
    incarnation: Incarnation(11),
    start_counter: 1,
};

fn open(disk: &MemoryDisk) -> Peers {
    let memory = Memory::open(&mut disk.clone(), &OWN).unwrap();
    let on_indexed = Box::new(|_| {});
    let log = LogStore::open(disk.clone(), Exec::Inline, on_indexed, Metrics::default()).unwrap();
    Peers::new(OWN, [7; START_IDS], log.writer(), memory)
}

/// Returns the valid identity of node 2.
fn right() -> v1::Peer {
    v1::Peer {
        cluster_id: 7,
        from: 2,
        to: 1,
        incarnation: 22,
        start_counter: 5,
        start_ids: vec![55, 54, 53],
        ..v1::Peer::default()
    }
}

/// Returns the identity of node 2 with the given start counter and start ids.
fn later(start_counter: u64, start_ids: &[u64]) -> v1::Peer {
    v1::Peer {
        start_counter,
        start_ids: start_ids.to_vec(),
        ..right()
    }
}

async fn accepted(peers: &Peers, peer: v1::Peer) {
    let checked = peers.check(Some(peer), Some(Incarnation(22))).await;
    assert_eq!(checked.expect("the peer is accepted"), NodeId(2));
}

/// Asserts that `peer` is rejected, and returns the error message.
async fn refused(peers: &Peers, peer: v1::Peer) -> String {
    let checked = peers.check(Some(peer), Some(Incarnation(22))).await;
    checked.expect_err("the peer is rejected").message().to_owned()
}

#[tokio::test]
async fn each_wrong_introduction_is_refused_and_said_to_be() {
    let peers = open(&MemoryDisk::new());
    accepted(&peers, right()).await;
    // There is no incarnation to check for a node that is not a member yet, or for a request that
    // any node may send.
    assert_eq!(peers.check(Some(right()), None).await.unwrap(), NodeId(2));
    let nobody = peers.check(None, Some(Incarnation(22))).await.unwrap_err();
    assert_eq!(nobody.message(), "the request does not identify its sender");
    for (wrong, words) in [
        (
            v1::Peer {
                cluster_id: 8,
                ..right()
            },
            ["cluster id mismatch", "but the sender is in cluster"],
        ),
        (v1::Peer { to: 3, ..right() }, ["reached node 1", "addressed to node 3"]),
        (
            v1::Peer {
                incarnation: 21,
                ..right()
            },
            ["the Raft directory of node 2", "is registered with incarnation"],
        ),
        (
            later(4, &[55, 54, 53]),
            ["reports 4 starts", "restored from a stale copy"],
        ),
    ] {
        let said = refused(&peers, wrong).await;
        assert!(words.iter().all(|word| said.contains(word)), "{said}");
    }
    accepted(&peers, right()).await;
}

#[tokio::test]
async fn an_answer_of_somebody_else_is_refused() {
    let peers = open(&MemoryDisk::new());
    let check = async |peer: v1::Peer, expected| {
        let mut answer = tonic::metadata::MetadataMap::new();
        let value = BinaryMetadataValue::from_bytes(&peer.encode_to_vec());
        answer.insert_bin(PEER_METADATA, value);
        let checked = peers.check_answer(&answer, NodeId(expected), Some(Incarnation(22)));
        checked.await.map_err(|status| status.message().to_owned())
    };
    check(right(), 2).await.unwrap();
    let other = check(right(), 3).await.unwrap_err();
    assert!(other.contains("came from node 2, not from node 3"), "{other}");
    let wiped = v1::Peer {
        incarnation: 23,
        ..right()
    };
    assert!(check(wiped, 2).await.is_err());
    let empty = tonic::metadata::MetadataMap::new();
    let nobody = peers.check_answer(&empty, NodeId(2), None).await;
    assert_eq!(nobody.unwrap_err().message(), "the response does not identify its sender");
}

/// A peer's latest start is written before the vote that the same request asks for, so it survives
/// a power loss after the vote.
#[tokio::test]
async fn the_highest_start_is_as_durable_as_the_vote_that_follows() {
    let disk = MemoryDisk::new();
    let peers = open(&disk);
    peers.check(Some(right()), None).await.unwrap();
    let vote = RaftVote::new(3, 2);
    let vote = Write::SetMeta(MetaKey::Vote, codec::vote_to_bytes(&vote));
    peers.writer.write_synced(vec![vote]).await.unwrap();
    disk.crash(0);
    let peers = open(&disk.reopen());
    let said = refused(&peers, later(4, &[55, 54, 53])).await;
    assert!(said.contains("already started 5 times"), "{said}");
    // A new Raft directory has a new incarnation, and counts its starts from 1.
    let anew = v1::Peer {
        incarnation: 23,
        start_counter: 1,
        ..right()
    };
    let checked = peers.check(Some(anew), Some(Incarnation(23))).await;
    assert_eq!(checked.unwrap(), NodeId(2));
}

/// A directory that was restored from before its last start reaches the same start count again, so
/// only the random start ids reveal it.
#[tokio::test]
async fn a_folder_from_before_its_last_start_is_refused_however_often_it_started_since() {
    let disk = MemoryDisk::new();
    let peers = open(&disk);
    accepted(&peers, right()).await;
    for put_back in [
        later(5, &[95, 54, 53]),
        later(6, &[96, 95, 54, 53]),
        later(7, &[97, 96, 95, 54]),
    ] {
        let said = refused(&peers, put_back).await;
        assert!(said.contains("restored from a stale copy"), "{said}");
    }
    // The peer's start history survives a restart of this node.
    let vote = Write::SetMeta(MetaKey::Vote, Bytes::new());
    peers.writer.write_synced(vec![vote]).await.unwrap();
    disk.crash(0);
    let peers = open(&disk.reopen());
    let said = refused(&peers, later(5, &[95, 54, 53])).await;
    assert!(said.contains("start number 5 has a different id"), "{said}");
    // The genuine directory is still accepted, even after starts that this node did not observe.
    accepted(&peers, right()).await;
    let next = later(7, &[57, 56, 55, 54]);
    accepted(&peers, next.clone()).await;
    accepted(&peers, next).await;
    let said = refused(&peers, later(8, &[98, 96, 95])).await;
    assert!(said.contains("start number 7"), "{said}");
    // A history that is too short or empty proves nothing, so it is accepted.
    accepted(&peers, later(40, &[1, 2])).await;
    accepted(&peers, later(41, &[])).await;
}

/// A disk image of a running node includes the start during which it was taken, so only that
/// start's uptime reveals it.
#[tokio::test]
async fn a_folder_that_forgot_the_end_of_a_start_is_refused_however_often_it_started_since() {
    let disk = MemoryDisk::new();
    let peers = open(&disk);
    let ran = |peer: v1::Peer, ticks: &[u64]| v1::Peer {
        start_ticks: ticks.to_vec(),
        ..peer
    };
    for ticks in [1, 40, 39] {
        accepted(&peers, ran(right(), &[ticks])).await;
    }
    // The peer's uptime is persisted with this node's next own tick.
    peers.tick().await.unwrap();
    disk.crash(0);
    let peers = open(&disk.reopen());
    let next = later(6, &[56, 55, 54]);
    for put_back in [
        ran(next.clone(), &[1, 39]),
        ran(later(8, &[58, 57, 56, 55]), &[9, 9, 9, 1]),
        // A machine that was resumed from an earlier memory snapshot.
        ran(right(), &[19]),
    ] {
        let said = refused(&peers, put_back).await;
        assert!(
            said.contains("start number 5, which is known to have run for at least 20 s"),
            "{said}"
        );
    }
    // Older versions do not report uptime ticks.
    accepted(&peers, right()).await;
    accepted(&peers, ran(next.clone(), &[1, 0])).await;
    let peers = open(&disk.reopen());
    accepted(&peers, ran(next, &[1, 40])).await;
}

/// If a tick were reported before it is durable, a crash would make an intact directory look stale.
#[tokio::test]
async fn a_tick_is_told_once_the_disk_has_it() {
    let disk = MemoryDisk::new();
    let peers = open(&disk);
    let told = |peers: &Peers| peers.introduce(NodeId(2)).start_ticks[0];
    peers.tick().await.unwrap();
    assert_eq!(told(&peers), 2);
    disk.fail_next_sync();
    assert!(peers.tick().await.is_err());
    assert_eq!(told(&peers), 2);
    disk.crash(0);
    let next = Identity {
        start_counter: 2,
        ..OWN
    };
    let memory = Memory::open(&mut disk.reopen(), &next).unwrap();
    let ran = memory.ticks[1];
    assert!(ran >= 2, "{ran}");
    assert_eq!(memory.ticks[..3], [1, ran, 0]);
    // After starts of an older version, which preserved the record but did not count ticks.
    let later = Identity {
        start_counter: 5,
        ..OWN
    };
    let memory = Memory::open(&mut disk.reopen(), &later).unwrap();
    assert_eq!(memory.ticks[..5], [1, 0, 0, 1, ran]);
}

#[tokio::test]
async fn a_copy_knows_whether_its_process_had_closed_it() {
    let disk = MemoryDisk::new();
    let peers = open(&disk);
    let state = |disk: &MemoryDisk| Memory::open(&mut disk.reopen(), &OWN).unwrap().state();
    let copy = disk.copy();
    assert_eq!(state(&copy), FolderState::Copied);
    assert_eq!(state(&copy), FolderState::Copied, "the copy is still recognized after another start");
    peers.close().await.unwrap();
    assert_eq!(state(&disk.copy()), FolderState::Moved);
    assert_eq!(state(&disk), FolderState::Whole);
    assert_eq!(
        state(&disk.copy()),
        FolderState::Copied,
        "the directory was reopened after its clean shutdown"
    );
}
