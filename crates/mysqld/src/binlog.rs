//! The binlog files of a server that does not run: what they hold beyond what was accepted, and its removal.

pub(crate) mod files;
pub(crate) mod inert;
pub(crate) mod inspect;
pub(crate) mod judged;
pub(crate) mod kept_cuts;
pub(crate) mod names;
pub(crate) mod repair;
pub(crate) mod resume;
pub(crate) mod scan;
