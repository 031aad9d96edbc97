//! Handles the signals that stop a command: SIGINT, SIGTERM and SIGHUP.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{anyhow, bail};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// A listener for SIGINT, SIGTERM and SIGHUP. Creating it stops these signals from terminating the
/// process.
pub struct InterruptListener {
    interrupt: Signal,
    terminate: Signal,
    /// `None` if SIGHUP is ignored, as under `nohup`, so that the command outlives its terminal.
    hangup: Option<Signal>,
}

impl InterruptListener {
    pub fn new() -> std::io::Result<Self> {
        let hangup = match ignores_hangup() {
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
    pub async fn recv(&mut self) {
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
pub async fn wait_for_interrupt() -> anyhow::Result<()> {
    InterruptListener::new()?.recv().await;
    Ok(())
}

/// Runs `work` to completion. If a stop signal arrives first, drops `work` and fails with the
/// message `message`.
pub async fn unless_interrupted<T>(
    message: &str,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    tokio::select! {
        biased;
        stopped = wait_for_interrupt() => stopped.and(Err(anyhow!("{message}"))),
        done = work => done,
    }
}

/// Sets a cancellation flag when it is dropped.
struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs blocking `work` on another thread. On a stop signal, sets the cancellation flag that was
/// passed to `work`, waits for it to return, and fails. Dropping the future sets the flag too.
pub async fn run_interruptible<T: Send + 'static>(
    work: impl FnOnce(&AtomicBool) -> T + Send + 'static,
) -> anyhow::Result<T> {
    let cancel = CancelOnDrop(Arc::default());
    let cancel_flag = cancel.0.clone();
    let mut task = tokio::task::spawn_blocking(move || work(&cancel_flag));
    tokio::select! {
        biased;
        stopped = wait_for_interrupt() => {
            drop(cancel);
            let _ = task.await;
            stopped?;
            bail!("interrupted")
        }
        done = &mut task => Ok(done?),
    }
}

/// Returns whether this process ignores SIGHUP. It is signal 1, the lowest bit of the mask.
fn ignores_hangup() -> bool {
    let stat = procfs::process::Process::myself().and_then(|process| process.stat());
    stat.is_ok_and(|stat| stat.sigignore & 1 != 0)
}
