//! A second login of a standalone proxy's client, to a node's port, in which a statement means the same as in the first.

use std::io;

use quorate_mysql_wire::ConnectError;
use quorate_types::NodeId;
use tokio::time::timeout;

use super::authorization::AlterAuthorization;
use crate::backend::BackendConnection;
use crate::backend::port_kind::PortKind;
use crate::backend::proxy::Proxy;
use crate::login::authenticate::ClientAccount;
use crate::packets::frames::LOGIN_STEP_TIMEOUT;
use crate::packets::internal_query::TextRow;
use crate::packets::protocol::COM_INIT_DB;
use crate::session::error::LoginFailure;
use crate::session::relogin::Relogin;
use crate::session::server::BackendSession;
use crate::session::state::SessionState;
use crate::standalone::ProxyPortService;

/// The variables that decide how the statement is read, how its errors are written, and how long it waits.
const CONNECTION_SETTINGS: [&str; 3] = [
    "character_set_client",
    "character_set_results",
    "lock_wait_timeout",
];
/// The errors for a server or an account that has reached its limit of connections.
const CONNECTION_LIMIT_ERRORS: [u16; 3] = [1040, 1203, 1226];

#[derive(Debug, thiserror::Error)]
pub(super) enum SessionCopyError {
    #[error(
        "the primary's node did not accept a second login, which needs applications.host_restrictions to be enforced"
    )]
    NodeUnavailable,
    #[error("the proxy does not know the session's password")]
    UnknownPassword,
    #[error("a second login of the session failed: {0}")]
    Login(LoginFailure),
    #[error("a second login cannot have the session's account, role and settings")]
    OtherContext,
}

impl From<io::Error> for SessionCopyError {
    fn from(_: io::Error) -> Self {
        Self::NodeUnavailable
    }
}

/// The account, role, default database and settings of a session, as its server reports them.
pub(super) struct StatementContext {
    variables: Vec<&'static str>,
    query: String,
    values: TextRow,
}

impl StatementContext {
    /// The inner error is the payload of the server's error packet.
    pub(super) async fn read(
        server: &mut BackendSession,
        settings: &[&'static str],
    ) -> io::Result<Result<Self, Vec<u8>>> {
        let variables = [&CONNECTION_SETTINGS, settings].concat();
        let columns: Vec<_> = ["CURRENT_USER()", "CURRENT_ROLE()", "DATABASE()"]
            .map(str::to_owned)
            .into_iter()
            .chain(variables.iter().map(|name| format!("@@SESSION.{name}")))
            .map(|value| format!("CAST({value} AS BINARY)"))
            .collect();
        let query = format!("SELECT {} LIMIT 1", columns.join(", "));
        let values = server.query_row(&query).await?;
        Ok(values.map(|values| Self {
            variables,
            query,
            values,
        }))
    }

    /// Gives `copy` this context, and verifies the result.
    pub(super) async fn apply(
        &self,
        copy: &mut BackendSession,
        state: &SessionState,
    ) -> Result<(), SessionCopyError> {
        let current = copy.query_row(&self.query).await?.unwrap_or_default();
        let ([_, role, database, values @ ..], [_, current_role, ..]) =
            (&self.values[..], &current[..])
        else {
            return Err(SessionCopyError::OtherContext);
        };
        let sql = |text: &[u8]| state.status.query_payload(text);
        // The server has reported the names in UTF-8. The role can be what gives access to the database.
        let mut commands = vec![sql(b"SET character_set_client = utf8mb4")];
        let other_role = role.as_deref().filter(|_| role != current_role);
        commands.extend(other_role.map(|role| sql(&[b"SET ROLE ", role].concat())));
        commands.extend(
            database
                .iter()
                .map(|name| [&[COM_INIT_DB], &name[..]].concat()),
        );
        for (name, value) in self.variables.iter().zip(values) {
            let value = setting_literal(value.as_deref()).ok_or(SessionCopyError::OtherContext)?;
            commands.push(sql(format!("SET SESSION {name} = {value}").as_bytes()));
        }
        // An account may not set every variable. That matters only if the value differs.
        copy.execute_pipelined(&commands).await?;
        match copy.query_row(&self.query).await? {
            Ok(values) if values == self.values => Ok(()),
            _ => Err(SessionCopyError::OtherContext),
        }
    }
}

/// Returns a literal that means the same in every SQL mode and character set, if the value has one.
fn setting_literal(value: Option<&[u8]>) -> Option<String> {
    let Some(value) = value else {
        return Some("NULL".to_owned());
    };
    let text = str::from_utf8(value)
        .ok()
        .filter(|text| text.is_ascii() && !text.contains(['\'', '\\']))?;
    Some(match text.parse::<u64>() {
        Ok(number) => number.to_string(),
        Err(_) => format!("'{text}'"),
    })
}

/// Logs in to the port of `node`, and replays the session's recorded settings.
pub(super) async fn open_copy(
    proxy: &Proxy,
    account: &ClientAccount,
    state: &SessionState,
    node: NodeId,
) -> Result<BackendSession, SessionCopyError> {
    let parts = &proxy.parts;
    let credential = account.credential(&proxy.migration.passwords);
    let credential = credential.ok_or(SessionCopyError::UnknownPassword)?;
    let target = parts
        .gate_resolver
        .gate_address(node)
        .zip(proxy.route.borrow().epoch);
    let (address, epoch) = target.ok_or(SessionCopyError::NodeUnavailable)?;
    let connect =
        ProxyPortService::Session.connect(&*parts.net, parts.tls.as_ref(), node, &address);
    let io = timeout(LOGIN_STEP_TIMEOUT, connect)
        .await
        .map_err(io::Error::from)??;
    // With TLS the node learns the password, so that the copy survives a switchover.
    let mut account = ClientAccount {
        has_tls: true,
        ..account.clone()
    };
    account.login.database = None;
    AlterAuthorization::request_in(&mut account.login);
    // The node marks and tracks the copy's commits itself.
    let port = PortKind::ReadOnly(None);
    // Inherited settings are not restored, because the query that reads them would pin the copy to its server.
    let (backend, blank) = (
        BackendConnection::primary(io, epoch),
        SessionState::default(),
    );
    let login = Box::pin(Relogin::new(proxy, &port, &account).open(backend, &credential, &blank));
    let mut copy = login.await.map_err(|failure| {
        let is_limited = matches!(&failure, LoginFailure::Connect(ConnectError::Server(error))
            if CONNECTION_LIMIT_ERRORS.contains(&error.code));
        match failure.is_transient() && !is_limited {
            true => SessionCopyError::NodeUnavailable,
            false => SessionCopyError::Login(failure),
        }
    })?;
    copy.execute_pipelined(&state.replay_commands()).await?;
    Ok(copy)
}
