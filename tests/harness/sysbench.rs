//! Runs sysbench against a cluster and parses its report.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use quorate_mysqld::UnpackedPackageDir;

use crate::external_tools;

/// The connection options and workload size for sysbench runs.
#[derive(Clone, Debug)]
pub struct Sysbench {
    package: UnpackedPackageDir,
    /// The `--mysql-…` connection options.
    connection_args: Vec<String>,
    /// The working directory, in which sysbench looks for its certificates.
    dir: PathBuf,
    pub tables: u32,
    pub table_size: u32,
    pub threads: u32,
    /// Additional environment variables.
    pub environment: Vec<(String, String)>,
}

/// The statistics that sysbench prints at the end of a run.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SysbenchReport {
    pub transactions: u64,
    pub transactions_per_second: f64,
    /// The number of failed statements that sysbench ignored, including lost connections.
    pub errors_ignored: u64,
    pub reconnects: u64,
    /// The latency histogram in ascending order: each bucket's upper bound in milliseconds, and its
    /// transaction count.
    pub latencies: Vec<(f64, u64)>,
}

impl SysbenchReport {
    /// Returns the latency in milliseconds that `percent` percent of the transactions did not
    /// exceed.
    #[must_use]
    pub fn percentile_ms(&self, percent: f64) -> f64 {
        let total: u64 = self.latencies.iter().map(|(_, count)| count).sum();
        let threshold = total as f64 * percent / 100.0;
        let mut cumulative = 0;
        for (milliseconds, count) in &self.latencies {
            cumulative += count;
            if cumulative as f64 >= threshold {
                return *milliseconds;
            }
        }
        0.0
    }

    /// Parses the output of a sysbench run.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut report = Self::default();
        for line in text.lines() {
            let line = line.trim();
            if let Some((milliseconds, rest)) = line.split_once(" |") {
                let count = rest.trim_start_matches(['*', ' ']).parse();
                if let (Ok(milliseconds), Ok(count)) = (milliseconds.trim().parse(), count) {
                    report.latencies.push((milliseconds, count));
                }
                continue;
            }
            let Some((name, value)) = line.split_once(':') else {
                continue;
            };
            let first = value.split_whitespace().next().unwrap_or_default();
            match name {
                "transactions" => {
                    report.transactions = first.parse().unwrap_or_default();
                    let rate = value
                        .split_once('(')
                        .and_then(|(_, rate)| rate.split_whitespace().next());
                    report.transactions_per_second =
                        rate.and_then(|rate| rate.parse().ok()).unwrap_or_default();
                }
                "ignored errors" => report.errors_ignored = first.parse().unwrap_or_default(),
                "reconnects" => report.reconnects = first.parse().unwrap_or_default(),
                _ => {}
            }
        }
        report
    }
}

impl Sysbench {
    async fn new(connection_args: Vec<String>) -> Self {
        Self {
            package: external_tools::debian_tool("sysbench").await,
            connection_args,
            dir: PathBuf::from("."),
            tables: 4,
            table_size: 1000,
            threads: 8,
            environment: Vec::new(),
        }
    }

    /// Configures sysbench to connect to a loopback port as the `app` user, with the `app`
    /// database.
    pub async fn for_port(port: u16) -> Self {
        Self::new(vec![
            "--mysql-host=127.0.0.1".to_owned(),
            format!("--mysql-port={port}"),
            "--mysql-user=app".to_owned(),
            "--mysql-password=app".to_owned(),
            "--mysql-db=app".to_owned(),
        ])
        .await
    }

    /// Starts this many transactions per second on average. 0 means as many as possible.
    pub fn limit_rate(&mut self, rate: u32) {
        self.connection_args.push(format!("--rate={rate}"));
    }

    /// Makes sysbench connect with TLS. `certs` is a directory from `quorate certs`, to which this adds the file names
    /// that sysbench expects.
    ///
    /// # Errors
    /// If the certificates cannot be copied.
    pub fn use_tls(&mut self, certs: &Path) -> std::io::Result<()> {
        for (from, to) in [
            ("ca.pem", "cacert.pem"),
            ("node-1.pem", "client-cert.pem"),
            ("node-1-key.pem", "client-key.pem"),
        ] {
            std::fs::copy(certs.join(from), certs.join(to))?;
        }
        self.connection_args.push("--mysql-ssl=on".to_owned());
        certs.clone_into(&mut self.dir);
        Ok(())
    }

    /// Starts the sysbench command `step` (`prepare` or `run`) of a Lua script, with its output
    /// written to `log`. `script` is the name of one of sysbench's scripts, or an absolute path without `.lua`.
    ///
    /// # Panics
    /// If sysbench cannot be started.
    pub fn start(
        &self,
        script: &str,
        step: &str,
        extra_args: &[String],
        log: &Path,
    ) -> SysbenchProcess {
        let file = File::create(log).expect("failed to create the sysbench log");
        let mut command: Command = self.package.tool("sysbench");
        command
            // Pass the full path, because sysbench resolves a bare name in the system-wide
            // installation directory.
            .arg(
                self.package
                    .root()
                    .join("usr/share/sysbench")
                    .join(format!("{script}.lua")),
            )
            .args(&self.connection_args)
            .args([
                format!("--tables={}", self.tables),
                format!("--table-size={}", self.table_size),
                format!("--threads={}", self.threads),
            ])
            .args(extra_args)
            .arg(step)
            .envs(self.environment.iter().cloned())
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .stdout(Stdio::from(
                file.try_clone().expect("failed to clone the file handle"),
            ))
            .stderr(Stdio::from(file));
        let child = tokio::process::Command::from(command)
            .kill_on_drop(true)
            .spawn()
            .expect("failed to start sysbench");
        SysbenchProcess {
            child,
            log: log.to_owned(),
        }
    }

    /// Creates and populates the benchmark tables.
    ///
    /// # Panics
    /// If sysbench fails. The message includes its output.
    pub async fn prepare(&self, script: &str, log: &Path) {
        let one_per_table = Self {
            threads: self.tables,
            ..self.clone()
        };
        let running = one_per_table.start(script, "prepare", &[], log);
        let (status, text) = running.finish(Duration::from_secs(60)).await;
        // sysbench exits successfully even if one of its threads failed.
        let succeeded = status.success() && !text.contains("FATAL");
        assert!(succeeded, "sysbench prepare failed: {text}");
    }

    /// Starts a benchmark run that lasts for `duration`. sysbench exits early if it loses a
    /// connection.
    #[must_use]
    pub fn run(&self, script: &str, duration: Duration, log: &Path) -> SysbenchProcess {
        let extra_args = [
            format!("--time={}", duration.as_secs()),
            "--events=0".to_owned(),
            "--histogram=on".to_owned(),
            "--report-interval=1".to_owned(),
        ];
        self.start(script, "run", &extra_args, log)
    }
}

/// A running sysbench process.
#[derive(Debug)]
pub struct SysbenchProcess {
    child: tokio::process::Child,
    log: PathBuf,
}

impl SysbenchProcess {
    pub fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits until all threads have connected and prepared their statements. Sysbench retries no
    /// error before that.
    ///
    /// # Panics
    /// If the wait times out.
    pub async fn wait_until_started(&self, timeout: Duration) {
        let read_log = || std::fs::read_to_string(&self.log).unwrap_or_default();
        let started = crate::eventually(timeout, async || read_log().contains("Threads started"));
        assert!(started.await, "sysbench did not start: {}", read_log());
    }

    /// Waits for sysbench to exit, and returns its exit status and output.
    ///
    /// # Panics
    /// If the wait times out.
    pub async fn finish(mut self, timeout: Duration) -> (ExitStatus, String) {
        let result = tokio::time::timeout(timeout, self.child.wait()).await;
        let text = std::fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text).into_owned();
        match result {
            Ok(status) => (status.expect("failed to wait for sysbench"), text),
            Err(_) => panic!("sysbench did not exit within {timeout:?}: {text}"),
        }
    }

    /// Waits for sysbench to exit and parses its report.
    ///
    /// # Panics
    /// If sysbench fails or the wait times out.
    pub async fn report(self, timeout: Duration) -> SysbenchReport {
        let (status, text) = self.finish(timeout).await;
        assert!(status.success(), "sysbench failed with {status}: {text}");
        SysbenchReport::parse(&text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_report() {
        let text = "\
       value  ------------- distribution ------------- count
       2.482 |**                                       20
       4.910 |**************************************** 79
      11.000 |*                                        1

SQL statistics:
    transactions:                        100    (99.51 per sec.)
    ignored errors:                      8      (7.96 per sec.)
    reconnects:                          16     (15.92 per sec.)
";
        let report = SysbenchReport::parse(text);
        let expected = SysbenchReport {
            transactions: 100,
            transactions_per_second: 99.51,
            errors_ignored: 8,
            reconnects: 16,
            latencies: vec![(2.482, 20), (4.910, 79), (11.0, 1)],
        };
        assert_eq!(report, expected);
        assert_eq!(report.percentile_ms(50.0), 4.910);
        assert_eq!(report.percentile_ms(99.9), 11.0);
    }
}
