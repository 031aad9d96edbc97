# shellcheck shell=bash disable=SC2034,SC2154
# Functions shared by the tests of the Helm chart. Source workload.sh first.

chart="$here/../../crates/quorate/containers/chart"
host=db-read-write.default.svc.cluster.local
trap '[ $? = 0 ] || { kubectl get pods; kubectl logs --prefix --all-containers --tail 30 --selector app.kubernetes.io/name; }
  rm -rf "$scratch"' EXIT

small_cluster=(--set "image=localhost/quorate:test,antiAffinity=preferred,resources.requests.cpu=100m"
  --set "resources.requests.memory=2Gi,resources.limits.memory=2Gi")

on_node() {
  kubectl exec "db-$(($1 - 1))" -- "${@:2}"
}

deploy() {
  helm upgrade --install db "$chart" --wait --timeout 6m --hide-notes "${small_cluster[@]}" "$@" >/dev/null
}

secret() {
  kubectl get secret "$1" --output "jsonpath={.data.$2}" | base64 --decode
}

wait_for_job() {
  eventually prints 'Complete\|Failed' kubectl get "$1" --output 'jsonpath={.status.conditions[*].type}'
  kubectl wait "$1" --for condition=complete --timeout 0 >/dev/null || fail "$1: $(kubectl logs --all-containers "$1")"
}

run_cron_job() {
  wait_for_job "$(kubectl create job "$1-$SECONDS" --from "cronjob/db-$1" --output name)"
}

# restore HELM_ARGUMENT...: restores the first volume, as the manual does.
restore() {
  helm template db "$chart" "${small_cluster[@]}" --set restore.enabled=true "$@" --show-only templates/restore.yaml |
    kubectl create --filename -
  wait_for_job job/db-restore
}
