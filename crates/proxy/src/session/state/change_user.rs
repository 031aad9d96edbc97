//! Parses `COM_CHANGE_USER`. Connection pools use it to reset a connection, usually without
//! changing the user.

use crate::packets::protocol::COM_CHANGE_USER;
use crate::packets::response::split_at_nul;

/// The user, default database and collation that a `COM_CHANGE_USER` command requests.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ChangeUserCommand<'c> {
    pub(super) user: &'c [u8],
    pub(super) database: &'c [u8],
    pub(super) collation: Option<u16>,
}

impl<'c> ChangeUserCommand<'c> {
    pub(super) fn parse(payload: &'c [u8]) -> Option<Self> {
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
