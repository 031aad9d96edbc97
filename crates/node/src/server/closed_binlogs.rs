//! Judges what the server no longer writes to, so that a repair finds little that it has to read.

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

/// So much time passes between two looks for a file that was closed.
const LOOK: Duration = Duration::from_secs(5);
/// The pause after files that do not agree, or cannot be read: they may be large, and somebody else mends that.
const LOOK_AFTER_FAILURE: Duration = Duration::from_secs(600);

/// Runs for as long as the node does.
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
                    tracing::warn!("the server's closed binlog files cannot be judged: {why}");
                    LOOK_AFTER_FAILURE
                }
            },
        };
    }
}

/// Has the server restarted if it is about to run out of numbers for its files.
async fn numbers_end(context: &Context, host: &impl Host) -> bool {
    let files = host.with_binlogs(BinlogFiles::list).await;
    let last = files.ok().and_then(|mut files| files.pop());
    let Some(last) = last.filter(|last| must_renumber(last)) else {
        return false;
    };
    tracing::warn!("mysqld is started anew, so that its binlog files get new numbers: {last}");
    context.tell_control(Input::Server(ServerEvent::Hung)).await;
    true
}

/// Whether all of them agree with what is accepted.
async fn judge(context: &Context, host: &impl Host) -> Result<bool, Box<dyn Error + Send + Sync>> {
    let known = known_to_agree(host, context.accepted()).await?;
    let files = closed_files(host, &known).await?;
    if files.is_empty() {
        return Ok(true);
    }
    // Made after the files were listed: what is in them is accepted by now.
    let index = Index::beyond(&known, &context.consensus).await?;
    Ok(judge_closed(host, files, index, known).await?)
}
