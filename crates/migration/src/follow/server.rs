//! Controls a `quorate follow` side that is a standalone MySQL server, not managed by a Quorate
//! node.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use quorate_mysql_wire::ConnectOptions;
use quorate_mysqld::{
    AdminSession, AdminSessionError, ComparisonSessions, ComparisonStep, ComparisonStepResult,
    ExternalSourceChannelConfig, SOURCE_CHANNEL, ScheduledEvent, Version,
};
use quorate_net::{Endpoint, TokioNet};
use quorate_types::{Gtid, GtidSet, error_chain};
use tokio::time::timeout;

use super::side_config::{LoginWithTlsFiles, ReplicationEndpointConfig};
use super::state::{
    GtidAndReplicationStatus, OpenTransactionCheckMode, PendingXaAndDisabledEvents,
    ReplicationStatus, SwitchoverGtidsAndDisabledEvents, describe_gtids,
};

/// Timeout of one operation. It is long because a replication channel stops only after its open
/// transactions have finished.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(60);
/// MySQL's "Access denied; you need the privilege" error code, which managed cloud servers return.
const ER_SPECIFIC_ACCESS_DENIED: u16 = 1227;
const SET_GLOBAL_PRIVILEGES: [&str; 1] = ["SYSTEM_VARIABLES_ADMIN"];
const REPLICATION_PRIVILEGES: [&str; 2] = ["REPLICATION_SLAVE_ADMIN", "RELOAD"];

/// SQL client for a standalone server that acts as source or follower.
pub(super) struct StandaloneServerClient {
    login: LoginWithTlsFiles,
    /// The cached session. It is taken out during a call, so that a cancelled call does not leave a
    /// half-used session behind.
    session: Option<AdminSession>,
    comparison: ComparisonSessions,
}

pub(super) async fn connect(login: &LoginWithTlsFiles) -> anyhow::Result<AdminSession> {
    Ok(AdminSession::connect_to_source(&TokioNet, &login.login)
        .await?
        .0)
}

/// Logs in to the server that `file` describes, for `quorate init --from`. Also returns the host of its address.
pub async fn connect_for_inspection(file: &Path) -> anyhow::Result<(AdminSession, String)> {
    let side = ReplicationEndpointConfig::read_with(file, true)?;
    ensure!(
        side.nodes.is_empty(),
        "{} describes a cluster, not a server",
        side.name
    );
    let login = &side.sql()?.login;
    let Some(socket) = login.addresses.iter().find(|it| it.starts_with('/')) else {
        let (session, address) = AdminSession::connect_to_source(&TokioNet, login).await?;
        return Ok((session, address.host));
    };
    let options = ConnectOptions {
        user: login.user.clone(),
        password: login.password.clone(),
        secure_transport: true,
        ..ConnectOptions::default()
    };
    let socket = Endpoint::Unix(socket.into());
    let session = timeout(
        OPERATION_TIMEOUT,
        AdminSession::open(&TokioNet, &socket, &options),
    )
    .await;
    Ok((
        session.context("the server did not respond")??,
        "127.0.0.1".to_owned(),
    ))
}

/// Checks that the other side could log in to replicate from `side`. Privileges are checked only on
/// a standalone server, because a cluster's feed has none.
pub(super) async fn check_binlog_login(side: &ReplicationEndpointConfig) -> anyhow::Result<()> {
    let log_in = async {
        let mut session = connect(side.binlog()?).await?;
        if side.nodes.is_empty() {
            require_privileges(&mut session, &["REPLICATION SLAVE"]).await?;
        }
        anyhow::Ok(())
    };
    log_in.await.with_context(|| {
        format!(
            "failed to log in to {} with the replication account",
            side.name
        )
    })
}

impl StandaloneServerClient {
    pub(super) fn new(login: LoginWithTlsFiles) -> Self {
        Self {
            login,
            session: None,
            comparison: ComparisonSessions::default(),
        }
    }

    /// Runs `work` with a timeout on the cached session, first connecting and validating the server
    /// if necessary.
    async fn with_session<T>(
        &mut self,
        work: impl AsyncFnOnce(&mut AdminSession) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut session = match self.session.take() {
            Some(session) => session,
            None => {
                let mut session = connect(&self.login).await?;
                validate_standalone(&mut session).await?;
                session
            }
        };
        let result = timeout(OPERATION_TIMEOUT, work(&mut session)).await;
        let result = result.map_err(|_| anyhow!("timed out waiting for the server"))??;
        self.session = Some(session);
        Ok(result)
    }

    pub(super) async fn fetch_state(&mut self) -> anyhow::Result<GtidAndReplicationStatus> {
        self.with_session(async |session| {
            let replication = match session.source_channel_status().await? {
                Some(channel) => Some(ReplicationStatus {
                    is_receiving: channel.receiving,
                    is_stuck: channel.is_stuck() || channel.is_refused,
                    error: channel.error_message(),
                    is_applying: channel.applying,
                    is_refused: channel.is_refused,
                    source_uuid: channel.source_uuid,
                }),
                // Managed cloud services set up replication with their own procedures, on another
                // channel.
                None => session
                    .applying_channels()
                    .await?
                    .first()
                    .map(|_| ReplicationStatus {
                        is_receiving: true,
                        is_applying: true,
                        ..ReplicationStatus::default()
                    }),
            };
            Ok(GtidAndReplicationStatus {
                accepts_writes: !session.is_read_only().await?,
                executed: session.gtid_executed().await?,
                replication,
            })
        })
        .await
    }

    /// Returns what the account lacks for a comparison. It must see all tables, because a hidden
    /// one would not be compared, and it must be able to block the writes on a source.
    pub(super) async fn comparison_obstacle(
        &mut self,
        is_source: bool,
    ) -> anyhow::Result<Option<&'static str>> {
        let wanted = ["SELECT", "RELOAD", "LOCK TABLES"];
        let missing = self
            .with_session(async |session| missing_privileges(session, &wanted).await)
            .await?;
        if missing.contains(&"SELECT") {
            return Ok(Some("the account needs SELECT on *.*"));
        }
        let cannot_lock = missing.contains(&"RELOAD") && missing.contains(&"LOCK TABLES");
        Ok((is_source && cannot_lock).then_some("the account needs RELOAD or LOCK TABLES on *.*"))
    }

    /// Runs a comparison step, without a timeout.
    pub(super) async fn run_comparison_step(
        &mut self,
        step: ComparisonStep,
    ) -> anyhow::Result<ComparisonStepResult> {
        let new_session = Box::pin(connect(&self.login));
        self.comparison.run(step, new_session).await
    }

    /// Returns the GTIDs received from the source, whether applied or not.
    pub(super) async fn received_gtids(&mut self) -> anyhow::Result<GtidSet> {
        self.with_session(async |session| {
            Ok(session
                .source_channel_status()
                .await?
                .unwrap_or_default()
                .received)
        })
        .await
    }

    /// Makes the server read-only, also across restarts. Returns once no commit is in flight.
    pub(super) async fn stop_writes(&mut self) -> anyhow::Result<()> {
        self.with_session(async |session| match session.persist_read_only().await {
            Err(error) if error.server_code() == Some(ER_SPECIFIC_ACCESS_DENIED) => {
                if session.is_read_only().await? {
                    eprintln!(
                        "The server has read_only set, which does not block accounts with \
                         SUPER or CONNECTION_ADMIN."
                    );
                    return Ok(());
                }
                bail!(
                    "the account does not have the privilege to stop writes ({}). Set read_only=ON \
                     through the cloud provider, or stop the applications and pass \
                     --writes-are-stopped",
                    error_chain(&error)
                )
            }
            Err(AdminSessionError::CommitsInFlight) => {
                bail!("a long-running statement or LOCK TABLES is blocking super_read_only")
            }
            stopped => {
                stopped?;
                if session
                    .global_variable("persisted_globals_load")
                    .await?
                    .as_deref()
                    == Some("0")
                {
                    eprintln!(
                        "The server would accept writes again after a restart; add \
                         super_read_only=ON to its options."
                    );
                }
                Ok(())
            }
        })
        .await
    }

    pub(super) async fn variable(&mut self, name: &'static str) -> anyhow::Result<String> {
        self.with_session(async |session| {
            Ok(session.global_variable(name).await?.unwrap_or_default())
        })
        .await
    }

    pub(super) async fn set_variable(
        &mut self,
        name: &'static str,
        value: u64,
    ) -> anyhow::Result<()> {
        let sql = format!("SET GLOBAL {name}={value}");
        self.with_session(async |session| {
            Ok(session.run("set a variable", &sql).await.map(drop)?)
        })
        .await
    }

    pub(super) async fn has_schemas(&mut self) -> anyhow::Result<bool> {
        let sql = "SELECT 1 FROM information_schema.SCHEMATA \
                   WHERE SCHEMA_NAME NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema') LIMIT 1";
        self.with_session(async |session| {
            Ok(!session.run("list the schemas", sql).await?.rows.is_empty())
        })
        .await
    }

    pub(super) async fn skip(&mut self, gtid: Gtid) -> anyhow::Result<()> {
        self.with_session(async |session| {
            let channel = session.source_channel_status().await?.unwrap_or_default();
            ensure!(
                channel.is_stuck_at(gtid),
                "replication on the server is not stuck at {gtid}; see `quorate follow status`"
            );
            session.commit_empty_with_gtid(gtid).await?;
            Ok(session.restart_source_applier().await?)
        })
        .await
    }

    pub(super) async fn fetch_pending_work(
        &mut self,
        scope: OpenTransactionCheckMode,
    ) -> anyhow::Result<PendingXaAndDisabledEvents> {
        self.with_session(async |session| {
            let missing =
                missing_privileges(session, &["XA_RECOVER_ADMIN", "CONNECTION_ADMIN"]).await?;
            let has_privilege = |privilege| !missing.contains(&privilege);
            let kill_sessions =
                scope == OpenTransactionCheckMode::OpenAndKill && has_privilege("CONNECTION_ADMIN");
            // Check open transactions before prepared ones, because an open one may become prepared
            // in between.
            let is_open = scope != OpenTransactionCheckMode::Prepared
                && session.has_open_writes(kill_sessions).await?;
            let events = session.scheduled_events().await?;
            let names = |is_listed: fn(&&ScheduledEvent) -> bool| {
                events
                    .iter()
                    .filter(is_listed)
                    .map(ScheduledEvent::quoted_name)
                    .collect()
            };
            Ok(PendingXaAndDisabledEvents {
                // Without XA_RECOVER_ADMIN, rely on the other side, which has the same prepared
                // transactions.
                may_commit: is_open
                    || has_privilege("XA_RECOVER_ADMIN") && session.has_prepared_xa().await?,
                disabled_events: names(|event| !event.is_enabled),
                unknown_events: names(|event| event.is_replicated),
            })
        })
        .await
    }

    /// Checks that the account has the privileges for [`Self::enable_writes`], so that it does not fail
    /// halfway.
    pub(super) async fn check_can_enable_writes(&mut self) -> anyhow::Result<()> {
        self.with_session(async |session| {
            if session.is_read_only().await? {
                require_privileges(session, &SET_GLOBAL_PRIVILEGES).await?;
            }
            if session.source_channel_status().await?.is_some() {
                require_privileges(session, &REPLICATION_PRIVILEGES).await?;
            }
            Ok(())
        })
        .await
    }

    /// Checks that the account has the privileges for [`Self::follow`].
    pub(super) async fn check_can_follow(&mut self) -> anyhow::Result<()> {
        self.with_session(async |session| {
            require_privileges(
                session,
                &[&SET_GLOBAL_PRIVILEGES[..], &REPLICATION_PRIVILEGES].concat(),
            )
            .await
        })
        .await
    }

    /// Stops replication and enables writes. Fails if the server is missing a transaction that
    /// `handover` requires.
    pub(super) async fn enable_writes(
        &mut self,
        handover: &SwitchoverGtidsAndDisabledEvents,
    ) -> anyhow::Result<()> {
        self.with_session(async |session| {
            let missing = handover
                .required_gtids
                .difference(&session.gtid_executed().await?);
            if !missing.is_empty() {
                bail!("the server is missing {}", describe_gtids(&missing));
            }
            let had_channel = session.source_channel_status().await?.is_some();
            if had_channel {
                session.remove_source_channel().await?;
            }
            session.restore_standalone().await?;
            if session.is_read_only().await? {
                session.persist_writable().await?;
            }
            if had_channel && let Err(error) = clean_up_after_following(session, handover).await {
                eprintln!(
                    "Check the scheduled events, which may still be disabled: {}",
                    error_chain(&error)
                );
            }
            Ok(())
        })
        .await
    }

    pub(super) async fn follow(&mut self, source: &LoginWithTlsFiles) -> anyhow::Result<()> {
        let (_, address) = AdminSession::connect_to_source(&TokioNet, &source.login).await?;
        let host_and_port = |address: &String| {
            let endpoint = Endpoint::Tcp(address.clone());
            Some((endpoint.host()?.to_owned(), endpoint.port()?))
        };
        let all_addresses: Vec<_> = source
            .login
            .addresses
            .iter()
            .filter_map(host_and_port)
            .collect();
        let channel = ExternalSourceChannelConfig {
            login: &source.login,
            address: &address,
            files: &source.files,
        };
        self.stop_writes().await?;
        self.with_session(async |session| {
            if let Some(statement) = session.override_standalone().await? {
                eprintln!(
                    "The server may reject statements that its source accepts. It has its own \
                     init_replica, so its settings were not changed; run: {statement}"
                );
            }
            let followed = session
                .follow_source_standalone(channel, &all_addresses)
                .await;
            followed
                .with_context(|| format!("failed to set up replication channel {SOURCE_CHANNEL}"))
        })
        .await
    }
}

async fn clean_up_after_following(
    session: &mut AdminSession,
    handover: &SwitchoverGtidsAndDisabledEvents,
) -> Result<(), AdminSessionError> {
    if let Some(disabled) = &handover.disabled_events {
        let now_s = u64::try_from(chrono::Utc::now().timestamp()).unwrap_or_default();
        let is_to_run = |event: &ScheduledEvent| {
            Some(!disabled.contains(&event.quoted_name()) && !event.has_finished(now_s, now_s))
        };
        session.take_over_events(is_to_run).await?;
    }
    session.remove_failover_addresses().await
}

async fn missing_privileges(
    session: &mut AdminSession,
    wanted: &[&'static str],
) -> anyhow::Result<Vec<&'static str>> {
    let granted = session.global_privileges().await?;
    let has = |name: &str| granted.iter().any(|privilege| privilege == name);
    let implied_by_super =
        |name: &str| name.ends_with("_ADMIN") && !name.starts_with("XA") && has("SUPER");
    Ok(wanted
        .iter()
        .copied()
        .filter(|name| !has(name) && !implied_by_super(name))
        .collect())
}

async fn require_privileges(
    session: &mut AdminSession,
    wanted: &[&'static str],
) -> anyhow::Result<()> {
    let missing = missing_privileges(session, wanted).await?;
    ensure!(
        missing.is_empty(),
        "the account is missing these privileges: {}",
        missing.join(", ")
    );
    Ok(())
}

/// Checks that the server is a supported standalone MySQL with GTIDs enabled. A server that belongs
/// to a cluster is rejected, because its node would revert any change and the cluster would accept
/// writes again.
async fn validate_standalone(session: &mut AdminSession) -> anyhow::Result<()> {
    if session.is_managed_by_node().await? {
        bail!(
            "the server belongs to a Quorate cluster; list the cluster's nodes in a [cluster] section"
        );
    }
    let version = session.global_variable("version").await?;
    let version = parse_standalone_version(&version.unwrap_or_default())?;
    if let Some(filter) = session.check_filters(version).await? {
        bail!("the server filters replication: {filter}");
    }
    require_privileges(session, &["PROCESS"]).await?;
    match session.global_variable("gtid_mode").await?.as_deref() {
        Some("ON") => Ok(()),
        _ => bail!(
            "the server must have gtid_mode=ON; see \"Enabling GTID Transactions Online\" in the \
             MySQL manual"
        ),
    }
}

/// Parses the `version` variable, and rejects servers older than 8.0. A standalone server may run an
/// 8.0 release that is too old for a node.
fn parse_standalone_version(text: &str) -> anyhow::Result<Version> {
    let version = Version::parse(text)?;
    ensure!(
        version.major >= 8,
        "the server runs MySQL {version}; upgrade it to 8.0 first"
    );
    Ok(version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_older_than_8_0_is_refused() {
        let error = parse_standalone_version("5.7.44-log").unwrap_err();
        assert!(error.to_string().contains("5.7.44"), "{error}");
        assert!(parse_standalone_version("10.11.6-MariaDB").is_err());
        let oldest = parse_standalone_version("8.0.11").unwrap();
        assert_eq!(oldest, Version::new(8, 0, 11));
    }
}
