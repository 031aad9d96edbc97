{{- if (.Values.podMonitor).enabled }}
{{- $secret := include "quorate.tlsSecret" . }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ merge (include "quorate.labels" . | fromYaml) (.Values.podMonitor.labels | default dict) | toJson }}
spec:
  selector:
    matchLabels: {{- include "quorate.nodeLabels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      scheme: https
      tlsConfig:
        ca: { secret: { name: {{ $secret }}, key: ca.pem } }
        cert: { secret: { name: {{ $secret }}, key: monitoring.pem } }
        keySecret: { name: {{ $secret }}, key: monitoring-key.pem }
      relabelings:
        # The certificates have the names of the pods, not their addresses.
        - sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: __address__
          replacement: "${1}.{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:7014"
        # The alert rules select jobs by this prefix.
        - { targetLabel: job, replacement: "quorate-{{ .Release.Namespace }}-{{ .Release.Name }}" }
{{- end }}
