# shellcheck shell=bash disable=SC2154
# The write load and the assertions of the container tests. A test sets `host` and `password`, stores the CA certificate in
# "$scratch/ca.pem", and defines `on_node ID COMMAND...`.

scratch="$(mktemp -d)"

fail() {
  echo "FAILED: $*" >&2
  exit 1
}

step() {
  echo "== ${SECONDS}s: $*"
}

# expect EXPECTED COMMAND...: fails unless COMMAND prints EXPECTED.
expect() {
  local output
  output=$("${@:2}") && [ "$output" = "$1" ] || fail "${*:2}: expected '$1', got '$output'"
}

# prints PATTERN COMMAND...: returns whether the output of COMMAND matches, whatever its exit status.
prints() {
  grep --quiet -- "$1" <<<"$("${@:2}" 2>&1)"
}

eventually() {
  local output deadline=$((SECONDS + 240))
  until output=$("$@" 2>&1); do
    [ "$SECONDS" -lt "$deadline" ] || fail "timed out waiting for $*: $output"
    sleep 0.5
  done
}

# Runs the client as the application, and verifies the server's certificate.
client() {
  mariadb --no-defaults --protocol=tcp --host="$host" --user=app --password="$password" --database=app --connect-timeout=5 \
    --ssl-ca="$scratch/ca.pem" --ssl-verify-server-cert --skip-reconnect --batch --skip-column-names --unbuffered "$@"
}

# server_sql ID STATEMENT: runs a statement as root on one node's own server.
server_sql() {
  on_node "$1" mysql --socket=/var/lib/quorate/node/mysql.sock --user=root --skip-column-names --execute "$2"
}

status_field() {
  on_node 1 quorate status --json | jq --raw-output "$1"
}

# The client stops at the first error, so it prints the ID of a row only if the insert was acknowledged.
write_rows() {
  local first id
  for ((first = $1; ; first += 100)); do
    [ ! -e "$scratch/stop" ] || return 0
    for ((id = first; id < first + 100; id++)); do
      echo "INSERT INTO written VALUES ($id); SELECT $id; DO SLEEP(0.02);"
    done | client >>"$scratch/acknowledged" 2>>"$scratch/errors" || sleep 0.2
  done
}

start_writers() {
  client --execute "CREATE TABLE written (id BIGINT PRIMARY KEY)"
  touch "$scratch/acknowledged" "$scratch/errors"
  writers=()
  for first in 1000000000 2000000000 3000000000; do
    write_rows "$first" &
    writers+=($!)
  done
}

stop_writers() {
  touch "$scratch/stop"
  wait "${writers[@]}"
}

has_acknowledged() {
  [ "$(wc --lines <"$scratch/acknowledged")" -ge "$1" ]
}

wait_for_writes() {
  eventually has_acknowledged $(($(wc --lines <"$scratch/acknowledged") + 200))
}

has_expected_rows() {
  local rows
  rows=$(server_sql "$1" "SELECT id FROM app.written" | sort) &&
    ! comm -23 "$scratch/expected" - <<<"$rows" | sed -n '1,5s/^/missing row /p' | grep .
}

# Waits until the cluster is healthy, and every server has all rows that have been acknowledged so far.
check_rows() {
  local node
  eventually on_node 1 quorate status --wait 10s
  sort "$scratch/acknowledged" >"$scratch/expected"
  for node in 1 2 3; do
    eventually has_expected_rows "$node"
  done
  echo "all $(wc --lines <"$scratch/expected") acknowledged rows exist; new client errors:" \
    "$(grep --only-matching '^ERROR [0-9]*' "$scratch/errors" | sort | uniq --count | xargs)"
  : >"$scratch/errors"
}

check_writes_and_rows() {
  wait_for_writes
  check_rows
}
