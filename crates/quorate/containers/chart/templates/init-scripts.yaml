{{- with .Values.initScripts }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $.Release.Name }}-init-scripts
  labels: {{- include "quorate.labels" $ | nindent 4 }}
data: {{ toJson . }}
{{- end }}
