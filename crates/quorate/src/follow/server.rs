//! Controls a `quorate follow` side that is a standalone MySQL server, not managed by a Quorate
//! node.

use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use quorate_mysqld::{ControlError, SOURCE_CHANNEL, Session, SourceChannel, Version};
use quorate_net::{Endpoint, TokioNet};
use quorate_types::{Gtid, GtidSet, chain};
use tokio::time::timeout;

use super::file::{Login, SideFile};
use super::standing::{Count, Follows, Handover, Inside, Standing, transactions};

/// Timeout of one operation. It is long because a replication channel stops only after its open
/// transactions have finished.
const ANSWER_MAX: Duration = Duration::from_secs(60);
/// MySQL's "Access denied; you need the privilege" error code, which managed cloud servers return.
const NOT_ALLOWED: u16 = 1227;
const TO_SET: [&str; 1] = ["SYSTEM_VARIABLES_ADMIN"];
const TO_FOLLOW: [&str; 2] = ["REPLICATION_SLAVE_ADMIN", "RELOAD"];

/// SQL client for a standalone server that acts as source or follower.
pub(super) struct Server {
    login: Login,
    /// The cached session. It is taken out during a call, so that a cancelled call does not leave a
    /// half-used session behind.
    session: Option<Session>,
}

pub(super) async fn connect(login: &Login) -> anyhow::Result<Session> {
    Ok(Session::of_source(&TokioNet, &login.login).await?.0)
}

/// Checks that the other side could log in to replicate from `side`. Privileges are checked only on
/// a standalone server, because a cluster's feed has none.
pub(super) async fn try_binlog(side: &SideFile) -> anyhow::Result<()> {
    let log_in = async {
        let mut session = connect(side.binlog()?).await?;
        if side.nodes.is_empty() {
            must_have(&mut session, &["REPLICATION SLAVE"]).await?;
        }
        anyhow::Ok(())
    };
    log_in
        .await
        .with_context(|| format!("failed to log in to {} with the replication account", side.name))
}

impl Server {
    pub(super) fn new(login: Login) -> Self {
        Self {
            login,
            session: None,
        }
    }

    /// Runs `work` with a timeout on the cached session, first connecting and validating the server
    /// if necessary.
    async fn with<T>(
        &mut self,
        work: impl AsyncFnOnce(&mut Session) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut session = match self.session.take() {
            Some(session) => session,
            None => {
                let mut session = connect(&self.login).await?;
                must_be_alone(&mut session).await?;
                session
            }
        };
        let done = timeout(ANSWER_MAX, work(&mut session)).await;
        let done = done.map_err(|_| anyhow!("timed out waiting for the server"))??;
        self.session = Some(session);
        Ok(done)
    }

    pub(super) async fn look(&mut self) -> anyhow::Result<Standing> {
        self.with(async |session| {
            let follows = match session.channel_status().await? {
                Some(channel) => Some(Follows {
                    is_receiving: channel.receiving,
                    is_stuck: channel.is_stuck() || channel.is_refused,
                    trouble: channel.trouble(),
                    is_applying: channel.applying,
                    is_refused: channel.is_refused,
                    source_uuid: channel.source_uuid,
                }),
                // Managed cloud services set up replication with their own procedures, on another
                // channel.
                None => session.applying_channels().await?.first().map(|_| Follows {
                    is_receiving: true,
                    is_applying: true,
                    ..Follows::default()
                }),
            };
            Ok(Standing {
                takes_writes: !session.is_read_only().await?,
                executed: session.gtid_executed().await?,
                follows,
            })
        })
        .await
    }

    /// Returns the GTIDs received from the source, whether applied or not.
    pub(super) async fn received(&mut self) -> anyhow::Result<GtidSet> {
        self.with(async |session| Ok(session.channel_status().await?.unwrap_or_default().received))
            .await
    }

    /// Makes the server read-only, also across restarts. Returns once no commit is in flight.
    pub(super) async fn stop_writes(&mut self) -> anyhow::Result<()> {
        self.with(async |session| match session.stay_read_only().await {
            Err(error) if error.server_code() == Some(NOT_ALLOWED) => {
                if session.is_read_only().await? {
                    eprintln!("The server has read_only set, which does not block accounts with \
                         SUPER or CONNECTION_ADMIN.");
                    return Ok(());
                }
                bail!(
                    "the account does not have the privilege to stop writes ({}). Set read_only=ON \
                     through the cloud provider, or stop the applications and pass \
                     --writes-are-stopped",
                    chain(&error)
                )
            }
            Err(ControlError::InFlight) => {
                bail!("a long-running statement or LOCK TABLES is blocking super_read_only")
            }
            stopped => {
                stopped?;
                if session.variable("persisted_globals_load").await?.as_deref() == Some("0") {
                    eprintln!("The server would accept writes again after a restart; add \
                         super_read_only=ON to its options.");
                }
                Ok(())
            }
        })
        .await
    }

    pub(super) async fn variable(&mut self, name: &'static str) -> anyhow::Result<String> {
        self.with(async |session| Ok(session.variable(name).await?.unwrap_or_default()))
            .await
    }

    pub(super) async fn set(&mut self, name: &'static str, value: u64) -> anyhow::Result<()> {
        let sql = format!("SET GLOBAL {name}={value}");
        self.with(async |session| Ok(session.run("set a variable", &sql).await.map(drop)?))
            .await
    }

    pub(super) async fn has_schemas(&mut self) -> anyhow::Result<bool> {
        let sql = "SELECT 1 FROM information_schema.SCHEMATA \
                   WHERE SCHEMA_NAME NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema') LIMIT 1";
        self.with(async |session| Ok(!session.run("list the schemas", sql).await?.rows.is_empty()))
            .await
    }

    pub(super) async fn skip(&mut self, gtid: Gtid) -> anyhow::Result<()> {
        self.with(async |session| {
            let channel = session.channel_status().await?.unwrap_or_default();
            ensure!(
                channel.is_stuck_at(gtid),
                "replication on the server is not stuck at {gtid}; see `quorate follow status`"
            );
            session.commit_empty(gtid).await?;
            Ok(session.apply_again().await?)
        })
        .await
    }

    pub(super) async fn inside(&mut self, count: Count) -> anyhow::Result<Inside> {
        self.with(async |session| {
            let lacks = lacking(session, &["XA_RECOVER_ADMIN", "CONNECTION_ADMIN"]).await?;
            let may = |privilege| !lacks.contains(&privilege);
            let end = count == Count::OpenAndEnd && may("CONNECTION_ADMIN");
            // Check open transactions before prepared ones, because an open one may become prepared
            // in between.
            let is_open = count != Count::Prepared && session.has_open_writes(end).await?;
            Ok(Inside {
                // Without XA_RECOVER_ADMIN, rely on the other side, which has the same prepared
                // transactions.
                may_commit: is_open || may("XA_RECOVER_ADMIN") && session.has_prepared().await?,
                disabled_events: session.disabled_events(true).await?,
            })
        })
        .await
    }

    /// Checks that the account has the privileges for [`Self::open`], so that it does not fail
    /// halfway.
    pub(super) async fn may_open(&mut self) -> anyhow::Result<()> {
        self.with(async |session| {
            if session.is_read_only().await? {
                must_have(session, &TO_SET).await?;
            }
            if session.channel_status().await?.is_some() {
                must_have(session, &TO_FOLLOW).await?;
            }
            Ok(())
        })
        .await
    }

    /// Checks that the account has the privileges for [`Self::follow`].
    pub(super) async fn may_follow(&mut self) -> anyhow::Result<()> {
        self.with(async |session| must_have(session, &[&TO_SET[..], &TO_FOLLOW].concat()).await)
            .await
    }

    /// Stops replication and enables writes. Fails if the server is missing a transaction that
    /// `handover` requires.
    pub(super) async fn open(&mut self, handover: &Handover) -> anyhow::Result<()> {
        self.with(async |session| {
            let lacks = handover.needed.difference(&session.gtid_executed().await?);
            if !lacks.is_empty() {
                bail!("the server is missing {}", transactions(&lacks));
            }
            let has_followed = session.channel_status().await?.is_some();
            if has_followed {
                session.forget_followed().await?;
            }
            if session.is_read_only().await? {
                session.stay_writable().await?;
            }
            if has_followed && let Err(error) = tidy_up(session, handover).await {
                eprintln!(
                    "Check the scheduled events, which may still be disabled: {}",
                    chain(&error)
                );
            }
            Ok(())
        })
        .await
    }

    pub(super) async fn follow(&mut self, source: &Login) -> anyhow::Result<()> {
        let (_, address) = Session::of_source(&TokioNet, &source.login).await?;
        let place = |address: &String| {
            let endpoint = Endpoint::Tcp(address.clone());
            Some((endpoint.host()?.to_owned(), endpoint.port()?))
        };
        let all: Vec<_> = source.login.addresses.iter().filter_map(place).collect();
        let channel = SourceChannel {
            login: &source.login,
            address: &address,
            files: &source.files,
        };
        self.stop_writes().await?;
        self.with(async |session| {
            let followed = session.follow_source_alone(channel, &all).await;
            followed.with_context(|| format!("failed to set up replication channel {SOURCE_CHANNEL}"))
        })
        .await
    }
}

async fn tidy_up(session: &mut Session, handover: &Handover) -> Result<(), ControlError> {
    session.take_over_events(&handover.disabled_events).await?;
    session.forget_other_addresses().await
}

async fn lacking(
    session: &mut Session,
    wanted: &[&'static str],
) -> anyhow::Result<Vec<&'static str>> {
    let held = session.global_privileges().await?;
    let has = |name: &str| held.iter().any(|one| one == name);
    let by_super = |name: &str| name.ends_with("_ADMIN") && !name.starts_with("XA") && has("SUPER");
    Ok(wanted
        .iter()
        .copied()
        .filter(|name| !has(name) && !by_super(name))
        .collect())
}

async fn must_have(session: &mut Session, wanted: &[&'static str]) -> anyhow::Result<()> {
    let lacks = lacking(session, wanted).await?;
    ensure!(lacks.is_empty(), "the account is missing these privileges: {}", lacks.join(", "));
    Ok(())
}

/// Checks that the server is a supported standalone MySQL with GTIDs enabled. A server that belongs
/// to a cluster is rejected, because its node would revert any change and the cluster would accept
/// writes again.
async fn must_be_alone(session: &mut Session) -> anyhow::Result<()> {
    if session.has_a_node().await? {
        bail!("the server belongs to a Quorate cluster; list the cluster's nodes in a [cluster] section");
    }
    let version = Version::parse(&session.variable("version").await?.unwrap_or_default())?;
    ensure!(
        version.major >= 8,
        "the server runs MySQL {version}; upgrade it to 8.0 first"
    );
    if let Some(filter) = session.filters(version).await? {
        bail!("the server filters replication: {filter}");
    }
    must_have(session, &["PROCESS"]).await?;
    match session.variable("gtid_mode").await?.as_deref() {
        Some("ON") => Ok(()),
        _ => bail!(
            "the server must have gtid_mode=ON; see \"Enabling GTID Transactions Online\" in the \
             MySQL manual"
        ),
    }
}
