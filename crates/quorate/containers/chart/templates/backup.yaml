{{- if .Values.backup.enabled }}
{{- $dir := "/var/backups/quorate/clusters" }}
{{- $keep := toString .Values.backup.keep }}
{{- $archiver := set (include "quorate.labels" . | fromYaml) "app.kubernetes.io/component" "archive" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-archive
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  replicas: 1
  # The archive has one writer.
  strategy: { type: Recreate }
  selector:
    matchLabels: {{ toJson $archiver }}
  template:
    metadata: {{- include "quorate.podMetadata" (list . "archive") | nindent 6 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      containers:
        - name: archive
          {{- include "quorate.backupContainer" . | nindent 10 }}
          args: [archive, --out, {{ $dir }}]
        # Without a backup, the archive is useless until the first scheduled one.
        - name: first-backup
          {{- include "quorate.backupContainer" . | nindent 10 }}
          args: [backup, schedule, {{ $dir }}, --keep, {{ quote $keep }}]
        {{- if (.Values.backup.s3).bucket }}
        - name: s3
          {{- include "quorate.offsiteContainer" . | nindent 10 }}
          args: [copy, {{ $dir }}]
          readinessProbe:
            exec: { command: [{{ include "quorate.offsiteCommand" . }}, check] }
            timeoutSeconds: 5
        {{- end }}
      volumes: {{- include "quorate.backupVolumes" . | nindent 8 }}
{{- $backup := dict "schedule" .Values.backup.schedule "retries" 6 "args" (list "backup" "create" $dir "--keep" $keep "--prune-if-full") }}
{{- $verify := dict "schedule" (.Values.backup.verifySchedule | default "0 5 * * 0") "retries" 1 "args" (list "backup" "verify" $dir "--addr=$(QUORATE_ADDR)" "--certs=$(QUORATE_CERTS)") }}
{{- with .Values.backup.keyringSecret }}
{{- $_ := set $verify "keyringSecret" . }}
{{- $_ := set $verify "args" (append $verify.args "--mysqld-option=--tmpdir=/var/backups/quorate") }}
{{- end }}
{{- range $name, $job := dict "backup" $backup "verify" $verify }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $.Release.Name }}-{{ $name }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
spec:
  schedule: {{ quote $job.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: {{ $job.retries }}
      template:
        metadata: {{- include "quorate.podMetadata" (list $ $name) | nindent 10 }}
        spec:
          {{- include "quorate.pod" $ | nindent 10 }}
          restartPolicy: Never
          # Only the archiver's machine can mount the volume.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: {{ toJson $archiver }} } }
          containers:
            - name: {{ $name }}
              {{- include "quorate.backupContainer" (dict "Values" $.Values "Release" $.Release "keyringSecret" $job.keyringSecret) | nindent 14 }}
              args: {{ toJson $job.args }}
          volumes: {{- include "quorate.backupVolumes" $ | nindent 12 }}
            {{- if $job.keyringSecret }}
            - {{ include "quorate.keyringVolume" $ }}
            {{- end }}
{{- end }}
{{- if not .Values.backup.existingClaim }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "quorate.backupClaim" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations: { helm.sh/resource-policy: keep, argocd.argoproj.io/sync-options: "Prune=false,Delete=false" }
spec: {{- include "quorate.claim" .Values.backup.storage | nindent 2 }}
{{- end }}
{{- end }}
