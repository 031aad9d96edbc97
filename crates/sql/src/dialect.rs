//! The properties of a server and a session that change how SQL text is split into tokens.

/// The settings under which a server reads SQL text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SqlDialect {
    /// Whether a backslash escapes the next byte in a string (`NO_BACKSLASH_ESCAPES` is off).
    pub backslash_escapes: bool,
    /// Whether double quotes enclose an identifier rather than a string (`ANSI_QUOTES`).
    pub ansi_quotes: bool,
    pub charset: ClientCharset,
    pub version: ServerVersion,
}

impl SqlDialect {
    /// MySQL's default settings, on any supported server.
    pub const DEFAULT: Self = Self {
        backslash_escapes: true,
        ansi_quotes: false,
        charset: ClientCharset::Utf8,
        version: ServerVersion::AnySupported,
    };

    /// Returns whether a backslash is an escape character between these quotes. It never is in an
    /// identifier.
    pub(crate) fn has_escapes_in(self, quote: u8) -> bool {
        self.backslash_escapes && (quote == b'\'' || quote == b'"' && !self.ansi_quotes)
    }
}

/// What is known about the version of the server that reads the text. The version decides which
/// version comments (`/*!80400 … */`) are executed, and whether dollar quotes exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerVersion {
    /// Any supported server. A version comment that only some of them execute becomes a
    /// `SqlToken::ConditionalComment`, and `$tag$` is an identifier, as in MySQL 8.0.
    AnySupported,
    /// The text comes from a server's binlog or `SHOW` output, where every version comment counts
    /// as executed: MySQL logs those that it skipped as plain comments. `$tag$` is an identifier.
    TextFromServer,
    /// A known version, written as in a version comment: 80402 for 8.4.2.
    Exact(u32),
}

impl ServerVersion {
    /// The oldest supported version.
    pub(crate) const OLDEST: u32 = 80030;
    /// The first version with dollar quotes and with six-digit version comments.
    pub(crate) const MYSQL_8_1: u32 = 80100;

    pub(crate) fn has_dollar_quotes(self) -> bool {
        matches!(self, Self::Exact(version) if version >= Self::MYSQL_8_1)
    }
}

/// The value of `character_set_client`, as far as it affects token boundaries.
///
/// `swe7`, which has letters in place of some ASCII punctuation, is read like ASCII.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientCharset {
    /// UTF-8, and every other character set in which a non-ASCII character is never whitespace and
    /// never contains the byte of a quote or a backslash.
    #[default]
    Utf8,
    /// A single-byte character set, such as `latin1`, in which this byte is whitespace.
    WithNoBreakSpace(u8),
    /// `big5`. Here and in the following character sets, the second byte of a character can be that
    /// of a backslash or a backtick.
    Big5,
    /// `gbk` and `gb18030`. The four-byte characters of `gb18030` need no rule, because their only
    /// ASCII bytes are digits.
    Gbk,
    /// `sjis` and `cp932`.
    ShiftJis,
}

impl ClientCharset {
    /// Returns the character set of a collation id, as a login packet or a binlog event carries it.
    #[must_use]
    pub fn from_collation(id: u16) -> Self {
        match id {
            1 | 84 => Self::Big5,
            28 | 87 | 248..=250 => Self::Gbk,
            13 | 88 | 95 | 96 => Self::ShiftJis,
            // latin1.
            5 | 8 | 15 | 31 | 47..=49 | 94 => Self::WithNoBreakSpace(0xa0),
            // latin2, latin5 and latin7.
            2 | 9 | 20 | 21 | 27 | 30 | 41 | 42 | 77..=79 => Self::WithNoBreakSpace(0xa0),
            // armscii8, cp1250, dec8, geostd8, greek and hebrew.
            3 | 16 | 25 | 26 | 32 | 34 | 44 | 64 | 66 | 69..=71 | 92 | 93 | 99 => {
                Self::WithNoBreakSpace(0xa0)
            }
            // cp852, cp866 and keybcs2.
            36 | 37 | 40 | 68 | 73 | 81 => Self::WithNoBreakSpace(0xff),
            _ => Self::Utf8,
        }
    }

    /// Returns the character set with this name, as `@@character_set_client` spells it.
    #[must_use]
    pub fn from_name(name: &[u8]) -> Self {
        match name {
            b"big5" => Self::Big5,
            b"gbk" | b"gb18030" => Self::Gbk,
            b"sjis" | b"cp932" => Self::ShiftJis,
            b"latin1" | b"latin2" | b"latin5" | b"latin7" | b"armscii8" | b"cp1250" | b"dec8"
            | b"geostd8" | b"greek" | b"hebrew" => Self::WithNoBreakSpace(0xa0),
            b"cp852" | b"cp866" | b"keybcs2" => Self::WithNoBreakSpace(0xff),
            _ => Self::Utf8,
        }
    }

    /// Returns whether the byte of a backslash or a backtick can be part of another character.
    #[inline]
    pub(crate) fn can_hide_ascii(self) -> bool {
        matches!(self, Self::Big5 | Self::Gbk | Self::ShiftJis)
    }

    /// Returns the number of bytes at the start of `text` that must be skipped together: 2 for a
    /// character whose second byte could be mistaken for ASCII or for a first byte, and otherwise 1.
    #[inline]
    pub(crate) fn char_len(self, text: &[u8]) -> usize {
        let is_pair = matches!(
            (self, text),
            (Self::Big5, [0xa1..=0xf9, 0x40..=0x7e | 0xa1..=0xfe, ..])
                | (Self::Gbk, [0x81..=0xfe, 0x40..=0x7e | 0x80..=0xfe, ..])
                | (
                    Self::ShiftJis,
                    [0x81..=0x9f | 0xe0..=0xfc, 0x40..=0x7e | 0x80..=0xfc, ..]
                )
        );
        1 + usize::from(is_pair)
    }

    #[inline]
    pub(crate) fn is_space(self, byte: u8) -> bool {
        matches!(byte, b'\t'..=b'\r' | b' ') || self == Self::WithNoBreakSpace(byte)
    }

    /// Returns whether a byte can be part of an unquoted identifier.
    #[inline]
    pub(crate) fn is_identifier_byte(self, byte: u8) -> bool {
        byte.is_ascii_alphanumeric()
            || matches!(byte, b'_' | b'$')
            || !byte.is_ascii() && !self.is_space(byte)
    }
}
