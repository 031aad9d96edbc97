//! The tickets that let a standalone proxy read the effects of its own commits, and run its own schema changes.

use quorate_config::Secrets;
use quorate_proxy::{CommitTicket, CommitTicketIssuer};
use quorate_types::{ClusterId, Epoch, SchemaChangeSpec};
use ring::hmac;

pub(super) struct TicketKey(hmac::Key);

fn message(epoch: Epoch, connection_id: u32) -> String {
    format!("{} {} {connection_id}", epoch.0.leader.term, epoch.0.index)
}

/// The prefix keeps the message apart from that of a commit ticket, and the lengths keep its parts apart.
fn alter_message(claim: &str, alteration: &SchemaChangeSpec) -> String {
    let SchemaChangeSpec {
        schema,
        table,
        change,
        settings,
    } = alteration;
    let settings = settings
        .iter()
        .flat_map(|(name, value)| [name.as_str(), value]);
    let parts = [claim, schema, table, change].into_iter().chain(settings);
    parts.fold("alter".to_owned(), |text, part| {
        text + &format!(" {} ", part.len()) + part
    })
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

    /// Signs the ticket of a schema change. Its holder may wait for the change, stop it, and start it before `start_by_ms`.
    pub(super) fn sign_alter(
        &self,
        ticket: &str,
        start_by_ms: u64,
        alteration: &SchemaChangeSpec,
    ) -> String {
        let claim = format!("{start_by_ms} {ticket}");
        let tag = hmac::sign(&self.0, alter_message(&claim, alteration).as_bytes());
        format!("{} {claim}", hex::encode(tag.as_ref()))
    }

    /// Returns the ticket and the time that [`Self::sign_alter`] has signed for this change.
    pub(super) fn verify_alter<'t>(
        &self,
        signed: &'t str,
        alteration: &SchemaChangeSpec,
    ) -> Option<(&'t str, u64)> {
        let (tag, claim) = signed.split_once(' ')?;
        let tag = hex::decode(tag).ok()?;
        hmac::verify(&self.0, alter_message(claim, alteration).as_bytes(), &tag).ok()?;
        let (start_by_ms, ticket) = claim.split_once(' ')?;
        Some((ticket, start_by_ms.parse().ok()?))
    }
}

impl CommitTicketIssuer for TicketKey {
    fn issue(&self, epoch: Epoch, connection_id: u32) -> CommitTicket {
        let tag = hmac::sign(&self.0, message(epoch, connection_id).as_bytes());
        tag.as_ref().try_into().expect("a SHA-256 tag has 32 bytes")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alter_ticket_is_valid_only_for_its_own_change() {
        let key = TicketKey(hmac::Key::new(hmac::HMAC_SHA256, b"key"));
        let spec = |[schema, table, change, mode]: [&str; 4]| SchemaChangeSpec {
            schema: schema.to_owned(),
            table: table.to_owned(),
            change: change.to_owned(),
            settings: [("sql_mode".to_owned(), mode.to_owned())].into(),
        };
        let own = spec(["a b", "t", "FORCE", ""]);
        let signed = key.sign_alter("1-2-3", 7, &own);
        assert_eq!(key.verify_alter(&signed, &own), Some(("1-2-3", 7)));
        for other in [
            ["a", "b t", "FORCE", ""],
            ["a b", "t", "DROP n", ""],
            ["a b", "t", "FORCE", "ANSI"],
        ] {
            assert_eq!(key.verify_alter(&signed, &spec(other)), None);
        }
        for forged in [
            &signed.replace(" 7 ", " 8 "),
            &signed.replace("-3", "-4"),
            " 7 1-2-3",
            "aé 7 1",
            "",
        ] {
            assert_eq!(key.verify_alter(forged, &own), None);
        }
    }
}
