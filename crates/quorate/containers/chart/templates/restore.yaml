{{- /* Restores the first volume of a release that is not installed. See docs/getting-started/kubernetes.md. */}}
{{- $restore := .Values.restore | default dict }}
{{- if $restore.enabled }}
{{- $dir := "/var/backups/quorate/clusters" }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ .Release.Name }}-0
  labels: {{- include "quorate.nodeLabels" . | nindent 4 }}
spec: {{- include "quorate.claim" .Values.storage | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-restore
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  backoffLimit: 0
  template:
    metadata: {{- include "quorate.podMetadata" (list . "restore") | nindent 6 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      restartPolicy: Never
      {{- if $restore.fromS3 }}
      initContainers:
        - name: fetch
          {{- include "quorate.offsiteContainer" . | nindent 10 }}
          args: [fetch, {{ $dir }}, {{ $restore.disk | default "" | quote }}]
      {{- end }}
      containers:
        - name: restore
          {{- include "quorate.container" . | nindent 10 }}
          resources: {{ .Values.backup.resources | default dict | toJson }}
          {{- if .Values.backup.keyringSecret }}
          {{- include "quorate.keyringCommand" . | nindent 10 }}
          {{- end }}
          args:
            - restore
            {{- if $restore.fromS3 }}
            - --from={{ $dir }}
            {{- else }}
            - {{ print "--from=" $dir "/" ($restore.from | default "") | quote }}
            {{- end }}
            - --out=/var/lib/quorate/node/mysql
            {{- with $restore.at }}
            - {{ print "--at=" . | quote }}
            {{- end }}
          env: [{ name: TMPDIR, value: /var/lib/quorate }]
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            - { name: backups, mountPath: /var/backups/quorate }
            {{- if .Values.backup.keyringSecret }}
            - {{ include "quorate.keyringMount" . }}
            {{- end }}
      volumes:
        {{- if .Values.backup.keyringSecret }}
        - {{ include "quorate.keyringVolume" . }}
        {{- end }}
        - { name: data, persistentVolumeClaim: { claimName: data-{{ .Release.Name }}-0 } }
        - { name: tmp, emptyDir: {} }
        - name: backups
          {{- if $restore.fromS3 }}
          ephemeral:
            volumeClaimTemplate:
              spec: {{- include "quorate.claim" .Values.backup.storage | nindent 16 }}
          {{- else }}
          persistentVolumeClaim: { claimName: {{ include "quorate.backupClaim" . | quote }} }
          {{- end }}
{{- end }}
