//! Parses `COM_CHANGE_USER`. Connection pools use it to reset a connection, usually without
//! changing the user.

use crate::packets::answer::until_zero;
use crate::packets::protocol::COM_CHANGE_USER;

/// The user, default database and collation that a `COM_CHANGE_USER` command requests.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ChangeOfUser<'c> {
    pub(super) user: &'c [u8],
    pub(super) database: &'c [u8],
    pub(super) collation: Option<u16>,
}

impl<'c> ChangeOfUser<'c> {
    pub(super) fn parse(payload: &'c [u8]) -> Option<Self> {
        let (user, rest) = until_zero(payload.strip_prefix(&[COM_CHANGE_USER])?)?;
        let (length, rest) = rest.split_first()?;
        let (_, rest) = rest.split_at_checked(usize::from(*length))?;
        let (database, rest) = until_zero(rest)?;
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
    fn a_command_tells_who_asks_for_what() {
        let payload = b"\x11web\0\x02xxshop\0\xff\0mysql_native_password\0";
        let parsed = ChangeOfUser {
            user: b"web",
            database: b"shop",
            collation: Some(255),
        };
        assert_eq!(ChangeOfUser::parse(payload), Some(parsed));
        for end in 0..12 {
            assert_eq!(ChangeOfUser::parse(&payload[..end]), None, "{end}");
        }
    }
}
