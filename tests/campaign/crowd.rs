//! Sessions that send statements of all kinds through the read-write ports.
//!
//! A world is a few schemas and accounts. In most worlds one session defines objects, and looks
//! after each statement what is there, while others work on the same objects. In the first world
//! many define: what it must hold nobody knows, but all servers must hold the same.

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

/// Who may do everything that is logged.
pub(crate) const ADMINISTRATOR: &str = "administrator";
pub(crate) const WORLDS: usize = 4;
/// A statement waits for locks for 2 s at most, and for a primary as long as any fault lasts.
const PATIENCE: Duration = Duration::from_secs(30);
/// In between only at what the last statement may have changed: a look takes longer than most.
const LOOK_AT_ALL_ONE_IN: u64 = 5;
const NO_DATABASE_SELECTED: u16 = 1046;

/// The schemas and accounts whose names begin with it.
#[derive(Default)]
struct World {
    memory: Memory,
    /// What was there when somebody looked last.
    photo: Photo,
}

/// What the sessions know together.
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

    /// What a session found, with the statements on it.
    pub(crate) fn first_wrong(&self) -> Option<String> {
        let wrong = lock(&self.wrong).first().cloned()?;
        Some(format!(
            "{}{}",
            wrong.text,
            self.journal().about(&wrong.key)
        ))
    }

    /// Compares what a server shows of all worlds with what their sessions were told.
    pub(crate) fn judge(&self, photo: &Photo, place: &str) -> Result<(), String> {
        // In the first one many define objects at the same time.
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

/// Makes the worlds and who works in them, as `root` of the primary.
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
        // So that there is something to work on from the first statement on.
        for table in 1..=3 {
            let name = format!("{}_a.t{table}", world_name(at));
            let create = format!("CREATE TABLE IF NOT EXISTS {name} (c1 VARCHAR(40))");
            root.run_within(&create, PATIENCE).await?;
        }
    }
    Ok(())
}

/// Running sessions.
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
            tasks.push(tokio::spawn(member(" makes").define()));
            tasks.push(tokio::spawn(member(" works").work()));
            tasks.push(match at {
                0 => tokio::spawn(member(" too").define()),
                _ => tokio::spawn(member(" also").work()),
            });
        }
        let random = SplitMix64::new(seeds.next_u64());
        let reader = read_for_long(sockets.to_vec(), random, stopped.clone());
        tasks.push(tokio::spawn(reader));
        Self { stop, tasks }
    }

    /// Lets every session finish its statement.
    pub(crate) async fn finish(self) {
        self.stop.send_replace(true);
        for task in self.tasks {
            task.await.expect("no session panics");
        }
    }
}

struct Session {
    sql: Sql,
    /// A user variable has this number. It follows the session to another server, as its id does not.
    identity: u64,
}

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
    /// None when the crowd ends.
    async fn open(&mut self) -> Option<Session> {
        while !*self.stopped.borrow() {
            if let Ok(mut session) = self.try_to_open().await {
                // It may have been dropped. Who only looks has none: views are shown by it.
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
        opened.unwrap_or_else(|_| Err(SqlError::Unknown("no session".to_owned())))
    }

    async fn pause(&mut self, max_ms: u64) {
        let pause = Duration::from_millis(self.random.below(max_ms.max(1)));
        let _ = tokio::time::timeout(pause, self.stopped.wait_for(|stopped| *stopped)).await;
    }

    /// Sends all of a statement. Gives the session back if it can go on.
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
        let last = last.expect("a statement has a text");
        (goes_on.then_some(session), last)
    }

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

    /// Waits until a session that was lost runs on no primary any more: its statement may still take
    /// effect there. Another primary serves only when that is decided.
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

    /// Looks by a session of its own, whose settings nobody changes, at what the world holds.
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
