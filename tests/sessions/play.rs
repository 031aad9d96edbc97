//! Runs scripts through the ports of a cluster while its primary changes, then replays them on the
//! reference server and compares the responses.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use quorate_tests::{Cluster, Sql, eventually};
use quorate_types::NodeId;

use crate::answer::Answer;
use crate::bare::Bare;
use crate::client::Client;
use crate::judge::Ids;
use crate::script::{Script, Step};
use crate::stage::{self, PLAYER, STAGE};

const SOON: Duration = Duration::from_secs(60);
/// Number of concurrent admin connections that create, reset and read the test schemas.
const STAGES: usize = 12;

/// Base interval between the commands of sessions that keep running during a primary change. Each
/// session uses a multiple of it, up to [`INTERVAL_MULTIPLES`].
const PACE: Duration = Duration::from_millis(6);
const PACES: usize = 7;
/// Number of characters that a mismatch report shows before the first difference.
const SHOWN_BEFORE: usize = 100;
/// Maximum number of characters shown of each of the two differing responses.
const SHOWN: usize = 400;
/// Maximum number of characters shown of each response in the session's transcript.
const SHOWN_OF_OTHERS: usize = 200;

/// The method by which a round changes the primary: a planned switchover, or killing the primary's
/// node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Planned,
    Killed,
}

/// A difference between the responses of the cluster and those of the reference server.
#[derive(Clone, Debug)]
pub(crate) struct Difference {
    /// Index of the step whose responses differ, or `None` if the final table contents differ.
    pub(crate) step: Option<usize>,
    pub(crate) bare: String,
    pub(crate) port: String,
    /// The cluster's response to each step of the script.
    pub(crate) told: Vec<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct Verdict {
    pub(crate) difference: Option<Difference>,
    /// The reason why the session was disconnected before the end of its script, if it was.
    pub(crate) ended: Option<String>,
}

/// The cluster under test and the reference server. Each concurrent session runs in a numbered
/// slot, which has its own schemas.
pub(crate) struct Game {
    pub(crate) cluster: Cluster,
    /// The node whose ports the sessions connect to. It is kept a replica, so that the test never
    /// kills it.
    pub(crate) home: NodeId,
    pub(crate) one_port: u16,
    pub(crate) bare: Bare,
    /// The script that last ran in each slot, which determines what must be cleaned up.
    pub(crate) last: Vec<Option<Script>>,
}

struct Session {
    /// The connection, or `None` if the login failed or the connection was lost.
    client: Option<Client>,
    script: Script,
    answers: Vec<Vec<Answer>>,
}

impl Session {
    async fn go_on_slowly(&mut self, pace: Duration, is_done: &AtomicBool) {
        while !is_done.load(Ordering::Relaxed) && self.answers.len() < self.script.steps.len() {
            self.go_on(self.answers.len() + 1).await;
            tokio::time::sleep(pace).await;
        }
    }

    async fn go_on(&mut self, until: usize) {
        while let Some(client) = &mut self.client
            && self.answers.len() < until
        {
            let answers = client.step(&self.script.steps[self.answers.len()]).await;
            if matches!(answers.last(), Some(Answer::Lost(_))) {
                self.client = None;
            }
            self.answers.push(answers);
        }
    }
}

impl Game {
    /// Creates the accounts, and the schemas for `slots` concurrent sessions, on the cluster and on
    /// the reference server.
    pub(crate) async fn prepare(&mut self, places: usize) -> Result<(), String> {
        let primary = self.cluster.wait_for_primary(SOON).await;
        let sockets = [
            self.bare.socket.clone(),
            self.cluster.node(primary).socket(),
        ];
        for socket in sockets {
            let mut root = Sql::socket(&socket).await.map_err(|e| e.to_string())?;
            for statement in stage::FOR_ALL.iter().chain([&stage::ROLE]) {
                let done = root.run(statement).await;
                done.map_err(|error| format!("{statement}: {error}"))?;
            }
        }
        for port in self.stages() {
            on_stages(port, places, async |stage, place| {
                stage::build(stage, place).await
            })
            .await?;
        }
        self.last = vec![None; places];
        Ok(())
    }

    fn stages(&self) -> [u16; 2] {
        [
            self.cluster.node(self.home).ports.read_write,
            self.bare.port,
        ]
    }

    /// Runs the scripts concurrently, one per slot, and returns the result of each. There must not
    /// be more scripts than slots.
    pub(crate) async fn play(
        &mut self,
        scripts: &[Script],
        change: Change,
    ) -> Result<Vec<Verdict>, String> {
        self.clean(scripts.len()).await?;
        for (last, script) in self.last.iter_mut().zip(scripts) {
            *last = Some(script.clone());
        }
        let played = self.at_ports(scripts, change).await;
        let [port, bare] = self.stages();
        let left = on_stages(port, scripts.len(), stage::rows).await?;
        let judged = played
            .iter()
            .enumerate()
            .map(|(place, session)| judge(bare, place, session));
        let judged = join_all(judged).await;
        let right = on_stages(bare, scripts.len(), stage::rows).await?;
        let mut verdicts = Vec::new();
        let judged = judged.into_iter().zip(&played);
        for (((judged, session), left), right) in judged.zip(left).zip(right) {
            let (mut verdict, mut ids) = judged?;
            // If a session was disconnected while it was sending commands, the outcome of its last
            // command is unknown.
            let is_known = verdict.ended.is_none() || !session.script.is_restless;
            if verdict.difference.is_none() && is_known && !ids.same(&right, &left) {
                verdict.difference = Some(Difference::new(None, &right, &left, session));
            }
            verdicts.push(verdict);
        }
        Ok(verdicts)
    }

    /// Resets the first `slots` slots to their initial contents, and waits for the replicas to
    /// catch up.
    pub(crate) async fn clean(&mut self, places: usize) -> Result<(), String> {
        for port in self.stages() {
            let last = &self.last;
            on_stages(port, places, async |stage, place| {
                stage::clean(stage, place, last[place].as_ref()).await
            })
            .await?;
        }
        self.replicas_have_all().await;
        Ok(())
    }

    async fn at_ports(&mut self, scripts: &[Script], change: Change) -> Vec<Session> {
        let ports = [self.cluster.node(self.home).ports.read_write, self.one_port];
        let sessions = scripts.iter().enumerate().map(async |(place, script)| {
            let port = ports[usize::from(script.is_split)];
            let schema = format!("north{place}");
            let client = Client::open(port, PLAYER, &schema, script.abilities).await;
            let mut script = script.clone();
            script.steps = script.steps.iter().map(|step| step.at(place)).collect();
            Session {
                client: client.inspect_err(|why| println!("{why}")).ok(),
                script,
                answers: Vec::new(),
            }
        });
        let mut sessions = join_all(sessions).await;
        let changes = scripts.iter().map(|script| script.changes.len()).max();
        for number in 0..changes.unwrap_or_default() {
            let until = sessions.iter_mut().map(|session| {
                let change = session.script.changes.get(number).copied();
                session.go_on(change.unwrap_or(session.script.steps.len()))
            });
            join_all(until).await;
            let is_done = AtomicBool::new(false);
            let restless = sessions.iter_mut().enumerate();
            let restless = restless.filter(|(_, session)| {
                session.script.is_restless && session.script.changes.len() > number
            });
            let restless = restless.map(|(place, session)| {
                let pace = PACE * (1 + place % PACES) as u32;
                session.go_on_slowly(pace, &is_done)
            });
            let change = async {
                self.change(change).await;
                is_done.store(true, Ordering::Relaxed);
            };
            tokio::join!(join_all(restless), change);
        }
        let until = sessions
            .iter_mut()
            .map(|session| session.go_on(session.script.steps.len()));
        join_all(until).await;
        for session in &mut sessions {
            session.client = None;
        }
        self.whole_again().await;
        sessions
    }

    pub(crate) async fn change(&mut self, change: Change) {
        self.whole_again().await;
        let primary = self.cluster.wait_for_primary(SOON).await;
        if change == Change::Killed {
            self.cluster.kill_node(primary).await;
            return;
        }
        let others = self.cluster.others(primary);
        let next = others.into_iter().find(|node| *node != self.home);
        self.switch_over(next.expect("the cluster has three nodes")).await;
    }

    /// Switches the primary over to `to`. Retries, because a node is rejected as the target for a
    /// while after a clone or a consistency check.
    async fn switch_over(&self, to: NodeId) {
        let words = ["switchover", "--to", &to.to_string()];
        let mut last = String::new();
        let ordered = eventually(SOON, async || {
            let ordered = self.cluster.ask(to, &words).await;
            ordered.inspect_err(|why| last.clone_from(why)).is_ok()
        });
        assert!(ordered.await, "the switchover was still refused at the timeout: {last}");
    }

    /// Restarts killed nodes, waits until all nodes are healthy, and makes sure that the entry node
    /// is a replica.
    pub(crate) async fn whole_again(&mut self) {
        let ids: Vec<_> = self.cluster.nodes.keys().copied().collect();
        for id in ids {
            if self.cluster.node(id).pid().is_none() {
                self.cluster.wait_for_primary(SOON).await;
                self.cluster.node_mut(id).start(false);
            }
        }
        self.cluster.wait_until_whole(SOON).await;
        if self.cluster.wait_for_primary(SOON).await == self.home {
            self.switch_over(self.cluster.others(self.home)[0]).await;
            self.cluster.wait_until_whole(SOON).await;
        }
    }

    /// Waits until the replicas have applied all of the primary's transactions. Sessions may read
    /// from a replica, and would otherwise miss the reset that another connection made.
    async fn replicas_have_all(&self) {
        let primary = self.cluster.wait_for_primary(SOON).await;
        let mut root = self.cluster.node(primary).root().await;
        let all = root.value("SELECT @@GLOBAL.gtid_executed").await;
        let all = all.expect("failed to read gtid_executed on the primary");
        for other in self.cluster.others(primary) {
            let mut root = self.cluster.node(other).root().await;
            let wait = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{all}', 60)");
            assert_eq!(root.value(&wait).await.expect("failed to wait for the replica to catch up"), "0");
        }
    }
}

fn text(answers: &[Answer]) -> String {
    let answers: Vec<_> = answers.iter().map(Answer::comparable).collect();
    answers.join(" | ")
}

impl Difference {
    fn new(step: Option<usize>, bare: &[Answer], port: &[Answer], session: &Session) -> Self {
        let (bare, port) = (text(bare), text(port));
        let same = bare.chars().zip(port.chars()).take_while(|(a, b)| a == b);
        let from = same.count().saturating_sub(SHOWN_BEFORE);
        let cut = |text: &str| text.chars().skip(from).take(SHOWN).collect();
        Self {
            step,
            bare: cut(&bare),
            port: cut(&port),
            told: session
                .answers
                .iter()
                .map(|told| text(told).chars().take(SHOWN_OF_OTHERS).collect())
                .collect(),
        }
    }

    /// Returns a signature without digits, so that mismatches that probably have the same cause
    /// compare equal.
    pub(crate) fn kind(&self, script: &Script) -> String {
        let step = self.step.map(|step| script.steps[step].to_string());
        let text = format!("{step:?}, {}, {}", self.bare, self.port);
        text.chars().filter(|c| !c.is_ascii_digit()).collect()
    }
}

/// Runs `operation` for each slot, spread over several admin connections, and returns the results
/// in slot order.
async fn on_stages<T>(
    port: u16,
    places: usize,
    work: impl AsyncFn(&mut Client, usize) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    let work = &work;
    let stages = (0..STAGES).map(async |first| {
        let mut stage = Client::open(port, STAGE, "mysql", 0).await?;
        let mut done = Vec::new();
        for place in (first..places).step_by(STAGES) {
            done.push((place, work(&mut stage, place).await?));
        }
        Ok::<_, String>(done)
    });
    let mut done: Vec<_> = try_join_all(stages).await?.into_iter().flatten().collect();
    done.sort_by_key(|(place, _)| *place);
    Ok(done.into_iter().map(|(_, result)| result).collect())
}

/// Replays the commands that a session sent to the cluster on the reference server, and compares
/// the responses.
async fn judge(port: u16, place: usize, session: &Session) -> Result<(Verdict, Ids), String> {
    /// Raises the error that Quorate returns when a primary change rolls back a transaction, so
    /// that the reference session has the same state.
    const DEADLOCK: &str = "SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213";
    let schema = format!("north{place}");
    let mut bare = Client::open(port, PLAYER, &schema, session.script.abilities).await?;
    let mut ids = Ids::default();
    let mut verdict = Verdict {
        difference: None,
        ended: None,
    };
    let mut is_told = false;
    for (index, (step, told)) in session
        .script
        .steps
        .iter()
        .zip(&session.answers)
        .enumerate()
    {
        if let Some(Answer::Lost(why)) = told.last() {
            verdict.ended = Some(why.clone());
            break;
        }
        if is_rolled_back(told) {
            bare.query("ROLLBACK").await;
            bare.query(DEADLOCK).await;
            is_told = true;
            continue;
        }
        let right = bare.step(step).await;
        if is_told && step.looks_back() {
            continue;
        }
        is_told = false;
        // The status flags of a ping may already reveal the rollback that the next command reports
        // as an error.
        if *step == Step::Ping && matches!(told[..], [Answer::Done { .. }]) {
            continue;
        }
        if !ids.same(&right, told) {
            verdict.difference = Some(Difference::new(Some(index), &right, told, session));
            break;
        }
    }
    Ok((verdict, ids))
}

fn is_rolled_back(told: &[Answer]) -> bool {
    matches!(told, [Answer::Refused { code: 1213, text, .. }] if text.contains("Quorate"))
}
