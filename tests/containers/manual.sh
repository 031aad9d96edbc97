# shellcheck shell=bash disable=SC2154
# Runs the code blocks of the manual. Source workload.sh first.

# read_commands PAGE HEADING NUMBER: sets `commands` to those of the NUMBERth console block below a heading of a page in docs/.
read_commands() {
  readarray -d '' -t commands < <(awk -v heading="$2" -v number="$3" '
    /^#+ / { in_section = (substr($0, index($0, " ") + 1) == heading) }
    /^ *```/ { in_block = (in_section && /console/ && ++blocks == number); next }
    in_block { if (sub(/^ *\$ /, "") && count++) printf "%c", 0; print }' "$here/../../docs/$1")
  [ ${#commands[@]} != 0 ] || fail "docs/$1 has no console block $3 below the heading '$2'"
}

# run_command COMMAND: runs a command in the scratch directory. As in a terminal, a failure does not end a loop. The timeout
# ends the manual's unlimited waits.
run_command() {
  printf '$ %s' "$1" >&2
  (cd "$scratch" && timeout 6m bash -c "$1")
}

# run_commands COMMAND...: fails unless each command succeeds.
run_commands() {
  local command
  for command in "$@"; do
    run_command "$command" </dev/null || fail "a command of the manual has failed: $command"
  done
}

# run_block PAGE HEADING NUMBER
run_block() {
  read_commands "$@"
  run_commands "${commands[@]}"
}
