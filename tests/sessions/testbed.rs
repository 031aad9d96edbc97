//! Runs scripts through the ports of a cluster while its primary changes, then replays them on the
//! reference server and compares the responses.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use quorate_tests::{Cluster, SqlClient, eventually};
use quorate_types::NodeId;

use crate::client::RawClient;
use crate::compare::{AutoIncrementMap, strip_read_only_flag};
use crate::disconnects::{Disconnect, Justification};
use crate::fixtures::{self, ADMIN_ACCOUNT, SESSION_ACCOUNT};
use crate::global_settings::GlobalChange;
use crate::reference_server::ReferenceServer;
use crate::response::Response;
use crate::script::{Script, ScriptStep};

/// Long enough for lagging replicas on an overloaded machine, which only slow the test down.
pub(crate) const CLUSTER_TIMEOUT: Duration = Duration::from_secs(180);
const SESSION_EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How many steps in a row may fail before the test gives the cluster up.
pub(crate) const MAX_ATTEMPTS: usize = 5;
/// Number of concurrent admin connections that create, reset and read the test schemas.
const ADMIN_CONNECTIONS: usize = 12;

/// Base interval between the commands of sessions that keep running during a primary change. Each
/// session uses a multiple of it, up to [`INTERVAL_MULTIPLES`].
const COMMAND_INTERVAL: Duration = Duration::from_millis(6);
const INTERVAL_MULTIPLES: usize = 7;
/// Number of characters that a mismatch report shows before the first difference.
const CONTEXT_CHARS: usize = 100;
/// Maximum number of characters shown of each of the two differing responses.
const MAX_MISMATCH_CHARS: usize = 400;
/// Maximum number of characters shown of each response in the session's transcript.
const MAX_TRANSCRIPT_CHARS: usize = 200;

/// The method by which a round changes the primary: a planned switchover, or killing the primary's
/// node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PrimaryChange {
    Switchover,
    Failover,
}

/// A difference between the responses of the cluster and those of the reference server.
#[derive(Clone, Debug)]
pub(crate) struct ResponseMismatch {
    /// Index of the step whose responses differ, or `None` if the final table contents differ.
    pub(crate) step: Option<usize>,
    pub(crate) reference: String,
    pub(crate) cluster: String,
    /// The cluster's response to each step of the script.
    pub(crate) transcript: Vec<String>,
    /// Whether an unplanned failover or a slow server may explain the difference, so that it counts
    /// only if it can be reproduced.
    pub(crate) is_doubtful: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct ScriptResult {
    pub(crate) mismatch: Option<ResponseMismatch>,
    /// The reason why the session was disconnected before the end of its script, if it was.
    pub(crate) disconnect_reason: Option<String>,
}

/// The cluster under test and the reference server. Each concurrent session runs in a numbered
/// slot, which has its own schemas.
pub(crate) struct Testbed {
    pub(crate) cluster: Cluster,
    /// The node whose ports the sessions connect to. It is kept a replica, so that the test never
    /// kills it.
    pub(crate) entry_node: NodeId,
    pub(crate) split_port: u16,
    pub(crate) reference: ReferenceServer,
    /// The script that last ran in each slot, which determines what must be cleaned up.
    pub(crate) last_scripts: Vec<Option<Script>>,
    /// Whether global settings change between the logins and the first commands of the scripts.
    pub(crate) changes_globals: bool,
    pub(crate) global_change_count: usize,
}

struct ScriptSession {
    /// The connection, or `None` if the login failed or the connection was lost.
    client: Option<RawClient>,
    script: Script,
    responses: Vec<Vec<Response>>,
}

impl ScriptSession {
    async fn run_paced(&mut self, interval: Duration, is_done: &AtomicBool) {
        while !is_done.load(Ordering::Relaxed) && self.responses.len() < self.script.steps.len() {
            self.run_until(self.responses.len() + 1).await;
            tokio::time::sleep(interval).await;
        }
    }

    async fn run_until(&mut self, until: usize) {
        while let Some(client) = &mut self.client
            && self.responses.len() < until
        {
            let responses = client
                .execute(&self.script.steps[self.responses.len()])
                .await;
            if matches!(responses.last(), Some(Response::ConnectionLost(_))) {
                self.client = None;
            } else if is_rolled_back(&responses) {
                // The port would otherwise refuse the rest of the script.
                client.query("ROLLBACK").await;
            }
            self.responses.push(responses);
        }
    }
}

impl Testbed {
    /// Creates the accounts, and the schemas for `slots` concurrent sessions, on the cluster and on
    /// the reference server.
    pub(crate) async fn prepare(&mut self, slots: usize) -> Result<(), String> {
        let primary = self.cluster.wait_for_primary(CLUSTER_TIMEOUT).await;
        let sockets = [
            self.reference.socket.clone(),
            self.cluster.node(primary).socket(),
        ];
        for socket in sockets {
            fixtures::create_accounts(&socket).await?;
        }
        for port in self.admin_ports() {
            let mut attempts = 1;
            while let Err(error) = for_each_slot(port, slots, fixtures::create_schemas).await {
                if attempts == MAX_ATTEMPTS {
                    return Err(error);
                }
                attempts += 1;
                self.restore_cluster().await;
            }
        }
        self.last_scripts = vec![None; slots];
        Ok(())
    }

    /// Replaces the reference server if a script has crashed it. Its log stays in the test's directory.
    async fn restore_reference(&mut self) -> Result<(), String> {
        if holds(&self.reference.socket, "SELECT 1").await {
            return Ok(());
        }
        println!("The reference server has crashed; starting a new one");
        let dir = self
            .cluster
            .dir
            .join(format!("bare{}", self.reference.port));
        self.reference = ReferenceServer::start(&dir).await;
        fixtures::create_accounts(&self.reference.socket).await?;
        let slots = self.last_scripts.len();
        for_each_slot(self.reference.port, slots, fixtures::create_schemas).await?;
        Ok(())
    }

    pub(crate) fn read_write_port(&self) -> u16 {
        self.cluster.node(self.entry_node).ports.read_write
    }

    pub(crate) fn read_only_port(&self) -> u16 {
        self.cluster.node(self.entry_node).ports.read_only
    }

    fn admin_ports(&self) -> [u16; 2] {
        [self.read_write_port(), self.reference.port]
    }

    /// Runs the scripts concurrently, one per slot, and returns the result of each. There must not
    /// be more scripts than slots.
    pub(crate) async fn run_scripts(
        &mut self,
        scripts: &[Script],
        change: PrimaryChange,
    ) -> Result<Vec<ScriptResult>, String> {
        self.reset_slots(scripts.len()).await?;
        for (last_script, script) in self.last_scripts.iter_mut().zip(scripts) {
            *last_script = Some(script.clone());
        }
        let number = self.global_change_count;
        let globals = self.changes_globals.then_some(GlobalChange { number });
        self.global_change_count += usize::from(self.changes_globals);
        let sessions = self.run_on_cluster(scripts, change, globals).await;
        let [port, reference] = self.admin_ports();
        let actual_rows = for_each_slot(port, scripts.len(), fixtures::read_all_rows).await?;
        let clients = self.connect_to_reference(scripts, globals).await?;
        let compared = clients.into_iter().zip(&sessions);
        let compared = compared.map(|(client, session)| compare_with_reference(client, session));
        let compared = join_all(compared).await;
        let expected_rows =
            for_each_slot(reference, scripts.len(), fixtures::read_all_rows).await?;
        let mut results = Vec::new();
        let compared = compared.into_iter().zip(&sessions);
        for (((compared, session), actual_rows), expected_rows) in
            compared.zip(actual_rows).zip(expected_rows)
        {
            let (mut result, mut ids) = compared;
            // If a session was disconnected while it was sending commands, the outcome of its last
            // command is unknown.
            let is_known = result.disconnect_reason.is_none() || !session.script.runs_during_change;
            if result.mismatch.is_none()
                && is_known
                && !ids.responses_match(&expected_rows, &actual_rows)
            {
                result.mismatch = Some(ResponseMismatch::new(
                    None,
                    &expected_rows,
                    &actual_rows,
                    session,
                ));
            }
            results.push(result);
        }
        Ok(results)
    }

    /// Opens a session on the reference server for each script, and then applies `globals` there.
    async fn connect_to_reference(
        &self,
        scripts: &[Script],
        globals: Option<GlobalChange>,
    ) -> Result<Vec<RawClient>, String> {
        let port = self.reference.port;
        // Errors name the client's address, and a proxy on loopback has this one.
        let source = self
            .cluster
            .entry_proxy
            .as_ref()
            .map(|_| [127, 254, 254, 254].into());
        let clients = scripts.iter().enumerate().map(async |(slot, script)| {
            let schema = format!("north{slot}");
            RawClient::connect_from(source, port, SESSION_ACCOUNT, &schema, script.capabilities)
                .await
        });
        let clients = try_join_all(clients).await?;
        if let Some(globals) = globals {
            globals.apply(&self.reference.socket).await?;
        }
        Ok(clients)
    }

    /// Resets the first `slots` slots to their initial contents, and waits for the replicas to
    /// catch up.
    pub(crate) async fn reset_slots(&mut self, slots: usize) -> Result<(), String> {
        self.restore_cluster().await;
        self.restore_reference().await?;
        self.wait_for_sessions_to_exit().await;
        // An abandoned round may have changed the globals on only some servers.
        if let Some(number) = self.global_change_count.checked_sub(1) {
            let globals = GlobalChange { number };
            globals.apply_to_cluster(&self.cluster).await;
            globals.apply(&self.reference.socket).await?;
        }
        for port in self.admin_ports() {
            let last = &self.last_scripts;
            for_each_slot(port, slots, async |admin, slot| {
                fixtures::reset_slot(admin, slot, last[slot].as_ref()).await
            })
            .await?;
        }
        self.wait_for_replicas().await;
        Ok(())
    }

    async fn run_on_cluster(
        &mut self,
        scripts: &[Script],
        change: PrimaryChange,
        globals: Option<GlobalChange>,
    ) -> Vec<ScriptSession> {
        let ports = [self.read_write_port(), self.split_port];
        let sessions = scripts.iter().enumerate().map(async |(slot, script)| {
            let port = ports[usize::from(script.uses_split_port)];
            let schema = format!("north{slot}");
            let client =
                RawClient::connect(port, SESSION_ACCOUNT, &schema, script.capabilities).await;
            let mut script = script.clone();
            script.steps = script
                .steps
                .iter()
                .map(|step| step.for_slot(slot))
                .collect();
            // A failed login counts as a disconnect at the first command.
            let refusal = client.as_ref().err().cloned();
            let responses = refusal.map(|error| vec![Response::ConnectionLost(error)]);
            ScriptSession {
                client: client.ok(),
                script,
                responses: responses.into_iter().collect(),
            }
        });
        let mut sessions = join_all(sessions).await;
        if let Some(globals) = globals {
            globals.apply_to_cluster(&self.cluster).await;
        }
        let changes = scripts
            .iter()
            .map(|script| script.primary_changes.len())
            .max();
        for number in 0..changes.unwrap_or_default() {
            let until = sessions.iter_mut().map(|session| {
                let change = session.script.primary_changes.get(number).copied();
                session.run_until(change.unwrap_or(session.script.steps.len()))
            });
            join_all(until).await;
            let is_done = AtomicBool::new(false);
            let active = sessions.iter_mut().enumerate();
            let active = active.filter(|(_, session)| {
                session.script.runs_during_change && session.script.primary_changes.len() > number
            });
            let active = active.map(|(slot, session)| {
                let interval = COMMAND_INTERVAL * (1 + slot % INTERVAL_MULTIPLES) as u32;
                session.run_paced(interval, &is_done)
            });
            let change = async {
                self.change_primary(change).await;
                is_done.store(true, Ordering::Relaxed);
            };
            tokio::join!(join_all(active), change);
        }
        let until = sessions
            .iter_mut()
            .map(|session| session.run_until(session.script.steps.len()));
        join_all(until).await;
        for session in &mut sessions {
            session.client = None;
        }
        self.restore_cluster().await;
        sessions
    }

    pub(crate) async fn change_primary(&mut self, change: PrimaryChange) {
        let mut primary = self.entry_node;
        // An unplanned failover may promote the entry node at any time.
        while primary == self.entry_node {
            self.restore_cluster().await;
            primary = self.cluster.wait_for_primary(CLUSTER_TIMEOUT).await;
        }
        if change == PrimaryChange::Failover {
            self.cluster.kill_node(primary).await;
            return;
        }
        let others = self.cluster.others(primary);
        let next = others.into_iter().find(|node| *node != self.entry_node);
        self.switch_over(next.expect("the cluster has three nodes"))
            .await;
    }

    /// Switches the primary over to `to`. Retries, because a node is rejected as the target for a
    /// while after a clone or a consistency check.
    pub(crate) async fn switch_over(&self, to: NodeId) {
        let args = ["switchover", "--to", &to.to_string()];
        let mut last_error = String::new();
        let switched = eventually(CLUSTER_TIMEOUT, async || {
            let switched = self.cluster.run_command(to, &args).await;
            switched
                .inspect_err(|error| last_error.clone_from(error))
                .is_ok()
        });
        assert!(
            switched.await,
            "the switchover was still refused at the timeout: {last_error}"
        );
    }

    /// Restarts killed nodes, waits until all nodes are healthy, and makes sure that the entry node
    /// is a replica.
    pub(crate) async fn restore_cluster(&mut self) {
        let ids: Vec<_> = self.cluster.nodes.keys().copied().collect();
        for id in ids {
            if self.cluster.node(id).pid().is_none() {
                self.cluster.wait_for_primary(CLUSTER_TIMEOUT).await;
                self.cluster.node_mut(id).start(false);
            }
        }
        self.cluster.wait_until_healthy(CLUSTER_TIMEOUT).await;
        if self.cluster.wait_for_primary(CLUSTER_TIMEOUT).await == self.entry_node {
            self.switch_over(self.cluster.others(self.entry_node)[0])
                .await;
            self.cluster.wait_until_healthy(CLUSTER_TIMEOUT).await;
        }
    }

    /// Waits until the replicas have applied all of the primary's transactions. Sessions may read
    /// from a replica, and would otherwise miss the reset that another connection made.
    async fn wait_for_replicas(&self) {
        let caught_up = eventually(CLUSTER_TIMEOUT, async || {
            let primary = self.cluster.wait_for_primary(CLUSTER_TIMEOUT).await;
            let socket = self.cluster.node(primary).socket();
            let Ok(gtids) = root_value(&socket, "SELECT @@GLOBAL.gtid_executed").await else {
                return false;
            };
            let wait = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{gtids}', 5) = 0");
            for other in self.cluster.others(primary) {
                if !holds(&self.cluster.node(other).socket(), &wait).await {
                    return false;
                }
            }
            true
        });
        assert!(caught_up.await, "the replicas did not catch up");
    }

    /// Waits for the servers to end the sessions of the previous round, which may still hold locks
    /// or run a statement.
    async fn wait_for_sessions_to_exit(&self) {
        const NONE_LEFT: &str = "SELECT COUNT(*) = 0 FROM performance_schema.processlist \
             WHERE USER IN ('player', 'guest')";
        let primary = self.cluster.wait_for_primary(CLUSTER_TIMEOUT).await;
        let reference = &self.reference.socket;
        for socket in [&self.cluster.node(primary).socket(), reference] {
            let have_exited = async || holds(socket, NONE_LEFT).await;
            if !eventually(SESSION_EXIT_TIMEOUT, have_exited).await {
                // A session that remains on the cluster may be a fault of the proxy, so it is not killed.
                report_remaining_sessions(socket, socket == reference).await;
            }
        }
    }
}

/// Prints the sessions of scripts that are still open on a server, and optionally kills them.
async fn report_remaining_sessions(socket: &Path, kills: bool) {
    const LIST: &str = "SELECT GROUP_CONCAT(CONCAT_WS(' ', ID, DB, COMMAND, TIME, STATE, LEFT(INFO, 100)) \
         SEPARATOR '|') FROM performance_schema.processlist WHERE USER IN ('player', 'guest')";
    let sessions = root_value(socket, LIST).await.unwrap_or_default();
    println!("Sessions remain on {}: {sessions}", socket.display());
    let ids = sessions
        .split('|')
        .filter_map(|one| one.split(' ').next()?.parse::<u64>().ok());
    if kills && let Ok(mut root) = SqlClient::connect_root(socket).await {
        for id in ids {
            // The session may have exited in the meantime.
            let _ = root.run(&format!("KILL {id}")).await;
        }
    }
}

async fn root_value(socket: &Path, sql: &str) -> Result<String, String> {
    let root = SqlClient::connect_root(socket).await;
    let mut root = root.map_err(|error| error.to_string())?;
    root.value(sql).await.map_err(|error| error.to_string())
}

/// Returns whether a server is reachable, and the query returns 1 there.
pub(crate) async fn holds(socket: &Path, sql: &str) -> bool {
    root_value(socket, sql)
        .await
        .is_ok_and(|value| value == "1")
}

fn format_responses(responses: &[Response]) -> String {
    let responses: Vec<_> = responses.iter().map(Response::normalized).collect();
    responses.join(" | ")
}

impl ResponseMismatch {
    fn new(
        step: Option<usize>,
        reference: &[Response],
        cluster: &[Response],
        session: &ScriptSession,
    ) -> Self {
        let is_slow = |response: &Response| {
            matches!(
                response,
                Response::ConnectionLost(_)
                    | Response::Error {
                        code: 1205 | 3024,
                        ..
                    }
            )
        };
        // The last command of a lost session may have been running.
        let last = session.responses.last().and_then(|last| last.last());
        let is_doubtful = reference.iter().chain(cluster).any(is_slow)
            || step.is_none() && matches!(last, Some(Response::ConnectionLost(_)));
        let (reference, cluster) = (format_responses(reference), format_responses(cluster));
        let same = reference
            .chars()
            .zip(cluster.chars())
            .take_while(|(a, b)| a == b);
        let from = same.count().saturating_sub(CONTEXT_CHARS);
        let excerpt = |text: &str| text.chars().skip(from).take(MAX_MISMATCH_CHARS).collect();
        Self {
            step,
            is_doubtful,
            reference: excerpt(&reference),
            cluster: excerpt(&cluster),
            transcript: session
                .responses
                .iter()
                .map(|responses| {
                    format_responses(responses)
                        .chars()
                        .take(MAX_TRANSCRIPT_CHARS)
                        .collect()
                })
                .collect(),
        }
    }

    /// Returns a signature without digits, so that mismatches that probably have the same cause
    /// compare equal.
    pub(crate) fn signature(&self, script: &Script) -> String {
        let step = self.step.map(|step| script.steps[step].to_string());
        let text = format!("{step:?}, {}, {}", self.reference, self.cluster);
        text.chars().filter(|c| !c.is_ascii_digit()).collect()
    }
}

/// Runs `operation` for each slot, spread over several admin connections, and returns the results
/// in slot order.
async fn for_each_slot<T>(
    port: u16,
    slots: usize,
    operation: impl AsyncFn(&mut RawClient, usize) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    let operation = &operation;
    let workers = (0..ADMIN_CONNECTIONS).map(async |first| {
        let mut admin = RawClient::connect(port, ADMIN_ACCOUNT, "mysql", 0).await?;
        let mut done = Vec::new();
        for slot in (first..slots).step_by(ADMIN_CONNECTIONS) {
            done.push((slot, operation(&mut admin, slot).await?));
        }
        Ok::<_, String>(done)
    });
    let mut done: Vec<_> = try_join_all(workers).await?.into_iter().flatten().collect();
    done.sort_by_key(|(slot, _)| *slot);
    Ok(done.into_iter().map(|(_, result)| result).collect())
}

/// Replays the commands that a session sent to the cluster on the reference server, and compares
/// the responses.
async fn compare_with_reference(
    mut reference: RawClient,
    session: &ScriptSession,
) -> (ScriptResult, AutoIncrementMap) {
    let mut ids = AutoIncrementMap::default();
    let mut result = ScriptResult {
        mismatch: None,
        disconnect_reason: None,
    };
    let mut has_other_diagnostics = false;
    for (index, (step, actual)) in session
        .script
        .steps
        .iter()
        .zip(&session.responses)
        .enumerate()
    {
        if let Some(Response::ConnectionLost(reason)) = actual.last() {
            result.disconnect_reason = Some(reason.clone());
            result.mismatch = check_disconnect(&mut reference, session, reason).await;
            break;
        }
        if is_rolled_back(actual) {
            // A failed preparation makes the client forget any earlier statement of that name.
            if let ScriptStep::Prepare(name, _) = step {
                reference
                    .execute(&ScriptStep::Prepare(*name, "?".to_owned()))
                    .await;
            }
            reference.query("ROLLBACK").await;
            has_other_diagnostics = true;
            continue;
        }
        let mut expected = reference.execute(step).await;
        if has_other_diagnostics && step.reads_diagnostics() {
            continue;
        }
        // MySQL does not clear the diagnostics area for an unknown statement, so its errors add up until the next
        // command. The proxy's own commands end that earlier.
        has_other_diagnostics = matches!(actual[..], [Response::Error { code: 1243, .. }]);
        // In a lost transaction, the port itself responds to these commands.
        let may_be_lost = session.script.primary_changes.iter().any(|at| *at <= index);
        let port_may_answer = |start: &str| {
            may_be_lost && matches!(step, ScriptStep::Query(sql) if sql.starts_with(start))
        };
        if (*step == ScriptStep::Ping
            || port_may_answer("ROLLBACK TO")
            || port_may_answer("RELEASE"))
            && matches!(actual[..], [Response::Ok { .. }])
        {
            continue;
        }
        if port_may_answer("SAVEPOINT") {
            strip_read_only_flag(&mut expected, actual);
        }
        if !ids.responses_match(&expected, actual) {
            result.mismatch = Some(ResponseMismatch::new(
                Some(index),
                &expected,
                actual,
                session,
            ));
            break;
        }
    }
    (result, ids)
}

/// Returns a mismatch unless the script justifies the disconnect at the session's last command.
async fn check_disconnect(
    reference: &mut RawClient,
    session: &ScriptSession,
    reason: &str,
) -> Option<ResponseMismatch> {
    let (script, responses) = (&session.script, &session.responses);
    let index = responses.len() - 1;
    let disconnect = Disconnect {
        steps: &script.steps[..=index],
        responses,
        reason,
        has_primary_changed: script
            .primary_changes
            .first()
            .is_some_and(|at| *at <= index),
        may_be_in_flight: script.runs_during_change,
        uses_split_port: script.uses_split_port,
    };
    let justification = disconnect.justification();
    if justification == Justification::Script {
        return None;
    }
    let expected = reference.execute(&script.steps[index]).await;
    Some(ResponseMismatch {
        is_doubtful: justification == Justification::UnplannedFailover,
        ..ResponseMismatch::new(Some(index), &expected, &responses[index], session)
    })
}

pub(crate) fn is_rolled_back(responses: &[Response]) -> bool {
    matches!(responses, [Response::Error { code: 1213, text, .. }] if text.contains("Quorate"))
}
