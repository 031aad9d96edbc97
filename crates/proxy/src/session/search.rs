//! An exhaustive search of short sessions, in which the server is lost at every packet.
//!
//! The real [`serve_session`](super::serve_session) runs over in-memory pipes with paused time, between a scripted client
//! and a model of the servers and the Raft log. [`oracle`] then checks the responses against what was committed.
//! The ignored tests have larger bounds, and `.ci/nightly` runs them.

mod client;
mod cluster;
mod oracle;
mod run;
mod script;
mod server;

use self::cluster::{Fault, Loss};
use self::run::{Case, run};
use self::script::{Cancel, Command, Killer, Login, Pace, Script};
use crate::Cancellation;

/// The commands that bring a session into each kind of transaction.
const OPENINGS: [&[Command]; 5] = [
    &[],
    &[Command::Begin],
    &[Command::Begin, Command::Insert, Command::Savepoint],
    &[Command::AutocommitOff],
    &[Command::AutocommitOff, Command::Insert],
];

/// The kinds of loss that a search tries for the first primary, and for its successors.
type Losses = &'static [&'static [Loss]];

const ONE_LOSS: Losses = &[&Loss::ALL];
const LOSS_AFTER_SWITCHOVER: Losses = &[&[Loss::Switchover], &Loss::ALL];
const TWO_LOSSES: Losses = &[&[Loss::Switchover, Loss::Silence], &Loss::ALL];

/// Runs a case, and then with a further fault at each point of the last primary. Returns the number of runs.
fn search(case: &mut Case<'_>, losses: Losses) -> usize {
    let (points, mut runs) = (run(case), 1);
    let Some((kinds, later)) = losses.split_first() else {
        return runs;
    };
    for at in 0..points {
        for loss in kinds.iter().copied() {
            case.faults.push(Fault { at, loss });
            runs += search(case, later);
            case.faults.pop();
        }
    }
    runs
}

/// Returns the scripts that have an opening, any `length` commands, and a `COMMIT`.
fn scripts(length: u32, pace: Pace) -> impl Iterator<Item = Script> {
    let count = Command::FREE.len();
    let all = OPENINGS.into_iter().flat_map(move |opening| {
        (0..count.pow(length)).map(move |number| {
            let free = (0..length).map(|at| Command::FREE[number / count.pow(at) % count]);
            let commands = opening.iter().copied().chain(free);
            (opening.len(), commands.chain([Command::Commit]).collect())
        })
    });
    let all = all
        .enumerate()
        .map(move |(number, (opening, commands))| Script {
            // A loss within the opening is the same as in a script that has those commands after an empty one.
            unfaulted: if length > 1 { opening } else { 0 },
            pace,
            is_classic: number % 2 == 1,
            ..Script::new(commands)
        });
    all.filter(Script::is_valid)
}

/// Returns the scripts in which another session cancels a slow insert.
fn cancellations() -> impl Iterator<Item = Script> {
    let killers = [Killer::SameProxy, Killer::Unprivileged, Killer::Socket];
    let kinds = [Cancellation::Query, Cancellation::Connection];
    let cancels = killers.into_iter().flat_map(move |killer| {
        let at_each_time = move |kind| {
            Cancel::DELAYS.map(|delay| Cancel {
                killer,
                kind,
                delay,
            })
        };
        kinds.into_iter().flat_map(at_each_time)
    });
    cancels.flat_map(|cancel| {
        OPENINGS.map(|opening| Script {
            unfaulted: opening.len().saturating_sub(1),
            cancel: Some(cancel),
            ..Script::new(
                [
                    opening,
                    &[Command::SlowInsert, Command::Insert, Command::Commit],
                ]
                .concat(),
            )
        })
    })
}

fn logins() -> impl Iterator<Item = Script> {
    [Login::Fast, Login::Full].into_iter().map(|login| Script {
        login,
        ..Script::new(vec![Command::Ping])
    })
}

fn search_all(scripts: impl Iterator<Item = Script>, losses: Losses) {
    let faults = Vec::new;
    let runs = scripts.map(|ref script| {
        search(
            &mut Case {
                script,
                faults: faults(),
            },
            losses,
        )
    });
    let runs: usize = runs.sum();
    println!("{runs} runs");
    assert!(runs > 50, "the search lost no server");
}

#[test]
fn login() {
    search_all(logins(), ONE_LOSS);
    search_all(logins().take(1), LOSS_AFTER_SWITCHOVER);
}

#[test]
fn one_command() {
    let paces = [Pace::Prompt, Pace::Slow].into_iter();
    search_all(paces.flat_map(|pace| scripts(1, pace)), ONE_LOSS);
}

#[test]
fn one_command_in_a_pipeline_or_in_fragments() {
    let paces = [Pace::Pipelined, Pace::Fragmented].into_iter();
    search_all(paces.flat_map(|pace| scripts(1, pace)), ONE_LOSS);
}

#[test]
fn loss_during_a_migration() {
    let scripts = [
        vec![Command::Execute],
        vec![Command::Begin, Command::Insert, Command::Commit],
    ];
    search_all(scripts.into_iter().map(Script::new), LOSS_AFTER_SWITCHOVER);
}

#[test]
fn cancellation() {
    search_all(cancellations(), ONE_LOSS);
}

#[test]
#[ignore = "long tier"]
fn two_commands_at_any_pace() {
    search_all(
        Pace::ALL.into_iter().flat_map(|pace| scripts(2, pace)),
        ONE_LOSS,
    );
}

#[test]
#[ignore = "long tier"]
fn two_losses() {
    let is_early = |script: &Script| {
        let cancel = script
            .cancel
            .filter(|cancel| cancel.killer == Killer::SameProxy);
        cancel.is_some_and(|cancel| cancel.delay == Cancel::DELAYS[0])
    };
    let scripts = logins()
        .chain(cancellations().filter(is_early))
        .chain(scripts(1, Pace::Prompt));
    search_all(scripts, TWO_LOSSES);
}
