use std::path::Path;

use quorate_binlog::CutPlan;
use quorate_binlog::build::{EventBuilder, FileBuilder};

use super::*;
use crate::binlog::files::LocalBinlogs;
use crate::binlog::repair::tests::{UpTo, first, gtid, lay_out};
use crate::binlog::repair::{Judgement, Repaired, judge_after, judge_and_give_up};

/// Creates the three sample files, removes the truncated transaction, and saves a summary in which
/// all others are accepted.
fn judged(folder: &Path) -> LocalBinlogs {
    let files = lay_out(folder);
    let judge = || judge_after(&files, &UpTo(5), Judged::default()).unwrap();
    let CutPlan::Cut(torn) = judge().plan else {
        panic!("expected the last file to be truncated");
    };
    let path = files.data_folder.join(&torn.file);
    let last = std::fs::File::options().write(true).open(path);
    last.unwrap().set_len(torn.offset).unwrap();
    judge().judged.note(&files).unwrap();
    files
}

/// Adds a binlog file with the given transactions, as mysqld does when it starts and then commits.
fn begin_file(files: &LocalBinlogs, number: u64, before: &GtidSet, sequences: &[u64]) {
    let events = EventBuilder::new(1);
    let mut file = FileBuilder::new(events, before);
    for sequence in sequences {
        file.extend(&events.insert(gtid(*sequence), 1, *sequence, &[0, 1, 0, 0, 0, 1, b'x']));
    }
    let name = format!("binlog.00000{number}");
    std::fs::write(files.data_folder.join(&name), file.into_bytes()).unwrap();
    let index = files.data_folder.join("binlog.index");
    let text = std::fs::read_to_string(&index).unwrap();
    std::fs::write(index, format!("{text}./{name}\n")).unwrap();
}

fn rewrite(files: &LocalBinlogs, file: &str, change: impl FnOnce(&mut Vec<u8>)) {
    let path = files.data_folder.join(file);
    let mut bytes = std::fs::read(&path).unwrap();
    change(&mut bytes);
    std::fs::write(path, bytes).unwrap();
}

/// Corrupts a transaction in the first file, so that a test can detect whether the file is scanned.
fn spoil(files: &LocalBinlogs) {
    rewrite(files, "binlog.000001", |bytes| {
        let at = bytes.len() - 10;
        bytes[at] ^= 0xff;
    });
}

fn judge_on(files: &LocalBinlogs, accepted: u64) -> (Judged, Judgement) {
    let known = known(files, &first(accepted)).unwrap();
    let judgement = judge_after(files, &UpTo(accepted), known.clone()).unwrap();
    (known, judgement)
}

#[test]
fn what_was_judged_is_not_read_again_and_what_follows_is() {
    let folder = tempfile::tempdir().unwrap();
    let files = judged(folder.path());
    spoil(&files);
    let (known, judgement) = judge_on(&files, 5);
    assert_eq!(
        (known.file.as_str(), known.gtids()),
        ("binlog.000003", &first(5))
    );
    assert_eq!(judgement.plan, CutPlan::Nothing);

    begin_file(&files, 4, &first(5), &[6, 7]);
    let (_, judgement) = judge_on(&files, 6);
    let CutPlan::Cut(cut) = judgement.plan else {
        panic!("{:?}", judgement.plan);
    };
    assert_eq!((cut.file.as_str(), cut.tail.len()), ("binlog.000004", 1));
    assert_eq!(judgement.judged.gtids, first(6));
}

#[test]
fn what_is_noted_counts_only_for_the_binlog_and_the_log_that_it_was_made_of() {
    let is_read_anew = |change: &dyn Fn(&LocalBinlogs), accepted| {
        let folder = tempfile::tempdir().unwrap();
        let files = judged(folder.path());
        begin_file(&files, 4, &first(5), &[6]);
        spoil(&files);
        change(&files);
        let (known, judgement) = judge_on(&files, accepted);
        let anew = known == Judged::default();
        let agrees = matches!(judgement.plan, CutPlan::Nothing);
        assert_ne!(
            anew, agrees,
            "only a full scan may find the corrupt file: {:?}",
            judgement.plan
        );
        anew
    };
    assert!(!is_read_anew(&|_| {}, 6));
    // The cluster was recovered from a node with a shorter log.
    assert!(is_read_anew(&|_| {}, 4));
    let grown = |files: &LocalBinlogs| rewrite(files, "binlog.000003", |bytes| bytes.push(0));
    assert!(is_read_anew(&grown, 6));
    let other_time = |files: &LocalBinlogs| rewrite(files, "binlog.000003", |bytes| bytes[4] ^= 1);
    assert!(is_read_anew(&other_time, 6));
    let torn = |files: &LocalBinlogs| rewrite(files, "quorate.judged", |bytes| bytes.truncate(90));
    assert!(is_read_anew(&torn, 6));
    let begun_anew = |files: &LocalBinlogs| {
        let events = EventBuilder::new(1);
        let bytes = FileBuilder::new(events, &GtidSet::new()).into_bytes();
        std::fs::write(files.data_folder.join("binlog.000004"), bytes).unwrap();
    };
    assert!(is_read_anew(&begun_anew, 6));
}

#[test]
fn a_note_is_read_back_and_a_torn_one_is_none() {
    let judged = Judged {
        file: "binlog.000007".to_owned(),
        length: 4711,
        begun: 1_700_000_000,
        gtids: first(9),
        inert: GtidSet::new(),
        from: quorate_types::LogIndex(12),
    };
    let text = judged.to_string();
    assert_eq!(text.parse(), Ok(judged));
    for end in 0..text.len() - 1 {
        assert_eq!(text[..end].parse::<Judged>(), Err(()), "{end}");
    }
}

/// mysqld purges expired binlog files on its own. Without the summary, their inert transactions
/// would then count as errant.
#[test]
fn inert_transactions_are_known_after_their_file_is_gone() {
    let folder = tempfile::tempdir().unwrap();
    let files = judged(folder.path());
    begin_file(&files, 4, &first(5), &[]);
    let events = EventBuilder::new(1);
    let mut by_hand = FileBuilder::new(events, &first(5));
    by_hand.extend(&[
        events.gtid(gtid(6), 0, 1),
        events.query("app", "FLUSH TABLES", None),
    ]);
    std::fs::write(files.data_folder.join("binlog.000004"), by_hand.bytes()).unwrap();
    let inert = first(6).difference(&first(5));
    let known_before = known(&files, &first(5)).unwrap();
    let repaired = judge_and_give_up(&files, "2", &UpTo(5), known_before).unwrap();
    let Repaired::MayStart(report) = repaired else {
        panic!("{repaired:?}");
    };
    assert_eq!((report.cut, &report.inert), (None, &inert));
    assert_eq!(files.list().unwrap(), ["binlog.000005"]);

    begin_file(&files, 6, &GtidSet::new(), &[]);
    let (known, judgement) = judge_on(&files, 5);
    assert_eq!(known.inert, inert);
    assert_eq!(judgement.judged.inert, inert);
    assert_eq!(judgement.plan, CutPlan::Nothing);
}

/// An old summary must stay readable, because it is the only record of inert transactions in purged
/// files.
#[test]
fn a_note_of_version_1_is_read() {
    let text = "quorate-judged 1\nfile binlog.000007\nlength 4711\nbegun 1700000000\n\
        gtids 00000000-0000-0000-0000-000000000001:1-9\n\
        inert 00000000-0000-0000-0000-000000000001:9\nend\n";
    let judged: Judged = text.parse().unwrap();
    assert_eq!(
        (judged.file.as_str(), judged.length),
        ("binlog.000007", 4711)
    );
    assert_eq!(judged.gtids.count(), 9);
    assert_eq!(judged.inert.count(), 1);
    assert_eq!(judged.from, LogIndex::ZERO);
    for end in 0..text.len() - 1 {
        assert_eq!(text[..end].parse::<Judged>(), Err(()), "{end}");
    }
}
