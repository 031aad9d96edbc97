//! Propagates global MySQL settings that are changed at runtime. A value set on the primary is
//! applied to every server, and survives restarts, clones and failovers.
//!
//! MySQL does not replicate settings. A setting that only the old primary had can change the result
//! of statements, or keep replicas from applying them at all.

mod lent;
mod turns;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::write_aside;
use quorate_mysqld::{
    ControlError, Host, RESTORED_SETTINGS, Session, SharedSettings, ZONE, explaining,
    is_of_appliers, is_shared, on_a_replica,
};
use quorate_net::Net;
use quorate_role::{Input, Phase, ServerEvent};
use quorate_types::chain;
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, timeout};

pub(crate) use self::lent::ExecuteWith;
use self::lent::{Lent, Order, orders};

use crate::context::Context;
use crate::findings::Latest;
use crate::server::applier::primary_serves;
use crate::server::settings_history;
use crate::server::state::{ServerState, is_same_process};
use crate::server::{ANSWER_MAX, Server};
use crate::tasks::Tasks;

/// The interval between checks. If a replica's applier fails because of a missing setting, the
/// setting arrives before the replica is cloned (`APPLIER_ERROR_GRACE` in `health.rs`).
const LOOK: Duration = Duration::from_millis(500);
/// The interval between checks while the feed waits at an applier barrier.
const LOOK_SOON: Duration = Duration::from_millis(20);
const FILE: &str = "settings.json";
/// The file that `SET PERSIST` writes. The servers of a cluster do not load it.
const PERSISTED: &str = "mysqld-auto.cnf";

/// The task that keeps the global settings of this node's mysqld in sync with those of the cluster.
pub(crate) struct SettingsKeeper<N, H: Host> {
    context: Arc<Context>,
    server: Arc<Server<N, H>>,
    /// Locked while a job runs, so holding the lock excludes jobs.
    state: Arc<Mutex<ServerState<N, H>>>,
}

/// The state of the settings task: the cluster's settings, the server's, and any temporary
/// overrides.
#[derive(Debug, Default)]
struct Known {
    /// The cluster's settings.
    kept: SharedSettings,
    /// The server's settings at the last check, or when a job validated the server.
    seen: Option<SharedSettings>,
    /// Settings that were changed on the server, and whose old values the applier may still use.
    fresh: BTreeSet<String>,
    lent: Option<Lent>,
    /// The applier's previous settings, saved while it runs with the session settings of one
    /// statement.
    usual: Option<SharedSettings>,
    /// The server's own stopword settings, while those of one statement's session may override them.
    own_stopwords: Option<SharedSettings>,
    /// When the server reached the applier barrier at which the feed is waiting.
    turn_is_due: Option<Instant>,
    /// The messages that were already logged, such as for settings changed only on a replica or
    /// rejected by mysqld.
    said: BTreeSet<String>,
}

/// The differences between a server's settings and the cluster's.
#[derive(Debug, Default, PartialEq, Eq)]
struct Findings {
    /// Cluster settings that must be applied to the server.
    missing: SharedSettings,
    /// Settings that were changed on the primary, and become the cluster's.
    wishes: SharedSettings,
    /// Settings that were changed on this replica only.
    strays: SharedSettings,
}

impl Known {
    /// Compares the primary's settings `own` with the cluster's. Any that changed since the last
    /// check apply to all servers.
    fn judge_primary(&self, own: &SharedSettings) -> Findings {
        let mut wishes = self.changed(own);
        // The first primary determines the cluster's time zone and the settings that replicas
        // override.
        let of_first = own.iter().filter(|(name, _)| {
            (*name == ZONE || is_of_appliers(name)) && !self.kept.contains_key(*name)
        });
        wishes.extend(of_first.map(|(name, value)| (name.clone(), value.clone())));
        wishes.retain(|name, value| self.kept.get(name) != Some(value));
        let mut missing = unlike(&self.kept, own);
        missing.retain(|name, _| !wishes.contains_key(name));
        Findings {
            missing,
            wishes,
            strays: SharedSettings::new(),
        }
    }

    fn judge_replica(&self, own: &SharedSettings) -> Findings {
        let mut strays = self.changed(own);
        strays.retain(|name, _| !self.kept.contains_key(name));
        Findings {
            missing: unlike(&on_a_replica(&self.kept), own),
            wishes: SharedSettings::new(),
            strays,
        }
    }

    fn changed(&self, own: &SharedSettings) -> SharedSettings {
        let seen = self.seen.as_ref();
        seen.map_or_else(SharedSettings::new, |seen| unlike(own, seen))
    }
}

/// Returns the `settings` that are missing from `others`, or have a different value there.
fn unlike(settings: &SharedSettings, others: &SharedSettings) -> SharedSettings {
    let mut settings = settings.clone();
    settings.retain(|name, value| others.get(name) != Some(value));
    settings
}

impl<N: Net, H: Host> SettingsKeeper<N, H> {
    pub(crate) fn start(
        context: &Arc<Context>,
        server: &Arc<Server<N, H>>,
        state: Arc<Mutex<ServerState<N, H>>>,
        tasks: &mut Tasks,
    ) -> ExecuteWith {
        let keeper = Self {
            context: context.clone(),
            server: server.clone(),
            state,
        };
        // Load the settings before mysqld starts, because its time zone is fixed at startup.
        let known = keeper.begin();
        let (execute_with, orders) = orders();
        tasks.spawn(keeper.run(known, orders));
        execute_with
    }

    fn begin(&self) -> Known {
        settings_history::load(&self.context);
        let known = Known {
            kept: self.load(),
            ..Known::default()
        };
        self.tell(&known);
        self.use_zone(&known);
        known
    }

    async fn run(self, mut known: Known, mut orders: mpsc::Receiver<Order>) {
        let mut running = self.server.running.subscribe();
        let mut turn = self.context.latest.turn.subscribe();
        let mut session: Option<Session> = None;
        let mut process = None;
        loop {
            let has_turn = turn.borrow_and_update().is_some();
            let order = tokio::select! {
                () = tokio::time::sleep(if has_turn { LOOK_SOON } else { LOOK }) => None,
                Ok(()) = running.changed() => None,
                Ok(()) = turn.changed() => None,
                Some(order) = orders.recv() => Some(order),
            };
            let now = running.borrow_and_update().as_ref().and_then(|running| {
                let ready = running.identity.is_some() && !running.doomed;
                ready.then(|| (running.process.clone(), running.began_with.clone()))
            });
            let (now, began_with) = now.unzip();
            if !is_same_process(process.as_ref(), now.as_ref()) {
                session = None;
                known.fresh.clear();
                (known.lent, known.usual, known.turn_is_due) = (None, None, None);
                known.own_stopwords = None;
                known.seen = began_with.map(|settings| self.with_zone(&settings, now.as_deref()));
            }
            process = now;
            if process.is_none() {
                continue;
            }
            session = self.server.session_or(session).await.ok();
            let Some(open) = &mut session else { continue };
            if let Some(order) = order {
                if !self.obey(order, open, &mut known).await {
                    session = None;
                }
                continue;
            }
            let looked = timeout(ANSWER_MAX, self.look(open, &mut known)).await;
            if !matches!(looked, Ok(Ok(()))) {
                session = None;
            }
        }
    }

    /// Returns the initial `settings` of a server plus the time zone of its process. They are the
    /// baseline for detecting changes, because a client may change a setting on a new primary
    /// before the first check.
    fn with_zone(&self, settings: &SharedSettings, process: Option<&H::Process>) -> SharedSettings {
        let zone = process.and_then(|process| self.server.host.time_zone(process));
        let zone = zone.map(|zone| (ZONE.to_owned(), zone));
        settings.clone().into_iter().chain(zone).collect()
    }

    async fn look(&self, session: &mut Session, known: &mut Known) -> Result<(), ControlError> {
        self.take_turn(session, known).await?;
        let phase = self.context.phase();
        self.give_back(session, known, &phase).await?;
        // Compare the current values. `performance_schema.variables_info` shows who last set a
        // variable, but that may have been for a session only.
        let variables = self.server.variables.read(session).await?;
        let mut own = variables.clone();
        // Ignore temporary overrides for a statement, which are not changes by an operator.
        own.extend(known.lent.iter().flat_map(|lent| lent.own.clone()));
        own.extend(known.own_stopwords.clone().unwrap_or_default());
        own.retain(|name, _| is_shared(name));
        // A process keeps the time zone that it was started with.
        let zone = known.seen.as_ref().and_then(|seen| seen.get(ZONE));
        own.extend(zone.map(|zone| (ZONE.to_owned(), zone.clone())));
        let findings = match phase {
            Phase::Primary { .. } => {
                settings_history::note(&self.context, session, &variables, zone).await?;
                known.judge_primary(&own)
            }
            Phase::Replica => {
                self.hear_the_primary(known).await;
                self.infer(session, known).await?;
                known.judge_replica(&own)
            }
            // The promotion waits for the applier, and restarts it itself.
            Phase::Promoting { .. } => {
                if let Some((name, value)) = self.infer(session, known).await? {
                    session.set_shared(name, value).await?;
                }
                return Ok(());
            }
            // The server's role is changing, so wait for the job to finish.
            _ => return Ok(()),
        };
        if !findings.wishes.is_empty() {
            for (name, value) in &findings.wishes {
                tracing::info!(name, value, "a global setting changed on the primary; applying it \
                     to all servers");
            }
            known.kept.extend(findings.wishes.clone());
            self.keep(known);
            session.compute_anew(findings.wishes.keys()).await?;
        }
        for (name, value) in &findings.strays {
            if known.said.insert(format!("{name}={value}")) {
                tracing::warn!(
                    name,
                    value,
                    "a global setting was changed on this replica only; set it through the \
                     read-write port to apply it to all servers"
                );
            }
        }
        let mut missing = findings.missing;
        if let Some(zone) = missing.remove(ZONE) {
            self.change_zone(known, &own, &zone, &phase).await;
        }
        if !missing.is_empty() || !known.fresh.is_empty() {
            let settings = (&mut own, missing);
            self.take_over(session, known, settings, &phase).await?;
        }
        known.seen = Some(own);
        Ok(())
    }

    /// Applies the `missing` cluster settings to mysqld, and restarts a replica's applier if it
    /// still uses old values.
    async fn take_over(
        &self,
        session: &mut Session,
        known: &mut Known,
        (own, missing): (&mut SharedSettings, SharedSettings),
        phase: &Phase,
    ) -> Result<(), ControlError> {
        let is_replica = *phase == Phase::Replica;
        // Exclude jobs: a promotion reverts some of these settings, and needs the applier.
        let between_jobs = is_replica.then(|| self.state.try_lock());
        let is_other = self.context.phase() != *phase;
        // Do not restart the applier at a barrier, or it would lose the statement's session
        // settings.
        let has_turn = known.usual.is_some();
        if is_replica && (is_other || has_turn) || matches!(between_jobs, Some(Err(_))) {
            return Ok(());
        }
        for (name, value) in missing {
            match session.set_shared(&name, &value).await {
                Ok(()) => {
                    tracing::info!(name, value, "applied a cluster setting to mysqld");
                    own.insert(name.clone(), value);
                    known.fresh.insert(name);
                }
                // An older MySQL release may not have this setting.
                Err(error) if error.session_is_usable() => {
                    if known.said.insert(name.clone()) {
                        let error = chain(&error);
                        tracing::warn!(name, value, error, "failed to apply a cluster setting to mysqld");
                    }
                }
                Err(error) => return Err(error),
            }
        }
        let fresh = known.fresh.iter().map(String::as_str);
        if is_replica && fresh.len() > 0 && session.renew_applier(fresh).await? {
            tracing::info!("restarted the replication applier with the cluster's settings");
        }
        session
            .compute_anew(&std::mem::take(&mut known.fresh))
            .await
    }

    /// Infers a setting from the applier's error while no primary is serving. A primary that failed
    /// right after a change never published it, but must have had any setting that its transactions
    /// require.
    async fn infer(
        &self,
        session: &mut Session,
        known: &mut Known,
    ) -> Result<Option<(&'static str, &'static str)>, ControlError> {
        if primary_serves(&self.context.cluster_view()) {
            return Ok(None);
        }
        let status = session.replication_status().await?;
        let needed = explaining(status.apply_error_code).filter(|_| !status.applying);
        if let Some((name, value)) = needed
            && known.kept.get(name).is_none_or(|kept| kept != value)
        {
            let why = status.apply_error;
            tracing::warn!(
                name,
                value,
                why = why,
                "an applier error shows that the previous primary had this setting; adopting it"
            );
            known.kept.insert(name.to_owned(), value.to_owned());
            self.keep(known);
        }
        Ok(needed)
    }

    /// Switches mysqld to the cluster's time zone. That requires a restart, which is requested only
    /// for a replica.
    async fn change_zone(
        &self,
        known: &mut Known,
        own: &SharedSettings,
        zone: &str,
        phase: &Phase,
    ) {
        let Some(other) = own.get(ZONE) else { return };
        self.server.host.use_time_zone(zone);
        // Restart only once: if something else starts mysqld, it may come back with the same time
        // zone.
        if *phase == Phase::Replica && known.said.insert(format!("{ZONE} {zone}")) {
            tracing::info!(zone, other, "restarting mysqld in the cluster's time zone");
            let event = Input::Server(ServerEvent::OtherTimeZone);
            self.context.tell_control(event).await;
        } else if known.said.insert(format!("{ZONE} {zone} {other}")) {
            tracing::warn!(
                zone,
                other,
                "mysqld's time zone differs from the cluster's; statements may compute different times"
            );
        }
    }

    /// Adopts the settings that the primary publishes. Ignores a primary of an older release, which
    /// publishes none, and one that is not serving yet, whose settings may be outdated.
    async fn hear_the_primary(&self, known: &mut Known) {
        let view = self.context.cluster_view();
        let primary = view.primary.and_then(|primary| view.nodes.get(&primary));
        let serves = primary_serves(&view);
        let Some(primary) = primary.filter(|primary| serves && !primary.settings.is_empty()) else {
            return;
        };
        settings_history::hear(&self.context, &primary.settings);
        let mut theirs = primary.settings.clone();
        theirs.retain(|name, _| is_shared(name) || name == ZONE);
        if theirs != known.kept {
            known.kept = theirs;
            self.keep(known);
        }
    }

    /// Publishes the cluster's settings, and saves them in the background. A hung disk must not
    /// block other tasks, especially those that detect it.
    fn keep(&self, known: &Known) {
        self.tell(known);
        self.use_zone(known);
        let context = self.context.clone();
        write_aside(move || {
            let newest = |latest: &Latest| SharedSettings::clone(&latest.settings.borrow());
            context.keep(FILE, "cluster settings", newest);
        });
    }

    fn tell(&self, known: &Known) {
        let told = Arc::new(known.kept.clone());
        self.context.latest.settings.send_replace(told);
    }

    fn use_zone(&self, known: &Known) {
        if let Some(zone) = known.kept.get(ZONE) {
            self.server.host.use_time_zone(zone);
        }
    }

    /// Loads the cluster's settings from this node's file. Without that file, uses the settings
    /// that came with the data: from a restore, or from `SET PERSIST`.
    fn load(&self) -> SharedSettings {
        let read = |path: PathBuf| match std::fs::read(&path) {
            Ok(bytes) => Some((path, bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(%error, path = %path.display(), "failed to read settings file");
                None
            }
        };
        if let Some((path, bytes)) = read(self.context.config.dir.join(FILE)) {
            return serde_json::from_slice(&bytes).unwrap_or_else(|error| {
                tracing::warn!(%error, path = %path.display(), "ignoring corrupt settings file");
                SharedSettings::new()
            });
        }
        let data = self.server.host.data_folder();
        if let Some((path, bytes)) = read(data.join(RESTORED_SETTINGS)) {
            match serde_json::from_slice::<SharedSettings>(&bytes) {
                Ok(settings) => return self.take_restored(&path, settings),
                Err(error) => {
                    tracing::warn!(%error, path = %path.display(), "ignoring corrupt settings file");
                }
            }
        }
        let persisted = read(data.join(PERSISTED));
        persisted.map_or_else(SharedSettings::new, |(_, bytes)| persisted_settings(&bytes))
    }

    /// Moves restored settings from the data directory to this node's own file. Left in the data
    /// directory, they would be outdated by the time the data is copied elsewhere.
    fn take_restored(&self, path: &Path, settings: SharedSettings) -> SharedSettings {
        self.context
            .keep(FILE, "cluster settings", |_| &settings);
        if let Err(error) = std::fs::remove_file(path) {
            tracing::warn!(%error, path = %path.display(), "failed to remove the restored settings file");
        }
        settings
    }
}

/// Extracts the shared settings from `mysqld-auto.cnf`. That file is JSON with sections of
/// settings, each an object with a `Value`.
fn persisted_settings(bytes: &[u8]) -> SharedSettings {
    let file: serde_json::Value = serde_json::from_slice(bytes).unwrap_or_default();
    let sections = file.as_object().into_iter().flatten();
    let settings = sections.filter_map(|(_, section)| section.as_object());
    let values = settings.flatten().filter_map(|(name, setting)| {
        let value = setting.get("Value")?.as_str()?;
        is_shared(name).then(|| (name.clone(), value.to_owned()))
    });
    values.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings<const N: usize>(all: [(&str, &str); N]) -> SharedSettings {
        all.map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into()
    }

    #[test]
    fn what_is_set_on_the_primary_is_the_clusters() {
        let known = Known {
            kept: settings([("sql_mode", ""), ("time_zone", "UTC")]),
            seen: Some(settings([
                ("sql_mode", ""),
                ("time_zone", "SYSTEM"),
                ("wait_timeout", "5"),
                ("max_connections", "9"),
            ])),
            ..Known::default()
        };
        let own = settings([
            ("sql_mode", "ANSI"),
            ("time_zone", "SYSTEM"),
            ("wait_timeout", "5"),
            ("max_connections", "7"),
        ]);
        let expected = Findings {
            missing: settings([("time_zone", "UTC")]),
            wishes: settings([("sql_mode", "ANSI"), ("max_connections", "7")]),
            strays: settings([]),
        };
        assert_eq!(known.judge_primary(&own), expected);
    }

    #[test]
    fn a_server_that_was_started_anew_gets_what_it_lost() {
        let known = Known {
            kept: settings([("sql_mode", "")]),
            ..Known::default()
        };
        let findings = known.judge_primary(&settings([("sql_mode", "ANSI")]));
        assert_eq!(findings.missing, known.kept);
        assert_eq!(findings.wishes, settings([]));
    }

    #[test]
    fn a_replica_takes_over_and_its_own_are_named() {
        let known = Known {
            kept: settings([("sql_mode", "")]),
            seen: Some(settings([("sql_mode", ""), ("long_query_time", "10")])),
            ..Known::default()
        };
        let own = settings([("sql_mode", "ANSI"), ("long_query_time", "0")]);
        let findings = known.judge_replica(&own);
        assert_eq!(findings.missing, known.kept);
        assert_eq!(findings.strays, settings([("long_query_time", "0")]));
    }

    #[test]
    fn what_refuses_statements_is_the_first_primarys_and_off_on_replicas() {
        let on = settings([("innodb_strict_mode", "ON"), ("sql_mode", "ANSI")]);
        let strict = settings([("innodb_strict_mode", "ON")]);
        assert_eq!(Known::default().judge_primary(&on).wishes, strict);
        // A replica does not override it until the cluster's value is known, which a promotion must
        // restore.
        assert_eq!(Known::default().judge_replica(&on), Findings::default());
        let known = Known {
            kept: strict,
            ..Known::default()
        };
        assert_eq!(known.judge_primary(&on), Findings::default());
        let off = settings([("innodb_strict_mode", "OFF")]);
        assert_eq!(known.judge_replica(&on).missing, off);
        assert_eq!(known.judge_replica(&off), Findings::default());
    }

    #[test]
    fn persisted_settings_of_a_server_are_taken_over() {
        let file = br#"{"Version": 2,
            "mysql_dynamic_parse_early_variables": {"max_connections": {"Value": "77", "Metadata": {"User": "root"}}},
            "mysql_dynamic_variables": {"sql_mode": {"Value": "ANSI", "Metadata": {}}, "sync_binlog": {"Value": "0"}}}"#;
        let expected = settings([("max_connections", "77"), ("sql_mode", "ANSI")]);
        assert_eq!(persisted_settings(file), expected);
        assert_eq!(persisted_settings(b"{"), settings([]));
    }
}
