//! Property tests of tail detection on binlogs with every kind of transaction, in the formats of
//! MySQL 8.0, 8.4 and 9.x. The binlogs span several files, with and without checksums, and are
//! truncated at any offset.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use bytes::Bytes;
use proptest::prelude::*;
use quorate_binlog::build::{Column, EventBuilder, FileBuilder};
use quorate_binlog::{ChecksumAlgorithm, CutPlan, EventType, FileScanner, Found, plan};
use quorate_types::{Gtid, GtidSet};

const UUID: &str = "2afd0cd9-e529-11f1-a6e9-02fc00000001";
const ROW: [u8; 7] = [0, 1, 0, 0, 0, 1, b'x'];

/// The binlog format properties of a MySQL release series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Series {
    version: &'static str,
    event_types: usize,
    number: u32,
    /// Whether the series supports tagged GTIDs, which MySQL 8.3 introduced.
    tags: bool,
}

const SERIES: [Series; 3] = [
    Series {
        version: "8.0.42",
        event_types: 41,
        number: 80_042,
        tags: false,
    },
    Series {
        version: "8.4.5",
        event_types: 42,
        number: 80_405,
        tags: true,
    },
    Series {
        version: "9.7.4",
        event_types: 42,
        number: 90_704,
        tags: true,
    },
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Rows,
    Ddl,
    Compressed,
    XaPrepare,
    XaCommit,
    Tagged,
}

const KINDS: [Kind; 6] = [
    Kind::Rows,
    Kind::Ddl,
    Kind::Compressed,
    Kind::XaPrepare,
    Kind::XaCommit,
    Kind::Tagged,
];

/// One generated transaction. If `new_file` is set, it starts a new binlog file with that checksum
/// algorithm.
#[derive(Clone, Copy, Debug)]
struct Step {
    kind: Kind,
    new_file: Option<ChecksumAlgorithm>,
}

#[derive(Clone, Debug)]
struct History {
    series: Series,
    steps: Vec<Step>,
    accepted: usize,
    /// Fraction of the last file that remains after truncation, in thousandths. `None` leaves the
    /// file intact.
    left: Option<usize>,
}

fn algorithms() -> impl Strategy<Value = ChecksumAlgorithm> {
    prop::sample::select(vec![ChecksumAlgorithm::Crc32, ChecksumAlgorithm::Off])
}

fn steps() -> impl Strategy<Value = Step> {
    let kinds = prop::sample::select(KINDS.to_vec());
    (kinds, prop::option::weighted(0.3, algorithms()))
        .prop_map(|(kind, new_file)| Step { kind, new_file })
}

fn histories() -> impl Strategy<Value = History> {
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
            if step.kind == Kind::Tagged && !series.tags {
                step.kind = Kind::Rows;
            }
        }
        History {
            series,
            steps,
            accepted,
            left,
        }
    })
}

/// Builds a GTID event as documented for the release series: 7-byte commit times (the original time
/// only if it differs), transaction length, server versions and, since 8.3, a commit group ticket.
fn gtid_event(series: Series, events: EventBuilder, gtid: Gtid, clock: i64) -> Bytes {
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

fn gtid(kind: Kind, number: u64) -> Gtid {
    let tag = if kind == Kind::Tagged { "tag:" } else { "" };
    format!("{UUID}:{tag}{number}").parse().unwrap()
}

fn transaction(series: Series, events: EventBuilder, kind: Kind, number: u64) -> Vec<Bytes> {
    let gtid = gtid(kind, number);
    let clock = i64::try_from(number).unwrap();
    let rows = [
        events.table_map(100, "app", "t", &[Column::Int, Column::Varchar(255)]),
        events.write_rows(100, 2, &ROW, true),
    ];
    let query = |text: &str| events.query("app", text, None);
    let mut transaction = vec![gtid_event(series, events, gtid, clock)];
    match kind {
        Kind::Rows | Kind::Tagged => {
            transaction.push(query("BEGIN"));
            transaction.extend(rows);
            transaction.push(events.xid(number));
        }
        Kind::Ddl => transaction.push(events.query("app", "CREATE TABLE u (a INT)", Some(number))),
        Kind::Compressed => {
            let body = [1, 1, 2, 0, 9, 9];
            transaction.push(events.event(EventType::TRANSACTION_PAYLOAD, 0, &body));
        }
        Kind::XaPrepare => {
            transaction.push(query("XA START X'61',X'',1"));
            transaction.extend(rows);
            transaction.push(query("XA END X'61',X'',1"));
            let body = [0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, b'a'];
            transaction.push(events.event(EventType::XA_PREPARE, 0, &body));
        }
        Kind::XaCommit => transaction.push(query("XA COMMIT X'61',X'',1")),
    }
    transaction
}

/// The location of a transaction in the generated files.
#[derive(Clone, Copy, Debug)]
struct Placed {
    file: usize,
    start: usize,
    end: usize,
    gtid: Gtid,
}

struct LaidOut {
    files: Vec<Vec<u8>>,
    transactions: Vec<Placed>,
    /// End offsets, in the last file, of the format description event and of the `Previous_gtids`
    /// event.
    format_end: usize,
    head_end: usize,
}

impl LaidOut {
    fn first_gtids(&self, count: usize) -> Vec<Gtid> {
        let transactions = self.transactions.iter().take(count);
        transactions.map(|transaction| transaction.gtid).collect()
    }
}

fn lay_out(history: &History) -> LaidOut {
    let begin = |algorithm, previous: &GtidSet| {
        let events = EventBuilder {
            algorithm,
            ..EventBuilder::new(1)
        };
        let Series {
            version,
            event_types,
            ..
        } = history.series;
        let format = events.format_with_types(version, 0, event_types);
        let format_end = 4 + format.len();
        (
            events,
            FileBuilder::with_format(events, &format, previous),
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
        transactions.push(Placed {
            file: files.len(),
            start,
            end: file.bytes().len(),
            gtid,
        });
    }
    files.push(file.into_bytes());
    LaidOut {
        files,
        transactions,
        format_end,
        head_end,
    }
}

/// A comparable summary of a plan: no tail, or the tail's start and its number of transactions. The
/// offset is not compared if the file is truncated within its header events.
#[derive(Debug, PartialEq, Eq)]
enum Expected {
    Nothing,
    Cut {
        file: usize,
        offset: Option<usize>,
        tail: usize,
    },
}

fn expected(history: &History, laid_out: &LaidOut) -> Expected {
    let last = laid_out.files.len() - 1;
    let len = laid_out.files[last].len();
    let is_whole = |transaction: &&Placed| transaction.file < last || transaction.end <= len;
    let whole = laid_out.transactions.iter().filter(is_whole).count();
    if let Some(first) = laid_out.transactions[..whole].get(history.accepted) {
        return Expected::Cut {
            file: first.file,
            offset: Some(first.start),
            tail: whole - history.accepted,
        };
    }
    let boundaries = laid_out
        .transactions
        .iter()
        .filter(|transaction| transaction.file == last);
    let mut ends = boundaries.map(|transaction| transaction.end);
    let good_end = [laid_out.format_end, laid_out.head_end].contains(&len);
    if good_end || ends.any(|end| end == len) {
        return Expected::Nothing;
    }
    let has_head = len >= laid_out.head_end;
    Expected::Cut {
        file: last,
        offset: has_head.then(|| laid_out.transactions[whole].start),
        tail: 0,
    }
}

fn outcome(plan: CutPlan, wanted: &Expected) -> Expected {
    let is_told = !matches!(wanted, Expected::Cut { offset: None, .. });
    match plan {
        CutPlan::Nothing => Expected::Nothing,
        CutPlan::Cut(cut) => Expected::Cut {
            file: cut.file.parse().unwrap(),
            offset: is_told.then(|| usize::try_from(cut.offset).unwrap()),
            tail: cut.tail.len(),
        },
        CutPlan::Clone { reason } => panic!("{reason}"),
    }
}

fn judge(files: &[Vec<u8>], accepted: &[Gtid]) -> CutPlan {
    let named = files.iter().enumerate();
    let named = named.map(|(at, file)| (at.to_string(), &file[..]));
    plan(named, &|gtid| accepted.contains(gtid), &|_| None).unwrap()
}

proptest! {
    #[test]
    fn the_cut_is_where_the_accepted_end_or_the_file_is_torn_in_every_format(
        history in histories(),
    ) {
        let mut laid_out = lay_out(&history);
        if let Some(left) = history.left {
            let last = laid_out.files.last_mut().unwrap();
            last.truncate(last.len() * left / 1000);
        }
        let accepted = laid_out.first_gtids(history.accepted);
        let wanted = expected(&history, &laid_out);
        let found = judge(&laid_out.files, &accepted);
        if let CutPlan::Cut(cut) = &found {
            // The tail includes exactly the files after the one in which it starts.
            let file: usize = cut.file.parse().unwrap();
            let later: Vec<String> = (file + 1..laid_out.files.len()).map(|at| at.to_string()).collect();
            prop_assert_eq!(&cut.drop_files, &later);
        }
        prop_assert_eq!(outcome(found, &wanted), wanted);
    }
}

#[test]
fn every_kind_of_group_is_read_in_every_format_with_or_without_checksums() {
    for kind in KINDS {
        for series in SERIES
            .into_iter()
            .filter(|one| one.tags || kind != Kind::Tagged)
        {
            let algorithms = [ChecksumAlgorithm::Crc32, ChecksumAlgorithm::Off];
            let [with, without] = algorithms.map(|algorithm| {
                let events = EventBuilder {
                    algorithm,
                    ..EventBuilder::new(1)
                };
                let format = events.format_with_types(series.version, 0, series.event_types);
                let mut file = FileBuilder::with_format(events, &format, &GtidSet::new());
                file.extend(&transaction(series, events, kind, 5));
                let mut scanner = FileScanner::new(file.bytes());
                let mut found = std::iter::from_fn(|| scanner.next_found().unwrap());
                let transaction = found.find_map(|found| match found {
                    Found::Transaction(transaction) => Some(transaction),
                    _ => None,
                });
                let read = transaction.unwrap_or_else(|| panic!("no transaction found for {kind:?} in {series:?}"));
                assert_eq!(read.gtid, gtid(kind, 5));
                assert_eq!(scanner.written_by(), (series.version, algorithm));
                read.checksum
            });
            assert_eq!(with, without, "{kind:?} in {series:?}");
        }
    }
}
