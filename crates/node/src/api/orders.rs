//! Describes admin requests and identifies who sent them, for the cluster's event timeline.

use quorate_net::Caller;
use quorate_wire::v1::alter_table_request::Order as AlterOrder;
use quorate_wire::v1::{AlterTableRequest, FollowRequest, OrderedBy};

/// Maximum length of a client-supplied text, in characters: longer than any name, but short enough
/// for one line.
const TEXT_MAX: usize = 100;

/// Returns the requester's identity, with the certificate name and address taken from the
/// connection. A request forwarded by another node keeps the identity that this other node filled
/// in.
pub(super) fn ordered_by(caller: &Caller, told: Option<OrderedBy>) -> Option<OrderedBy> {
    let told = told.unwrap_or_default();
    if !caller.is_command() && !told.address.is_empty() {
        return Some(told);
    }
    let address = caller.address();
    Some(OrderedBy {
        user: told.user,
        certificate: caller.common_name().unwrap_or_default(),
        address: address.map_or_else(|| "an unknown address".to_owned(), |at| at.to_string()),
    })
}

/// Describes an online schema change request for the timeline.
pub(super) fn in_words(request: &AlterTableRequest) -> String {
    let (schema, table, change) = (&request.schema, &request.table, &request.change);
    match request.order() {
        AlterOrder::Start => plain(&format!("admin request: alter {schema}.{table}: {change}")),
        AlterOrder::Pause => "admin request: pause the online schema change".to_owned(),
        AlterOrder::Resume => "admin request: resume the online schema change".to_owned(),
        AlterOrder::Stop | AlterOrder::Unspecified => {
            "admin request: stop the online schema change".to_owned()
        }
    }
}

/// Describes a `quorate follow` request for the timeline. Returns `None` if the request only
/// queries the state.
pub(super) fn writer_in_words(request: &FollowRequest) -> Option<String> {
    if let Some(gtid) = &request.skip {
        return Some(plain(&format!("admin request: skip source transaction {gtid}")));
    }
    let following = request.change.as_ref()?.following.as_ref();
    Some(match following.map(|one| one.source.as_ref()) {
        None => "admin request: allow client writes".to_owned(),
        Some(None) => "admin request: stop client writes".to_owned(),
        Some(Some(source)) => plain(&format!("admin request: follow {}", source.addresses.join(", "))),
    })
}

/// Formats the requester's certificate, address and user name for display.
pub(super) fn who(by: Option<&OrderedBy>) -> String {
    let Some(by) = by else {
        return "unknown requester".to_owned();
    };
    let mut text = match by.certificate.as_str() {
        "" => "without TLS".to_owned(),
        name => format!("certificate {}", plain(name)),
    };
    text += &format!(", from {}", plain(&by.address));
    if !by.user.is_empty() {
        text += &format!(", user {}", plain(&by.user));
    }
    text
}

/// Makes untrusted text safe to display: truncates it and replaces control characters, including
/// line breaks, with `?`.
fn plain(text: &str) -> String {
    let letters = text.chars().take(TEXT_MAX);
    letters
        .map(|letter| if letter.is_control() { '?' } else { letter })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn by(user: &str, certificate: &str, address: &str) -> OrderedBy {
        OrderedBy {
            user: user.to_owned(),
            certificate: certificate.to_owned(),
            address: address.to_owned(),
        }
    }

    #[test]
    fn who_gave_an_order_is_one_short_line() {
        for (by, wanted) in [
            (
                by("alice@desk", "", "127.0.0.1"),
                "without TLS, from 127.0.0.1, user alice@desk",
            ),
            (by("", "ops", "10.0.0.7"), "certificate ops, from 10.0.0.7"),
            (
                by("a\n\x1b[31m<b>", "ops", "::1"),
                "certificate ops, from ::1, user a??[31m<b>",
            ),
        ] {
            assert_eq!(who(Some(&by)), wanted);
        }
        assert!(who(Some(&by(&"ä".repeat(9999), "", ""))).chars().count() < 200);
    }

    #[test]
    fn an_order_that_is_passed_on_stays_that_of_its_giver() {
        let unknown = Caller::default();
        let first = ordered_by(&unknown, Some(by("alice@desk", "", ""))).unwrap();
        assert_eq!(first, by("alice@desk", "", "an unknown address"));
        let passed_on = by("alice@desk", "ops", "10.0.0.7");
        assert_eq!(
            ordered_by(&unknown, Some(passed_on.clone())),
            Some(passed_on)
        );
    }
}
