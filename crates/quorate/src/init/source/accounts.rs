//! Finds the accounts that could not log in to a cluster, and proposes an additional one for each such user.
//!
//! A node admits a client of another machine only if the client's address matches the same accounts of its user as the
//! node's own address does. One account must therefore cover the client and all nodes, and no other may match only the client.

use std::fmt::Write as _;
use std::net::Ipv4Addr;

use quorate_mysql_wire::HostPattern;
use quorate_mysqld::{AdminSession, PreflightFinding, ServerAccount, Severity};

use super::addresses::{MachineAddresses, resolve};

/// A wider subnet is no better than `'%'`.
const PREFIX_BITS_MIN: u32 = 8;
const TRANSPARENT: &str = "set applications.host_restrictions = \"transparent\"";
/// The inspecting account may not see all such objects.
const UNLESS_DEFINER: &str = "unless it is the DEFINER of a view, trigger, routine or event";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Subnet {
    first: u32,
    bits: u32,
}

impl Subnet {
    fn new(address: Ipv4Addr, bits: u32) -> Self {
        let mask = u32::MAX.checked_shl(32 - bits).unwrap_or(0);
        let first = address.to_bits() & mask;
        Self { first, bits }
    }

    /// Parses an address, a subnet, or a pattern such as `10.0.%`.
    fn from_host(host: &str) -> Option<Self> {
        if let HostPattern::Network { address, mask } = HostPattern::parse(host) {
            return Some(Self::new(address, mask.count_ones()));
        }
        let start = host.trim_end_matches(".%");
        let octets = start.split('.').count().min(4);
        let address = format!("{start}{}", ".0".repeat(4 - octets)).parse().ok()?;
        (start != host).then(|| Self::new(address, 8 * octets as u32))
    }

    /// Returns the smallest subnet that contains both.
    fn union(self, other: Self) -> Self {
        let common = (self.first ^ other.first).leading_zeros();
        Self::new(self.first.into(), common.min(self.bits).min(other.bits))
    }

    fn hosts_mask(self) -> u32 {
        u32::MAX.checked_shr(self.bits).unwrap_or(0)
    }

    fn to_host(self) -> String {
        let (first, mask) = (
            Ipv4Addr::from(self.first),
            Ipv4Addr::from(!self.hosts_mask()),
        );
        match self.bits {
            32 => first.to_string(),
            _ => format!("{first}/{mask}"),
        }
    }

    fn describe_clients(self) -> String {
        let [first, last] = [self.first, self.first | self.hosts_mask()].map(Ipv4Addr::from);
        let count = u64::from(self.hosts_mask()) + 1;
        format!("anyone with its password at {first} to {last} ({count} addresses)")
    }
}

fn is_local(account: &ServerAccount) -> bool {
    let host = account.host.to_ascii_lowercase();
    ["localhost", "::1"].contains(&host.as_str()) || host.starts_with("127.")
}

/// Returns whether the account's host is an address pattern, which would still match its clients but not the nodes.
fn must_be_dropped(account: &ServerAccount) -> bool {
    !is_local(account) && HostPattern::parse(&account.host) != HostPattern::Name
}

fn covers_nodes(account: &ServerAccount, addresses: &MachineAddresses) -> bool {
    let pattern = HostPattern::parse(&account.host);
    let matches = |address: &Ipv4Addr| pattern.matches(Some((*address).into())) == Some(true);
    let servers = addresses.servers.as_ref();
    pattern == HostPattern::Any || servers.is_some_and(|servers| servers.iter().all(matches))
}

/// Returns whether every client of `narrow` is known to match `wide` too.
fn covers_clients(wide: &ServerAccount, narrow: &ServerAccount) -> bool {
    let subnets = Subnet::from_host(&wide.host).zip(Subnet::from_host(&narrow.host));
    HostPattern::parse(&wide.host) == HostPattern::Any
        || subnets.is_some_and(|(wide, narrow)| wide.union(narrow) == wide)
}

/// Returns the remedy for an account that must not become reachable from more machines.
fn reason_against_a_copy(account: &ServerAccount) -> Option<&'static str> {
    Some(match account.user.as_str() {
        "root" | "debian-sys-maint" => {
            "use it only on a node, with `quorate sql --local`. For administration, run `quorate account --dba`"
        }
        _ if account.plugin == "auth_socket" => {
            "auth_socket works only on mysqld's own socket. Give the application an account with a password"
        }
        "" => {
            "an anonymous account is unsafe in a network. Give the application an account of its own"
        }
        _ if !account.has_password => "it has no password. Set one, and run this command again",
        _ => return None,
    })
}

#[derive(Default)]
pub(super) struct AccountReview {
    pub(super) problems: Vec<PreflightFinding>,
    pub(super) sql: String,
}

pub(super) async fn review(
    session: &mut AdminSession,
    accounts: &[ServerAccount],
    addresses: &MachineAddresses,
) -> anyhow::Result<AccountReview> {
    let mut review = AccountReview::default();
    for of_user in accounts.chunk_by(|a, b| a.user == b.user) {
        let working = of_user.iter().find(|it| covers_nodes(it, addresses));
        let mut failing = Vec::new();
        for account in of_user.iter().filter(|it| !covers_nodes(it, addresses)) {
            match (reason_against_a_copy(account), working) {
                (_, Some(other)) if must_be_dropped(account) => {
                    let remedy = match covers_clients(other, account) {
                        true => format!(
                            "{TRANSPARENT}. Or drop it, {UNLESS_DEFINER}, so that its clients log in as {other}"
                        ),
                        false => TRANSPARENT.to_owned(),
                    };
                    review.add(&[account], remedy);
                }
                (Some(remedy), _) => review.add(&[account], remedy.to_owned()),
                (None, Some(other)) => review.add(
                    &[account],
                    format!("its clients will log in as {other}. Check that account's password, privileges and host"),
                ),
                (None, None) => failing.push(account),
            }
        }
        if !failing.is_empty() {
            let remedy = review.propose(session, &failing, addresses).await?;
            review.add(&failing, remedy);
        }
    }
    Ok(review)
}

/// Returns the narrowest subnet with all nodes and the clients of all `accounts`, if their addresses are known.
async fn covering_subnet(
    accounts: &[&ServerAccount],
    addresses: &MachineAddresses,
) -> Option<Subnet> {
    let single = |address| Subnet::new(address, 32);
    let mut subnets: Vec<_> = addresses.servers.clone()?.into_iter().map(single).collect();
    for account in accounts {
        subnets.push(match Subnet::from_host(&account.host) {
            _ if is_local(account) => single(addresses.source?),
            Some(subnet) => subnet,
            None if must_be_dropped(account) || account.host.contains('%') => return None,
            None => match resolve(&account.host).await? {
                address if address.is_loopback() => single(addresses.source?),
                address => single(address),
            },
        });
    }
    let subnet = subnets.into_iter().reduce(Subnet::union);
    subnet.filter(|subnet| subnet.bits >= PREFIX_BITS_MIN)
}

impl AccountReview {
    fn add(&mut self, accounts: &[&ServerAccount], remedy: String) {
        let names: Vec<_> = accounts.iter().map(ToString::to_string).collect();
        let problem = format!("{} cannot log in to the cluster", names.join(" and "));
        let finding = PreflightFinding::new(Severity::Warning, problem, remedy);
        self.problems.push(finding);
    }

    /// Adds the statements for one account in place of a user's `accounts`, if possible. Returns the remedy.
    async fn propose(
        &mut self,
        session: &mut AdminSession,
        accounts: &[&ServerAccount],
        addresses: &MachineAddresses,
    ) -> anyhow::Result<String> {
        let Some(subnet) = covering_subnet(accounts, addresses).await else {
            return Ok(format!(
                "no IPv4 subnet is known to contain its clients and all nodes. Run this command on the server's machine, where the nodes' \
                 names must resolve, or create an account for such a subnet, or for \
                 the clients' addresses and {TRANSPARENT}"
            ));
        };
        let host = subnet.to_host();
        let mut copies = Vec::new();
        for account in accounts {
            copies.push(session.statements_to_copy_account(account, &host).await?);
        }
        // Equal passwords have different hashes, so only the privileges can be compared.
        let is_uniform = copies.windows(2).all(|pair| pair[0][1..] == pair[1][1..]);
        let (Some(statements), Some(first), true) = (copies.first(), accounts.first(), is_uniform)
        else {
            return Ok(format!(
                "they have different privileges, but only one account of a user can cover the nodes. Give each application \
                 its own user, for the host '{host}'"
            ));
        };
        let (new, clients) = (
            ServerAccount {
                host,
                ..(*first).clone()
            },
            subnet.describe_clients(),
        );
        let _ = writeln!(self.sql, "\n-- A copy of {first}, for {clients}");
        self.sql
            .extend(statements.iter().map(|sql| format!("{sql};\n")));
        let mut remedy = format!(
            "accounts.sql creates {new} with the password and privileges of {first}. Then {clients} can log in"
        );
        for account in accounts.iter().filter(|it| must_be_dropped(it)) {
            let _ = write!(
                remedy,
                ". The clients of {account} are still refused until you drop it, {UNLESS_DEFINER}. Instead of both, you can {TRANSPARENT}"
            );
        }
        Ok(remedy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn subnet_is_the_narrowest_with_the_nodes_and_the_clients() {
        let node = |last| Ipv4Addr::new(10, 0, 0, last);
        let addresses = MachineAddresses {
            servers: Some(vec![node(5), node(6), node(7)]),
            source: Some(node(5)),
            ..MachineAddresses::default()
        };
        for (host, expected) in [
            ("localhost", Some("10.0.0.4/255.255.255.252")),
            ("127.0.0.1", Some("10.0.0.4/255.255.255.252")),
            ("10.0.0.9", Some("10.0.0.0/255.255.255.240")),
            ("10.0.1.%", Some("10.0.0.0/255.255.254.0")),
            ("10.3.0.0/16", Some("10.0.0.0/255.252.0.0")),
            ("192.168.0.1", None),
            ("10.0.0._", None),
            ("%.example", None),
            ("2001:db8::7", None),
        ] {
            let account = ServerAccount {
                user: "app".to_owned(),
                host: host.to_owned(),
                plugin: String::new(),
                has_password: true,
            };
            let subnet = covering_subnet(&[&account], &addresses).await;
            assert_eq!(subnet.map(Subnet::to_host).as_deref(), expected, "{host}");
        }
    }
}
