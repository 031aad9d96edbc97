//! Sessions with a running server, and what is asked and ordered in them.

pub(crate) mod accounts;
pub(crate) mod applier;
pub(crate) mod blocked_logins;
pub(crate) mod channels;
pub(crate) mod client_accounts;
pub(crate) mod clone;
pub(crate) mod control;
pub(crate) mod events;
pub(crate) mod filters;
pub(crate) mod first_data;
pub(crate) mod following;
pub(crate) mod new_account;
pub(crate) mod open_transactions;
pub(crate) mod password_hash;
pub(crate) mod preflight;
pub(crate) mod recomputed;
pub(crate) mod replication;
pub(crate) mod routines;
pub(crate) mod second_passwords;
pub(crate) mod shared_settings;
pub(crate) mod source;
pub(crate) mod switch;
pub(crate) mod unlogged;
pub(crate) mod unnamed_settings;
pub(crate) mod verify;
pub(crate) mod views;
