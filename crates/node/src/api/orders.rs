//! Who gives an order, for the timeline.

use quorate_net::Caller;
use quorate_wire::v1::alter_table_request::Order as AlterOrder;
use quorate_wire::v1::{AlterTableRequest, FollowRequest, OrderedBy};

/// Longer than any name, and short enough for a line.
const TEXT_MAX: usize = 100;

/// With what the connection shows of the client. Another node that passes an order on has looked already.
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

pub(super) fn in_words(request: &AlterTableRequest) -> String {
    let (schema, table, change) = (&request.schema, &request.table, &request.change);
    match request.order() {
        AlterOrder::Start => plain(&format!("order: alter {schema}.{table}: {change}")),
        AlterOrder::Pause => "order: pause the change of a table".to_owned(),
        AlterOrder::Resume => "order: resume the change of a table".to_owned(),
        AlterOrder::Stop | AlterOrder::Unspecified => {
            "order: stop the change of a table".to_owned()
        }
    }
}

/// None if it only asks.
pub(super) fn writer_in_words(request: &FollowRequest) -> Option<String> {
    if let Some(gtid) = &request.skip {
        return Some(plain(&format!("order: skip {gtid} of the source")));
    }
    let following = request.change.as_ref()?.following.as_ref();
    Some(match following.map(|one| one.source.as_ref()) {
        None => "order: let clients write".to_owned(),
        Some(None) => "order: stop the writes of clients".to_owned(),
        Some(Some(source)) => plain(&format!("order: follow {}", source.addresses.join(", "))),
    })
}

/// In words for people.
pub(super) fn who(by: Option<&OrderedBy>) -> String {
    let Some(by) = by else {
        return "not known".to_owned();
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

/// Of a text that anybody may have sent: one line, and not a long one.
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
