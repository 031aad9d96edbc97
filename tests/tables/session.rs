//! A MySQL session that returns values without loss, and the creation of a case's tables.

use std::fmt::{self, Write as _};
use std::path::Path;

use anyhow::Context;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, OptsBuilder, Row, Value};
use quorate_tests::SqlError;
use quorate_types::GtidSet;

use crate::case::Case;

/// The statements that create the account for the read-write port. It has no more privileges than
/// the cases need.
pub(crate) const CREATE_ACCOUNT: [&str; 3] = [
    "CREATE USER tables IDENTIFIED BY 'tables'",
    "GRANT ALL ON `case%`.* TO tables",
    "GRANT SESSION_VARIABLES_ADMIN, CREATE TABLESPACE ON *.* TO tables",
];

/// Returns the name of the schema for the `number`th execution of a case. No name is a prefix of
/// another one, so a message that mentions a schema identifies the case.
pub(crate) fn schema_name(number: u64) -> String {
    format!("case{number:07}")
}

/// The server's response to a statement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Response {
    /// The error code, or 0.
    pub(crate) code: u16,
    pub(crate) message: String,
    pub(crate) names: Vec<String>,
    pub(crate) rows: Vec<Vec<String>>,
}

impl Response {
    pub(crate) fn is_ok(&self) -> bool {
        self.code == 0
    }

    pub(crate) fn error(code: u16, message: &str) -> Self {
        Self {
            code,
            message: without_temporary_names(message),
            ..Self::default()
        }
    }
}

impl fmt::Display for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code {
            0 if self.rows.is_empty() => write!(f, "OK"),
            0 => write!(f, "{:?}", self.rows),
            code => write!(f, "error {code}: {}", self.message),
        }
    }
}

/// Removes the process and connection ids from the names of MySQL's intermediate tables.
pub(crate) fn without_temporary_names(message: &str) -> String {
    let is_id = |it: char| it.is_ascii_hexdigit() || it == '_' || it == '-';
    let mut parts = message.split("#sql");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        text + "#sql" + part.trim_start_matches(is_id)
    })
}

pub(crate) struct Session(Conn);

impl Session {
    pub(crate) async fn root(socket: &Path) -> anyhow::Result<Self> {
        let options = OptsBuilder::default().socket(Some(socket.display().to_string()));
        let mut session = Self::open(options.user(Some("root"))).await?;
        // A replica may still have the global settings of an undo.
        session.run("SET autocommit = 1, sql_big_selects = 1, sql_safe_updates = 0, sql_select_limit = 1 << 60").await?;
        Ok(session)
    }

    /// Connects to a loopback port with the account of [`CREATE_ACCOUNT`].
    pub(crate) async fn client(port: u16) -> anyhow::Result<Self> {
        let options = OptsBuilder::default()
            .ip_or_hostname("127.0.0.1")
            .tcp_port(port);
        Self::open(options.user(Some("tables")).pass(Some("tables"))).await
    }

    async fn open(options: OptsBuilder) -> anyhow::Result<Self> {
        let options = options
            .prefer_socket(false)
            .max_allowed_packet(Some(64 << 20));
        let connection = Conn::new(options.wait_timeout(Some(600))).await;
        Ok(Self(connection.context("failed to connect")?))
    }

    /// Selects the schema, and runs the `SET` statement `settings`.
    pub(crate) async fn enter(mut self, schema: &str, settings: &str) -> anyhow::Result<Self> {
        self.run(&format!("USE {schema}")).await?;
        self.run(settings).await?;
        Ok(self)
    }

    /// Runs a statement that the server may reject. Fails only if the connection is lost.
    pub(crate) async fn attempt(&mut self, sql: &str) -> anyhow::Result<Response> {
        let rows: Vec<Row> = match self.0.query(sql).await.map_err(SqlError::from) {
            Ok(rows) => rows,
            Err(SqlError::Server { code, message }) => return Ok(Response::error(code, &message)),
            Err(error) => return Err(error).with_context(|| format!("failed to run {sql:.200}")),
        };
        let columns = rows.first().map_or(&[][..], Row::columns_ref);
        let texts = |row: &Row| {
            (0..row.len())
                .map(|index| to_text(row.as_ref(index)))
                .collect()
        };
        Ok(Response {
            names: columns
                .iter()
                .map(|it| it.name_str().into_owned())
                .collect(),
            rows: rows.iter().map(texts).collect(),
            ..Response::default()
        })
    }

    /// Runs a statement that must succeed, and returns its rows.
    pub(crate) async fn run(&mut self, sql: &str) -> anyhow::Result<Vec<Vec<String>>> {
        let response = self.attempt(sql).await?;
        anyhow::ensure!(response.is_ok(), "failed to run {sql:.200}: {response}");
        Ok(response.rows)
    }

    pub(crate) async fn executed(&mut self) -> anyhow::Result<GtidSet> {
        let rows = self.run("SELECT @@gtid_executed").await?;
        Ok(rows.concat().concat().parse()?)
    }

    /// Returns the number in the last column of the first row.
    pub(crate) async fn number(&mut self, sql: &str) -> anyhow::Result<u64> {
        let rows = self.run(sql).await?;
        let value = rows.first().and_then(|row| row.last());
        Ok(value.and_then(|value| value.parse().ok()).unwrap_or(0))
    }
}

/// Converts a value to text, with escapes for the bytes that are not UTF-8.
fn to_text(value: Option<&Value>) -> String {
    let Some(Value::Bytes(bytes)) = value else {
        return "<NULL>".to_owned();
    };
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text += chunk.valid();
        let _ = write!(text, "{}", chunk.invalid().escape_ascii());
    }
    text
}

/// Creates and fills the tables of a case in a new schema. Returns the error if MySQL rejects a
/// definition.
pub(crate) async fn create_case(
    socket: &Path,
    schema: &str,
    case: &Case,
) -> anyhow::Result<Option<Response>> {
    let mut session = Session::root(socket).await?;
    let options = case.schema_options.join(" ");
    session
        .run(&format!("CREATE DATABASE {schema} {options}"))
        .await?;
    let mut session = session
        .enter(schema, &case.set_sql(&case.create_settings))
        .await?;
    for table in case.tables() {
        let response = session.attempt(&table.create_sql()).await?;
        if !response.is_ok() {
            return Ok(Some(response));
        }
    }
    let mut session = row_session(socket, schema, case).await?;
    for sql in case.fill_sql().iter().chain(&case.earlier) {
        session.attempt(sql).await?;
    }
    Ok(None)
}

/// Opens a session with the settings for writing rows.
pub(crate) async fn row_session(
    socket: &Path,
    schema: &str,
    case: &Case,
) -> anyhow::Result<Session> {
    let session = Session::root(socket).await?;
    session.enter(schema, &case.row_settings_sql()).await
}

pub(crate) async fn drop_schema(socket: &Path, schema: &str) -> anyhow::Result<()> {
    let mut session = Session::root(socket).await?;
    session
        .run(&format!("DROP DATABASE IF EXISTS {schema}"))
        .await?;
    Ok(())
}
