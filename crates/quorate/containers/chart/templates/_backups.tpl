{{- define "quorate.backupClaim" -}}
{{ .Values.backup.existingClaim | default (print .Release.Name "-backups") }}
{{- end }}

{{/* A container that runs a command on the backup volume. With .keyringSecret in the context, it also gets the keyrings. */}}
{{- define "quorate.backupContainer" -}}
{{ include "quorate.container" . }}
resources: {{ .Values.backup.resources | default dict | toJson }}
env:
  - { name: QUORATE_ADDR, value: "{{ include "quorate.hosts" . | replace "," ":7013," }}:7013" }
  - { name: QUORATE_CERTS, value: /etc/quorate/secrets }
  {{- if .keyringSecret }}
  # A trial restore copies the keyring to TMPDIR, and keys must stay off the backup volume.
  - { name: TMPDIR, value: /var/lib/quorate }
  {{- else }}
  # A trial restore repeats the sorts of ALTER TABLE.
  - { name: TMPDIR, value: /var/backups/quorate }
  {{- end }}
volumeMounts:
  - { name: backups, mountPath: /var/backups/quorate }
  - { name: secrets, mountPath: /etc/quorate/secrets, readOnly: true }
  - { name: tmp, mountPath: /var/lib/quorate }
{{- if .keyringSecret }}
  - {{ include "quorate.keyringMount" . }}
{{ include "quorate.keyringCommand" . }}
{{- end }}
{{- end }}

{{/* Runs quorate with every file of backup.keyringSecret, whose names the chart does not know. */}}
{{- define "quorate.keyringCommand" -}}
command: [bash, -c, 'files=(/etc/quorate/keyrings/*); IFS=,; exec quorate "$@" --keyring "${files[*]}"', quorate]
{{- end }}

{{- define "quorate.keyringMount" -}}
{ name: keyrings, mountPath: /etc/quorate/keyrings, readOnly: true }
{{- end }}

{{- define "quorate.keyringVolume" -}}
{ name: keyrings, secret: { secretName: {{ quote .Values.backup.keyringSecret }}, defaultMode: 0440 } }
{{- end }}

{{- define "quorate.backupVolumes" -}}
- { name: backups, persistentVolumeClaim: { claimName: {{ include "quorate.backupClaim" . | quote }} } }
- { name: tmp, emptyDir: {} }
- name: secrets
  secret:
    secretName: {{ include "quorate.tlsSecret" . }}
    defaultMode: 0440
    items:
      {{- range list "ca.pem" "admin.pem" "admin-key.pem" }}
      - { key: {{ . }}, path: {{ . }} }
      {{- end }}
{{- end }}

{{/* The command that runs files/offsite. */}}
{{- define "quorate.offsiteCommand" -}}
sh, -c, {{ .Files.Get "files/offsite" | replace "$" "$$" | toJson }}, offsite
{{- end }}

{{- define "quorate.offsiteContainer" -}}
{{- $s3 := .Values.backup.s3 | default dict -}}
image: {{ $s3.image | default "docker.io/rclone/rclone:1.71" | quote }}
{{ include "quorate.hardening" . }}
resources: {{ .Values.backup.resources | default dict | toJson }}
command: [{{ include "quorate.offsiteCommand" . }}]
env:
  - { name: QUORATE_S3_BUCKET, value: {{ required "set backup.s3.bucket to the bucket of the backups" $s3.bucket | quote }} }
  - { name: QUORATE_S3_ENDPOINT, value: {{ $s3.endpoint | default "" | quote }} }
  - { name: QUORATE_S3_BACKUP, value: {{ (.Values.restore).from | default "" | quote }} }
  - { name: QUORATE_S3_AT, value: {{ (.Values.restore).at | default "" | quote }} }
  {{- with $s3.region }}
  - { name: AWS_REGION, value: {{ quote . }} }
  {{- end }}
{{- with $s3.existingSecret }}
envFrom: [{ secretRef: { name: {{ quote . }} } }]
{{- end }}
volumeMounts:
  - { name: backups, mountPath: /var/backups/quorate }
  - { name: tmp, mountPath: /tmp }
{{- end }}
