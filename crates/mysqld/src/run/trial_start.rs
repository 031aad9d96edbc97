//! Tries a user's options on a scratch server, because `--validate-config` skips most of mysqld's startup.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, BufReader};

use crate::child::{path_option, short_lived_command};
use crate::install::seed::prepare_seed_with;
use crate::run::exit_cause::READY_MESSAGE_CODE;
use crate::run::local_host::{LocalMysqldManager, LocalMysqldOptions};
use crate::run::start_error::first_error;
use crate::settings::MysqldSettings;
use crate::settings::options::variable_name;

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns whether a scratch server can have this option beside the real one. It must not touch the real server's files
/// or keys, take much memory or disk space, or depend on the data.
fn is_safe_to_try(option: &str) -> bool {
    const SHAREABLE_PATHS: [&str; 3] = ["plugin_dir", "secure_file_priv", "ssl_"];
    const LEFT_OUT: [&str; 12] = [
        "buffer_pool",
        "data_file_path",
        "dedicated_server",
        "encrypt",
        "group_replication",
        "innodb_log_file",
        "keyring",
        "large_pages",
        "log_error",
        "memlock",
        "redo_log",
        "time_zone",
    ];
    let (name, text) = (
        variable_name(option),
        option.replace('-', "_").to_ascii_lowercase(),
    );
    let has_path = option.contains(['/', '~']) || option.contains("..");
    SHAREABLE_PATHS
        .iter()
        .any(|prefix| name.starts_with(prefix))
        || !(has_path || LEFT_OUT.iter().any(|part| text.contains(part)))
}

impl LocalMysqldManager {
    /// Returns mysqld's error if a new server in the empty directory `scratch` starts only without the user's options.
    ///
    /// # Errors
    /// If the trial is impossible, so that nothing is known about the options.
    pub async fn try_options(
        &self,
        settings: &MysqldSettings,
        cache: &Path,
        scratch: &Path,
    ) -> io::Result<Option<String>> {
        let plain = MysqldSettings::new(settings.server_id, settings.port, scratch.join("s"));
        let extra: Vec<_> = settings
            .extra
            .iter()
            .filter(|option| is_safe_to_try(option))
            .cloned()
            .collect();
        // Without a plugin, its options would be unknown.
        let omits_plugin = settings
            .extra
            .iter()
            .any(|option| variable_name(option).contains("plugin_load") && !extra.contains(option));
        if extra.is_empty() || omits_plugin {
            return Ok(None);
        }
        match self
            .start_scratch_server(
                MysqldSettings {
                    extra,
                    ..plain.clone()
                },
                cache,
                &scratch.join("tried"),
            )
            .await
        {
            Ok(()) => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => Err(error),
            Err(error) => {
                self.start_scratch_server(plain, cache, &scratch.join("plain"))
                    .await?;
                Ok(Some(error.to_string()))
            }
        }
    }

    async fn start_scratch_server(
        &self,
        settings: MysqldSettings,
        cache: &Path,
        datadir: &Path,
    ) -> io::Result<()> {
        let seed = prepare_seed_with(
            &self.options().installation,
            cache,
            &settings.options_fixed_at_init(),
        )
        .await;
        seed.map_err(io::Error::other)?
            .copy_with(datadir, None)
            .map_err(io::Error::other)?;
        let host = Self::new(LocalMysqldOptions {
            datadir: datadir.to_owned(),
            ..self.options().clone()
        });
        let mut command = short_lived_command(&host.argv(&settings));
        command
            .args(["--skip-networking", "--innodb-redo-log-capacity=8M"])
            .current_dir(datadir);
        // At its start, mysqld deletes all temporary tables in this directory.
        command.arg(path_option("tmpdir", datadir));
        let mut server = command
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        let mut lines =
            BufReader::new(server.stderr.take().expect("the output is piped")).split(b'\n');
        let started = tokio::time::timeout(START_TIMEOUT, async {
            let mut log = String::new();
            while let Some(line) = lines.next_segment().await? {
                log += &(String::from_utf8_lossy(&line) + "\n");
                if log.contains(READY_MESSAGE_CODE) {
                    return Ok(());
                }
            }
            Err(io::Error::other(first_error(&log).unwrap_or_else(|| {
                "it exits without an error message".to_owned()
            })))
        })
        .await;
        server.kill().await?;
        started?
    }
}

#[cfg(test)]
mod tests {
    use super::is_safe_to_try;

    #[test]
    fn scratch_server_gets_no_file_of_the_real_one() {
        for option in [
            "--innodb-undo-directory=/undo",
            "--loose_innodb_log_group_home_dir=..",
            "--early-plugin-load=keyring_file.so",
            "--innodb-redo-log-capacity=32G",
        ] {
            assert!(!is_safe_to_try(option), "{option}");
        }
        assert!(is_safe_to_try("--ssl-ca=/ca.pem") && is_safe_to_try("--default-storage-engine=x"));
    }
}
