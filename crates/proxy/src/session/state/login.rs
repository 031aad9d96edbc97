//! The parameters of a client's login, and `COM_CHANGE_USER`. Connection pools use that command to
//! reset a connection, usually without changing the user.

use super::inherited::InheritedSettings;
use super::pins::SessionPins;
use crate::login::authenticate::ClientAccount;
use crate::packets::protocol::CLIENT_MULTI_STATEMENTS;
use crate::packets::protocol::COM_CHANGE_USER;
use crate::packets::response::split_at_nul;
use crate::sql::pin_reason::SessionPinReason;

/// Collation ids of big5, sjis, gbk, cp932 and gb18030. In these character sets a quote or
/// backslash byte can be part of a multibyte character.
const UNSAFE_COLLATIONS: [u8; 11] = [1, 13, 28, 84, 87, 88, 95, 96, 248, 249, 250];

/// The use that `COM_CHANGE_USER` makes of the scramble in the first server's greeting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum FirstScramble {
    #[default]
    Unused,
    /// The client authenticates with `mysql_native_password`, which reuses the scramble.
    Reused,
    /// The client reuses the scramble, but the current server does not know it.
    Outdated,
}

/// The parameters of the client's original login, which is repeated on every new server.
#[derive(Debug, Default)]
pub(super) struct LoginParams {
    user: Vec<u8>,
    collation: u8,
    has_database: bool,
    pub(super) sends_clear_password: bool,
    /// MySQL Connector/Python pings for each new cursor, including the one that sends `ROLLBACK`.
    pub(super) pings_before_statements: bool,
    /// Whether the client is PHP's mysqli, which WordPress uses. PDO has the same library, and looks
    /// like it if the application turns multi-statements off.
    pub(super) is_mysqli: bool,
    scramble: FirstScramble,
}

impl LoginParams {
    pub(super) fn new(account: &ClientAccount) -> Self {
        const SHA1_BYTES: usize = 20;
        let login = &account.login;
        let has_attribute = |name: &str| login.attributes.iter().any(|(_, value)| value == name);
        Self {
            user: login.user.clone().into_bytes(),
            collation: login.collation,
            sends_clear_password: account.is_on_socket() && !account.has_tls,
            pings_before_statements: has_attribute("mysql-connector-python"),
            is_mysqli: has_attribute("mysqlnd")
                && login.capabilities & CLIENT_MULTI_STATEMENTS == 0,
            has_database: login.database.as_ref().is_some_and(|name| !name.is_empty()),
            scramble: match account.proof.response.len() {
                SHA1_BYTES => FirstScramble::Reused,
                _ => FirstScramble::Unused,
            },
        }
    }

    pub(super) fn check_collation(&self, pins: &mut SessionPins) {
        if UNSAFE_COLLATIONS.contains(&self.collation) {
            pins.pin(SessionPinReason::UnsupportedCharset);
        }
    }

    pub(super) fn on_migrated(&mut self) {
        if self.scramble == FirstScramble::Reused {
            self.scramble = FirstScramble::Outdated;
        }
    }

    pub(super) fn is_scramble_outdated(&self) -> bool {
        self.scramble == FirstScramble::Outdated
    }

    /// Pins the session unless the original login can recreate the result of this
    /// `COM_CHANGE_USER`. Returns the default database that must be selected after that login.
    pub(super) fn change_user<'c>(
        &self,
        payload: &'c [u8],
        inherited: &mut InheritedSettings,
        pins: &mut SessionPins,
    ) -> Option<&'c [u8]> {
        let change = ChangeUserCommand::parse(payload).filter(|change| change.user == self.user);
        pins.set_user_changed(change.is_none());
        pins.set_database_unknown(false);
        let change = change?;
        match change.collation.map(u8::try_from) {
            Some(Ok(id)) if UNSAFE_COLLATIONS.contains(&id) => {
                pins.pin(SessionPinReason::UnsupportedCharset)
            }
            Some(Ok(id)) if id == self.collation => {}
            Some(_) if inherited.on_new_collation() => {}
            _ => pins.pin(SessionPinReason::CharsetChanged),
        }
        if change.database.is_empty() && self.has_database {
            pins.pin(SessionPinReason::DatabaseCleared);
        }
        (!change.database.is_empty()).then_some(change.database)
    }
}

/// The user, default database and collation that a `COM_CHANGE_USER` command requests.
#[derive(Debug, PartialEq, Eq)]
struct ChangeUserCommand<'c> {
    user: &'c [u8],
    database: &'c [u8],
    collation: Option<u16>,
}

impl<'c> ChangeUserCommand<'c> {
    fn parse(payload: &'c [u8]) -> Option<Self> {
        let (user, rest) = split_at_nul(payload.strip_prefix(&[COM_CHANGE_USER])?)?;
        let (length, rest) = rest.split_first()?;
        let (_, rest) = rest.split_at_checked(usize::from(*length))?;
        let (database, rest) = split_at_nul(rest)?;
        Some(Self {
            user,
            database,
            collation: rest.first_chunk().copied().map(u16::from_le_bytes),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_user_database_and_collation() {
        let payload = b"\x11web\0\x02xxshop\0\xff\0mysql_native_password\0";
        let parsed = ChangeUserCommand {
            user: b"web",
            database: b"shop",
            collation: Some(255),
        };
        assert_eq!(ChangeUserCommand::parse(payload), Some(parsed));
        for end in 0..12 {
            assert_eq!(ChangeUserCommand::parse(&payload[..end]), None, "{end}");
        }
    }
}
