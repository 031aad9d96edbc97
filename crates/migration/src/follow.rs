//! `quorate follow`: replicates from an external source, and switches writes between the two sides
//! (protocol 4.13).
//!
//! Each side is either a standalone MySQL server or a Quorate cluster. The *source* accepts writes,
//! and the *follower* replicates from it by GTID and is read-only. A server is controlled through
//! SQL, and a cluster through its admin API.
//!
//! # Invariants
//! - The two sides never accept writes at the same time. Once the follower has been asked to enable
//!   writes, nothing re-enables writes on the source.
//! - Every command can safely be run again after being interrupted at any point.

mod cluster;
mod compare;
mod compared_tables;
mod copy;
mod lag_trend;
mod report;
mod server;
mod side;
mod side_config;
mod skip;
mod start;
mod state;
mod status;
mod switch;
mod take_over;
mod temp_server;
#[cfg(test)]
mod testing;
mod throttle;

use self::copy::InitialDataCopyArgs;
pub use self::server::connect_for_inspection;
use self::skip::SkipTransactionArgs;
use self::start::StartReplicationArgs;
use self::status::StatusArgs;
use self::switch::WriteSwitchoverArgs;
use self::take_over::TakeOverArgs;

#[derive(Debug, clap::Subcommand)]
pub enum FollowCommand {
    Copy(InitialDataCopyArgs),
    Start(StartReplicationArgs),
    Status(StatusArgs),
    Skip(SkipTransactionArgs),
    Switch(WriteSwitchoverArgs),
    TakeOver(TakeOverArgs),
}

pub async fn run(command: FollowCommand) -> anyhow::Result<()> {
    match command {
        FollowCommand::Copy(args) => Box::pin(copy::run(&args)).await,
        FollowCommand::Start(args) => Box::pin(start::run(&args)).await,
        FollowCommand::Status(args) => Box::pin(status::run(&args)).await,
        FollowCommand::Skip(args) => Box::pin(skip::run(&args)).await,
        FollowCommand::Switch(args) => Box::pin(switch::run(&args)).await,
        FollowCommand::TakeOver(args) => Box::pin(take_over::run(&args)).await,
    }
}
