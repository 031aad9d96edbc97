//! The copy step of a clone: runs MySQL's `CLONE` on a scratch mysqld and reports its progress.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_mysqld::{Beside, CloneProgress, Host, Session, Signal};
use quorate_net::{Endpoint, Net};
use quorate_proxy::CloneWay;
use quorate_types::{NodeId, chain};
use tokio::time::{Instant, timeout};

use super::donor::Donor;
use super::hidden::Hidden;
use super::progress::Progress;
use crate::jobs::{JobError, Jobs};
use crate::leader::clone_permits::Granted;
use crate::lock::lock;

const PROGRESS_LOOK: Duration = Duration::from_millis(500);
/// The copy fails if the donor's gate is unreachable and no data has arrived for this long.
const UNREACHABLE_MAX: Duration = Duration::from_secs(5);

impl<N: Net, H: Host> Jobs<N, H> {
    /// Runs `CLONE` on a scratch mysqld, which connects to the donor through the donor's gate.
    /// Returns the donor's state before and after the copy.
    pub(super) async fn copy(
        &self,
        host: &H,
        hidden: &Hidden<N>,
        permit: Granted,
        progress: &Progress,
    ) -> Result<[Donor; 2], JobError> {
        self.doing("starting a temporary mysqld for the clone");
        let scratch = host.beside(Beside::Scratch);
        scratch.plant().await?;
        let process = hidden.start(&scratch).await?;
        let mut session = hidden.logins.root(&hidden.net).await?;
        let mut watching = hidden.logins.root(&hidden.net).await?;
        let anywhere = Endpoint::Tcp("127.0.0.1:0".to_owned());
        let listener = hidden.net.listen(&anywhere).await;
        let listener = listener.map_err(|error| JobError::Failed(chain(&error)))?;
        let port = listener.local.port().unwrap_or_default();
        let way = CloneWay {
            net: hidden.net.clone(),
            tls: self.context.tls.clone(),
            cluster: self.context.cluster,
            recipient: self.context.node(),
            donor: permit.donor,
            gate: self.context.book.gate(permit.donor),
            received: progress.counter(),
            failure: Arc::default(),
        };
        let failure = way.failure.clone();
        self.doing(&format!("cloning from node {}", permit.donor));
        progress.wait_for_donor(true);
        let (password, folder) = (&self.context.secrets.clone, host.beside(Beside::Cloned));
        let copy = async {
            let before = Donor::ask(&hidden.net, port, password).await?;
            let folder = folder.data_folder();
            session.clone_into(port, password, folder).await?;
            Ok([before, Donor::ask(&hidden.net, port, password).await?])
        };
        let copied = tokio::select! {
            biased;
            copied = copy => copied,
            why = self.watch_copy(&mut watching, permit.donor, progress, &failure) => Err(why),
            () = way.run(listener) => Err(JobError::Failed("the tunnel to the donor was closed".to_owned())),
        };
        progress.wait_for_donor(false);
        scratch.signal(&process, Signal::Kill)?;
        scratch.exited(&process).await;
        copied.map_err(|error| {
            // Prefer the tunnel's error, because mysqld only sees a closed connection.
            let why = lock(&failure).take();
            why.map_or(error, JobError::Failed)
        })
    }

    /// Publishes the progress of the copy in the status. Returns an error when the donor is
    /// unreachable.
    async fn watch_copy(
        &self,
        session: &mut Session,
        donor: NodeId,
        progress: &Progress,
        failure: &Mutex<Option<String>>,
    ) -> JobError {
        let (mut received, mut since) = (0, Instant::now());
        loop {
            tokio::time::sleep(PROGRESS_LOOK).await;
            let now = progress.received_bytes();
            if now != received {
                (received, since) = (now, Instant::now());
            }
            let asked = timeout(PROGRESS_LOOK, session.clone_progress()).await;
            if let Ok(Ok(told)) = asked {
                progress.wait_for_donor(!told.is_local());
                let doing = &self.context.latest.doing;
                doing.send_replace(describe(donor, &told));
            }
            let why = lock(failure).clone();
            if let Some(why) = why
                && since.elapsed() >= UNREACHABLE_MAX
            {
                return JobError::Failed(why);
            }
        }
    }
}

fn describe(donor: NodeId, progress: &CloneProgress) -> String {
    let mib = |bytes: u64| bytes >> 20;
    let CloneProgress {
        stage,
        copied_bytes,
        estimated_bytes,
    } = progress;
    let stage = stage.to_lowercase();
    format!(
        "cloning from node {donor}: {} of {} MiB {stage}",
        mib(*copied_bytes),
        mib(*estimated_bytes),
    )
    .trim_end()
    .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn people_see_how_far_a_clone_is() {
        let told = CloneProgress {
            stage: "FILE COPY".to_owned(),
            copied_bytes: 45 << 20,
            estimated_bytes: 120 << 20,
        };
        assert_eq!(
            describe(NodeId(2), &told),
            "cloning from node 2: 45 of 120 MiB file copy"
        );
    }
}
