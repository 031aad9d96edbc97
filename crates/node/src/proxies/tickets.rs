//! The tickets that let a standalone proxy read the effects of its own commits, and of no others.

use quorate_config::Secrets;
use quorate_proxy::{CommitTicket, CommitTicketIssuer};
use quorate_types::{ClusterId, Epoch};
use ring::hmac;

pub(super) struct TicketKey(hmac::Key);

fn message(epoch: Epoch, connection_id: u32) -> String {
    format!("{} {} {connection_id}", epoch.0.leader.term, epoch.0.index)
}

impl TicketKey {
    /// Uses all internal passwords, so that a ticket helps to guess none unless all are weak.
    pub(super) fn new(cluster: ClusterId, secrets: &Secrets) -> Self {
        let passwords = [
            &secrets.control,
            &secrets.capture,
            &secrets.clone,
            &secrets.feed,
        ]
        .map(|secret| secret.expose());
        let material = format!(
            "Quorate: commit tickets of {cluster}\0{}",
            passwords.join("\0")
        );
        Self(hmac::Key::new(hmac::HMAC_SHA256, material.as_bytes()))
    }

    pub(super) fn is_valid(&self, ticket: &[u8], epoch: Epoch, connection_id: u32) -> bool {
        hmac::verify(&self.0, message(epoch, connection_id).as_bytes(), ticket).is_ok()
    }
}

impl CommitTicketIssuer for TicketKey {
    fn issue(&self, epoch: Epoch, connection_id: u32) -> CommitTicket {
        let tag = hmac::sign(&self.0, message(epoch, connection_id).as_bytes());
        tag.as_ref().try_into().expect("a SHA-256 tag has 32 bytes")
    }
}
