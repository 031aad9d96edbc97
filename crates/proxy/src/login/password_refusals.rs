//! Recognizes the clients that would give up their login if a standalone proxy asked for their password without TLS.
//!
//! That depends on a driver option which the handshake does not show, so only the driver's default and its earlier
//! behaviour are known.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use quorate_mysql_wire::HandshakeResponse;

const ENTRIES_MAX: usize = 1024;
const ATTRIBUTE_CHARS_MAX: usize = 64;
/// The first version of mysql2 for Node.js that needs `allowPublicKeyRetrieval`.
const STRICT_MYSQL2: [u32; 2] = [3, 26];

/// The user name, driver name and driver version of each client that was asked for its password, and has not sent it.
#[derive(Debug, Default)]
pub(crate) struct PasswordRefusals(Mutex<BTreeSet<[String; 3]>>);

fn client_key(login: &HandshakeResponse) -> [String; 3] {
    let attribute = |wanted: &str| {
        let values = login.attributes.iter().filter(|(name, _)| name == wanted);
        values
            .flat_map(|(_, value)| value.chars())
            .take(ATTRIBUTE_CHARS_MAX)
            .collect()
    };
    [
        login.user.clone(),
        attribute("_client_name"),
        attribute("_client_version"),
    ]
}

/// Covers the drivers that use neither TLS nor public key retrieval by default.
fn refuses_by_default(driver: &str, version: &str, is_on_socket: bool) -> bool {
    let numbers = version
        .split('.')
        .map_while(|number| number.parse::<u32>().ok());
    match driver {
        "Node-MySQL-2" => !is_on_socket && numbers.ge(STRICT_MYSQL2),
        "MariaDB connector/Node" | "MariaDB Connector/J" => true,
        _ => false,
    }
}

impl PasswordRefusals {
    pub(crate) fn would_refuse(&self, login: &HandshakeResponse, is_on_socket: bool) -> bool {
        let key = client_key(login);
        refuses_by_default(&key[1], &key[2], is_on_socket)
            || !is_on_socket && self.0.lock().contains(&key)
    }

    /// Counts the client as refusing until [`Self::on_password_received`], so that a pool loses only one login.
    pub(crate) fn on_password_requested(&self, login: &HandshakeResponse) {
        let mut clients = self.0.lock();
        if clients.len() < ENTRIES_MAX {
            clients.insert(client_key(login));
        }
    }

    pub(crate) fn on_password_received(&self, login: &HandshakeResponse) {
        self.0.lock().remove(&client_key(login));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_newer_mysql2_refuses_and_only_on_tcp() {
        for (version, expected) in [
            ("3.9.7", false),
            ("3.25.0", false),
            ("", false),
            ("3.26.1", true),
            ("4.0.0-rc", true),
        ] {
            assert_eq!(refuses_by_default("Node-MySQL-2", version, false), expected);
            assert!(!refuses_by_default("Node-MySQL-2", version, true));
        }
    }
}
