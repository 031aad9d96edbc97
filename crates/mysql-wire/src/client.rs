use std::io;

use bytes::Bytes;
use quorate_net::BoxIo;
use quorate_types::Secret;

use crate::auth::Plugin;
use crate::command::{COM_PING, COM_QUERY, COM_QUIT};
use crate::cursor::{Cursor, ParseError};
use crate::error::ServerError;
use crate::handshake::{
    AuthSwitch, CHARSET, CONNECT_ATTRS, CONNECT_WITH_DB, Greeting, HandshakeResponse, KNOWN,
    PLUGIN_AUTH, PLUGIN_AUTH_LENENC, PROTOCOL_41, SSL, Scramble, ssl_request,
};
use crate::packet::{PacketError, PacketStream};
use crate::password_key::encrypt_password;
use crate::resultset::{
    QueryResult, Row, STATUS_MORE_RESULTS, column_name, eof_status, is_eof, ok_status,
};
use crate::tls;
use crate::tls::ClientTls;

/// The largest packet that an answer may hold, and an answer's largest sum of rows.
pub const ANSWER_BYTES_MAX: usize = 64 << 20;
/// Nothing that a server says before it knows us is larger.
const LOGIN_BYTES_MAX: usize = 64 << 10;
/// MySQL's own limit of columns.
const COLUMNS_MAX: u64 = 4096;

/// Who logs in, and how.
#[derive(Clone, Debug, Default)]
pub struct ConnectOptions {
    pub user: String,
    pub password: Secret,
    pub database: Option<String>,
    /// If given, a server without TLS is refused.
    pub tls: Option<ClientTls>,
    /// A unix socket: the password may pass in clear text if the server asks for it.
    pub secure_transport: bool,
    /// What `performance_schema.session_connect_attrs` shows.
    pub attributes: Vec<(String, String)>,
}

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("the server refused the login")]
    Server(#[source] ServerError),
    #[error("exchange the handshake's packets")]
    Packet(#[from] PacketError),
    #[error("understand the server's handshake")]
    Parse(#[from] ParseError),
    #[error("the server's protocol is older than MySQL 5.7's")]
    TooOld,
    #[error("the server offers no TLS")]
    NoTls,
    #[error("start TLS")]
    Tls(#[source] io::Error),
    #[error("the server wants the authentication plugin `{0}`")]
    Plugin(String),
    #[error("the server's public key is none, or too small for the password")]
    PublicKey,
    #[error("the server sent an unexpected packet while authenticating")]
    Unexpected,
}

impl ConnectError {
    /// Whether the same login may succeed later.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Server(error) => error.code != ServerError::ACCESS_DENIED,
            Self::Packet(_) | Self::Tls(_) => true,
            Self::Parse(_)
            | Self::TooOld
            | Self::NoTls
            | Self::Plugin(_)
            | Self::PublicKey
            | Self::Unexpected => false,
        }
    }
}

/// Why a statement has no answer.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    #[error("the server refused the statement")]
    Server(#[source] ServerError),
    #[error("exchange a statement's packets")]
    Packet(#[from] PacketError),
    #[error("understand the server's answer")]
    Parse(#[from] ParseError),
    #[error("the answer is larger than {ANSWER_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the statement gave an answer of a kind that was not asked for")]
    Unexpected,
    #[error("an earlier statement was cancelled or failed while its answer was read")]
    Interrupted,
}

impl QueryError {
    /// What the server said, if it said something.
    #[must_use]
    pub fn server(&self) -> Option<&ServerError> {
        match self {
            Self::Server(error) => Some(error),
            _ => None,
        }
    }

    /// Whether the connection can be used for the next statement.
    #[must_use]
    pub fn connection_is_usable(&self) -> bool {
        self.server().is_some()
    }
}

/// A session of a MySQL server, for statements of the text protocol.
///
/// **Cancellation.** A future of [`Self::query`] that is dropped before it is done leaves an answer
/// that nobody reads: every later call fails with [`QueryError::Interrupted`], so that no statement
/// can be given another one's answer. Whether the statement takes effect is unknown.
#[derive(Debug)]
pub struct Connection {
    pub(crate) stream: PacketStream,
    greeting: Greeting,
    busy: bool,
    /// The number of columns of the answer that is being read row by row.
    streamed_columns: Option<usize>,
}

impl Connection {
    /// Logs in. It has no time limit of its own: the caller sets one.
    ///
    /// Over plain TCP the password may go out under an RSA key that the server names: enough against
    /// listeners, not against somebody in the middle. Loopback is such a connection; a network is
    /// worth TLS.
    pub async fn connect(io: BoxIo, options: &ConnectOptions) -> Result<Self, ConnectError> {
        let (mut stream, greeting) = log_in(io, options, None).await?;
        stream.login_is_done(ANSWER_BYTES_MAX);
        Ok(Self {
            stream,
            greeting,
            busy: false,
            streamed_columns: None,
        })
    }

    /// The id that `KILL` takes.
    #[must_use]
    pub fn connection_id(&self) -> u32 {
        self.greeting.connection_id
    }

    /// Gives the version as the greeting says it.
    #[must_use]
    pub fn server_version(&self) -> &str {
        &self.greeting.version
    }

    /// Runs one statement and reads its whole answer.
    pub async fn query(&mut self, sql: &str) -> Result<QueryResult, QueryError> {
        self.query_encoded(sql.as_bytes()).await
    }

    /// Runs a statement in another character set, which the session was told.
    pub async fn query_encoded(&mut self, sql: &[u8]) -> Result<QueryResult, QueryError> {
        self.command(&[&[COM_QUERY], sql]).await
    }

    /// Runs one statement that gives no rows.
    pub async fn execute(&mut self, sql: &str) -> Result<QueryResult, QueryError> {
        self.run(&[&[COM_QUERY], sql.as_bytes()]).await
    }

    /// Sends a statement whose rows [`Self::next_row`] gives one by one. Their sum has no bound, and each may
    /// be as large as MySQL allows. The connection takes no other statement before the last row was read.
    pub async fn begin_rows(&mut self, sql: &[u8]) -> Result<(), QueryError> {
        self.send(&[&[COM_QUERY], sql]).await?;
        let columns = self.columns().await;
        self.busy = !matches!(columns, Err(QueryError::Server(_)));
        match columns?.len() {
            0 => return Err(QueryError::Unexpected),
            count => self.streamed_columns = Some(count),
        }
        // This raises the bound of a packet until the last row.
        self.stream.login_is_done(PACKET_BYTES_MAX as usize);
        Ok(())
    }

    /// The next row of [`Self::begin_rows`]; none after the last. Cancelling it loses nothing.
    pub async fn next_row(&mut self) -> Result<Option<Row>, QueryError> {
        let count = self.streamed_columns.ok_or(QueryError::Unexpected)?;
        let packet = self.row_packet().await;
        let row = packet.and_then(|packet| match packet {
            Some(packet) => Ok(Some(Row::parse(&packet, count)?)),
            None => Ok(None),
        });
        if !matches!(row, Ok(Some(_))) {
            self.streamed_columns = None;
            self.stream.login_is_done(ANSWER_BYTES_MAX);
            self.busy = !matches!(row, Ok(None) | Err(QueryError::Server(_)));
        }
        row
    }

    /// Asks whether the server is there.
    pub async fn ping(&mut self) -> Result<(), QueryError> {
        self.run(&[&[COM_PING]]).await.map(drop)
    }

    /// A command that gives no rows.
    pub(crate) async fn run(&mut self, parts: &[&[u8]]) -> Result<QueryResult, QueryError> {
        let result = self.command(parts).await?;
        match result.columns.is_empty() {
            true => Ok(result),
            false => Err(QueryError::Unexpected),
        }
    }

    /// Ends the session in the way that the server does not log as an aborted one.
    pub async fn close(mut self) -> Result<(), PacketError> {
        self.stream.start_command();
        self.stream.write(&[COM_QUIT]).await
    }

    async fn send(&mut self, parts: &[&[u8]]) -> Result<(), QueryError> {
        self.begin()?;
        self.stream.start_command();
        self.stream.queue(parts).await?;
        Ok(self.stream.flush().await?)
    }

    async fn command(&mut self, parts: &[&[u8]]) -> Result<QueryResult, QueryError> {
        self.send(parts).await?;
        let result = self.answer().await;
        // After anything but an answer or a refusal, what comes next belongs to no statement.
        self.busy = !matches!(result, Ok(_) | Err(QueryError::Server(_)));
        result
    }

    /// Marks the connection as used up until an answer is complete.
    pub(crate) fn begin(&mut self) -> Result<(), QueryError> {
        if std::mem::replace(&mut self.busy, true) {
            return Err(QueryError::Interrupted);
        }
        Ok(())
    }

    async fn packet(&mut self) -> Result<Bytes, QueryError> {
        let packet = self.stream.read().await?;
        if packet.first() == Some(&0xff) {
            return Err(QueryError::Server(ServerError::parse(&packet)?));
        }
        Ok(packet)
    }

    async fn answer(&mut self) -> Result<QueryResult, QueryError> {
        let mut result = QueryResult {
            columns: self.columns().await?,
            rows: Vec::new(),
        };
        let count = result.columns.len();
        if count == 0 {
            return Ok(result);
        }
        let mut bytes = 0;
        while let Some(packet) = self.row_packet().await? {
            // A row costs memory even if its values are empty.
            bytes += packet.len() + count * size_of::<Option<Bytes>>();
            if bytes > ANSWER_BYTES_MAX {
                return Err(QueryError::TooLarge);
            }
            result.rows.push(Row::parse(&packet, count)?);
        }
        Ok(result)
    }

    /// Reads an answer up to its first row. One without columns is complete.
    async fn columns(&mut self) -> Result<Vec<String>, QueryError> {
        let first = self.packet().await?;
        match first.first() {
            Some(0) => {
                return match ok_status(&first)? & STATUS_MORE_RESULTS {
                    0 => Ok(Vec::new()),
                    _ => Err(QueryError::Unexpected),
                };
            }
            // 0xfb asks for a file of ours (LOAD DATA LOCAL), which is never given.
            Some(0xfb) | None => return Err(QueryError::Unexpected),
            Some(_) => {}
        }
        let mut cursor = Cursor::new(&first, "column count");
        let count = cursor.lenenc()?;
        if !cursor.is_empty() || count == 0 || count > COLUMNS_MAX {
            return Err(cursor.error().into());
        }
        let mut columns = Vec::new();
        for _ in 0..count {
            let packet = self.packet().await?;
            columns.push(column_name(&packet)?);
        }
        match is_eof(&self.packet().await?) {
            true => Ok(columns),
            false => Err(QueryError::Unexpected),
        }
    }

    /// Gives none at the end of the answer.
    async fn row_packet(&mut self) -> Result<Option<Bytes>, QueryError> {
        let packet = self.packet().await?;
        if !is_eof(&packet) {
            return Ok(Some(packet));
        }
        match eof_status(&packet)? & STATUS_MORE_RESULTS {
            0 => Ok(None),
            _ => Err(QueryError::Unexpected),
        }
    }
}

/// Logs a client in again whose first login went through the caller's hands, at a server that may be another one.
/// What comes is as it would be for the client itself, between two commands.
///
/// # Errors
/// As for [`Connection::connect`].
pub async fn log_in_again(
    io: BoxIo,
    client: &HandshakeResponse,
    password: Secret,
    tls: Option<ClientTls>,
) -> Result<(PacketStream, Greeting), ConnectError> {
    let options = ConnectOptions {
        user: client.user.clone(),
        password,
        database: client.database.clone(),
        tls,
        secure_transport: false,
        attributes: client.attributes.clone(),
    };
    log_in(io, &options, Some(client)).await
}

/// Logs in as the client that is given, or as one that knows what we do.
async fn log_in(
    io: BoxIo,
    options: &ConnectOptions,
    client: Option<&HandshakeResponse>,
) -> Result<(PacketStream, Greeting), ConnectError> {
    let mut stream = PacketStream::for_login(io, LOGIN_BYTES_MAX);
    let packet = stream.read().await?;
    if packet.first() == Some(&0xff) {
        return Err(ConnectError::Server(ServerError::parse(&packet)?));
    }
    let greeting = Greeting::parse(&packet)?;
    let needed = PROTOCOL_41 | PLUGIN_AUTH;
    if greeting.capabilities & needed != needed {
        return Err(ConnectError::TooOld);
    }
    let known = client.map_or(KNOWN, |client| client.capabilities | PLUGIN_AUTH_LENENC);
    let mut capabilities =
        known & (greeting.capabilities | CONNECT_ATTRS) & !(CONNECT_WITH_DB | SSL);
    if options.database.is_some() {
        capabilities |= CONNECT_WITH_DB;
    }
    if greeting.capabilities & CONNECT_ATTRS == 0 || options.attributes.is_empty() {
        capabilities &= !CONNECT_ATTRS;
    }
    let collation = client.map_or(CHARSET, |client| client.collation);
    if let Some(tls) = &options.tls {
        if greeting.capabilities & SSL == 0 {
            return Err(ConnectError::NoTls);
        }
        capabilities |= SSL;
        stream
            .write(&ssl_request(capabilities, PACKET_BYTES_MAX, collation))
            .await?;
        stream = stream
            .upgrade(|io| tls::connect(io, tls))
            .await
            .map_err(ConnectError::Tls)?;
    }
    // A server whose default we do not know may still know the user's plugin, and switch.
    let plugin = Plugin::from_name(&greeting.plugin).unwrap_or(Plugin::CachingSha2);
    let response = HandshakeResponse {
        capabilities,
        collation,
        user: options.user.clone(),
        auth: plugin.response(&greeting.scramble, &options.password),
        database: options.database.clone(),
        plugin: plugin.name().to_owned(),
        attributes: options.attributes.clone(),
    };
    debug_assert!(capabilities & PLUGIN_AUTH_LENENC != 0 || response.auth.len() < 251);
    stream.write(&response.to_payload(PACKET_BYTES_MAX)).await?;
    authenticate(&mut stream, options, plugin, greeting.scramble).await?;
    Ok((stream, greeting))
}

/// What we tell the server that it may send us in one packet: its own largest.
const PACKET_BYTES_MAX: u32 = 1 << 30;

/// Answers the server until it lets the client in, or refuses it.
async fn authenticate(
    stream: &mut PacketStream,
    options: &ConnectOptions,
    mut plugin: Plugin,
    mut scramble: Scramble,
) -> Result<(), ConnectError> {
    let mut switched = false;
    let mut sent = false;
    loop {
        let packet = stream.read().await?;
        match (packet.first(), packet.get(1)) {
            (Some(0x00), _) => return Ok(()),
            (Some(0xff), _) => return Err(ConnectError::Server(ServerError::parse(&packet)?)),
            (Some(0xfe), _) if !switched && !sent => {
                switched = true;
                let switch = AuthSwitch::parse(&packet)?;
                plugin =
                    Plugin::from_name(&switch.plugin).ok_or(ConnectError::Plugin(switch.plugin))?;
                scramble = switch.scramble;
                let response = plugin.response(&scramble, &options.password);
                stream.write(&response).await?;
            }
            (Some(0x01), Some(0x03)) if plugin == Plugin::CachingSha2 && packet.len() == 2 => {}
            (Some(0x01), Some(0x04)) if plugin == Plugin::CachingSha2 && !sent => {
                sent = true;
                send_password(stream, options, &scramble).await?;
            }
            _ => return Err(ConnectError::Unexpected),
        }
    }
}

/// The server has not seen this user since it started: it wants the password itself.
async fn send_password(
    stream: &mut PacketStream,
    options: &ConnectOptions,
    scramble: &Scramble,
) -> Result<(), ConnectError> {
    let password = &options.password;
    if options.secure_transport || options.tls.is_some() {
        let mut text = password.expose().as_bytes().to_vec();
        text.push(0);
        return Ok(stream.write(&text).await?);
    }
    stream.write(&[REQUEST_PUBLIC_KEY]).await?;
    let packet = stream.read().await?;
    match packet.split_first() {
        Some((0x01, pem)) => {
            let secret = encrypt_password(password, scramble, pem);
            let secret = secret.ok_or(ConnectError::PublicKey)?;
            Ok(stream.write(&secret).await?)
        }
        Some((0xff, _)) => Err(ConnectError::Server(ServerError::parse(&packet)?)),
        _ => Err(ConnectError::Unexpected),
    }
}

const REQUEST_PUBLIC_KEY: u8 = 0x02;

#[cfg(test)]
mod tests;
