//! Golden test that keeps the snapshot format compatible with released versions.

use super::*;

/// The test snapshot in hex, as version 0.1.0 encodes it.
const GOLDEN_SNAPSHOT: &str = "\
    515254534e4150026d010200000000000107070707070707070707070707070707000200000000000000010000\
    000000000008000000000000009001000000000000910100000000000009090909090909090909090909090909\
    0674616701000000000000002c010000000000002d010000000000000103010201010301020501010707070707\
    070707070707070707070708090205230bca44024d00000000000000293a270a0b08011101000000000000000a\
    0b08021102000000000000000a0b08031103000000000000000442020802030101020200000000000000010402\
    050301070707070707070707070707070707070653000000000752000000040909090909090909090909090909\
    0909746167ac0279010000060101070707070707070707070707070707079003c5010000a08ad7f9";

/// Builds a snapshot that uses every field of the state and of the index.
fn sample_snapshot() -> Snapshot {
    let tagged = Gtid {
        source: GtidSource {
            uuid: Uuid([9; 16]),
            tag: "tag".parse().unwrap(),
        },
        sequence: 300,
    };
    let epoch = Epoch(log_id(3, 1, 2));
    let permit = ClonePermit {
        recipient: NodeId(2),
        incarnation: Incarnation(2),
        donor: NodeId(1),
        pinned: LogIndex(4),
    };
    let cloning = ClonePermitChange {
        sequence: 1,
        permit: Some(permit),
    };
    let baseline = Command::Baseline {
        gtid_set: (1..=5).map(gtid).collect(),
        checksum: 77,
    };
    let commands = [
        baseline,
        Command::SetPrimary {
            node: Some(NodeId(1)),
        },
        three_members(),
        Command::Settings(ClusterSettings::at_level(2)),
        batch(epoch, 1, &[gtid(6), gtid(7), tagged]),
        batch(epoch, 4, &[gtid(400)]),
        Command::Cloning(cloning),
        Command::Purge { upto: LogIndex(3) },
        fragment(epoch, 5, gtid(8), FRAGMENT_FIRST, None),
    ];
    let log: Log = (1..)
        .zip(commands)
        .map(|(index, command)| (log_id(3, 1, index), command))
        .collect();
    let mut snapshot = Snapshot::default();
    let outcomes = apply_log(&mut snapshot, &log);
    assert!(!outcomes.contains(&ApplyOutcome::Ignored), "{outcomes:?}");
    snapshot
}

#[test]
fn snapshot_encoding_matches_released_version() {
    let snapshot = sample_snapshot();
    let bytes = snapshot.encode();
    assert_eq!(hex::encode(&bytes), GOLDEN_SNAPSHOT);
    assert_eq!(Snapshot::decode(&bytes).unwrap(), snapshot);
}
