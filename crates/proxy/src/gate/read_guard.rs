//! Prevents a read-only session from writing when it is served by the primary, which is writable.
//!
//! Only mysqld knows what a statement does, so the gate lets mysqld enforce the rule: before each
//! statement, it sets the session's transaction mode to `READ ONLY`. To inject SQL between
//! commands, the gate terminates the client's TLS and opens another TLS connection to mysqld, using
//! mysqld's own certificate for both.

use std::future::poll_fn;
use std::io::{Error, ErrorKind, Result};

use quorate_net::BoxIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::login::{Between, Certificate, greeting_of};
use crate::packets::answer::{LENGTH_MAX, status};
use crate::packets::ask::say;
use crate::packets::error_packet;
use crate::packets::frames::{HEADER_BYTES, query, read_frame, write};
use crate::packets::framing::{Framing, Turn};
use crate::packets::protocol::{
    COM_QUERY, COM_STMT_EXECUTE, COM_STMT_PREPARE, HEADER_OK, SERVER_STATUS_IN_TRANS,
    SERVER_STATUS_IN_TRANS_READONLY,
};
use crate::pump::{End, Watch};
use crate::sql::statement::Statement;
use crate::{ServerSessions, Writing};

const BUFFER_BYTES: usize = 16 * 1024;

/// Serves a read-only session until it closes. Must be called before the client has received any
/// bytes from mysqld.
pub(crate) async fn serve(
    client: &mut BoxIo,
    server: &mut BoxIo,
    watch: &mut impl Watch,
    sessions: &dyn ServerSessions,
) -> End {
    let end = log_in(client, server, watch, sessions).await;
    end.unwrap_or_else(|error| {
        tracing::debug!(%error, "read-only session on the primary closed with an error");
        End::ServerClosed
    })
}

async fn log_in(
    client: &mut BoxIo,
    server: &mut BoxIo,
    watch: &mut impl Watch,
    sessions: &dyn ServerSessions,
) -> Result<End> {
    let between = Between {
        tls: Some(Certificate::Mysqld(sessions)),
        balancers: None,
    };
    let Some(greeting) = greeting_of(server).await else {
        return Ok(End::ServerClosed);
    };
    let greeted = between.greet(client, server, watch, greeting, None);
    let greeted = match greeted.await? {
        Ok(greeted) => greeted,
        Err(end) => return Ok(end),
    };
    if !pass_on(&greeted.login, server, watch).await? {
        return Ok(End::Barred);
    }
    let mut framing = Framing::default();
    framing.server_sent(&greeted.greeting);
    framing.client_sent(&greeted.in_the_open());
    let session = Session {
        client,
        server,
        watch,
        sessions,
        framing,
        buffer: vec![0; BUFFER_BYTES],
    };
    let end = session.run().await;
    if greeted.has_tls {
        // Send a TLS `close_notify`, so that the client sees a clean shutdown.
        let _ = client.shutdown().await;
    }
    end
}

/// A read-only session on the primary, after the client's handshake response. Both streams yield
/// plaintext.
struct Session<'s, W> {
    client: &'s mut BoxIo,
    server: &'s mut BoxIo,
    watch: &'s mut W,
    sessions: &'s dyn ServerSessions,
    framing: Framing,
    buffer: Vec<u8>,
}

impl<W: Watch> Session<'_, W> {
    async fn run(mut self) -> Result<End> {
        loop {
            let turn = self.framing.turn();
            if turn == Turn::Server {
                if self.pass_answer().await? == 0 {
                    return Ok(End::ServerClosed);
                }
                continue;
            }
            let frame = tokio::select! {
                biased;
                frame = read_frame(self.client) => frame?,
                // The server only sends unprompted when it closes the session, possibly with an
                // error packet.
                count = self.server.read(&mut self.buffer) => {
                    write(self.client, &self.buffer[..count?]).await?;
                    return Ok(End::ServerClosed);
                }
            };
            let Some(frame) = frame else {
                return Ok(End::ClientClosed);
            };
            if turn == Turn::Command && !self.admits(&frame).await? {
                self.refuse(frame).await?;
                continue;
            }
            if !pass_on(&frame, self.server, self.watch).await? {
                return Ok(End::Barred);
            }
            self.framing.client_sent(&frame);
        }
    }

    async fn pass_answer(&mut self) -> Result<usize> {
        let count = self.server.read(&mut self.buffer).await?;
        let bytes = &self.buffer[..count];
        write(self.client, bytes).await?;
        self.framing.server_sent(bytes);
        self.watch.passed_to_client(bytes);
        Ok(count)
    }

    /// Returns whether the command may be forwarded to mysqld. If so, the session has been set up
    /// so that the command cannot write.
    async fn admits(&mut self, frame: &[u8]) -> Result<bool> {
        let (command, rest) = frame[HEADER_BYTES..]
            .split_first()
            .ok_or(ErrorKind::InvalidData)?;
        let statement = match *command {
            COM_QUERY | COM_STMT_PREPARE => Statement::new(rest),
            COM_STMT_EXECUTE => Statement::default(),
            _ => return Ok(true),
        };
        let escapes = statement.asks_to_write()
            || statement.calls() && self.sessions.has_routines(Writing::Procedures).await;
        if escapes {
            return Ok(false);
        }
        if *command == COM_STMT_PREPARE || statement.asks_about_the_last() {
            return Ok(true);
        }
        // A read-only transaction cannot create temporary tables, but a replica can. Allow the same
        // here, unless a stored function could use the statement to write.
        let mode = match statement.is_of_temporary_table()
            && !self.sessions.has_routines(Writing::Functions).await
        {
            true => "SET SESSION TRANSACTION READ WRITE",
            false => "SET SESSION TRANSACTION READ ONLY",
        };
        let status = self.say(mode).await?;
        let writes =
            status & SERVER_STATUS_IN_TRANS != 0 && status & SERVER_STATUS_IN_TRANS_READONLY == 0;
        if writes {
            // The open transaction is read-write, but has not written anything yet.
            self.say("ROLLBACK").await?;
        }
        Ok(!writes)
    }

    /// Executes a statement of the gate's own and returns the session's status flags.
    async fn say(&mut self, sql: &str) -> Result<u16> {
        let query = query(sql, self.framing.has_query_attributes());
        let answer = say(self.server, &query).await?;
        match answer.first() {
            Some(&HEADER_OK) => Ok(status(&answer, false)),
            _ => Err(Error::other(format!("mysqld rejected the statement {sql}"))),
        }
    }

    /// Discards the command that starts with this packet, including any continuation packets, and
    /// responds with an error.
    async fn refuse(&mut self, mut frame: Vec<u8>) -> Result<()> {
        while frame.len() == HEADER_BYTES + LENGTH_MAX as usize {
            let more = read_frame(self.client).await?;
            frame = more.ok_or(ErrorKind::UnexpectedEof)?;
        }
        let sequence = frame[HEADER_BYTES - 1].wrapping_add(1);
        write(self.client, &error_packet::read_only_port(sequence)).await
    }
}

/// Writes a client packet to mysqld if the grant still allows it. Returns whether the packet was
/// written.
async fn pass_on(frame: &[u8], server: &mut BoxIo, watch: &mut impl Watch) -> Result<bool> {
    if !poll_fn(|cx| watch.poll_pass(cx)).await {
        return Ok(false);
    }
    write(server, frame).await?;
    watch.passed_to_server(frame);
    Ok(true)
}

#[cfg(test)]
mod tests;
