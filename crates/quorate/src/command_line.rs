//! Parses the command line, and supplies `--addr` and `--certs` if the user omits them.
//!
//! The commands declare `--addr` as required wherever they need a node. If adding an address makes
//! a command line valid, the cluster is searched for, and the command line is parsed again with the
//! result. So no command knows about the search, and no other command line triggers it.

mod examples;
mod groups;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;

use std::ffi::{OsStr, OsString};
use std::path::Path;

use anyhow::Context;
use clap::builder::Resettable;
use clap::error::ErrorKind;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser};
use quorate_client::cluster::discovery::{ClusterDiscoverySources, FoundCluster};
use quorate_net::Endpoint;

use crate::args::{Args, Command};

/// The commands that change nothing. All others print which cluster they found before they run.
const READ_ONLY_COMMANDS: [&str; 7] = [
    "sessions",
    "settings show",
    "status",
    "history",
    "members list",
    "outcome",
    "binlog export",
];

/// A command that is ready to run.
pub(crate) struct Invocation {
    pub(crate) command: Command,
    /// A line to print if the command fails, which says where its address came from. May be empty.
    pub(crate) failure_note: String,
}

/// Returns the command line as users see it: with grouped help and examples, and with `--addr`
/// optional. It does not depend on the machine.
pub(crate) fn definition() -> clap::Command {
    groups::apply(examples::apply(make_addr_optional(Args::command()), ""))
}

fn make_addr_optional(command: clap::Command) -> clap::Command {
    let has_addr = command.get_arguments().any(|arg| arg.get_id() == "addr");
    let relax = |arg: clap::Arg| match arg.get_id().as_str() {
        "addr" => arg.required(false),
        // The usage line would show `--addr` as required if a required argument requires it.
        _ if has_addr && arg.is_required_set() => arg.requires(Resettable::<clap::Id>::Reset),
        _ => arg,
    };
    command.mut_args(relax).mut_subcommands(make_addr_optional)
}

/// Parses `words`, which start with the name of the binary. The error may be a request for help.
pub(crate) fn parse(words: Vec<OsString>) -> Result<Invocation, clap::Error> {
    parse_with(words, &ClusterDiscoverySources::from_environment())
}

fn parse_with(
    mut words: Vec<OsString>,
    search: &ClusterDiscoverySources,
) -> Result<Invocation, clap::Error> {
    let mut failure_note = String::new();
    let parsed = ParsedCommandLine::new(&words)?;
    let certs = if parsed.needs_address {
        let (found, addresses, has_responded) =
            find_addresses(search, &parsed).map_err(|error| {
                clap::Error::raw(ErrorKind::MissingRequiredArgument, format!("{error:#}\n"))
            })?;
        let source = &found.source;
        if parsed.is_read_only() {
            failure_note = format!("quorate: the address came from {source}\n");
        } else {
            eprintln!("quorate: using {addresses} from {source}");
        }
        if !has_responded {
            let all: Vec<_> = found.addresses.iter().map(Endpoint::to_string).collect();
            failure_note += &format!(
                "quorate: no node responded, of {}. Check that they run, and that this machine can reach them\n",
                all.join(", ")
            );
        }
        insert_option(&mut words, "--addr", addresses.as_ref());
        found.certs
    } else {
        let addresses = parsed
            .leaf()
            .try_get_many::<Endpoint>("addr")
            .ok()
            .flatten();
        let addresses: Option<Vec<_>> = addresses.map(|addresses| addresses.cloned().collect());
        addresses.and_then(|addresses| {
            search
                .certs_for(&addresses)
                .map(Path::to_owned)
                .or_else(|| search.init_certs_for(&addresses))
        })
    };
    let args = match certs.filter(|_| explicit_certs(parsed.leaf()).is_none()) {
        Some(certs) => {
            insert_option(&mut words, "--certs", certs.as_os_str());
            Args::try_parse_from(words)?
        }
        None if parsed.needs_address => Args::try_parse_from(words)?,
        None => Args::from_arg_matches(&parsed.matches)
            .map_err(|error| error.format(&mut definition()))?,
    };
    Ok(Invocation {
        command: args.command,
        failure_note,
    })
}

/// A command line that is valid, except that `--addr` may be missing.
struct ParsedCommandLine {
    /// The arguments. With `needs_address`, the value of `--addr` is a placeholder.
    matches: ArgMatches,
    needs_address: bool,
}

impl ParsedCommandLine {
    fn new(words: &[OsString]) -> Result<Self, clap::Error> {
        let parse = |words: &[OsString], needs_address| {
            let matches = Args::command().try_get_matches_from(words);
            matches.map(|matches| Self {
                matches,
                needs_address,
            })
        };
        let error = match parse(words, false) {
            Ok(parsed) => return Ok(parsed),
            Err(error) => error,
        };
        if error.kind() == ErrorKind::MissingRequiredArgument {
            let mut completed = words.to_vec();
            insert_option(&mut completed, "--addr", "placeholder.invalid:1".as_ref());
            if let Ok(parsed) = parse(&completed, true) {
                return Ok(parsed);
            }
        }
        // Take help and errors from the definition in which `--addr` is optional.
        Err(definition()
            .try_get_matches_from(words)
            .err()
            .unwrap_or(error))
    }

    fn subcommands(&self) -> impl Iterator<Item = (&str, &ArgMatches)> {
        std::iter::successors(self.matches.subcommand(), |(_, matches)| {
            matches.subcommand()
        })
    }

    /// Returns the names of the subcommands, such as `members` and `add`.
    fn path(&self) -> Vec<&str> {
        self.subcommands().map(|(name, _)| name).collect()
    }

    /// Returns the arguments of the last subcommand.
    fn leaf(&self) -> &ArgMatches {
        let last = self.subcommands().last();
        last.map_or(&self.matches, |(_, matches)| matches)
    }

    fn is_read_only(&self) -> bool {
        let kills = |id| self.leaf().try_contains_id(id).unwrap_or(false);
        READ_ONLY_COMMANDS.contains(&self.path().join(" ").as_str())
            && !kills("cancel")
            && !kills("close")
    }

    /// Returns whether a peer may stand in for the local node. It may not for a command that
    /// changes the cluster, or for `status --wait`, whose exit code lets a script continue.
    fn may_use_peer(&self) -> bool {
        let waits = self.leaf().try_contains_id("wait").unwrap_or(false);
        self.takes_address_list() || (self.is_read_only() && !waits)
    }

    fn takes_address_list(&self) -> bool {
        let root = Args::command();
        let mut names = self.path().into_iter();
        let leaf = names.try_fold(&root, |command, name| command.find_subcommand(name));
        let mut arguments = leaf.into_iter().flat_map(clap::Command::get_arguments);
        arguments.any(|arg| arg.get_id() == "addr" && arg.get_value_delimiter().is_some())
    }
}

/// Searches for the cluster. Returns it with the value for `--addr`: all addresses if the command
/// takes a list, otherwise the first one that responds. The last value is false if several were tried in vain.
fn find_addresses(
    search: &ClusterDiscoverySources,
    parsed: &ParsedCommandLine,
) -> anyhow::Result<(FoundCluster, String, bool)> {
    let mut found = search.find()?;
    if !parsed.may_use_peer() {
        found.exclude_peers();
    }
    found.certs = explicit_certs(parsed.leaf())
        .map(Path::to_owned)
        .or(found.certs);
    let (addresses, has_responded) = if parsed.takes_address_list() {
        let addresses: Vec<_> = found.addresses.iter().map(Endpoint::to_string).collect();
        (addresses.join(","), true)
    } else {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build()?;
        let chosen = runtime.block_on(found.choose_address());
        // Do not wait for a name lookup that has timed out.
        runtime.shutdown_background();
        // With the first address, the command reports the failure or waits.
        let address = chosen.or(found.addresses.first());
        let address = address.context("the list of addresses is empty")?;
        (address.to_string(), chosen.is_some())
    };
    Ok((found, addresses, has_responded))
}

fn explicit_certs(arguments: &ArgMatches) -> Option<&Path> {
    let certs = arguments.try_get_one::<std::path::PathBuf>("certs");
    certs.ok().flatten().map(AsRef::as_ref)
}

/// Adds an option to the last subcommand, before any `--`.
fn insert_option(words: &mut Vec<OsString>, name: &str, value: &OsStr) {
    let mut option = OsString::from(format!("{name}="));
    option.push(value);
    let end = words.iter().position(|word| word == "--");
    words.insert(end.unwrap_or(words.len()), option);
}
