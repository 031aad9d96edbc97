//! The examples in the help of each command, in its man page and in the reference page.

use std::fmt::Write as _;

use clap::Command;

/// The length after which an example continues on the next line, to fit a terminal of 80 columns.
const LINE_WIDTH: usize = 76;

/// Each example as the command's name, its purpose, and the shell command.
#[rustfmt::skip]
pub(super) const EXAMPLES: &[(&str, &str, &str)] = &[
    ("demo", "Start three nodes on this machine",
        "quorate demo"),
    ("demo", "Start again with five nodes and no data",
        "quorate demo --nodes 5 --fresh"),
    ("demo", "Run your tests while the cluster is partitioned and crashes",
        "quorate demo --faults partition,crash --seed 7 -- npm test"),
    ("demo partition", "Cut the primary off for ten seconds",
        "quorate demo partition --for 10s"),
    ("demo freeze", "Suspend node 2",
        "quorate demo freeze 2"),
    ("demo crash", "Kill the primary",
        "quorate demo crash"),
    ("demo heal", "End all faults",
        "quorate demo heal"),
    ("init", "Generate the files for three machines",
        "quorate init --hosts db1.example,db2.example,db3.example"),
    ("init", "Also take over the options of a running server, and prepare a proxy",
        "quorate init --hosts db1.example,db2.example,db3.example --from old.toml --proxy shop"),
    ("init", "Generate the files for a fourth machine",
        "quorate init --add db4.example --out cluster"),
    ("install", "Install and start the second node",
        "sudo quorate install node-2"),
    ("install", "Install the first node, and create the cluster",
        "sudo quorate install node-1 --bootstrap"),
    ("account", "Create the account app with the database shop",
        "sudo quorate account --name app --database shop"),
    ("account", "The same from another machine, with the login of a DBA",
        "quorate account --user dba --name app --database shop"),
    ("sql", "Open a shell to the cluster as the account app",
        "quorate sql --addr db1.example:7013 --certs cluster -- -u app -p shop"),
    ("sql", "On a node, open a shell as root to its own server",
        "sudo -u mysql quorate sql --local"),
    ("node", "Run a node",
        "quorate node --config /etc/quorate/node.toml"),
    ("node", "Start the first node of a new cluster, only once",
        "quorate node --config /etc/quorate/node.toml --bootstrap"),
    ("check", "Check a node before its first start",
        "sudo -u mysql quorate check --config /etc/quorate/node.toml"),
    ("mysqld", "The ExecStart command of a systemd unit for mysqld",
        "quorate mysqld --config /etc/quorate/node.toml"),
    ("log compact", "Shrink the Raft log of a stopped node",
        "sudo -u mysql quorate log compact --config /etc/quorate/node.toml"),
    ("status", "On a node (with sudo), or beside the demo",
        "quorate status"),
    ("status", "From another machine",
        "quorate status --addr db1.example:7013 --certs cluster"),
    ("status", "Wait until it is safe to restart the next node",
        "quorate status --wait 10m"),
    ("status", "One line for each cluster",
        "quorate status shop/client.toml crm/client.toml"),
    ("sessions", "Find the session that blocks the others",
        "quorate sessions"),
    ("sessions", "Count the sessions of each machine",
        "quorate sessions --by machine"),
    ("sessions", "Close connection 42 on the server of node 1",
        "quorate sessions --close 1:42"),
    ("history", "List the events of the last 30 days",
        "quorate history"),
    ("history", "Follow last night's incident step by step",
        "quorate history --all --since 12h"),
    ("restart", "Restart the whole cluster",
        "quorate restart"),
    ("restart", "Apply the edits of the config files",
        "quorate restart --pending"),
    ("settings show", "Show all timeouts",
        "quorate settings show timeout"),
    ("settings set", "Allow more connections on all servers",
        "quorate settings set max_connections 2000"),
    ("settings reset", "Let the config files decide again",
        "quorate settings reset max_connections"),
    ("add-node", "Add a fourth node",
        "quorate add-node db4.example"),
    ("add-node", "Replace the lost node 3 with a new machine",
        "quorate add-node db4.example --replace 3"),
    ("binlog find", "Find a mistake of the last two hours",
        "quorate binlog find --from /var/backups/quorate --table shop.customers --since 2h"),
    ("restore-rows", "Undo a DELETE",
        "quorate restore-rows before --table shop.customers --user app --yes"),
    ("restore-rows", "Undo an UPDATE",
        "quorate restore-rows before --table shop.items --revert price --only-if price=0 --user app --yes"),
    ("proxy", "Run a proxy with the generated files",
        "quorate proxy --config proxy-web/proxy.toml"),
    ("add-proxy", "Generate the files for the web servers",
        "quorate add-proxy web"),
    ("switchover", "Make the replica with the least lag the primary",
        "quorate switchover"),
    ("switchover", "Make node 2 the primary",
        "quorate switchover --to 2"),
    ("members list", "List the members",
        "quorate members list"),
    ("members add", "Add node 4 as a learner",
        "quorate members add --id 4 --grpc db4.example:7013 --gate db4.example:7016"),
    ("members promote", "Let node 4 vote",
        "quorate members promote --id 4"),
    ("members remove", "Remove node 2",
        "quorate members remove --id 2"),
    ("members set", "Make node 3 the primary only if no other can take over promptly",
        "quorate members set --id 3 --priority 0"),
    ("members drain", "Take node 2 out of service",
        "quorate members drain --id 2"),
    ("members undrain", "Bring node 2 back",
        "quorate members undrain --id 2"),
    ("alter", "Add a column",
        "quorate alter --table shop.orders 'ADD COLUMN note TEXT'"),
    ("alter", "Pause the running change",
        "quorate alter --pause"),
    ("backup create", "Take a backup, and keep 14 days restorable",
        "quorate backup create /var/backups/quorate --keep 14d"),
    ("backup create", "Take a backup from node 3 at a limited rate",
        "quorate backup create /var/backups/quorate --node 3 --rate 100MB"),
    ("backup list", "Show the backups and the times that can be restored",
        "quorate backup list /var/backups/quorate"),
    ("backup verify", "Test the newest backup with a trial restore",
        "quorate backup verify /var/backups/quorate"),
    ("backup prune", "Show what a retention of 14 days would delete",
        "quorate backup prune /var/backups/quorate --keep 14d --dry-run"),
    ("backup schedule", "Take a backup every day, and test one every week",
        "quorate backup schedule /var/backups/quorate --every 1d --verify-every 7d --keep 7"),
    ("archive", "Archive the binlog next to the backups",
        "quorate archive --out /var/backups/quorate"),
    ("restore", "Restore the latest state",
        "quorate restore --from /var/backups/quorate --out restored"),
    ("restore", "Restore to a point in time",
        "quorate restore --from /var/backups/quorate --at '2026-12-21 10:30:00' --out restored"),
    ("recover", "Show what a new cluster from this stopped node would contain",
        "sudo -u mysql quorate recover --force-new-cluster --config /etc/quorate/node.toml"),
    ("recover", "Show what keeping the server of node 2 would change",
        "quorate recover --accept-errant 2"),
    ("tool", "Print an archived binlog file",
        "quorate tool mysqlbinlog -- --verbose binlog.000001"),
    ("load", "Load a dump through the read-write port",
        "quorate load dump.sql -- -h db1.example -P 7010 -u admin -p"),
    ("follow copy", "Copy a server into the first node of a new cluster",
        "sudo -u mysql quorate follow copy --source old.toml --config /etc/quorate/node.toml"),
    ("follow start", "Let a former source follow the cluster",
        "quorate follow start --source new.toml --follower old.toml"),
    ("follow status", "Check that the cluster keeps up with its source",
        "quorate follow status --source old.toml --follower new.toml"),
    ("follow skip", "Skip the transaction that the replication error names",
        "quorate follow skip 3e11fa47-71ca-11e1-9e33-c80aa9429562:5 --follower new.toml"),
    ("follow switch", "Move the writes to the cluster",
        "quorate follow switch --source old.toml --follower new.toml"),
    ("follow switch", "Fail back",
        "quorate follow switch --source new.toml --follower old.toml"),
    ("follow take-over", "Show which transactions a take-over may lose",
        "quorate follow take-over --follower standby.toml"),
    ("certs", "Generate the certificates for three nodes",
        "quorate certs --out certs --nodes db1.example,db2.example,db3.example"),
    ("certs", "Issue a certificate for another administrator",
        "quorate certs --out cluster --add admin=ada"),
    ("passwords new", "Generate passwords in the directory from `quorate init`",
        "quorate passwords new --out cluster"),
    ("passwords use", "Install the new passwords on this node",
        "sudo quorate passwords use secrets.toml --config /etc/quorate/node.toml"),
    ("passwords drop-old", "After all nodes have restarted, on the primary",
        "sudo quorate passwords drop-old --config /etc/quorate/node.toml"),
    ("verify", "Compare all tables between the servers",
        "quorate verify"),
    ("drill", "Kill this node and measure the failover",
        "sudo -u mysql quorate drill kill --config /etc/quorate/node.toml"),
    ("drill", "Cut this node off from its peers for 30 seconds",
        "sudo quorate drill partition --for 30s --config /etc/quorate/node.toml"),
    ("outcome", "List what connection 4711 committed on node 1",
        "quorate outcome --server 1 --connection 4711 --since '2026-12-21 10:30:00'"),
    ("binlog inspect", "Check the binlog of this machine's server for corruption",
        "sudo -u mysql quorate binlog inspect /var/lib/quorate --fail-on-damage"),
    ("binlog export", "Export the accepted transactions as binlog files",
        "quorate binlog export --out binlogs"),
    ("support-bundle", "On a node: include its config and logs",
        "sudo quorate support-bundle"),
    ("support-bundle", "From another machine: only what the nodes report",
        "quorate support-bundle --addr db1.example:7013 --certs cluster --out bundle.tar"),
];

/// Adds the examples to the help of `command` and of its subcommands. `name` is the command's full
/// name, such as `members add`, and empty for the top level.
pub(super) fn apply(command: Command, name: &str) -> Command {
    let command = command.mut_subcommands(|subcommand| {
        let name = format!("{name} {}", subcommand.get_name());
        apply(subcommand, name.trim_start())
    });
    let script = script(name);
    if script.is_empty() {
        return command;
    }
    let header = command.get_styles().get_header();
    // Keep any text that the command defines itself.
    let own = command.get_after_help().map(|own| format!("{own}\n\n"));
    let mut text = format!("{}{header}Examples:{header:#}", own.unwrap_or_default());
    for line in script.lines() {
        let indent = if line.is_empty() { "" } else { "  " };
        let _ = write!(text, "\n{indent}{line}");
    }
    command.after_help(text)
}

/// Returns the examples of the command `name` as shell commands with comments.
pub(super) fn script(name: &str) -> String {
    let examples = EXAMPLES.iter().filter(|(command, ..)| *command == name);
    let examples = examples.map(|(_, purpose, line)| format!("# {purpose}\n{}\n", fold(line)));
    examples.collect::<Vec<_>>().join("\n")
}

/// Breaks a long shell command before an option, with a backslash.
fn fold(command: &str) -> String {
    let mut parts = command.split(" --");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let line_len = text.lines().last().map_or(0, str::len);
        let fits = line_len + " --".len() + part.len() <= LINE_WIDTH;
        text.push_str(if fits { " --" } else { " \\\n    --" });
        text.push_str(part);
    }
    text
}
