//! `quorate add-proxy`: generates the files of a standalone proxy, and the first time their CA.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quorate_client::files::access::create_private_dir;
use quorate_client::files::ca::{CertificateAuthority, write_files};
use quorate_client::files::init_dir::{ClusterConfigDirectory, NodeConfigDirectory};
use quorate_client::output::json::OutputArgs;
use quorate_client::output::shell::{local_path_arg, shell_quote};
use quorate_net::Endpoint;
use serde::Serialize;
use toml_edit::{DocumentMut, value};

const PORT: u16 = 7019;
const CA_FILE: &str = "proxy-ca.pem";
const CONFIG_START: &str = r#"ca = "ca.pem"
cert = "proxy.pem"
key = "proxy-key.pem"
# The proxy records the current nodes here, so that it starts even if all those below were replaced.
dir = "/var/lib/quorate-proxy"
# Admits drivers that by default do not send their password without TLS, although their sessions may not migrate.
# Remove this line if your drivers have allowPublicKeyRetrieval.
admit_without_migration = true

[listen]
# Accounts are matched by this machine's address, so do not let other machines connect.
"#;
const DEFAULT_PORTS: &str = r#"read_write = ["127.0.0.1:7010", "/run/quorate-proxy/read-write.sock"]
read_only = ["127.0.0.1:7011", "/run/quorate-proxy/read-only.sock"]
read_write_split = ["127.0.0.1:7018", "/run/quorate-proxy/split.sock"]
# Reaches only the reporting replicas.
# reporting = "127.0.0.1:7020"
"#;
const CONFIG_END: &str = r#"# /live, /ready and /metrics
http = "127.0.0.1:7017"

[nodes]
"#;

/// Generate the config file and the certificate for `quorate proxy`, and print the setup steps.
///
/// All machines of one application can share these files. They give no access to data without a MySQL password. The first
/// call creates the proxies' own CA, and enables their port in the nodes' generated files.
#[derive(Debug, clap::Args)]
pub(crate) struct AddProxyArgs {
    /// A name for the application or its machine.
    #[arg(value_parser = parse_name)]
    name: String,
    /// The directory that `quorate init` or `quorate certs` wrote [default: the current one, or else cluster].
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// The nodes' ports for proxies. Without an ID, an entry's position is its ID [default: from the files of `quorate init`].
    #[arg(long, value_name = "[ID=]HOST:PORT", value_delimiter = ',', value_parser = parse_node)]
    nodes: Vec<(Option<u64>, Endpoint)>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct ProxyFilesReport {
    dir: PathBuf,
    instructions: String,
}

pub(super) fn parse_name(name: &str) -> anyhow::Result<String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    ensure!(
        name.chars().all(is_allowed) && !["", "ca"].contains(&name),
        "use letters, digits and `-_.`, and not the name `ca`"
    );
    Ok(name.to_owned())
}

fn parse_node(text: &str) -> anyhow::Result<(Option<u64>, Endpoint)> {
    Ok(match text.split_once('=') {
        Some((id, address)) => (Some(id.parse()?), address.parse()?),
        None => (None, text.parse()?),
    })
}

fn read(file: &Path) -> anyhow::Result<String> {
    std::fs::read_to_string(file).with_context(|| format!("failed to read {}", file.display()))
}

pub(crate) fn run(args: &AddProxyArgs) -> anyhow::Result<()> {
    let out = args
        .out
        .as_deref()
        .unwrap_or(Path::new(if Path::new("ca.pem").exists() {
            "."
        } else {
            "cluster"
        }));
    let spec = ProxySpec {
        name: &args.name,
        nodes: &args.nodes,
        ..ProxySpec::default()
    };
    let dir = generate(out, &spec)?;
    let instructions = instructions(&shell_quote(&local_path_arg(&dir)), &args.name);
    args.output
        .print(&ProxyFilesReport { dir, instructions }, |report| {
            report.instructions.clone()
        })
}

#[derive(Default)]
pub(super) struct ProxySpec<'a> {
    pub(super) name: &'a str,
    /// The nodes' ports for proxies. If there are none, they are enabled in the generated files.
    pub(super) nodes: &'a [(Option<u64>, Endpoint)],
    /// The addresses of the only port, which is the read-write port. If there are none, it has the usual three ports.
    pub(super) read_write: Vec<String>,
}

/// Writes a proxy's directory into the cluster directory `out`, and returns its path.
pub(super) fn generate(out: &Path, args: &ProxySpec<'_>) -> anyhow::Result<PathBuf> {
    let cluster_ca = read(&out.join("ca.pem")).context("--out is not a cluster's directory")?;
    let dir = out.join(format!("proxy-{}", args.name));
    ensure!(
        !dir.exists(),
        "{} already exists; use it, or choose another name",
        dir.display()
    );
    let generated = match args.nodes.is_empty() {
        true => {
            ClusterConfigDirectory::read(out)
                .context("failed to find the nodes without --nodes")?
                .nodes
        }
        false => BTreeMap::new(),
    };

    let ca_dir = out.join("proxy-ca");
    if !ca_dir.exists() {
        create_private_dir(&ca_dir)?;
        write_files(&ca_dir, &CertificateAuthority::generate()?.1)?;
    }
    let mut files = CertificateAuthority::load(&ca_dir)?
        .issue_proxy(args.name)?
        .to_vec();
    let proxy_ca = read(&ca_dir.join("ca.pem"))?;
    let mut nodes: BTreeMap<u64, _> = (1..)
        .zip(args.nodes)
        .map(|(at, (id, address))| (id.unwrap_or(at), address.to_string()))
        .collect();
    ensure!(
        nodes.len() == args.nodes.len(),
        "--nodes has the same ID twice"
    );
    for (id, node) in &generated {
        let port = enable_port(node, &proxy_ca)
            .with_context(|| format!("failed to update {}", node.dir.display()))?;
        nodes.insert(*id, format!("{}:{port}", node.host()));
    }
    let config = render_config(&args.read_write, nodes);
    files.extend(
        [
            ("proxy.toml", config),
            ("ca.pem", cluster_ca),
            (CA_FILE, proxy_ca),
        ]
        .map(|(name, text)| (name.to_owned(), text, 0o644)),
    );
    create_private_dir(&dir)?;
    write_files(&dir, &files)?;
    Ok(dir)
}

fn render_config(read_write: &[String], nodes: BTreeMap<u64, String>) -> String {
    let ports = match read_write.is_empty() {
        true => DEFAULT_PORTS.to_owned(),
        false => format!("read_write = {}\n", toml::Value::from(read_write.to_vec())),
    };
    let nodes = nodes.into_iter();
    let nodes = nodes.map(|(id, address)| format!("{id} = {}\n", toml::Value::from(address)));
    format!(
        "{CONFIG_START}{ports}{CONFIG_END}{}",
        String::from_iter(nodes)
    )
}

/// Adds the port and its CA to a node's generated files, and returns the port.
fn enable_port(node: &NodeConfigDirectory, proxy_ca: &str) -> anyhow::Result<u16> {
    std::fs::write(node.dir.join(CA_FILE), proxy_ca)?;
    if let Some(port) = node.config.listen.proxies.as_ref().and_then(Endpoint::port) {
        return Ok(port);
    }
    let (mut file, gate) = (
        node.text.parse::<DocumentMut>()?,
        node.config.listen.gate.to_string(),
    );
    file["listen"]["proxies"] = value(format!(
        "{}:{PORT}",
        gate.rsplit_once(':').unwrap_or_default().0
    ));
    file["tls"]["proxy_ca"] = value(CA_FILE);
    quorate_mysqld::replace_file(
        &node.dir,
        "node.toml",
        "node.new",
        file.to_string().as_bytes(),
    )?;
    Ok(PORT)
}

fn instructions(dir: &str, name: &str) -> String {
    format!(
        "Wrote {dir}.\n\n\
         Before the first proxy of a running cluster: upgrade all nodes, and copy {dir}/{CA_FILE}\n\
         to their /etc/quorate. In node.toml, add proxies = \"0.0.0.0:{PORT}\" to [listen], and\n\
         proxy_ca = \"{CA_FILE}\" to [tls]. Then run `quorate restart`. If they have another {CA_FILE},\n\
         append this one, so that the existing proxies keep working.\n\n\
         Copy the directory to the application's machine. There, with the package installed:\n\n  \
         sudo quorate install proxy-{name}\n"
    )
}
