# shellcheck shell=bash disable=SC2034,SC2154
# The assertions that the Compose and the chart test of a lost majority share. Source workload.sh and manual.sh first.

check_collected_files() {
  grep --quiet "ready for connections" "$scratch/node.log" || fail "the node's log is incomplete"
  tar --list --file "$scratch/bundle.tar" | grep node-2/mysqld.log || fail "the support bundle has no log of mysqld"
}

# The manual says that these commands need no --addr or --certs.
check_commands_find_the_cluster() {
  expect 1 on_node 2 quorate sql --local -- -Nre "SELECT 1"
  prints "refused\|nothing was changed" on_node 2 quorate recover --force-server 2 || fail "recover has not found the cluster"
}

# Makes node 2 fail at each start, after it has generated its config file.
break_node_2() {
  on_node 2 chmod 0 /var/lib/quorate/node/raft
}

# repair_node_2 SHELL_COMMAND: also compacts the log, which needs the config file and a stopped node.
repair_node_2() {
  run_command "$1" <<<'chmod 700 /var/lib/quorate/node/raft && quorate log compact --config /etc/quorate/node.toml &&
    echo repaired' | tee "$scratch/output"
  grep --quiet '^repaired' "$scratch/output" || fail "failed to repair the node in its shell"
}

# Waits until node 2 has no majority, and then forgets the acknowledged rows that only the lost nodes had.
expect_only_rows_of_survivor() {
  local rows
  eventually prints "majority.*writes are blocked" on_node 2 quorate status
  eventually server_sql 2 "DO 1"
  rows=$(server_sql 2 "SELECT id FROM app.written" | sort)
  rows=$(sort "$scratch/acknowledged" | comm -12 - <(echo "$rows"))
  echo "the survivor has $(wc --lines <<<"$rows") of $(wc --lines <"$scratch/acknowledged") acknowledged rows"
  echo "$rows" >"$scratch/acknowledged"
  has_expected_rows 2 || fail "the survivor is missing rows that it had at the last check"
}

# inspect_survivor DRY_RUN_COMMAND: retries, because the command refuses while another node is still stopping.
inspect_survivor() {
  eventually prints "node 2 of cluster .* ends at" run_command "$1" </dev/null
}

# check_new_cluster OLD_CLUSTER_ID
check_new_cluster() {
  expect 1 status_field .survives
  [ "$(status_field .cluster)" != "$1" ] || fail "the recovered cluster has the old ID"
  check_writes_and_rows
  stop_writers
  eventually prints "point-in-time recovery is possible" on_node 1 quorate status
}
