//! The effects of a statement, as far as its text tells.

pub(crate) mod alter;
pub(crate) mod held;
pub(crate) mod kill;
pub(crate) mod names;
pub(crate) mod own_commit;
pub(crate) mod phrases;
pub(crate) mod pin_reason;
pub(crate) mod programs;
pub(crate) mod reading;
pub(crate) mod session_setting;
pub(crate) mod split;
pub(crate) mod statement;

pub(crate) use quorate_binlog::{Token, Tokens};
