//! The subcommands that break and heal a running demo.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use quorate_client::cluster::discovery::ClusterDiscoverySources;
use quorate_client::output::time::parse_duration_arg;

use super::cleanup;
use crate::machine::demo_control::{DemoRequest, FaultTarget, NodeFault};

#[derive(Debug, clap::Subcommand)]
pub(super) enum DemoCommand {
    /// Silently drop the traffic between a node of the running demo and the other nodes.
    Partition(InjectArgs),
    /// Suspend a node of the running demo and its mysqld, like a hung machine.
    Freeze(InjectArgs),
    /// Kill a node of the running demo and its mysqld.
    Crash(InjectArgs),
    /// End the faults of the running demo, and start its nodes that are not running.
    Heal {
        /// The node to heal [default: all].
        node: Option<u16>,
        #[command(flatten)]
        demo: RunningDemoArgs,
    },
    /// Clean up when the demo has exited. Used internally.
    #[command(hide = true)]
    CleanUp,
}

#[derive(Debug, clap::Args)]
pub(super) struct InjectArgs {
    /// The number of a node, or `primary`.
    #[arg(default_value = "primary", value_parser = parse_target)]
    node: FaultTarget,
    /// Heal the node after this time, such as 10s or 2m. The command does not wait for that.
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration_arg)]
    lasts: Option<Duration>,
    #[command(flatten)]
    demo: RunningDemoArgs,
}

#[derive(Debug, clap::Args)]
pub(super) struct RunningDemoArgs {
    /// The demo's directory [default: the current one if it holds a demo, otherwise the default of `quorate demo`].
    #[arg(long)]
    dir: Option<PathBuf>,
}

fn parse_target(text: &str) -> anyhow::Result<FaultTarget> {
    match text {
        "primary" => Ok(FaultTarget::Primary),
        _ => text
            .parse()
            .map(FaultTarget::Node)
            .context("expected the number of a node, or `primary`"),
    }
}

pub(super) async fn run(command: DemoCommand) -> anyhow::Result<()> {
    let inject = |fault, args: InjectArgs| {
        let (target, heal_after) = (args.node, args.lasts);
        (
            DemoRequest::Inject {
                fault,
                target,
                heal_after,
            },
            args.demo,
        )
    };
    let (request, demo) = match command {
        DemoCommand::Partition(args) => inject(NodeFault::Partition, args),
        DemoCommand::Freeze(args) => inject(NodeFault::Freeze, args),
        DemoCommand::Crash(args) => inject(NodeFault::Crash, args),
        DemoCommand::Heal { node, demo } => (DemoRequest::Heal(node), demo),
        DemoCommand::CleanUp => return cleanup::run().await,
    };
    let sources = ClusterDiscoverySources::from_environment();
    let dir = demo.dir.as_deref().or(sources.demo_dir());
    println!(
        "{}",
        request.send(dir.context("failed to find the demo; pass its --dir")?)?
    );
    Ok(())
}
