//! The session variables that change the value of a generated column, a functional index or a `CHECK` constraint.
//!
//! A replica evaluates these expressions itself, so it needs the values that the writer's session had.

use crate::token::SqlToken;

/// The user variable into which the proxy copies a session's time zone, without its `@`.
pub const TIME_ZONE_VARIABLE: &str = "quorate_time_zone";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExpressionSetting {
    /// Read for each row, so that a transaction can carry it to the replicas.
    TimeZone,
    // An open table keeps the values of the others from the session that opened it, even for other sessions.
    DivPrecision,
    EncryptionMode,
    TimeNames,
}

impl ExpressionSetting {
    pub const ALL: [Self; 4] = [
        Self::TimeZone,
        Self::DivPrecision,
        Self::EncryptionMode,
        Self::TimeNames,
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::TimeZone => "time_zone",
            Self::DivPrecision => "div_precision_increment",
            Self::EncryptionMode => "block_encryption_mode",
            Self::TimeNames => "lc_time_names",
        }
    }

    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|setting| setting.name() == name)
    }

    /// Returns whether an expression with this token may depend on the setting. Any column can be a `TIMESTAMP`.
    #[must_use]
    pub fn may_affect(self, token: SqlToken<'_>) -> bool {
        match self {
            Self::TimeZone => true,
            Self::DivPrecision => token == SqlToken::Symbol(b'/'),
            Self::EncryptionMode => token.is_any(&["aes_encrypt", "aes_decrypt"]),
            Self::TimeNames => {
                token.is_any(&["dayname", "monthname", "date_format", "from_unixtime"])
            }
        }
    }
}
