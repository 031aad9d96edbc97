{{- if .Values.backup.enabled }}
{{- $claim := .Values.backup.existingClaim | default (print .Release.Name "-backups") }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        metadata:
          labels: {{- include "quorate.labels" . | nindent 12 }}
        spec:
          {{- include "quorate.pod" . | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "quorate.container" . | nindent 14 }}
              args: [backup, create, /var/backups/quorate/clusters, --keep, {{ .Values.backup.keep | quote }}]
              env:
                - { name: QUORATE_ADDR, value: "{{ include "quorate.hosts" . | replace "," ":7013," }}:7013" }
                - { name: QUORATE_CERTS, value: /etc/quorate/secrets }
              volumeMounts:
                - { name: backups, mountPath: /var/backups/quorate }
                - { name: secrets, mountPath: /etc/quorate/secrets, readOnly: true }
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: {{ $claim }} }
            - name: secrets
              secret:
                secretName: {{ include "quorate.tlsSecret" . }}
                defaultMode: 0440
                items:
                  {{- range list "ca.pem" "admin.pem" "admin-key.pem" }}
                  - { key: {{ . }}, path: {{ . }} }
                  {{- end }}
{{- if not .Values.backup.existingClaim }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations: { helm.sh/resource-policy: keep }
spec: {{- include "quorate.claim" .Values.backup.storage | nindent 2 }}
{{- if .Release.IsInstall }}
---
# Most storage classes bind a claim only when a pod uses it, and `helm --wait` waits for all claims.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-bind-backups
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  template:
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: check
          {{- include "quorate.container" . | nindent 10 }}
          command: [test, -w, /var/backups/quorate]
          volumeMounts:
            - { name: backups, mountPath: /var/backups/quorate }
      volumes:
        - name: backups
          persistentVolumeClaim: { claimName: {{ $claim }} }
{{- end }}
{{- end }}
{{- end }}
