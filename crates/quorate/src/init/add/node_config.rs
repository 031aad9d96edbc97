//! Derives the config file of a joining node from that of an existing node. Comments and settings
//! are preserved, and only node-specific values are changed.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::Context;
use quorate_client::files::hosts::{NodeHost, NodeIdHostAndRole};
use quorate_client::files::init_dir::{NodeConfigDirectory, normalized_host};
use quorate_config::PeerConfig;
use quorate_net::Endpoint;
use toml_edit::{Decor, DocumentMut, Item, RawString, Table, value};

use crate::init::node_config::HEADER_PREFIX;

/// Renders the `node.toml` of a new machine, using an existing node's file as the template.
/// `addresses` lists all nodes, including the new ones.
pub(super) fn render(
    template: &NodeConfigDirectory,
    machine: &NodeIdHostAndRole,
    addresses: &BTreeMap<u64, PeerConfig<String>>,
) -> anyhow::Result<String> {
    let mut file: DocumentMut = template
        .text
        .parse()
        .context("failed to parse the config file of an existing node")?;
    file["node"] = value(i64::try_from(machine.id)?);
    if let Some(placement) = file.get_mut("placement").and_then(Item::as_table_like_mut) {
        placement.remove("initial_priority");
    }
    if machine.witness && !template.config.witness {
        file.remove("mysqld");
        file["witness"] = value(true);
    }
    for (mut key, item) in entries(&mut file, "listen") {
        update_comment_addresses(key.leaf_decor_mut(), template, machine);
        // `init --from` writes the address of an old server's machine there, even if the peers use its name.
        let is_machine_specific =
            key.get() == "read_write" && template.config.mysqld.initial_time_zone.is_some();
        if let Some(address) = item
            .as_str()
            .and_then(|text| adapt_listen_address(text, is_machine_specific, template, machine))
        {
            set_string(item, &address);
        }
    }
    for (_, item) in entries(&mut file, "tls") {
        let (old, new) = (
            format!("node-{}", template.config.node),
            format!("node-{}", machine.id),
        );
        for suffix in [".pem", "-key.pem"] {
            let path = item
                .as_str()
                .and_then(|path| path.strip_suffix(&format!("{old}{suffix}")));
            if let Some(dir) = path.map(str::to_owned) {
                set_string(item, &format!("{dir}{new}{suffix}"));
            }
        }
    }
    update_peers(&mut file, addresses)?;
    Ok(replace_header(&file.to_string(), machine))
}

/// Makes `[peers]` list exactly the nodes in `addresses`. Existing entries are not changed.
fn update_peers(
    file: &mut DocumentMut,
    addresses: &BTreeMap<u64, PeerConfig<String>>,
) -> anyhow::Result<()> {
    let peers = file.entry("peers").or_insert_with(|| {
        let mut peers = Table::new();
        peers.set_implicit(true);
        Item::Table(peers)
    });
    let peers = peers
        .as_table_like_mut()
        .context("`peers` is not a table")?;
    let is_member = |key: &str| {
        key.parse::<u64>()
            .is_ok_and(|id| addresses.contains_key(&id))
    };
    let listed: Vec<String> = peers.iter().map(|(key, _)| key.to_owned()).collect();
    for key in listed {
        if !is_member(&key) {
            peers.remove(&key);
        }
    }
    for (id, peer) in addresses {
        if !peers.contains_key(&id.to_string()) {
            let mut table = Table::new();
            table["grpc"] = value(&peer.grpc);
            table["gate"] = value(&peer.gate);
            peers.insert(&id.to_string(), Item::Table(table));
        }
    }
    Ok(())
}

/// Adapts the quoted listen addresses in the comment above a key to the new node, such as the address that
/// the comment above `http` suggests. They are recognized by their value, not by the words around them.
fn update_comment_addresses(
    decor: &mut Decor,
    template: &NodeConfigDirectory,
    machine: &NodeIdHostAndRole,
) {
    let Some(comment) = decor.prefix().and_then(RawString::as_str) else {
        return;
    };
    let parts: Vec<String> = comment
        .split('"')
        .map(|part| {
            adapt_listen_address(part, false, template, machine).unwrap_or_else(|| part.to_owned())
        })
        .collect();
    decor.set_prefix(parts.join("\""));
}

/// Replaces the generated header comment, if there is one, with a header that names the new node.
fn replace_header(text: &str, machine: &NodeIdHostAndRole) -> String {
    match text.split_once('\n') {
        Some((first, rest)) if first.starts_with(HEADER_PREFIX) => format!(
            "{HEADER_PREFIX}{}, on {}. Changes take effect when the node is restarted.\n{rest}",
            machine.id, machine.host
        ),
        _ => text.to_owned(),
    }
}

/// Translates a listen address of the template node for the new node. Returns `None` if it needs no
/// change, or is not an address.
fn adapt_listen_address(
    text: &str,
    is_machine_specific: bool,
    template: &NodeConfigDirectory,
    machine: &NodeIdHostAndRole,
) -> Option<String> {
    let endpoint: Endpoint = text.parse().ok()?;
    let (listen_host, port) = (normalized_host(&endpoint)?, endpoint.port()?);
    let is_wildcard = listen_host
        .parse()
        .is_ok_and(|address: IpAddr| address.is_unspecified());
    let is_template_host = is_machine_specific && !is_wildcard && !endpoint.is_local()
        || Some(listen_host) == normalized_host(&template.config.advertised.grpc);
    let new_host = match &machine.host {
        NodeHost::Address(IpAddr::V6(_)) if is_wildcard => "[::]".to_owned(),
        NodeHost::Name(_) if is_template_host => "0.0.0.0".to_owned(),
        address if is_template_host => address.bracketed(),
        _ => return None,
    };
    Some(format!("{new_host}:{port}"))
}

fn entries<'a>(
    file: &'a mut DocumentMut,
    table: &str,
) -> impl Iterator<Item = (toml_edit::KeyMut<'a>, &'a mut Item)> {
    let table = file.get_mut(table).and_then(Item::as_table_like_mut);
    table.into_iter().flat_map(|table| table.iter_mut())
}

/// Replaces a string value and keeps its trailing comment.
fn set_string(item: &mut Item, text: &str) {
    let decor = item.as_value().map(|old| old.decor().clone());
    *item = value(text);
    if let (Some(new), Some(decor)) = (item.as_value_mut(), decor) {
        *new.decor_mut() = decor;
    }
}
