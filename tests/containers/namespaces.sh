# shellcheck shell=bash
# Functions shared by with-podman and with-kubernetes. Both scripts run twice: first on the host, and then, with `--inside`,
# as the init process of the new namespaces.

cache="${XDG_CACHE_HOME:-$HOME/.cache}/quorate"
declare -A daemons=()

fail() {
  echo "${0##*/}: $*" >&2
  exit 1
}

check_usage() {
  [ $# -ge 2 ] || fail "usage: $0 DIR COMMAND..."
  [ "$EUID" = 0 ] || fail "must be run as root"
}

require_debian_packages() {
  local package missing=()
  for package in "$@"; do
    [ "$(dpkg-query --show --showformat '${db:Status-Status}' "$package" 2>/dev/null)" = installed ] || missing+=("$package")
  done
  [ ${#missing[@]} = 0 ] || fail "missing Debian packages; run: apt-get install --no-install-recommends ${missing[*]}"
}

# install_conda_packages PREFIX PACKAGE...
install_conda_packages() (
  prefix=$1
  shift
  mkdir -p "$cache"
  exec 9>"$prefix.lock"
  flock 9
  [ "$(cat "$prefix/installed" 2>/dev/null)" != "$*" ] || return 0
  command -v micromamba >/dev/null || fail "failed to install $*: micromamba is not on PATH"
  rm -rf "$prefix"
  micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "$@" </dev/null >&2
  echo "$*" >"$prefix/installed"
)

has_only_cgroup_v2() {
  [ -e /sys/fs/cgroup/cgroup.controllers ]
}

# Creates a cgroup in each hierarchy and adds its path to `cgroups`.
create_cgroups() {
  local controllers path parent name="quorate-containers-$$-$RANDOM"
  while IFS=: read -r _ controllers path; do
    if has_only_cgroup_v2; then
      [ -z "$controllers" ] || continue
      # In cgroup v2, a cgroup that contains processes, such as the caller's, cannot delegate controllers.
      parent=/sys/fs/cgroup
    else
      controllers=${controllers#name=}
      parent="/sys/fs/cgroup/${controllers:-unified}$path"
    fi
    [ -d "$parent" ] || continue
    mkdir "$parent/$name"
    cgroups+=("$parent/$name")
    if [ "$controllers" = cpuset ]; then
      cat "$parent/cpuset.cpus" >"$parent/$name/cpuset.cpus"
      cat "$parent/cpuset.mems" >"$parent/$name/cpuset.mems"
    fi
  done </proc/self/cgroup
}

clean_up() {
  local cgroup deadline=$((SECONDS + 30))
  if [ -n "$unshare_pid" ]; then
    kill -KILL "$unshare_pid" 2>/dev/null || true
    wait "$unshare_pid" 2>/dev/null || true
  fi
  for cgroup in "${cgroups[@]}"; do
    until find "$cgroup" -depth -type d -exec rmdir {} + 2>/dev/null; do
      [ "$SECONDS" -lt "$deadline" ] || fail "failed to remove cgroup $cgroup: it is still in use"
      sleep 0.1
    done
  done
}

# run_in_namespaces DIR COMMAND...: runs the calling script again with `--inside`, and exits with its status.
run_in_namespaces() {
  local dir status=0
  dir=$(realpath --canonicalize-missing "$1")
  shift
  case "$dir/" in
    /run/* | /dev/shm/* | /var/cache/* | /var/lib/* | /var/log/*) fail "cannot use $dir: its parent is replaced inside the namespaces" ;;
  esac
  mkdir -p "$dir"
  exec 9>"$dir/lock"
  flock --nonblock 9 || fail "$dir is in use by another run"
  rm -rf --one-file-system "$dir/last-run"
  mkdir -p "$dir/last-run/logs"

  cgroups=() unshare_pid=
  trap clean_up EXIT
  trap 'exit 130' INT
  trap 'exit 143' TERM
  create_cgroups
  # Bash ignores SIGINT and SIGQUIT in background jobs; `env` keeps the containers from inheriting that. The init process
  # joins the cgroups first, so that they become the root of its cgroup namespace.
  env --default-signal setpriv --pdeathsig KILL unshare --net --mount --pid --ipc --uts --mount-proc --fork --kill-child \
    bash -ec 'while [ "$1" != -- ]; do echo 0 >"$1/cgroup.procs"; shift; done; exec unshare --cgroup "$@"' \
    init "${cgroups[@]}" -- "$(realpath "$0")" --inside "$dir" "$@" <&0 9>&- &
  unshare_pid=$!
  wait "$unshare_pid" || status=$?
  unshare_pid=
  exit "$status"
}

# set_up_namespaces DIR NAMESERVER: also sets `state`, the directory that is emptied before each run.
set_up_namespaces() {
  local type target options path
  [ $$ = 1 ] || fail "--inside is for internal use"
  state="$1/last-run"

  # A new mount has this run's cgroup as its root, so the container runtimes create all their cgroups below that one.
  while read -r type target options; do
    umount "$target"
    mount -t "$type" -o "$options" "$type" "$target"
  done <<<"$(findmnt --raw --noheadings --types cgroup,cgroup2 --output FSTYPE,TARGET,FS-OPTIONS |
    sed 's/,release_agent=[^,]*//')"
  if has_only_cgroup_v2; then
    mkdir /sys/fs/cgroup/init
    echo 0 >/sys/fs/cgroup/init/cgroup.procs
    sed -E 's/\w+/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control
  fi

  # These kernel settings are shared with the host, and the kubelet would change some of them.
  for path in /proc/sys/{fs,kernel,vm} /sys/module; do
    mount --bind -o ro "$path" "$path"
  done

  # The container runtimes write to fixed paths in these directories.
  mount -t tmpfs -o mode=755 none /run
  mount -t tmpfs none /dev/shm
  mkdir /run/lock
  for path in /var/{cache,lib,log}; do
    mkdir -p "$state$path" "$state$path.work"
    mount -t overlay -o "lowerdir=$path,upperdir=$state$path,workdir=$state$path.work" none "$path"
  done

  hostname test-host
  echo "127.0.0.1 localhost test-host" >"$state/hosts"
  mount --bind "$state/hosts" /etc/hosts
  echo "nameserver $2" >"$state/resolv.conf"
  path=$(realpath --canonicalize-missing /etc/resolv.conf)
  # With systemd-resolved, the file is a symbolic link into /run.
  [[ $path != /run/* ]] || install -D /dev/null "$path"
  mount --bind "$state/resolv.conf" "$path"

  # `unshare` has made all mounts private, so this propagates mounts to containers but not to the host.
  mount --make-rshared /
  ip link set lo up
  unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
}

# start_daemon PROGRAM ARGUMENT...
start_daemon() {
  env --default-signal "$@" </dev/null >>"$state/logs/$1.log" 2>&1 &
  daemons[$1]=$!
}

# wait_for DESCRIPTION COMMAND...: retries COMMAND until it succeeds. Fails immediately if a daemon has exited.
wait_for() {
  local name output deadline=$((SECONDS + 120))
  until output=$("${@:2}" </dev/null 2>&1); do
    for name in "${!daemons[@]}"; do
      kill -0 "${daemons[$name]}" 2>/dev/null ||
        fail "$name exited; last lines of $state/logs/$name.log:"$'\n'"$(tail -n 5 "$state/logs/$name.log")"
    done
    [ "$SECONDS" -lt "$deadline" ] || fail "timed out waiting for $1 (see $state/logs): $output"
    sleep 0.3
  done
}
