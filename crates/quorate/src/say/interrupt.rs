//! Handles the signals that stop a command: SIGINT, SIGTERM and SIGHUP.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{anyhow, bail};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// A listener for SIGINT, SIGTERM and SIGHUP. Creating it stops these signals from terminating the
/// process.
pub(crate) struct Interrupt {
    interrupt: Signal,
    terminate: Signal,
    /// `None` if SIGHUP is ignored, as under `nohup`, so that the command outlives its terminal.
    hangup: Option<Signal>,
}

impl Interrupt {
    pub(crate) fn new() -> std::io::Result<Self> {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let hangup = match ignores_hangup(&status) {
            true => None,
            false => Some(signal(SignalKind::hangup())?),
        };
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup,
        })
    }

    /// Waits for one of the signals.
    pub(crate) async fn came(&mut self) {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = hangup => {}
        }
    }
}

/// Waits until the process receives a signal to stop.
pub(crate) async fn interrupted() -> anyhow::Result<()> {
    Interrupt::new()?.came().await;
    Ok(())
}

/// Runs `work` to completion. If a stop signal arrives first, drops `work` and fails with the
/// message `why`.
pub(crate) async fn unless_interrupted<T>(
    why: &str,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    tokio::select! {
        biased;
        stopped = interrupted() => stopped.and(Err(anyhow!("{why}"))),
        done = work => done,
    }
}

/// Runs blocking `work` on another thread. On a stop signal, sets the cancellation flag that was
/// passed to `work`, waits for it to return, and fails.
pub(crate) async fn interruptible<T: Send + 'static>(
    work: impl FnOnce(&AtomicBool) -> T + Send + 'static,
) -> anyhow::Result<T> {
    let ended = Arc::new(AtomicBool::new(false));
    let seen = ended.clone();
    let mut working = tokio::task::spawn_blocking(move || work(&seen));
    tokio::select! {
        biased;
        stopped = interrupted() => {
            ended.store(true, Ordering::Relaxed);
            let _ = working.await;
            stopped?;
            bail!("interrupted")
        }
        done = &mut working => Ok(done?),
    }
}

/// Returns true if the contents of `/proc/self/status` show SIGHUP as ignored. It is signal 1, the
/// lowest bit of the `SigIgn` mask.
fn ignores_hangup(status: &str) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & 1 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nohup_is_seen() {
        assert!(ignores_hangup("Name:\tq\nSigIgn:\t0000000000001001\n"));
        assert!(!ignores_hangup("Name:\tq\nSigIgn:\t0000000000001000\n"));
        assert!(!ignores_hangup(""));
    }
}
