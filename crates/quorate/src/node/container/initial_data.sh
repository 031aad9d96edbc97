# shellcheck shell=bash
# Runs the function $1 on the primary of a new cluster. See initial_data.rs.
set -eo pipefail

# Scripts for MySQL's image pass root's password, but the local root has none. The last options count.
mysql() {
  command mysql "$@" --protocol=socket --socket="$MYSQL_UNIX_PORT" --user=root --skip-password
}

# MySQL's image offers a function of this name to its scripts.
# shellcheck disable=SC2120
docker_process_sql() {
  mysql --comments --default-character-set=utf8mb4 ${MYSQL_DATABASE:+"--database=$MYSQL_DATABASE"} "$@"
}
export -f mysql docker_process_sql

load_time_zones() {
  [ -z "$MYSQL_INITDB_SKIP_TZINFO" ] || return 0
  if ! command -v mysql_tzinfo_to_sql >/dev/null || [ ! -d /usr/share/zoneinfo ]; then
    echo "not loading the time zone tables: the image lacks mysql_tzinfo_to_sql or /usr/share/zoneinfo" >&2
    return
  fi
  # One abbreviation in older zone files is too long for its column.
  mysql_tzinfo_to_sql /usr/share/zoneinfo 2>/dev/null | sed 's/Local time zone must be set[^'\'']*/FCTY/' | mysql mysql
}

print_sql() {
  case "$1" in
    *.sql) cat "$1" ;;
    *.sql.bz2) bzip2 --decompress --stdout "$1" ;;
    *.sql.gz) gzip --decompress --stdout "$1" ;;
    *.sql.xz) xz --decompress --stdout "$1" ;;
    *.sql.zst) zstd --decompress --stdout "$1" ;;
  esac
}

# Fails if a file is unreadable, or would write to the primary alone, as the output of mysqldump does by default.
check_scripts() {
  local file count
  for file in "$QUORATE_SCRIPTS_DIR"/*; do
    count=$(print_sql "$file" |
      { grep --count --text --ignore-case --extended-regexp '^[^a-z]*set[^'\'']*(sql_log_bin|gtid_purged)' || [ $? = 1 ]; })
    if [ "$count" != 0 ]; then
      echo "$file sets sql_log_bin or gtid_purged: remove those statements, or dump with --set-gtid-purged=OFF" >&2
      return 1
    fi
  done
}

run_scripts() {
  local file
  for file in "$QUORATE_SCRIPTS_DIR"/*; do
    case "$file" in
      *.sh)
        echo "running $file" >&2
        if [ -x "$file" ]; then "$file"; else bash -e -o pipefail "$file"; fi
        ;;
      *.sql | *.sql.bz2 | *.sql.gz | *.sql.xz | *.sql.zst)
        echo "running $file" >&2
        print_sql "$file" | docker_process_sql
        ;;
      *) echo "ignoring $file" >&2 ;;
    esac
  done
}

"$1"
