//! A client session on a simulated mysqld: authentication and the command loop.

use std::sync::Arc;

use quorate_mysql_wire::{
    ClientCommand, ReadCommandError, ServerConnection, ServerError, ServerOptions,
    sanitize_scramble,
};
use quorate_net::BoxIo;
use quorate_types::Secret;
use tokio::sync::watch;

use super::binlog::VERSION;
use super::dump;
use super::machine::process::{Process, SimulatedProcessListEntry};
use super::session_state::{APP_PASSWORD, APP_USER, MIGRATING_USER, SimulatedSession};
use super::statement::{self, StatementResponse};

const COM_SET_OPTION: u8 = 0x1b;
/// The response to `COM_SET_OPTION`: an EOF packet, which is valid in both of its formats.
const EOF: [u8; 7] = [0xfe, 0, 0, 2, 0, 0, 0];

/// Guard that removes a session from the process list when it is dropped.
struct SessionGuard {
    process: Arc<Process>,
    id: u64,
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        self.process.set_transaction_open(self.id, false);
        self.process
            .volatile(|state| state.sessions.remove(&self.id));
    }
}

/// Serves a client until it disconnects or is killed. `is_socket` is true for connections over the
/// server's Unix socket.
pub(crate) async fn serve(process: Arc<Process>, io: BoxIo, is_socket: bool) {
    process.wait_if_paused().await;
    let killed = watch::Sender::new(false);
    let mut was_killed = killed.subscribe();
    let (id, scramble) = process.volatile(|state| {
        state.next_session += 1;
        let id = state.next_session;
        let user = "unauthenticated user".to_owned();
        state
            .sessions
            .insert(id, SimulatedProcessListEntry { user, killed });
        let number = process.machine.with(|state| state.random.next_u64());
        let mut scramble = [1; 20];
        scramble[..8].copy_from_slice(&number.to_le_bytes());
        (id, sanitize_scramble(scramble))
    });
    let guard = SessionGuard {
        process: process.clone(),
        id,
    };
    let accounts = process.with_datadir(|dir| dir.engine.accounts.clone());
    let accounts = accounts.unwrap_or_default();
    let authenticate = move |user: &str| match user {
        // In a new data directory, `root` has no password and can connect only over the socket.
        "root" => is_socket.then(Secret::default),
        APP_USER => Some(Secret::new(APP_PASSWORD.to_owned())),
        MIGRATING_USER => Some(Secret::default()),
        user => accounts.get(user).cloned(),
    };
    let options = ServerOptions {
        deprecates_eof: true,
        version: VERSION.to_owned(),
        connection_id: id as u32,
        scramble,
        tls: None,
        tls_required: false,
        authenticate: &authenticate,
    };
    let Ok(connection) = ServerConnection::accept(io, &options).await else {
        return;
    };
    let session = SimulatedSession {
        id,
        user: connection.user().to_owned(),
        semi_sync: false,
        lock_wait_timeout: 31_536_000,
        open_transaction: None,
        tracks_gtids: false,
        committed: None,
        snapshot: None,
    };
    process.volatile(|state| {
        if let Some(entry) = state.sessions.get_mut(&id) {
            entry.user.clone_from(&session.user);
        }
    });
    command_loop(&process, connection, session, &mut was_killed).await;
    drop(guard);
}

async fn command_loop(
    process: &Arc<Process>,
    mut connection: ServerConnection,
    mut session: SimulatedSession,
    killed: &mut watch::Receiver<bool>,
) {
    loop {
        // `KILL` is checked only between statements, because it cannot interrupt a commit that
        // waits for its ACK.
        let command = tokio::select! {
            biased;
            _ = killed.wait_for(|killed| *killed) => return,
            command = connection.next_command() => command,
        };
        process.wait_if_paused().await;
        let sent = match command {
            Ok(ClientCommand::Query(sql)) => {
                let response = statement::run(process, &mut session, &sql).await;
                process.wait_before_response().await;
                match response {
                    StatementResponse::Ok => {
                        connection.send_ok_payload(&session.ok_payload()).await
                    }
                    StatementResponse::Rows { columns, rows } => {
                        let columns: Vec<&str> = columns.iter().map(String::as_str).collect();
                        connection.send_rows(&columns, &rows).await
                    }
                    StatementResponse::Error(error) => connection.send_error(&error).await,
                }
            }
            Ok(ClientCommand::Ping) => connection.send_ok_payload(&session.ok_payload()).await,
            Ok(ClientCommand::RegisterReplica(_) | ClientCommand::InitDb(_)) => {
                connection.send_ok().await
            }
            // Multi-statements are not supported, so there is no option to change.
            Ok(ClientCommand::Other(COM_SET_OPTION)) => connection.send_ok_payload(&EOF).await,
            Ok(ClientCommand::BinlogDumpGtid(request)) => {
                let dump = dump::run(process, connection, request.executed, session.semi_sync);
                tokio::select! {
                    biased;
                    _ = killed.wait_for(|killed| *killed) => {}
                    () = dump => {}
                }
                return;
            }
            Ok(ClientCommand::Quit) | Err(ReadCommandError::Packet(_)) => return,
            Ok(ClientCommand::BinlogDump(_) | ClientCommand::Other(_))
            | Err(ReadCommandError::Parse(_)) => {
                let error = ServerError::new(ServerError::UNKNOWN_COMMAND, "08S01", "Unknown");
                connection.send_error(&error).await
            }
        };
        if sent.is_err() {
            return;
        }
    }
}
