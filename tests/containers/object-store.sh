# shellcheck shell=bash disable=SC2034,SC2154
# Runs SeaweedFS as the S3 store of a container test, inside the test's namespaces. Source workload.sh first.

object_store_tools="${XDG_CACHE_HOME:-$HOME/.cache}/quorate/object-store/bin"
object_store_ip=10.200.0.1
export QUORATE_S3_ENDPOINT="http://$object_store_ip:8333" QUORATE_S3_BUCKET=backups/db
export AWS_ACCESS_KEY_ID=test-key AWS_SECRET_ACCESS_KEY=test-secret

s3() {
  env --unset AWS_CA_BUNDLE "$object_store_tools/rclone" --config /dev/null --s3-provider Other --s3-env-auth \
    --s3-endpoint "$QUORATE_S3_ENDPOINT" "$@"
}

start_object_store() {
  ip address add "$object_store_ip/32" dev lo
  mkdir "$scratch/s3"
  jq --null-input '{identities: [{name: "test", actions: ["Admin", "Read", "Write", "List"],
    credentials: [{accessKey: env.AWS_ACCESS_KEY_ID, secretKey: env.AWS_SECRET_ACCESS_KEY}]}]}' >"$scratch/s3.json"
  "$object_store_tools/weed" server -ip "$object_store_ip" -dir "$scratch/s3" -master.volumeSizeLimitMB 1000 -volume.max 30 \
    -s3 -s3.config "$scratch/s3.json" >"$scratch/s3.log" 2>&1 &
  eventually s3 mkdir --retries 1 --low-level-retries 1 :s3:backups
}

# Prints the names of the complete backups in the bucket.
backups_in_bucket() {
  s3 lsf --recursive --files-only --include manifest.json ":s3:$QUORATE_S3_BUCKET" | cut -d / -f 3
}

bucket_has_backups() {
  [ "$(backups_in_bucket | wc --lines)" = "$1" ]
}

# Sets `restore_time`, then deletes all rows, and waits until the bucket has that mistake too.
make_mistake_after_restore_time() {
  restore_time=$(date --utc '+%F %T.%6N UTC')
  client --execute "DELETE FROM written"
  eventually bucket_reaches $(($(date +%s) + 1))
}

# bucket_reaches UNIX_TIME
bucket_reaches() {
  s3 cat --include reached.json ":s3:$QUORATE_S3_BUCKET" | archive_reaches "$1"
}

# archive_reaches UNIX_TIME <reached.json
archive_reaches() {
  local at
  at=$(jq --exit-status --raw-output .at) &&
    [ -n "$at" ] && [ "$(date --date "$at" +%s)" -ge "$1" ]
}
