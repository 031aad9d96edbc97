use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_net::BoxIo;
use quorate_types::Secret;
use tokio::io::{AsyncWriteExt, copy, split};

use crate::auth;
use crate::client::Connection;
use crate::command::{Command, CommandParseError};
use crate::cursor::ParseError;
use crate::error::ServerError;
use crate::handshake::{
    AuthSwitch, CACHING_SHA2, ClientHello, DEPRECATE_EOF, Greeting, HandshakeResponse, KNOWN, SSL,
    Scramble,
};
use crate::packet::{PacketError, PacketReader, PacketStream, PacketWriter};
use crate::resultset::{ColumnKind, END, EOF, OK, Row, column_payload};
use crate::tls;

/// A consumer's largest command: a dump request with its GTID set.
const COMMAND_BYTES_MAX: usize = 16 << 20;
/// Nobody is known yet who may send that much.
const LOGIN_BYTES_MAX: usize = 64 << 10;

/// How a connection is answered.
pub struct ServerOptions<'a> {
    /// The greeting says it, and replicas judge by it what we can do.
    pub version: String,
    pub connection_id: u32,
    /// It is random for each connection, without the bytes 0 and `$`: see [`clean_scramble`].
    pub scramble: Scramble,
    /// Clients may ask for an OK behind rows, in place of the packets around them.
    pub deprecates_eof: bool,
    /// If given, clients may ask for TLS.
    pub tls: Option<Arc<rustls::ServerConfig>>,
    /// Refuses clients that do not ask for it.
    pub tls_required: bool,
    /// A user's password; none if there is no such user.
    pub authenticate: &'a (dyn Fn(&str) -> Option<Secret> + Send + Sync),
}

/// Makes a scramble of random bytes: clients take it for text, which ends at a NUL.
#[must_use]
pub fn clean_scramble(random: [u8; 20]) -> Scramble {
    random.map(|byte| match byte & 0x7f {
        0 | b'$' => 1,
        other => other,
    })
}

/// Why a client was not let in.
#[derive(Debug, thiserror::Error)]
pub enum AcceptError {
    #[error("exchange the handshake's packets")]
    Packet(#[from] PacketError),
    #[error("understand the client's handshake")]
    Parse(#[from] ParseError),
    #[error("start TLS")]
    Tls(#[source] io::Error),
    #[error("the client did not ask for TLS")]
    NoTls,
    #[error("wrong user or password for `{user}`")]
    Denied { user: String },
}

/// Why there is no next command.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error("read a command")]
    Packet(#[from] PacketError),
    /// The connection can go on after an answer.
    #[error("understand a command")]
    Parse(#[from] CommandParseError),
}

/// A client that logged in.
///
/// **Cancellation.** [`Self::next_command`] may be cancelled; an answer may not.
#[derive(Debug)]
pub struct ServerConnection {
    stream: PacketStream,
    user: String,
    database: Option<String>,
    attributes: Vec<(String, String)>,
    /// The last command, as it came.
    command: Bytes,
    /// The client wants no packet behind the columns, and an OK behind the rows.
    deprecates_eof: bool,
}

impl ServerConnection {
    /// Greets and authenticates a client. It has no time limit of its own: the caller sets one.
    pub async fn accept(io: BoxIo, options: &ServerOptions<'_>) -> Result<Self, AcceptError> {
        let mut stream = PacketStream::for_login(io, LOGIN_BYTES_MAX);
        let offer = |capability, is_offered| if is_offered { capability } else { 0 };
        let deprecated = offer(DEPRECATE_EOF, options.deprecates_eof);
        let capabilities = KNOWN | deprecated | offer(SSL, options.tls.is_some());
        let greeting = Greeting {
            version: options.version.clone(),
            connection_id: options.connection_id,
            capabilities,
            scramble: options.scramble,
            plugin: CACHING_SHA2.to_owned(),
        };
        stream.write(&greeting.to_payload()).await?;
        let mut hello = ClientHello::parse(&stream.read().await?);
        let mut over_tls = false;
        if let (Ok(ClientHello::Tls), Some(config)) = (&hello, &options.tls) {
            let config = Arc::clone(config);
            stream = stream
                .upgrade(|io| tls::accept(io, config))
                .await
                .map_err(AcceptError::Tls)?;
            over_tls = true;
            hello = ClientHello::parse(&stream.read().await?);
        }
        let response = match hello {
            Ok(ClientHello::Response(response)) => response,
            wrong => {
                let error = ServerError::new(1043, "08S01", "Bad handshake");
                refuse(&mut stream, error).await?;
                // TLS is asked for once at most.
                let (what, at) = ("handshake response", 0);
                return Err(wrong.err().unwrap_or(ParseError { what, at }).into());
            }
        };
        if options.tls_required && !over_tls {
            let text = "Connections using insecure transport are prohibited";
            refuse(&mut stream, ServerError::new(3159, "HY000", text)).await?;
            return Err(AcceptError::NoTls);
        }
        authenticate(&mut stream, &response, options).await?;
        stream.login_is_done(COMMAND_BYTES_MAX);
        Ok(Self {
            stream,
            user: response.user,
            database: response.database,
            attributes: response.attributes,
            command: Bytes::new(),
            deprecates_eof: response.capabilities & deprecated != 0,
        })
    }

    #[must_use]
    pub fn user(&self) -> &str {
        &self.user
    }

    /// The one that the client chose when it logged in.
    #[must_use]
    pub fn database(&self) -> Option<&str> {
        self.database.as_deref()
    }

    /// What the client says of itself (`program_name`, `_client_role`).
    #[must_use]
    pub fn attributes(&self) -> &[(String, String)] {
        &self.attributes
    }

    /// Waits for the next command.
    pub async fn next_command(&mut self) -> Result<Command, CommandError> {
        self.stream.start_command();
        self.command = self.stream.read().await?;
        Ok(Command::parse(&self.command)?)
    }

    /// Leaves the client to another server, which answers its last command and all that follow, until one
    /// of them ends the connection. Neither notices: both logins agreed to the same forms of answers.
    /// Neither half closes a connection, so who ends it is no longer waited for.
    pub async fn hand_over(self, mut server: Connection) -> Result<(), PacketError> {
        server.stream.start_command();
        server.stream.write(&self.command).await?;
        let (client, said) = self.stream.into_io();
        let (server, answered) = server.stream.into_io();
        let (mut from_client, mut to_client) = split(client);
        let (mut from_server, mut to_server) = split(server);
        to_server.write_all(&said).await?;
        to_client.write_all(&answered).await?;
        tokio::select! {
            ended = copy(&mut from_server, &mut to_client) => {
                ended?;
                to_client.shutdown().await?;
            }
            ended = copy(&mut from_client, &mut to_server) => {
                ended?;
                to_server.shutdown().await?;
            }
        }
        Ok(())
    }

    pub async fn ok(&mut self) -> Result<(), PacketError> {
        self.stream.write(&OK).await
    }

    /// An OK with more in it, as it is sent.
    pub async fn ok_as(&mut self, payload: &[u8]) -> Result<(), PacketError> {
        self.stream.write(payload).await
    }

    pub async fn err(&mut self, error: &ServerError) -> Result<(), PacketError> {
        self.stream.write(&error.to_payload()).await
    }

    /// A whole result set of text columns.
    pub async fn rows(&mut self, columns: &[&str], rows: &[Row]) -> Result<(), PacketError> {
        let columns = columns.iter().map(|name| (*name, ColumnKind::Text));
        self.typed_rows(&columns.collect::<Vec<_>>(), rows).await
    }

    /// A whole result set.
    pub async fn typed_rows(
        &mut self,
        columns: &[(&str, ColumnKind)],
        rows: &[Row],
    ) -> Result<(), PacketError> {
        let mut count = Vec::new();
        crate::cursor::put_lenenc(&mut count, columns.len() as u64);
        self.stream.queue(&[&count]).await?;
        for (name, kind) in columns {
            self.stream.queue(&[&column_payload(name, *kind)]).await?;
        }
        if !self.deprecates_eof {
            self.stream.queue(&[&EOF]).await?;
        }
        for row in rows {
            self.stream.queue(&[&row.to_payload()]).await?;
        }
        let end: &[u8] = if self.deprecates_eof { &END } else { &EOF };
        self.stream.write(end).await
    }

    /// Splits the connection for the answer to a dump request: events go out, and the other half tells when the consumer
    /// leaves.
    #[must_use]
    pub fn split(self) -> (PacketReader, PacketWriter) {
        self.stream.split()
    }
}

async fn refuse(stream: &mut PacketStream, error: ServerError) -> Result<(), PacketError> {
    stream.write(&error.to_payload()).await
}

async fn authenticate(
    stream: &mut PacketStream,
    response: &HandshakeResponse,
    options: &ServerOptions<'_>,
) -> Result<(), AcceptError> {
    let proof = if response.plugin == CACHING_SHA2 {
        response.auth.clone()
    } else {
        let switch = AuthSwitch {
            plugin: CACHING_SHA2.to_owned(),
            scramble: options.scramble,
        };
        stream.write(&switch.to_payload()).await?;
        stream.read().await?
    };
    let user = &response.user;
    let password = (options.authenticate)(user);
    let known = password.is_some_and(|password| auth::verify(&options.scramble, &password, &proof));
    if !known {
        let using = if proof.is_empty() { "NO" } else { "YES" };
        let text = format!("Access denied for user '{user}' (using password: {using})");
        let error = ServerError::new(ServerError::ACCESS_DENIED, "28000", text);
        refuse(stream, error).await?;
        return Err(AcceptError::Denied { user: user.clone() });
    }
    if !proof.is_empty() && proof != [0].as_slice() {
        stream.queue(&[&FAST_AUTH_SUCCESS]).await?;
    }
    stream.write(&OK).await?;
    Ok(())
}

const FAST_AUTH_SUCCESS: [u8; 2] = [0x01, 0x03];

#[cfg(test)]
pub(crate) mod tests;
