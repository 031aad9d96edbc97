//! Clients that send random statements of all kinds through the read-write ports.
//!
//! The clients are divided into namespaces. A namespace is a set of schemas and accounts with a
//! common name prefix, such as `w1_`. In most namespaces, a single client runs DDL and takes a
//! schema snapshot after each statement, while other clients use the same objects. In namespace 0,
//! several clients run DDL concurrently. Its expected state is therefore unknown, but it must be
//! identical on all servers.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_tests::{Sql, SqlError};
use quorate_types::SplitMix64;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::journal::Journal;
use crate::load::Fate;
use crate::memory::{Memory, Sent, Wrong};
use crate::photo::{self, Photo, Scope};
use crate::readers::read_for_long;
use crate::statements::{Mix, Statement};

/// Name of the MySQL account that the clients use. It has all privileges, so that it can run any
/// statement that is binlogged.
pub(crate) const ADMINISTRATOR: &str = "administrator";
pub(crate) const WORLDS: usize = 4;
/// Timeout for statements and logins. A statement waits at most 2 s for a lock, but may wait for a
/// primary for as long as a fault lasts.
const PATIENCE: Duration = Duration::from_secs(30);
/// One in this many snapshots rereads all objects. The others reread only objects that may have
/// changed, because a full snapshot takes longer than most statements.
const LOOK_AT_ALL_ONE_IN: u64 = 5;
const NO_DATABASE_SELECTED: u16 = 1046;

/// The tracked state of the schemas and accounts that share one name prefix.
#[derive(Default)]
struct World {
    memory: Memory,
    /// The most recent snapshot, from which the statement generator picks existing objects.
    photo: Photo,
}

/// State shared by all random statement clients: the expected schemas, the statement log and the
/// mismatches found.
pub(crate) struct Scene {
    worlds: Vec<Mutex<World>>,
    journal: Mutex<Journal>,
    wrong: Mutex<Vec<Wrong>>,
}

pub(crate) fn world_name(at: usize) -> String {
    format!("w{at}")
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Scene {
    pub(crate) fn new(journal: Journal) -> Self {
        Self {
            worlds: (0..WORLDS).map(|_| Mutex::default()).collect(),
            journal: Mutex::new(journal),
            wrong: Mutex::default(),
        }
    }

    pub(crate) fn journal(&self) -> MutexGuard<'_, Journal> {
        lock(&self.journal)
    }

    /// Describes the first mismatch that a client found, followed by the recent statements on the
    /// affected object.
    pub(crate) fn first_wrong(&self) -> Option<String> {
        let wrong = lock(&self.wrong).first().cloned()?;
        Some(format!(
            "{}{}",
            wrong.text,
            self.journal().about(&wrong.key)
        ))
    }

    /// Checks a snapshot of all namespaces against the responses that their clients received.
    /// `source` names the origin of the snapshot in the error.
    pub(crate) fn judge(&self, photo: &Photo, place: &str) -> Result<(), String> {
        // Skip namespace 0, where concurrent DDL makes the expected state unknown.
        for (at, world) in self.worlds.iter().enumerate().skip(1) {
            let own = format!("`{}_", world_name(at));
            let of_world = photo.iter().filter(|(key, _)| key.contains(&own));
            let of_world = of_world.map(|(key, text)| (key.clone(), text.clone()));
            if let Err(wrong) = lock(world).memory.judge(&of_world.collect(), place) {
                return Err(format!(
                    "{}{}",
                    wrong.text,
                    self.journal().about(&wrong.key)
                ));
            }
        }
        Ok(())
    }
}

/// Creates the clients' account and the initial schemas and tables. `root` must be connected to the
/// primary.
pub(crate) async fn prepare(root: &mut Sql) -> Result<(), SqlError> {
    for statement in [
        format!("CREATE USER IF NOT EXISTS {ADMINISTRATOR}@'%' IDENTIFIED BY 'all'"),
        format!("GRANT ALL ON *.* TO {ADMINISTRATOR}@'%' WITH GRANT OPTION"),
    ] {
        root.run_within(&statement, PATIENCE).await?;
    }
    for at in 0..WORLDS {
        for letter in ['a', 'b'] {
            let create = format!("CREATE DATABASE IF NOT EXISTS {}_{letter}", world_name(at));
            root.run_within(&create, PATIENCE).await?;
        }
        // Create some tables, so that even the first statements have objects to use.
        for table in 1..=3 {
            let name = format!("{}_a.t{table}", world_name(at));
            let create = format!("CREATE TABLE IF NOT EXISTS {name} (c1 VARCHAR(40))");
            root.run_within(&create, PATIENCE).await?;
        }
    }
    Ok(())
}

/// Handle to the running random statement clients and the long-running replica reader.
pub(crate) struct Crowd {
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Crowd {
    pub(crate) fn start(
        scene: &Arc<Scene>,
        ports: &[u16],
        sockets: &[PathBuf],
        mix: &Mix,
        seed: u64,
    ) -> Self {
        let (stop, stopped) = watch::channel(false);
        let mut seeds = SplitMix64::new(seed);
        let mut tasks = Vec::new();
        for at in 0..WORLDS {
            let mut member = |role: &str| Member {
                scene: scene.clone(),
                at,
                name: format!("{}{role}", world_name(at)),
                ports: ports.to_vec(),
                port: at,
                mix: mix.clone(),
                random: SplitMix64::new(seeds.next_u64()),
                stopped: stopped.clone(),
            };
            tasks.push(tokio::spawn(member(" ddl").define()));
            tasks.push(tokio::spawn(member(" dml").work()));
            tasks.push(match at {
                0 => tokio::spawn(member(" ddl2").define()),
                _ => tokio::spawn(member(" dml2").work()),
            });
        }
        let random = SplitMix64::new(seeds.next_u64());
        let reader = read_for_long(sockets.to_vec(), random, stopped.clone());
        tasks.push(tokio::spawn(reader));
        Self { stop, tasks }
    }

    /// Stops all clients, and waits for them to finish their current statements.
    pub(crate) async fn finish(self) {
        self.stop.send_replace(true);
        for task in self.tasks {
            task.await.expect("a statement client panicked");
        }
    }
}

struct Session {
    sql: Sql,
    /// Unique number, also stored in the user variable `@member`. Unlike the connection id, it
    /// survives session migration.
    identity: u64,
}

/// A client that sends random statements to the objects of one namespace.
struct Member {
    scene: Arc<Scene>,
    at: usize,
    name: String,
    ports: Vec<u16>,
    port: usize,
    mix: Mix,
    random: SplitMix64,
    stopped: watch::Receiver<bool>,
}

impl Member {
    /// Connects, trying each port in turn until one works. Returns `None` once the clients are
    /// stopped.
    async fn open(&mut self) -> Option<Session> {
        while !*self.stopped.borrow() {
            if let Ok(mut session) = self.try_to_open().await {
                // Ignore errors, because the schema may have been dropped. Snapshot connections
                // select no default schema, because it would affect the output of
                // `SHOW CREATE VIEW`.
                let own = format!("USE {}_a", world_name(self.at));
                let _ = session.sql.run_within(&own, PATIENCE).await;
                return Some(session);
            }
            self.port += 1;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        None
    }

    async fn try_to_open(&self) -> Result<Session, SqlError> {
        static OPENED: AtomicU64 = AtomicU64::new(0);
        let identity = OPENED.fetch_add(1, Ordering::Relaxed);
        let port = self.ports[self.port % self.ports.len()];
        let opened = async {
            let mut sql = Sql::port_as(port, ADMINISTRATOR, Some("all"), None).await?;
            sql.run("SET SESSION lock_wait_timeout = 2, innodb_lock_wait_timeout = 2")
                .await?;
            sql.run(&format!("SET @member = {identity}")).await?;
            Ok(Session { sql, identity })
        };
        let opened = tokio::time::timeout(PATIENCE, opened).await;
        opened.unwrap_or_else(|_| Err(SqlError::Unknown("timed out connecting to the read-write port".to_owned())))
    }

    async fn pause(&mut self, max_ms: u64) {
        let pause = Duration::from_millis(self.random.below(max_ms.max(1)));
        let _ = tokio::time::timeout(pause, self.stopped.wait_for(|stopped| *stopped)).await;
    }

    /// Executes and logs the SQL texts of `statement`. Returns the connection if it is still
    /// usable, and the record of the last text sent.
    async fn send(
        &mut self,
        mut session: Session,
        statement: &Statement,
    ) -> (Option<Session>, Sent) {
        let mut last = None;
        let mut goes_on = true;
        for text in &statement.texts {
            if last.is_some() {
                self.pause(statement.pause_ms).await;
            }
            let began = self.scene.journal().began;
            let begun = began.elapsed();
            let result = session.sql.run_within(text, PATIENCE).await;
            if let Err(SqlError::Server { code, .. }) = &result {
                goes_on &= *code != NO_DATABASE_SELECTED;
            }
            let why = result.as_ref().err().map(ToString::to_string);
            let sent = Sent {
                world: world_name(self.at),
                session: self.name.clone(),
                text: text.clone(),
                begun,
                ended: began.elapsed(),
                fate: result.into(),
                why: why.unwrap_or_default(),
                touches: statement.touches.clone(),
            };
            self.scene.journal().note(sent.clone());
            goes_on &= sent.fate != Fate::Unknown;
            let is_first = last.is_none();
            let ends = is_first && statement.needs_first && sent.fate == Fate::Refused;
            last = Some(sent);
            if !goes_on || ends {
                break;
            }
        }
        let last = last.expect("a statement has at least one SQL text");
        (goes_on.then_some(session), last)
    }

    /// Sends statements that do not change object definitions, until the clients are stopped.
    async fn work(mut self) {
        let mut open = None;
        loop {
            let session = match open.take() {
                Some(session) => session,
                None => match self.open().await {
                    Some(session) => session,
                    None => return,
                },
            };
            let photo = lock(&self.scene.worlds[self.at]).photo.clone();
            let world = world_name(self.at);
            let statement = self.mix.work(&mut self.random, &world, &photo);
            (open, _) = self.send(session, &statement).await;
            self.pause(self.mix.max_pause_ms(120)).await;
            if *self.stopped.borrow() {
                return;
            }
        }
    }

    /// Sends statements that may change object definitions, and checks a schema snapshot after each
    /// one.
    async fn define(mut self) {
        let (mut open, mut eyes) = (None, None);
        self.look(&mut eyes).await;
        while !*self.stopped.borrow() {
            let session = match open.take() {
                Some(session) => session,
                None => match self.open().await {
                    Some(session) => session,
                    None => return,
                },
            };
            let photo = lock(&self.scene.worlds[self.at]).photo.clone();
            let world = world_name(self.at);
            let statement = self.mix.define(&mut self.random, &world, &photo);
            let identity = session.identity;
            let sent;
            (open, sent) = self.send(session, &statement).await;
            if self.at != 0 {
                let mut world = lock(&self.scene.worlds[self.at]);
                world.memory.note(&sent, &statement.leaves);
            }
            if sent.fate == Fate::Unknown && !self.is_over(identity).await {
                lock(&self.scene.worlds[self.at]).memory.forget();
            }
            self.look(&mut eyes).await;
            self.pause(self.mix.max_pause_ms(600)).await;
        }
    }

    /// Waits until the primary is no longer executing a statement of the lost session `identity`,
    /// because until then the statement may still take effect. Returns `false` on timeout. Checking
    /// the current primary is enough: a new primary serves only after the statement's outcome is
    /// decided.
    async fn is_over(&mut self, identity: u64) -> bool {
        let runs = format!(
            "SELECT COUNT(*) FROM performance_schema.user_variables_by_thread \
             JOIN performance_schema.threads USING (thread_id) \
             WHERE variable_name = 'member' AND variable_value = '{identity}' AND processlist_command = 'Query'"
        );
        let end = Instant::now() + 2 * PATIENCE;
        while Instant::now() < end {
            if let Ok(mut session) = self.try_to_open().await {
                let left = tokio::time::timeout(PATIENCE, session.sql.value(&runs)).await;
                if matches!(left.as_ref(), Ok(Ok(count)) if count == "0") {
                    return true;
                }
            }
            self.port += 1;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        false
    }

    /// Takes a snapshot of the namespace and checks it against the expected schema. Uses a separate
    /// connection, whose session settings the random statements cannot change.
    async fn look(&mut self, eyes: &mut Option<Session>) {
        let mut session = match eyes.take() {
            Some(session) => session,
            None => match self.try_to_open().await {
                Ok(session) => session,
                Err(_) => return self.port += 1,
            },
        };
        let scope = Scope::named(&world_name(self.at));
        let known = match self.random.below(LOOK_AT_ALL_ONE_IN) {
            0 => Photo::new(),
            _ => lock(&self.scene.worlds[self.at]).memory.untouched(),
        };
        let taken = photo::take(&mut session.sql, &scope, known);
        let Ok(Ok(photo)) = tokio::time::timeout(PATIENCE, taken).await else {
            return;
        };
        *eyes = Some(session);
        let mut world = lock(&self.scene.worlds[self.at]);
        world.photo.clone_from(&photo);
        if self.at == 0 {
            return;
        }
        if let Err(wrong) = world.memory.judge(&photo, "the read-write port") {
            lock(&self.scene.wrong).push(wrong);
        }
        world.memory.keep(photo);
    }
}
