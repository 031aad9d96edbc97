//! Property tests of tail detection on binlogs with every kind of transaction, in the formats of
//! MySQL 8.0, 8.4 and 9.x. The binlogs span several files, with and without checksums, and are
//! truncated at any offset.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use bytes::Bytes;
use proptest::prelude::*;
use quorate_binlog::build::{ColumnType, EventBuilder, InMemoryBinlogFileBuilder};
use quorate_binlog::{
    BinlogFileScanner, BinlogScanItem, BinlogTailRepairPlan, ChecksumAlgorithm, EventType,
    plan_tail,
};
use quorate_types::{Gtid, GtidSet};

const UUID: &str = "2afd0cd9-e529-11f1-a6e9-02fc00000001";
const ROW: [u8; 7] = [0, 1, 0, 0, 0, 1, b'x'];

/// The binlog format properties of a MySQL release series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReleaseSeries {
    version: &'static str,
    event_types: usize,
    number: u32,
    /// Whether the series supports tagged GTIDs, which MySQL 8.3 introduced.
    tags: bool,
}

const SERIES: [ReleaseSeries; 3] = [
    ReleaseSeries {
        version: "8.0.42",
        event_types: 41,
        number: 80_042,
        tags: false,
    },
    ReleaseSeries {
        version: "8.4.5",
        event_types: 42,
        number: 80_405,
        tags: true,
    },
    ReleaseSeries {
        version: "9.7.4",
        event_types: 42,
        number: 90_704,
        tags: true,
    },
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TransactionKind {
    Rows,
    Ddl,
    Compressed,
    XaPrepare,
    XaCommit,
    Tagged,
}

const KINDS: [TransactionKind; 6] = [
    TransactionKind::Rows,
    TransactionKind::Ddl,
    TransactionKind::Compressed,
    TransactionKind::XaPrepare,
    TransactionKind::XaCommit,
    TransactionKind::Tagged,
];

/// One generated transaction. If `new_file` is set, it starts a new binlog file with that checksum
/// algorithm.
#[derive(Clone, Copy, Debug)]
struct HistoryStep {
    kind: TransactionKind,
    new_file: Option<ChecksumAlgorithm>,
}

#[derive(Clone, Debug)]
struct BinlogHistory {
    series: ReleaseSeries,
    steps: Vec<HistoryStep>,
    accepted: usize,
    /// Fraction of the last file that remains after truncation, in thousandths. `None` leaves the
    /// file intact.
    kept_permille: Option<usize>,
}

fn algorithms() -> impl Strategy<Value = ChecksumAlgorithm> {
    prop::sample::select(vec![ChecksumAlgorithm::Crc32, ChecksumAlgorithm::Off])
}

fn steps() -> impl Strategy<Value = HistoryStep> {
    let kinds = prop::sample::select(KINDS.to_vec());
    (kinds, prop::option::weighted(0.3, algorithms()))
        .prop_map(|(kind, new_file)| HistoryStep { kind, new_file })
}

fn histories() -> impl Strategy<Value = BinlogHistory> {
    let series = prop::sample::select(SERIES.to_vec());
    let left = prop::option::of(0_usize..1000);
    let all = (
        series,
        prop::collection::vec(steps(), 1..12),
        0_usize..14,
        left,
    );
    all.prop_map(|(series, mut steps, accepted, left)| {
        for step in &mut steps {
            if step.kind == TransactionKind::Tagged && !series.tags {
                step.kind = TransactionKind::Rows;
            }
        }
        BinlogHistory {
            series,
            steps,
            accepted,
            kept_permille: left,
        }
    })
}

/// Builds a GTID event as documented for the release series: 7-byte commit times (the original time
/// only if it differs), transaction length, server versions and, since 8.3, a commit group ticket.
fn gtid_event(series: ReleaseSeries, events: EventBuilder, gtid: Gtid, clock: i64) -> Bytes {
    if !gtid.source.tag.is_empty() {
        return events.gtid(gtid, clock - 1, clock);
    }
    let mut body = vec![0];
    body.extend_from_slice(&gtid.source.uuid.0);
    body.extend_from_slice(&gtid.sequence.to_le_bytes());
    body.push(2);
    body.extend_from_slice(&(clock - 1).to_le_bytes());
    body.extend_from_slice(&clock.to_le_bytes());
    let differs = clock % 2 == 0;
    let mark = u64::from(differs) << 55;
    body.extend_from_slice(&(1_700_000_000_000_000 | mark).to_le_bytes()[..7]);
    if differs {
        body.extend_from_slice(&1_600_000_000_000_000_u64.to_le_bytes()[..7]);
    }
    body.push(200);
    let mark = u32::from(differs) << 31;
    body.extend_from_slice(&(series.number | mark).to_le_bytes());
    if differs {
        body.extend_from_slice(&80_030_u32.to_le_bytes());
    }
    if series.event_types > 41 && clock % 3 == 0 {
        body.extend_from_slice(&7_u64.to_le_bytes());
    }
    events.event(EventType::GTID, 0, &body)
}

fn gtid(kind: TransactionKind, number: u64) -> Gtid {
    let tag = if kind == TransactionKind::Tagged {
        "tag:"
    } else {
        ""
    };
    format!("{UUID}:{tag}{number}").parse().unwrap()
}

fn transaction(
    series: ReleaseSeries,
    events: EventBuilder,
    kind: TransactionKind,
    number: u64,
) -> Vec<Bytes> {
    let gtid = gtid(kind, number);
    let clock = i64::try_from(number).unwrap();
    let rows = [
        events.table_map(
            100,
            "app",
            "t",
            &[ColumnType::Int, ColumnType::Varchar(255)],
        ),
        events.write_rows(100, 2, &ROW, true),
    ];
    let query = |text: &str| events.query("app", text, None);
    let mut transaction = vec![gtid_event(series, events, gtid, clock)];
    match kind {
        TransactionKind::Rows | TransactionKind::Tagged => {
            transaction.push(query("BEGIN"));
            transaction.extend(rows);
            transaction.push(events.xid(number));
        }
        TransactionKind::Ddl => {
            transaction.push(events.query("app", "CREATE TABLE u (a INT)", Some(number)))
        }
        TransactionKind::Compressed => {
            let body = [1, 1, 2, 0, 9, 9];
            transaction.push(events.event(EventType::TRANSACTION_PAYLOAD, 0, &body));
        }
        TransactionKind::XaPrepare => {
            transaction.push(query("XA START X'61',X'',1"));
            transaction.extend(rows);
            transaction.push(query("XA END X'61',X'',1"));
            let body = [0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, b'a'];
            transaction.push(events.event(EventType::XA_PREPARE, 0, &body));
        }
        TransactionKind::XaCommit => transaction.push(query("XA COMMIT X'61',X'',1")),
    }
    transaction
}

/// The location of a transaction in the generated files.
#[derive(Clone, Copy, Debug)]
struct TransactionLocation {
    file: usize,
    start: usize,
    end: usize,
    gtid: Gtid,
}

struct BinlogLayout {
    files: Vec<Vec<u8>>,
    transactions: Vec<TransactionLocation>,
    /// End offsets, in the last file, of the format description event and of the `Previous_gtids`
    /// event.
    format_end: usize,
    head_end: usize,
}

impl BinlogLayout {
    fn first_gtids(&self, count: usize) -> Vec<Gtid> {
        let transactions = self.transactions.iter().take(count);
        transactions.map(|transaction| transaction.gtid).collect()
    }
}

fn build_layout(history: &BinlogHistory) -> BinlogLayout {
    let begin = |algorithm, previous: &GtidSet| {
        let events = EventBuilder {
            algorithm,
            ..EventBuilder::new(1)
        };
        let ReleaseSeries {
            version,
            event_types,
            ..
        } = history.series;
        let format = events.format_with_types(version, 0, event_types);
        let format_end = 4 + format.len();
        (
            events,
            InMemoryBinlogFileBuilder::with_format(events, &format, previous),
            format_end,
        )
    };
    let mut executed = GtidSet::new();
    let (mut events, mut file, mut format_end) = begin(ChecksumAlgorithm::Crc32, &executed);
    let mut head_end = file.bytes().len();
    let (mut files, mut transactions) = (Vec::new(), Vec::new());
    for (step, number) in history.steps.iter().zip(1..) {
        if let Some(algorithm) = step.new_file {
            file.push(&events.rotate("binlog.next"));
            files.push(file.into_bytes());
            (events, file, format_end) = begin(algorithm, &executed);
            head_end = file.bytes().len();
        }
        let start = file.bytes().len();
        file.extend(&transaction(history.series, events, step.kind, number));
        let gtid = gtid(step.kind, number);
        executed.insert(gtid);
        transactions.push(TransactionLocation {
            file: files.len(),
            start,
            end: file.bytes().len(),
            gtid,
        });
    }
    files.push(file.into_bytes());
    BinlogLayout {
        files,
        transactions,
        format_end,
        head_end,
    }
}

/// A comparable summary of a plan: no tail, or the tail's start and its number of transactions. The
/// offset is not compared if the file is truncated within its header events.
#[derive(Debug, PartialEq, Eq)]
enum PlanSummary {
    NoTail,
    Tail {
        file: usize,
        offset: Option<usize>,
        tail: usize,
    },
}

fn expected(history: &BinlogHistory, laid_out: &BinlogLayout) -> PlanSummary {
    let last = laid_out.files.len() - 1;
    let len = laid_out.files[last].len();
    let is_complete =
        |transaction: &&TransactionLocation| transaction.file < last || transaction.end <= len;
    let complete_count = laid_out.transactions.iter().filter(is_complete).count();
    if let Some(first) = laid_out.transactions[..complete_count].get(history.accepted) {
        return PlanSummary::Tail {
            file: first.file,
            offset: Some(first.start),
            tail: complete_count - history.accepted,
        };
    }
    let boundaries = laid_out
        .transactions
        .iter()
        .filter(|transaction| transaction.file == last);
    let mut ends = boundaries.map(|transaction| transaction.end);
    let good_end = [laid_out.format_end, laid_out.head_end].contains(&len);
    if good_end || ends.any(|end| end == len) {
        return PlanSummary::NoTail;
    }
    let has_head = len >= laid_out.head_end;
    PlanSummary::Tail {
        file: last,
        offset: has_head.then(|| laid_out.transactions[complete_count].start),
        tail: 0,
    }
}

fn summarize(plan: BinlogTailRepairPlan, wanted: &PlanSummary) -> PlanSummary {
    let compares_offset = !matches!(wanted, PlanSummary::Tail { offset: None, .. });
    match plan {
        BinlogTailRepairPlan::NoTail => PlanSummary::NoTail,
        BinlogTailRepairPlan::Discard(cut) => PlanSummary::Tail {
            file: cut.file.parse().unwrap(),
            offset: compares_offset.then(|| usize::try_from(cut.offset).unwrap()),
            tail: cut.transactions.len(),
        },
        BinlogTailRepairPlan::Clone { reason } => panic!("{reason}"),
    }
}

fn plan_files(files: &[Vec<u8>], accepted: &[Gtid]) -> BinlogTailRepairPlan {
    let named = files.iter().enumerate();
    let named = named.map(|(at, file)| (at.to_string(), &file[..]));
    plan_tail(named, &|gtid| accepted.contains(gtid), &|_| None).unwrap()
}

proptest! {
    #[test]
    fn finds_tail_start_in_every_format(
        history in histories(),
    ) {
        let mut laid_out = build_layout(&history);
        if let Some(left) = history.kept_permille {
            let last = laid_out.files.last_mut().unwrap();
            last.truncate(last.len() * left / 1000);
        }
        let accepted = laid_out.first_gtids(history.accepted);
        let wanted = expected(&history, &laid_out);
        let found = plan_files(&laid_out.files, &accepted);
        if let BinlogTailRepairPlan::Discard(cut) = &found {
            // The tail includes exactly the files after the one in which it starts.
            let file: usize = cut.file.parse().unwrap();
            let later: Vec<String> = (file + 1..laid_out.files.len()).map(|at| at.to_string()).collect();
            prop_assert_eq!(&cut.later_files, &later);
        }
        prop_assert_eq!(summarize(found, &wanted), wanted);
    }
}

#[test]
fn scans_every_transaction_kind_in_every_format() {
    for kind in KINDS {
        for series in SERIES
            .into_iter()
            .filter(|one| one.tags || kind != TransactionKind::Tagged)
        {
            let algorithms = [ChecksumAlgorithm::Crc32, ChecksumAlgorithm::Off];
            let [with, without] = algorithms.map(|algorithm| {
                let events = EventBuilder {
                    algorithm,
                    ..EventBuilder::new(1)
                };
                let format = events.format_with_types(series.version, 0, series.event_types);
                let mut file =
                    InMemoryBinlogFileBuilder::with_format(events, &format, &GtidSet::new());
                file.extend(&transaction(series, events, kind, 5));
                let mut scanner = BinlogFileScanner::new(file.bytes());
                let mut found = std::iter::from_fn(|| scanner.next_item().unwrap());
                let transaction = found.find_map(|found| match found {
                    BinlogScanItem::Transaction(transaction) => Some(transaction),
                    _ => None,
                });
                let read = transaction
                    .unwrap_or_else(|| panic!("no transaction found for {kind:?} in {series:?}"));
                assert_eq!(read.gtid, gtid(kind, 5));
                assert_eq!(scanner.format_info(), (series.version, algorithm));
                read.checksum
            });
            assert_eq!(with, without, "{kind:?} in {series:?}");
        }
    }
}
