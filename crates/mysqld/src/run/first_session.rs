//! Waits for a newly started mysqld to accept its first connection.

use std::time::Duration;

use quorate_mysql_wire::ConnectOptions;
use quorate_net::{Endpoint, Net};

use crate::host::Host;
use crate::session::control::{ControlError, Session};

const RETRY: Duration = Duration::from_millis(20);

/// An error in opening the first session with a newly started mysqld.
#[derive(Debug, thiserror::Error)]
pub enum FirstSessionError {
    #[error("mysqld exited during startup: {0}")]
    Exited(String),
    #[error("mysqld started but rejected the login")]
    Refused(#[source] ControlError),
}

/// Opens a session as soon as mysqld accepts connections. Has no timeout, because crash recovery
/// can take arbitrarily long. The caller must set one.
pub async fn first_session<H: Host>(
    host: &H,
    process: &H::Process,
    net: &impl Net,
    endpoint: &Endpoint,
    options: &ConnectOptions,
) -> Result<Session, FirstSessionError> {
    let open = async {
        loop {
            match Session::open(net, endpoint, options).await {
                Ok(session) => return Ok(session),
                Err(ControlError::Login { source, .. }) if !source.is_retryable() => {
                    let endpoint = endpoint.clone();
                    let error = ControlError::Login { endpoint, source };
                    return Err(FirstSessionError::Refused(error));
                }
                Err(_) => tokio::time::sleep(RETRY).await,
            }
        }
    };
    tokio::select! {
        biased;
        () = host.exited(process) => {
            let why = host.start_error();
            Err(FirstSessionError::Exited(why.unwrap_or_else(|| "see its error log for the cause".to_owned())))
        }
        result = open => result,
    }
}
