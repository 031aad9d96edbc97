//! The requests with which other commands break and heal a running demo.
//!
//! Each connection to the demo's Unix socket carries one request and its reply, as a line of JSON each.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};

pub(crate) const SOCKET_FILE: &str = "demo.sock";
/// The demo may first wait for a failover to end.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// A fault of one node, which lasts until the node is healed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum NodeFault {
    Partition,
    Freeze,
    Crash,
}

impl NodeFault {
    pub(crate) fn past_participle(self) -> &'static str {
        match self {
            Self::Partition => "partitioned",
            Self::Freeze => "frozen",
            Self::Crash => "crashed",
        }
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum FaultTarget {
    Primary,
    Node(u16),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum DemoRequest {
    Inject {
        fault: NodeFault,
        target: FaultTarget,
        heal_after: Option<Duration>,
    },
    /// Heals one node, or all.
    Heal(Option<u16>),
}

/// A message for the user.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum DemoReply {
    Done(String),
    Failed(String),
}

pub(crate) fn is_demo_running(dir: &Path) -> bool {
    UnixStream::connect(dir.join(SOCKET_FILE)).is_ok()
}

impl DemoRequest {
    /// Sends the request to the demo in `dir`, and returns its message.
    pub(crate) fn send(&self, dir: &Path) -> anyhow::Result<String> {
        let mut stream = UnixStream::connect(dir.join(SOCKET_FILE)).with_context(|| {
            format!(
                "failed to reach a demo in {} (start `quorate demo`, or pass its --dir)",
                dir.display()
            )
        })?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        writeln!(stream, "{}", serde_json::to_string(self)?)?;
        let mut line = String::new();
        BufReader::new(stream)
            .read_line(&mut line)
            .context("the demo did not reply")?;
        match serde_json::from_str(&line).context("the demo stopped before it replied")? {
            DemoReply::Done(message) => Ok(message),
            DemoReply::Failed(message) => bail!(message),
        }
    }
}
