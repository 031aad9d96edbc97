//! The [`Host`] through which a sidecar controls its simulated mysqld and data directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{
    CloneTempDir, DatadirMarker, DatadirOrProcessError, DatadirStateFile, ExitCause, Host,
    MysqldSettings, ProcessActivity, Signal,
};
use quorate_types::Uuid;

use super::binlog_files::SimulatedBinlogs;
use super::machine::process::Process;
use super::machine::{Machine, SimulatedDatadir};

/// Simulated time to create a new data directory.
const CREATE_DATADIR_TIME: Duration = Duration::from_millis(20);

/// The simulated [`Host`] for one run of a sidecar. Locks taken during that run are released when
/// it exits.
#[derive(Clone, Debug)]
pub struct SimulatedHost {
    machine: Machine,
    sidecar_run: u64,
    dir: PathBuf,
}

impl SimulatedHost {
    /// Creates the host for a newly started sidecar.
    pub(crate) fn new(machine: &Machine) -> Self {
        let sidecar_run = machine.with(|state| {
            state.sidecar_runs += 1;
            state.sidecar_runs
        });
        Self {
            machine: machine.clone(),
            sidecar_run,
            dir: machine.datadir(),
        }
    }

    fn with_datadir<T>(
        &self,
        f: impl FnOnce(&mut SimulatedDatadir) -> T,
    ) -> Result<T, DatadirOrProcessError> {
        let missing = || DatadirOrProcessError::Io {
            action: "open",
            path: self.dir.clone(),
            source: std::io::ErrorKind::NotFound.into(),
        };
        let found = self
            .machine
            .with(|state| Some(f(state.datadirs.get_mut(&self.dir)?)));
        found.ok_or_else(missing)
    }

    fn replaced_dir(&self) -> PathBuf {
        self.dir.with_extension("replaced")
    }
}

impl Host for SimulatedHost {
    type Process = Arc<Process>;
    type Binlogs = SimulatedBinlogs;

    async fn start(
        &self,
        settings: &MysqldSettings,
    ) -> Result<Arc<Process>, DatadirOrProcessError> {
        if !self.is_datadir_free()? {
            return Err(DatadirOrProcessError::InUse);
        }
        let process = Process::new(self.machine.clone(), self.dir.clone(), settings.clone());
        self.with_datadir(|dir| dir.process = Some(process.clone()))?;
        self.machine.run(process.clone());
        Ok(process)
    }

    async fn adopt(&self) -> Result<Option<Arc<Process>>, DatadirOrProcessError> {
        Ok(self.machine.process_of(&self.dir))
    }

    fn signal(&self, process: &Arc<Process>, signal: Signal) -> Result<(), DatadirOrProcessError> {
        let terminate = self.machine.rules().terminate_instead_of_kill;
        match signal {
            Signal::Kill if !terminate => process.kill(),
            Signal::Kill | Signal::Terminate => process.request_shutdown(),
        }
        Ok(())
    }

    fn activity(&self, process: &Arc<Process>) -> ProcessActivity {
        ProcessActivity {
            cpu_time: process.volatile(|state| state.cpu_time),
            disk_bytes: 0,
        }
    }

    async fn wait_for_exit(&self, process: &Arc<Process>) {
        let mut alive = process.alive.subscribe();
        // This cannot fail, because `process` keeps the sender alive.
        let _ = alive.wait_for(|alive| !*alive).await;
    }

    /// The faults of the simulation never depend on a statement.
    async fn exit_cause(&self, _: &Arc<Process>) -> ExitCause {
        ExitCause::Killed
    }

    fn datadir_exists(&self) -> bool {
        self.machine
            .with(|state| state.datadirs.contains_key(&self.dir))
    }

    fn is_datadir_free(&self) -> Result<bool, DatadirOrProcessError> {
        Ok(self.machine.process_of(&self.dir).is_none())
    }

    fn claim(&self) -> Result<bool, DatadirOrProcessError> {
        self.with_datadir(|dir| {
            // A lock held by an earlier run of the sidecar was released when that run exited.
            let free = dir.claimed_by.is_none_or(|by| by <= self.sidecar_run);
            if free {
                dir.claimed_by = Some(self.sidecar_run);
            }
            free
        })
    }

    async fn create_datadir(&self) -> Result<(), DatadirOrProcessError> {
        tokio::time::sleep(CREATE_DATADIR_TIME).await;
        self.machine.with(|state| {
            let mut uuid = [0; 16];
            uuid[..8].copy_from_slice(&state.random.next_u64().to_be_bytes());
            uuid[8..].copy_from_slice(&state.random.next_u64().to_be_bytes());
            let dir = SimulatedDatadir {
                uuid: Uuid(uuid),
                claimed_by: Some(self.sidecar_run),
                ..SimulatedDatadir::default()
            };
            state.datadirs.insert(self.dir.clone(), dir);
        });
        Ok(())
    }

    async fn create_marked_datadir(
        &self,
        marker: &DatadirMarker,
    ) -> Result<(), DatadirOrProcessError> {
        self.create_datadir().await?;
        self.write_marker(marker)
    }

    async fn remove_datadir(&self) -> Result<(), DatadirOrProcessError> {
        if !self.is_datadir_free()? {
            return Err(DatadirOrProcessError::InUse);
        }
        self.machine.with(|state| state.datadirs.remove(&self.dir));
        Ok(())
    }

    fn datadir(&self) -> &Path {
        &self.dir
    }

    fn sibling(&self, which: CloneTempDir) -> Self {
        let extension = match which {
            CloneTempDir::Scratch => "scratch",
            CloneTempDir::Cloned => "cloned",
        };
        Self {
            dir: self.machine.datadir().with_extension(extension),
            ..self.clone()
        }
    }

    async fn replace_datadir(&self, cloned: &Self) -> Result<(), DatadirOrProcessError> {
        self.machine.with(|state| {
            if let Some(old) = state.datadirs.remove(&self.dir) {
                state.datadirs.insert(self.replaced_dir(), old);
            }
        });
        // A crash between the two renames leaves no data directory.
        tokio::time::sleep(Duration::from_millis(1)).await;
        self.machine.with(|state| {
            if let Some(new) = state.datadirs.remove(&cloned.dir) {
                state.datadirs.insert(self.dir.clone(), new);
                state.clones += 1;
            }
        });
        Ok(())
    }

    fn finish_replacement(&self) -> Result<(), DatadirOrProcessError> {
        let cloned = self.sibling(CloneTempDir::Cloned).dir;
        self.machine.with(|state| {
            let has_started = state.datadirs.contains_key(&self.replaced_dir());
            if has_started
                && !state.datadirs.contains_key(&self.dir)
                && let Some(new) = state.datadirs.remove(&cloned)
            {
                state.datadirs.insert(self.dir.clone(), new);
                state.clones += 1;
            }
        });
        Ok(())
    }

    async fn remove_replaced(&self) -> Result<(), DatadirOrProcessError> {
        self.machine
            .with(|state| state.datadirs.remove(&self.replaced_dir()));
        Ok(())
    }

    fn write_server_uuid(&self, uuid: Uuid) -> Result<(), DatadirOrProcessError> {
        self.with_datadir(|dir| dir.uuid = uuid)
    }

    fn write_init_file(&self, sql: &str) -> Result<(), DatadirOrProcessError> {
        self.with_datadir(|dir| dir.init_file = Some(sql.to_owned()))
    }

    fn has_init_file(&self) -> bool {
        let found = self.with_datadir(|dir| dir.init_file.is_some());
        found.unwrap_or_default()
    }

    fn remove_init_file(&self) -> Result<(), DatadirOrProcessError> {
        self.with_datadir(|dir| dir.init_file = None)
    }

    fn read_state_file(
        &self,
        file: DatadirStateFile,
    ) -> Result<Option<String>, DatadirOrProcessError> {
        self.with_datadir(|dir| dir.state_files.get(&file).cloned())
    }

    fn write_state_file(
        &self,
        file: DatadirStateFile,
        text: Option<&str>,
    ) -> Result<(), DatadirOrProcessError> {
        self.with_datadir(|dir| {
            dir.state_files.remove(&file);
            dir.state_files
                .extend(text.map(|text| (file, text.to_owned())));
        })
    }

    fn boot_id(&self) -> Option<String> {
        Some(self.machine.with(|state| state.boots.to_string()))
    }

    fn read_marker(&self) -> Result<Option<DatadirMarker>, DatadirOrProcessError> {
        self.with_datadir(|dir| dir.marker.clone())
    }

    fn write_marker(&self, marker: &DatadirMarker) -> Result<(), DatadirOrProcessError> {
        self.with_datadir(|dir| dir.marker = Some(marker.clone()))
    }

    async fn with_binlogs<T: Send + 'static>(
        &self,
        work: impl FnOnce(&SimulatedBinlogs) -> T + Send + 'static,
    ) -> T {
        let binlogs = SimulatedBinlogs {
            machine: self.machine.clone(),
            dir: self.dir.clone(),
        };
        work(&binlogs)
    }
}
