//! Opens the MySQL sessions of the commands that read restored data.

use std::sync::Arc;

use quorate_migration::SessionFactory;
use quorate_mysql_wire::ConnectOptions;
use quorate_mysqld::AdminSession;
use quorate_net::{Endpoint, TokioNet};

pub(crate) fn sessions(address: Endpoint, login: ConnectOptions) -> SessionFactory {
    Arc::new(move || {
        let (address, login) = (address.clone(), login.clone());
        Box::pin(async move { AdminSession::open(&TokioNet, &address, &login).await })
    })
}

/// The server on restored data checks no passwords.
pub(crate) fn restored_sessions(socket: Endpoint) -> SessionFactory {
    let login = ConnectOptions {
        user: "root".to_owned(),
        ..ConnectOptions::default()
    };
    sessions(socket, login)
}
