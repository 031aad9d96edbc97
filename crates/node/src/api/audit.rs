//! Describes admin requests and identifies who sent them, for the cluster's event timeline.

use quorate_net::CallerIdentity;
use quorate_wire::v1::alter_table_request::Order as AlterOrder;
use quorate_wire::v1::{AlterTableRequest, FollowRequest, OrderedBy};

/// Maximum length of a client-supplied text, in characters: longer than any name, but short enough
/// for one line.
const MAX_TEXT_CHARS: usize = 100;

/// Returns the requester's identity, with the certificate name and address taken from the
/// connection. A request forwarded by another node keeps the identity that this other node filled
/// in.
pub(super) fn identify_requester(
    caller: &CallerIdentity,
    claimed: Option<OrderedBy>,
) -> Option<OrderedBy> {
    let claimed = claimed.unwrap_or_default();
    if !caller.is_cli() && !claimed.address.is_empty() {
        return Some(claimed);
    }
    let address = caller.address();
    Some(OrderedBy {
        user: claimed.user,
        certificate: caller.common_name().unwrap_or_default(),
        address: address.map_or_else(|| "an unknown address".to_owned(), |ip| ip.to_string()),
    })
}

/// Describes an online schema change request for the timeline.
pub(super) fn describe_alter_request(request: &AlterTableRequest) -> String {
    let (schema, table) = (&request.schema, &request.table);
    let change = quorate_sql::without_literals(&request.change);
    match request.order() {
        AlterOrder::Start => sanitize(&format!("alter {schema}.{table}: {change}")),
        AlterOrder::Pause => "pause the online schema change".to_owned(),
        AlterOrder::Resume => "resume the online schema change".to_owned(),
        AlterOrder::Stop | AlterOrder::Unspecified => "stop the online schema change".to_owned(),
    }
}

/// Describes a `quorate follow` request for the timeline. Returns `None` if the request only
/// queries the state.
pub(super) fn describe_follow_request(request: &FollowRequest) -> Option<String> {
    if let Some(gtid) = &request.skip {
        return Some(sanitize(&format!("skip source transaction {gtid}")));
    }
    let following = request.change.as_ref()?.following.as_ref();
    Some(match following.map(|following| following.source.as_ref()) {
        None => "allow client writes".to_owned(),
        Some(None) => "stop client writes".to_owned(),
        Some(Some(source)) => sanitize(&format!("follow {}", source.addresses.join(", "))),
    })
}

/// Formats the requester's certificate, address and user name for display.
pub(super) fn describe_requester(by: Option<&OrderedBy>) -> String {
    let Some(by) = by else {
        return "unknown requester".to_owned();
    };
    let mut text = match by.certificate.as_str() {
        "" => "without TLS".to_owned(),
        name => format!("certificate {}", sanitize(name)),
    };
    text += &format!(", from {}", sanitize(&by.address));
    if !by.user.is_empty() {
        text += &format!(", user {}", sanitize(&by.user));
    }
    text
}

/// Makes untrusted text safe to display: truncates it and replaces control characters, including
/// line breaks, with `?`.
fn sanitize(text: &str) -> String {
    let chars = text.chars().take(MAX_TEXT_CHARS);
    chars
        .map(|c| if c.is_control() { '?' } else { c })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requester(user: &str, certificate: &str, address: &str) -> OrderedBy {
        OrderedBy {
            user: user.to_owned(),
            certificate: certificate.to_owned(),
            address: address.to_owned(),
        }
    }

    #[test]
    fn describes_requester_in_one_short_line() {
        for (by, expected) in [
            (
                requester("alice@desk", "", "127.0.0.1"),
                "without TLS, from 127.0.0.1, user alice@desk",
            ),
            (
                requester("", "ops", "10.0.0.7"),
                "certificate ops, from 10.0.0.7",
            ),
            (
                requester("a\n\x1b[31m<b>", "ops", "::1"),
                "certificate ops, from ::1, user a??[31m<b>",
            ),
        ] {
            assert_eq!(describe_requester(Some(&by)), expected);
        }
        assert!(
            describe_requester(Some(&requester(&"ä".repeat(9999), "", "")))
                .chars()
                .count()
                < 200
        );
    }

    #[test]
    fn forwarded_request_keeps_original_requester() {
        let unknown = CallerIdentity::default();
        let first = identify_requester(&unknown, Some(requester("alice@desk", "", ""))).unwrap();
        assert_eq!(first, requester("alice@desk", "", "an unknown address"));
        let forwarded = requester("alice@desk", "ops", "10.0.0.7");
        assert_eq!(
            identify_requester(&unknown, Some(forwarded.clone())),
            Some(forwarded)
        );
    }
}
