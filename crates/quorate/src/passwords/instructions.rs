//! The instructions that `quorate passwords new` prints for installing the new passwords on the
//! nodes.

use std::fmt::Write;
use std::path::Path;

use quorate_client::files::init_dir::ClusterConfigDirectory;
use quorate_client::output::shell::{local_path_arg, shell_quote};

/// Renders the remaining manual steps. Indented lines are shell commands.
pub(super) fn render(out: &Path, cluster: Option<&ClusterConfigDirectory>) -> String {
    let dir = local_path_arg(out);
    // For each node: the path of its secrets file, and its host (in brackets if IPv6).
    let machines: Vec<[String; 2]> = match cluster {
        Some(cluster) => {
            let nodes = cluster.nodes.values().map(|node| {
                let file = format!("{dir}/{}/secrets.toml", node.dir_name());
                [file, node.host()]
            });
            nodes.collect()
        }
        None => vec![[format!("{dir}/secrets.toml"), "HOST".to_owned()]],
    };
    let mut text = format!(
        "Wrote new passwords to {}. The old files are kept next to them, and the old passwords \
         stay valid until the last step.\n\
         \nRun on this machine{}:\n\n",
        shell_quote(&dir),
        cluster.map_or(", for each HOST", |_| "")
    );
    for [file, host] in &machines {
        let _ = writeln!(
            text,
            "  scp {} {}",
            shell_quote(file),
            shell_quote(&format!("{host}:"))
        );
    }
    text.push_str(
        "\nOn each machine, starting with the primary:\n\n  \
         sudo quorate passwords use secrets.toml --config /etc/quorate/node.toml && rm secrets.toml\n\
         \nThen, on any one of them:\n\n  \
         sudo quorate restart\n\
         \nFinally, on the machine of the current primary:\n\n  \
         sudo quorate passwords drop-old --config /etc/quorate/node.toml\n",
    );
    text
}
