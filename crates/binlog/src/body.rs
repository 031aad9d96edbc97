//! Parsers for the bodies of `ROTATE`, `QUERY`, `PREVIOUS_GTIDS` and heartbeat events.

use quorate_sql::{ClientCharset, ServerVersion, SqlDialect, SqlTokenizer, StatementKind};
use quorate_types::GtidSet;

use crate::event::cursor::Cursor;
use crate::event::{Event, EventError, EventType};

/// Bits of [`QueryEvent::sql_mode`].
const ANSI_QUOTES: u64 = 1 << 2;
pub(crate) const NO_BACKSLASH_ESCAPES: u64 = 1 << 20;

/// The code of the status variable for the session's time zone.
pub(crate) const TIME_ZONE: u8 = 5;

/// A `ROTATE` event: the binlog file and position at which the event stream continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RotateEvent {
    pub position: u64,
    pub file: String,
}

impl RotateEvent {
    /// Parses a `ROTATE` event.
    ///
    /// # Errors
    /// If the event has another type or is malformed.
    pub fn parse(event: &Event) -> Result<Self, EventError> {
        event.expect_type(EventType::ROTATE)?;
        let mut cursor = Cursor::new(event.body());
        Ok(Self {
            position: cursor.u64()?,
            file: parse_file_name(cursor.rest())?,
        })
    }
}

/// A `QUERY` event: an SQL statement with the session context that it ran in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueryEvent<'a> {
    pub schema: &'a [u8],
    pub text: &'a [u8],
    /// Execution time of the statement on the server that wrote the event, in seconds.
    pub exec_time_s: u32,
    /// Transaction id of an atomic DDL statement, which the storage engine commits or rolls back as
    /// a unit. `None` for other statements.
    pub ddl_xid: Option<u64>,
    /// The session's `sql_mode`, as a bit mask.
    pub sql_mode: Option<u64>,
    /// The bytes of the event that hold `sql_mode`.
    pub(crate) sql_mode_bytes: Option<&'a [u8]>,
    /// NUL-terminated schema names, decoded by [`QueryEvent::written_schemas`].
    written_schema_names: Option<&'a [u8]>,
    /// Collation ids of the client, the connection and the server, two bytes each.
    pub(crate) charset: Option<&'a [u8]>,
    pub(crate) auto_increment_offset: Option<u16>,
    /// The start and the end of the time zone in `status_variables`, including its code.
    pub(crate) time_zone_span: Option<(usize, usize)>,
    /// The same for the tables of an `UPDATE`, which the `BEGIN` of such a statement has too.
    pub(crate) updated_tables_span: Option<(usize, usize)>,
    /// All status variables, as they are encoded in the event.
    pub(crate) status_variables: &'a [u8],
}

impl<'a> QueryEvent<'a> {
    /// Parses a `QUERY` event.
    ///
    /// # Errors
    /// If the event has another type or is malformed.
    pub fn parse(event: &'a Event) -> Result<Self, EventError> {
        event.expect_type(EventType::QUERY)?;
        Self::parse_body(event.body())
    }

    /// Parses the body of a `QUERY` event. The body may be truncated anywhere in the statement
    /// text.
    pub(crate) fn parse_body(body: &'a [u8]) -> Result<Self, EventError> {
        let mut cursor = Cursor::new(body);
        let _thread = cursor.u32()?;
        let exec_time_s = cursor.u32()?;
        let schema_len = usize::from(cursor.u8()?);
        let _error_code = cursor.u16()?;
        let variables_len = usize::from(cursor.u16()?);
        let variables = cursor.take(variables_len)?;
        let schema = cursor.take(schema_len)?;
        if cursor.u8()? != 0 {
            return Err(EventError::Malformed("schema name"));
        }
        let mut query = Self {
            schema,
            text: cursor.rest(),
            exec_time_s,
            status_variables: variables,
            ..Self::default()
        };
        // Status variables that cannot be parsed count as absent. This is the safe default: an
        // unaccepted statement without an xid generally makes the repair clone the server.
        let _ = query.parse_status_variables(variables);
        Ok(query)
    }

    #[cfg(test)]
    pub(crate) fn for_text(text: &'a [u8]) -> Self {
        Self {
            text,
            ..Self::default()
        }
    }

    /// Returns the schemas that the statement modifies, including through triggers, functions and
    /// views.
    ///
    /// The server records these names for parallel appliers, in UTF-8 regardless of the client's
    /// character set. Returns `None` if the server omitted them, for example because there are too
    /// many.
    #[must_use]
    pub fn written_schemas(&self) -> Option<Vec<&'a str>> {
        let names = self.written_schema_names?.split(|byte| *byte == 0);
        let names = names.filter(|name| !name.is_empty());
        names.map(|name| std::str::from_utf8(name).ok()).collect()
    }

    /// Returns the tokens of the statement, read in the logged `sql_mode` and character set as a
    /// replica reads them.
    pub(crate) fn tokens(&self) -> SqlTokenizer<'a> {
        let sql_mode = self.sql_mode.unwrap_or(0);
        let collation = self.client_collation();
        let dialect = SqlDialect {
            backslash_escapes: sql_mode & NO_BACKSLASH_ESCAPES == 0,
            ansi_quotes: sql_mode & ANSI_QUOTES != 0,
            charset: collation.map_or(ClientCharset::Utf8, ClientCharset::from_collation),
            version: ServerVersion::TextFromServer,
        };
        SqlTokenizer::with_dialect(self.text, dialect)
    }

    pub(crate) fn kind(&self) -> StatementKind {
        StatementKind::of(self.tokens())
    }

    pub(crate) fn client_collation(&self) -> Option<u16> {
        Some(u16::from_le_bytes(*self.charset?.first_chunk()?))
    }

    /// Returns the text of the statement if the client's character set is `utf8mb3` or `utf8mb4`, like that of names.
    pub(crate) fn utf8_text(&self) -> Option<&'a str> {
        let is_utf8 = matches!(
            self.client_collation()?,
            33 | 45 | 46 | 76 | 83 | 192..=215 | 223..=247 | 255..=323
        );
        std::str::from_utf8(self.text).ok().filter(|_| is_utf8)
    }

    /// Parses the status variables that this crate needs. Each variable is a code followed by a
    /// value whose length depends on the code.
    fn parse_status_variables(&mut self, variables: &'a [u8]) -> Result<(), EventError> {
        const SQL_MODE: u8 = 1;
        const DDL_LOGGED_WITH_XID: u8 = 17;
        const SCHEMAS_OMITTED: u8 = 254;
        let mut cursor = Cursor::new(variables);
        while !cursor.is_empty() {
            let start = variables.len() - cursor.rest().len();
            match cursor.u8()? {
                DDL_LOGGED_WITH_XID => self.ddl_xid = Some(cursor.u64()?),
                SQL_MODE => {
                    let bytes = cursor.take(8)?;
                    self.sql_mode = Some(Cursor::new(bytes).u64()?);
                    self.sql_mode_bytes = Some(bytes);
                }
                3 => {
                    let _increment = cursor.u16()?;
                    self.auto_increment_offset = Some(cursor.u16()?);
                }
                // Flags, length in the source's binlog.
                0 | 10 => drop(cursor.take(4)?),
                9 => {
                    cursor.take(8)?;
                    self.updated_tables_span = Some((start, variables.len() - cursor.rest().len()));
                }
                // Commit timestamp.
                14 => drop(cursor.take(8)?),
                // Catalog in its old, NUL-terminated form.
                2 => {
                    let len = cursor.u8()?;
                    cursor.take(usize::from(len) + 1)?;
                }
                4 => self.charset = Some(cursor.take(6)?),
                TIME_ZONE => {
                    skip_string(&mut cursor)?;
                    self.time_zone_span = Some((start, variables.len() - cursor.rest().len()));
                }
                // Catalog.
                6 => skip_string(&mut cursor)?,
                // Locale for time names, database collation, default utf8mb4 collation.
                7 | 8 | 18 => drop(cursor.take(2)?),
                // Invoker: user and host.
                11 => {
                    skip_string(&mut cursor)?;
                    skip_string(&mut cursor)?;
                }
                12 => {
                    let count = cursor.u8()?;
                    if count != SCHEMAS_OMITTED {
                        let names = cursor.rest();
                        for _ in 0..count {
                            while cursor.u8()? != 0 {}
                        }
                        self.written_schema_names = names.get(..names.len() - cursor.rest().len());
                    }
                }
                // Microseconds.
                13 => drop(cursor.take(3)?),
                // `explicit_defaults_for_timestamp`, `sql_require_primary_key`,
                // `default_table_encryption`.
                16 | 19 | 20 => drop(cursor.u8()?),
                _ => return Err(EventError::Malformed("status variable")),
            }
        }
        Ok(())
    }
}

fn skip_string(cursor: &mut Cursor<'_>) -> Result<(), EventError> {
    let len = cursor.u8()?;
    cursor.take(usize::from(len)).map(drop)
}

/// Parses the GTID set of a `Previous_gtids` event.
///
/// # Errors
/// If the event has another type or does not contain a valid GTID set.
pub fn parse_previous_gtids(event: &Event) -> Result<GtidSet, EventError> {
    event.expect_type(EventType::PREVIOUS_GTIDS)?;
    GtidSet::try_from_wire(event.body()).map_err(|_| EventError::Malformed("GTID set"))
}

/// A heartbeat event, with which an idle source reports its current binlog position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatEvent {
    pub file: String,
    pub position: u64,
}

impl HeartbeatEvent {
    /// Parses a heartbeat event of version 1 or 2. Version 1 has a 32-bit position, stored in the
    /// event header.
    ///
    /// # Errors
    /// If the event has another type or is malformed.
    pub fn parse(event: &Event) -> Result<Self, EventError> {
        if event.event_type() == EventType::HEARTBEAT {
            return Ok(Self {
                file: parse_file_name(event.body())?,
                position: u64::from(event.header().log_pos),
            });
        }
        event.expect_type(EventType::HEARTBEAT_V2)?;
        let mut cursor = Cursor::new(event.body());
        let mut heartbeat = Self::default();
        loop {
            let field = cursor.lenenc()?;
            if field == 0 {
                return Ok(heartbeat);
            }
            let value = cursor.lenenc_bytes()?;
            match field {
                1 => heartbeat.file = parse_file_name(value)?,
                2 => heartbeat.position = Cursor::new(value).lenenc()?,
                _ => {}
            }
        }
    }
}

fn parse_file_name(bytes: &[u8]) -> Result<String, EventError> {
    std::str::from_utf8(bytes)
        .map(str::to_owned)
        .map_err(|_| EventError::Malformed("file name"))
}
