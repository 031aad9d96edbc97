# See docs/getting-started/kubernetes.md.

# Required: the image that you have built and pushed, with its tag.
image: ""
imagePullSecrets: []

# 3 or 5. Fixed at installation, because removing a pod would not remove its vote.
nodes: 3
# "required" gives each pod its own topologyKey. "preferred" also runs on fewer machines, but may not survive the loss of one.
antiAffinity: required
topologyKey: kubernetes.io/hostname
nodeSelector: {}
tolerations: []
# These four apply to all pods, including those of the backups.
priorityClassName: ""
serviceAccountName: ""
podAnnotations: {}
podLabels: {}
# The time for a node to stop. A mysqld with a large buffer pool needs most of it.
terminationGracePeriodSeconds: 2100
clusterDomain: cluster.local

# The memory limit determines the buffer pool. A CPU limit can delay heartbeats, and so cause failovers.
resources:
  requests: { cpu: "1", memory: 4Gi }
  limits: { memory: 4Gi }

# Room for two copies of the data, for temporary files, and for up to 48 GiB of Raft log.
storage:
  size: 100Gi
  className: ""

# The first database and account. Changes after the installation have no effect.
auth:
  database: app
  user: app
  # A Secret with the key "password", and optionally "root-password". By default, the chart generates a password.
  existingSecret: ""

# File names and contents for /docker-entrypoint-initdb.d. They run once, when the cluster is created.
initScripts: {}

# The read-write and the read-only Service.
service:
  type: ClusterIP
  annotations: {}

# Requires the Prometheus Operator.
podMonitor:
  enabled: false
  labels: {}

tls:
  # A Secret with the files of `quorate certs`. By default, the chart generates them.
  existingSecret: ""
  # Further DNS names for the generated certificate that applications see.
  extraHosts: []

# TOML text that is merged into the config file of each node.
extraConfig: ""
# Additions to the pod of each node, in the syntax of Kubernetes.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# Backups, the binlog archive and trial restores.
backup:
  enabled: true
  schedule: "0 3 * * *"
  verifySchedule: "0 5 * * 0"
  # A number of backups, or a time such as 14d. The oldest are deleted sooner if the volume is full.
  keep: "7"
  # For each container of the backups and of the restore. A trial restore runs a mysqld.
  resources: {}
  # A Secret with copies of the nodes' keyring files, under any names. Restores and trial restores of encrypted tables need it.
  keyringSecret: ""
  # A PersistentVolumeClaim for the backups. By default, the chart creates one.
  existingClaim: ""
  # Room for the backups that you keep, two more copies of the data, and the archive.
  storage:
    size: 100Gi
    className: ""
  # A continuous copy in S3-compatible storage.
  s3:
    # BUCKET or BUCKET/PREFIX, which only this release uses. Empty turns the copy off.
    bucket: ""
    # Empty for AWS.
    endpoint: ""
    region: ""
    # A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or other variables for rclone. Omit it to use the role of
    # serviceAccountName.
    existingSecret: ""
    image: docker.io/rclone/rclone:1.71

# Only for `helm template --show-only templates/restore.yaml`. Never install the chart with restore.enabled.
restore:
  enabled: false
  # A time such as "2026-12-21 14:40:10 UTC", or a GTID. By default, the end of the archive.
  at: ""
  # The directory of one cluster or backup, such as cluster-5eed0000c0ffee00/backup-2026-12-21T03-00-06Z.
  from: ""
  # Download a backup and the archive from backup.s3 into a temporary volume. Unless restore.from names a backup, it is the
  # cluster's newest. If restore.at is a time in UTC, later backups are skipped.
  fromS3: false
  # The directory in the bucket, such as disk-2026-12-21-144006. Required if there are several.
  disk: ""
