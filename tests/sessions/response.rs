//! Parses MySQL server responses, keeping every detail that a client library exposes.

use std::fmt;

pub(crate) const MORE_RESULTS: u16 = 1 << 3;
pub(crate) const READ_ONLY_TRANSACTION: u16 = 1 << 13;
/// Status flags that describe the session: in transaction, autocommit, cursor exists, no backslash
/// escapes, and read-only transaction. Other flags, such as those about index use, are not
/// compared.
const SESSION_STATUS_FLAGS: u16 = 1 | 1 << 1 | 1 << 6 | 1 << 9 | READ_ONLY_TRANSACTION;

/// A server's response to a command, or the reason why there was none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    Ok {
        rows: u64,
        id: u64,
        status: u16,
        warnings: u16,
        info: String,
    },
    ResultSet {
        columns: Vec<ColumnDefinition>,
        rows: Vec<Vec<Option<String>>>,
        status: u16,
        warnings: u16,
    },
    Prepared {
        parameters: Vec<ColumnDefinition>,
        columns: Vec<ColumnDefinition>,
    },
    Error {
        code: u16,
        state: String,
        text: String,
    },
    /// The connection was closed or refused, for the given reason.
    ConnectionLost(String),
    /// The command was skipped because its statement had not been prepared successfully.
    NotSent,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ColumnDefinition {
    /// The schema, table alias, original table, column alias and original column name.
    pub(crate) names: [String; 5],
    pub(crate) charset: u16,
    pub(crate) length: u32,
    pub(crate) kind: u8,
    pub(crate) flags: u16,
    pub(crate) decimals: u8,
}

impl fmt::Display for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ok {
                rows,
                id,
                status,
                warnings,
                info,
            } => write!(
                f,
                "OK, {rows} rows, id {id}, flags {status:#x}, {warnings} warnings {info}"
            ),
            Self::ResultSet {
                columns,
                rows,
                status,
                warnings,
            } => {
                let columns: Vec<_> = columns.iter().map(ToString::to_string).collect();
                let rows: Vec<_> = rows.iter().map(|row| format_row(row)).collect();
                let (columns, rows) = (columns.join(", "), rows.join(" "));
                write!(
                    f,
                    "[{columns}] {rows}, flags {status:#x}, {warnings} warnings"
                )
            }
            Self::Prepared {
                parameters,
                columns,
            } => {
                let columns: Vec<_> = columns.iter().map(ToString::to_string).collect();
                let columns = columns.join(", ");
                write!(f, "prepared, {} parameters, [{columns}]", parameters.len())
            }
            Self::Error { code, state, text } => write!(f, "error {code} ({state}): {text}"),
            Self::ConnectionLost(reason) => write!(f, "connection lost: {reason}"),
            Self::NotSent => write!(f, "not sent"),
        }
    }
}

impl Response {
    /// Returns a normalized text for comparing responses. It omits the types of columns that are
    /// NULL in every row, because servers may report different types for a user variable that was
    /// read but never set.
    pub(crate) fn normalized(&self) -> String {
        /// `ER_UNKNOWN_STMT_HANDLER`. Its message contains a statement id, which differs between
        /// servers.
        const UNKNOWN_STATEMENT: u16 = 1243;
        let mut response = self.clone();
        if let Self::Error { code, text, .. } = &mut response
            && *code == UNKNOWN_STATEMENT
        {
            text.clear();
        }
        if let Self::ResultSet { columns, rows, .. } = &mut response
            && !rows.is_empty()
        {
            for (index, column) in columns.iter_mut().enumerate() {
                if rows.iter().all(|row| row[index].is_none()) {
                    *column = ColumnDefinition {
                        names: column.names.clone(),
                        ..ColumnDefinition::default()
                    };
                }
            }
        }
        response.to_string()
    }
}

fn format_row(row: &[Option<String>]) -> String {
    let values: Vec<_> = row
        .iter()
        .map(|value| value.as_deref().unwrap_or("NULL"))
        .collect();
    format!("({})", values.join(", "))
}

impl fmt::Display for ColumnDefinition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            names,
            charset,
            length,
            kind,
            flags,
            decimals,
        } = self;
        write!(
            f,
            "{} type {kind} from {}.{}, {charset}/{length}/{flags:#x}/{decimals}",
            names[3], names[0], names[1]
        )
    }
}

/// A cursor that reads values from the front of a MySQL packet.
pub(crate) struct PacketReader<'p>(pub(crate) &'p [u8]);

impl<'p> PacketReader<'p> {
    pub(crate) fn bytes(&mut self, count: usize) -> Option<&'p [u8]> {
        let (bytes, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(bytes)
    }

    /// Reads a little-endian integer of up to eight bytes.
    pub(crate) fn fixed_int(&mut self, bytes: usize) -> Option<u64> {
        let bytes = self.bytes(bytes)?.iter().rev();
        Some(bytes.fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn u16(&mut self) -> Option<u16> {
        self.fixed_int(2)?.try_into().ok()
    }

    /// Reads a length-encoded integer.
    pub(crate) fn lenenc_int(&mut self) -> Option<u64> {
        match self.fixed_int(1)? {
            0xfc => self.fixed_int(2),
            0xfd => self.fixed_int(3),
            0xfe => self.fixed_int(8),
            small => Some(small),
        }
    }

    pub(crate) fn lenenc_string(&mut self) -> Option<String> {
        let length = self.lenenc_int()?.try_into().ok()?;
        Some(self.bytes(length)?.escape_ascii().to_string())
    }

    pub(crate) fn parse_ok(mut self) -> Option<Response> {
        self.fixed_int(1)?;
        let (rows, id) = (self.lenenc_int()?, self.lenenc_int()?);
        let (status, warnings) = (self.u16()?, self.u16()?);
        // mysqld always sends the info string with a length prefix, regardless of the client's
        // capabilities.
        let info = match self.0.is_empty() {
            true => String::new(),
            false => self.lenenc_string()?,
        };
        Some(Response::Ok {
            rows,
            id,
            status: status & (SESSION_STATUS_FLAGS | MORE_RESULTS),
            warnings,
            info,
        })
    }

    /// Parses the packet that ends a result set, and returns its status flags and warning count.
    pub(crate) fn parse_eof(mut self, deprecates_eof: bool) -> Option<(u16, u16)> {
        self.fixed_int(1)?;
        let (status, warnings) = match deprecates_eof {
            true => {
                self.lenenc_int()?;
                self.lenenc_int()?;
                (self.u16()?, self.u16()?)
            }
            false => {
                let warnings = self.u16()?;
                (self.u16()?, warnings)
            }
        };
        Some((status & (SESSION_STATUS_FLAGS | MORE_RESULTS), warnings))
    }

    pub(crate) fn parse_error(mut self) -> Option<Response> {
        self.fixed_int(1)?;
        let code = self.u16()?;
        let mut state = String::new();
        if self.0.first() == Some(&b'#') {
            state = String::from_utf8_lossy(&self.bytes(6)?[1..]).into_owned();
        }
        let text = self.0.escape_ascii().to_string();
        Some(Response::Error { code, state, text })
    }

    pub(crate) fn parse_column(mut self) -> Option<ColumnDefinition> {
        self.lenenc_string()?;
        let names = [
            self.lenenc_string()?,
            self.lenenc_string()?,
            self.lenenc_string()?,
            self.lenenc_string()?,
            self.lenenc_string()?,
        ];
        self.lenenc_int()?;
        Some(ColumnDefinition {
            names,
            charset: self.u16()?,
            length: self.fixed_int(4)?.try_into().ok()?,
            kind: self.fixed_int(1)?.try_into().ok()?,
            flags: self.u16()?,
            decimals: self.fixed_int(1)?.try_into().ok()?,
        })
    }

    pub(crate) fn parse_text_row(
        mut self,
        columns: &[ColumnDefinition],
    ) -> Option<Vec<Option<String>>> {
        let mut row = Vec::new();
        for _ in columns {
            row.push(match self.0.first() {
                Some(0xfb) => {
                    self.fixed_int(1)?;
                    None
                }
                _ => Some(self.lenenc_string()?),
            });
        }
        Some(row)
    }

    /// Parses a row in the binary protocol, which prepared statements use.
    pub(crate) fn parse_binary_row(
        mut self,
        columns: &[ColumnDefinition],
    ) -> Option<Vec<Option<String>>> {
        self.fixed_int(1)?;
        let nulls = self.bytes((columns.len() + 9) / 8)?;
        let mut row = Vec::new();
        for (index, column) in columns.iter().enumerate() {
            let bit = index + 2;
            let is_null = nulls[bit / 8] & 1 << (bit % 8) != 0;
            row.push(match is_null {
                true => None,
                false => Some(self.binary_value(column)?),
            });
        }
        Some(row)
    }

    fn binary_value(&mut self, column: &ColumnDefinition) -> Option<String> {
        const UNSIGNED: u16 = 1 << 5;
        let bytes = match column.kind {
            1 => 1,
            2 | 13 => 2,
            3 | 9 => 4,
            8 => 8,
            4 => return Some(self.bytes(4)?.escape_ascii().to_string()),
            5 => return Some(self.bytes(8)?.escape_ascii().to_string()),
            // Temporal values have a length prefix, like strings.
            _ => return self.lenenc_string(),
        };
        let number = self.fixed_int(bytes)?;
        let unused = 64 - 8 * bytes as u32;
        match column.flags & UNSIGNED {
            0 => Some((number.cast_signed() << unused >> unused).to_string()),
            _ => Some(number.to_string()),
        }
    }
}
