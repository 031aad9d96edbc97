//! Verifies closed binlog files against the Raft log in the background, so that a later repair has
//! little left to read.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{
    BinlogFiles, Host, closed_files, judge_closed, known_to_agree, must_renumber,
};
use quorate_net::Net;
use quorate_role::{Input, Phase, ServerEvent};
use quorate_types::chain;

use crate::context::Context;
use crate::log::Index;
use crate::server::Server;

/// The interval between checks for newly closed binlog files.
const LOOK: Duration = Duration::from_secs(5);
/// The delay after files that do not match the log or cannot be read. They may be large, and fixing
/// them is left to the next repair.
const LOOK_AFTER_FAILURE: Duration = Duration::from_secs(600);

/// Periodically verifies the closed binlog files. Runs for the lifetime of the node.
pub(crate) async fn judge_them<N: Net, H: Host>(context: Arc<Context>, server: Arc<Server<N, H>>) {
    let mut pause = LOOK;
    loop {
        tokio::time::sleep(pause).await;
        let serves = matches!(context.phase(), Phase::Replica | Phase::Primary { .. });
        pause = match serves {
            false => LOOK,
            true if numbers_end(&context, &server.host).await => LOOK_AFTER_FAILURE,
            true => match judge(&context, &server.host).await {
                Ok(true) => LOOK,
                Ok(false) => LOOK_AFTER_FAILURE,
                Err(error) => {
                    let why = chain(&*error);
                    tracing::warn!(error = %why, "failed to verify closed binlog files");
                    LOOK_AFTER_FAILURE
                }
            },
        };
    }
}

/// Requests a restart of mysqld if it is about to run out of binlog file numbers. Returns whether
/// it did.
async fn numbers_end(context: &Context, host: &impl Host) -> bool {
    let files = host.with_binlogs(BinlogFiles::list).await;
    let last = files.ok().and_then(|mut files| files.pop());
    let Some(last) = last.filter(|last| must_renumber(last)) else {
        return false;
    };
    tracing::warn!(file = %last, "restarting mysqld because it is running out of binlog file numbers");
    context.tell_control(Input::Server(ServerEvent::Hung)).await;
    true
}

/// Verifies the closed files that were not verified yet. Returns whether they all match the
/// accepted transactions.
async fn judge(context: &Context, host: &impl Host) -> Result<bool, Box<dyn Error + Send + Sync>> {
    let known = known_to_agree(host, context.accepted()).await?;
    let files = closed_files(host, &known).await?;
    if files.is_empty() {
        return Ok(true);
    }
    // Take the snapshot after listing the files, so that it includes every transaction in them.
    let index = Index::beyond(&known, &context.consensus).await?;
    Ok(judge_closed(host, files, index, known).await?)
}
