//! The bodies of the events that this crate looks into.

use quorate_types::GtidSet;

use crate::event::cursor::Cursor;
use crate::event::{Event, EventError, EventType};

/// Where the stream goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rotate {
    pub position: u64,
    pub file: String,
}

impl Rotate {
    /// # Errors
    /// If the event is of another type or malformed.
    pub fn parse(event: &Event) -> Result<Self, EventError> {
        event.expect_type(EventType::ROTATE)?;
        let mut cursor = Cursor::new(event.body());
        Ok(Self {
            position: cursor.u64()?,
            file: file_name(cursor.rest())?,
        })
    }
}

/// A statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Query<'a> {
    pub schema: &'a [u8],
    pub text: &'a [u8],
    /// How long the server that wrote the event took for it.
    pub took_s: u32,
    /// It is set on a statement that the engine commits or rolls back as a whole (atomic DDL).
    pub ddl_xid: Option<u64>,
    /// The session's, as bits.
    pub sql_mode: Option<u64>,
    /// The bytes of the event that hold `sql_mode`.
    pub(crate) sql_mode_bytes: Option<&'a [u8]>,
    /// The names for [`Query::written_schemas`] stand here, each with a zero behind it.
    written: Option<&'a [u8]>,
    /// Collations of the client, the connection and the server, with two bytes each.
    pub(crate) charset: Option<&'a [u8]>,
}

impl<'a> Query<'a> {
    /// # Errors
    /// If the event is of another type or malformed.
    pub fn parse(event: &'a Event) -> Result<Self, EventError> {
        event.expect_type(EventType::QUERY)?;
        Self::parse_body(event.body())
    }

    /// It also takes a body that is cut off somewhere in the text.
    pub(crate) fn parse_body(body: &'a [u8]) -> Result<Self, EventError> {
        let mut cursor = Cursor::new(body);
        let _thread = cursor.u32()?;
        let took_s = cursor.u32()?;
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
            took_s,
            ..Self::default()
        };
        // What cannot be read is not there: without an xid a statement is not cut, but cloned.
        let _ = query.read_variables(variables);
        Ok(query)
    }

    /// The schemas in which a statement changes something, through triggers, functions and views too, as the
    /// server names them for parallel appliers: in UTF-8, whatever the client speaks. None if there are too many,
    /// or if it does not say.
    #[must_use]
    pub fn written_schemas(&self) -> Option<Vec<&'a str>> {
        let names = self.written?.split(|byte| *byte == 0);
        let names = names.filter(|name| !name.is_empty());
        names.map(|name| std::str::from_utf8(name).ok()).collect()
    }

    /// Takes the status variables that matter here. Each is a code, then a value whose length only the code tells.
    fn read_variables(&mut self, variables: &'a [u8]) -> Result<(), EventError> {
        const SQL_MODE: u8 = 1;
        const DDL_LOGGED_WITH_XID: u8 = 17;
        const NAMES_LEFT_OUT: u8 = 254;
        let mut cursor = Cursor::new(variables);
        while !cursor.is_empty() {
            match cursor.u8()? {
                DDL_LOGGED_WITH_XID => self.ddl_xid = Some(cursor.u64()?),
                SQL_MODE => {
                    let bytes = cursor.take(8)?;
                    self.sql_mode = Some(Cursor::new(bytes).u64()?);
                    self.sql_mode_bytes = Some(bytes);
                }
                // Flags, auto increment, length in the source's binlog.
                0 | 3 | 10 => drop(cursor.take(4)?),
                // Tables for update, commit timestamp.
                9 | 14 => drop(cursor.take(8)?),
                // Catalog in its old form, with a zero behind it.
                2 => {
                    let len = cursor.u8()?;
                    cursor.take(usize::from(len) + 1)?;
                }
                4 => self.charset = Some(cursor.take(6)?),
                // Time zone, catalog.
                5 | 6 => skip_text(&mut cursor)?,
                // Names of the locale, collations.
                7 | 8 | 18 => drop(cursor.take(2)?),
                // Invoker: user and host.
                11 => {
                    skip_text(&mut cursor)?;
                    skip_text(&mut cursor)?;
                }
                12 => {
                    let count = cursor.u8()?;
                    if count != NAMES_LEFT_OUT {
                        let names = cursor.rest();
                        for _ in 0..count {
                            while cursor.u8()? != 0 {}
                        }
                        self.written = names.get(..names.len() - cursor.rest().len());
                    }
                }
                // Microseconds.
                13 => drop(cursor.take(3)?),
                // Defaults for timestamps, primary key required, default encryption.
                16 | 19 | 20 => drop(cursor.u8()?),
                _ => return Err(EventError::Malformed("status variable")),
            }
        }
        Ok(())
    }
}

fn skip_text(cursor: &mut Cursor<'_>) -> Result<(), EventError> {
    let len = cursor.u8()?;
    cursor.take(usize::from(len)).map(drop)
}

/// The set of a `Previous_gtids` event.
///
/// # Errors
/// If the event is of another type or holds no GTID set.
pub fn previous_gtids(event: &Event) -> Result<GtidSet, EventError> {
    event.expect_type(EventType::PREVIOUS_GTIDS)?;
    GtidSet::try_from_wire(event.body()).map_err(|_| EventError::Malformed("GTID set"))
}

/// A sign of life: where the source is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heartbeat {
    pub file: String,
    pub position: u64,
}

impl Heartbeat {
    /// Reads both forms; the first has the position in the header, in 32 bits.
    ///
    /// # Errors
    /// If the event is of another type or malformed.
    pub fn parse(event: &Event) -> Result<Self, EventError> {
        if event.event_type() == EventType::HEARTBEAT {
            return Ok(Self {
                file: file_name(event.body())?,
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
                1 => heartbeat.file = file_name(value)?,
                2 => heartbeat.position = Cursor::new(value).lenenc()?,
                _ => {}
            }
        }
    }
}

fn file_name(bytes: &[u8]) -> Result<String, EventError> {
    std::str::from_utf8(bytes)
        .map(str::to_owned)
        .map_err(|_| EventError::Malformed("file name"))
}
